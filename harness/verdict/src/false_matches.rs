//! Filters out false matches of a sign's pattern: echoed commands, names of tests that did not fail, and text that is
//! only quoted or waited for.

use crate::catalogue::CompiledSign;
use crate::catalogue::{EndingWord, Meaning};
use crate::line::Line;

/// Phrases before a match which show that the text is only being waited or searched for.
const AWAITED: [&[u8]; 8] =
    [b"waiting for", b"wait for", b"waited for", b"wait until", b"grep ", b"expected", b"looking for", b"until "];

/// Whether a line that matches the sign's pattern counts as that sign.
pub(crate) fn counts(sign: &CompiledSign, line: &Line<'_>) -> bool {
    let message: &[u8] = &line.message;
    if sign.sign.marked && !line.marked_error {
        return false;
    }
    let reports_pass = sign
        .sign
        .ending
        .as_ref()
        .is_some_and(|ending| matches!(ending.word, EndingWord::Passed | EndingWord::Completed));
    if !reports_pass && names_non_failing_test(message) {
        return false;
    }
    // A command may contain failure text in order to search for it. It shows what is run, not what happened.
    if sign.sign.meaning != Meaning::Neutral && (line.ignored || is_command(message)) {
        return false;
    }
    if sign.unless.as_ref().is_some_and(|unless| unless.is_match(message)) {
        return false;
    }
    if let Some(unless) = &sign.unless_thing {
        let found = sign.pattern.captures(message);
        let thing = found.as_ref().and_then(|found| found.name("thing"));
        if thing.is_some_and(|thing| unless.is_match(thing.as_bytes())) {
            return false;
        }
    }
    let is_positive = sign.sign.meaning == Meaning::Recovery || reports_pass;
    if !is_positive && sign.sign.ending.is_none() {
        return true;
    }
    !is_positive || sign.pattern.find(message).is_none_or(|found| !is_quoted(message, found.start()))
}

/// Whether the line names a test that started, passed or was skipped: `ok 1 reports OOMKilled containers`. Such a name
/// is not evidence of the failure that it mentions.
pub(crate) fn names_non_failing_test(message: &[u8]) -> bool {
    const STARTS: [&[u8]; 9] = [
        b"--- PASS: ",
        b"--- SKIP: ",
        b"=== RUN ",
        b"=== PAUSE ",
        b"=== CONT ",
        b"=== NAME ",
        b"PASS [",
        "\u{2713} ".as_bytes(),
        "\u{2714} ".as_bytes(),
    ];
    const ENDS: [&[u8]; 4] = [b" ... ok", b" ... ignored", b" PASSED", b" SKIPPED"];
    let text = message.trim_ascii();
    // pytest adds its progress: `PASSED   [ 33%]`.
    let progress = text.strip_suffix(b"%]").and_then(|head| head.iter().rposition(|&b| b == b'['));
    let own = progress.map_or(text, |bar| text[..bar].trim_ascii_end());
    // TAP: `ok 3 - the name`
    let numbered = text.strip_prefix(b"ok ").is_some_and(|rest| rest.first().is_some_and(u8::is_ascii_digit));
    numbered || STARTS.iter().any(|start| text.starts_with(start)) || ENDS.iter().any(|end| own.ends_with(end))
}

/// Whether the line is a command that a shell or CI system echoes before running it.
pub(crate) fn is_command(message: &[u8]) -> bool {
    let text = message.trim_ascii_start();
    let prompt = [&b"+ "[..], b"++ ", b"$ "].iter().any(|start| text.starts_with(start));
    // `root@srv-b:~# curl …`
    prompt
        || text.iter().take(80).position(|&b| b == b' ').is_some_and(|end| {
            text[..end].contains(&b'@') && (text[..end].ends_with(b"#") || text[..end].ends_with(b"$"))
        })
}

/// Whether the text that begins at `start` is only quoted: in back-ticks, in quotes that are not a log field's own, or after
/// words such as "waiting for".
fn is_quoted(message: &[u8], start: usize) -> bool {
    let before = &message[..start];
    if AWAITED.iter().any(|word| before.windows(word.len()).any(|w| w.eq_ignore_ascii_case(word))) {
        return true;
    }
    let (mut tick, mut single, mut escaped, mut double, mut own, mut own_escaped) =
        (false, false, false, false, false, false);
    for (at, &byte) in before.iter().enumerate() {
        let previous = at.checked_sub(1).map(|p| before[p]);
        match byte {
            b'`' => tick = !tick,
            // After a letter or digit it is an apostrophe, unless it closes a quote.
            b'\'' if single || previous.is_none_or(|p| !p.is_ascii_alphanumeric()) => single = !single,
            b'"' if previous == Some(b'\\') => {
                escaped = !escaped;
                // JSON within a message: `{\"msg\":\"…\"}`
                own_escaped = at >= 2 && matches!(before[at - 2], b':' | b'{' | b',');
            }
            b'"' => {
                double = !double;
                // `msg="…"`, `"msg":"…"`, klog's `file.go:1] "…"`
                own = !double
                    || previous.is_none_or(|p| matches!(p, b'=' | b':' | b'{' | b','))
                    || before[..at].ends_with(b"] ")
                    || before[..at].ends_with(b": ");
            }
            _ => {}
        }
    }
    tick || single || (escaped && !own_escaped) || (double && !own)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quoted(message: &str) -> bool {
        is_quoted(message.as_bytes(), message.find("k3s is up").unwrap())
    }

    #[test]
    fn quoted_or_awaited_text_is_detected() {
        for text in [
            "ERRO[0051] Failed Cluster Start: error waiting for log line `k3s is up and running` from node 'k3d-ci-server-0'",
            "timed out, never saw 'k3s is up and running'",
            r#"level=error msg="log has no \"k3s is up and running\"""#,
            "the log has no line \"k3s is up and running\" yet",
            "Waiting for k3s is up and running",
        ] {
            assert!(quoted(text), "{text}");
        }
        for text in [
            r#"time="2026-11-21T02:44:30Z" level=info msg="k3s is up and running""#,
            r#"{"level":"info","msg":"k3s is up and running"}"#,
            r#"I1121 02:44:30.1 532 x.go:1] "k3s is up and running""#,
            r#"level=info msg="{\"level\":\"info\",\"msg\":\"k3s is up and running\"}""#,
            "k3s is up and running",
            "node's log: k3s is up and running",
        ] {
            assert!(!quoted(text), "{text}");
        }
    }

    #[test]
    fn names_of_non_failing_tests_are_detected() {
        for text in [
            "ok 1 reports OOMKilled containers",
            "    --- PASS: TestTexts/no_space_left_on_device (0.00s)",
            "=== RUN   TestTexts/no_space_left_on_device",
            "tests/test_texts.py::test_leaderelection_lost PASSED                 [ 66%]",
            "test texts::panic_is_reported ... ok",
            "        PASS [   0.012s] lab texts::connection_refused",
            " \u{2713} says no route to host",
        ] {
            assert!(names_non_failing_test(text.as_bytes()), "{text}");
        }
        for text in [
            "not ok 1 reports OOMKilled containers",
            "--- FAIL: TestJoin (3.1s)",
            "ok: [server-1]",
            "tests/test_join.py::test_two FAILED [ 66%]",
            "50% [no space left on device]",
        ] {
            assert!(!names_non_failing_test(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn commands_are_distinguished_from_output() {
        for text in ["+ kubectl wait node/a", "$ k3d cluster create ci", "root@srv-b:~# curl -ks x"] {
            assert!(is_command(text.as_bytes()), "{text}");
        }
        for text in ["node/a condition met", "#1 step", "a@b wrote"] {
            assert!(!is_command(text.as_bytes()), "{text}");
        }
    }
}
