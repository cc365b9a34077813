//! Finds the lines that say what a job is doing: its step, a command, or a test.

use crate::dialect::text_wrapper::github_columns;
use crate::false_matches;

/// Maximum length of a stored step name or command, in characters.
const STEP_CHARS_MAX: usize = 160;

/// The step that begins with this line.
pub(crate) fn step(raw: &[u8]) -> Option<String> {
    const MARKS: [&[u8]; 6] =
        [b"##[group]Run ", b"##[section]Starting: ", b"\x1b[32;1m$ ", b"TASK [", b"[Pipeline] { (", b"~~~ "];
    let raw = github_columns(raw).unwrap_or(raw);
    let head = &raw[..raw.len().min(1024)];
    let (mark, at) = MARKS.iter().find_map(|mark| Some((mark, head.windows(mark.len()).position(|w| w == *mark)?)))?;
    // Only a timestamp may precede the marker.
    let before = crate::dialect::ansi::strip(&head[..at]);
    let first =
        before.iter().all(|b| b.is_ascii_digit() || b"TZ:.-+ \r[]OEm;K\x1b".contains(b) || b.is_ascii_uppercase());
    if !first && *mark != b"\x1b[32;1m$ " {
        return None;
    }
    let rest = String::from_utf8_lossy(&crate::dialect::ansi::strip(&raw[at + mark.len()..])).into_owned();
    let end = if mark.ends_with(b"[") { rest.find(']').unwrap_or(rest.len()) } else { rest.len() };
    let name: String = rest[..end].trim().chars().filter(|c| !c.is_control()).take(STEP_CHARS_MAX).collect();
    (!name.is_empty()).then_some(name)
}

/// The command that a line echoes.
pub(super) fn command(message: &[u8], text: &str) -> Option<String> {
    let command = text.trim_start_matches(['+', '$', ' ']).trim_end();
    false_matches::is_command(message).then(|| command.chars().take(STEP_CHARS_MAX).collect())
}

/// The test that a line is about.
pub(super) fn running(text: &str) -> Option<String> {
    const MARKS: [&str; 7] = ["=== RUN   ", "--- FAIL: ", "Running test: ", "FAILED ", "Test: ", "subtest: ", "test "];
    let text = text.trim_start();
    if let Some(at) = text.find(" name=\"").filter(|_| text.starts_with("<testcase ")) {
        let name = text[at + 7..].split('"').next().unwrap_or_default();
        return (!name.is_empty()).then(|| name.chars().take(STEP_CHARS_MAX).collect());
    }
    let mark = MARKS.iter().find(|mark| text.starts_with(**mark))?;
    let rest = text[mark.len()..].trim();
    let name = rest.split([' ', '\t']).next().unwrap_or(rest);
    let fails = match *mark {
        "test " => rest.ends_with("FAILED"),
        "FAILED " => name.contains("::"),
        _ => true,
    };
    (fails && !name.is_empty()).then(|| name.chars().take(STEP_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_markers_are_distinguished_from_mentions() {
        for (line, want) in [
            ("2026-11-21T02:40:00.0000003Z ##[group]Run ./a b", Some("./a b")),
            ("\x1b[32;1m$ vagrant up\x1b[0;m", Some("vagrant up")),
            ("2026-11-21T02:40:00.000000Z 01O TASK [k3s_server : Verify] ***", Some("k3s_server : Verify")),
            ("build\tRun ./a b\t2026-11-21T02:40:00.0000003Z ##[group]Run ./a b", Some("./a b")),
            ("see ##[group]Run x", None),
        ] {
            assert_eq!(step(line.as_bytes()).as_deref(), want, "{line}");
        }
    }
}
