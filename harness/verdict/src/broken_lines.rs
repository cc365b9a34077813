//! Rejoins k3s log lines that a mail client or terminal has wrapped.
//!
//! k3s prints logrus lines such as `time="…" level=fatal msg="…"`, whose quoted message never contains a newline. A
//! quote that is still open at the end of a line therefore shows that the line was wrapped, and the closing quote shows
//! where it ends. No other lines are joined: merging two messages would create evidence that no program logged.

use std::ops::Range;

use crate::dialect::{program, text_wrapper, time};
use crate::line::Level;

/// Maximum number of pieces of a wrapped line.
const LINES_MAX: usize = 8;
/// Maximum length of a rejoined line, in bytes.
const BYTES_MAX: usize = 4096;
/// Minimum terminal width, in bytes.
const WIDTH_MIN: usize = 40;

/// Rejoins the wrapped line that contains the range `line` of `block`. Returns its range, which starts at or after
/// `from`, and the joined text. Returns `None` if the line is not wrapped or cannot be joined.
pub(crate) fn rejoin(block: &[u8], from: usize, line: Range<usize>) -> Option<(Range<usize>, Vec<u8>)> {
    let first = first_piece(block, from, line.clone())?;
    let mut pieces = vec![piece(&block[first.clone()])];
    let mut last = first.clone();
    while pieces.len() < LINES_MAX {
        last = line_after(block, &last)?;
        let text = piece(&block[last.clone()]);
        if text.is_empty() || (starts_message(text) && !(pieces.len() == 1 && is_stamp(pieces[0]))) {
            return None;
        }
        pieces.push(text);
        let joined = join(&pieces);
        if joined.len() > BYTES_MAX {
            return None;
        }
        match message(&joined)? {
            Message::Open => {}
            Message::Closed => {
                return (last.end >= line.end && is_standalone_evidence(&joined))
                    .then_some((first.start..last.end, joined));
            }
        }
    }
    None
}

/// Finds the first piece of the wrapped line: `line` itself or an earlier one.
fn first_piece(block: &[u8], from: usize, line: Range<usize>) -> Option<Range<usize>> {
    if line.len() > BYTES_MAX {
        return None;
    }
    let current = piece(&block[line.clone()]);
    // Fast path: nearly all lines are complete, and most can be recognised by their prefix.
    if level(current).is_none() && starts_message(current) {
        return None;
    }
    let mut at = line;
    for _ in 1..LINES_MAX {
        let text = piece(&block[at.clone()]);
        if level(text).is_some() {
            let Some(Message::Open) = message(text) else { return None };
            let (_, own) = text_wrapper::peel(text, time::YEAR_UNKNOWN);
            if own.starts_with(b"time=\"") {
                return Some(at);
            }
            // The line was broken between its time and its level.
            let stamp = line_before(block, from, &at).filter(|before| is_stamp(&block[before.clone()]));
            return own.starts_with(b"level=").then(|| stamp.unwrap_or(at));
        }
        if text.is_empty() {
            return None;
        }
        at = line_before(block, from, &at)?;
    }
    None
}

/// Whether a line contains only a timestamp.
fn is_stamp(line: &[u8]) -> bool {
    let (_, own) = text_wrapper::peel(piece(line), time::YEAR_UNKNOWN);
    own.starts_with(b"time=\"") && own.ends_with(b"\"") && !own.contains(&b' ')
}

/// The previous line, or `None` if there is none or it is too long to be part of a wrapped line.
fn line_before(block: &[u8], from: usize, line: &Range<usize>) -> Option<Range<usize>> {
    let end = line.start.checked_sub(1).filter(|&end| end >= from)?;
    let low = from.max(end.saturating_sub(BYTES_MAX));
    let start = block[low..end].iter().rposition(|&b| b == b'\n').map(|n| low + n + 1);
    Some(start.or((low == from).then_some(from))?..end)
}

/// The next line, or `None` if there is none or it is too long to be part of a wrapped line.
fn line_after(block: &[u8], line: &Range<usize>) -> Option<Range<usize>> {
    let start = line.end + 1;
    let rest = block.get(start..)?;
    let end =
        rest.iter().take(BYTES_MAX).position(|&b| b == b'\n').or((rest.len() <= BYTES_MAX).then_some(rest.len()))?;
    Some(start..start + end)
}

/// A piece of a wrapped line, without the whitespace that mail clients and terminals add at either end.
fn piece(line: &[u8]) -> &[u8] {
    line.trim_ascii()
}

/// Whether a line starts a new message and so cannot be a continuation.
fn starts_message(line: &[u8]) -> bool {
    let own = program::read(line, time::YEAR_UNKNOWN);
    let peeled = text_wrapper::peel(line, time::YEAR_UNKNOWN).1.len() < line.len();
    peeled || own.level.is_some() || own.kind.is_some() || line.starts_with(b"{")
}

/// Whether the quotes around a line's message are closed.
enum Message {
    Open,
    Closed,
}

/// Whether a line is evidence by itself, such as a fatal error that explains why k3s exited, or a recovery. Errors and
/// warnings are not: they are weighed against other lines, which may also be wrapped and so be missed.
fn is_standalone_evidence(line: &[u8]) -> bool {
    let word = level(line).and_then(|at| line[at + 6..].split(|b| !b.is_ascii_alphabetic()).next());
    word.and_then(Level::from_word).is_some_and(|level| !matches!(level, Level::Error | Level::Warning))
}

/// The offset of `level=` in a line.
fn level(line: &[u8]) -> Option<usize> {
    line.windows(6).position(|w| w == b"level=")
}

/// Whether the message of a line is complete. Returns `None` if it is unquoted, or followed by anything but a field.
fn message(line: &[u8]) -> Option<Message> {
    let fields = &line[level(line)?..];
    let Some(at) = fields.windows(5).position(|w| w == b" msg=") else {
        // The line was broken before its message.
        return (!fields.contains(&b' ')).then_some(Message::Open);
    };
    let text = fields[at + 5..].strip_prefix(b"\"")?;
    let mut escaped = false;
    let end = text.iter().position(|&b| {
        let quote = b == b'"' && !escaped;
        escaped = b == b'\\' && !escaped;
        quote
    });
    let Some(end) = end else { return Some(Message::Open) };
    let rest = &text[end + 1..];
    (rest.is_empty() || (rest.starts_with(b" ") && rest.contains(&b'='))).then_some(Message::Closed)
}

/// Joins the pieces: directly if a terminal wrapped at a fixed width, with a space if a mail client wrapped between
/// words.
fn join(pieces: &[&[u8]]) -> Vec<u8> {
    let full = &pieces[..pieces.len() - 1];
    let width = full[0].len();
    let terminal = full.len() > 1 && width >= WIDTH_MIN && full.iter().all(|piece| piece.len() == width);
    pieces.join(if terminal { &b""[..] } else { b" " })
}

#[cfg(test)]
mod tests {
    use super::*;

    const FM4: &str = r#"Nov 21 02:44:00 server-2 k3s[532]: time="2026-11-21T02:44:00Z" level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://192.168.200.1:6443/cacerts\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)""#;

    /// The joined text of the broken line that contains `what`.
    fn rejoined(text: &str, what: &str) -> Option<String> {
        let at = text.find(what).unwrap();
        let start = text[..at].rfind('\n').map_or(0, |n| n + 1);
        let end = text[at..].find('\n').map_or(text.len(), |n| at + n);
        rejoin(text.as_bytes(), 0, start..end).map(|(range, line)| {
            assert!(range.start <= start && end <= range.end && range.end <= text.len());
            String::from_utf8(line).unwrap()
        })
    }

    fn wrapped_by_mail(text: &str, width: usize) -> String {
        let mut lines = vec![String::new()];
        for word in text.split(' ') {
            let last = lines.last_mut().unwrap();
            if !last.is_empty() && last.len() + 1 + word.len() > width {
                lines.push(word.to_owned());
            } else {
                *last = if last.is_empty() { word.to_owned() } else { format!("{last} {word}") };
            }
        }
        lines.join("\n")
    }

    #[test]
    fn wrapped_line_is_rejoined_from_any_piece() {
        for width in [72, 80, 100, 132] {
            let mail = wrapped_by_mail(FM4, width);
            let within =
                format!("Nov 21 02:43:59 server-2 systemd[1]: Starting k3s\n{mail}\nNov 21 02:44:01 server-2 x\n");
            for part in ["preparing", "cacerts", "deadline", "awaiting"] {
                assert_eq!(rejoined(&within, part).as_deref(), Some(FM4), "{width} {part}\n{mail}");
            }
        }
        let terminal = FM4.as_bytes().chunks(90).map(|part| std::str::from_utf8(part).unwrap()).collect::<Vec<_>>();
        assert_eq!(rejoined(&terminal.join("\n"), "awaiting").as_deref(), Some(FM4));
        assert_eq!(rejoined(&terminal.join("\r\n    "), "awaiting").as_deref(), Some(FM4), "indented");
        let early = "level=fatal\nmsg=\"failed to get CA certs:\ntimed out\" a=b\n";
        let joined = "level=fatal msg=\"failed to get CA certs: timed out\" a=b";
        assert_eq!(rejoined(early, "timed out").as_deref(), Some(joined));
    }

    #[test]
    fn overlong_lines_are_not_joined() {
        let long = format!("{} {}\" x=\ny\"\n", FM4.trim_end_matches('"'), "x".repeat(BYTES_MAX));
        assert_eq!(rejoined(&long, "cacerts"), None);
        let after = format!("{}\n{}\"\n", FM4.trim_end_matches('"'), "x".repeat(BYTES_MAX));
        assert_eq!(rejoined(&after, "cacerts"), None);
        let before =
            format!("{}\ntimed out\"\n", FM4.replace("starting", &"x".repeat(BYTES_MAX)).trim_end_matches('"'));
        assert_eq!(rejoined(&before, "timed out"), None);
        assert_eq!(rejoined(FM4.trim_end_matches('"'), "cacerts"), None, "the end of what is read");
    }

    #[test]
    fn complete_lines_and_other_messages_are_not_joined() {
        let open = "time=\"2026-11-21T02:44:00Z\" level=fatal msg=\"failed to get CA certs: Get \\\"https://10";
        for (what, text) in [
            ("weighed", FM4.replace("fatal", "error").replace("context", "timed out\ncontext")),
            ("whole", format!("{FM4}\ntimed out\n")),
            ("cut, and another message behind it", format!("{open}\nlevel=info msg=\"timed out\"\n")),
            ("cut, and another program", format!("{open}\nE1121 02:44:00.1 1 a.go:1] \"timed out\"\n")),
            ("cut, and a journal's line", format!("{open}\nNov 21 02:44:01 h k3s[1]: \"timed out\"\n")),
            ("cut, and an empty line", format!("{open}\n\ntimed out\"\n")),
            ("never closed", format!("{open}\ntimed out\nand so on\n")),
            ("closed in the middle of something", format!("{open}\nhe said \"timed out\" to me\n")),
            ("closed before it", format!("{open}\nx\"\ntimed out\n")),
            ("too long", format!("{open}\n{}timed out\"\n", "x\n".repeat(LINES_MAX))),
            ("no message", "level=error foo\n\"timed out\"\n".to_owned()),
        ] {
            assert_eq!(rejoined(&text, "timed out"), None, "{what}");
        }
    }
}
