//! `harness exec`: runs a command in a guest, with the streams of this process.

use std::io::Write as _;

use crate::cli::common::in_lab::{self, LabChoice};
use crate::cli::{Global, block_on};
use guest::quote;
use record::error::CommandError;
use record::exit::Blame;
use runner::signals::Signals;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness exec server-1 -- k3s --version
    harness exec server-1 -- 'journalctl -u k3s-server | tail -n 5'
    tar -c . | harness exec server-1 --stdin -- tar -xC /root

Output to a terminal is shown line by line, with control characters escaped and with tokens, passwords and private
keys redacted. Output to a pipe or a file is passed through unchanged, including secrets.
A single argument is interpreted by the guest's shell; multiple arguments are passed as literal words.
Exits with the command's exit code, or 128 + N if signal N killed it, or 255 if it could not be started (like ssh).
Ctrl-C kills the command and exits with 130.")]
pub(super) struct Args {
    /// The node to run the command on
    node: String,
    #[command(flatten)]
    which: LabChoice,
    /// Forward standard input to the command; otherwise its input is empty
    #[arg(short = 'i', long)]
    stdin: bool,
    /// The command to run
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// The exit code if the command could not be run, which leaves 0 to 254 for the command's own codes.
const NOT_RUN: u8 = 255;

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    Ok(block_on(exec_in_guest(global, args)).unwrap_or_else(|error| {
        // Standard error may be closed; the exit code still reports the error.
        let _ = std::io::stderr().write_all(super::plain(&error.render()).as_bytes());
        NOT_RUN
    }))
}

async fn exec_in_guest(global: &Global, args: Args) -> Result<u8, CommandError> {
    let (lab, node) = args.which.node(global, &args.node)?;
    let guest = runner::kept_lab::connect(&lab, &node).await?;
    let mut signals = Signals::open()?;
    let (mut stdout, mut stderr) =
        (in_lab::terminal_safe(&std::io::stdout())?, in_lab::terminal_safe(&std::io::stderr())?);
    let stdin = if args.stdin { Some(in_lab::stream(&std::io::stdin())?) } else { None };
    let stop = async {
        signals.next().await;
    };
    let ended = guest.pipe(&command_line(&args.command), stdin, &mut stdout, &mut stderr, stop).await;
    guest.until_killed(&ended).await;
    in_lab::finish([&mut stdout, &mut stderr]).await;
    match ended {
        Ok(Some(end)) => Ok(in_lab::exit_code(&end)),
        Ok(None) => Ok(Blame::Interrupted.exit_code()),
        // 128 + SIGPIPE, as a shell reports a program killed by a closed pipe.
        Err(error) if in_lab::is_broken_pipe(&error) => Ok(141),
        Err(error) => {
            Err(CommandError::new(Blame::Environment, format!("failed to run the command on {}", node.name), &error))
        }
    }
}

/// Uses a single argument verbatim, and quotes several as separate words.
fn command_line(command: &[String]) -> String {
    match command {
        [line] => line.clone(),
        words => words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_argument_is_a_line_and_several_are_words() {
        let words = |words: &[&str]| command_line(&words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>());
        assert_eq!(words(&["echo $HOME; id"]), "echo $HOME; id");
        assert_eq!(words(&["echo", "$HOME; id", "it's"]), r"echo '$HOME; id' 'it'\''s'");
    }
}
