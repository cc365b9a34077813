//! `harness step`: has the owner of a lab run steps of a scenario, or those on standard input.

use std::ops::RangeInclusive;
use std::os::fd::{AsFd as _, OwnedFd};
use std::str::FromStr;

use camino::Utf8PathBuf;
use model::scenario::FileOrigin;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use record::error::CommandError;
use record::exit::Blame;
use runner::protocol::{Hello, SOCKET_ENV};

use crate::cli::common::in_lab::LabChoice;
use crate::cli::common::redaction::learn_scenario;
use crate::cli::k3s::{options_for_any_release, options_from_env};
use crate::cli::{Global, base, run};
use crate::reporter::Format;

/// `harness step`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness run ./mine.yaml --keep
    harness step ./mine.yaml
    harness step ./mine.yaml 4
    harness step ./mine.yaml 4..
    harness step ./mine.yaml 2..3 --lab k7m2xq
    harness step --json < steps.ndjson

The scenario is read again on every call. The cluster stays as the last step left it, and values saved by steps are
available to later calls. In the program of a `host` step, the steps go to that step's lab.")]
pub(super) struct Args {
    /// A scenario's name, or the path of its file
    #[arg(required_unless_present = "json")]
    scenario: Option<String>,
    /// The steps to run: 4, 2..5 or 4.. [default: all except those of `before_k3s` and `install`]
    #[arg(conflicts_with = "json")]
    which: Option<Numbers>,
    /// Read one step from each line of standard input, and answer each in a line of standard output
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    lab: LabChoice,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

/// A range of step numbers, starting at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Numbers(RangeInclusive<usize>);

impl FromStr for Numbers {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<usize>().ok().filter(|number| *number > 0);
        let range = match text.split_once("..") {
            Some((from, "")) => number(from).map(|from| from..=usize::MAX),
            Some((from, to)) => {
                number(from).zip(number(to)).filter(|(from, to)| from <= to).map(|(from, to)| from..=to)
            }
            None => number(text).map(|one| one..=one),
        };
        range
            .map(Self)
            .ok_or_else(|| format!("expected a step number or a range such as 4, 2..5 or 4.., found `{text}`"))
    }
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let mut hello = hello()?;
    if let Some(name) = args.scenario {
        let loaded = run::load_scenario(&name)?;
        learn_scenario(&loaded.scenario);
        let all = loaded.scenario.steps_before_cluster() + 1..=usize::MAX;
        hello.steps = (!args.json).then(|| args.which.map_or(all, |numbers| numbers.0));
        hello.scenario = Some(match loaded.scenario_source {
            FileOrigin::File(path) => hello.folder.join(path).into_string(),
            FileOrigin::Shipped => name,
        });
    }
    let socket = socket(global, &args.lab)?;
    if args.json {
        end_with_reader(duplicate_stdout()?);
    }
    global.runner(args.format)?.send_steps(&socket, &hello, duplicate_stdout()?.into()).map(|()| 0)
}

/// Describes the surroundings of this process.
fn hello() -> Result<Hello, CommandError> {
    let folder = camino::absolute_utf8(base().join("."))
        .map_err(|error| CommandError::new(Blame::Environment, "failed to find the working folder", &error))?;
    let as_text =
        |(name, value): (std::ffi::OsString, std::ffi::OsString)| name.into_string().ok().zip(value.into_string().ok());
    let env = std::env::vars_os().filter_map(as_text).collect();
    let downloads = options_for_any_release(options_from_env())?;
    Ok(Hello {
        folder,
        env,
        scenario: None,
        steps: None,
        base_url: downloads.base_url,
        only_cached: downloads.only_cached,
    })
}

/// The socket of the lab that was named, or else of the `host` step that this process is in, or else of the only lab.
fn socket(global: &Global, choice: &LabChoice) -> Result<Utf8PathBuf, CommandError> {
    if let Some(socket) = std::env::var(SOCKET_ENV).ok().filter(|socket| !socket.is_empty() && !choice.is_named()) {
        return Ok(socket.into());
    }
    let lab = choice.lab(global)?.record;
    lab.step_socket.ok_or_else(|| {
        let message = format!("lab {} takes no steps: its run is in progress, or is one of an older harness", lab.lab);
        CommandError::plain(Blame::Configuration, message).hint("start a lab with `harness run --keep`")
    })
}

fn duplicate_stdout() -> Result<OwnedFd, CommandError> {
    let copy = std::io::stdout().as_fd().try_clone_to_owned();
    copy.map_err(|error| CommandError::new(Blame::Environment, "failed to use standard output", &error))
}

/// Sends this process SIGHUP as soon as the reader of `output` has gone, even in the middle of a step.
fn end_with_reader(output: OwnedFd) {
    std::thread::spawn(move || {
        while poll(&mut [PollFd::new(output.as_fd(), PollFlags::empty())], PollTimeout::NONE).is_err() {}
        let _ = kill(nix::unistd::getpid(), Signal::SIGHUP);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_named_by_their_numbers() {
        let read = |text: &str| text.parse::<Numbers>().map(|numbers| numbers.0);
        assert_eq!(read("4"), Ok(4..=4));
        assert_eq!(read("2..5"), Ok(2..=5));
        assert_eq!(read("4.."), Ok(4..=usize::MAX));
        for wrong in ["", "0", "..", "5..2", "x", "1..0", "-1"] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
    }
}
