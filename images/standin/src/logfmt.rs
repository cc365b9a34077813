//! The two log dialects of k3s on standard error: logrus (`time="…" level=info msg="…"`, in whole seconds) and klog
//! (`I1121 02:37:28.993769     641 file.go:1] …`).

use std::fmt::Write as _;
use std::io::Write as _;

use jiff::Timestamp;

/// Levels of a logrus line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Level {
    Info,
    Warning,
    Error,
    Fatal,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
            Self::Fatal => "fatal",
        }
    }
}

/// Writes one whole line at once, so that it never mixes with a line of etcd. An error is ignored:
/// without a standard error, there is nowhere to report it.
pub(crate) fn raw_line(line: &str) {
    let mut buffer = Vec::with_capacity(line.len() + 1);
    buffer.extend_from_slice(line.as_bytes());
    buffer.push(b'\n');
    let _ = std::io::stderr().lock().write_all(&buffer);
}

/// Quotes a text as Go's `%q` does, as far as log lines need it.
pub(crate) fn quote(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c.is_control() => {
                let _ = write!(out, "\\x{:02x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

fn needs_no_quotes(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._/@^+".contains(&b))
}

fn format_logrus(at: Timestamp, level: Level, msg: &str) -> String {
    let msg = if needs_no_quotes(msg) { msg.to_owned() } else { quote(msg) };
    format!("time=\"{at:.0}\" level={} msg={msg}", level.name())
}

fn format_klog(at: Timestamp, severity: char, pid: u32, place: &str, msg: &str) -> String {
    format!("{severity}{} {pid:7} {place}] {msg}", at.strftime("%m%d %H:%M:%S%.6f"))
}

/// One logrus line.
pub(crate) fn logrus(level: Level, msg: &str) {
    raw_line(&format_logrus(Timestamp::now(), level, msg));
}

pub(crate) fn info(msg: impl AsRef<str>) {
    logrus(Level::Info, msg.as_ref());
}

pub(crate) fn warn(msg: impl AsRef<str>) {
    logrus(Level::Warning, msg.as_ref());
}

pub(crate) fn error(msg: impl AsRef<str>) {
    logrus(Level::Error, msg.as_ref());
}

/// One klog line; `severity` is `I`, `W`, `E` or `F`, `place` is `file.go:LINE`.
pub(crate) fn klog(severity: char, place: &str, msg: &str) {
    raw_line(&format_klog(Timestamp::now(), severity, std::process::id(), place, msg));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at() -> Timestamp {
        Timestamp::new(1_795_228_349, 432_668_020).unwrap()
    }

    #[test]
    fn logrus_line_is_as_k3s_prints_it() {
        assert_eq!(
            format_logrus(at(), Level::Info, "Managed etcd cluster initializing"),
            "time=\"2026-11-21T02:32:29Z\" level=info msg=\"Managed etcd cluster initializing\""
        );
        assert_eq!(
            format_logrus(at(), Level::Fatal, "Get \"https://x\": EOF"),
            "time=\"2026-11-21T02:32:29Z\" level=fatal msg=\"Get \\\"https://x\\\": EOF\""
        );
        assert!(format_logrus(at(), Level::Error, "word").ends_with("msg=word"));
    }

    #[test]
    fn klog_line_is_as_k3s_prints_it() {
        assert_eq!(
            format_klog(at(), 'I', 641, "shared_informer.go:240", "Waiting"),
            "I1121 02:32:29.432668     641 shared_informer.go:240] Waiting"
        );
    }
}
