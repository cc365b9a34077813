//! The command line that repeats a run, for a shell.

use record::origin::{Attempt, TestKind};
use record::stored_run::StoredHeader;
use record::sweep::format_position;

use crate::run::ReportedRun;

/// Options that affect how a run was observed, not what it did.
const OBSERVER_OPTIONS: [&str; 2] = ["--format=", "--wait-for-host="];

/// Returns the run's command line with the same seed. Options from environment variables or `harness.yaml` are made
/// explicit, since those may differ where the command is pasted. Every argument is shell-quoted, because the records
/// are untrusted.
pub(crate) fn command(run: &ReportedRun) -> String {
    command_line(run.tested.kind, &run.command, &run.options, run.attempt.as_ref())
}

/// Returns the command line that repeats the run with this header, as reports show it.
#[must_use]
pub fn rerun_command_of(header: &StoredHeader) -> String {
    command_line(header.tested.kind, &header.command, &header.options, header.attempt.as_ref())
}

fn command_line(kind: TestKind, argv: &[String], options: &[String], attempt: Option<&Attempt>) -> String {
    let args: Vec<&str> = match kind {
        // The command that `harness detect --command` has run comes after its own options and `--`.
        TestKind::Command => argv.iter().skip_while(|arg| *arg != "--").skip(1).map(String::as_str).collect(),
        TestKind::Scenario => {
            let rest = argv.iter().skip(1).map(String::as_str);
            let rest: Vec<&str> =
                rest.filter(|arg| !OBSERVER_OPTIONS.iter().any(|option| arg.starts_with(option))).collect();
            // Arguments after `--` are not options.
            let (given, names) = rest.split_at(rest.iter().position(|arg| *arg == "--").unwrap_or(rest.len()));
            let name = |option: &str| option.split('=').next().unwrap_or_default().to_owned();
            let is_given = |option: &&str| given.iter().any(|arg| name(arg) == name(option));
            let others = options.iter().map(String::as_str).filter(|option| !is_given(option));
            std::iter::once("harness").chain(given.iter().copied()).chain(others).chain(names.iter().copied()).collect()
        }
    };

    let seed = attempt.map_or_else(String::new, |attempt| {
        format!("HARNESS_ATTEMPT={} HARNESS_SEED={} ", attempt.number, attempt.seed)
    });
    let position_ppm = attempt.and_then(|attempt| attempt.position_ppm);
    let moment = position_ppm.map_or_else(String::new, |ppm| format!("HARNESS_MOMENT={} ", format_position(ppm)));
    let state = attempt.and_then(|attempt| attempt.state.as_ref());
    let state = state.map_or_else(String::new, |state| format!("HARNESS_STATE={state} "));
    format!("{state}{moment}{seed}{}", shell_words::join(args))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::Record;

    #[test]
    fn command_repeats_the_run_and_is_shell_quoted() {
        let mut record = Record::passed(1).attempt(3, 0);
        record.header["command"] = json!(["/proc/self/exe", "run", "./a b.yaml", "--format=json", "--k3s=$(reboot)"]);
        assert_eq!(
            command(&record.run()),
            "HARNESS_ATTEMPT=3 HARNESS_SEED=7 harness run './a b.yaml' '--k3s=$(reboot)'"
        );
        let mut record = Record::passed(1);
        record.header["command"] = json!(["harness", "run", "--accel", "tcg", "--warm", "--", "mine"]);
        // The options of a run with HARNESS_K3S=file:./k3s.
        record.header["options"] = json!(["--accel=tcg", "--k3s=file:/src/my k3s", "--warm=true"]);
        assert_eq!(command(&record.run()), "harness run --accel tcg --warm '--k3s=file:/src/my k3s' -- mine");
        let mut record = Record::passed(1);
        record.header["command"] = json!(["/proc/self/exe", "attempt", "--name=x", "--", "go", "test"]);
        record.header["tested"] = json!({ "kind": "command" });
        assert_eq!(command(&record.run()), "go test");
    }
}
