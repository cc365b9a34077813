//! `harness catalogue new`: drafts a site-specific failure mode from log lines, and writes it as a YAML file for the
//! user to complete.

use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::{self, BufRead, BufReader, Read as _, Write as _};

use camino::{Utf8Path, Utf8PathBuf};
use support::text::redact::redact;
use verdict::{Catalogue, Meaning, Mode, decoded, draft, names_a_cause};

use crate::{Input, Limits, Session, diagnose};

/// Maximum length of a picked line, in bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Why no mode could be drafted.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    #[error("failed to read the log")]
    Diagnose(#[source] crate::Error),
    /// A line has to be picked, and there are several logs.
    #[error("{path} contains {logs} logs: specify the one that contains the line")]
    Several { path: Utf8PathBuf, logs: usize },
    /// The log has fewer lines than the number that was asked for.
    #[error("{path} has no line {line}")]
    NoLine { path: Utf8PathBuf, line: u64 },
    /// There is no line to draft a mode from.
    #[error("{why}; use --line to select a line that shows the failure")]
    NothingToPick { why: String },
    /// The log's last error is only a consequence, common to many different failures.
    #[error("the log's last error does not state a cause: line {line}, {text:?}{}", says.as_ref().map_or_else(String::new, |says| format!(" ({says})")))]
    Consequence {
        line: u64,
        text: String,
        /// The catalogue's description of the line.
        says: Option<String>,
        /// Earlier lines that may be more useful, with their numbers.
        others: Vec<(u64, String)>,
    },
    /// A line has no distinctive text, or only echoes a command.
    #[error("line {line:?} has no distinctive text to match, or only echoes a command")]
    NoWords { line: String },
    #[error("invalid id {id:?}: expected letters, digits, `-`, `_` and `.`, such as `SITE-1`")]
    Id { id: String },
    #[error("failed to write {path}")]
    Write { path: Utf8PathBuf, source: io::Error },
}

/// The description of the catch-all sign for fatal lines. Such a line does name a cause.
const SAYS_WHY: &str = "the program exited with a fatal error";
/// Maximum number of alternative lines suggested to the user.
const OTHERS_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DraftInput {
    /// The proposed name of the failure.
    pub name: String,
    /// The lines, with their numbers in the log.
    pub lines: Vec<(u64, String)>,
}

/// Lines to extract, by the line numbers that a diagnosis shows.
#[derive(Default)]
pub(super) struct Wanted {
    numbers: Vec<u64>,
    found: Vec<(u64, String)>,
    /// Number of logs found. Only the first is searched.
    logs: usize,
}

impl Wanted {
    /// Looks for the lines in a log.
    pub(super) fn read(&mut self, log: impl BufRead) -> io::Result<()> {
        self.logs += 1;
        let last = if self.logs == 1 { self.numbers.iter().copied().max().unwrap_or(0) } else { 0 };
        let mut reader = BufReader::new(decoded(log)?);
        for number in 1..=last {
            let mut line = Vec::new();
            let held = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
            if held == 0 {
                break;
            }
            if line.last() != Some(&b'\n') && held as u64 == LINE_BYTES_MAX {
                reader.skip_until(b'\n')?;
            }
            if self.numbers.contains(&number) {
                // Redacted, because the mode's file is meant to be shared.
                self.found.push((number, redact(String::from_utf8_lossy(&line).trim_end()).into_owned()));
            }
        }
        Ok(())
    }
}

/// Selects the lines for a mode: those with the numbers in `picked`, or else the last error of the failed program.
///
/// # Errors
///
/// Returns [`DraftError`] if there is no such line, or the catalogue already explains the log.
pub fn lines_of(log: &Utf8Path, picked: &[u64], catalogue: &Catalogue) -> Result<DraftInput, DraftError> {
    if picked.is_empty() {
        return pick_last_error(log, catalogue);
    }
    let mut session = Session::new(catalogue, &Limits::default());
    session.wanted = Some(Wanted { numbers: picked.to_vec(), ..Wanted::default() });
    session.read(&[Input::Path(log.as_std_path().to_owned())]).map_err(DraftError::Diagnose)?;
    let Wanted { found, logs, .. } = session.wanted.take().unwrap_or_default();
    match logs {
        // `conclude` returns an error that explains why no log was read.
        0 => drop(session.conclude().map_err(DraftError::Diagnose)?),
        1 => {}
        _ => return Err(DraftError::Several { path: log.to_owned(), logs }),
    }
    if let Some(line) = picked.iter().find(|&&line| !found.iter().any(|(number, _)| *number == line)) {
        return Err(DraftError::NoLine { path: log.to_owned(), line: *line });
    }
    let name = found.first().map(|(_, line)| line.clone()).unwrap_or_default();
    Ok(DraftInput { name, lines: found })
}

fn pick_last_error(log: &Utf8Path, catalogue: &Catalogue) -> Result<DraftInput, DraftError> {
    let input = [Input::Path(log.as_std_path().to_owned())];
    let diagnosis = diagnose(&input, catalogue, &Limits::default()).map_err(DraftError::Diagnose)?;
    let verdict = diagnosis.verdict;
    let nothing = |why: &str| DraftError::NothingToPick { why: why.to_owned() };
    if verdict.id.is_some() || verdict.look_alike.is_some() {
        return Err(nothing(&format!("this failure is already known: {}", verdict.headline())));
    }
    let tail = verdict.last_words.as_ref().ok_or_else(|| nothing("the log has no usable lines near its end"))?;
    let line = tail.headline.as_ref().ok_or_else(|| nothing("no line in the log reports a failure"))?;
    let signs = || catalogue.signs_of(&line.text).filter(|sign| sign.says != SAYS_WHY);
    // Signs of the kind `Ending` only report that a command failed. A line without any other sign can become a new
    // mode.
    if signs().any(|sign| sign.meaning != Meaning::Ending) || !names_a_cause(&line.text) {
        let says = signs().next().map(|sign| sign.says.clone());
        let before = tail.lines.iter().filter(|other| other.line < line.line);
        let unknown = before.filter(|other| catalogue.signs_of(&other.text).next().is_none());
        let mut others: Vec<(u64, String)> = unknown.map(|other| (other.line, other.text.clone())).collect();
        let first = others.len().saturating_sub(OTHERS_MAX);
        return Err(DraftError::Consequence {
            line: line.line,
            text: line.text.clone(),
            says,
            others: others.split_off(first),
        });
    }
    // A folded line shows ranges, which are in no log.
    let original = (line.count > 1).then(|| lines_of(log, &[line.line], catalogue).ok()).flatten();
    let lines = original.map_or_else(|| vec![(line.line, line.text.clone())], |original| original.lines);
    Ok(DraftInput { name: verdict.name.clone(), lines })
}

/// Writes the mode to `DIR/id.yaml` and returns that path.
///
/// # Errors
///
/// [`DraftError`]; an existing file is not overwritten.
pub fn write_draft(
    dir: &Utf8Path,
    id: &str,
    name: &str,
    lines: &[(u64, String)],
    log: &Utf8Path,
) -> Result<Utf8PathBuf, DraftError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if id.is_empty() || id.starts_with('.') || !id.chars().all(plain) {
        return Err(DraftError::Id { id: id.to_owned() });
    }
    let lines: Vec<String> = lines.iter().map(|(_, line)| redact(line).into_owned()).collect();
    let name = redact(name);
    let picked: Vec<&[u8]> = lines.iter().map(|line| line.as_bytes()).collect();
    let name: String = name.chars().filter(|c| !c.is_control()).take(120).collect();
    let mode = draft::mode(id, name.trim(), &picked).map_err(|n| DraftError::NoWords { line: lines[n].clone() })?;
    let path = dir.join(format!("{}.yaml", id.to_ascii_lowercase()));
    let write = |source| DraftError::Write { path: path.clone(), source };
    fs::create_dir_all(dir).map_err(write)?;
    let mut file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(write)?;
    file.write_all(yaml(&mode, log).as_bytes()).map_err(write)?;
    Ok(path)
}

/// Formats a text as a single-quoted YAML scalar, in which backslashes have no special meaning.
fn quoted(text: &str) -> String {
    let text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    format!("'{}'", text.replace('\'', "''"))
}

fn yaml(mode: &Mode, log: &Utf8Path) -> String {
    let mut out = String::new();
    let log = quoted(log.as_str());
    let _ = writeln!(out, "# Generated from {log} by `harness catalogue new`. The examples serve as tests.");
    let _ = writeln!(out, "id: {}", mode.id);
    let _ = writeln!(out, "name: {}", quoted(&mode.name));
    let _ = writeln!(out, "summary: {}", quoted(&mode.summary));
    let _ = writeln!(out, "# timing, state, resource, artifact or configuration");
    let _ = writeln!(out, "class: {}", mode.class);
    let _ = writeln!(out, "# environment, product, harness or configuration");
    let _ = writeln!(out, "attribution: {}", mode.attribution);
    out.push_str("signs:\n");
    for sign in &mode.signs {
        let _ = writeln!(out, "  - name: {}", sign.name);
        out.push_str("    meaning: fatal_unless_recovered\n");
        let _ = writeln!(out, "    says: {}", quoted(&sign.says));
        let anchors: Vec<String> = sign.anchors.iter().map(|anchor| quoted(anchor)).collect();
        let _ = writeln!(out, "    anchors: [{}]", anchors.join(", "));
        let _ = writeln!(out, "    pattern: {}", quoted(&sign.pattern));
        out.push_str("    examples:\n");
        for example in &sign.examples {
            let _ = writeln!(out, "      - {}", quoted(example));
        }
    }
    out.push_str("rules:\n");
    for rule in &mode.rules {
        let _ = writeln!(out, "  - name: {}", rule.name);
        let groups: Vec<String> = rule.all.iter().map(|group| format!("[{}]", group.join(", "))).collect();
        let _ = writeln!(out, "    all: [{}]", groups.join(", "));
        out.push_str("    scope: lab\n");
        out.push_str(
            "    # low: modes with higher confidence win; raise to medium or high once the rule has proved reliable\n",
        );
        let _ = writeln!(out, "    confidence: {}", rule.confidence);
        let _ = writeln!(out, "    because: {}", quoted(&rule.because));
    }
    out.push_str("remedy:\n");
    for item in &mode.remedy {
        let _ = writeln!(out, "  - {}", quoted(item));
    }
    out
}
