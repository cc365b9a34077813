//! The scripts of the cluster check, in nodes and in pods.

use std::net::IpAddr;

use guest::answers::containers::{self, Containers};
use guest::answers::forwarding;
use guest::answers::neighbour::{self, Neighbour};
use guest::answers::units::{ASK_START, UnitStart};
use guest::quote;

use super::machine::{BusyBox, Machine, on_each_machine};
use super::source::{formatted, literal, text};
use crate::context::node_images;

const HEALTH: &str = "runner/src/cluster/health";

/// Asks the test pod to act.
async fn ask_pod(machine: &Machine, request: &str) -> String {
    machine.sh(&format!("wget -q -O - 'http://127.0.0.1:8080/cgi-bin/try?5,{request}'")).await
}

#[tokio::test]
async fn a_test_pod_acts_or_names_the_missing_web_server() {
    on_each_machine(async |machine| {
        let start = format!("sh -c {} sh 8080", quote(&text(&format!("{HEALTH}/test_pod.sh"))));
        // Pods have k3s's image of BusyBox, which is a copy of Docker's.
        if matches!(machine.busybox, BusyBox::Yocto | BusyBox::Buildroot) {
            let output = machine.exec(&start).await;
            assert!(!output.success() && output.stderr.text().contains("httpd: not found"), "{output:?}");
            return;
        }
        machine.sh(&format!("{start} >/dev/null 2>&1 &")).await;
        machine.wait_until("wget -q -O - http://127.0.0.1:8080/small").await;

        for request in ["download,http://127.0.0.1:8080/large", "connect,127.0.0.1,8080", "write,/tmp/volume"] {
            assert_eq!(ask_pod(machine, request).await, "succeeded\n", "{request}");
        }
        for request in ["download,http://127.0.0.1:8080/missing", "connect,127.0.0.1,9"] {
            assert!(ask_pod(machine, request).await.ends_with("exit status 1\n"), "{request}");
        }
        assert!(ask_pod(machine, "ask-address,http://127.0.0.1:8080").await.contains("127.0.0.1"));

        // Nothing answers there.
        machine.write("/etc/resolv.conf", "nameserver 127.0.0.1\nsearch default.svc.cluster.local svc\n").await;
        let resolved = ask_pod(machine, "resolve,kubernetes").await;
        assert!(resolved.contains("127.0.0.1") && resolved.contains("exit status"), "{resolved}");
    })
    .await;
}

#[tokio::test]
async fn addresses_forwarding_and_bonds_are_read() {
    on_each_machine(async |machine| {
        machine.add_link("cni0").await;
        machine.sh("ip addr add 10.42.0.1/24 dev cni0").await;
        for (address, is_there) in [("10.42.0.1", true), ("10.42.0.2", false)] {
            let show = formatted(&format!("{HEALTH}/networks.rs"), "ip -o addr", &[("address", address)]);
            assert_eq!(!machine.sh(&show).await.is_empty(), is_there, "{address}");
        }

        machine.write("/proc/sys/net/ipv4/ip_forward", "1\n").await;
        machine.write("/sys/class/net/cni0/flags", "0x1003\n").await;
        let settings = forwarding::read(&machine.exec(forwarding::COMMAND).await.stdout).unwrap();
        let on: Vec<&str> = settings.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect();
        assert_eq!(on, [forwarding::IPV4_FORWARDING, forwarding::BRIDGE_ADDRESS, forwarding::BRIDGE_LINK]);

        machine.write("/sys/class/net/eth1/bonding_slave/mii_status", "up\n").await;
        machine.write("/sys/class/net/eth2/bonding_slave/mii_status", "down\n").await;
        let down = formatted(&format!("{HEALTH}/degraded.rs"), "mii_status", &[("", "eth1 eth2")]);
        assert_eq!(machine.sh(&down).await, "eth2 ");
    })
    .await;
}

#[tokio::test]
async fn neighbours_are_read_and_flushed_unless_ip_cannot() {
    on_each_machine(async |machine| {
        machine.add_link("eth1").await;
        machine.sh("ip addr add 10.1.0.1/24 dev eth1").await;
        machine.exec("ping -c 1 -W 1 10.1.0.2").await;
        let address: IpAddr = "10.1.0.2".parse().unwrap();
        let entries = async || Neighbour::read(&machine.exec(&neighbour::command(address)).await.stdout).unwrap();
        let flush = formatted(&format!("{HEALTH}/networks.rs"), "ip neigh flush", &[("address", "10.1.0.2")]);

        // Callers take a failure of these commands for an unknown state.
        if machine.busybox == BusyBox::Yocto {
            assert!(!machine.exec(&neighbour::command(address)).await.success());
            assert!(!machine.exec(&flush).await.success());
            return;
        }
        assert_eq!(entries().await.iter().map(Neighbour::has_answered).collect::<Vec<_>>(), [false]);
        machine.sh(&flush).await;
    })
    .await;
}

#[tokio::test]
async fn manifests_images_and_the_start_of_k3s_are_found() {
    on_each_machine(async |machine| {
        let (cx, guest) = (machine.cx(), &machine.guest);
        machine.add_k3s("k3s.service", "echo docker.io/library/a:1; echo docker.io/library/b:1").await;
        assert!(node_images::has(cx, guest, &"docker.io/library/b:1".parse().unwrap()).await.unwrap());
        assert!(!node_images::has(cx, guest, &"docker.io/library/c:1".parse().unwrap()).await.unwrap());

        let tarball = format!("{}/a.tar", k3s::paths::IMAGES_DIR);
        machine.write(&tarball, "").await;
        assert!(!node_images::is_importing(cx, guest).await.unwrap());
        machine.sh(&format!("exec 3<{tarball}; sleep 1000 >/dev/null 2>&1 &")).await;
        assert!(node_images::is_importing(cx, guest).await.unwrap());

        let system_pods = format!("{HEALTH}/system_pods.rs");
        let has = literal(&system_pods, "has() {");
        let values = [("skip", "dns.yaml.skip"), ("file", "dns.yaml"), ("name", "dns")];
        let finds = format!("cd /tmp; {has}; {}", formatted(&system_pods, "has {skip}", &values));
        assert_eq!(machine.sh(&format!("touch /tmp/dns.yaml; {finds}")).await, "dns ");
        assert_eq!(machine.sh(&format!("touch /tmp/dns.yaml.skip; {finds}")).await, "");

        let start = machine.exec(&format!("{ASK_START} k3s.service")).await;
        assert!(UnitStart::read(&start.stdout).unwrap().is_some());
    })
    .await;
}

#[tokio::test]
async fn the_processes_of_containers_are_listed() {
    on_each_machine(async |machine| {
        // The machine cannot create control groups, so a copy of /proc has one.
        let id = "a".repeat(64);
        machine.sh("mkdir -p /tmp/proc/1 /tmp/proc/2; cat /proc/uptime >/tmp/proc/uptime").await;
        machine.sh("cat /proc/1/stat >/tmp/proc/1/stat").await;
        machine.write("/tmp/proc/1/cgroup", &format!("0::/kubepods/{id}\n")).await;
        machine.write("/tmp/proc/2/cgroup", &format!("0::/kubepods/{}\n", "b".repeat(64))).await;
        let listed = machine.exec(&containers::COMMAND.replace("/proc/", "/tmp/proc/")).await;
        assert!(listed.success());
        assert_eq!(Containers::read(&listed.stdout).unwrap().ages.into_keys().collect::<Vec<_>>(), [id]);
    })
    .await;
}
