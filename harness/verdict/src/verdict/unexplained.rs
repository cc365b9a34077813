//! The verdict when no mode explains the evidence: failed, healthy, or nothing recognised.

use std::cmp::Reverse;
use std::collections::HashSet;

use crate::catalogue::{Class, EndingScope, Kind, Meaning, Pattern};
use crate::classify::Classifier;
use crate::context::{Context, Health, K3sReason};
use crate::evidence::{Source, SourceKind};
use crate::last_words;
use crate::log_outcome::{EndingLine, Summary};
use crate::moment::{Moment, STARTUP_S, persists};
use crate::rules::{self, RuleMatch};
use crate::sign_counts::{Sample, UNKNOWN_NODE};
use crate::verdict::build::{empty, unexcused_failures};
use crate::verdict::contributions::contributions;
use crate::verdict::last_start::{LastStart, is_failure};
use crate::verdict::{
    Confidence, EVIDENCE_LINES_MAX, EvidenceLine, LastLine, LastWords, Outcome, RUN_AGAIN, UNEXPLAINED, Verdict,
};
use crate::verdict::{advice, open_error};

/// Maximum number of reasons listed.
const REASONS_MAX: usize = 4;
/// How long k3s must have been up for that alone to be a success, in seconds.
const UP_MIN_S: i64 = 300;

/// Why logs cannot be called healthy although nothing failed, and the line that shows it.
type Doubt = (String, Option<EvidenceLine>);

pub(super) fn verdict(all: &Classifier, context: &Context) -> Verdict {
    let ends = ends(all);
    if context.health == Health::Failed || has_failed(all, &ends) {
        return failed(all, context, &ends);
    }
    let mut passed =
        if ends.passed.is_empty() && !ends.is_incomplete { quiet_starts(all) } else { ends.passed.clone() };
    passed.retain(|word| failure_after(all, *word).is_none());
    match doubt(all, &ends, &passed) {
        None if !passed.is_empty() => healthy(all, context, &passed),
        doubt => nothing_recognised(all, context, &ends, doubt),
    }
}

/// The last start of k3s on each node, if every log has one, and k3s has run for minutes with trouble only as it started.
fn quiet_starts(all: &Classifier) -> Vec<EndingLine> {
    let Some(sign) = all.compiled.shipped_sign("k3s-up") else { return Vec::new() };
    let start = |node| {
        let last = &all.tally.get(node, sign)?.last;
        let tail = all.last_words.named(&last.origin)?;
        let moment = last.moment;
        let log = last.log;
        let line = last.line?;
        let up_s = moment.at?.as_second();
        let end_s = tail.end_s?;
        let trouble_s = tail.trouble_s?;
        let settled_s = up_s + STARTUP_S.cast_signed();
        let is_disturbed = all.compiled.signs.iter().enumerate().any(|(index, other)| {
            let Some(seen) = all.tally.get(node, index).map(|seen| seen.last.moment) else { return false };
            match other.sign.meaning {
                Meaning::Deliberate => seen.is_later_than(moment),
                Meaning::Symptom | Meaning::Contributing => seen.at.is_some_and(|at| at.as_second() > settled_s),
                _ => false,
            }
        });
        let has_lasted = end_s - up_s >= UP_MIN_S && trouble_s <= settled_s && !is_disturbed;
        has_lasted.then_some(EndingLine { sign, node, moment, log, line, scope: EndingScope::Unit, tests: false })
    };
    let nodes = all.tally.nodes().filter(|&node| all.tally.last_seen(node).is_some());
    let starts: Vec<_> = nodes.map(start).collect::<Option<_>>().unwrap_or_default();
    let has_start = |log| starts.iter().any(|start| start.log == log);
    if (1..=all.endings.log()).all(has_start) && lasting_lack(all).is_none() { starts } else { Vec::new() }
}

/// The results that jobs, tools, commands and units have reported.
pub(super) fn ends(all: &Classifier) -> Summary {
    all.endings.summary(|sign, node| rules::excused(&all.compiled, &all.tally, node, sign))
}

pub(super) fn has_failed(all: &Classifier, ends: &Summary) -> bool {
    !ends.failed.is_empty() || ends.ends_in_error || unexcused_failures(all).next().is_some()
}

/// The verdict on an interrupted run when no mode explains the evidence.
pub(super) fn interrupted(all: &Classifier, context: &Context) -> Verdict {
    let mut evidence = evidence(all, context, &[], true);
    if evidence.is_empty() {
        evidence.extend(open_error::of(all, &evidence, None));
    }
    let reason = if evidence.is_empty() {
        "there was no known sign of a failure before the interruption"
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
        last_words: all.last_words.of(None).map(|tail| last_words(all, tail)),
        ..empty(context)
    }
}

/// Whether the trouble that a rule matched has passed, in logs in which nothing failed.
pub(super) fn is_over(all: &Classifier, ends: &Summary, firing: &RuleMatch) -> bool {
    let signs = &all.compiled.signs;
    let voided_by = &all.compiled.rules[firing.rule].voided_by;
    let at_startup = firing.evidence.iter().all(|(sign, ..)| signs[*sign].sign.at_startup);
    let is_node_ready = |&sign: &usize| Some(sign) == all.compiled.shipped_sign("node-ready");
    let ends_it = |pass: &EndingLine| {
        if pass.scope == EndingScope::State {
            return missing_node(all, ends).is_none() && (at_startup || voided_by.iter().any(is_node_ready));
        }
        let is_in_order =
            pass.moment.times(firing.last).is_some() || firing.evidence.iter().all(|l| l.2.log == pass.log);
        is_in_order && (at_startup || (pass.tests && !voided_by.is_empty()))
    };
    (at_startup && !persists(firing.count, firing.last.distance_s(firing.cause)))
        || ends.passed.iter().any(|pass| pass.moment.is_later_than(firing.last) && ends_it(pass))
}

/// A node that logged something and is not in a good state. A node that never joined is missing from node lists.
fn missing_node<'a>(all: &'a Classifier, ends: &Summary) -> Option<&'a str> {
    let mut nodes = all.tally.nodes().filter_map(|node| all.tally.node_name(node));
    nodes.find(|node| !ends.in_good_state.iter().any(|name| name.eq_ignore_ascii_case(node)))
}

/// A failure that was seen after a pass. A job's pass always holds, since it covers its whole log.
fn failure_after(all: &Classifier, pass: EndingLine) -> Option<EvidenceLine> {
    let signs = all.compiled.signs.iter().enumerate();
    let signs = signs.filter(|(_, sign)| is_failure(&sign.sign) && pass.scope != EndingScope::Job);
    let mut seen = signs.flat_map(|(sign, _)| all.tally.counted_by_node(sign).map(move |(node, s)| (sign, node, s)));
    let (sign, node, seen) = seen.find(|(sign, node, seen)| {
        seen.moments().any(|m| m.is_later_than(pass.moment)) && !rules::excused(&all.compiled, &all.tally, *node, *sign)
    })?;
    Some(all.evidence_line(sign, node, &seen.last))
}

/// A lack of a resource from which the catalogue knows no recovery, such as a kill for memory. A job's pass does not undo it.
fn lasting_lack(all: &Classifier) -> Option<EvidenceLine> {
    let firing = all.firings.iter().find(|firing| {
        let rule = &all.compiled.rules[firing.rule];
        let is_expected = firing.evidence.iter().any(|(.., line)| all.endings.is_expected(line.log, line.moment.seq));
        let is_certain = rule.voided_by.is_empty() && rule.rule.confidence == Confidence::High;
        all.compiled.modes[rule.mode].class == Class::Resource && is_certain && !is_expected
    })?;
    firing.evidence.first().map(|(sign, node, sample)| all.evidence_line(*sign, *node, sample))
}

fn doubt(all: &Classifier, ends: &Summary, passed: &[EndingLine]) -> Option<Doubt> {
    let has_pass = !ends.passed.is_empty() || !ends.early_passes.is_empty();
    let later = || failure_after(all, *ends.passed.last().filter(|_| passed.is_empty())?);
    let early = || ends.early_failures.iter().find_map(|word| line_of(all, *word));
    if let Some(line) =
        later().or_else(early).or_else(|| ends.suspicious.clone().or_else(|| lasting_lack(all)).filter(|_| has_pass))
    {
        return Some((line.says.clone(), Some(line)));
    }
    let why = match missing_node(all, ends).filter(|_| passed.iter().all(|word| word.scope == EndingScope::State)) {
        _ if !has_pass => return None,
        _ if ends.is_incomplete => "a log was skipped or only partly read".to_owned(),
        _ if passed.is_empty() => "the log goes on for a long time after that".to_owned(),
        node => format!("{} wrote to the log and is not in the list of nodes", node?),
    };
    Some((why, None))
}

pub(super) fn failed(all: &Classifier, context: &Context, ends: &Summary) -> Verdict {
    // Jobs rank first, then tools. Ties go to the latest.
    let rank = |word: &&EndingLine| (word.scope == EndingScope::Job, word.scope == EndingScope::Tool, word.moment.seq);
    let first = ends.failed.iter().max_by_key(rank).and_then(|word| line_of(all, *word));
    let origin = first.as_ref().map(|line| line.origin.as_str());
    let tail = log_of_failed_node(all, context, origin).or_else(|| all.last_words.of(origin));
    let message = tail.and_then(|tail| Some(&tail.headline.as_ref()?.text)).or(first.as_ref().map(|line| &line.text));
    let plain_message = message.map(|text| crate::render::plain_message(text)).filter(|text| !text.trim().is_empty());
    let run_error = context.errors.first();
    let name = plain_message.filter(|_| run_error.is_none()).unwrap_or_else(|| UNEXPLAINED.to_owned());
    let summary = match run_error {
        Some(error) => format!("The run failed: {error}. Start with the lines below."),
        None => "This failure is not in the catalogue. Start with the lines below.".to_owned(),
    };
    Verdict {
        outcome: Outcome::Failed,
        name,
        summary,
        confidence: Confidence::Low,
        reason: reason(all, context, ends),
        evidence: evidence(all, context, &ends.failed, true),
        contributing: contributions(all, context, None),
        remedy: remedy(all, context, ends, tail),
        last_words: tail.map(|tail| last_words(all, tail)),
        ..empty(context)
    }
}

/// The most telling log of the node that a run failed on. `ending` is the log that reports a failure, if any does.
fn log_of_failed_node<'a>(
    all: &'a Classifier,
    context: &Context,
    ending: Option<&str>,
) -> Option<&'a last_words::LastWords> {
    let node = context.failed_node()?;
    let logs = all.last_words.iter().filter(|log| log.node.as_deref() == Some(node));

    logs.max_by_key(|log| {
        let has_k3s_reason = log.origins.k3s && (log.last_wait.is_some() || !context.k3s_reasons.is_empty());
        let has_ending = ending == Some(log.origin.as_str());
        let is_in_error = log.headline.as_ref().is_some_and(|line| context.errors.contains(&line.text));
        (has_k3s_reason, has_ending, log.weight(), is_in_error, Reverse(&log.origin))
    })
}

/// Phrases of errors that often do not recur. A timeout or a refusal is not among them: most have a lasting cause.
const BRIEF_ERRORS: &str =
    "reset by peer|emporar(ily|y fail|y err)|unexpected EOF|Bad Gateway|e Unavailable|Many Requests|leader changed";
/// Phrases of a program that has already tried again.
const RETRIED: &str = r"(?i)\b([2-9]|\d\d+) (attempts|retries|tries)\b|retries (exceeded|exhausted)|max(imum)? retries";

/// The remedies for an unexplained failure. A rerun is only suggested if there is a reason to expect another result.
fn remedy(all: &Classifier, context: &Context, ends: &Summary, tail: Option<&last_words::LastWords>) -> Vec<String> {
    let has = |scope: EndingScope| ends.failed.iter().any(|word| word.scope == scope);
    let cause = tail.and_then(|tail| Some((&tail.origin, tail.headline.as_ref()?)));
    let recurs = cause.is_some_and(|(_, cause)| persists(cause.similar, None));
    let mut remedy = Vec::new();
    remedy.extend(cause.map(|(origin, cause)| {
        let why = match cause.bad_state {
            Some(_) => "nothing shows that this state ended",
            None if recurs => "errors like it keep recurring",
            None => "it is the best clue to the cause",
        };
        format!("start with line {} of {origin}: {why}", cause.line)
    }));
    // The shared signs have advice for lines that point to no mode. A result only counts if it is among the last lines.
    let shown = tail.iter().flat_map(|tail| &tail.lines).filter(|l| l.bad_state.is_some()).map(|l| l.text.as_str());
    for entry in all.compiled.modes.iter().filter(|mode| mode.kind == Kind::Shared).flat_map(|mode| &mode.remedy_if) {
        let Some((sign, mut lines)) = advice::lines_of(all, &entry.sign, UNKNOWN_NODE) else { continue };
        let sign = &all.compiled.signs[sign];
        if sign.sign.meaning != Meaning::Contributing {
            lines = shown.clone().chain(cause.map(|(_, cause)| cause.text.as_str())).collect();
            lines.retain(|line| sign.pattern.is_match(line.as_bytes()));
        }
        remedy.extend(advice::filled(all, entry, &lines).into_iter().flat_map(|entry| entry.remedy));
    }
    let lines = tail.iter().flat_map(|tail| &tail.lines);
    let brief = Pattern::new(BRIEF_ERRORS);
    let retried = Pattern::new(RETRIED);
    let is_brief = |text: &String| brief.is_match(text.as_bytes());
    let recurs = recurs || lines.clone().any(|line| retried.is_match(line.text.as_bytes()));
    let is_single = !recurs && lines.filter(|line| is_brief(&line.text)).map(|line| line.count).sum::<u64>() <= 1;
    let mut errors = cause.map(|(_, cause)| &cause.text).into_iter().chain(&context.errors);
    if errors.any(is_brief) && is_single && !has(EndingScope::Unit) && !has(EndingScope::State) {
        remedy.push(RUN_AGAIN.to_owned());
    }
    let add = "to recognise this failure in future, add a failure mode: `harness catalogue new SITE-1 --from LOG`";
    remedy.extend(cause.map(|_| add.to_owned()));
    remedy
}

fn line_of(all: &Classifier, word: EndingLine) -> Option<EvidenceLine> {
    let sample = all.tally.get(word.node, word.sign)?.nearest(word.moment);
    Some(all.evidence_line(word.sign, word.node, sample))
}

/// Why the log counts as failed: k3s's own reasons, what each ending says, then the other signs of failure.
fn reason(all: &Classifier, context: &Context, ends: &Summary) -> String {
    let mut reasons: Vec<String> = context.k3s_reasons.iter().map(ToString::to_string).collect();
    for sign in ends.failed.iter().map(|word| word.sign).chain(unexcused_failures(all)) {
        // A CI error marker is less informative than the other endings.
        if all.compiled.signs[sign].sign.marked && ends.failed.len() > 1 {
            continue;
        }
        let says = &all.compiled.signs[sign].sign.says;
        if !reasons.contains(says) {
            reasons.push(says.clone());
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
    let job = passed.iter().any(|word| word.scope == EndingScope::Job);
    let mut says: Vec<&str> = passed.iter().map(|word| all.compiled.signs[word.sign].sign.says.as_str()).collect();
    says.dedup();
    says.truncate(REASONS_MAX);
    Verdict {
        outcome: Outcome::Healthy,
        name: "healthy".to_owned(),
        summary: "The log ends in success, and nothing contradicts that.".to_owned(),
        confidence: if job { Confidence::High } else { Confidence::Medium },
        reason: says.join("; "),
        evidence: evidence(all, context, passed, false),
        contributing: contributions(all, context, None),
        ..empty(context)
    }
}

fn nothing_recognised(all: &Classifier, context: &Context, ends: &Summary, doubt: Option<Doubt>) -> Verdict {
    let pass = ends.passed.last().or(ends.early_passes.last()).copied();
    let mut evidence = evidence(all, context, pass.as_slice(), false);
    let repeats = all.last_words.of(None).is_some_and(|tail| tail.repeats_until_end);
    let is_doubtful = doubt.is_some() || repeats || ends.is_incomplete;
    let start = LastStart::of(all).filter(|start| !(is_doubtful && matches!(start, LastStart::Up { .. })));
    start.iter().for_each(|start| start.revise(all, &mut evidence));
    let error = open_error::of(all, &evidence, start.as_ref()).filter(|_| doubt.is_none() && !repeats);
    let reason = match (&doubt, pass, &start) {
        (Some((why, _)), Some(_), _) => format!("a success was reported, but {why}"),
        (Some((why, _)), None, _) => format!("{why} long before the end, and no success was reported"),
        (None, ..) if repeats => "an error repeats until the end".to_owned(),
        (None, _, Some(LastStart::Up { .. })) if error.is_some() => format!("k3s came up, but {}", open_error::SAYS),
        (None, _, Some(start)) => start.reason(),
        (None, ..) if error.is_some() => format!("{}, but nothing shows whether it caused a failure", open_error::SAYS),
        (None, ..) if evidence.is_empty() && all.last_words.iter().any(|log| log.errors.has_routine) => {
            "found errors that a healthy start also prints, and no sign of success at the end".to_owned()
        }
        (None, ..) if evidence.is_empty() && all.last_words.is_partial => {
            "found no error in the last lines, no known error before them, and no sign of success at the end".to_owned()
        }
        (None, ..) if evidence.is_empty() => "found no sign of failure, and no sign of success at the end".to_owned(),
        (None, ..) => "found warnings that healthy clusters also print, and no sign of success at the end".to_owned(),
    };
    if let Some(line) = doubt.and_then(|(_, line)| line).or(error) {
        evidence.retain(|other| (&other.origin, other.line) != (&line.origin, line.line));
        evidence.insert(0, line);
    }
    evidence.truncate(EVIDENCE_LINES_MAX);
    let mut remedy = Vec::from_iter(start.as_ref().and_then(LastStart::advice).map(|text| advice::adapted(all, text)));
    remedy.push("if something failed, pass the complete logs of both the job and the nodes".to_owned());
    let summary = match pass {
        Some(_) => "The logs report a success, but that is not enough to call them healthy.",
        None if matches!(start, Some(LastStart::Up { .. })) => {
            "k3s has started, but the logs do not show the five quiet minutes that would make them healthy."
        }
        None => "The logs show neither a failure nor a success at their end.",
    };
    Verdict {
        outcome: Outcome::NothingRecognised,
        name: "nothing recognised".to_owned(),
        summary: summary.to_owned(),
        confidence: Confidence::Low,
        reason,
        evidence,
        contributing: contributions(all, context, None),
        remedy,
        last_words: all.last_words.of(None).map(|tail| last_words(all, tail)),
        ..empty(context)
    }
}

/// The lines of the endings, the signs of failure and the symptoms, in that order and each line once. With `fatal`, endings
/// and signs of failure are mixed in the order of reading. The lines that are closest to a run's failure come first.
fn evidence(all: &Classifier, context: &Context, endings: &[EndingLine], fatal: bool) -> Vec<EvidenceLine> {
    let mut found: Vec<(u8, Moment, EvidenceLine)> =
        endings.iter().filter_map(|word| Some((0, word.moment, line_of(all, *word)?))).collect();
    for (sign, compiled) in all.compiled.signs.iter().enumerate() {
        let rank = match compiled.sign.meaning {
            Meaning::Fatal | Meaning::FatalUnlessRecovered => u8::from(!fatal),
            Meaning::Symptom => 2,
            _ => continue,
        };
        for (node, seen) in all.tally.counted_by_node(sign) {
            let is_recent = |sample: &Sample| context.began.is_some_and(|began| sample.moment.at >= Some(began));
            let sample = if is_recent(&seen.last) && !is_recent(&seen.first) { &seen.last } else { &seen.first };
            found.push((rank, sample.moment, all.evidence_line(sign, node, sample)));
        }
    }
    found.sort_by_key(|(rank, moment, line)| (distance(context, line), *rank, moment.seq));
    // One line can match several signs; it is shown once.
    let mut listed = HashSet::new();
    let of_signs = found.into_iter().map(|(_, _, line)| line);
    let lines = context.k3s_reasons.iter().map(line_of_reason).chain(of_signs);
    lines
        .filter(|l| listed.insert((l.node.clone(), l.origin.clone(), l.line, l.text.clone())))
        .take(EVIDENCE_LINES_MAX)
        .collect()
}

fn line_of_reason(reason: &K3sReason) -> EvidenceLine {
    EvidenceLine {
        sign: "k3s-reason".to_owned(),
        says: "k3s's last reason before the failure".to_owned(),
        node: Some(reason.node.clone()),
        source: SourceKind::K3s,
        origin: Source::journal().origin,
        text: reason.message.clone(),
        count: 1,
        ..EvidenceLine::default()
    }
}

/// How far a line is from the failure of a run: one that the failure refers to, then those of a node whose k3s was not up,
/// then those since the failed phase or step began, and among equals those of its node. The same for all lines of other
/// logs.
fn distance(context: &Context, line: &EvidenceLine) -> Option<[bool; 4]> {
    let began = context.began?;
    Some([
        !line.is_named_in(&context.errors),
        !context.k3s_reasons.iter().any(|reason| line.node.as_ref() == Some(&reason.node)),
        line.at < Some(began),
        context.node.is_some() && line.node != context.node,
    ])
}

fn last_words(all: &Classifier, tail: &last_words::LastWords) -> LastWords {
    let line = |logged: &last_words::LoggedLine| LastLine {
        line: logged.line,
        node: logged.node.clone(),
        text: logged.text.clone(),
        count: logged.count,
    };
    LastWords {
        origin: tail.origin.clone(),
        step: tail.step.clone(),
        running: tail.running.clone(),
        headline: tail.headline.as_ref().map(line),
        lines: tail.lines.iter().map(line).collect(),
        repeats_until_end: tail.repeats_until_end,
        missing: all.last_words.origins.missing(),
    }
}
