//! `harness step`: runs steps of a scenario on a kept lab, as often as needed while they are being written.

use std::ops::RangeInclusive;
use std::str::FromStr;

use record::error::CommandError;
use runner::StepsRequest;

use crate::cli::common::in_lab::LabChoice;
use crate::cli::common::redaction::learn_scenario;
use crate::cli::diagnose::load_catalogue;
use crate::cli::k3s::{options_for, options_from_env};
use crate::cli::{Global, run};
use crate::reporter::Format;

/// `harness step`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness run ./mine.yaml --keep
    harness step ./mine.yaml
    harness step ./mine.yaml 4
    harness step ./mine.yaml 4..
    harness step ./mine.yaml 2..3 --lab k7m2xq

The scenario is read again on every call. The cluster stays as the last step left it, and values saved by steps are
available to later calls.")]
pub(super) struct Args {
    /// A scenario's name, or the path of its file
    scenario: String,
    /// The steps to run: 4, 2..5 or 4.. [default: all except those of `before_k3s` and `install`]
    which: Option<Numbers>,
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
    let loaded = run::load_scenario(&args.scenario)?;
    let scenario = &loaded.scenario;
    learn_scenario(scenario);
    let lab = args.lab.lab(global)?;
    let steps = args.which.map_or(scenario.steps_before_cluster() + 1..=usize::MAX, |numbers| numbers.0);
    let downloads = options_for(options_from_env(), scenario.upgrades(), &scenario.airgap_images)?;
    let request = StepsRequest { loaded, steps, downloads, catalogue: load_catalogue(None)? };
    global.runner(args.format)?.run_steps(&lab, request).map(|()| 0)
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
