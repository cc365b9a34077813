//! The classifier: consumes evidence line by line, ends a wait as soon as the evidence is sufficient, and produces a
//! verdict.

use std::hash::{DefaultHasher, Hasher as _};
use std::sync::Arc;

use jiff::Timestamp;
use serde::Serialize;

use crate::blame::Blame;
use crate::boot_console::without_quote;
use crate::catalogue::{Catalogue, Compiled, CompiledSign, EndsWait, Kind, Meaning};
use crate::context::Context;
use crate::disturbance::{Disturbances, Provoked};
use crate::evidence::{Evidence, SourceKind};
use crate::excerpt;
use crate::false_matches;
use crate::go_panic::Panicked;
use crate::last_words::{LastWords, LastWordsOfLogs};
use crate::line::{Line, LineReader};
use crate::log_outcome::{EndingLine, Endings, LogEnd};
use crate::moment::Moment;
use crate::rules::{self, Chain, RuleMatch};
use crate::sign_counts::{Sample, SignCounts, Threshold};
use crate::verdict::{EvidenceLine, Verdict};

/// Lines longer than this many bytes are searched in pieces around the prefilter's matches.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Extent of such a piece, in bytes before and after the match.
const PIECE_BYTES: (usize, usize) = (256, 4 << 10);
/// Maximum number of pieces per line.
const PIECES_MAX: usize = 16;
/// Once the stored lines total this many bytes, only excerpts of long lines are stored.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// A failure for which the evidence is sufficient: the wait can end.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Fatal {
    /// The id of the failure mode, or `None` for a look-alike.
    pub id: Option<String>,
    /// Name of the mode or look-alike.
    pub name: String,
    /// Who is to blame for it.
    pub attribution: Blame,
    pub rule: String,
    /// Why the rule is sufficient.
    pub because: String,
    pub node: Option<String>,
    /// The supporting lines.
    pub evidence: Vec<EvidenceLine>,
}

/// Maximum number of lines in a log that is printed newest first.
const LINES_BACKWARD_MAX: u64 = 1 << 40;

/// Whether sequence numbers count up or, for a log that is printed newest first, down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forward,
    /// Down from `top`.
    Backward {
        top: u64,
    },
}

/// Where a line was read, for lines that do not come as [`Evidence`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Place<'a> {
    pub(crate) node: Option<&'a str>,
    /// The node to assume for lines that do not name one.
    pub(crate) fallback_node: Option<&'a str>,
    pub(crate) kind: SourceKind,
    pub(crate) origin: &'a str,
    pub(crate) line: Option<u64>,
    pub(crate) at: Option<Timestamp>,
}

/// The classifier. Pure: the same evidence in the same order gives the same verdict. Memory is bounded by the size of the
/// catalogue times [64 nodes](crate::evidence::Evidence::node), whatever the amount of evidence.
#[derive(Debug, Clone)]
pub struct Classifier {
    pub(crate) compiled: Arc<Compiled>,
    pub(crate) tally: SignCounts,
    pub(crate) firings: Vec<RuleMatch>,
    pub(crate) endings: Endings,
    pub(crate) last_words: LastWordsOfLogs,
    pub(crate) reader: LineReader,
    pub(crate) panicked: Option<Panicked>,
    pub(crate) disturbances: Disturbances,
    pub(crate) provoked: Provoked,
    /// Sequence number of the current line. It counts down in a log that is printed newest first.
    pub(crate) seq: u64,
    direction: Direction,
    observed: u64,
    pub(crate) slowdown: f64,
    /// Boot time of the node whose log is being read.
    booted_at: Option<Timestamp>,
}

impl Classifier {
    /// Creates a classifier with no evidence.
    #[must_use]
    pub fn new(catalogue: &Catalogue) -> Self {
        let compiled = Arc::clone(&catalogue.inner);
        let tally = SignCounts::new(compiled.signs.len());
        Self {
            compiled,
            tally,
            firings: Vec::new(),
            endings: Endings::default(),
            last_words: LastWordsOfLogs::default(),
            reader: LineReader::new(),
            panicked: None,
            disturbances: Disturbances::default(),
            provoked: Provoked::default(),
            seq: 0,
            direction: Direction::Forward,
            observed: 0,
            slowdown: 1.0,
            booted_at: None,
        }
    }

    fn advance(&mut self) {
        self.observed += 1;
        match self.direction {
            Direction::Forward => self.seq += 1,
            Direction::Backward { .. } => self.seq = self.seq.saturating_sub(1),
        }
    }

    /// Scales the allowances for guests that run `slowdown` times slower than hardware KVM.
    #[must_use]
    pub fn with_slowdown(mut self, slowdown: f64) -> Self {
        self.slowdown = slowdown;
        self
    }

    /// Processes a line. Returns [`Fatal`] as soon as the evidence is sufficient, once per rule and node.
    ///
    /// An irrelevant line costs one multi-substring search.
    pub fn observe(&mut self, evidence: &Evidence) -> Option<Fatal> {
        self.advance();
        let text = evidence.text.as_bytes();
        if self.expects_dump() {
            self.read_dump_line(text);
        }
        let fatal = if self.compiled.prefilter.is_match(text) {
            let place = Place {
                node: evidence.node.as_deref(),
                kind: evidence.source.kind,
                origin: &evidence.source.origin,
                at: evidence.at,
                ..Place::default()
            };
            self.process_raw_line(text, &place)
        } else {
            None
        };
        fatal.or_else(|| evidence.at.and_then(|now| self.poll(now)))
    }

    /// The verdict on everything seen so far. The errors in the context count as evidence of the harness, except for
    /// the lines that they quote from a console, which the guest wrote.
    #[must_use]
    pub fn conclude(&self, context: &Context) -> Verdict {
        let without_logs = || Self::new(&Catalogue { inner: Arc::clone(&self.compiled) });
        let mut all = if context.failed_on_host { without_logs() } else { self.clone() };
        all.end_dump();
        let logs_end = all.seq;
        // The errors repeat each other and the logs.
        all.tally.skip_repeats();
        let errors: Vec<&str> = context.errors.iter().map(|error| without_quote(error)).collect();
        // One cause often spans two errors of the chain: the first has the URL and the next says "timed out".
        let chain = (errors.len() > 1).then(|| errors.join(": "));
        for error in chain.as_deref().into_iter().chain(errors) {
            let node = context.node.as_deref();
            all.advance();
            let place = Place { node, kind: SourceKind::Harness, origin: "harness", ..Place::default() };
            if all.compiled.prefilter.is_match(error.as_bytes()) {
                let _ = all.process_raw_line(error.as_bytes(), &place);
            }
        }
        crate::verdict::build::verdict(&all, context, logs_end)
    }

    /// A counter that each call of [`Classifier::observe`] increments, by more than one if the line passes the
    /// prefilter.
    #[must_use]
    pub fn observed(&self) -> u64 {
        self.observed
    }

    /// Sets the boot time of the node whose logs are read next, or `None` if it is unknown. It is used to convert
    /// boot-relative timestamps.
    pub fn booted_at(&mut self, booted_at: Option<Timestamp>) {
        self.booted_at = booted_at;
    }

    /// Records that a log was skipped or only partly read. The remaining logs then cannot prove success.
    pub fn mark_log_incomplete(&mut self) {
        self.endings.mark_log_incomplete();
    }

    /// Whether a CI job or an entire test has reported failure.
    #[must_use]
    pub fn has_failed_job(&self) -> bool {
        self.endings.job_failures() > 0
    }

    /// Starts a new log and forgets the year and time zone of the previous one.
    pub(crate) fn begin_log(&mut self) {
        self.reader = LineReader::new();
        self.endings.begin_log();
    }

    /// Infers from the start of a log its year, its time zone, and whether it is printed newest first.
    pub(crate) fn learn_from(&mut self, start: &[u8]) {
        self.reader.find_year(start);
        if self.reader.is_newest_first(start) {
            let top = self.seq.saturating_add(LINES_BACKWARD_MAX);
            self.direction = Direction::Backward { top };
            self.seq = top;
        }
    }

    /// Ends a log.
    pub(crate) fn end_log(&mut self, end: LogEnd, tail: LastWords) {
        if let Direction::Backward { top } = self.direction {
            self.seq = top;
            self.direction = Direction::Forward;
        }
        self.end_dump();
        self.last_words.keep(tail);
        self.endings.end_log(LogEnd { log: self.endings.log(), ..end });
    }

    /// A line reader with the year and time zone inferred for this log.
    pub(crate) fn reader(&self) -> LineReader {
        self.reader.clone()
    }

    /// Processes a raw line that passed the prefilter.
    pub(crate) fn process_raw_line(&mut self, raw: &[u8], place: &Place<'_>) -> Option<Fatal> {
        if raw.len() <= LINE_BYTES_MAX {
            let line = self.reader.read(raw);
            return self.process_line(&line, place);
        }
        let compiled = Arc::clone(&self.compiled);
        let mut fatal = None;
        let mut done = 0;
        for found in compiled.prefilter.find_iter(raw).take(PIECES_MAX) {
            if found.start() < done {
                continue;
            }
            done = (found.end() + PIECE_BYTES.1).min(raw.len());
            let piece = &raw[found.start().saturating_sub(PIECE_BYTES.0)..done];
            let line = self.reader.read(piece);
            fatal = fatal.or(self.process_line(&line, place));
        }
        fatal
    }

    /// Processes an unwrapped line.
    pub(crate) fn process_line(&mut self, line: &Line<'_>, place: &Place<'_>) -> Option<Fatal> {
        if line.trace {
            return None;
        }
        self.advance();
        let compiled = Arc::clone(&self.compiled);
        let message: &[u8] = &line.message;
        let kind = match place.kind {
            SourceKind::Unknown => line.kind,
            SourceKind::Program => line.kind.of_program(),
            kind => kind,
        };
        let node = self.tally.node(place.node.or(line.node.as_deref()).or(place.fallback_node));
        let moment = self.moment(place.at, line);
        let moment = self.tally.record_activity(node, moment);
        let mut fatal = None;
        let mut seen = Vec::new();
        let log = self.endings.log();
        for index in compiled.anchors.signs_in(message) {
            let sign = &compiled.signs[index];
            if !sign.pattern.is_match(message) {
                continue;
            }
            let from_elsewhere =
                !sign.sign.sources.is_empty() && kind != SourceKind::Unknown && !sign.sign.sources.contains(&kind);
            if from_elsewhere || !false_matches::counts(sign, line) {
                continue;
            }
            let moment = Moment { address: address(sign, message), ..moment };
            let untruncated_max = if self.tally.kept_bytes() < KEPT_BYTES_MAX { excerpt::LINE_BYTES_MAX } else { 0 };
            let sample = || Sample {
                moment,
                zone_s: line.zone_s.filter(|_| place.at.is_none()),
                kind,
                log,
                origin: place.origin.to_owned(),
                line: place.line,
                text: excerpt::excerpt(
                    message,
                    sign.pattern.find(message).map_or(0..0, |m| m.range()),
                    untruncated_max,
                ),
            };
            seen.push(index);
            self.provoked.note(index, &compiled.modes[sign.mode]);
            let threshold = sign.sign.counts.map(|counts| Threshold { counts, recoveries: &sign.recovered_by });
            let counted = self.tally.note(node, index, moment, threshold, sample);
            if sign.takes_time && self.tally.should_sample_duration(node, index) {
                let took = sign.pattern.captures(message).and_then(|found| found.name("took"));
                self.tally.record_duration(node, index, took.map_or(&[], |took| took.as_bytes()));
            }
            if let Some(ending) = &sign.sign.ending {
                let found = sign.pattern.captures(message);
                let who = found.as_ref().and_then(|found| found.name("who")).map(|who| who.as_bytes());
                let (line, scope, tests) = (place.line.unwrap_or(0), ending.scope, ending.tests);
                let word = EndingLine { sign: index, node, moment, log, line, scope, tests };
                self.endings.note(ending, who, word);
            }
            if !counted {
                continue;
            }
            if sign.sign.meaning == Meaning::Recovery {
                self.endings.recovered(place.line.unwrap_or(0));
            }
            self.recover(index, node);
            for &rule in &compiled.rules_of_sign[index] {
                if let Some(found) = self.evaluate(rule, node) {
                    fatal = fatal.or(Some(found));
                }
            }
        }
        self.begin_dump(message, node, &seen);
        fatal
    }

    fn moment(&self, at: Option<Timestamp>, line: &Line<'_>) -> Moment {
        let from_boot = line.at.filter(|_| line.since_boot).zip(self.booted_at);
        let placed =
            at.or_else(|| from_boot.and_then(|(since, boot)| boot.checked_add(since - Timestamp::UNIX_EPOCH).ok()));
        let since_boot = placed.is_none() && line.since_boot;
        Moment { seq: self.seq, at: placed.or(line.at), since: None, since_boot, address: 0 }
    }

    fn evaluate(&mut self, rule: usize, node: usize) -> Option<Fatal> {
        let compiled = Arc::clone(&self.compiled);
        let chain = rules::find_match(&compiled.rules[rule], &self.tally, node, None)?;
        let last = chain.iter().map(|c| c.2).reduce(rules::latest)?;
        let index = match self.firings.iter().position(|f| f.rule == rule && f.node == node) {
            // The rule matched before, and the new line is not one of its signs.
            Some(_) if chain.iter().all(|c| c.2.seq != self.seq) => return None,
            Some(index) => index,
            None => {
                self.firings.push(RuleMatch {
                    rule,
                    node,
                    cause: chain.first()?.2,
                    last,
                    count: 0,
                    evidence: self.lines_of(&chain),
                    pending_since: None,
                    reported: false,
                    is_provoked: true,
                });
                self.firings.len() - 1
            }
        };
        let firing = &mut self.firings[index];
        firing.last = rules::latest(firing.last, last);
        firing.count += 1;
        firing.is_provoked &= self.provoked.covers(&compiled.modes[compiled.rules[rule].mode]);
        self.end_wait(index)
    }

    /// Lets a matching rule end the wait, immediately or after its allowance, unless a deliberate disturbance explains
    /// it.
    fn end_wait(&mut self, index: usize) -> Option<Fatal> {
        let ends_wait = self.compiled.rules[self.firings[index].rule].rule.ends_wait;
        if ends_wait == EndsWait::Never || !self.matches_undisturbed(index) {
            return None;
        }
        let firing = &mut self.firings[index];
        firing.pending_since.get_or_insert(firing.last);
        if ends_wait != EndsWait::AtOnce || firing.reported {
            return None;
        }
        firing.reported = true;
        Some(self.fatal(index))
    }

    /// The stored lines closest to the signs in `chain`.
    pub(crate) fn lines_of(&self, chain: &Chain) -> Vec<(usize, usize, Sample)> {
        let line = |&(sign, node, moment): &(usize, usize, Moment)| {
            Some((sign, node, self.tally.get(node, sign)?.nearest(moment).clone()))
        };
        chain.iter().filter_map(line).collect()
    }

    pub(crate) fn fatal(&self, index: usize) -> Fatal {
        let firing = &self.firings[index];
        let rule = &self.compiled.rules[firing.rule];
        let mode = &self.compiled.modes[rule.mode];
        let evidence =
            firing.evidence.iter().map(|(sign, node, sample)| self.evidence_line(*sign, *node, sample)).collect();
        Fatal {
            id: (mode.kind == Kind::Failure).then(|| mode.id.clone()),
            name: mode.name.clone(),
            attribution: mode.attribution,
            rule: rule.rule.name.clone(),
            because: rule.rule.because.clone(),
            node: self.tally.node_name(firing.node).map(str::to_owned),
            evidence,
        }
    }

    pub(crate) fn evidence_line(&self, sign: usize, node: usize, sample: &Sample) -> EvidenceLine {
        let compiled = &self.compiled.signs[sign];
        EvidenceLine {
            sign: compiled.sign.name.clone(),
            says: compiled.sign.says.clone(),
            node: self.tally.node_name(node).map(str::to_owned),
            source: sample.kind,
            origin: sample.origin.clone(),
            line: sample.line,
            at: sample.moment.at,
            utc_offset_s: sample.zone_s,
            text: sample.text.clone(),
            count: self.tally.get(node, sign).map_or(1, |s| s.count),
        }
    }
}

/// A hash of the address or value in a line, or 0 if its sign captures none.
fn address(sign: &CompiledSign, message: &[u8]) -> u64 {
    let found = sign.names_address.then(|| sign.pattern.captures(message)).flatten();
    let Some(address) = found.as_ref().and_then(|found| found.name("address").or_else(|| found.name("value"))) else {
        return 0;
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(address.as_bytes());
    hasher.finish().max(1)
}
