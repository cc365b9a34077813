//! Picks the lines worth reading near the end of a log, for failures that no mode of the catalogue explains.
//!
//! Only a bounded window is read: the lines before the end of the log, or before the point where its job failed.

mod activity;
mod cause;
mod errors;
mod origins;
mod phrases;
mod repeats;
mod weight;

use std::collections::HashSet;

use crate::catalogue::{Compiled, Meaning, Sign};
use crate::dialect::goroutine_dump::{Frames, starts_dump};
use crate::excerpt::{self, excerpt, message_start};
use crate::fold;
use crate::line::{Level, Line, LineReader};
use crate::scan::is_echoed_script;
use crate::verdict::EvidenceLine;

pub(crate) use self::activity::step;
use self::activity::{command, running};
use self::errors::Errors;
pub(crate) use self::origins::LogOrigins;
use self::phrases::{Phrases, phrases};
use self::repeats::{fold_repeats, grouped, last_wait};
use self::weight::{ROUTINE, is_from_component, weigh};
pub(crate) use self::weight::{SHUTDOWN_REQUEST, Weight};

/// Size of the window, in bytes.
pub(crate) const WINDOW_BYTES: usize = 64 << 10;
/// Maximum bytes read per line.
const LINE_BYTES_MAX: usize = 8 << 10;
/// Maximum number of lines shown.
pub(crate) const LINES_MAX: usize = 10;
/// Further lines of one [`fold::shape`] are only shown if there is room.
const SIMILAR_MAX: usize = 3;
/// Maximum number of logs whose last lines are kept.
const LOGS_MAX: usize = 16;
/// A log ends in an error if there is one among this many last lines.
const END_LINES: usize = 6;

/// Failed checks of anything but the cluster's API. Nodes that become Ready afterwards do not disprove them.
static CHECKS: Phrases = phrases!(r"^(curl: \(|wget: |nc: |;; |\*\* server can't find |nslookup: |ping: )");
static ASSERTIONS: Phrases = phrases!(r"(?i)assert");
static CLUSTER_API: Phrases = phrases!(r"\b(6443|9345)\b");

/// What the signs of the catalogue say about the lines of a log.
#[derive(Clone, Copy, Default)]
pub(crate) struct SignMatches<'a> {
    pub(crate) catalogue: Option<&'a Compiled>,
    /// The lines that show a lasting bad state, and whether it is a node's.
    pub(crate) bad_states: &'a [(u64, bool)],
}

impl SignMatches<'_> {
    /// Whether the message matches one of the signs that are `wanted`.
    fn has(self, message: &[u8], wanted: impl Fn(&Sign) -> bool) -> bool {
        let mut signs =
            self.catalogue.iter().flat_map(|all| all.anchors.signs_in(message).into_iter().map(|n| &all.signs[n]));
        signs.any(|sign| wanted(&sign.sign) && sign.pattern.is_match(message))
    }

    fn is_printed_at_startup(self, message: &[u8]) -> bool {
        self.has(message, |sign| sign.at_startup && matches!(sign.meaning, Meaning::Neutral | Meaning::Symptom))
    }
}

/// A line and its number of occurrences: see [`fold`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LoggedLine {
    pub(crate) line: u64,
    pub(crate) text: String,
    pub(crate) count: u64,
    pub(crate) weight: Weight,
    pub(crate) node: Option<String>,
    /// Whether a cluster or system component logged it.
    pub(crate) from_component: bool,
    /// The program that its wrapper names.
    unit: Option<String>,
    /// The time of a component's line, in seconds.
    at_s: Option<i64>,
    /// How many lines have its shape.
    pub(crate) similar: u64,
    /// Whether it is an error that stopped by itself.
    is_passing: bool,
    /// Whether lines like it went on for longer than a burst.
    repeats: bool,
    /// Whether it is a wait of the cluster that gives an error as its reason, and has gone on for minutes until the end.
    is_blocked: bool,
    /// Whether it is an error that keeps a pod from running, and is repeated until the end.
    stops_pods: bool,
    /// Whether its program calls it a warning.
    is_warning: bool,
    /// Whether a component logged it at level `info`, and it shows no problem.
    is_ordinary: bool,
    /// If it shows a lasting bad state: whether that is a node's.
    pub(crate) bad_state: Option<bool>,
}

impl LoggedLine {
    pub(crate) fn as_evidence(&self, origin: &str, sign: &str, says: &str) -> EvidenceLine {
        EvidenceLine {
            sign: sign.to_owned(),
            says: says.to_owned(),
            node: self.node.clone(),
            origin: origin.to_owned(),
            line: Some(self.line),
            text: self.text.clone(),
            count: self.count,
            ..EvidenceLine::default()
        }
    }
}

/// The relevant lines near the end of a log, and the context derived from them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LastWords {
    pub(crate) origin: String,
    /// The node, if the path of the log names it.
    pub(crate) node: Option<String>,
    /// The line that names the cause.
    pub(crate) headline: Option<LoggedLine>,
    /// The relevant lines, in log order.
    pub(crate) lines: Vec<LoggedLine>,
    /// The step of the job.
    pub(crate) step: Option<String>,
    /// The test or task that was running.
    pub(crate) running: Option<String>,
    pub(crate) origins: LogOrigins,
    pub(crate) errors: Errors,
    /// Whether the log has earlier lines than those that were read.
    pub(crate) is_partial: bool,
    /// Line number of the last error.
    pub(crate) last_error: Option<u64>,
    /// The last error, or line with failure keywords that is not from a cluster or system component.
    pub(crate) last_suspicious: Option<EvidenceLine>,
    pub(crate) last_failed_check: Option<EvidenceLine>,
    pub(crate) ends_in_error: bool,
    /// Whether an error repeats until the end.
    pub(crate) ends_in_repeats: bool,
    /// The same for a line of any level that reports a failure.
    pub(crate) repeats_until_end: bool,
    /// The last line of a wait that keeps failing until the end.
    pub(crate) blocked_at: Option<u64>,
    /// What k3s keeps saying that it waits for, until the end.
    pub(crate) last_wait: Option<LoggedLine>,
    /// The time of the last line, in seconds.
    pub(crate) end_s: Option<i64>,
    /// The time of the last trouble, in seconds. `None` if a trouble has no time.
    pub(crate) trouble_s: Option<i64>,
}

/// The last lines of the most relevant logs.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastWordsOfLogs {
    logs: Vec<LastWords>,
    pub(crate) origins: LogOrigins,
    /// Whether any log has earlier lines than those that were read.
    pub(crate) is_partial: bool,
}

impl LastWordsOfLogs {
    pub(crate) fn keep(&mut self, tail: LastWords) {
        self.origins = self.origins.or(tail.origins);
        self.is_partial |= tail.is_partial;
        if tail.headline.is_none() && tail.lines.is_empty() && tail.errors == Errors::default() {
            return;
        }
        if self.logs.len() >= LOGS_MAX {
            let least = (0..self.logs.len()).min_by_key(|&n| self.logs[n].weight());
            match least.filter(|&n| self.logs[n].weight() < tail.weight()) {
                Some(least) => self.logs.swap_remove(least),
                None => return,
            };
        }
        self.logs.push(tail);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &LastWords> {
        self.logs.iter()
    }

    /// The last lines of the log called `origin`, if they were kept.
    pub(crate) fn named(&self, origin: &str) -> Option<&LastWords> {
        self.logs.iter().find(|tail| tail.origin == origin)
    }

    /// The last lines of the log called `origin`. Falls back to the log with the highest-weighted headline if `origin`
    /// is `None` or was not kept.
    pub(crate) fn of(&self, origin: Option<&str>) -> Option<&LastWords> {
        let named = origin.and_then(|origin| self.named(origin));
        named.or_else(|| self.logs.iter().min_by_key(|tail| (std::cmp::Reverse(tail.weight()), &tail.origin)))
    }
}

impl LastWords {
    pub(crate) fn weight(&self) -> Weight {
        self.headline.as_ref().map_or(Weight::Noise, |line| line.weight)
    }

    /// Notes what goes on until the end of the log. `near_end` is the first of its last lines.
    fn note_repeats(&mut self, lines: &[LoggedLine], near_end: Option<u64>) {
        let repeating = lines.iter().filter(|l| !l.is_passing && l.repeats && Some(l.line) >= near_end);
        self.ends_in_repeats = repeating.clone().any(|line| line.weight == Weight::Error);
        self.repeats_until_end = repeating.clone().any(|line| line.weight.is_own_failure());
        self.blocked_at = lines.iter().filter(|line| line.is_blocked).map(|line| line.line).max();
        let mut trouble = lines.iter().filter(|line| line.weight >= Weight::Keywords || cause::is_unwell(&line.text));
        self.trouble_s = trouble.try_fold(i64::MIN, |last, line| Some(last.max(line.at_s?)));
    }

    /// Whether a test's assertion fails after this line.
    pub(crate) fn has_failed_assertion_after(&self, line: u64) -> bool {
        let is_own =
            |last: &LoggedLine| last.weight >= Weight::Error && !last.from_component && last.bad_state.is_none();
        self.headline.as_ref().is_some_and(|last| last.line > line && is_own(last) && ASSERTIONS.is_in(&last.text))
    }

    /// Adds the bad states that a job printed after it had failed.
    pub(crate) fn with_states_of(mut self, end: Self) -> Self {
        let last = self.lines.last().map_or(0, |line| line.line);
        let states: Vec<_> = end.lines.into_iter().filter(|l| l.bad_state.is_some() && l.line > last).collect();
        self.headline = cause::of(&states).cloned().into_iter().chain(self.headline).max_by_key(cause::score);
        self.lines.extend(states);
        self.lines = select_lines(self.lines, self.headline.as_ref().map(|line| line.line));
        self
    }
}

/// Whether a log line names a specific cause. Generic messages about failing or giving up are shared by many failures
/// and do not qualify.
#[must_use]
pub fn names_a_cause(text: &str) -> bool {
    let line = LineReader::new().read(text.as_bytes());
    let text = line.text();
    weigh(&line, &text).is_own_failure() && cause::explains(&text)
}

/// The message near the end of `output` that names the cause of its failure, or `None` if there is none.
#[must_use]
pub fn cause_in(output: &str) -> Option<String> {
    let end = read("output", output.as_bytes(), 1, LineReader::new(), SignMatches::default());
    end.headline.map(|line| crate::render::plain_message(&line.text))
}

/// The relevant lines so far.
#[derive(Default)]
struct Collected {
    lines: Vec<LoggedLine>,
    /// Index of a line whose reason follows on the next one.
    unfinished: Option<usize>,
    /// Index of a Go program's panic, and the calls in the goroutine dump after it.
    dump: Option<(usize, Frames)>,
}

impl Collected {
    /// Starts a job step, and drops earlier lines that are neither failures nor warnings.
    fn begin_step(&mut self) {
        self.finish_dump();
        self.lines.retain(|line| line.weight > Weight::Plain);
        self.unfinished = None;
    }

    /// Appends a line to the earlier one that it continues, if any. Returns whether it did.
    fn append_continuation(&mut self, message: &[u8]) -> bool {
        if let Some(index) = self.unfinished.take()
            && let Some(line) = self.lines.get_mut(index)
            // A Rust panic prints its place on one line, and its reason, not indented, on the next.
            && (line.text.contains("' panicked at ") || message.first().is_some_and(|first| b" \t[*-".contains(first)))
        {
            line.text = format!("{} {}", line.text, excerpt_of(message).trim_start());
            self.unfinished = is_reason_on_next_line(&line.text).then_some(index);
            return true;
        }
        self.dump.as_mut().is_some_and(|(_, frames)| frames.push_line(message))
    }

    fn add(&mut self, line: &Line<'_>, line_no: u64, weight: Weight, known: SignMatches<'_>) {
        let text = excerpt_of(&line.message);
        let next = self.lines.len();
        self.unfinished = (weight.is_own_failure() && is_reason_on_next_line(&text)).then_some(next);
        if starts_dump(&line.message) {
            self.finish_dump();
            // logrus panics with a pointer to the entry that it has just logged.
            let logged = self.lines.iter().rposition(|line| line.weight >= Weight::Error);
            self.dump = Some((logged.filter(|_| text.starts_with("panic: (*")).unwrap_or(next), Frames::default()));
        }
        let bad_state = known.bad_states.iter().find(|(at, _)| *at == line_no).map(|(_, of_node)| *of_node);
        let from_component = is_from_component(line);
        // Terraform's `libvirt_domain.node[1]: ` looks like a program with its process id.
        let resource = || Some(format!("{}[{}]", line.unit.as_ref().filter(|unit| unit.contains('.'))?, line.pid?));
        self.lines.push(LoggedLine {
            is_warning: line.level == Some(Level::Warning) || text.to_ascii_lowercase().starts_with("warn"),
            is_ordinary: from_component
                && (line.level, weight, bad_state) == (Some(Level::Info), Weight::Plain, None)
                && !cause::is_unwell(&text)
                && !known.has(&line.message, |sign| !matches!(sign.meaning, Meaning::Neutral | Meaning::Recovery)),
            line: line_no,
            text,
            count: 1,
            weight: if bad_state.is_some() { weight.max(Weight::Keywords) } else { weight },
            node: line.node.as_deref().map(str::to_owned).or_else(resource),
            unit: line.unit.as_deref().map(str::to_owned),
            from_component,
            at_s: line.at.filter(|_| from_component && !line.since_boot).map(jiff::Timestamp::as_second),
            similar: 1,
            repeats: false,
            is_blocked: false,
            stops_pods: false,
            is_passing: weight.is_own_failure() && known.is_printed_at_startup(&line.message),
            bad_state,
        });
    }

    /// Adds the calls of the goroutine dump to the line of its panic.
    fn finish_dump(&mut self) {
        if let Some((index, frames)) = self.dump.take()
            && let Some(panic) = self.lines.get_mut(index)
        {
            panic.text.push_str(&frames.calls_text());
        }
    }
}

/// The last of these lines that casts doubt on an earlier pass.
fn last_suspicious<'a>(origin: &str, lines: impl Iterator<Item = &'a LoggedLine>) -> Option<EvidenceLine> {
    let least = |line: &LoggedLine| if line.from_component { Weight::Error } else { Weight::Keywords };
    let line = lines.filter(|l| l.weight >= least(l) && !l.is_passing).max_by_key(|l| l.line)?;
    Some(line.as_evidence(origin, "unresolved-error", "a line reports a problem that no later success resolves"))
}

/// Whether the reason of an error follows on the next line, as after `Error: the following failed:` and after Gomega's
/// `Timed out after 360.0s.` and `Expected`.
fn is_reason_on_next_line(text: &str) -> bool {
    text.len() < excerpt::LINE_BYTES_MAX / 2
        && (text.ends_with(':')
            || text.ends_with(" Expected")
            || (text.contains("imed out after ") && text.ends_with("s.")))
}

/// Reads the end of a log, or the lines before the failure of its job. `window` starts at line `first_line`.
pub(crate) fn read(
    origin: &str,
    window: &[u8],
    first_line: u64,
    mut reader: LineReader,
    known: SignMatches<'_>,
) -> LastWords {
    let mut tail = LastWords { origin: origin.to_owned(), is_partial: first_line > 1, ..LastWords::default() };
    let mut collected = Collected::default();
    let mut meaningful: Vec<(Weight, bool, u64)> = Vec::new();
    let mut steps: Vec<(u64, String)> = Vec::new();
    let mut commands: Vec<(u64, String)> = Vec::new();
    let mut tests: Vec<(u64, String)> = Vec::new();
    for (line_no, raw) in (first_line..).zip(window.split(|&b| b == b'\n')) {
        let raw = &raw[..raw.len().min(LINE_BYTES_MAX)];
        if let Some(step) = step(raw) {
            steps.push((line_no, step));
            tests.clear();
            collected.begin_step();
            continue;
        }
        if is_echoed_script(raw) {
            continue;
        }
        let line = reader.read(raw);
        let text = line.text();
        commands.extend(command(&line.message, &text).map(|command| (line_no, command)));
        tail.origins = tail.origins.or(origins::of(&line, &text));
        tests.extend(running(&text).map(|running| (line_no, running)));
        if collected.append_continuation(&line.message) {
            continue;
        }
        let weight = weigh(&line, &text);
        if weight == Weight::Noise {
            continue;
        }
        meaningful.push((weight, is_from_component(&line), line_no));
        if weight >= Weight::Error {
            tail.last_error = Some(line_no);
        }
        collected.add(&line, line_no, weight, known);
    }
    collected.finish_dump();
    // The check that k3s's unit makes before each start only matters if it has failed.
    if !collected.lines.iter().any(|line| line.text.contains("Control process exited")) {
        commands.retain(|(_, command)| !ROUTINE.is_in(command));
    }
    let mut sources = [steps.as_slice(), commands.as_slice()].concat();
    sources.sort();
    let near_end = meaningful.iter().rev().take(END_LINES).map(|(.., line)| *line).min();
    tail.end_s = collected.lines.iter().filter_map(|line| line.at_s).max();
    tail.last_wait = last_wait(&collected.lines, near_end);
    tail.errors = Errors::among(&collected.lines);
    let lines = fold_repeats(collected.lines, &sources);
    tail.last_suspicious = last_suspicious(origin, lines.iter());
    tail.last_failed_check =
        last_suspicious(origin, lines.iter().filter(|l| CHECKS.is_in(&l.text) && !CLUSTER_API.is_in(&l.text)));
    tail.note_repeats(&lines, near_end);
    // A healthy log can end with an error of a component such as etcd or a kubelet, but not with a command's error or a
    // fatal one.
    let ends = |(weight, component, _): &(Weight, bool, u64)| {
        *weight == Weight::Fatal || (*weight >= Weight::Generic && !component)
    };
    tail.ends_in_error = meaningful.iter().rev().take(END_LINES).any(ends);
    let last_generic = || lines.iter().filter(|line| line.weight == Weight::Generic).map(|line| line.line).max();
    tail.last_error = tail.last_error.or_else(|| last_generic().filter(|_| tail.ends_in_error));
    tail.headline = cause::of(&lines).cloned();
    let at_line = tail.headline.as_ref().map_or(u64::MAX, |line| line.line);
    tail.running = active_at(tests, at_line);
    tail.step = active_at(steps, at_line).or_else(|| active_at(commands, at_line));
    tail.lines = select_lines(lines, tail.headline.as_ref().map(|line| line.line));
    tail
}

/// The excerpt of a line that is stored.
fn excerpt_of(message: &[u8]) -> String {
    excerpt(message, message_start(message), excerpt::LINE_BYTES_MAX)
}

/// The step, command or test that a line belongs to. A failed job continues to collect diagnostics, so its last step
/// need not be the one that failed.
fn active_at(steps: Vec<(u64, String)>, at_line: u64) -> Option<String> {
    steps.into_iter().rfind(|(line, _)| *line <= at_line).map(|(_, step)| step)
}

/// Selects at most [`LINES_MAX`] lines: the cause, nodes in a bad state, then the highest weights, with ties going to
/// the latest. Returns them in log order.
fn select_lines(mut lines: Vec<LoggedLine>, cause: Option<u64>) -> Vec<LoggedLine> {
    // A cluster's components log so much that their ordinary lines are no context for a failure.
    if lines.iter().any(|line| Some(line.line) == cause && line.weight.is_own_failure()) {
        lines.retain(|line| !line.is_ordinary);
    }
    lines.sort_by_key(|line| line.line);
    let similar = grouped(&lines, |line| fold::shape(&line.text));
    let surplus = similar.iter().flat_map(|group| group.iter().rev().skip(SIMILAR_MAX));
    let surplus: HashSet<u64> = surplus.map(|&n| lines[n].line).collect();
    lines.sort_by_key(|line| {
        let is_surplus = surplus.contains(&line.line);
        let weight = match line.bad_state {
            Some(true) if !is_surplus => Weight::Fatal,
            None if is_surplus => Weight::Noise,
            None if line.is_passing => Weight::Plain,
            _ => line.weight,
        };
        std::cmp::Reverse((Some(line.line) == cause, weight, line.line))
    });
    lines.truncate(LINES_MAX);
    lines.sort_by_key(|line| line.line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> LastWords {
        read("x.log", text.as_bytes(), 1, LineReader::new(), SignMatches::default())
    }

    #[test]
    fn program_error_outranks_follow_up_reports() {
        let tail = of(
            "##[group]Run ./lab.sh up\nlevel=info msg=\"a\"\ntime=\"2026-11-21T02:40:03Z\" level=fatal msg=\"no default routes found\"\nError: the container exited\n##[error]Process completed with exit code 1.\n",
        );
        assert!(tail.headline.unwrap().text.contains("no default routes found"));
        assert_eq!(tail.step.as_deref(), Some("./lab.sh up"));
        assert!(tail.ends_in_error);
        assert_eq!(tail.last_error, Some(4));
    }

    #[test]
    fn step_is_the_one_containing_the_headline() {
        let tail = of(
            "##[group]Run kubectl wait node/a\nerror: timed out waiting for the condition on nodes/a\n##[group]Run kubectl get nodes\nNAME   STATUS\n##[error]Process completed with exit code 1.\n",
        );
        assert_eq!(tail.step.as_deref(), Some("kubectl wait node/a"));
        let tail = of("+ ./lab.sh up\nthread 'main' panicked at src/main.rs:3:5:\nno lease for a\nexit code 101\n");
        assert_eq!(tail.step.as_deref(), Some("./lab.sh up"));
        assert!(tail.headline.unwrap().text.ends_with("src/main.rs:3:5: no lease for a"));
    }
}
