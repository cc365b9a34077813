//! The command line: one file per command, and the only code that prints.

mod annotate;
mod ask_model;
mod attempt;
mod bundle;
mod catalogue;
mod check;
mod clean;
mod comment;
mod common;
mod compare;
mod completions;
mod config;
mod console;
mod cp;
mod detect;
mod diagnose;
mod doctor;
mod exec;
mod flakes;
mod freeze;
mod guard;
mod history;
mod image;
mod init;
mod k3s;
mod kubectl;
mod list;
mod logs;
mod man;
mod merge;
mod metrics;
mod notify;
mod plan;
mod ps;
mod quarantine;
mod regress;
mod report;
mod rerun;
mod run;
mod schema;
mod shards;
mod shell;
mod show;
mod step;
mod stop;
mod thaw;

use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::sync::OnceLock;

use camino::{Utf8Path, Utf8PathBuf};
use clap::{Parser, Subcommand};
use common::parse_args::{self, Refused};
use common::redaction::{self, plain, redactor};
use record::Folders;
use record::error::CommandError;
use record::exit::Blame;
use support::text::printable::{printable, printable_json};

use crate::reporter;
use runner::runtime::{block_on, runtime};
use runner::{Runner, keep, secrets};

const EXIT_CODES: &str = "Exit codes:
    0  the run passed (or failed as the scenario expects, or the failure is quarantined)
    1  the product failed: k3s, or other software installed in the image
    2  usage or configuration error: an invalid flag, scenario, profile or recipe
    3  the environment failed: missing tools, starved CPUs, a full disk, a killed process
    4  a bug in the harness
    5  inconclusive: no known failure mode (diagnose), too few runs (detect, merge, regress, check)
    6  incomplete: part of the campaign is missing (merge)
  130  interrupted";

/// VM-based integration tests of k3s clusters on QEMU/KVM
#[derive(Debug, Parser)]
#[command(name = "harness", version = env!("HARNESS_VERSION"), after_help = EXIT_CODES, max_term_width = 110)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

/// Options of every command.
#[derive(Debug, clap::Args)]
struct Global {
    /// Folder for run records and running labs [default: $XDG_STATE_HOME/harness]
    #[arg(long, global = true, value_name = "DIR", env = "HARNESS_STATE_DIR")]
    state_dir: Option<Utf8PathBuf>,
    /// Folder for images and downloads [default: $XDG_CACHE_HOME/harness]
    #[arg(long, global = true, value_name = "DIR", env = "HARNESS_CACHE_DIR")]
    cache_dir: Option<Utf8PathBuf>,
    /// Log more to standard error (-vv logs everything)
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    verbose: u8,
}

impl Global {
    fn runner(&self, format: reporter::Format) -> Result<Runner, CommandError> {
        let output = common::terminal::Terminal::output(format);
        Ok(Runner { folders: self.folders()?, project_folder: base(), redactor: redactor(), output })
    }

    fn folders(&self) -> Result<Folders, CommandError> {
        Folders::find(self.state_dir.clone(), self.cache_dir.clone())
            .map_err(|error| CommandError::plain(Blame::Configuration, error.to_string()))
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Form a scenario's cluster in VMs, test it, and tear it down
    Run(run::Args),
    /// Repeat a scenario or any command to measure how often it fails
    Detect(Box<detect::Args>),
    /// Split a campaign across machines
    Shards(shards::Args),
    /// Combine the results of a campaign's shards
    Merge(merge::Args),
    /// Run one attempt of a command, for `detect --command`
    #[command(hide = true)]
    Attempt(attempt::Args),
    /// Run a command, and terminate it when its caller exits
    #[command(hide = true)]
    Guard(guard::Args),
    /// Show how often each test fails, and why
    Flakes(flakes::Args),
    /// Show which tests have begun to fail more, and since which commit
    Regress(regress::Args),
    /// Raise an alert if tests fail more often than allowed
    Check(check::Args),
    /// Export metrics of all runs for Prometheus
    Metrics(metrics::Args),
    /// List quarantined failures, and suggest new entries
    Quarantine(quarantine::Args),
    /// Print everything a run would do, without doing it
    Plan(plan::Args),
    /// Explain why a run failed, using logs from any source
    Diagnose(diagnose::Args),
    /// List, import and remove past runs, and count the time lost
    History(history::Args),
    /// Show everything that is known about a run
    Show(show::Args),
    /// Write a report for a CI service, a browser or a pull request
    Report(report::Args),
    /// Pack a run into one file, without secrets, to inspect it elsewhere
    Bundle(bundle::Args),
    /// Send a run's result to Slack, Discord, a webhook or by email
    Notify(notify::Args),
    /// Post or update a run's result in a pull or merge request
    Comment(comment::Args),
    /// Show how two runs differ, and where they first diverged
    Compare(compare::Args),
    /// Record the root cause of a run's failure, and its fix
    Annotate(annotate::Args),
    /// List, show and create failure modes
    Catalogue(catalogue::Args),
    /// List scenarios, profiles and recipes
    List(list::Args),
    /// Build, list, verify and clean up guest images
    Image(image::Args),
    /// List the running labs
    Ps(ps::Args),
    /// Open a shell on a node of a running lab
    Shell(shell::Args),
    /// Run a command on a node of a running lab
    Exec(exec::Args),
    /// Run steps of a scenario on a kept lab
    Step(step::Args),
    /// Run kubectl against the cluster of a running lab
    Kubectl(kubectl::KubectlArgs),
    /// Print a kubeconfig for a running lab, and forward its API port
    Kubeconfig(kubectl::KubeconfigArgs),
    /// Print a node's journal
    Logs(logs::Args),
    /// Print a node's serial console output
    Console(console::Args),
    /// Copy files to or from a node of a running lab
    Cp(cp::Args),
    /// Save a kept lab to disk, to resume it later
    Freeze(freeze::Args),
    /// Resume a frozen lab
    Thaw(thaw::Args),
    /// Stop a running lab
    Stop(stop::Args),
    /// Remove the leftovers of killed runs
    Clean(clean::Args),
    /// Check what this machine lacks for a run, and suggest fixes
    Doctor(doctor::Args),
    /// Write a scenario, harness.yaml and CI jobs into a repository
    Init(init::Args),
    /// Show the settings in effect here: options, variables, harness.yaml
    Config(config::Args),
    /// Print the JSON schema of a document
    Schema(schema::Args),
    /// Print a shell completion script
    Completions(completions::Args),
    /// Write the manual pages
    Man(man::Args),
}

/// Parses the command line and runs the command.
#[must_use]
pub fn main() -> ExitCode {
    secrets::hide_process();
    completions::answer();
    if let Some(answer) = runner::git::answer() {
        // Not redacted, since only git reads it, through a pipe.
        let printed = answer.and_then(|answer| writeln!(std::io::stdout(), "{answer}"));
        return if printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let (cli, matches) = match parse_args::parse(&std::env::args_os().collect::<Vec<_>>()) {
        Ok(parsed) => parsed,
        Err(Refused::Line(error)) => return refused(&error),
        Err(Refused::Project(error)) => return ExitCode::from(report(&[error])),
    };
    redaction::learn_command_secrets(std::env::vars_os(), &cli.command);
    secrets::take(|name, value| name == keep::OWNER_ENV || redaction::is_own_secret(name, value));
    // These commands exit with the test's result even if their output could not be written, since the records also have
    // the result.
    let is_of_test =
        matches!(cli.command, Command::Run(_) | Command::Detect(_) | Command::Attempt(_) | Command::Guard(_));
    let result = match cli.command {
        Command::Run(args) => run::run(&cli.global, args),
        Command::Detect(args) => detect::run(&cli.global, *args),
        Command::Shards(args) => shards::run(&cli.global, args),
        Command::Merge(args) => merge::run(args),
        Command::Attempt(args) => attempt::run(&cli.global, args),
        Command::Guard(args) => guard::run(&args),
        Command::Flakes(args) => flakes::run(&cli.global, args),
        Command::Regress(args) => regress::run(&cli.global, args),
        Command::Check(args) => check::run(&cli.global, args),
        Command::Metrics(args) => metrics::run(&cli.global, args),
        Command::Quarantine(args) => quarantine::run(&cli.global, args),
        Command::Plan(args) => plan::run(args),
        Command::Diagnose(args) => diagnose::run(&cli.global, args),
        Command::History(args) => history::run(&cli.global, args),
        Command::Show(args) => show::run(&cli.global, args),
        Command::Report(args) => report::run(&cli.global, args),
        Command::Bundle(args) => bundle::run(&cli.global, args),
        Command::Notify(args) => notify::run(&cli.global, args),
        Command::Comment(args) => comment::run(&cli.global, args),
        Command::Compare(args) => compare::run(&cli.global, args),
        Command::Annotate(args) => annotate::run(&cli.global, args),
        Command::Catalogue(args) => catalogue::run(args),
        Command::List(args) => list::run(args),
        Command::Image(args) => image::run(&cli.global, args),
        Command::Ps(args) => ps::run(&cli.global, args),
        Command::Shell(args) => shell::run(&cli.global, args),
        Command::Exec(args) => exec::run(&cli.global, args),
        Command::Step(args) => step::run(&cli.global, args),
        Command::Kubectl(args) => kubectl::kubectl(&cli.global, &args),
        Command::Kubeconfig(args) => kubectl::kubeconfig(&cli.global, &args),
        Command::Logs(args) => logs::run(&cli.global, args),
        Command::Console(args) => console::run(&cli.global, args),
        Command::Cp(args) => cp::run(&cli.global, args),
        Command::Stop(args) => stop::run(&cli.global, args),
        Command::Freeze(args) => freeze::run(&cli.global, args),
        Command::Thaw(args) => thaw::run(&cli.global, &args),
        Command::Clean(args) => clean::run(&cli.global, args),
        Command::Doctor(args) => doctor::run(&cli.global, args),
        Command::Init(args) => init::run(args),
        Command::Config(args) => config::run(&cli.global, args, &matches),
        Command::Schema(args) => schema::run(args),
        Command::Completions(args) => completions::run(args),
        Command::Man(args) => man::run(args),
    };
    let stdout_error = STDOUT_ERROR.get().filter(|_| !is_of_test);
    match (result, stdout_error) {
        (Ok(code), None) => ExitCode::from(code),
        (Ok(_), Some(why)) => {
            ExitCode::from(report(&[CommandError::new(Blame::Environment, "failed to write to standard output", why)]))
        }
        (Err(error), _) => ExitCode::from(report(&[error])),
    }
}

/// Prints why the command line was rejected, with secrets redacted, or the requested help.
fn refused(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        error.exit();
    }
    let text = parse_args::error_text(error, std::io::stderr().is_terminal());
    // Standard error may be closed; the exit code still reports the error.
    let _ = std::io::stderr().write_all(text.as_bytes());
    ExitCode::from(Blame::Configuration.exit_code())
}

/// Prints all errors. Returns the highest of their exit codes.
fn report(errors: &[CommandError]) -> u8 {
    for error in errors {
        // Standard error may be closed; the exit code still reports the error.
        let _ = std::io::stderr().write_all(plain(&error.render()).as_bytes());
    }
    errors.iter().map(|error| error.blame.exit_code()).max().unwrap_or(0)
}

/// The crates whose diagnostics are always shown. Library diagnostics need `-vv`, because a library often logs errors
/// that are expected while the harness waits.
const OWN_CRATES: [&str; 9] = ["harness", "guest", "images", "kvm", "lab", "model", "report", "runner", "support"];

/// The filter for what `tracing` writes to standard error.
fn log_filter(verbose: u8) -> String {
    let (ours, libraries) = match verbose {
        0 => ("warn", "off"),
        1 => ("info", "off"),
        _ => ("trace", "info"),
    };
    let ours = OWN_CRATES.map(|name| format!("{name}={ours}"));
    format!("{libraries},{}", ours.join(","))
}

fn init_tracing(verbose: u8) {
    let filter = tracing_subscriber::EnvFilter::try_from_env("HARNESS_LOG")
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new(log_filter(verbose)));
    let has_colours = reporter::has_colours(&std::io::stderr());
    // A second initialisation (in tests) is not an error.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(has_colours)
        .with_writer(move || redaction::CleanStderr { has_colours })
        .try_init();
}

/// Prints to standard output as [`plain`] text. A broken pipe is ignored.
fn print(text: &str) {
    write_out(&plain(text));
}

/// Prints machine-readable text. Unlike `print`, it leaves CI runner commands intact, since a pattern may match one.
fn print_exactly(text: &str) {
    write_out(&printable(&redactor().clean(text)));
}

/// Prints a JSON document to standard output, without secrets and control characters.
fn print_json(text: &str) {
    write_out(&printable_json(&redactor().clean(text)));
}

/// Prints a value as JSON.
fn print_value(value: &impl serde::Serialize) -> Result<(), CommandError> {
    let text = serde_json::to_string_pretty(value)
        .map_err(|error| CommandError::new(Blame::Harness, "failed to encode the output as JSON", &error))?;
    print_json(&format!("{text}\n"));
    Ok(())
}

/// The first error in writing standard output, other than a broken pipe.
static STDOUT_ERROR: OnceLock<std::io::Error> = OnceLock::new();

fn write_out(text: &str) {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => drop(STDOUT_ERROR.set(error)),
        _ => {}
    }
}

/// The folder that is searched for scenarios, profiles and recipes before the shipped ones. It is the nearest folder
/// with project files, from the working folder up to the repository's root, or else the working folder.
fn base() -> Utf8PathBuf {
    const OWN: [&str; 2] = ["scenarios", "images/recipes"];
    let here = working_folder();
    let root = support::files::checkout_of(here.as_std_path()).unwrap_or(here.as_std_path());
    let mut places = here.ancestors().take_while(|place| place.starts_with(root));
    let has_own =
        |place: &Utf8Path| OWN.iter().any(|own| place.join(own).exists()) || model::config::Project::is_in(place);
    places.find(|place| has_own(place)).unwrap_or(&here).to_owned()
}

fn working_folder() -> Utf8PathBuf {
    std::env::current_dir().ok().and_then(|dir| Utf8PathBuf::from_path_buf(dir).ok()).unwrap_or_else(|| ".".into())
}

/// Parses a duration (`10m`, `90s`, `1h 30m`) for clap.
fn duration(text: &str) -> Result<std::time::Duration, String> {
    text.parse().map(model::config::Wait::get)
}

/// Validates the name of a test or an image for clap.
fn name(text: &str) -> Result<String, String> {
    if model::scenario::is_name(text) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected {}", model::scenario::NAME))
    }
}

/// Builds a configuration error, such as for an invalid scenario, profile or recipe.
fn usage(context: &str, error: &(dyn std::error::Error + 'static)) -> CommandError {
    CommandError::new(Blame::Configuration, context, error)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn library_logs_need_the_highest_verbosity() {
        let logged = |verbose| {
            let seen = reporter::testing::CapturedOutput::default();
            let writer = seen.clone();
            let subscriber = tracing_subscriber::fmt()
                .with_env_filter(tracing_subscriber::EnvFilter::new(log_filter(verbose)))
                .with_writer(move || writer.clone())
                .finish();
            tracing::subscriber::with_default(subscriber, || {
                tracing::error!(target: "hyper::client", "failed with status 500");
                tracing::error!(target: "russh::client", "failed with status 500");
                tracing::warn!("ours");
                tracing::info!(target: "kvm::vm", "more of ours");
            });
            seen.text()
        };
        let count = |verbose| (logged(verbose).matches("status 500").count(), logged(verbose).matches("ours").count());
        assert_eq!([count(0), count(1), count(2)], [(0, 1), (0, 2), (2, 2)]);
    }

    #[test]
    fn every_workspace_crate_that_logs_is_in_the_filter() {
        let (_, members) = include_str!("../../../Cargo.toml").split_once("members = [").unwrap();
        for member in members.split_once(']').unwrap().0.split('"').skip(1).step_by(2) {
            let manifest = format!("{}/../{member}/Cargo.toml", env!("CARGO_MANIFEST_DIR"));
            let is_heard = OWN_CRATES.contains(&member.rsplit('/').next().unwrap());
            assert!(is_heard || !std::fs::read_to_string(manifest).unwrap().contains("\ntracing."), "{member}");
        }
    }

    /// Splits a shell line into the arguments of its harness command.
    fn words(line: &str) -> Vec<String> {
        let mut words = Vec::new();
        for (n, part) in line.split('\'').enumerate() {
            if n % 2 == 1 {
                words.push(part.to_owned());
                continue;
            }
            for word in part.split_whitespace() {
                if ["|", "<", ">", "&&", "#"].contains(&word) {
                    return words;
                }
                words.push(word.to_owned());
            }
        }
        words
    }

    #[test]
    fn every_command_has_examples_that_parse() {
        let mut pending: Vec<clap::Command> = Cli::command().get_subcommands().cloned().collect();
        assert!(pending.len() > 5);
        while let Some(command) = pending.pop() {
            pending.extend(command.get_subcommands().cloned());
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let examples: Vec<&str> = help.lines().filter(|line| line.starts_with("    harness ")).collect();
            assert!(!examples.is_empty(), "{} has none", command.get_name());
            for example in examples {
                if let Err(error) = Cli::try_parse_from(words(example)) {
                    panic!("{example}: {error}");
                }
            }
        }
    }
}
