use config::{Check, Project};

use super::*;
use crate::alerts::check;
use crate::testing::{Named as _, hour, of_environment, of_product, passed};

/// Every tenth `smoke` run fails. The other tests fail because of the environment, or from a certain commit on.
fn points() -> Vec<Point> {
    let now_and_then = |at: i64| if at % 10 == 9 { of_product(at, "FM-1") } else { passed(at) };
    let environment = |at: i64| if at % 10 == 9 { of_environment(at) } else { passed(at) };
    let broken = |at: i64| if at > 50 { of_product(at, "FM-1") } else { passed(at) };
    (0..60).flat_map(|at| [now_and_then(at), environment(at).of("simple"), broken(at).of("vlans")]).collect()
}

#[test]
fn what_fails_now_and_then_of_its_own_is_suggested_as_yaml_that_reads() {
    let found = suggest(&points(), &[]);
    let day = "2027-01-15".parse().unwrap();
    let yaml = suggestions_yaml(&found, Some("anna: the first"), Some("#12"), day);
    insta::assert_snapshot!(yaml, @r##"
    quarantine:
      # 10 % (4.7 to 20 %); 6 flaky; the last one: harness show run-59
      - scenario: smoke
        mode: FM-1
        owner: "anna: the first"
        reason: 6 of 60 runs failed
        tracker: "#12"
        expires: 2027-01-15
    "##);
    let project = Project::parse(yaml, "harness.yaml".into()).unwrap();
    let entries = &project.config().quarantine;
    assert_eq!((entries[0].label().as_str(), entries[0].owner.as_str()), ("smoke (FM-1)", "anna: the first"));
    assert_eq!(suggest(&points(), entries), [], "what is in quarantine is not suggested again");
    let unowned = Project::parse(suggestions_yaml(&found, None, None, day), "harness.yaml".into()).unwrap_err();
    assert!(unowned.to_string().contains("`owner` is empty"), "{unowned}");
}

#[test]
fn scenario_entry_also_covers_runs_with_selected_steps() {
    let smoke = points().into_iter().filter(|point| &*point.name == "smoke");
    let part: Vec<Point> = smoke.map(|point| point.of("smoke, steps until 3")).collect();
    let found = suggest(&part, &[]);
    assert_eq!(found.iter().map(|entry| entry.test.as_str()).collect::<Vec<_>>(), ["smoke"]);
    let mut both = [points(), part.clone()].concat();
    both.sort_by_key(|point| point.started);
    assert_eq!(suggest(&both, &[]).len(), 1, "one entry is for both");

    let yaml = suggestions_yaml(&found, Some("anna"), Some("#12"), "2027-01-15".parse().unwrap());
    let entries = Project::parse(yaml, "harness.yaml".into()).unwrap().config().quarantine.clone();
    assert_eq!(suggest(&part, &entries), []);
    assert_eq!(entry_use(&part, &entries, "2026-12-03".parse().unwrap())[0].failures, 6);
    let rules = Check { max_failure_rate: 0.05_f64.try_into().ok(), ..Check::default() };
    let is_alert = |quarantine: &[Quarantine]| check(&part, &rules, quarantine, hour(60)).is_alert();
    assert!(is_alert(&[]) && !is_alert(&entries));
}

#[test]
fn untrusted_names_round_trip_through_yaml() {
    for hostile in ["a: b", "x # y", "\"", "no", "- a", "a\\", "&a", "1", "\u{e9}"] {
        let text = format!(
            "quarantine: [{{scenario: {}, owner: a, reason: b, tracker: c, expires: 2027-01-15}}]",
            yaml_scalar(hostile)
        );
        let project = Project::parse(text, "harness.yaml".into()).unwrap();
        assert_eq!(project.config().quarantine[0].name(), hostile);
    }
}

#[test]
fn the_quarantine_is_told_with_what_it_named() {
    let found = suggest(&points(), &[]);
    let yaml = suggestions_yaml(&found, Some("anna"), Some("#12"), "2026-12-02".parse().unwrap());
    let entries = Project::parse(yaml, "harness.yaml".into()).unwrap().config().quarantine.clone();
    let entry_use = entry_use(&points(), &entries, "2026-12-03".parse().unwrap());
    insta::assert_snapshot!(entry_use_table(&entry_use, Age::days(30)), @r"
    TEST          UNTIL                                     OWNER  FAILED                          REASON               TRACKER
    smoke (FM-1)  2026-12-02 (ended: its runs are refused)  anna   6 times in 30 days, last 3 Dec  6 of 60 runs failed  #12
    ");
}
