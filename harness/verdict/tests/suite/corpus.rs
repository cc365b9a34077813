//! Every test log gets the expected verdict, and the output shows the decisive text.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::logs::{self, Log, answer, entries, folder};
use verdict::Kind;

/// Minimum number of failing logs per kind, and of healthy logs that contain similar text.
const LOGS_MIN: usize = 3;
const HEALTHY_MIN: usize = 1;

#[test]
fn every_log_gets_its_answer_and_shows_the_cause() {
    let catalogue = logs::catalogue();
    let logs: Vec<Log> = logs::in_files().into_iter().chain(logs::strangers()).collect();
    assert!(logs.len() > 330, "logs are missing: {}", logs.len());
    let mut wrong = Vec::new();
    for log in logs {
        let verdict = log.diagnose(&catalogue);
        let got = answer(&verdict);
        let screen = logs::read(&verdict);
        let fits =
            |words: &str| words.strip_prefix('!').map_or_else(|| screen.contains(words), |not| !screen.contains(not));
        if !log.answers.contains(&got) || !log.expected_text.iter().flat_map(|text| text.split(" && ")).all(fits) {
            wrong.push(format!(
                "{}: want {:?} and {:?}, got {got}\n{verdict}",
                log.name, log.answers, log.expected_text
            ));
        }
    }
    assert!(wrong.is_empty(), "{} are wrong\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn every_kind_has_several_dialects_a_healthy_twin_and_advice() {
    let catalogue = logs::catalogue();
    for kind in entries(&folder("kinds")) {
        let id = kind.file_name().unwrap().to_string_lossy().to_uppercase();
        let mode = catalogue.get(&id).unwrap_or_else(|| panic!("no mode is called {id}"));
        assert_eq!(mode.kind, Kind::LookAlike, "{id}");
        let logs = entries(&kind);
        let healthy =
            logs.iter().filter(|log| log.file_name().unwrap().to_string_lossy().starts_with("healthy")).count();
        assert!(healthy >= HEALTHY_MIN && logs.len() - healthy >= LOGS_MIN, "{id} has too few logs");
        assert!(!mode.remedy.is_empty(), "{id} has no remedy");
        for advice in &mode.remedy {
            for word in ["prewarm", "sanitize", "admission", "settle phase"] {
                assert!(!advice.contains(word), "{id}: a stranger does not know {word:?}: {advice}");
            }
        }
    }
}

/// The confusion table: kinds, and how their logs are answered. `cargo insta review` shows what a change does to it.
#[test]
fn the_table_of_kinds_and_answers() {
    let catalogue = logs::catalogue();
    let mut rows: BTreeMap<String, (usize, BTreeMap<String, usize>)> = BTreeMap::new();
    for mut log in logs::in_files().into_iter().chain(logs::fixtures()).chain(logs::strangers()) {
        let got = answer(&log.diagnose(&catalogue));
        if log.answers[0].is_empty() {
            log.answers = vec![got.clone()];
        }
        let (right, others) = rows.entry(log.answers[0].clone()).or_default();
        // Where several answers are accepted, the table lists any but the first one separately.
        if got == log.answers[0] {
            *right += 1;
        } else {
            let mark = if log.answers.contains(&got) { "" } else { " (wrong)" };
            *others.entry(format!("{got}{mark}")).or_default() += 1;
        }
    }
    let mut table = format!("{:<20} {:>4}  {:>5}  otherwise\n", "kind", "logs", "so");
    for (kind, (right, others)) in &rows {
        let logs = right + others.values().sum::<usize>();
        let others: Vec<String> = others.iter().map(|(answer, count)| format!("{answer} {count}")).collect();
        let row = format!("{kind:<20} {logs:>4}  {right:>5}  {}", others.join(", "));
        writeln!(table, "{}", row.trim_end()).unwrap();
    }
    insta::with_settings!({ snapshot_path => "../snapshots", prepend_module_to_snapshot => false, omit_expression => true }, {
        insta::assert_snapshot!("confusion", table);
    });
}

/// Measures the general rules alone. A line names the cause if it has the expected text, or if it matches a sign for which
/// the whole catalogue has given its answer.
#[test]
fn without_a_catalogue_most_headlines_name_the_cause() {
    let (catalogue, empty) = (logs::catalogue(), verdict::Catalogue::from_modes(Vec::new()).unwrap());
    let (mut right, mut wrong) = (0, Vec::new());
    for log in logs::in_files().into_iter().chain(logs::fixtures()).chain(logs::strangers()) {
        let known = log.diagnose(&catalogue);
        let signs = catalogue.get(answer(&known).trim_end_matches('?')).into_iter().flat_map(|mode| &mode.signs);
        let cited = signs.filter(|sign| known.evidence.iter().any(|line| line.sign == sign.name));
        let is_quoted = |text: &&str| String::from_utf8_lossy(&log.files[0].1).contains(text);
        let expected =
            log.expected_text.iter().flat_map(|text| text.split(" && ")).filter(is_quoted).map(regex::escape);
        let causes = regex::RegexSet::new(cited.map(|sign| sign.pattern.clone()).chain(expected)).unwrap();
        let headline = log.diagnose(&empty).last_words.and_then(|end| end.headline).map(|line| line.text);
        match headline.unwrap_or_default() {
            _ if known.outcome != verdict::Outcome::Failed || causes.is_empty() => {}
            text if causes.is_match(&text) => right += 1,
            text => wrong.push(format!("{}: {text}", log.name)),
        }
    }
    let share = 100 * right / (right + wrong.len());
    println!("{share} % of {} headlines name the cause", right + wrong.len());
    assert!(share >= 80, "only {share} % name the cause; these do not:\n{}", wrong.join("\n"));
}
