//! The scripts that collect evidence after a failure.

use super::machine::on_each_machine;
use super::source::literal;
use crate::formation::collect::ITEMS;

/// What each item must show of the test's machine. `None` if it is the plain output of one program.
fn expected(item: &str) -> Option<&'static [&'static str]> {
    Some(match item {
        "ip.txt" => &["link/loopback", "inet 127.0.0.1/8", "local 127.0.0.1"],
        "sockets.txt" => &["ocal"],
        "resources.txt" => &["Mounted on", "Mem:", "agent -"],
        "k3s.txt" => &["token: [redacted]", "debug: true", "k3s version v1.35.0"],
        "k3s-units.txt" => &["--token [redacted] --debug", "K3S_TOKEN=[redacted]", "GOGC=50"],
        "etcd.txt" => &["not collected: the guest has no curl"],
        "files.txt" => &["node-token", "23 21 2f 62 69 6e 2f 73 68 0a 5b 20 22 24 31 22 20 21 3d 20\n"],
        "containerd.txt" => &["containerd's line"],
        "pods.txt" => &["==> /var/log/pods/a/b/0.log <==\npod's line"],
        "events.txt" => &["kubectl get pods,events"],
        "dmesg.log" | "units.txt" | "journal-tail.txt" => return None,
        new => panic!("add what {new} must show"),
    })
}

#[tokio::test]
async fn evidence_is_collected_without_secrets() {
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "echo \"$*\"").await;
        machine.write(k3s::paths::CONFIG, "token: baked\ndebug: true\n").await;
        machine.write(k3s::paths::KUBECONFIG, "").await;
        machine.write(k3s::paths::CONTAINERD_LOG, "containerd's line\n").await;
        machine.write("/var/lib/rancher/k3s/server/node-token", "").await;
        machine.write("/var/log/pods/a/b/0.log", "pod's line\n").await;

        let mut lacking = Vec::new();
        for (item, script) in ITEMS {
            let Some(parts) = expected(item) else { continue };
            let output = machine.exec(script).await;
            if !parts.iter().all(|part| output.text().contains(part)) || output.text().contains("baked") {
                lacking.push(format!("{item}:\n{}{}", output.text(), output.stderr.text()));
            }
        }
        assert!(lacking.is_empty(), "{}", lacking.join("\n"));
    })
    .await;
}

#[tokio::test]
async fn the_last_denial_of_selinux_is_found() {
    on_each_machine(async |machine| {
        let denial =
            |time_s: u64| format!("type=AVC msg=audit({time_s}.1:7): avc:  denied  comm=\"k3s\" permissive=0\n");
        machine.write("/sys/fs/selinux/enforce", "1").await;
        machine.write(k3s::own_image::ENV_PATH, "").await;
        machine.write("/var/log/audit/audit.log", &(denial(9_999_999_999) + &denial(1))).await;
        let script = literal("runner/src/formation/blocked.rs", "/sys/fs/selinux/enforce");
        assert_eq!(machine.sh(&script).await, denial(9_999_999_999));
    })
    .await;
}
