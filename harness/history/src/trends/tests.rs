//! Realistic histories of runs, and what the analyses say about them.

use crate::Point;
use model::config::{Age, Check, Project, Quarantine};
use support::stats::{Tally, Trend};

use crate::trends::testing::{Named as _, failed, hour, of_environment, of_product, passed};
use crate::trends::*;

/// Builds one run per hour by calling `run` with the hour's number, in chronological order.
fn hours(hours: std::ops::Range<i64>, run: impl Fn(i64) -> Point) -> Vec<Point> {
    hours.map(run).collect()
}

fn sorted(parts: impl IntoIterator<Item = Vec<Point>>) -> Vec<Point> {
    let mut all: Vec<Point> = parts.into_iter().flatten().collect();
    all.sort_by_key(|point| point.started);
    all
}

fn tally(failures: u64, runs: u64) -> Tally {
    Tally { runs, failures }
}

/// Two tests over a week, with an outage in the fifth night, in which one of them is really broken.
fn week() -> Vec<Point> {
    let night = 118..130;
    let smoke = |at: i64| match at {
        _ if at % 20 == 7 => of_product(at, "FM-1"),
        _ if night.contains(&at) => of_environment(at),
        _ => passed(at),
    };
    let simple = |at: i64| match at {
        120 | 124 => of_product(at, "FM-2"),
        _ if night.contains(&at) => of_environment(at),
        _ if at % 33 == 32 => of_environment(at),
        _ => passed(at),
    };
    sorted([hours(0..168, smoke), hours(0..168, |at| simple(at).of("simple"))])
}

fn windows(now: i64) -> Windows {
    let (sample, baseline) = (Age::days(2), Age::days(5));
    Windows { now: hour(now), sample, baseline, confidence: 0.95, least_effect: "0.05".parse().unwrap() }
}

fn quarantine(mode: &str, until: &str) -> Vec<Quarantine> {
    let text = format!(
        "quarantine: [{{scenario: smoke, mode: {mode}, owner: anna, reason: r, tracker: '#7', expires: {until}}}]"
    );
    Project::parse(text, "harness.yaml".into()).unwrap().config().quarantine.clone()
}

#[test]
fn flakes_read_well() {
    insta::assert_snapshot!(flakes(&week(), hour(0)).render());
}

#[test]
fn nineteen_passes_and_a_failure_are_one_flaky_failure() {
    let points = hours(0..20, |at| if at == 7 { of_product(at, "FM-1") } else { passed(at) });
    let found = flakes(&points, hour(0));
    let own = &found.tests[0].own;
    assert_eq!((own.tally, own.flaky, own.episodes), (tally(1, 20), 1, 1));
    assert_eq!((found.tests[0].pattern, found.never_failed), (Pattern::TooFew, 0));
}

#[test]
fn environment_and_test_failures_have_separate_rates() {
    let run = |at: i64| match at % 10 {
        3..=5 => of_environment(at),
        6 => failed(at, verdict::Blame::Harness, ""),
        7 => of_product(at, "FM-1"),
        _ => passed(at),
    };
    let found = flakes(&hours(0..100, run), hour(0));
    let test = &found.tests[0];
    assert_eq!(test.own.tally, tally(10, 60), "neither as a failure nor as a run");
    let causes: Vec<_> = test.causes.iter().map(|one| (one.cause.as_ref().unwrap().to_string(), one.tally)).collect();
    let expected = [
        ("environment: FM-5", tally(30, 100)),
        ("product: FM-1", tally(10, 60)),
        ("harness: no known failure mode, in join", tally(10, 100)),
    ];
    for (cause, tally) in expected {
        assert!(causes.contains(&(cause.to_owned(), tally)), "{cause}: {causes:?}");
    }
}

#[test]
fn a_step_is_a_cause_of_its_own_which_a_mode_may_explain() {
    let at_step = |at: i64, blame, mode: &str| {
        let mut run = failed(at, blame, mode);
        run.failure.as_mut().unwrap().phase = Some("step the app answers".into());
        run
    };
    let run = |at: i64| match at % 10 {
        3 => at_step(at, verdict::Blame::Product, "FM-1"),
        6 => at_step(at, verdict::Blame::Product, ""),
        9 => at_step(at, verdict::Blame::Environment, "FM-5"),
        _ => passed(at),
    };
    let points = hours(0..40, run);
    insta::assert_snapshot!(flakes(&points, hour(0)).render());
    // The quarantine covers the failure mode, not the step.
    let used = |points: &[Point], mode| {
        entry_use(points, &quarantine(mode, "2027-01-15"), "2026-12-03".parse().unwrap())[0].failures
    };
    assert_eq!((used(&points, "FM-1"), used(&points, "FM-5")), (0, 4));
    assert_eq!(used(&hours(0..4, |at| of_product(at, "FM-1")), "FM-1"), 4);
}

#[test]
fn chance_code_and_machines_are_told_apart() {
    let causes = ["FM-4", "FM-5", "FM-6", ""];
    let every = |n: i64, bad: fn(i64) -> Point| move |at: i64| if at % n == n - 1 { bad(at) } else { passed(at) };
    let environment = verdict::Blame::Environment;
    let rotating =
        |at: i64| if at % 9 == 8 { failed(at, environment, causes[at as usize / 9 % 4]) } else { passed(at) };
    let cases: Vec<(&str, Vec<Point>)> = vec![
        ("rotating", hours(0..100, rotating)),
        ("persistent", hours(0..100, |at| if at > 90 { of_product(at, "FM-2") } else { passed(at) })),
        (
            "persistent on one commit",
            hours(0..100, |at| {
                let run = if at > 90 { of_product(at, "FM-2") } else { passed(at) };
                Point { commit: Some("c".into()), ..run }
            }),
        ),
        ("lacks something", hours(0..10, of_environment)),
        ("mended", hours(0..100, |at| if (40..50).contains(&at) { of_product(at, "FM-2") } else { passed(at) })),
        ("a race", hours(0..100, every(10, |at| of_product(at, "FM-1")))),
        ("one machine", hours(0..100, |at| if at % 10 == 9 { of_product(at, "FM-1").on("ci-9") } else { passed(at) })),
        ("some commits", hours(0..100, every(10, |at| of_product(at, "FM-2")))),
        ("an anecdote", hours(0..100, every(60, |at| of_product(at, "FM-2")))),
    ];
    let lines = cases.into_iter().map(|(name, points)| {
        let found = flakes(&points, hour(0)).tests.remove(0);
        format!("{name}: {:?}: {}", found.pattern, found.reason)
    });
    insta::assert_snapshot!(lines.collect::<Vec<_>>().join("\n"));
}

#[test]
fn what_got_worse_has_its_commit_and_reads_well() {
    let smoke = |at: i64| if at >= 130 && at % 2 == 0 { of_product(at, "FM-2") } else { passed(at) };
    let simple = |at: i64| if at % 25 == 0 { of_product(at, "FM-1") } else { passed(at) };
    let vlans = |at: i64| if at < 120 && at % 3 == 0 { of_environment(at) } else { passed(at) };
    let points = sorted([
        hours(0..168, smoke),
        hours(0..168, |at| simple(at).of("simple")),
        hours(0..168, |at| vlans(at).of("vlans")),
        hours(160..168, |at| passed(at).of("young")),
        hours(0..20, |at| passed(at).of("forgotten")),
    ]);
    let found = regress(&points, &windows(168), &[]);
    assert!(found.is_worse() && found.is_known());
    insta::assert_snapshot!(found.render());
    assert!(
        regress(&points, &windows(168), &quarantine("FM-1", "2027-01-01")).is_worse(),
        "another mode is in quarantine"
    );
    let known = regress(&points, &windows(168), &quarantine("FM-2", "2027-01-01"));
    assert!(!known.is_worse() && known.render().contains("in quarantine until 2027-01-01, owner anna"));
    assert!(regress(&points, &windows(168), &quarantine("FM-2", "2026-12-06")).is_worse(), "it has run out");
}

#[test]
fn quarantine_also_excuses_the_combined_rate_of_a_test() {
    let run = |at: i64| match at {
        5 | 140 => of_product(at, "FM-2"),
        130.. if at % 2 == 0 => of_product(at, "FM-1"),
        _ => passed(at),
    };
    let points = hours(0..168, run);
    let found = regress(&points, &windows(168), &quarantine("FM-1", "2027-01-01"));
    let worse: Vec<_> = found.compared.iter().filter(|one| one.comparison.trend == Trend::Worse).collect();
    assert!(worse.len() == 2 && worse.iter().all(|one| one.quarantine.is_some()), "{}", found.render());
    assert!(!found.is_worse());
    assert!(regress(&points, &windows(168), &quarantine("FM-2", "2027-01-01")).is_worse());
}

#[test]
fn an_outage_does_not_hide_a_regression() {
    // All of the sample is an outage, in which the few runs that get far enough fail.
    let bad = |at: i64| if at % 8 == 4 { of_product(at, "FM-2") } else { of_environment(at) };
    let smoke = |at: i64| if at >= 120 { bad(at) } else { passed(at) };
    let simple = |at: i64| if at >= 120 { of_environment(at) } else { passed(at) };
    let points = sorted([hours(0..168, smoke), hours(0..168, |at| simple(at).of("simple"))]);
    let found = regress(&points, &windows(168), &[]);
    let worse: Vec<_> = found.compared.iter().filter(|one| one.comparison.trend == Trend::Worse).collect();
    let [worse] = worse[..] else { panic!("{worse:?}") };
    assert_eq!((worse.test.as_str(), worse.in_outage, worse.sample), ("smoke", true, tally(6, 6)));
    assert!(found.is_worse() && found.outages.len() == 1);

    let rules = Check { max_failure_rate: Some("0.05".parse().unwrap()), ..Check::default() };
    let checked = check(&points[240..], &rules, &[], hour(168));
    assert!(
        checked.is_alert() && checked.render().contains("smoke: 6 of 6 runs failed because of the product"),
        "{}",
        checked.render()
    );
}

#[test]
fn many_unchanged_tests_cause_no_false_alarm() {
    // A hundred tests that fail in a tenth of their runs, each at its own times.
    let test = |n: i64| {
        hours(0..168, move |at| {
            let random = (at * 7919 + n * 104_729).wrapping_mul(0x9E37_79B9_7F4A_7C15_u64 as i64) >> 33;
            (if random.rem_euclid(10) == 0 { of_product(at, "FM-1") } else { passed(at) }).of(&format!("test-{n}"))
        })
    };
    let found = regress(&sorted((0..100).map(test)), &windows(168), &[]);
    assert_eq!(found.compared.len(), 100);
    assert!(!found.is_worse(), "{}", found.render());
}

#[test]
fn alerts_read_well() {
    let rules = "check: {window: 7d, max_failure_rate: 0.04, max_flaky_rate: 0.2, max_environment_rate: 0.1, max_outages: 0, quarantine_days: 7}";
    let rules = Project::parse(rules.to_owned(), "harness.yaml".into()).unwrap().config().check;
    let checked = check(&week(), &rules, &[], hour(168));
    insta::assert_snapshot!(checked.render());
    let known = check(&week(), &rules, &quarantine("FM-1", "2026-12-10"), hour(168));
    insta::assert_snapshot!(known.render());
}

#[test]
fn too_few_runs_are_inconclusive() {
    let rules = Check { max_failure_rate: Some("0.3".parse().unwrap()), ..Check::default() };
    let checked = check(&[], &rules, &[], hour(0));
    assert!(!checked.is_known() && !checked.is_alert() && checked.render().contains('?'), "{}", checked.render());
    assert!(!regress(&hours(0..10, passed), &windows(168), &[]).is_known());
    // One failure alone is no evidence of a change, and two runs are too few for a rate.
    let one = hours(0..122, |at| if at == 121 { of_product(at, "FM-1") } else { passed(at) });
    let one = regress(&one, &Windows { sample: "1h".parse().unwrap(), ..windows(122) }, &[]);
    assert_eq!((one.compared[0].sample, one.is_worse()), (tally(1, 1), false));
    let two = check(&hours(0..2, |at| of_product(at, "FM-1")), &rules, &[], hour(3));
    assert!(!two.is_alert() && two.render().contains("too few runs to judge: 2 of 2"), "{}", two.render());
    let ending = Check { quarantine_days: Some(7), ..Check::default() };
    assert!(check(&[], &ending, &[], hour(0)).is_known());
}

#[test]
fn only_runs_with_the_same_k3s_and_image_are_compared() {
    let of = |k3s: &str, run: Point| Point { k3s: format!("{k3s} (release, sha256 0123456789ab)").into(), ..run };
    // The stand-in never fails and has the most runs. The old k3s was sound, and the new one is not.
    let often = hours(0..168, |at| Point { k3s: "stand-in v1 (NOT real k3s)".into(), ..passed(at) });
    let bad = |at: i64| if at % 2 == 0 { of_product(at, "FM-2") } else { passed(at) };
    let real = hours(0..168, |at| if at < 120 { of("k3s v1.34.2", passed(at)) } else { of("k3s v1.35.0", bad(at)) });
    let points = sorted([often, real]);

    let rules = Check { max_failure_rate: Some("0.3".parse().unwrap()), ..Check::default() };
    let checked = check(&points, &rules, &[], hour(168));
    let [alert] = &checked.judged[0].alerts[..] else { panic!("{}", checked.render()) };
    assert_eq!((alert.test.as_deref(), alert.tally), (Some("smoke"), Some(tally(24, 48))));
    assert!(alert.text.starts_with("smoke with k3s v1.35.0 (release): 24 of 48 runs failed"), "{}", alert.text);

    let found = regress(&points, &windows(168), &[]);
    assert!(!found.is_worse() && found.is_known(), "{}", found.render());
    let new = "new, nothing to compare with: smoke with k3s v1.35.0 (release) (24 of 48 failed)";
    assert!(found.render().contains(new) && found.not_run.is_empty(), "{}", found.render());
    // If these are the only runs, there is nothing to compare.
    let alone: Vec<Point> = points.iter().filter(|run| run.k3s.starts_with("k3s")).cloned().collect();
    assert!(!regress(&alone, &windows(168), &[]).is_known());
    // Runs with the same k3s in both periods are compared, regardless of other runs.
    let same = hours(0..168, |at| of("k3s v1.35.0", if at < 120 { passed(at) } else { bad(at) }));
    let found = regress(&sorted([points, same]), &windows(168), &[]);
    assert!(
        found.is_worse() && found.render().contains("WORSE  smoke with k3s v1.35.0 (release)"),
        "{}",
        found.render()
    );
}

#[test]
fn an_upgraded_image_hides_no_regression() {
    let with_new_image = |at: i64| {
        let run = if at % 5 < 4 { of_product(at, "FM-2") } else { passed(at) };
        Point { image: Some("i2".into()), ..run }
    };
    let points = hours(0..43, |at| if at < 33 { passed(at) } else { with_new_image(at) });
    let found = regress(&points, &Windows { sample: "10h".parse().unwrap(), ..windows(43) }, &[]);
    assert!(found.is_worse(), "{}", found.render());
    assert!(found.render().contains("8 of 10 since, with a different guest image;"), "{}", found.render());
    let rules = Check { max_failure_rate: Some("0.1".parse().unwrap()), min_runs: 12, ..Check::default() };
    let checked = check(&points, &rules, &[], hour(43));
    assert!(checked.render().contains("smoke: 8 of 43 runs failed"), "{}", checked.render());
    let tests = flakes(&points, hour(0)).tests;
    assert!(tests.len() == 1 && tests[0].inputs.is_none(), "{tests:?}");
    // Two images side by side are two tests.
    let points = hours(0..44, |at| if at % 2 == 0 { passed(at) } else { with_new_image(at) });
    let images: Vec<_> = flakes(&points, hour(0)).tests.into_iter().filter_map(|test| test.inputs?.image).collect();
    assert_eq!(images, ["i2", "i1"]);
}
