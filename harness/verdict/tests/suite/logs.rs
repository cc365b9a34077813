//! All test logs, each with its accepted answers and the text that the output must show.
//!
//! `answers.txt` names those in files; `strangers/*.txt` hold short ones, each under a line `=== name | answers | words | CI`.

use std::fs;
use std::path::{Path, PathBuf};

use verdict::{Catalogue, Classifier, Context, Outcome, Verdict, scan_reader};

pub(crate) fn catalogue() -> Catalogue {
    verdict::shipped::catalogue().unwrap_or_else(|e| panic!("{e}"))
}

/// A log and its expected verdict.
#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub(crate) name: String,
    /// Ids, `ID?` (a symptom, with this first possibility), `unknown` (failed, and not in the catalogue), `healthy` or `nothing`.
    pub(crate) answers: Vec<String>,
    /// Phrases that the output has to show, separated by ` && `. One that begins with `!` must not be shown.
    pub(crate) expected_text: Option<String>,
    /// Its files, with their names: one for most.
    pub(crate) files: Vec<(String, Vec<u8>)>,
}

impl Log {
    pub(crate) fn diagnose(&self, catalogue: &Catalogue) -> Verdict {
        diagnose(catalogue, &self.files)
    }
}

pub(crate) fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(name)
}

/// Everything in a folder, in order.
pub(crate) fn entries(path: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries
}

pub(crate) fn diagnose(catalogue: &Catalogue, files: &[(String, Vec<u8>)]) -> Verdict {
    let mut classifier = Classifier::new(catalogue);
    for (name, text) in files {
        scan_reader(name, text.as_slice(), &mut classifier).unwrap();
    }
    classifier.conclude(&Context::default())
}

/// The id of a verdict, or how it ended.
pub(crate) fn answer(verdict: &Verdict) -> String {
    let known = verdict.id.clone().or_else(|| verdict.look_alike.as_ref().map(|known| known.id.clone()));
    known.or_else(|| Some(format!("{}?", verdict.possibilities.first()?.id))).unwrap_or_else(|| match verdict.outcome {
        Outcome::Failed | Outcome::Interrupted => "unknown".to_owned(),
        Outcome::NothingRecognised => "nothing".to_owned(),
        Outcome::Healthy => "healthy".to_owned(),
        Outcome::Passed => "passed".to_owned(),
    })
}

/// The text of a verdict on one line, without margins, so that phrases can be found across rows.
pub(crate) fn read(verdict: &Verdict) -> String {
    let screen = verdict.render_human();
    let rows = screen.lines().map(|row| row.split_once(" | ").map_or(row, |(_, text)| text));
    rows.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

fn expected_text(field: &str) -> Option<String> {
    (field != "-").then(|| field.to_owned())
}

fn answers(field: &str) -> Vec<String> {
    field.split(", ").map(str::to_owned).collect()
}

/// The logs in files that `answers.txt` names, and the healthy ones beside them.
pub(crate) fn in_files() -> Vec<Log> {
    let file = |path: &str| vec![("job.log".to_owned(), fs::read(folder(path)).unwrap())];
    let table = fs::read_to_string(folder("answers.txt")).unwrap();
    let rows = table.lines().filter(|row| !row.is_empty() && !row.starts_with('#'));
    let mut logs: Vec<Log> = rows
        .map(|row| {
            let fields: Vec<&str> = row.splitn(3, " | ").collect();
            let [path, wanted, shown] = fields[..] else { panic!("{row}") };
            Log {
                name: path.to_owned(),
                answers: answers(wanted),
                expected_text: expected_text(shown),
                files: file(path),
            }
        })
        .collect();
    for path in entries(&folder("kinds")).iter().flat_map(|kind| entries(kind)) {
        let name = path.strip_prefix(folder("")).unwrap().display().to_string();
        if logs.iter().any(|log| log.name == name) {
            continue;
        }
        assert!(name.contains("/healthy"), "answers.txt does not name {name}");
        let files = file(&name);
        logs.push(Log { name, answers: answers("healthy, nothing"), expected_text: None, files });
    }
    logs
}

/// A line as a CI shows it, `seconds` after the job began.
fn of_ci(ci: &str, seconds: usize, line: &str) -> String {
    let (minutes, seconds) = (40 + seconds / 60, seconds % 60);
    match ci {
        "github" => format!("2026-11-21T02:{minutes}:{seconds:02}.1234567Z {line}\n"),
        "gitlab" => format!("2026-11-21T02:{minutes}:{seconds:02}.123456Z 01O {line}\n"),
        "jenkins" => format!("[2026-11-21T02:{minutes}:{seconds:02}.123Z] {line}\n"),
        "buildkite" => format!("\x1b_bk;t=17952288{minutes}{seconds:02}0\x07{line}\n"),
        "none" => format!("{line}\n"),
        other => panic!("no CI is called {other}"),
    }
}

/// The short logs of `strangers/*.txt`.
pub(crate) fn strangers() -> Vec<Log> {
    let mut logs = Vec::new();
    for file in entries(&folder("strangers")) {
        let text = fs::read_to_string(file).unwrap();
        // Go's test output has lines that begin with `=== `, too: those without three separators belong to the log.
        let mut lines = text.lines().peekable();
        while let Some(head) = lines.next() {
            let fields: Vec<&str> = head.strip_prefix("=== ").unwrap().split(" | ").collect();
            let [name, wanted, shown, ci] = fields[..] else { panic!("{head}") };
            let mut text = String::new();
            let mut seconds = 0;
            while let Some(line) = lines.next_if(|line| !(line.starts_with("=== ") && line.matches(" | ").count() == 3))
            {
                seconds += 1;
                text.push_str(&of_ci(ci, seconds, line));
            }
            logs.push(Log {
                name: name.to_owned(),
                answers: answers(wanted),
                expected_text: expected_text(shown),
                files: vec![("job.log".to_owned(), text.into_bytes())],
            });
        }
    }
    logs
}

/// The logs whose verdicts are kept as snapshots; of one or several nodes.
pub(crate) fn fixtures() -> Vec<Log> {
    let root = folder("fixtures");
    let named = |path: &PathBuf| (path.strip_prefix(&root).unwrap().display().to_string(), fs::read(path).unwrap());
    let below = |path: PathBuf| if path.is_dir() { entries(&path) } else { vec![path] };
    entries(&root)
        .into_iter()
        .map(|path| {
            let name = path.file_stem().unwrap().to_string_lossy().into_owned();
            let files = below(path).into_iter().flat_map(below).map(|file| named(&file)).collect();
            let wanted = match name.split('-').next().unwrap() {
                "healthy" => "healthy, nothing".to_owned(),
                // The snapshot holds which look-alike it is; some of these logs show no failure at all.
                "look" | "symptom" | "unknown" => String::new(),
                mode => format!("FM-{}", mode.trim_start_matches("fm")),
            };
            Log { name, answers: answers(&wanted), expected_text: None, files }
        })
        .collect()
}
