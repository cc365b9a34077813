//! The scripts of steps and of faults.

use guest::answers::units::{ASK_MAIN_PID, main_pid};
use guest::answers::{disk_space, links};
use guest::quote;
use k3s::scripts::{ROTATE_AGENT_CERTIFICATES, WIPE_CLUSTER_STATE};
use serde_json::json;

use super::machine::{BusyBox, on_each_machine};
use super::source::{formatted, literal, text};

#[tokio::test]
async fn files_scripts_and_probes_run() {
    on_each_machine(async |machine| {
        machine.plan_steps(json!([
            {"files": [{"path": "/opt/app/version", "content": "1.0"}], "on": "server-1"},
            {"run": "echo $HARNESS_NODE $(cat /opt/app/version)", "expect": {"output": "server-1 1.0"}},
            {"run": "#!/bin/sh\necho saved >/tmp/a.log", "artifacts": ["/tmp/*.log"]},
            {"run": "[ -e /tmp/tried ] || { touch /tmp/tried; false; }", "within": "1m"},
            {
                "probe": "echo $HARNESS_WRITE >>/tmp/writes",
                "read_back": "cat /tmp/writes",
                "during": [{"run": "until [ $(wc -l </tmp/writes) -gt 5 ]; do sleep 0.1; done"}],
            },
        ]));
        machine.bench.cx.plan.host.slowdown = 1.0;
        machine.bench.run_on(&machine.guest).await.unwrap();
        let notes: Vec<String> = machine.cx().records().into_iter().map(|part| part.note).collect();
        assert!(notes.iter().any(|note| note.contains("1 artifact")), "{notes:?}");
        machine.wait_until("! ls /run/*probe*").await;
    })
    .await;
}

#[tokio::test]
async fn a_disk_is_filled_or_the_missing_program_is_named() {
    on_each_machine(async |machine| {
        machine.sh("mkdir /small && mount -t tmpfs -o size=8m small /small").await;
        let run = async |part: &str| {
            let script = literal("runner/src/steps/faults/full_disk.rs", part);
            machine.exec(&format!("d=/small f=/small/full left=1048576\n{script}")).await
        };
        let measure = async || disk_space::read(&run("w=written").await.stdout).unwrap();

        // The manual names these programs.
        let missing = match machine.busybox {
            BusyBox::Yocto => Some("fallocate: not found"),
            BusyBox::Buildroot => Some("stat: not found"),
            BusyBox::Docker | BusyBox::Debian => None,
        };
        if let Some(missing) = missing {
            for part in ["$s - left", "while [ $n -gt 0 ]"] {
                let output = run(part).await;
                assert!(!output.success() && output.stderr.text().contains(missing), "{output:?}");
            }
            return;
        }

        assert!(run("$s - left").await.success());
        assert_eq!(measure().await.free_bytes, 1 << 20);
        assert!(run("while [ $n -gt 0 ]").await.success());
        assert!(measure().await.is_full);
        assert!(run("rm -f \"$f\" &&").await.success());
        assert_eq!(measure().await.free_bytes, 8 << 20);
    })
    .await;
}

#[tokio::test]
async fn faults_make_traffic_and_see_carriers() {
    const FAULTS: &str = "runner/src/steps/faults";
    on_each_machine(async |machine| {
        let write_and_sync = literal(&format!("{FAULTS}/slow_disk.rs"), "$sync");
        let synced = machine.exec(&format!("sync='wc -c'; {write_and_sync}")).await;
        assert_eq!(synced.text().trim(), "4096 /var/tmp/.harness-sync");

        let traffic = format!("{FAULTS}/network/traffic.rs");
        let options = formatted(&traffic, "-c 1 -W", &[("", "1"), ("bytes", "1472"), ("to", "127.0.0.1")]);
        let ping = formatted(&traffic, "busybox ping", &[("options", &options), ("bytes", "1"), ("to", "127.0.0.1")]);
        assert!(machine.exec(&ping).await.text().contains("1480 bytes from 127.0.0.1"));

        for (file, content) in [("flags", "0x1003"), ("operstate", "up"), ("carrier", "1"), ("carrier_changes", "2")] {
            machine.write(&format!("/sys/class/net/eth1/{file}"), &format!("{content}\n")).await;
        }
        let functions = text(&format!("{FAULTS}/network/link_state.sh"));
        let wait = literal(&format!("{FAULTS}/network/link_state.rs"), "left -= 1");
        for (state, status) in [("up", 0), ("down", 1)] {
            let values = ["2", &format!("noticed /sys/class/net/eth1 {state}"), "0.01"];
            let script = values.iter().fold(wait.clone(), |script, value| script.replacen("{}", value, 1));
            let output = machine.exec(&script.replace("{FUNCTIONS}", &functions)).await;
            assert_eq!((output.status, output.stderr.text()), (Some(status), String::new()));
        }
        let reported = machine.exec(&format!("{functions}report /sys/class/net/eth1")).await;
        assert!(links::carriers(&reported.stdout, 1).unwrap()[0].is_some());
    })
    .await;
}

#[tokio::test]
async fn writeback_is_delayed() {
    on_each_machine(async |machine| {
        machine.sh("mount -t tmpfs fake /proc").await;
        machine
            .write("/proc/mounts", "/dev/vda / ext4 rw,commit=6 0 0\n/dev/vdb /run/harness/disk ext4 rw 0 0\n")
            .await;
        machine.write("/proc/sys/vm/dirty_expire_centisecs", "3000\n").await;
        machine.write("/proc/sys/vm/dirty_writeback_centisecs", "500\n").await;

        let script = text("runner/src/cluster/power_cuts/writeback.sh");
        let mounted = machine.sh(&format!("factor=10\nmount() {{ echo \"$*\"; }}\n{script}")).await;
        assert_eq!(mounted, "-o remount,commit=60 /\n");
        assert_eq!(machine.sh("cat /proc/sys/vm/*").await, "30000\n5000\n");
        assert_eq!(machine.sh(guest::answers::commit_intervals::COMMAND).await.lines().count(), 2);
    })
    .await;
}

#[tokio::test]
async fn k3s_is_stopped_wiped_and_given_new_certificates() {
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "echo \"open /var/lib/rancher/k3s/server/token: no such file\"; exit 1").await;
        assert_eq!(machine.exec(ROTATE_AGENT_CERTIFICATES).await.text(), "unsupported\n");

        machine.write("/sys/fs/cgroup/kubepods.slice/cgroup.kill", "").await;
        machine.sh(&formatted("runner/src/steps/k3s.rs", "cgroup.kill", &[("unit", "k3s.service")])).await;
        assert_eq!(machine.read("/sys/fs/cgroup/kubepods.slice/cgroup.kill").await, "1\n");

        for file in ["server/db/etcd/name", "server/db/snapshots/a-1", "server/tls-1/a.key", "agent/client.crt"] {
            machine.write(&format!("/var/lib/rancher/k3s/{file}"), "").await;
        }
        machine.sh(WIPE_CLUSTER_STATE).await;
        assert_eq!(machine.sh("find /var/lib -type f").await, "/var/lib/rancher/k3s/server/db/snapshots/a-1\n");
    })
    .await;
}

#[tokio::test]
async fn snapshots_are_saved_and_restored() {
    const SNAPSHOTS: &str = "runner/src/steps/snapshots.rs";
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "echo \"$A $*\" >/tmp/snapshot-1").await;
        let save = literal(SNAPSHOTS, "ls -1t").replace("{name}", "snapshot");
        let save = save.replacen("{}", "k3s etcd-snapshot save", 1).replacen("{}", "/tmp", 1);
        assert_eq!(machine.sh(&save).await, "/tmp/snapshot-1\n");

        let restore =
            formatted(SNAPSHOTS, "eval", &[("DATA_DIR", "/"), ("", "k3s.service"), ("unset", ""), ("before", "")]);
        machine.sh(&restore).await;
        assert!(machine.read("/tmp/snapshot-1").await.starts_with("b server "));
    })
    .await;
}

#[tokio::test]
async fn an_upgrade_replaces_k3s_and_sees_whether_it_watches_for_images() {
    const UPGRADE: &str = "runner/src/steps/upgrade.rs";
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "").await;
        let replace = machine.guest.replace_command("/bin/installed", 0o755);
        let install = formatted(UPGRADE, "--version", &[("new", "/bin/k3s"), ("replace", &replace)]);
        assert_eq!(machine.sh(&install).await, "k3s version v1.35.0+k3s1 (0a1b2c3d)\n");
        machine.sh("test -x /bin/installed").await;

        let would_miss = formatted(UPGRADE, "inotify", &[("unit", "k3s.service"), ("", &quote("/tmp"))]);
        assert_eq!(machine.sh(&would_miss).await, "yes\n");
        let inode: u64 = machine.sh("set -- $(ls -di /tmp); echo $1").await.trim().parse().unwrap();
        machine.sh("mount -t tmpfs fake /proc").await;
        machine.write("/proc/1/fdinfo/7", &format!("inotify wd:1 ino:{inode:x} sdev:1\n")).await;
        assert_eq!(machine.sh(&would_miss).await, "");
    })
    .await;
}

#[tokio::test]
async fn the_main_process_of_a_unit_is_killed_if_it_has_one() {
    on_each_machine(async |machine| {
        let values = [("ASK_MAIN_PID", ASK_MAIN_PID), ("unit", "k3s.service")];
        let kill = formatted("runner/src/steps/faults/kill.rs", "kill -9", &values);
        let killed = async || main_pid(&machine.exec(&kill).await.stdout).unwrap();

        machine.sh("mkdir -p /fake/units; echo MainPID=0 >/fake/units/k3s.service").await;
        assert_eq!(killed().await, None);

        let pid = machine.sh("sleep 1000 >/dev/null 2>&1 & echo MainPID=$! >/fake/units/k3s.service; echo $!").await;
        assert_eq!(killed().await, Some(pid.trim().parse().unwrap()));
    })
    .await;
}
