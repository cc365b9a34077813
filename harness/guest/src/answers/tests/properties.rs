//! Property tests: no input makes a parser panic, and errors are short and free of control characters.

use proptest::prelude::*;

use crate::answers::journal::{JournalEntry, Origin};
use crate::answers::output::{GuestOutput, quoted};
use crate::answers::refused::Refused;
use crate::answers::{clock, network, path, sanitize, units};

/// Random bytes, and lines of words that the parsers know, in random order.
fn hostile() -> impl Strategy<Value = Vec<u8>> {
    let words = [
        "hostname",
        "seed",
        "image",
        "addr",
        "bond",
        "missing",
        "active on",
        "eth1",
        "10.0.0.1/24",
        "ActiveState=",
        "active",
        "Result=",
        "success",
        "was-running",
        "killed",
        "removed",
        "/a",
        "left",
        "alive",
        "done",
        "12.34",
        "1795228350.123456",
        "regular file",
        "644",
        "directory",
        "\u{1b}[2J",
        "\u{202e}",
        "\u{9b}",
        "ä",
        "\0",
        "$(reboot)",
        "-",
        "",
        "\n",
        "\r\n",
    ];
    let word = proptest::sample::select(words.to_vec()).prop_map(|word| word.as_bytes().to_vec());
    let piece = prop_oneof![4 => word, 1 => proptest::collection::vec(any::<u8>(), 0..12)];
    let line = proptest::collection::vec((piece, prop_oneof![Just(b' '), Just(b'\n'), Just(b'=')]), 0..24);
    let lines = line.prop_map(|pieces| {
        let joined = pieces.into_iter().flat_map(|(mut piece, end)| {
            piece.push(end);
            piece
        });
        joined.collect()
    });
    prop_oneof![lines, proptest::collection::vec(any::<u8>(), 0..300)]
}

fn check(refused: Result<(), Refused>) -> Result<(), TestCaseError> {
    if let Err(refused) = refused {
        check_message(&refused.to_string())?;
    }
    Ok(())
}

/// Fails if a message is longer than a quote plus its surrounding text, or contains terminal control characters.
fn check_message(text: &str) -> Result<(), TestCaseError> {
    prop_assert!(text.chars().count() <= 400, "{}", text.chars().count());
    prop_assert!(!text.chars().any(|c| c.is_control() || c == '\u{202e}'), "{text:?}");
    Ok(())
}

proptest! {
    #[test]
    fn answers_of_commands(bytes in hostile()) {
        let guest_output = GuestOutput::from(bytes.clone());
        check(network::Answer::read(&guest_output, &["eth1".to_owned()]).map(drop))?;
        check(units::UnitState::read(&guest_output).map(drop))?;
        check(units::UnitStart::read(&guest_output).map(drop))?;
        check(units::start_as_recorded(&guest_output).map(drop))?;
        check(crate::answers::containers::Containers::read(&guest_output).map(drop))?;
        drop(crate::answers::readiness_probes::read(&bytes));
        check(sanitize::Cleaned::read(&guest_output, &["k3s.service"], &["/a"]).map(drop))?;
        check(crate::answers::machine::Inspection::read(&[&bytes[..], b"\0"].concat().into()).map(drop))?;
        check(crate::answers::machine::Progress::read(&guest_output, 3).map(drop))?;
        check(clock::reading(&bytes).map(drop))?;
        check(crate::answers::probe::ProbeLine::read(&bytes).map(drop))?;
        check(clock::uptime(&guest_output).map(drop))?;
        check(path::kind(&guest_output).map(drop))?;
        check_message(&quoted(&String::from_utf8_lossy(&bytes)))?;
        prop_assert!(!guest_output.tail(100).chars().any(|c| c.is_control() && c != '\n' && c != '\t'));
    }

    #[test]
    fn lines_of_journalctl(bytes in hostile(), message in any::<String>(), name in any::<String>()) {
        let _ = JournalEntry::parse(&bytes);
        let _ = JournalEntry::of_cut_line(&bytes);
        let fields = serde_json::json!({
            "__CURSOR": "c", "__REALTIME_TIMESTAMP": "1", "MESSAGE": message, "SYSLOG_IDENTIFIER": name,
            "_SYSTEMD_UNIT": name, "_TRANSPORT": name, "_PID": name, "UNIT": "k3s-server.service", "MESSAGE_ID": name,
        });
        let entry = JournalEntry::parse(fields.to_string().as_bytes()).unwrap();
        prop_assert!(!matches!(entry.origin(), Origin::Systemd | Origin::Kernel));
        let who = entry.display_name();
        check_message(&who)?;
        prop_assert!(!who.is_empty() && !who.contains([' ', '[', ':']), "{who:?}");
    }
}
