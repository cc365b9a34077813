//! The list of commands in `harness --help`, grouped by what they are for. clap can only list them in one block.

use std::fmt::Write as _;

use clap::Command;
use clap::builder::StyledStr;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Start here", &["init", "run", "plan", "diagnose", "doctor"]),
    (
        "Work with a running lab",
        &["ps", "shell", "exec", "kubectl", "kubeconfig", "logs", "console", "cp", "step", "freeze", "thaw", "stop"],
    ),
    ("Examine and share a run", &["show", "compare", "report", "bundle", "notify", "comment", "annotate"]),
    (
        "Find flaky tests and regressions",
        &["detect", "shards", "merge", "history", "flakes", "regress", "check", "quarantine", "metrics"],
    ),
    ("Manage scenarios, images and settings", &["list", "image", "catalogue", "config", "schema", "clean"]),
    ("Get help", &["help", "man", "completions"]),
];

/// What clap's own `help` command does. That command does not exist until the command line is parsed.
const HELP_ABOUT: &str = "Print this message, or the help of a command";

/// Replaces the list of commands in the help of `command` by the groups.
pub(in crate::cli) fn grouped(command: Command) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut template = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(|| HELP_ABOUT.to_owned(), ToString::to_string);
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let mut command = Cli::command();
        command.build();
        let mut visible: Vec<&str> =
            command.get_subcommands().filter(|one| !one.is_hide_set()).map(Command::get_name).collect();
        let mut listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }
}
