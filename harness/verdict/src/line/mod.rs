//! Parses one log line: removes its wrappers (journald, containers, CI) and extracts its time, node, program and level.

use std::borrow::Cow;

use jiff::{SignedDuration, Timestamp};

use crate::dialect::{ansi, goroutine_dump, json_wrapper, program, text_wrapper, time};
use crate::evidence::SourceKind;

/// Maximum number of JSON layers removed from a line.
const NESTING_MAX: usize = 4;

/// Lines searched for a year.
const YEAR_LINES_MAX: usize = 2_000;
/// Maximum bytes inspected per such line.
const YEAR_LINE_BYTES_MAX: usize = 1_024;
/// Lines inspected to detect the order of a log.
const ORDER_LINES_MAX: usize = 400;
/// Minimum number of backward steps in time for a log to count as newest first. Fewer suggest concatenated logs.
const BACKWARD_STEPS_MIN: usize = 3;
/// UTC offsets are multiples of this many seconds.
const QUARTER_HOUR_S: i64 = 900;
/// Maximum difference between a program's timestamp and the journal's for the same line, in seconds.
const CLOCKS_APART_MAX_S: i64 = 60;
/// The mean length of a year, in seconds.
const YEAR_S: i64 = 31_557_600;
/// Largest UTC offset, in seconds.
const ZONE_MAX_S: i64 = 15 * 3600;

/// The log level, normalised across programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// `debug`, `trace`.
    Debug,
    /// `info`, `notice`.
    Info,
    /// `warn`, `warning`.
    Warning,
    /// `error`.
    Error,
    /// `fatal`, `panic`, `critical`.
    Fatal,
}

impl Level {
    /// Level of a word as logrus, zap and etcd spell it.
    #[must_use]
    pub fn from_word(word: &[u8]) -> Option<Self> {
        Some(match word {
            b"debug" | b"trace" | b"DEBU" | b"TRAC" | b"DEBUG" => Self::Debug,
            b"info" | b"INFO" | b"notice" => Self::Info,
            b"warn" | b"warning" | b"WARN" | b"WARNING" => Self::Warning,
            b"error" | b"ERRO" | b"ERROR" => Self::Error,
            b"fatal" | b"panic" | b"dpanic" | b"FATA" | b"PANI" | b"critical" => Self::Fatal,
            _ => return None,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line<'a> {
    /// When the line was logged: the outermost non-CI wrapper's timestamp, else the program's own, else that of the CI
    /// system.
    pub at: Option<Timestamp>,
    /// The time counts from boot, not from 1970.
    pub since_boot: bool,
    /// UTC offset of the timestamp in seconds, if known.
    pub zone_s: Option<i64>,
    /// Host, VM or container.
    pub node: Option<Cow<'a, str>>,
    /// Program or syslog identifier.
    pub unit: Option<Cow<'a, str>>,
    pub pid: Option<u32>,
    /// Best guess at the program.
    pub kind: SourceKind,
    pub level: Option<Level>,
    /// Whether it belongs to a goroutine dump, which the classifier skips.
    pub trace: bool,
    /// Whether a CI system or a harness run marked the line as an error.
    pub marked_error: bool,
    /// Whether the line is not evidence: a command that a CI system echoes before running it, or a failure that a
    /// harness run expects.
    pub ignored: bool,
    /// The program's own line, its level and time still in it.
    pub message: Cow<'a, [u8]>,
}

impl Line<'_> {
    /// The message as text. Invalid UTF-8 is replaced.
    #[must_use]
    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.message)
    }
}

/// Reads lines of one log. It remembers the year once a line has printed one.
#[derive(Debug, Clone)]
pub struct LineReader {
    year: i16,
    /// UTC offset in seconds of timestamps without a zone. Inferred from a line that has timestamps with and without
    /// one.
    zone_s: Option<i64>,
}

impl Default for LineReader {
    fn default() -> Self {
        Self::with_year(time::YEAR_UNKNOWN)
    }
}

impl LineReader {
    /// A reader that knows no year yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A reader for a log whose lines without a year are from `year`.
    #[must_use]
    pub fn with_year(year: i16) -> Self {
        Self { year, zone_s: None }
    }

    /// Removes the wrappers from a line. Never fails: if no dialect fits, the whole line is the message.
    pub fn read<'a>(&mut self, raw: &'a [u8]) -> Line<'a> {
        let raw = raw.strip_suffix(b"\n").unwrap_or(raw);
        let raw = raw.strip_suffix(b"\r").unwrap_or(raw);
        let raw = raw.strip_prefix("\u{feff}".as_bytes()).unwrap_or(raw);
        match ansi::strip(raw) {
            Cow::Borrowed(text) => self.borrowed(text, NESTING_MAX),
            Cow::Owned(text) => into_owned(self.borrowed(&text, NESTING_MAX)),
        }
    }

    fn borrowed<'a>(&mut self, text: &'a [u8], depth: usize) -> Line<'a> {
        let mut year_and_zone = (self.year, self.zone_s);
        let mut line = self.unwrapped(text, depth);
        // A year or a zone inside the line also holds for its wrapper, so the line is read again. It takes two rounds at
        // most: the zone can only be learned once the year is known.
        for _ in 0..2 {
            if (self.year, self.zone_s) == year_and_zone {
                break;
            }
            year_and_zone = (self.year, self.zone_s);
            line = self.unwrapped(text, depth);
        }
        line
    }

    fn unwrapped<'a>(&mut self, text: &'a [u8], depth: usize) -> Line<'a> {
        let (head, message) = text_wrapper::peel(text, self.year);
        let mut line = Line {
            at: if head.zone_s.is_some() || head.since_boot { head.at } else { self.to_utc(head.at) },
            since_boot: head.since_boot,
            zone_s: head.zone_s.or(self.zone_s).filter(|_| head.at.is_some() && !head.since_boot),
            node: head.node.map(String::from_utf8_lossy),
            unit: head.unit.map(String::from_utf8_lossy),
            pid: head.pid,
            kind: SourceKind::Unknown,
            level: None,
            trace: false,
            marked_error: head.marked_error,
            ignored: head.ignored,
            message: Cow::Borrowed(message),
        };
        if head.has_year {
            self.learn_year(head.at);
        }
        if let Some(inner) = (depth > 0).then(|| json_wrapper::unwrap(message)).flatten() {
            self.learn_year(inner.at);
            let text = ansi::strip(&inner.message).into_owned();
            let nested = into_owned(self.borrowed(&text, depth - 1));
            if line.at.is_none() || line.since_boot || head.of_ci {
                (line.at, line.zone_s) = match (inner.at, nested.at) {
                    (None, None) => (line.at, line.zone_s),
                    (None, nested_at) => (nested_at, nested.zone_s),
                    (inner_at, _) => (inner_at, None),
                };
            }
            line.since_boot = nested.since_boot && inner.at.is_none();
            line.node = line.node.or(inner.node.map(Cow::Owned)).or(nested.node);
            line.unit = inner.unit.map(Cow::Owned).or(nested.unit).or(line.unit);
            line.pid = inner.pid.or(nested.pid).or(line.pid);
            line.level = nested.level;
            line.trace = nested.trace;
            line.kind = kind(nested.kind, line.unit.as_deref(), false, head.build);
            line.message = nested.message;
            return line;
        }
        let own = program::read(message, self.year);
        if own.has_year {
            if !head.has_year && !head.since_boot {
                self.correct_year(head.at, own.at);
            }
            self.learn_year(own.at);
        }
        if own.zone_s.is_some() && head.zone_s.is_none() && !head.of_ci && !head.since_boot {
            self.learn_zone(head.at, own.at);
        }
        line.level = own.level;
        if line.at.is_none() || head.of_ci || (line.since_boot && own.has_year && own.at.is_some()) {
            let own_at = if own.zone_s.is_some() { own.at } else { self.to_utc(own.at) };
            line.since_boot = line.since_boot && own.at.is_none();
            if own_at.is_some() {
                (line.at, line.zone_s) = (own_at, own.zone_s.or(self.zone_s));
            }
        }
        line.trace = goroutine_dump::is_goroutine_dump(message);
        line.kind = kind(own.kind.unwrap_or_default(), line.unit.as_deref(), head.kernel, head.build);
        // A wrapper with a process id identifies the writer, so text that only looks like systemd's is not attributed
        // to systemd.
        let named = line.unit.as_deref().filter(|_| line.pid.is_some()).map(program::of_unit);
        line.kind = match named {
            Some(None) => line.kind.of_program(),
            Some(Some(of_unit)) if line.kind == SourceKind::Systemd => of_unit,
            _ => line.kind,
        };
        line
    }

    /// Learns the year and the time zone from the beginning of a log, for the lines that come before the first one with a year.
    pub fn find_year(&mut self, start: &[u8]) {
        for line in start.split(|&b| b == b'\n').take(YEAR_LINES_MAX) {
            if self.year != time::YEAR_UNKNOWN && self.zone_s.is_some() {
                break;
            }
            let _ = self.read(&line[..line.len().min(YEAR_LINE_BYTES_MAX)]);
        }
    }

    /// Whether a log is printed newest first, as `journalctl -r` does: nearly all its times go down.
    pub(crate) fn is_newest_first(&self, start: &[u8]) -> bool {
        let mut reader = self.clone();
        let mut last: Option<Timestamp> = None;
        let (mut up, mut down) = (0_usize, 0_usize);
        for line in start.split(|&b| b == b'\n').take(ORDER_LINES_MAX) {
            let line = reader.read(&line[..line.len().min(YEAR_LINE_BYTES_MAX)]);
            let Some(at) = line.at.filter(|_| !line.since_boot) else { continue };
            if let Some(last) = last {
                up += usize::from(at.as_second() > last.as_second());
                down += usize::from(at.as_second() < last.as_second());
            }
            last = Some(at);
        }
        down >= BACKWARD_STEPS_MIN && down > 8 * up
    }

    /// Converts a time that was printed without a zone to UTC, by the zone learned so far.
    fn to_utc(&self, at: Option<Timestamp>) -> Option<Timestamp> {
        let zone = SignedDuration::from_secs(self.zone_s.unwrap_or(0));
        at.and_then(|at| at.checked_sub(zone).ok())
    }

    /// Learns the time zone of a journal from a line whose program prints its own zone. The two times are at most a minute
    /// apart, zones at least a quarter of an hour.
    fn learn_zone(&mut self, clock: Option<Timestamp>, own: Option<Timestamp>) {
        let Some((clock, own)) = clock.zip(own).filter(|_| self.zone_s.is_none()) else { return };
        let ahead_s = clock.as_second() - own.as_second();
        let zone_s = (ahead_s + QUARTER_HOUR_S / 2).div_euclid(QUARTER_HOUR_S) * QUARTER_HOUR_S;
        if (ahead_s - zone_s).abs() <= CLOCKS_APART_MAX_S && zone_s.abs() <= ZONE_MAX_S {
            self.zone_s = Some(zone_s);
        }
    }

    /// Corrects the year when a log crosses New Year. The year that a program prints also applies to the journal's
    /// timestamp.
    fn correct_year(&mut self, clock: Option<Timestamp>, own: Option<Timestamp>) {
        let Some((clock, own)) = clock.zip(own).filter(|_| self.year != time::YEAR_UNKNOWN) else { return };
        let years = (own.as_second() - clock.as_second() + YEAR_S / 2).div_euclid(YEAR_S);
        self.year = self.year.saturating_add(i16::try_from(years).unwrap_or(0));
    }

    fn learn_year(&mut self, at: Option<Timestamp>) {
        if let Some(at) = at.filter(|at| self.year == time::YEAR_UNKNOWN && at.as_second() > 0) {
            self.year = at.to_zoned(jiff::tz::TimeZone::UTC).year();
        }
    }
}

/// The program that a line comes from. The form of the line decides before the unit's name: k3s also prints lines of etcd
/// and klog.
fn kind(own: SourceKind, unit: Option<&str>, kernel: bool, build: bool) -> SourceKind {
    if own != SourceKind::Unknown {
        return own;
    }
    match unit.and_then(program::of_unit) {
        Some(kind) => kind,
        None if kernel => SourceKind::Kernel,
        None if build => SourceKind::Build,
        None => SourceKind::Unknown,
    }
}

/// Copies a line, so that it no longer borrows from its text.
#[must_use]
pub fn into_owned(line: Line<'_>) -> Line<'static> {
    Line {
        at: line.at,
        since_boot: line.since_boot,
        zone_s: line.zone_s,
        node: line.node.map(|n| Cow::Owned(n.into_owned())),
        unit: line.unit.map(|u| Cow::Owned(u.into_owned())),
        pid: line.pid,
        kind: line.kind,
        level: line.level,
        trace: line.trace,
        marked_error: line.marked_error,
        ignored: line.ignored,
        message: Cow::Owned(line.message.into_owned()),
    }
}

#[cfg(test)]
mod tests;
