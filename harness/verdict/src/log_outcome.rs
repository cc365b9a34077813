//! Tracks the results of the jobs, tools, commands and units in a log, and decides whether the log shows a failure or a
//! success.
//!
//! Each of these is a *reporter*, and only its last result counts. A log has failed if a job or tool reports a failure,
//! whatever else it contains, unless the same reporter or its job later reports a pass. A log is healthy only if a
//! reporter reports a pass at its end and nothing contradicts it. The outcome of any other log is unknown.

use std::collections::VecDeque;

use crate::catalogue::{Ending, EndingScope, EndingWord};
use crate::moment::Moment;
use crate::verdict::EvidenceLine;

/// Maximum number of jobs, tools, hosts and units whose results are kept.
const REPORTERS_MAX: usize = 512;
/// Hosts and units are distinguished by this many bytes of their names.
const WHO_BYTES_MAX: usize = 128;
/// Maximum number of lines after a command's failure, or a node's good state, for it to count as the end of the log.
const LINES_AFTER_COMMAND_MAX: u64 = 30;
/// The same limit for the bad state of a pod or node, which tools print with many lines of detail.
const LINES_AFTER_STATE_MAX: u64 = 200;
/// Maximum number of logs whose ends are kept.
const LOGS_MAX: usize = 64;

/// A line that reports a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EndingLine {
    pub(crate) sign: usize,
    pub(crate) node: usize,
    pub(crate) moment: Moment,
    pub(crate) log: usize,
    /// The one-based line number in the log, or 0 if lines are not counted.
    pub(crate) line: u64,
    pub(crate) scope: EndingScope,
    /// Whether it is the pass of a test suite.
    pub(crate) tests: bool,
}

/// A job, tool, command, unit or state, with its last failure, pass and recovery.
#[derive(Debug, Clone)]
struct Reporter {
    log: usize,
    of: String,
    who: String,
    scope: EndingScope,
    failed: Option<EndingLine>,
    passed: Option<EndingLine>,
    recovered: Option<EndingLine>,
}

/// How a log ends.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LogEnd {
    pub(crate) log: usize,
    pub(crate) lines: u64,
    /// Line number of the last error among the log's last lines.
    pub(crate) last_error: Option<u64>,
    /// The last of these lines that casts doubt on an earlier pass.
    pub(crate) last_suspicious: Option<EvidenceLine>,
    /// The last failed check of something other than the cluster's API.
    pub(crate) last_failed_check: Option<EvidenceLine>,
    /// Whether the last lines contain a command's error or a fatal error.
    pub(crate) ends_in_error: bool,
    /// Whether an error repeats until the end.
    pub(crate) ends_in_repeats: bool,
    /// The last line of a wait that keeps failing until the end.
    pub(crate) blocked_at: Option<u64>,
    /// Line number of the last sign of recovery.
    pub(crate) recovered: u64,
}

/// The latest results of all reporters in all logs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endings {
    reporters: Vec<Reporter>,
    ends: VecDeque<LogEnd>,
    log: usize,
    /// Number of job failures reported so far.
    job_failures: u64,
    /// Line number of the last sign of recovery in the current log.
    recovered: u64,
    /// Whether a log was not read in full, or a failure was dropped because of [`REPORTERS_MAX`] or [`LOGS_MAX`].
    is_incomplete: bool,
}

/// The combined result of all endings.
#[derive(Debug, Clone, Default)]
pub(crate) struct Summary {
    /// Failures that count and that no later pass overrides, in log order.
    pub(crate) failed: Vec<EndingLine>,
    /// Passes that no later failure overrides.
    pub(crate) passed: Vec<EndingLine>,
    /// The names of the nodes that are in a good state at the end.
    pub(crate) in_good_state: Vec<String>,
    /// Failures and good states that do not count: far from the end of their log, or in a job that passed.
    pub(crate) early_failures: Vec<EndingLine>,
    pub(crate) early_passes: Vec<EndingLine>,
    /// An error that no later pass overrides.
    pub(crate) suspicious: Option<EvidenceLine>,
    /// Whether evidence was skipped or dropped.
    pub(crate) is_incomplete: bool,
    /// Whether a log ends in an error that no later pass overrides.
    pub(crate) ends_in_error: bool,
}

impl Endings {
    pub(crate) fn begin_log(&mut self) {
        self.log += 1;
        self.recovered = 0;
    }

    /// Records that a log was skipped or only partly read, so a failure may have been missed.
    pub(crate) fn mark_log_incomplete(&mut self) {
        self.is_incomplete = true;
    }

    /// Notes a sign of recovery.
    pub(crate) fn recovered(&mut self, line: u64) {
        self.recovered = self.recovered.max(line);
    }

    pub(crate) fn log(&self) -> usize {
        self.log
    }

    /// Number of job failures reported so far.
    pub(crate) fn job_failures(&self) -> u64 {
        self.job_failures
    }

    pub(crate) fn end_log(&mut self, mut end: LogEnd) {
        end.ends_in_error &= end.last_error.is_some_and(|line| line > self.recovered);
        // A working cluster may log an error for ever, so this counts as a failure only if nothing has succeeded.
        end.ends_in_error |= end.ends_in_repeats && self.recovered == 0;
        if let Some(line) = end.blocked_at.filter(|line| *line > self.recovered) {
            (end.ends_in_error, end.last_error) = (true, end.last_error.max(Some(line)));
        }
        end.recovered = self.recovered;
        if self.ends.len() >= LOGS_MAX
            && let Some(old) = self.ends.pop_front()
        {
            self.is_incomplete |= old.last_error.is_some() || old.ends_in_error;
        }
        self.ends.push_back(end);
    }

    pub(crate) fn note(&mut self, ending: &Ending, who: Option<&[u8]>, word: EndingLine) {
        self.job_failures += u64::from(ending.word == EndingWord::Failed && ending.scope == EndingScope::Job);
        let who = String::from_utf8_lossy(who.map_or(&[], |who| &who[..who.len().min(WHO_BYTES_MAX)])).into_owned();
        let log = self.log;
        let existing = self.reporters.iter().position(|s| s.log == log && s.of == ending.of && s.who == who);
        let index = match existing {
            Some(index) => index,
            // There is no failure to recover from, or no plan to complete.
            None if matches!(ending.word, EndingWord::Recovered | EndingWord::Completed) => return,
            None if self.reporters.len() >= REPORTERS_MAX => {
                self.is_incomplete |= ending.word == EndingWord::Failed;
                return;
            }
            None => {
                let (scope, of) = (ending.scope, ending.of.clone());
                self.reporters.push(Reporter { log, of, who, scope, failed: None, passed: None, recovered: None });
                self.reporters.len() - 1
            }
        };
        let reporter = &mut self.reporters[index];
        // A reporter keeps the widest scope of all its results.
        reporter.scope = wider(reporter.scope, ending.scope);
        match ending.word {
            EndingWord::Failed => reporter.failed = Some(word),
            EndingWord::Passed | EndingWord::Completed => reporter.passed = Some(word),
            EndingWord::Planned => reporter.passed = None,
            EndingWord::Recovered => reporter.recovered = Some(word),
        }
    }

    /// The last job pass in that log, unless a job fails later. It overrides everything before it in the log.
    pub(crate) fn job_passed(&self, log: usize) -> Option<EndingLine> {
        let of_job = |s: &&Reporter| s.log == log && s.scope == EndingScope::Job;
        let failed = self.reporters.iter().filter(of_job).filter_map(|s| s.failed).map(|w| w.moment.seq).max();
        let passed = self.reporters.iter().filter(of_job).filter_map(|s| s.passed).max_by_key(|w| w.moment.seq);
        passed.filter(|word| failed.is_none_or(|failed| failed < word.moment.seq))
    }

    /// Whether the next harness run to end after `seq` in that log failed as its scenario expects. If so, signs of
    /// failure at `seq` belong to the expected failure.
    pub(crate) fn is_expected(&self, log: usize, seq: u64) -> bool {
        let next_end = |of: &str| {
            let endings =
                self.reporters.iter().filter(|s| s.log == log && s.of == of).flat_map(|s| [s.failed, s.passed]);
            endings.flatten().map(|word| word.moment.seq).filter(|end| *end >= seq).min()
        };
        next_end("expected failure").is_some_and(|end| next_end("harness") == Some(end))
    }

    /// A reporter's last failure, unless a later result overrides it.
    fn standing_failure(&self, reporter: &Reporter) -> Option<EndingLine> {
        let word = reporter.failed?;
        // An expected failure does not excuse a failed job.
        let is_expected = reporter.scope != EndingScope::Job && self.is_expected(word.log, word.moment.seq);
        let is_narrow = matches!(word.scope, EndingScope::Command | EndingScope::State);
        let passes = self.reporters.iter().filter_map(|other| other.passed);
        let tests = passes.filter(|pass| is_narrow && pass.tests && pass.log == word.log);
        let mut good =
            [reporter.passed, reporter.recovered, self.job_passed(word.log)].into_iter().flatten().chain(tests);
        (!is_expected && good.all(|good| good.moment.seq <= word.moment.seq)).then_some(word)
    }

    /// The bad state in which a named pod or node was left after the last tests, or a node at the end of the log. The
    /// job's pass does not vouch for it.
    fn state_after_tests(&self, reporter: &Reporter) -> Option<EndingLine> {
        let word = reporter.failed.filter(|word| word.scope == EndingScope::State && !reporter.who.is_empty())?;
        let tests = self.reporters.iter().filter_map(|s| s.passed).filter(|pass| pass.tests && pass.log == word.log);
        let tests = tests.max_by_key(|pass| pass.moment.seq);
        let counts = tests.is_some() || (reporter.of == "node" && self.is_near_end(word, LINES_AFTER_COMMAND_MAX));
        let good = [reporter.passed, reporter.recovered, tests];
        let is_last = good.iter().flatten().all(|good| good.moment.seq < word.moment.seq);
        (counts && is_last && !self.is_expected(word.log, word.moment.seq)).then_some(word)
    }

    /// The lines of the current log that show a bad state from which there was no recovery, and whether it is a node's.
    pub(crate) fn bad_states(&self) -> Vec<(u64, bool)> {
        let states = self.reporters.iter().filter(|s| s.log == self.log && s.scope == EndingScope::State);
        states.filter_map(|s| Some((self.standing_failure(s)?.line, s.of == "node"))).collect()
    }

    /// Summarises the results that are not overridden. `excused` returns whether a unit's failure, given by sign and
    /// node, needs no explanation.
    pub(crate) fn summary(&self, excused: impl Fn(usize, usize) -> bool) -> Summary {
        let mut out = Summary { is_incomplete: self.is_incomplete, ..Summary::default() };
        for reporter in &self.reporters {
            if let Some(word) = self.standing_failure(reporter) {
                let counts = match reporter.scope {
                    EndingScope::Job | EndingScope::Tool => true,
                    EndingScope::Unit => !excused(word.sign, word.node),
                    EndingScope::Command => self.is_near_end(word, LINES_AFTER_COMMAND_MAX),
                    EndingScope::State => self.is_near_end(word, LINES_AFTER_STATE_MAX),
                };
                if counts {
                    out.failed.push(word);
                } else if reporter.scope != EndingScope::Unit {
                    out.early_failures.push(word);
                }
            } else {
                out.early_failures.extend(self.state_after_tests(reporter));
            }
            let is_state = reporter.scope == EndingScope::State;
            match reporter.passed.filter(|word| reporter.failed.is_none_or(|w| w.moment.seq <= word.moment.seq)) {
                Some(word) if is_state && !self.is_near_end(word, LINES_AFTER_COMMAND_MAX) => {
                    out.early_passes.push(word)
                }
                Some(word) => {
                    out.passed.push(word);
                    out.in_good_state.extend(is_state.then(|| reporter.who.clone()));
                }
                None => {}
            }
        }
        for end in &self.ends {
            let job = self.job_passed(end.log).map(|w| w.line);
            let of_log = |s: &&Reporter| s.log == end.log;
            // Nodes can be Ready while nothing on them works, so their state does not override errors after the last
            // sign of recovery, or the last failure that was overridden.
            let overridden = self.reporters.iter().filter(of_log).filter(|s| self.standing_failure(s).is_none());
            let recovered = overridden.filter_map(|s| s.failed).fold(end.recovered, |line, word| line.max(word.line));
            let overrides_up_to = |s: &Reporter| {
                let line = s.passed?.line;
                Some(if s.scope == EndingScope::State { line.min(recovered) } else { line })
            };
            let passed = self.reporters.iter().filter(of_log).filter_map(overrides_up_to).max();
            let is_unresolved = |error: u64| job.or(passed).is_none_or(|line| line < error);
            let suspicious = end.last_suspicious.as_ref().filter(|error| error.line.is_some_and(is_unresolved));
            let of_nodes = |line| {
                self.reporters
                    .iter()
                    .filter(of_log)
                    .any(|s| s.of == "cluster" && s.passed.is_some_and(|w| w.line == line))
            };
            let passes = self.reporters.iter().filter(of_log).filter_map(|s| s.passed);
            let vouched = passes.filter(|w| w.scope != EndingScope::State && !of_nodes(w.line)).map(|w| w.line).max();
            let check = end.last_failed_check.as_ref().filter(|check| check.line > vouched);
            out.suspicious = out.suspicious.or_else(|| check.or(suspicious).cloned());
            out.ends_in_error |= end.ends_in_error && end.last_error.is_some_and(is_unresolved);
        }
        out.failed.sort_by_key(|w| w.moment.seq);
        out.passed.sort_by_key(|w| w.moment.seq);
        out
    }

    fn is_near_end(&self, word: EndingLine, lines_max: u64) -> bool {
        let end = self.ends.iter().find(|end| end.log == word.log);
        // A run that is in progress has no end yet.
        end.is_some_and(|end| end.lines.saturating_sub(word.line) <= lines_max)
    }
}

fn wider(a: EndingScope, b: EndingScope) -> EndingScope {
    use EndingScope::{Command, Job, State, Tool, Unit};
    [Job, Tool, Unit, State].into_iter().find(|scope| [a, b].contains(scope)).unwrap_or(Command)
}
