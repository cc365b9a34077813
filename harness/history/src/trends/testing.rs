//! Runs for tests: one every hour, from 1 December 2026.

use std::sync::Arc;

use crate::{FailedRun, Point};
use jiff::{SignedDuration, Timestamp};
use verdict::Blame;

/// The time that is `hour` hours into December 2026.
pub(crate) fn hour(hour: i64) -> Timestamp {
    let first: Timestamp = "2026-12-01T00:00:00Z".parse().unwrap();
    first + SignedDuration::from_hours(hour)
}

/// A passed run of `smoke`, with a unique commit.
pub(crate) fn passed(at: i64) -> Point {
    Point {
        started: hour(at),
        name: "smoke".into(),
        commit: Some(format!("c{at:04}").into()),
        branch: Some("main".into()),
        runner: Some("ci-1".into()),
        k3s: "k3s v1.35.0+k3s1 (release, sha256 0123456789ab)".into(),
        image: Some("i1".into()),
        failure: None,
    }
}

/// A failed run. It is flaky if the product is to blame and `FM-1` explains it.
pub(crate) fn failed(at: i64, blame: Blame, mode: &str) -> Point {
    let failure = FailedRun {
        run: format!("run-{at}"),
        elapsed_ms: 600_000,
        is_command: false,
        test: "t".into(),
        sources: format!("c{at:04}").into(),
        flaky: blame == Blame::Product && mode == "FM-1",
        in_window: false,
        blame: Some(blame),
        mode: (!mode.is_empty()).then(|| Arc::from(mode)),
        phase: Some("join".into()),
    };
    Point { failure: Some(Box::new(failure)), ..passed(at) }
}

pub(crate) fn of_product(at: i64, mode: &str) -> Point {
    failed(at, Blame::Product, mode)
}

pub(crate) fn of_environment(at: i64) -> Point {
    failed(at, Blame::Environment, "FM-5")
}

impl Named for Point {}

/// Changes a run's test or machine.
pub(crate) trait Named: Into<Point> {
    fn of(self, name: &str) -> Point {
        Point { name: name.into(), ..self.into() }
    }

    fn on(self, runner: &str) -> Point {
        Point { runner: Some(runner.into()), ..self.into() }
    }
}
