//! The verdict when no mode explains the evidence: failed, healthy, or nothing recognised.

use crate::catalogue::{EndingScope, Meaning};
use crate::classify::Classifier;
use crate::context::{Context, Health};
use crate::last_words;
use crate::log_outcome::{EndingLine, Summary};
use crate::moment::Moment;
use crate::rules;
use crate::sign_counts::{Sample, Sightings};
use crate::verdict::build::{empty, failure_signs, has_unexplained_failure};
use crate::verdict::contributions::contributions;
use crate::verdict::{
    Confidence, EVIDENCE_LINES_MAX, EvidenceLine, LastLine, LastWords, Outcome, RUN_AGAIN, UNEXPLAINED, Verdict,
};

/// Maximum number of reasons listed.
const REASONS_MAX: usize = 4;

pub(super) fn verdict(all: &Classifier, context: &Context) -> Verdict {
    let excused = |sign: usize, node: usize| rules::excused(&all.compiled, &all.tally, node, sign);
    let ends = all.endings.summary(excused);
    let shared = has_unexplained_failure(all);
    if context.health == Health::Failed || shared || !ends.failed.is_empty() || ends.ends_in_error {
        return failed(all, context, &ends);
    }
    let passed: Vec<EndingLine> = ends.passed.iter().copied().filter(|word| pass_holds(all, *word)).collect();
    if !passed.is_empty() && !ends.doubtful && (!are_all_states(all, &passed) || has_all_nodes(all, &ends)) {
        return healthy(all, context, &passed);
    }
    nothing_recognised(all, context)
}

/// The verdict on an interrupted run when no mode explains the evidence.
pub(super) fn interrupted(all: &Classifier, context: &Context) -> Verdict {
    let evidence = evidence(all, &[], true);
    let reason = if evidence.is_empty() {
        "there was no sign of a failure before the interruption"
    } else {
        "no known failure mode explains the evidence from before the interruption"
    };
    Verdict {
        outcome: Outcome::Interrupted,
        name: "interrupted".to_owned(),
        summary: "The run was interrupted before it passed or failed.".to_owned(),
        confidence: Confidence::Low,
        reason: reason.to_owned(),
        evidence,
        contributing: contributions(all, context, None),
        last_words: last_words(all, None),
        ..empty(context)
    }
}

/// Whether all passes only report the state of pods or nodes.
fn are_all_states(all: &Classifier, passed: &[EndingLine]) -> bool {
    let scope = |word: &EndingLine| all.compiled.signs[word.sign].sign.ending.as_ref().map(|ending| ending.scope);
    passed.iter().all(|word| scope(word) == Some(EndingScope::State))
}

/// The moment of a final node list in which every node that logged something is Ready. Returns `None` if there is no
/// such list or a failure was reported.
pub(super) fn all_nodes_ready(all: &Classifier) -> Option<Moment> {
    let excused = |sign: usize, node: usize| rules::excused(&all.compiled, &all.tally, node, sign);
    let ends = all.endings.summary(excused);
    let listed =
        ends.passed.iter().filter(|word| are_all_states(all, &[**word])).map(|word| word.moment).reduce(rules::latest);
    listed.filter(|_| ends.failed.is_empty() && !ends.ends_in_error && has_all_nodes(all, &ends))
}

/// Whether every node that logged something is in a good state. A node that never joined is missing from node lists.
fn has_all_nodes(all: &Classifier, ends: &Summary) -> bool {
    let mut nodes = all.tally.nodes().filter_map(|node| all.tally.node_name(node));
    nodes.all(|node| ends.in_good_state.iter().any(|name| name.eq_ignore_ascii_case(node)))
}

/// Whether no failure was seen after a pass. A job's pass always holds, since it covers its whole log.
fn pass_holds(all: &Classifier, word: EndingLine) -> bool {
    let scope = |word: EndingLine| all.compiled.signs[word.sign].sign.ending.as_ref().map(|ending| ending.scope);
    if scope(word) == Some(EndingScope::Job) {
        return true;
    }
    let bad =
        |sign: &usize| matches!(all.compiled.signs[*sign].sign.meaning, Meaning::Fatal | Meaning::FatalUnlessRecovered);
    let later = |seen: &Sightings| seen.moments().any(|m| m.is_later_than(word.moment));
    !(0..all.compiled.signs.len()).filter(bad).any(|sign| {
        all.tally
            .counted_by_node(sign)
            .any(|(node, seen)| later(seen) && !rules::excused(&all.compiled, &all.tally, node, sign))
    })
}

fn failed(all: &Classifier, context: &Context, ends: &Summary) -> Verdict {
    let first = ends.failed.iter().max_by_key(|word| rank(all, **word));
    let origin = first.and_then(|word| sample_of(all, *word)).map(|sample| sample.origin.clone());
    let tail = last_words(all, origin.as_deref());
    let plain_message = all.last_words.of(origin.as_deref()).and_then(|tail| tail.headline.as_ref());
    let sampled = || first.and_then(|word| sample_of(all, *word)).map(|sample| &sample.text);
    let plain_message =
        plain_message.map(|line| &line.text).or_else(sampled).map(|text| crate::render::plain_message(text));
    let plain_message = plain_message.filter(|text| !text.trim().is_empty());
    let run_error = context.errors.first();
    let name = match (run_error, plain_message) {
        (None, Some(plain_message)) => plain_message,
        _ => UNEXPLAINED.to_owned(),
    };
    let summary = match run_error {
        Some(error) => format!("The run failed: {error}. Start with the lines below."),
        None => "This failure is not in the catalogue. Start with the lines below.".to_owned(),
    };
    Verdict {
        outcome: Outcome::Failed,
        name,
        summary,
        confidence: Confidence::Low,
        reason: reason(all, ends),
        evidence: evidence(all, &ends.failed, true),
        contributing: contributions(all, context, None),
        remedy: remedy(all, ends, tail.as_ref()),
        last_words: tail,
        ..empty(context)
    }
}

/// Phrases of failures that may be transient.
const TRANSIENT_PHRASES: [&str; 13] = [
    "timed out",
    "imeout",
    "deadline exceeded",
    "reset by peer",
    "onnection refused",
    "was refused",
    "emporar",
    "EOF",
    "unavailable",
    "Unavailable",
    "Too Many Requests",
    "leader changed",
    "try again",
];
/// A failure logged at least this often is not transient.
const REPEATS_MIN: u64 = 3;

/// The remedies for an unexplained failure. A rerun is only suggested if the failure may be transient.
fn remedy(all: &Classifier, ends: &Summary, tail: Option<&LastWords>) -> Vec<String> {
    let scope = |word: &EndingLine| all.compiled.signs[word.sign].sign.ending.as_ref().map(|ending| ending.scope);
    let cause = tail.and_then(|tail| Some((tail, tail.headline.as_ref()?)));
    let is_persistent =
        ends.failed.iter().any(|word| matches!(scope(word), Some(EndingScope::Unit | EndingScope::State)))
            || cause.is_some_and(|(_, cause)| cause.count >= REPEATS_MIN);
    let is_transient = cause.is_none_or(|(_, cause)| TRANSIENT_PHRASES.iter().any(|word| cause.text.contains(word)));
    let of_test = tail.is_some_and(|tail| tail.running.is_some());
    let mut remedy = Vec::new();
    match cause {
        _ if !is_persistent && (is_transient || of_test) => remedy.push(RUN_AGAIN.to_owned()),
        Some((tail, cause)) => {
            let why = if is_persistent {
                "this error is not transient, so a retry will not help"
            } else {
                "it is the best clue to the cause"
            };
            remedy.push(format!("start with line {} of {}: {why}", cause.line, tail.origin));
        }
        None => {}
    }
    if cause.is_some() {
        remedy.push(
            "to recognise this failure in future, add a failure mode: `harness catalogue new SITE-1 --from LOG`"
                .to_owned(),
        );
    }
    remedy
}

/// Ranks failures: jobs first, then tools. Ties go to the latest.
fn rank(all: &Classifier, word: EndingLine) -> (u8, u64) {
    let scope = all.compiled.signs[word.sign].sign.ending.as_ref().map(|ending| ending.scope);
    let width = match scope {
        Some(EndingScope::Job) => 3,
        Some(EndingScope::Tool) => 2,
        _ => 1,
    };
    (width, word.moment.seq)
}

fn sample_of(all: &Classifier, word: EndingLine) -> Option<&Sample> {
    Some(all.tally.get(word.node, word.sign)?.nearest(word.moment))
}

/// Why the log counts as failed: what each ending says, then the other signs of failure.
fn reason(all: &Classifier, ends: &Summary) -> String {
    let endings = ends.failed.iter().map(|word| word.sign);
    let mut reasons: Vec<&str> = Vec::new();
    for sign in endings.chain(failure_signs(all)) {
        // A CI error marker is less informative than the other endings.
        if all.compiled.signs[sign].sign.marked && ends.failed.len() > 1 {
            continue;
        }
        let says = all.compiled.signs[sign].sign.says.as_str();
        if !reasons.contains(&says) {
            reasons.push(says);
        }
    }
    reasons.truncate(REASONS_MAX);
    match reasons.is_empty() {
        false => reasons.join("; "),
        true if ends.ends_in_error => "the log ends in an error".to_owned(),
        true => "the evidence does not show a cause".to_owned(),
    }
}

fn healthy(all: &Classifier, context: &Context, passed: &[EndingLine]) -> Verdict {
    let of_job = |word: &EndingLine| {
        all.compiled.signs[word.sign].sign.ending.as_ref().is_some_and(|e| e.scope == EndingScope::Job)
    };
    let job = passed.iter().any(of_job);
    let mut says: Vec<&str> = passed.iter().map(|word| all.compiled.signs[word.sign].sign.says.as_str()).collect();
    says.dedup();
    says.truncate(REASONS_MAX);
    Verdict {
        outcome: Outcome::Healthy,
        name: "healthy".to_owned(),
        summary: "The log ends in success, and nothing contradicts that.".to_owned(),
        confidence: if job { Confidence::High } else { Confidence::Medium },
        reason: says.join("; "),
        evidence: evidence(all, passed, false),
        contributing: contributions(all, context, None),
        ..empty(context)
    }
}

fn nothing_recognised(all: &Classifier, context: &Context) -> Verdict {
    let evidence = evidence(all, &[], false);
    let reason = match evidence.len() {
        0 => "found no sign of failure, and no sign of success at the end".to_owned(),
        1 => "found one kind of warning that healthy clusters also print, and no sign of success at the end".to_owned(),
        n => format!("found {n} kinds of warnings that healthy clusters also print, and no sign of success at the end"),
    };
    Verdict {
        outcome: Outcome::NothingRecognised,
        name: "nothing recognised".to_owned(),
        summary: "The logs show neither a failure nor a success.".to_owned(),
        confidence: Confidence::Low,
        reason,
        evidence,
        contributing: contributions(all, context, None),
        remedy: vec!["if something failed, pass the complete logs of both the job and the nodes".to_owned()],
        last_words: last_words(all, None),
        ..empty(context)
    }
}

/// The lines of the endings, the signs of failure and the symptoms, in that order and each line once. With `fatal`, endings
/// and signs of failure are mixed in the order of reading.
fn evidence(all: &Classifier, endings: &[EndingLine], fatal: bool) -> Vec<EvidenceLine> {
    let mut found: Vec<(u8, Moment, EvidenceLine)> = Vec::new();
    for word in endings {
        if let Some(sample) = sample_of(all, *word) {
            found.push((0, sample.moment, all.evidence_line(word.sign, word.node, sample)));
        }
    }
    for (sign, compiled) in all.compiled.signs.iter().enumerate() {
        let rank = match compiled.sign.meaning {
            Meaning::Fatal | Meaning::FatalUnlessRecovered => u8::from(!fatal),
            Meaning::Symptom => 2,
            _ => continue,
        };
        for (node, seen) in all.tally.counted_by_node(sign) {
            found.push((rank, seen.first.moment, all.evidence_line(sign, node, &seen.first)));
        }
    }
    found.sort_by_key(|(rank, moment, _)| (*rank, moment.seq));
    let mut evidence: Vec<EvidenceLine> = Vec::new();
    for (_, _, line) in found {
        // One line can match several signs; it is shown once.
        let same = |old: &EvidenceLine| (&old.origin, old.line, &old.text) == (&line.origin, line.line, &line.text);
        if evidence.len() < EVIDENCE_LINES_MAX && !evidence.iter().any(same) {
            evidence.push(line);
        }
    }
    evidence
}

fn last_words(all: &Classifier, origin: Option<&str>) -> Option<LastWords> {
    let tail = all.last_words.of(origin)?;
    let line = |logged: &last_words::LoggedLine| LastLine {
        line: logged.line,
        node: logged.node.clone(),
        text: logged.text.clone(),
        count: logged.count,
    };
    Some(LastWords {
        origin: tail.origin.clone(),
        step: tail.step.clone(),
        running: tail.running.clone(),
        headline: tail.headline.as_ref().map(line),
        lines: tail.lines.iter().map(line).collect(),
        missing: all.last_words.origins.missing(),
    })
}
