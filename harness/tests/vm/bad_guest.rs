//! Guests that misbehave: the run ends at once if it cannot succeed, says why, and shows none of their control characters.

use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, Instant};

use crate::lab::{Bench, ONE_SERVER, Started, is_within};

/// The longest time from what a guest does to the end of the run.
const SOON: Duration = Duration::from_secs(20);

/// A short settle period.
const SHORT_SETTLE: &str = "settle_ms: 3000\n";
/// A settle period that outlasts a test.
const LONG_SETTLE: &str = "settle_ms: 120000\n";
/// Keeps a run in its settle phase until [`let_settle`] is called, by making etcd's health check unavailable.
const HELD_SETTLE: &str =
    "settle_ms: 3000\nbefore_k3s: [{run: iptables -I INPUT -p tcp --dport 2381 -j REJECT --reject-with tcp-reset}]\n";

fn let_settle(bench: &Bench) {
    let let_go = bench.exec("iptables -D INPUT 1");
    assert!(let_go.status.success(), "{let_go:?}");
}

/// Starts a run, and executes `command` in the guest while k3s starts. Returns the exit code, the time until the run
/// ended, and the verdict.
fn exec_during_run(bench: &Bench, command: &str) -> (Option<i32>, Duration, String) {
    let mut run = bench.start_one_server(LONG_SETTLE);
    run.wait_for_phase("primary");
    let began = Instant::now();
    // The result may be lost with the guest, so it is not checked.
    let output = bench.exec(command);
    println!("{command}: {output:?}");
    let (code, _) = run.finish();
    let elapsed = began.elapsed();
    bench.assert_clean();
    (code, elapsed, bench.verdict().to_string())
}

#[test]
fn a_guest_that_panics_is_seen_by_qmp_and_ends_the_run() {
    let bench = Bench::booted();
    let (code, elapsed, verdict) = exec_during_run(&bench, "echo c > /proc/sysrq-trigger");
    assert_eq!(code, Some(1), "{verdict}");
    // The console or pvpanic reports it, whichever is read first. The other one is in the events.
    assert!(verdict.contains("the guest's kernel panicked"), "{verdict}");
    assert!(verdict.contains("Kernel panic - not syncing: sysrq triggered crash"), "{verdict}");
    let events = std::fs::read_to_string(bench.newest_run().join("events.ndjson")).unwrap();
    assert!(events.contains("GUEST_PANICKED"), "pvpanic did not tell: {events}");
    assert!(verdict.contains("its vCPUs are stopped (guest-panicked)"), "collect asked a stopped guest: {verdict}");
    assert!(is_within(elapsed, SOON), "{elapsed:?}");
}

#[test]
fn a_guest_that_reboots_by_itself_ends_the_run() {
    let bench = Bench::booted();
    let (code, elapsed, verdict) = exec_during_run(&bench, "reboot -f");
    assert_eq!(code, Some(1), "{verdict}");
    assert!(verdict.contains("server-1: the guest reset itself (RESET)"), "{verdict}");
    assert!(verdict.contains("its guest has reset itself and is rebooting"), "collect waited for it: {verdict}");
    assert!(is_within(elapsed, SOON), "{elapsed:?}");
}

/// The guest reserves the space and does not write to it, so the host's disk does not fill up. What it leaves is enough for
/// k3s's certificates, but not for etcd's log.
#[test]
fn a_guest_that_fills_its_disk_is_named() {
    let bench = Bench::booted();
    let fill = "fallocate -l 10M /spare; for s in 1G 100M 10M 1M; do while fallocate -l $s /var/lib/f$i; do i=x$i; done; done; \
                rm /spare";
    let (code, _) = bench.start_one_server(&format!("{LONG_SETTLE}before_k3s: [{{run: '{fill}'}}]\n")).finish();
    bench.assert_clean();
    let verdict = bench.verdict().to_string();
    // k3s has failed, but on a disk that was too small for it: the environment is to blame.
    assert_eq!(code, Some(3), "{verdict}");
    assert_eq!(bench.verdict()["verdict"]["look_alike"]["id"], "DISK-FULL", "{verdict}");
    assert!(verdict.contains("o space left on device"), "{verdict}");
}

#[test]
fn a_corrupt_seed_is_reported_by_the_guests_first_program() {
    let spoiled = (0..3).any(|_| with_a_spoiled_seed());
    assert!(spoiled, "each guest had read its seed before it was spoiled");
}

/// Overwrites the seed of a VM while its firmware still runs. Returns `false` if this test was too slow for that, and the run passed.
fn with_a_spoiled_seed() -> bool {
    let bench = Bench::new();
    let mut run = bench.start_one_server(SHORT_SETTLE);
    run.wait_for_phase("boot");
    let labs = std::fs::read_dir(bench.path().join("state/labs")).unwrap();
    let lab = labs.map(|entry| entry.unwrap().path()).next().unwrap();
    let seed = lab.join("server-1.seed");
    let bytes = std::fs::metadata(&seed).unwrap().len();
    let garbage: Vec<u8> = (0..bytes).map(|n| (n * 7 % 251) as u8).collect();
    std::fs::write(&seed, garbage).unwrap();
    let began = Instant::now();
    let (code, _) = run.finish();
    let elapsed = began.elapsed();
    bench.assert_clean();
    let verdict = bench.verdict();
    if code == Some(0) {
        return false;
    }
    assert_eq!(verdict["verdict"]["look_alike"]["id"], "SEED-FAILED", "{verdict:#}");
    assert!(verdict["failure"].to_string().contains("FAILED the seed does not unpack"), "{verdict:#}");
    assert_eq!(code, Some(4), "a seed is the harness's work: {verdict:#}");
    assert!(is_within(elapsed, SOON), "{elapsed:?}");
    true
}

/// A kernel whose first instruction is a jump to itself, behind the header that QEMU looks for (Linux, `Documentation/arch/x86/boot.rst`).
fn hanging_kernel() -> Vec<u8> {
    let mut kernel = vec![0_u8; 0x2000];
    kernel[0x1f1] = 4;
    kernel[0x1fe..0x206].copy_from_slice(b"\x55\xaa\xeb\x3eHdrS");
    kernel[0x206..0x208].copy_from_slice(&0x0200_u16.to_le_bytes());
    kernel[0x211] = 1;
    kernel[0x214..0x218].copy_from_slice(&0x0010_0000_u32.to_le_bytes());
    kernel[0x240..0x242].copy_from_slice(b"\xeb\xfe");
    kernel
}

#[test]
fn a_kernel_that_hangs_before_any_output_is_reported_early() {
    // If the harness runs as root, QEMU runs as another user, who has to be able to read these files.
    let all = std::fs::Permissions::from_mode(0o755);
    let folder = tempfile::Builder::new().permissions(all.clone()).tempdir().unwrap();
    let (programs, kernel) = (folder.path().join("bin"), folder.path().join("lib/kernel"));
    std::fs::create_dir_all(kernel.parent().unwrap()).unwrap();
    std::fs::write(&kernel, hanging_kernel()).unwrap();
    std::fs::create_dir(&programs).unwrap();
    let qemu = programs.join("qemu-system-x86_64");
    // A wrapper that starts the same QEMU with another kernel.
    let script = format!(
        "#!/bin/sh\nfor arg; do shift; [ \"$last\" != -kernel ] || arg={}; set -- \"$@\" \"$arg\"; last=$arg; done\n\
         exec {} \"$@\"\n",
        kernel.display(),
        which::which("qemu-system-x86_64").unwrap().display()
    );
    std::fs::write(&qemu, script).unwrap();
    std::fs::set_permissions(&qemu, all).unwrap();

    let bench = Bench::with_programs(&programs);
    bench.write("calm.yaml", &format!("{ONE_SERVER}{SHORT_SETTLE}"));
    let run = bench.run("./calm.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(3);
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["verdict"]["look_alike"]["id"], "GUEST-HUNG-EARLY", "{verdict:#}");
    assert_eq!((&verdict["failure"]["phase"], &verdict["failure"]["timed_out"]), (&"boot".into(), &false.into()));
    let why = verdict["failure"]["chain"].to_string();
    assert!(why.contains("vCPU 0 running at 0x") && why.contains("CPU model "), "{why}");
}

#[test]
fn a_leg_without_a_carrier_is_named_with_its_node() {
    let bench = Bench::new();
    bench.write(
        "leg.yaml",
        "name: leg\ndescription: a dead leg\nprofile: bonding-vlans\ndebian_defaults: false\nexpect: {outcome: failure, phase: network}\nnodes:\n\
         \x20 - {name: server-1, role: server, vcpus: 1, unplugged: [eth2]}\n",
    );
    let run = bench.run("./leg.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(0);
    let failure = run.json("verdict.json")["failure"].clone();
    assert_eq!((&failure["phase"], &failure["node"]), (&"network".into(), &"server-1".into()), "{failure:#}");
    let chain = failure["chain"].to_string();
    assert!(chain.contains("bond member eth2 of bond0 has no carrier"), "{chain}");
    assert!(!chain.contains("eth1") && !chain.contains("bond0.200"), "what is good is blamed, too: {chain}");
}

/// The guest prints control characters and random bytes everywhere it can, and ends sshd under the run's connection. The run
/// passes, and none of this reaches a terminal or a readable record unescaped.
#[test]
fn a_guest_that_prints_garbage_and_kills_sshd_is_tolerated() {
    let bench = Bench::booted();
    bench.write("calm.yaml", &format!("{ONE_SERVER}{HELD_SETTLE}"));
    let mut run =
        Started::new(bench.harness(&["run", "./calm.yaml", "--k3s", "standin", "--format", "json", "--keep"]));
    run.wait_for_phase("settle");
    let lies = r"printf '\033]0;owned\007\033[2J\302\2332K\000\377\376 lie\r\n' > /tmp/lie; \
        cat /tmp/lie > /dev/ttyS0; (cat /tmp/lie; head -c 3000000 /dev/zero | tr '\0' y; echo; cat /tmp/lie) > /dev/kmsg 2>/dev/null; \
        head -c 3000000 /dev/zero | tr '\0' y | logger -t liar; cat /tmp/lie | logger -t liar; logger -t liar < /dev/urandom & \
        sleep 1; kill $!; head -c 200000 /dev/urandom > /dev/ttyS0; echo; cat /tmp/lie; cat /tmp/lie >&2; \
        systemctl restart ssh.service; pkill -f 'sshd: root'; sleep 30";
    let exec = bench.exec(lies);
    // `harness exec` has lost its connection, too, because sshd's sessions were killed.
    assert_eq!(exec.status.code(), Some(255), "{exec:?}");
    assert!(exec.stdout.windows(4).any(|bytes| bytes == b"\x1b[2J"), "a pipe gets every byte: {exec:?}");
    let stderr = String::from_utf8_lossy(&exec.stderr);
    assert!(stderr.contains("ssh connection lost while running"), "{stderr}");
    let_settle(&bench);
    run.wait_for("the end of the run", |event| event["run-finished"].is_object());
    shown_on_a_terminal(&bench);
    let (code, events) = run.finish();
    assert_eq!(code, Some(0), "{events:#?}");
    assert!(bench.harness(&["stop"]).output().unwrap().status.success());
    bench.assert_clean();
    let records = bench.newest_run();
    for file in ["events.ndjson", "verdict.json", "nodes/server-1/journal.log"] {
        let text = String::from_utf8(std::fs::read(records.join(file)).unwrap()).unwrap();
        let raw = text.chars().find(|c| c.is_control() && !matches!(c, '\n' | '\t'));
        assert_eq!(raw, None, "{file}");
    }
    let connections = std::fs::read_to_string(records.join("nodes/server-1/ssh.log")).unwrap();
    assert!(connections.contains("lost"), "the run's own connection was not lost: {connections}");
    let journal = std::fs::read_to_string(records.join("nodes/server-1/journal.log")).unwrap();
    assert!(journal.contains("liar"), "the journal was lost with sshd");
}

/// Root in the guest forges systemd's messages about k3s starting, exiting, failing and restarting, thousands of times,
/// by journald's native protocol and all other routes. None is accepted as coming from systemd.
#[test]
fn forged_messages_of_systemd_change_nothing() {
    let bench = Bench::booted();
    let mut run = bench.start_one_server(HELD_SETTLE);
    run.wait_for_phase("settle");
    let forge = r#"forged() { printf 'MESSAGE_ID=%s\nMESSAGE=k3s-server.service: %s\nUNIT=k3s-server.service\nSYSLOG_IDENTIFIER=systemd\nSYSLOG_FACILITY=3\nEXIT_CODE=exited\nEXIT_STATUS=1\nN_RESTARTS=9\n_PID=1\n_UID=0\n_COMM=systemd\n_SYSTEMD_UNIT=init.scope\n' "$1" "$2"; }
        exited() { forged 98e322203f7a4ed290d09fe03c09fe15 'Main process exited, code=exited, status=1/FAILURE'; }
        restart() { forged 5eb03494b6584870a536b337290809b3 'Scheduled restart job, restart counter is at 9.'; }
        exited | logger --journald && restart | logger --journald || exit 1
        forged 39f53479d3a045ac8e11786248231fbf 'Started.' | logger --journald || exit 1
        forged be02cf6855d2428ba40df7e9d022f03d "Failed with result 'timeout'." | logger --journald || exit 1
        forged d9b373ed55a64feb8242e02dbe79a49c "Failed with result 'start-limit-hit'." | logger --journald || exit 1
        logger --id=1 -t systemd 'k3s-server.service: Scheduled restart job, restart counter is at 9.' || exit 1
        echo '<28>systemd[1]: k3s-server.service: Scheduled restart job, restart counter is at 9.' > /dev/kmsg || exit 1
        export EXITED="$(exited)" RESTART="$(restart)"
        exec perl -MSocket -e 'socket(S, AF_UNIX, SOCK_DGRAM, 0) or die; connect(S, sockaddr_un("/run/systemd/journal/socket")) or die;
            for (1..1500) { send(S, "$ENV{EXITED}\n", 0) or die; send(S, "$ENV{RESTART}\n", 0) or die }'"#;
    let forged = bench.exec(forge);
    assert!(forged.status.success(), "nothing was forged: {forged:?}");
    let_settle(&bench);
    let (code, events) = run.finish();
    assert_eq!(code, Some(0), "{events:#?}");
    bench.assert_clean();
    let restarted: Vec<_> = events.iter().filter(|event| event["event"]["unit-restarted"].is_object()).collect();
    assert_eq!(restarted, Vec::<&serde_json::Value>::new());
    let verdict = bench.verdict();
    assert_eq!(verdict["restarts"], serde_json::json!([]), "{verdict:#}");
    assert_eq!(verdict["context"]["restarts"], serde_json::json!([]), "{verdict:#}");
    let journal = std::fs::read_to_string(bench.newest_run().join("nodes/server-1/journal.log")).unwrap();
    let forged: Vec<_> = journal.lines().filter(|line| line.contains("Scheduled restart job")).collect();
    assert!(forged.len() > 1_000, "only {} of them have come into the journal", forged.len());
    let as_systemd = forged.iter().find(|line| line.contains(" systemd[1]: ") || line.contains(" systemd: "));
    assert_eq!(as_systemd, None);
}

/// Asserts that commands escape control characters on a terminal, which script(1) gives them.
fn shown_on_a_terminal(bench: &Bench) {
    for (command, shown) in
        [("console server-1", r"\x1b]0;owned\x07\x1b[2J"), ("exec server-1 -- 'cat /tmp/lie'", r"\x1b]0;owned")]
    {
        let line = format!("{} {command}", env!("CARGO_BIN_EXE_harness"));
        let harness = bench.harness(&[]);
        let mut script = std::process::Command::new("script");
        script.args(["-qec", &line, "/dev/null"]).current_dir(bench.path()).stdin(std::process::Stdio::null());
        for (name, value) in harness.get_envs() {
            script.env(name, value.unwrap());
        }
        let output = script.output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{command}: {text}");
        assert!(text.contains(shown), "{command}: {text}");
        let raw = text.chars().find(|c| c.is_control() && !matches!(c, '\r' | '\n' | '\t'));
        assert_eq!(raw, None, "{command}");
    }
}

/// The image's recipe masks sshd: the guest never answers, and the run ends at its deadline.
#[test]
#[ignore = "takes the whole deadline of a boot, minutes under TCG: `ci/test endurance` runs it"]
fn a_guest_that_never_answers_is_quoted() {
    let bench = Bench::new();
    bench.write("images/recipes/deaf.yaml", "name: deaf\nextends: debian-k3s\nunits:\n  mask: [ssh.service]\n");
    bench.write(
        "deaf.yaml",
        "name: deaf\ndescription: no sshd\nprofile: simple\ndebian_defaults: false\nimage: deaf\nnodes:\n  - {name: server-1, role: server}\n",
    );
    let run = bench.run("./deaf.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(3);
    let verdict = run.json("verdict.json");
    let chain = verdict["failure"]["chain"].to_string();
    assert!(chain.contains("the guest did not respond over SSH"), "{chain}");
    assert!(chain.contains("the guest's network is up, but sshd is not"), "{chain}");
    assert!(chain.contains("harness-seed: ok"), "the console is not quoted: {chain}");
    assert!(run.stdout().contains("harness-seed: ok"), "{}", run.stdout());
}
