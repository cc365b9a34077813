//! Tests with genuine journald entries, and with entries in which a guest program impersonates another.

use super::*;

const EXIT: &str = r#"{"__CURSOR":"s=1;i=2","__REALTIME_TIMESTAMP":"1795228350123456","__MONOTONIC_TIMESTAMP":"8123456","_BOOT_ID":"b","MESSAGE":"k3s-server.service: Main process exited, code=exited, status=255/EXCEPTION","MESSAGE_ID":"98e322203f7a4ed290d09fe03c09fe15","UNIT":"k3s-server.service","_SYSTEMD_UNIT":"init.scope","_PID":"1","_UID":"0","_COMM":"systemd","PRIORITY":"5","SYSLOG_IDENTIFIER":"systemd","_TRANSPORT":"journal","EXIT_CODE":"exited","EXIT_STATUS":"255"}"#;

#[test]
fn an_entry_of_the_manager_is_about_the_unit_it_names() {
    let entry = JournalEntry::parse(EXIT.as_bytes()).unwrap();
    assert_eq!(entry.realtime_us, 1_795_228_350_123_456);
    assert_eq!(entry.monotonic_us, 8_123_456);
    assert_eq!(entry.pid, Some(1));
    assert_eq!(entry.priority, Some(5));
    assert_eq!(entry.exit_status.as_deref(), Some("255"));
    assert!(entry.process_exited("k3s-server.service"));
    assert!(!entry.process_exited("k3s-agent.service"));
    assert!(!entry.unit_failed("k3s-server.service"));
    assert_eq!(entry.cursor, "s=1;i=2");
}

#[test]
fn messages_in_all_forms_of_journalctl() {
    let with = |message: &str| {
        let line =
            format!(r#"{{"__CURSOR":"c","__REALTIME_TIMESTAMP":"1","_SYSTEMD_UNIT":"a.service","MESSAGE":{message}}}"#);
        JournalEntry::parse(line.as_bytes()).unwrap()
    };
    assert_eq!(with(r#""plain""#).message, "plain");
    assert_eq!(with("[104,105,255]").message, "hi\u{fffd}");
    assert_eq!(with(r#"["first","second"]"#).message, "first");
    assert_eq!(with("[[104,105],[1]]").message, "hi");
    let long = with("null");
    assert!(long.message.is_empty() && long.message_cut);
    let cut = with(&format!("\"{}\"", "ä".repeat(MESSAGE_MAX_BYTES)));
    assert!(cut.message_cut && cut.message.len() == MESSAGE_MAX_BYTES, "{}", cut.message.len());
    assert!(!with(&format!("\"{}\"", "x".repeat(MESSAGE_MAX_BYTES))).message_cut);
    assert_eq!(with(r#""x""#).unit.as_deref(), Some("a.service"));
    assert_eq!(with("[]").message, "");
}

#[test]
fn client_controlled_fields_are_one_short_line() {
    let line = |identifier: &str, cursor: &str| {
        let entry = serde_json::json!({
            "__CURSOR": cursor, "__REALTIME_TIMESTAMP": "1", "SYSLOG_IDENTIFIER": identifier, "MESSAGE": "x",
        });
        JournalEntry::parse(entry.to_string().as_bytes())
    };
    assert_eq!(line("a\nserver-2 k3s: forged", "c").unwrap().identifier.unwrap(), "a server-2 k3s: forged");
    let long = line(&"\u{e4}".repeat(100_000), "c").unwrap().identifier.unwrap();
    assert_eq!(long.len(), FIELD_MAX_BYTES);
    assert!(line("a", &"c".repeat(5_000)).is_err());
}

#[test]
fn malformed_lines_are_rejected() {
    for line in ["", "{", "[]", "null", r#"{"MESSAGE":"x"}"#, r#"{"__CURSOR":"c"}"#, "\u{1b}[31mred"] {
        assert!(JournalEntry::parse(line.as_bytes()).is_err(), "{line}");
    }
    assert!(JournalEntry::parse(&[0xff, 0xfe]).is_err());
}

/// An entry as journalctl prints it, with these fields.
fn entry_of(fields: serde_json::Value) -> JournalEntry {
    let mut all = serde_json::json!({ "__CURSOR": "c", "__REALTIME_TIMESTAMP": "1", "MESSAGE": "x" });
    all.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    JournalEntry::parse(all.to_string().as_bytes()).unwrap()
}

/// systemd's own entry about the exit of a process, with `vouched` for the fields that journald sets.
fn with_exit(vouched: serde_json::Value) -> JournalEntry {
    let mut fields = serde_json::json!({
        "MESSAGE_ID": message_id::UNIT_PROCESS_EXIT, "UNIT": "k3s-server.service", "SYSLOG_IDENTIFIER": "systemd",
        "SYSLOG_FACILITY": "3", "EXIT_CODE": "exited", "EXIT_STATUS": "1", "N_RESTARTS": "7",
        "MESSAGE": "k3s-server.service: Main process exited, code=exited, status=1/FAILURE",
    });
    fields.as_object_mut().unwrap().extend(vouched.as_object().unwrap().clone());
    entry_of(fields)
}

#[test]
fn an_unlogged_exit_is_detected_by_the_restart() {
    let unit = "k3s-server.service";
    let mut exits = Exits::default();
    let mut counts = |id: &str| {
        let systemds = serde_json::json!({
            "_TRANSPORT": "journal", "_PID": "1", "_UID": "0", "_COMM": "systemd", "MESSAGE_ID": id,
        });
        exits.observe(&with_exit(systemds), unit)
    };
    let (exit, restart, started) =
        (message_id::UNIT_PROCESS_EXIT, message_id::UNIT_RESTART_SCHEDULED, message_id::UNIT_STARTED);
    assert_eq!([exit, restart, started].map(&mut counts), [true, false, false], "it failed");
    assert_eq!([restart, started, restart].map(&mut counts), [true, false, true], "it ended with status 0");
    assert_eq!([exit, started, restart].map(&mut counts), [true, false, true], "it was started by hand in between");
    assert_eq!([exit, exit, restart].map(&mut counts), [true, true, false]);
}

/// The fields are those of systemd 252 on Debian 12. The forged ones are what its journald produced for
/// `logger --journald`, `logger --id=1` and root's writes to `/dev/kmsg`.
#[test]
fn only_native_messages_of_pid_1_count_as_systemd() {
    use serde_json::json;
    let systemd =
        json!({"_TRANSPORT": "journal", "_PID": "1", "_UID": "0", "_COMM": "systemd", "_SYSTEMD_UNIT": "init.scope"});
    let true_one = with_exit(systemd.clone());
    assert_eq!(true_one.origin(), &Origin::Systemd);
    assert!(true_one.process_exited("k3s-server.service"));
    let forged = [
        (
            "native",
            json!({"_TRANSPORT": "journal", "_PID": "181", "_UID": "0", "_COMM": "logger", "_SYSTEMD_UNIT": "ssh.service"}),
        ),
        ("named systemd", json!({"_TRANSPORT": "journal", "_PID": "181", "_UID": "0", "_COMM": "systemd"})),
        (
            "of the unit itself",
            json!({"_TRANSPORT": "journal", "_PID": "9", "_UID": "0", "_COMM": "k3s", "_SYSTEMD_UNIT": "k3s-server.service"}),
        ),
        (
            "syslog as PID 1",
            json!({"_TRANSPORT": "syslog", "_PID": "1", "_UID": "5", "_COMM": "systemd", "_SYSTEMD_UNIT": "init.scope"}),
        ),
        ("of a user", json!({"_TRANSPORT": "journal", "_PID": "1", "_UID": "1000", "_COMM": "systemd"})),
        ("kmsg", json!({"_TRANSPORT": "kernel", "SYSLOG_PID": "1"})),
        ("kmsg as the kernel", json!({"_TRANSPORT": "kernel", "SYSLOG_IDENTIFIER": "kernel", "SYSLOG_FACILITY": "1"})),
        ("stdout", json!({"_TRANSPORT": "stdout", "_PID": "1", "_UID": "0", "_COMM": "systemd"})),
        ("several values", json!({"_TRANSPORT": "journal", "_PID": ["1", "2"], "_UID": "0", "_COMM": "systemd"})),
        ("bytes", json!({"_TRANSPORT": "journal", "_PID": [49], "_UID": "0", "_COMM": "systemd"})),
        ("nothing vouched for", json!({})),
    ];
    for (how, vouched) in forged {
        for id in [
            message_id::UNIT_STARTED,
            message_id::UNIT_FAILED,
            message_id::UNIT_FAILURE_RESULT,
            message_id::UNIT_PROCESS_EXIT,
            message_id::UNIT_RESTART_SCHEDULED,
        ] {
            let mut vouched = vouched.clone();
            vouched["MESSAGE_ID"] = id.into();
            let entry = with_exit(vouched);
            let unit = "k3s-server.service";
            assert!(!matches!(entry.origin(), Origin::Systemd | Origin::Kernel), "{how}");
            let counts = [
                entry.unit_started(unit),
                entry.unit_failed(unit),
                entry.process_exited(unit),
                entry.restart_scheduled(unit),
            ];
            assert_eq!(counts, [false; 4], "{how}");
            assert!(
                !["systemd", "kernel"].contains(&entry.display_name().as_str()),
                "{how}: shown as {}",
                entry.display_name()
            );
        }
    }
    let kernel = entry_of(json!({"_TRANSPORT": "kernel", "SYSLOG_IDENTIFIER": "kernel", "SYSLOG_FACILITY": "0"}));
    assert_eq!((kernel.origin(), kernel.display_name().as_str()), (&Origin::Kernel, "kernel"));
}

#[test]
fn the_unit_comes_from_trusted_fields() {
    use serde_json::json;
    let liar = entry_of(json!({"_SYSTEMD_UNIT": "liar.service", "UNIT": "k3s-server.service", "_TRANSPORT": "stdout"}));
    assert_eq!((liar.unit.as_deref(), liar.origin().to_string().as_str()), (Some("liar.service"), "liar.service"));
    let nobody = entry_of(json!({"UNIT": "k3s-server.service", "_TRANSPORT": "syslog"}));
    assert_eq!((nobody.unit.as_deref(), nobody.origin()), (None, &Origin::Other));
}

#[test]
fn display_names_cannot_be_spoofed() {
    for (identifier, unit, shown) in [
        ("k3s", "k3s-server.service", "k3s"),
        ("(k3s)", "k3s-server.service", "(k3s)"),
        ("k3s", "liar.service", "liar.service"),
        ("(etcd)", "k3s-server.service", "k3s-server.service"),
        ("etcd", "etcd.service", "etcd"),
        ("systemd", "liar.service", "liar.service"),
        ("(systemd)", "liar.service", "liar.service"),
        ("/x/systemd", "liar.service", "liar.service"),
        ("kernel", "liar.service", "liar.service"),
        ("harness", "liar.service", "liar.service"),
        ("qemu-system-x86_64", "qemu.service", "unknown"),
        ("systemd[1]: k3s.service: x", "liar.service", "systemd_1___k3s.service__x"),
        ("systemd\u{a0}", "liar.service", "systemd_"),
        ("\u{1b}[2J", "liar.service", "__2J"),
        ("", "liar.service", "liar.service"),
        ("systemd-networkd", "systemd-networkd.service", "systemd-networkd"),
    ] {
        let entry = entry_of(serde_json::json!({"SYSLOG_IDENTIFIER": identifier, "_SYSTEMD_UNIT": unit}));
        assert_eq!(entry.display_name(), shown, "{identifier:?}");
    }
    let long = entry_of(serde_json::json!({"SYSLOG_IDENTIFIER": "\u{e4}".repeat(500)}));
    assert_eq!(long.display_name().chars().count(), DISPLAY_NAME_MAX_CHARS);
}

#[test]
fn a_kubelet_gives_up_by_a_klog_line_of_k3ss_own_unit() {
    const GAVE_UP: &str = "F1220 04:55:27.578067     150 csi_plugin.go:309] Failed to initialize CSINode after retrying: timed out waiting for the condition";
    let entry_from = |unit: &str, message: &str| {
        entry_of(serde_json::json!({"_SYSTEMD_UNIT": unit, "_TRANSPORT": "stdout", "MESSAGE": message}))
    };
    for unit in ["k3s-server.service", "k3s-agent.service"] {
        let entry = entry_from(unit, GAVE_UP);
        assert!(entry.is_klog_fatal() && entry.kubelet_gave_up(), "{unit}");
    }
    assert!(!entry_from("liar.service", GAVE_UP).kubelet_gave_up());
    for quoted in [GAVE_UP.replacen('F', "E", 1), format!("tail: {GAVE_UP}"), GAVE_UP[..30].to_owned(), String::new()] {
        assert!(!entry_from("k3s-server.service", &quoted).kubelet_gave_up(), "{quoted}");
    }
}
