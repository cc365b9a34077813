//! Snapshots of the verdict's text for every failure mode, its look-alikes and healthy clusters, in the dialects they come in.

use std::fs;
use std::path::PathBuf;

use crate::logs::{self, folder};
use verdict::{Classifier, Context, scan_reader};

/// A fixture's name begins with the expected outcome: `fm2-…`, `look-…`, `symptom-…` and `unknown-…` (no id, failed), `healthy-…`.
#[test]
fn every_fixture_gets_its_id_and_its_text() {
    let fixtures = logs::fixtures();
    assert!(fixtures.len() >= 55, "fixtures are missing");
    let catalogue = logs::catalogue();
    let mut wrong = Vec::new();
    for log in fixtures {
        let verdict = log.diagnose(&catalogue);
        let want = log.answers.first().filter(|answer| answer.starts_with("FM-")).cloned();
        let healthy = log.name.starts_with("healthy");
        if verdict.id != want || (healthy && verdict.outcome == verdict::Outcome::Failed) {
            wrong.push(format!("{}: want {want:?}, got\n{verdict}", log.name));
        }
        insta::with_settings!({ snapshot_path => "../snapshots", prepend_module_to_snapshot => false, omit_expression => true }, {
            insta::assert_snapshot!(log.name, verdict.render_human());
        });
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// What `grep -Hn` and `rg` put before every line does not change the verdict.
#[test]
fn a_log_through_grep_gets_the_same_verdict() {
    let catalogue = logs::catalogue();
    // Wrapped lines are not rejoined if they have a grep prefix.
    let is_unwrapped = |path: &PathBuf| path.is_file() && !path.to_string_lossy().contains("wrapped-by");
    let logs = fs::read_dir(folder("fixtures")).unwrap().map(|e| e.unwrap().path()).filter(is_unwrapped);
    let mut wrong = Vec::new();
    for log in logs {
        let text = fs::read(&log).unwrap();
        let mut found = Vec::new();
        for (n, line) in text.split_inclusive(|&b| b == b'\n').enumerate() {
            found.extend(format!("logs/all.txt:{}:", n + 1).as_bytes());
            found.extend(line);
        }
        let verdict_of = |bytes: &[u8]| {
            let mut classifier = Classifier::new(&catalogue);
            scan_reader("found.txt", bytes, &mut classifier).unwrap();
            let verdict = classifier.conclude(&Context::default());
            let times: Vec<_> = verdict.evidence.iter().map(|line| (line.node.clone(), line.at)).collect();
            (verdict.id, verdict.look_alike.map(|known| known.id), verdict.outcome, times)
        };
        let (plain, grepped) = (verdict_of(&text), verdict_of(&found));
        if plain != grepped {
            wrong.push(format!("{}: {plain:?}, through grep {grepped:?}", log.display()));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Logs that get a wrong id once wrapped, because the line that rules out that id is not rejoined.
const MISREAD: [&str; 5] = [
    "healthy-agent-registers",
    "healthy-joiner-waits",
    "look-deliberate-stop",
    "look-firewall-nixos",
    "look-kernel-module",
];

/// A log that a mail client or terminal has wrapped may lose its id, but must not get a different one.
#[test]
fn broken_lines_give_no_other_id() {
    let catalogue = logs::catalogue();
    let logs = fs::read_dir(folder("fixtures")).unwrap().map(|e| e.unwrap().path()).filter(|path| path.is_file());
    let mut wrong = Vec::new();
    for log in logs {
        let name = log.file_stem().unwrap().to_string_lossy().into_owned();
        let text = fs::read(&log).unwrap();
        let id_of = |bytes: &[u8]| {
            let mut classifier = Classifier::new(&catalogue);
            scan_reader("mail.txt", bytes, &mut classifier).unwrap();
            classifier.conclude(&Context::default()).id
        };
        let plain = id_of(&text);
        for (width, at_blanks) in [(72, true), (100, true), (80, false), (132, false)] {
            let lines = text.split_inclusive(|&b| b == b'\n');
            let id = id_of(&lines.flat_map(|line| wrapped(line, width, at_blanks)).collect::<Vec<u8>>());
            if id.is_some() && id != plain && !MISREAD.contains(&name.as_str()) {
                wrong.push(format!("{name}: {plain:?}, broken at {width} {id:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn wrapped(line: &[u8], width: usize, at_blanks: bool) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = line;
    while rest.len() > width {
        let blank = rest[..width].iter().rposition(|&b| b == b' ').filter(|&at| at_blanks && at > 0);
        let end = blank.unwrap_or(width);
        out.extend(&rest[..end]);
        out.push(b'\n');
        rest = &rest[end + usize::from(blank.is_some())..];
    }
    out.extend(rest);
    out
}
