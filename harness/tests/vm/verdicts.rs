//! Known failure modes, provoked in real VMs and identified by the verdict.

use std::time::Duration;

use crate::lab::{Bench, is_within};

/// An image that enables k3s at boot with a token baked into it.
const BAKED_RECIPE: &str = include_str!("baked.yaml");

/// Asserts that at most 2 s pass from the moment the panic is printed in the guest to the end of the phase.
#[track_caller]
fn assert_ended_soon_after_the_panic(run: &crate::lab::Run) {
    let journal = std::fs::read_to_string(run.dir.join("nodes/server-2/journal.log")).unwrap();
    let line =
        journal.lines().find(|line| line.contains("encrypted with different token")).expect("no panic in the journal");
    let printed: jiff::Timestamp = line.split(' ').next().unwrap().replace("+0000", "Z").parse().unwrap();
    let events = run.events();
    let sign = events.iter().find(|event| event["event"]["fatal-sign"]["id"] == "FM-2").expect("no sign");
    let sign: jiff::Timestamp = sign["event"]["fatal-sign"]["printed_at"].as_str().unwrap().parse().unwrap();
    assert!((sign - printed).total(jiff::Unit::Millisecond).unwrap().abs() < 1.0, "{sign} {printed}");
    let lag_ms = ended_after_ms(&events);
    println!("from the panic to the end of the phase: {lag_ms:.0} ms");
    assert_ended_soon(lag_ms);
}

/// Asserts that a phase ended within 2 s of a guest's output, whose time is only known to a few milliseconds.
#[track_caller]
fn assert_ended_soon(lag_ms: f64) {
    let lag = Duration::from_secs_f64(lag_ms.max(0.0) / 1000.0);
    assert!(lag_ms > -50.0 && is_within(lag, Duration::from_secs(2)), "{lag_ms} ms");
}

/// Asserts that the evidence a user would check next was collected, is readable, and contains no tokens.
#[track_caller]
fn assert_collected(run: &crate::lab::Run) {
    for (file, has) in [
        ("dmesg.log", "Linux version"),
        ("ip.txt", "link/ether"),
        ("units.txt", "NRestarts="),
        ("sockets.txt", ":22"),
        ("resources.txt", "Mem:"),
        ("k3s.txt", "K3S_ARGS="),
        ("etcd.txt", "\"peerURLs\""),
        ("journal-tail.txt", "k3s"),
    ] {
        let text = std::fs::read_to_string(run.dir.join("nodes/server-1").join(file)).unwrap();
        assert!(text.contains(has), "{file}: {text}");
    }
    let mut folders = vec![run.dir.clone()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if entry.is_dir() {
                folders.push(entry);
                continue;
            }
            let text = String::from_utf8_lossy(&std::fs::read(&entry).unwrap()).into_owned();
            let full = text
                .match_indices("K10")
                .any(|(at, _)| text[at..].chars().skip(3).take(32).all(|c| c.is_ascii_hexdigit()));
            assert!(!full && !text.contains("baked-on-server"), "a token is in {}", entry.display());
        }
    }
}

/// Milliseconds, on the host's clock, from the guest printing the fatal line to the end of the failed phase.
#[track_caller]
fn ended_after_ms(events: &[serde_json::Value]) -> f64 {
    let at = |value: &serde_json::Value| value.as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
    let sign = events.iter().find(|event| event["event"]["fatal-sign"].is_object()).expect("no fatal sign");
    let failed = |event: &&serde_json::Value| event["event"]["phase-finished"]["outcome"] == "failed";
    let ended = events.iter().find(failed).expect("no phase failed");
    (at(&ended["at"]) - at(&sign["event"]["fatal-sign"]["printed_at"])).total(jiff::Unit::Millisecond).unwrap()
}

/// An image with faults for a node named `late`. Its clock is set back an hour before sshd starts. While k3s starts, sshd
/// and its sessions are killed in the middle of a series of numbered lines that ends with a 9,000-byte line. It also starts
/// k3s at boot, but so late that the harness gets there first.
const FLAWED_RECIPE: &str = r#"name: flawed
extends: debian-k3s
files:
  - path: /etc/systemd/system/late.service
    content: |
      [Unit]
      ConditionHost=late
      Before=ssh.service
      [Service]
      Type=oneshot
      RemainAfterExit=yes
      ExecStart=/bin/date --set "1 hour ago"
  - path: /etc/systemd/system/ssh.service.d/10-flaws.conf
    content: |
      [Unit]
      Wants=late.service
  - path: /etc/systemd/system/restless.service
    content: |
      [Unit]
      ConditionHost=late
      [Service]
      Type=oneshot
      RemainAfterExit=yes
      ExecStart=/bin/sh -c "sleep 2; seq -f 'numbered %%g' 1 300; systemctl kill --kill-who=all --signal=KILL ssh.service; seq -f 'numbered %%g' 301 600; head -c 9000 /dev/zero | tr '\000' x"
  - path: /etc/systemd/system/k3s-server.service.d/30-restless.conf
    content: |
      [Service]
      ExecStartPre=/bin/systemctl start --no-block restless.service
  - path: /etc/systemd/system/slow.service
    content: |
      [Unit]
      ConditionHost=late
      [Service]
      Type=oneshot
      RemainAfterExit=yes
      ExecStart=/bin/sleep 15
  - path: /etc/systemd/system/k3s-server.service.d/40-enabled.conf
    content: |
      [Unit]
      ConditionHost=|late
      ConditionPathExists=|/etc/default/k3s-server
      Wants=slow.service
      After=slow.service
units:
  enable: [k3s-server.service]
"#;

fn flawed(bench: &Bench) -> crate::lab::Run {
    bench.write("images/recipes/flawed.yaml", FLAWED_RECIPE);
    bench.write(
        "flawed.yaml",
        "name: flawed\ndescription: one node that goes wrong\nprofile: simple\ndebian_defaults: false\nimage: flawed\nsettle_ms: 2000\n\
         nodes:\n  - {name: late, role: server}\n",
    );
    bench.run("./flawed.yaml", &[])
}

#[test]
fn a_binary_for_another_architecture_in_the_guest_is_fm_7_at_once() {
    let bench = Bench::new();
    let run = bench.run("fm-7", &[]);
    bench.assert_clean();
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["verdict"]["id"], "FM-7", "{verdict:#}");
    assert_eq!(verdict["failure"]["phase"], "primary");
    run.assert_exit(0);
    // The journal alone leads to the same verdict.
    let journal = run.dir.join("nodes/server-1/journal.log");
    let diagnosed = bench.harness(&["diagnose", "--json", journal.to_str().unwrap()]).output().unwrap();
    let diagnosed: serde_json::Value = serde_json::from_slice(&diagnosed.stdout).unwrap();
    assert_eq!(diagnosed["id"], "FM-7", "{diagnosed:#}");
    // The phase does not wait for systemd's restart limit: no restart can fix a binary.
    let lag_ms = ended_after_ms(&run.events());
    println!("from the refused exec to the end of the phase: {lag_ms:.0} ms");
    assert_ended_soon(lag_ms);

    let run = bench.run("fm-7-prevented", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    assert!(run.stdout().contains("expected x86_64, found aarch64"), "{}", run.stdout());
}

#[test]
fn a_wrong_clock_is_noticed_and_no_line_is_lost_or_misplaced_when_sshd_dies() {
    let bench = Bench::new();
    let began = jiff::Timestamp::now();
    let run = flawed(&bench);
    let ended = jiff::Timestamp::now();
    run.assert_exit(0);
    bench.assert_clean();
    let clock = run.json("nodes/late/clock.json");
    let off_s = clock["offset_us"].as_f64().unwrap() / 1e6;
    assert!((off_s + 3600.0).abs() < 5.0, "{clock}");
    assert!(clock["uncertainty_us"].as_u64().unwrap() < 1_000_000, "{clock}");
    // A starved guest's clock is some seconds late by itself: 3599.4 s is as good.
    let stdout = run.stdout();
    assert!(stdout.contains("prevented an auto-start race"), "k3s's start at boot was yet to come, and was not seen");
    let warning = stdout.split_once("the guest's clock is ").and_then(|(_, rest)| rest.split_once(" s behind"));
    let reported_s: f64 = warning.expect("no warning").0.parse().unwrap();
    assert!((reported_s - 3600.0).abs() < 5.0, "{reported_s} s");
    let contributing = run.json("verdict.json")["verdict"]["contributing"].to_string();
    assert!(contributing.contains("clock differed"), "{contributing}");
    let journal = std::fs::read_to_string(run.dir.join("nodes/late/journal.log")).unwrap();
    let mut lines = 0;
    for line in journal.lines() {
        let at: jiff::Timestamp = line.split(' ').next().unwrap().replace("+0000", "Z").parse().unwrap();
        assert!(began <= at && at <= ended, "not within the run: {line}");
        lines += 1;
    }
    assert!(lines > 50, "{lines} lines");
    // No line is lost or duplicated when sshd dies.
    let numbers: Vec<u32> = journal
        .lines()
        .filter_map(|line| line.split_once(": numbered ").map(|(_, number)| number.parse().unwrap()))
        .collect();
    assert_eq!(numbers, (1..=600).collect::<Vec<_>>());
    assert!(journal.contains(&"x".repeat(9000)), "the long line is not whole");
    // The host's record of the lost connection is there, too.
    let ssh = std::fs::read_to_string(run.dir.join("nodes/late/ssh.log")).unwrap();
    // After a boot that was slower than expected, the harness connects again with longer time limits.
    let events = std::fs::read_to_string(run.dir.join("events.ndjson")).unwrap();
    let connections = 2 + usize::from(events.contains("deadlines are extended, but"));
    assert_eq!(ssh.matches("connected after").count(), connections, "{ssh}");
    assert!(ssh.contains("journal stream interrupted, resuming at the last entry"), "{ssh}");
    assert!(run.dir.join("nodes/late/qemu.log").exists());
}

#[test]
fn a_node_with_another_nodes_seed_is_fm_3_in_identify() {
    let bench = Bench::new();
    let run = bench.run("fm-3", &[]);
    bench.assert_clean();
    run.assert_exit(0);
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["verdict"]["id"], "FM-3", "{verdict:#}");
    assert_eq!(verdict["failure"]["node"], "node-2");
    // The records of the node that did answer are kept.
    assert!(run.dir.join("nodes/node-1/journal.log").exists());
}

#[test]
fn prewarm_records_the_neighbour_entry_behind_a_slow_connection() {
    let bench = Bench::new();
    let run = bench.run("fm-4-prevented", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    let entry = "ff:ff:ff:ff:ff:ff (broadcast) STALE";
    let events = run.events();
    assert!(events.iter().any(|event| event["event"]["prewarm-measured"]["neighbour"] == entry), "{}", run.stdout());
    let mut finished = events.iter().map(|event| &event["event"]["phase-finished"]);
    let prewarm = finished.find(|finished| finished["phase"] == "prewarm").unwrap();
    assert!(prewarm["note"].as_str().unwrap().ends_with(entry), "{prewarm}");
}

/// At its first start, k3s is up, but without a kubelet, as on a starved host. From the second start on, the interface exists
/// that the node needs to become Ready.
const DESERTED_RECIPE: &str = r#"name: deserted
extends: debian-k3s
files:
  - path: /etc/systemd/system/k3s-server.service.d/30-deserted.conf
    content: |
      [Service]
      ExecStartPre=/bin/sh -c "if [ -e /run/started ]; then ip link add late0 type dummy; fi; touch /run/started"
      ExecStart=
      ExecStart=/usr/local/bin/k3s server $K3S_ARGS --flannel-iface late0
      ExecStartPost=/bin/sh -c "test -e /sys/class/net/late0 || echo 'F1220 04:55:27.578067     150 csi_plugin.go:309] Failed to initialize CSINode after retrying: timed out waiting for the condition'"
"#;

/// On a host with too few cores a kubelet may give up, too.
#[test]
fn more_vcpus_than_cores_pass_with_fm_5_named_and_a_lost_kubelet_started_again() {
    let cores = std::thread::available_parallelism().unwrap().get().min(2);
    let bench = Bench::new();
    // With more than two vCPUs for each core, emulated guests hang at times: see `plan/src/vcpus.rs`.
    let vcpus = 2 * cores;
    bench.write("images/recipes/deserted.yaml", DESERTED_RECIPE);
    bench.write(
        "crowded.yaml",
        &format!(
            "name: crowded\ndescription: more vCPUs than cores\nprofile: simple\ndebian_defaults: false\nimage: deserted\nsettle_ms: 2000\n\
             host_cores: {cores}\nnodes:\n  - {{name: server-1, role: server, vcpus: {vcpus}}}\n"
        ),
    );
    let run = bench.run("./crowded.yaml", &[]);
    run.assert_exit(0);
    bench.assert_clean();
    let verdict = run.json("verdict.json");
    assert_eq!(verdict["verdict"]["id"], serde_json::Value::Null);
    let contributing = verdict["verdict"]["contributing"].as_array().unwrap();
    let fm5 =
        contributing.iter().find(|factor| factor["id"] == "FM-5").expect("no FM-5 among the contributing factors");
    assert_eq!(fm5["ratio"], 2.0, "{fm5}");
    assert!(run.stdout().contains("FM-5"), "the summary does not name it");
    let phases = verdict["phases"].as_array().unwrap();
    let primary = phases.iter().find(|phase| phase["phase"] == "primary").unwrap();
    assert_eq!(primary["attempts"], 2, "{primary}");
    let note = primary["note"].as_str().unwrap();
    assert!(note.ends_with("; k3s was restarted once because its kubelet gave up"), "{note}");
    let warned = "the API server did not register its node in time; restarting k3s-server.service";
    assert!(run.stdout().contains(warned), "{}", run.stdout());
}

mod essential {
    use super::*;

    #[test]
    fn an_auto_start_race_is_prevented_by_sanitize_and_is_fm_2_without_it() {
        let bench = Bench::new();
        let run = bench.run("fm-2-prevented", &[]);
        run.assert_exit(0);
        assert!(run.stdout().contains("prevented an auto-start race"), "the machine did not start k3s at boot");

        // Unlike in `fm-2`, the race is on a second server, so that there is a healthy one to collect evidence from.
        bench.write("images/recipes/baked.yaml", BAKED_RECIPE);
        // The k3s that the image has started on server-2 is past the point at which it has a token of its own.
        bench.write(
            "raced.yaml",
            "name: raced\nprofile: simple\ndebian_defaults: false\nimage: baked\nsettle_ms: 2000\nwithout: [sanitize]\n\
             nodes: [{name: server-1, role: server, vcpus: 1}, {name: server-2, role: server, vcpus: 1}]\n\
             before_k3s: [{run: test -s /var/lib/rancher/k3s/server/token, on: server-2, within: 2m}]\n",
        );
        let run = bench.run("./raced.yaml", &[]);
        bench.assert_clean();
        let verdict = run.json("verdict.json");
        assert_eq!(verdict["verdict"]["id"], "FM-2", "{verdict:#}");
        assert_eq!(verdict["failure"]["phase"], "join");
        assert_eq!(verdict["failure"]["node"], "server-2");
        assert_ne!(run.output.status.code(), Some(0));
        assert!(run.stdout().contains("FM-2"));
        assert_collected(&run);
        assert_ended_soon_after_the_panic(&run);
    }
}
