use super::*;

fn show(raw: &str) -> String {
    let line = LineReader::with_year(2026).read(raw.as_bytes());
    format!(
        "{} {}/{}[{}] {} {}",
        line.at.map_or("-".to_owned(), |t| t.to_string()),
        line.node.as_deref().unwrap_or("-"),
        line.unit.as_deref().unwrap_or("-"),
        line.pid.map_or("-".to_owned(), |p| p.to_string()),
        line.kind,
        line.text()
    )
}

#[test]
fn one_line_in_every_wrapper() {
    let f = "F1121 02:44:00.872970       1 server.go:205] leaderelection lost";
    let t = "2026-11-21T02:44:00";
    let cases = [
        (f.to_owned(), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("Nov 21 02:44:00 server-1 k3s[532]: {f}"), format!("{t}Z server-1/k3s[532] klog {f}")),
        (format!("Nov 21 02:44:00.872990 server-1 k3s[532]: {f}"), format!("{t}.87299Z server-1/k3s[532] klog {f}")),
        (format!("11月 21 02:44:00 server-1 k3s[532]: {f}"), format!("{t}Z server-1/k3s[532] klog {f}")),
        (format!("1795229040.872990 server-1 k3s[532]: {f}"), format!("{t}.87299Z server-1/k3s[532] klog {f}")),
        (format!("k3s.log:{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("./k3s.log:17:{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("/tmp/k3s:17:3:{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (
            format!("run/server-2/journal.log:17:Nov 21 02:44:00 debian k3s[532]: {f}"),
            format!("{t}Z server-2/k3s[532] klog {f}"),
        ),
        (
            format!("a.log:17:1795229040.872990 server-1 k3s[532]: {f}"),
            format!("{t}.87299Z server-1/k3s[532] klog {f}"),
        ),
        (format!("{t}Z a.log:17:{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("server-1 k3s[532]: {f}"), format!("{t}.87297Z server-1/k3s[532] klog {f}")),
        (format!("Nov 21 02:44:00 k3s[532]: {f}"), format!("{t}Z -/k3s[532] klog {f}")),
        (format!("Sat 2026-11-21 02:44:00 UTC server-1 k3s[532]: {f}"), format!("{t}Z server-1/k3s[532] klog {f}")),
        (format!("<30>1 {t}.5Z server-1 k3s 532 - - {f}"), format!("{t}.5Z server-1/k3s[532] klog {f}")),
        (format!("<30>1 {t}Z - k3s - x [a b=\"c d\"] {f}"), format!("{t}Z -/k3s[-] klog {f}")),
        (format!("{t}.123456Z 01E {f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("{t}.123456Z 0aO+{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("section_start:1795229040:job\r\x1b[0K{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("[{t}.123Z] {f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("[pod/etcd-0/etcd] {t}.5Z {f}"), format!("{t}.87297Z etcd-0/-[-] klog {f}")),
        (format!("{t}.1234567Z ##[error]{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("::error file=a.c,line=1::{f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("2026-11-21T02:44:00+0000 server-1 k3s[532]: {f}"), format!("{t}Z server-1/k3s[532] klog {f}")),
        (format!("2026-11-21T02:44:00.8729701Z {f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("2026-11-21T02:44:00.8Z stderr F {f}"), format!("{t}.8Z -/-[-] klog {f}")),
        (format!("build\tRun tests\t2026-11-21T02:44:00.8Z {f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (format!("k3s-1  | {f}"), format!("{t}.87297Z k3s-1/-[-] klog {f}")),
        (format!("k3s-agent-x7k2p k3s {f}"), format!("{t}.87297Z k3s-agent-x7k2p/-[-] klog {f}")),
        (format!("k3s-agent-x7k2p k3s {t}.5Z {f}"), format!("{t}.87297Z k3s-agent-x7k2p/-[-] klog {f}")),
        (format!("1795229040500\t{t}.500Z\t{f}"), format!("{t}.5Z -/-[-] klog {f}")),
        (format!("#19 0.210 {f}"), format!("{t}.87297Z -/-[-] klog {f}")),
        (
            format!("vm-test-run-k3s> agent # [   59.380000] k3s[632]: {f}"),
            format!("1970-01-01T00:00:59.38Z agent/k3s[632] klog {f}"),
        ),
        (
            format!("\u{1b}[31magent# [   59.38] k3s[632]: {f}\u{1b}[0m"),
            format!("1970-01-01T00:00:59.38Z agent/k3s[632] klog {f}"),
        ),
        (
            format!(r#"{{"log":"{f}\n","stream":"stderr","time":"2026-11-21T02:44:00.5Z"}}"#),
            format!("{t}.5Z -/-[-] klog {f}"),
        ),
        (
            format!(r#"{{"MESSAGE":"{f}","_HOSTNAME":"server-1","SYSLOG_IDENTIFIER":"k3s","_PID":"532"}}"#),
            format!("{t}.87297Z server-1/k3s[532] klog {f}"),
        ),
    ];
    for (raw, want) in cases {
        assert_eq!(show(&raw), want, "{raw}");
    }
}

#[test]
fn year_advances_at_new_year() {
    let mut reader = LineReader::new();
    let mut at = |line: &str| reader.read(line.as_bytes()).at.unwrap().to_string();
    assert_eq!(
        at(r#"Dec 28 10:00:05 n1 k3s[500]: time="2025-12-28T10:00:05Z" level=info msg="k3s is up""#),
        "2025-12-28T10:00:05Z"
    );
    assert_eq!(
        at(r#"Jan 02 02:44:00 n1 k3s[500]: time="2026-01-02T02:44:00Z" level=fatal msg="no""#),
        "2026-01-02T02:44:00Z"
    );
    assert_eq!(at("Jan 02 02:44:01 n1 systemd[1]: Stopped k3s."), "2026-01-02T02:44:01Z");
}

#[test]
fn journal_offset_is_inferred_from_program_timestamps() {
    let mut reader = LineReader::new();
    let line = r#"Sat 2026-11-21 03:44:00 CET server-1 k3s[532]: time="2026-11-21T02:44:00Z" level=info msg="a""#;
    assert_eq!(reader.read(line.as_bytes()).at.unwrap().to_string(), "2026-11-21T02:44:00Z");
}

/// `journalctl -o with-unit` names the unit in place of the program.
#[test]
fn systemd_is_known_by_its_unit() {
    let line =
        "Sat 2026-11-21 02:44:00 UTC n init.scope[1]: k3s.service: Main process exited, code=exited, status=1/FAILURE";
    assert_eq!(LineReader::new().read(line.as_bytes()).kind, SourceKind::Systemd);
    let line = "Sat 2026-11-21 02:44:00 UTC n k3s.service[500]: hello";
    assert_eq!(LineReader::new().read(line.as_bytes()).kind, SourceKind::K3s);
}

#[test]
fn messages_are_not_taken_for_wrappers() {
    for raw in [
        "panic: bootstrap data already found and encrypted with different token",
        "2026-11-21 02:10:46.665 W | raft: x",
        "curl: (7) Failed to connect to 192.168.1.1 port 6443",
        "k3s-server.service: Main process exited, code=exited, status=1/FAILURE",
        "qemu-system-x86_64: warning: Number of SMP cpus requested (4) exceeds the recommended cpus supported by KVM (2)",
        "[<0>] p9_client_rpc+0x12e/0x510",
        "server.go:205] leaderelection lost",
        "main.go:12: panic: x",
        "10.0.0.1:6443: connect: connection refused",
        "/bin/sh: 1: k3s: Exec format error",
        "./ci/test.sh: line 3: /usr/local/bin/k3s: Exec format error",
        "ci/test.sh:12:echo 'failed to get CA certs: context deadline exceeded'",
        "src/server.rs:7:    \"bootstrap data already found and encrypted with different token\"",
        "https://192.168.200.1:6443/cacerts\": context deadline exceeded",
        "1795229040.872990 is no time of a journal",
        "smoke-test failed curl: (7) Failed to connect to 192.168.1.1 port 6443",
        "apt-get install curl | tee log",
    ] {
        assert_eq!(LineReader::new().read(raw.as_bytes()).text(), raw);
    }
    let endless = "a.b:".repeat(100_000);
    assert_eq!(LineReader::new().read(endless.as_bytes()).text(), endless);
    let ci = LineReader::new().read(b"2026-11-21T02:44:00.1Z panic: bootstrap data").text().into_owned();
    assert_eq!(ci, "panic: bootstrap data");
    let kernel = LineReader::new()
        .read(b"Nov 21 02:44:00 h kernel: [  363.1] INFO: task sync:1 blocked for more than 120 seconds.")
        .into_kind();
    assert_eq!(kernel, SourceKind::Kernel);
}

impl Line<'_> {
    fn into_kind(self) -> SourceKind {
        self.kind
    }
}

#[test]
fn own_timestamp_overrides_ci_timestamp_and_uses_its_zone() {
    let at = |reader: &mut LineReader, line: &str| reader.read(line.as_bytes()).at.unwrap().to_string();
    let mut reader = LineReader::new();
    // A CI printed at 04:00 what a journal in Berlin's time zone had logged at 02:00 UTC.
    let journal =
        "2026-11-21T04:00:00.0Z Nov 21 03:00:07 n1 k3s[1]: time=\"2026-11-21T02:00:07Z\" level=info msg=\"x\"";
    assert_eq!(at(&mut reader, journal), "2026-11-21T02:00:07Z");
    assert_eq!(at(&mut reader, "2026-11-21T04:00:01.0Z Nov 21 03:00:09 n1 systemd[1]: x"), "2026-11-21T02:00:09Z");
    assert_eq!(at(&mut reader, "2026-11-21T04:00:01.0Z E1121 03:00:10.5 1 a.go:1] x"), "2026-11-21T02:00:10.5Z");
    assert_eq!(at(&mut reader, "2026-11-21T04:00:02.0Z no time of its own"), "2026-11-21T04:00:02Z");
    let mut late = LineReader::new();
    let _ = late.read(b"Nov 21 03:20:00 n1 k3s[1]: time=\"2026-11-21T02:00:07Z\" level=info msg=\"x\"");
    assert_eq!(late.zone_s, None, "a line that was held back tells no zone");
}

#[test]
fn newest_first_order_is_detected_from_timestamps() {
    let lines =
        |seconds: &[i64]| -> String { seconds.iter().map(|s| format!("Nov 21 02:00:{s:02} n1 k3s[1]: x\n")).collect() };
    let newest_first = |seconds: &[i64]| LineReader::new().is_newest_first(lines(seconds).as_bytes());
    assert!(newest_first(&[40, 33, 33, 20, 11, 2]));
    assert!(!newest_first(&[2, 11, 20, 33, 33, 40]));
    assert!(!newest_first(&[2, 11, 40, 1, 12, 41, 1, 13, 50, 2, 12]), "several journals, one after the other");
    assert!(!newest_first(&[5, 4]));
}

#[test]
fn a_year_once_seen_is_kept() {
    let mut reader = LineReader::new();
    let _ = reader.read(b"time=\"2024-02-02T08:45:29Z\" level=info msg=\"x\"");
    let line = reader.read(b"Feb 02 08:45:30 host k3s[1]: x");
    assert_eq!(line.at.unwrap().to_string(), "2024-02-02T08:45:30Z");
    let both = LineReader::new().read(b"Feb 02 08:45:31 host k3s[1]: time=\"2024-02-02T08:45:29Z\" level=info").at;
    assert_eq!(both.unwrap().to_string(), "2024-02-02T08:45:31Z");
    let mut early = LineReader::new();
    early.find_year(
        b"Feb 02 08:45:29 host systemd[1]: x\nFeb 02 08:45:30 host k3s[1]: time=\"2024-02-02T08:45:29Z\" level=info\n",
    );
    assert_eq!(early.read(b"Feb 02 08:45:29 host systemd[1]: x").at.unwrap().to_string(), "2024-02-02T08:45:29Z");
}

#[test]
fn any_bytes_are_read_without_a_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut next = || random.u64(..);
    let seeds: [&[u8]; 8] = [
        b"Nov 21 02:44:00 server-1 k3s[532]: time=\"2026-11-21T02:44:00Z\" level=fatal msg=\"x\"",
        b"{\"MESSAGE\":[1,2,3],\"_PID\":\"7\"}",
        b"{\"log\":\"\\u00",
        b"agent # [   59.380000] k3s[632]: F1121 02:44:00.872970 1 a.go:1] x",
        b"2026-11-21T02:44:00.1Z stderr P \x1b[31m",
        b"#19 0.210 exec /bin/sh: exec format error",
        b"raft2026/11/21 02:10:47 INFO: x",
        b"[Fri Aug  2 20:05:01 2019] INFO: task",
    ];
    let mut reader = LineReader::new();
    for _ in 0..20_000 {
        let mut bytes = seeds[usize::try_from(next() % 8).unwrap()].to_vec();
        for _ in 0..next() % 6 {
            let at = usize::try_from(next()).unwrap_or(0) % bytes.len().max(1);
            match next() % 3 {
                0 => bytes[at] = (next() & 0xff) as u8,
                1 => bytes.truncate(at.max(1)),
                _ => bytes.insert(at, (next() & 0xff) as u8),
            }
        }
        let line = reader.read(&bytes);
        assert!(line.message.len() <= bytes.len() * 2);
    }
}
