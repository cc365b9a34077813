//! Suggests quarantine entries, and counts how often the existing ones match.

use crate::{FailedRun, Point};
use jiff::Timestamp;
use jiff::civil::Date;
use model::config::{Age, Quarantine};
use record::origin::scenario_of;
use serde::Serialize;
use support::text::count_of;

use crate::trends::cause::{FailureFilter, Key, is_of_test, mode_of};
use crate::trends::failure_pattern::{self, Pattern};
use crate::trends::flakes::{Counted, counted};
use crate::trends::number_format;
use crate::trends::runs::Runs;

/// Minimum number of flaky failures for a suggestion. One is too little evidence.
const FLAKY_MIN: u64 = 2;

/// A suggested entry for the quarantine.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Entry {
    pub test: String,
    pub is_command: bool,
    /// The failure mode; `None` for all failures that are the test's own.
    pub mode: Option<String>,
    /// The failures that the suggestion is based on.
    pub counted: Counted,
}

/// Finds tests whose own failures are intermittent and that are not in quarantine yet. A test with a long failure
/// streak is not suggested: that indicates broken code, which must be fixed.
#[must_use]
pub fn suggest(points: &[Point], quarantine: &[Quarantine]) -> Vec<Entry> {
    let runs = Runs::sort(points);
    let mut entries = Vec::new();
    for (name, test) in &runs.tests {
        if matches!(failure_pattern::judge(&test.runs).0, Pattern::Persistent | Pattern::Mended) {
            continue;
        }
        // An entry names the scenario, regardless of the selected steps.
        let name = scenario_of(name);
        let own: Vec<Key<'_>> = test.causes().into_iter().filter(|key| key.is_of_test()).collect();
        let is_command = test.runs.failures().any(|failure| failure.is_command);
        let entry = |filter, mode: Option<&str>| Entry {
            test: name.to_owned(),
            is_command,
            mode: mode.map(str::to_owned),
            counted: counted(filter, &test.runs),
        };
        // Only an entry for the whole test can cover failures without a mode.
        let (explained, unexplained): (Vec<_>, Vec<_>) = own.into_iter().partition(|key| key.mode().is_some());
        let flaky = unexplained.into_iter().map(|key| counted(FailureFilter::Of(key), &test.runs).flaky);
        let candidates: Vec<Entry> = if flaky.sum::<u64>() >= FLAKY_MIN {
            vec![entry(FailureFilter::OfTest, None)]
        } else {
            explained.into_iter().map(|key| entry(FailureFilter::Of(key), key.mode())).collect()
        };
        let is_known = |one: &Entry| quarantine.iter().any(|listed| listed.covers(name, one.mode.as_deref(), true));
        for one in candidates.into_iter().filter(|one| one.counted.flaky >= FLAKY_MIN && !is_known(one)) {
            // The scenario with other steps may need the same entry.
            if !entries.iter().any(|entry: &Entry| (&entry.test, &entry.mode) == (&one.test, &one.mode)) {
                entries.push(one);
            }
        }
    }
    entries
}

/// Formats entries for pasting into `harness.yaml`. An unknown owner or tracker is left empty, so the harness rejects
/// the file until it is filled in.
#[must_use]
pub fn suggestions_yaml(entries: &[Entry], owner: Option<&str>, tracker: Option<&str>, expires: Date) -> String {
    let mut out = "quarantine:\n".to_owned();
    for Entry { test, is_command, mode, counted } in entries {
        let last = counted.last_run.as_deref().unwrap_or_default();
        let (failed, rate) = (number_format::of(counted.tally), number_format::rate(counted.tally));
        let key = if *is_command { "test" } else { "scenario" };
        out.push_str(&format!("  # {rate}; {} flaky; latest failure: harness show {last}\n", counted.flaky));
        out.push_str(&format!("  - {key}: {}\n", yaml_scalar(test)));
        match mode {
            Some(mode) => out.push_str(&format!("    mode: {}\n", yaml_scalar(mode))),
            None => out.push_str("    # no known failure mode: this entry covers every failure of the test\n"),
        }
        let (who, place) = (
            owner.map_or_else(|| "''  # who will fix it".to_owned(), yaml_scalar),
            tracker.map_or_else(|| "''  # link to the issue".to_owned(), yaml_scalar),
        );
        out.push_str(&format!(
            "    owner: {who}\n    reason: {failed} runs failed\n    tracker: {place}\n    expires: {expires}\n"
        ));
    }
    out
}

/// How often an entry of the quarantine has matched lately.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct EntryUse {
    #[serde(flatten)]
    pub entry: Quarantine,
    /// Whether the entry has expired. The harness then refuses to run its scenario until the entry is updated; the
    /// failures of a command count again.
    pub is_expired: bool,
    /// Failures that the entry covers.
    pub failures: u64,
    /// When the last of them began.
    pub last: Option<Timestamp>,
}

/// Counts the failures that each entry covers. `points` must be in chronological order.
#[must_use]
pub fn entry_use(points: &[Point], quarantine: &[Quarantine], today: Date) -> Vec<EntryUse> {
    let one = |entry: &Quarantine| {
        let named = points.iter().filter(|point| {
            let names =
                |failure: &FailedRun| entry.covers(scenario_of(&point.name), mode_of(failure), is_of_test(failure));
            point.failure.as_deref().is_some_and(names)
        });
        let last = named.clone().next_back().map(|point| point.started);
        EntryUse { entry: entry.clone(), is_expired: entry.is_expired(today), failures: named.count() as u64, last }
    };
    quarantine.iter().map(one).collect()
}

/// Formats the quarantine as a table. `window` is the period over which failures were counted.
#[must_use]
pub fn entry_use_table(all: &[EntryUse], window: Age) -> String {
    let heading = ["TEST", "UNTIL", "OWNER", "FAILED", "REASON", "TRACKER"].map(str::to_owned);
    let rows = all.iter().map(|EntryUse { entry, is_expired, failures, last }| {
        let ended = match (*is_expired, &entry.test) {
            (false, _) => "",
            (true, None) => " (expired: the scenario will not run)",
            (true, Some(_)) => " (expired: failures count again)",
        };
        let last = last.map_or_else(String::new, |last| format!(", last {}", number_format::day(last)));
        let failed = format!("{} in {window}{last}", count_of(*failures, "time"));
        let until = format!("{}{ended}", entry.expires);
        [entry.label(), until, entry.owner.clone(), failed, entry.reason.clone(), entry.tracker.clone()]
    });
    number_format::table(0, &std::iter::once(heading).chain(rows).collect::<Vec<_>>())
}

/// Formats a text as a YAML scalar, quoting it if necessary.
fn yaml_scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !["true", "false", "null", "yes", "no", "on", "off", "y", "n"].contains(&text.to_ascii_lowercase().as_str());
    // A JSON string is also a valid YAML string.
    if is_plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}

#[cfg(test)]
mod tests {
    use model::config::{Check, Project};

    use super::*;
    use crate::trends::alerts::check;
    use crate::trends::testing::{Named as _, hour, of_environment, of_product, passed};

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
      # 10 % (4.7 to 20 %); 6 flaky; latest failure: harness show run-59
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
    TEST          UNTIL                                            OWNER  FAILED                          REASON               TRACKER
    smoke (FM-1)  2026-12-02 (expired: the scenario will not run)  anna   6 times in 30 days, last 3 Dec  6 of 60 runs failed  #12
    ");
    }
}
