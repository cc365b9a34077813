//! Reads a run folder into a [`IndexedRun`]. This is the trust boundary: all content is validated and size-limited here.

use std::io;

use camino::Utf8Path;
use record::origin::{Attempt, CiJob, Origin, Runner, Sources, Tested};
use record::state_search::TriedState;
use record::stored_run::{
    self, DOCUMENT_BYTES_MAX, StoredFailure, StoredHeader, StoredVerdict, failed_at_its_end, known_failure, part_name,
};
use record::sweep::Sample;
use report::rerun_command_of;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use verdict::Blame;

use crate::Error;
use crate::files::{bytes_below, read_bounded};
use crate::run::{Annotation, Details, EvidenceLine, Host, IndexedRun, Outcome, PhaseDuration, RecordDigest};

/// Largest `run.json`, bytes.
pub(crate) const HEADER_BYTES_MAX: u64 = 1 << 20;
/// Largest `annotation.json`, bytes.
pub(crate) const ANNOTATION_BYTES_MAX: u64 = 64 << 10;

/// Longest id of a run, bytes: it has to fit into the name of a file or folder.
const ID_BYTES_MAX: usize = 200;
/// Longest name, word or id that is kept, characters.
const NAME_CHARS_MAX: usize = 200;
/// Longest line that is kept, characters.
const LINE_CHARS_MAX: usize = 500;
/// Maximum number of phases kept per run: 13 phases on 60 nodes.
const PHASES_MAX: usize = 800;
/// Maximum number of lines kept of each kind.
const LINES_MAX: usize = 10;
/// The length of a lab id, which is the suffix of its run's id.
const LAB_BYTES: usize = 6;
/// The longest duration of a run or phase that is accepted: a year. The sum over all runs of a folder can then never
/// overflow.
const ELAPSED_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// The accepted start times, in milliseconds since 1970: until the year 3000. Outside this range, SQLite cannot compute
/// the week of every date.
const STARTED_MS: std::ops::Range<i64> = 0..32_503_680_000_000;

/// Whether a text can be a run's id, and so a folder's name: letters, digits, `-`, `_` and `.`, with neither `-` nor
/// `.` first.
#[must_use]
pub fn is_run_id(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= ID_BYTES_MAX
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Whether a folder is named like the harness's run folders: time, test and lab, as in `20261217T182712Z-smoke-syttzt`.
pub(crate) fn is_named_as_a_run(folder: &str) -> bool {
    let digits = |text: &str, count: usize| text.len() == count && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_time = |time: &str| {
        let (day, rest) = time.split_once('T').unwrap_or_default();
        digits(day, 8) && rest.strip_suffix('Z').is_some_and(|rest| digits(rest, 6))
    };
    let Some((time, rest)) = folder.split_once('-') else { return false };
    let is_lab = |lab: &str| {
        lab.len() == LAB_BYTES && lab.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    is_run_id(folder)
        && is_time(time)
        && rest.rsplit_once('-').is_some_and(|(test, lab)| !test.is_empty() && is_lab(lab))
}

/// Whether a run folder is unreadable because of a torn write: a full disk or a power cut leaves documents empty or
/// missing. A copy of a run is readable, so it is not torn. Nor is a malformed document, which is left for the user to
/// fix.
pub(crate) fn is_torn(folder: &Utf8Path) -> bool {
    // An inaccessible document, such as one in a folder owned by root, may well be complete.
    let is_empty = |name: &str| match folder.join(name).symlink_metadata() {
        Ok(document) => document.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    (is_empty("run.json") || is_empty("verdict.json")) && read_run(folder).is_err()
}

/// Reads a run folder.
///
/// # Errors
/// [`Error`] if it has no valid `run.json`, or another of its documents is damaged.
pub fn read_run(folder: &Utf8Path) -> Result<IndexedRun, Error> {
    let documents = Documents {
        header: read_bounded(&folder.join("run.json"), HEADER_BYTES_MAX)?.ok_or_else(|| Error::Document {
            path: folder.to_string(),
            why: "not a run folder: run.json is missing".to_owned(),
        })?,
        verdict: read_bounded(&folder.join("verdict.json"), DOCUMENT_BYTES_MAX)?,
        annotation: read_bounded(&folder.join("annotation.json"), ANNOTATION_BYTES_MAX)?,
    };
    documents.run(folder.as_str(), bytes_below(folder))
}

/// Reads the annotation of a run folder; `None` if it has none.
pub(crate) fn read_annotation(folder: &Utf8Path) -> Result<Option<Annotation>, Error> {
    let bytes = read_bounded(&folder.join("annotation.json"), ANNOTATION_BYTES_MAX)?;
    bytes.map(|bytes| parse(&bytes, folder.as_str(), "annotation.json")).transpose()
}

/// The documents of a run, as bytes.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    pub(crate) header: Vec<u8>,
    pub(crate) verdict: Option<Vec<u8>>,
    pub(crate) annotation: Option<Vec<u8>>,
}

impl Documents {
    /// The digest that distinguishes this record of the run from others with the same id.
    pub(crate) fn digest(&self) -> RecordDigest {
        let digest = |bytes: &[u8]| support::text::hex(&Sha256::digest(bytes)[..16]);
        RecordDigest(format!("{}-{}", digest(&self.header), self.verdict.as_deref().map(digest).unwrap_or_default()))
    }

    /// Their total size.
    fn bytes(&self) -> u64 {
        let optional = [&self.verdict, &self.annotation].into_iter().flatten();
        optional.map(Vec::len).sum::<usize>() as u64 + self.header.len() as u64
    }

    /// Parses the documents into the run that they describe; errors name `place`.
    pub(crate) fn run(&self, place: &str, bytes: u64) -> Result<IndexedRun, Error> {
        let header: StoredHeader = parse(&self.header, place, "run.json")?;
        let invalid = |name: &str, why: String| Error::Document { path: format!("{place}/{name}"), why };
        if !is_run_id(&header.run) {
            return Err(invalid(
                "run.json",
                format!(
                    "invalid run id {:?}: expected an id such as 20261217T182712Z-smoke-syttzt",
                    bounded_name(&header.run)
                ),
            ));
        }
        let report: Option<StoredVerdict> =
            self.verdict.as_deref().map(|bytes| parse(bytes, place, "verdict.json")).transpose()?;
        if let Some(report) = &report {
            report.check_run(&header).map_err(|why| invalid("verdict.json", why))?;
        }
        if !STARTED_MS.contains(&header.started.as_millisecond()) {
            return Err(invalid("run.json", format!("start time {} is out of range", header.started)));
        }
        if let Some((what, ms)) = report.as_ref().and_then(too_long) {
            return Err(invalid("verdict.json", format!("{what} took {ms} ms, which is more than a year")));
        }
        let annotation = self.annotation.as_deref().map(|bytes| parse(bytes, place, "annotation.json")).transpose()?;
        let run = build_run(header, report, annotation.map(bounded), self.digest(), bytes);
        Ok(IndexedRun { result_bytes: self.bytes(), ..run })
    }
}

fn parse<T: DeserializeOwned>(bytes: &[u8], place: &str, name: &str) -> Result<T, Error> {
    stored_run::parse(bytes)
        .map_err(|error| Error::Document { path: format!("{place}/{name}"), why: error.to_string() })
}

/// How many of a run's container images the history keeps.
const PULLED_IMAGES_MAX: usize = 256;

/// The run or phase that took longer than [`ELAPSED_MS_MAX`], and how long it took.
fn too_long(report: &StoredVerdict) -> Option<(String, u64)> {
    let phases = report.phases.iter().map(|took| (format!("phase {}", bounded_name(&took.phase)), took.elapsed_ms));
    let mut all = std::iter::once(("the run".to_owned(), report.elapsed_ms)).chain(phases);
    all.find(|(_, ms)| *ms > ELAPSED_MS_MAX)
}

/// The phase or step that failed. The step number is omitted, so the name stays the same when an earlier step is added.
fn failed_part(failure: &StoredFailure) -> Option<String> {
    let Some(step) = failure.step.as_deref() else { return failure.phase.clone() };
    Some(part_name("", Some(step.split_once(' ').map_or(step, |(_, name)| name))))
}

fn build_run(
    header: StoredHeader,
    report: Option<StoredVerdict>,
    annotation: Option<Annotation>,
    record: RecordDigest,
    bytes: u64,
) -> IndexedRun {
    let lines = |lines: Vec<String>| lines.iter().take(LINES_MAX).map(|text| bounded_line(text)).collect();
    let k3s = bounded_name(&header.k3s_label(report.as_ref()));
    let command = rerun_command_of(&header);
    let moment = report.as_ref().and_then(|report| Sample::of(report, &command));
    let state = report.as_ref().and_then(|report| TriedState::of(report, &command));

    let mut run = IndexedRun {
        id: header.run,
        record,
        started: header.started,
        elapsed_ms: None,
        outcome: Outcome::Unfinished,
        // A scenario with only some of its steps is a separate test with its own rates.
        name: bounded_name(&header.tested.name(&header.scenario)),
        tested: Tested {
            kind: header.tested.kind,
            digest: bounded_name(&header.tested.digest),
            k3s_sha256: bounded_name(&header.tested.k3s_sha256),
            // The steps are already part of the name.
            ..Tested::default()
        },
        k3s,
        image: None,
        origin: origin(header.origin),
        attempt: header.attempt.map(|attempt| Attempt {
            campaign: bounded_name(&attempt.campaign),
            shard: attempt.shard.as_deref().map(bounded_name),
            ..attempt
        }),
        blame: None,
        mode: None,
        phase: None,
        node: None,
        accel: None,
        slowdown: None,
        bytes,
        result_bytes: 0,
        annotation,
        details: Details {
            moment: moment.map(Box::new),
            state: state.map(Box::new),
            missed: report.as_ref().is_some_and(StoredVerdict::is_missed),
            command: lines(header.command),
            harness_version: bounded_name(&header.harness_version),
            ..Details::default()
        },
    };
    if let Some(report) = report {
        add_report(&mut run, report);
    }
    run
}

/// Adds the contents of `verdict.json` to the run.
fn add_report(run: &mut IndexedRun, report: StoredVerdict) {
    run.outcome = report.outcome();
    let verdict = report.found;
    let failure = report.failure.unwrap_or_default();
    run.blame = report.blame.filter(|_| !report.passed).and_then(Blame::unless_interrupted);
    run.elapsed_ms = Some(report.elapsed_ms);
    run.image = report.image.as_deref().map(bounded_name);
    run.slowdown = report.slowdown.filter(|slowdown| slowdown.is_finite());
    run.mode = verdict.mode().map(bounded_name);
    run.phase = failed_part(&failure).as_deref().or(verdict.phase.as_deref()).map(bounded_name);
    run.node = verdict.node.as_deref().or(failure.node.as_deref()).map(bounded_name);
    let host = &report.context["host"];
    run.accel = host["accel"].as_str().map(bounded_name);
    let finding = run.mode.as_ref().map(|mode| bounded_line(&known_failure(mode, &verdict.name, run.node.as_deref())));
    let first_lines: Vec<&str> = failure.chain.iter().filter_map(|part| part.lines().next()).take(LINES_MAX).collect();
    let mut headline = first_lines.join(": ");
    if headline.is_empty() && !report.passed {
        headline = failed_at_its_end(&report.leftovers, report.failure_expected).unwrap_or_default();
    }
    let evidence = verdict.evidence.iter().take(LINES_MAX).map(|seen| EvidenceLine {
        sign: bounded_name(&seen.sign),
        says: bounded_line(&seen.says),
        node: seen.node.as_deref().map(bounded_name),
        text: bounded_line(&seen.text),
    });
    let phases = report.phases.into_iter().take(PHASES_MAX).map(|took| PhaseDuration {
        phase: bounded_name(&took.phase),
        node: took.node.as_deref().map(bounded_name),
        outcome: bounded_name(&took.outcome),
        elapsed_ms: took.elapsed_ms,
        attempts: took.attempts,
    });
    let pulled = report.pulled_images.iter().take(PULLED_IMAGES_MAX);
    run.details = Details {
        headline: bounded_line(&headline),
        finding,
        last_words: verdict.last_message().map(bounded_line),
        phases: phases.collect(),
        contributing: verdict.contributing.iter().take(LINES_MAX).map(|one| bounded_line(&one.text)).collect(),
        evidence: evidence.collect(),
        host: Host::deserialize(host).unwrap_or_default(),
        caveats: report.caveats.iter().take(LINES_MAX).map(|text| bounded_line(text)).collect(),
        pulled_images: pulled.map(|image| (bounded_line(&image.name), bounded_name(&image.digest))).collect(),
        ..std::mem::take(&mut run.details)
    };
}

fn origin(recorded: Origin) -> Origin {
    let sources = recorded.sources.map(|sources| Sources {
        commit: bounded_name(&sources.commit),
        branch: sources.branch.as_deref().map(bounded_name),
        dirty: sources.dirty,
        changes: sources.changes.as_deref().map(bounded_name),
    });
    let ci = recorded.ci.map(|ci| CiJob {
        service: bounded_name(&ci.service),
        run: bounded_name(&ci.run),
        job: bounded_name(&ci.job),
        url: ci.url.as_deref().map(bounded_line),
    });
    Origin {
        sources,
        ci,
        runner: Runner { name: bounded_name(&recorded.runner.name), kind: bounded_name(&recorded.runner.kind) },
    }
}

/// Truncates an annotation's texts to the display limit.
pub(crate) fn bounded(annotation: Annotation) -> Annotation {
    Annotation {
        cause: annotation.cause.as_deref().map(bounded_line),
        fix: annotation.fix.as_deref().map(bounded_line),
        ..annotation
    }
}

fn bounded_name(text: &str) -> String {
    one_line(text, NAME_CHARS_MAX)
}

fn bounded_line(text: &str) -> String {
    one_line(text, LINE_CHARS_MAX)
}

/// Shortens a text and replaces control characters, so that it stays in one row of a table.
fn one_line(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests;
