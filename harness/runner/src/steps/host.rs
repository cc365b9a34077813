//! The `host` step: runs a program on the host, with environment variables that point to the cluster.
//!
//! | variable | content |
//! |---|---|
//! | `KUBECONFIG` | the admin kubeconfig, for a loopback port that is open during the step |
//! | `HARNESS_NODES`, `HARNESS_IP_SERVER_1` and others | names and addresses: see [`model::plan::Plan::variables`] |
//! | `HARNESS_PROXY` | an HTTP proxy into the lab, which is open during the step |
//! | `HARNESS_SSH_CONFIG` | `ssh -F "$HARNESS_SSH_CONFIG" server-1` |
//! | `ANSIBLE_INVENTORY` | the groups `server`, `agent`, `k3s_cluster` and `helper` |
//!
//! The program runs under `harness guard`, which kills the program's descendants if the harness dies.

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, ExitInfo, NewOutput, OutputPosition, Process, Sink, Stdin};
use lab::inventory::LivingLab;
use model::scenario::steps::Host;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use record::{RunDir, private_file};
use support::text::redact::Secret;

use super::api_port::ApiPort;
use super::output::{MISSING_ON_HOST, Output, STDOUT_MAX_BYTES};
use super::proxy::{Proxy, Routes};
use super::{CurrentStep, Outcome, artifacts, junit_report, lock};
use crate::context::PhaseResult;

/// Maximum size of a program's log.
const LOG_MAX_BYTES: u64 = 64 * 1024 * 1024;
/// How often the program's buffered output is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often its latest line is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// How long the program has to exit after it is asked to terminate.
const GRACE: Duration = Duration::from_secs(5);

/// The variable that exports bash's handler for commands that are not found. Scripts started by the command inherit it.
const ON_MISSING: &str = "BASH_FUNC_command_not_found_handle%%";

/// What the step waits for.
const WAITS_FOR: &str = "the command to finish";

pub(super) async fn host(step: &CurrentStep<'_>, host: &Host) -> Result<(), Failure> {
    let secrets = secrets(&step.steps.cx.record, &host.program_options.secrets)?;
    artifacts::part(step, None, WAITS_FOR, run_program(step, host, secrets)).await
}

async fn run_program(step: &CurrentStep<'_>, host: &Host, secrets: Vec<(String, String)>) -> Outcome {
    let mut servers = step.steps.cx.api_servers();
    servers.retain(|node| !step.steps.is_off(&node.name));
    let servers = step.steps.most_reachable(servers);
    let servers = servers.into_iter().filter_map(|node| step.steps.guests.get(&node.name).cloned());
    let api_forward = ApiPort::open(servers.collect()).await?;
    let host_context = step.steps.host_context;
    let mut env = environment(step, api_forward.port).await?;
    let proxy = Proxy::open(routes(step)).await?;
    env.push(("HARNESS_PROXY".to_owned(), proxy.url.clone()));
    env.extend(step.saved());
    env.extend(host.program_options.variables.iter().cloned());
    env.extend(secrets);
    let began = std::time::SystemTime::now();
    let argv = ["guard", "--", "bash", "--noprofile", "--norc", "-eo", "pipefail", "-c", host.command.as_str()];
    let mut spec = CommandSpec::new(format!("step-{}", step.plan.number), "/proc/self/exe").args(argv);
    let tail = Sink::Tail { bytes: STDOUT_MAX_BYTES };
    (spec.stdin, spec.stdout, spec.stderr) = (Stdin::HeldOpen, tail.clone(), tail);
    (spec.env, spec.cwd) = (env, Some(host_context.folder.clone()));
    let started = host_context.supervisor.spawn(spec).await;
    let program =
        started.map_err(|error| Failure::from_error(Blame::Environment, "failed to start the command", &error))?;
    let mut program = Program { process: Arc::new(program), position: OutputPosition::default() };
    let log = step.steps.cx.record.log(&format!("step-{}.log", step.plan.number), LOG_MAX_BYTES);
    let mut output = Output::new(log, step.steps.cx.record.redactor(), &host.expect);
    let learn = |line: &str| step.note_line(host.program_options.save_as.as_deref(), line.as_bytes());
    let work = async {
        let exit = tokio::select! {
            exit = program.collect_until_exit(&mut output, &learn) => exit,
            never = show_latest_line(step) => match never {},
        };
        output.judge_on_host(&host.expect, exit)
    };
    let mut judged = artifacts::until_deadline(step, WAITS_FOR, work).await;
    if program.process.try_exited().is_none() {
        // Output and files written during shutdown count, too.
        program.shut_down().await;
        program.collect_new_output(&mut output, &learn);
        judged = judged.map_err(|failure| output.with_last_lines(failure));
    }
    let tests = junit_report::read(step, host, began).await;
    step.store_tests(&tests);
    let artifacts_note = artifacts::copy_from_host(step, &host.program_options.artifacts).await;
    if judged.is_err() {
        artifacts::report_after_failure(step, None, &artifacts_note);
    }
    judged.map_err(|failure| tests.explain(failure))?;
    if let Some(name) = &host.program_options.save_as {
        output.set_stdout(program.stdout());
        step.save(name, output.to_save(name)?)?;
    }
    Ok(PhaseResult::new((), format!("{}{artifacts_note}", tests.note())))
}

/// Reports the program's latest line from time to time.
async fn show_latest_line(step: &CurrentStep<'_>) -> Infallible {
    let before = lock(&step.steps.last_output).clone();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let latest = lock(&step.steps.last_output).clone();
        // Ansible pads its headings.
        step.progress(
            None,
            if latest.0 == before.0 { "no output so far" } else { latest.1.trim_end_matches(['*', ' ']) },
        );
    }
}

/// The proxy connects from the members of the cluster first, since only they reach pods and services.
fn routes(step: &CurrentStep<'_>) -> Routes {
    let nodes = &step.steps.cx.plan.nodes;
    let running = nodes.iter().filter(|node| step.check_is_on(&node.name).is_ok()).collect();
    let mut running = step.steps.most_reachable(running);
    running.sort_by_key(|node| !step.is_member(node));
    let guests = running.into_iter().filter_map(|node| step.steps.guests.get(&node.name).cloned()).collect();
    Routes { guests, nodes: nodes.iter().map(|node| (node.name.clone(), node.cluster_ip)).collect() }
}

/// Reads the environment variables that a step names as secrets. Their values are redacted from then on.
///
/// # Errors
/// Fails on the first variable that is not set.
pub(super) fn secrets(record: &RunDir, names: &[String]) -> Result<Vec<(String, String)>, Failure> {
    let read = |name: &String| {
        let value = std::env::var(name)
            .map_err(|_| Failure::new(Blame::Configuration, format!("the step needs ${name}, which is not set")))?;
        if record.redactor().learn(Secret::new(&value)).is_err() && !value.is_empty() {
            tracing::warn!(name, "the value is too short to be redacted from the records");
        }
        Ok((name.clone(), value))
    };
    names.iter().map(read).collect()
}

/// Writes the files for accessing the cluster. Returns the program's environment variables, which point to them.
async fn environment(step: &CurrentStep<'_>, port: u16) -> Result<Vec<(String, String)>, Failure> {
    let host_context = step.steps.host_context.clone();
    // Empty if there is no cluster yet: the program must not find another cluster through the inherited environment.
    let access = step.steps.access.get();
    let kubeconfig =
        access.map(|access| access.admin.kubeconfig(&format!("https://127.0.0.1:{port}"))).unwrap_or_default();
    let written = blocking(move || write_files(&host_context.lab_folder, &kubeconfig)).await;
    let files =
        written.map_err(|error| Failure::from_error(Blame::Environment, "failed to write the kubeconfig", &*error))?;
    let mut variables = vec![
        ("KUBECONFIG".to_owned(), files[0].to_string()),
        ("HARNESS_SSH_CONFIG".to_owned(), files[1].to_string()),
        ("ANSIBLE_INVENTORY".to_owned(), files[2].to_string()),
        (ON_MISSING.to_owned(), not_found_handler()),
    ];
    variables.extend(step.variables());
    Ok(variables)
}

/// Returns the bash function for [`ON_MISSING`].
fn not_found_handler() -> String {
    format!("() {{ echo \"$1: {MISSING_ON_HOST}\" >&2; return 127; }}")
}

/// Writes the files that the variables name, readable by their owner only. They are removed with the lab.
fn write_files(
    folder: &Utf8Path,
    kubeconfig: &str,
) -> Result<[Utf8PathBuf; 3], Box<dyn std::error::Error + Send + Sync>> {
    let files = ["kubeconfig", "ssh_config", "inventory"].map(|name| folder.join(name));
    let lab = LivingLab::of(folder)?;
    let texts = [kubeconfig.to_owned(), lab.ssh_config(), lab.ansible_inventory(&files[1])];
    for (file, text) in files.iter().zip(texts) {
        private_file(file)?.write_all(text.as_bytes())?;
    }
    Ok(files)
}

/// A step's program. Dropping this terminates the program and its descendants.
struct Program {
    process: Arc<Process>,
    /// How much of its output has been read.
    position: OutputPosition,
}

impl Program {
    /// Collects the program's output until it exits. `learn` sees each line before it is recorded.
    async fn collect_until_exit(&mut self, output: &mut Output, learn: &(dyn Fn(&str) + Sync)) -> ExitInfo {
        loop {
            let exit = tokio::select! {
                exit = self.process.exited() => Some(exit),
                () = tokio::time::sleep(POLL_INTERVAL) => None,
            };
            self.collect_new_output(output, learn);
            if let Some(exit) = exit {
                return exit;
            }
        }
    }

    /// Collects the output printed since the last call.
    fn collect_new_output(&mut self, output: &mut Output, learn: &(dyn Fn(&str) + Sync)) {
        let NewOutput { lines, missed_bytes } = self.process.new_output(&mut self.position);
        if missed_bytes > 0 {
            output.missing(false, format!("{missed_bytes} bytes dropped: output was too fast"));
        }
        for line in &lines {
            learn(line);
            output.line(false, line.as_bytes());
        }
    }

    /// Returns standard output, or why it is incomplete.
    fn stdout(&self) -> Result<Vec<u8>, String> {
        let tail = self.process.stdout_tail();
        // If the start was dropped, the tail begins with a complete line, but a new reader first gets the rest of the
        // previous line.
        let NewOutput { lines, .. } = self.process.new_output(&mut OutputPosition::default());
        if tail.is_empty() || tail.lines().next() == lines.first().map(String::as_str) {
            return Ok(tail.into_bytes());
        }
        Err(format!("the output is longer than {STDOUT_MAX_BYTES} bytes"))
    }

    async fn shut_down(&self) {
        shut_down(&self.process).await;
    }
}

async fn shut_down(process: &Process) {
    if let Err(survivor) = process.terminate(GRACE).await {
        tracing::error!(%survivor, "failed to terminate a step's command");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let process = Arc::clone(&self.process);
        if process.try_exited().is_none() {
            tokio::spawn(async move { shut_down(&process).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bash_reports_a_program_missing_on_the_host() {
        let mut bash = std::process::Command::new("bash");
        bash.args(["--noprofile", "--norc", "-eo", "pipefail", "-c", "no-such-tool --version; echo never"]);
        let output = bash.env(ON_MISSING, not_found_handler()).output().unwrap();
        let stderr_text = String::from_utf8_lossy(&output.stderr);
        assert!(stderr_text.ends_with(&format!("no-such-tool: {MISSING_ON_HOST}\n")), "{stderr_text}");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(127), 0));
    }
}
