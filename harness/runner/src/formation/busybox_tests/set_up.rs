//! Getting into a machine, setting it up, and resuming it.

use std::process::Stdio;
use std::time::Duration;

use guest::Terminal;
use guest::answers::access::Report;
use guest::answers::machine::Inspection;
use k3s::own_image::{DISK, FAILED_PATH};

use super::machine::{LIMIT, Machine, on_each_machine, with_each_busybox};
use super::source::{formatted, literal, text};
use crate::cluster::{installed_units, k3s_unit};
use crate::formation::identify::Identity;
use crate::formation::network::probe_interfaces;
use crate::formation::own_image::OwnMachine;
use crate::formation::sanitize::sanitize;
use crate::formation::way_in::Way;
use crate::formation::way_in::scripts::{REPORT, SetupScript};
use crate::k3s_binary::TestedK3s;

/// Adds the node's first NIC as `enp0s17`, and a network manager.
async fn add_network(machine: &Machine, manager: &str) {
    machine.add_link("enp0s17").await;
    let mac = format!("{}\n", machine.node().nics[0].mac);
    for (file, content) in [("address", mac.as_str()), ("ifindex", "3\n"), ("device", "")] {
        machine.write(&format!("/sys/class/net/enp0s17/{file}"), content).await;
    }
    machine.write(&format!("/fake/units/{manager}"), &format!("Id={manager}\nLoadState=loaded\n")).await;
    machine.write("/bin/udevadm", "#!/bin/sh\n").await;
}

/// Does what the kernel and the network manager would do after the NIC has been renamed.
async fn bring_network_up(machine: &Machine) {
    let (nic, address) = (&machine.node().nics[0].name, &machine.node().addresses[0]);
    machine.sh(&format!("mv /sys/class/net/enp0s17 /sys/class/net/{nic} && ip link set dev {nic} up")).await;
    machine.sh(&format!("ip addr add {}/{} dev {nic}", address.address, address.prefix)).await;
}

/// Puts the setup script on the harness's disk, and adds the agent's port.
async fn add_access(machine: &Machine, setup_script: &SetupScript<'_>) {
    for (name, content) in setup_script.disk_files("ssh-ed25519 AAAA") {
        machine.write(&format!("{DISK}/{name}"), &content).await;
    }
    machine.write("/sys/class/virtio-ports/vport1p1/name", kvm::command_line::AGENT_PORT).await;
    machine.write("/dev/vport1p1", "").await;
    machine.write("/sys/block/vdb/serial", model::contract::SEED_SERIAL).await;
    machine.write("/sys/block/vdc/serial", model::contract::AGENT_SERIAL).await;
}

#[tokio::test]
async fn the_agent_is_installed() {
    on_each_machine(async |machine| {
        let setup_script = SetupScript::of(kvm::Arch::HOST);
        add_access(machine, &setup_script).await;
        machine.sh(&format!("mv {DISK}/access /tmp")).await;
        let mount = format!("mount() {{ [ $5 = /dev/vdc ] && mv /tmp/access {DISK}; }}\n");
        let strings = format!("other\n# begin\n{mount}{}# end\nother\n", setup_script.for_root(Way::Credentials));
        machine.write("/tmp/strings", &strings).await;
        let values = [("BEGIN", "# begin"), ("END", "# end"), ("files", "/tmp/strings")];
        let output = machine.exec(&formatted("runner/src/formation/way_in/offers.rs", "sed -n", &values)).await;
        assert_eq!((output.status, output.stderr.text().as_str()), (Some(0), "harness-access: installing\n"));

        assert!(
            machine
                .read("/etc/systemd/system/multi-user.target.wants/harness-agent.service")
                .await
                .contains("ExecStart")
        );
        assert_eq!(machine.read("/fake/calls").await, "start --no-block harness-agent.service\n");
        let report = Report::read(&machine.exec(REPORT).await.stdout, &["credentials"]).unwrap();
        assert_eq!(report.changes.len(), 1);
    })
    .await;
}

#[tokio::test]
async fn the_harnesss_volume_makes_way_for_the_images_cloud_data() {
    on_each_machine(async |machine| {
        let setup_script = SetupScript::of(kvm::Arch::HOST);
        add_access(machine, &setup_script).await;
        for file in ["/bin/cloud-init", "/dev/vdb", "/var/lib/cloud/seed/nocloud/user-data", "/var/lib/cloud/sem/a"] {
            machine.write(file, "data").await;
        }
        assert!(machine.exec(&setup_script.for_user(Way::Ssh, None)).await.success());
        assert_eq!(machine.sh("tr -d '\\0' </dev/vdb; ls /var/lib/cloud").await, "seed\n");
        assert_eq!(machine.read("/fake/calls").await, "reboot --force --force\n");
    })
    .await;
}

#[tokio::test]
async fn a_script_is_typed_on_a_console() {
    with_each_busybox(async |busybox| {
        let folder = tempfile::tempdir().unwrap();
        let pty = nix::pty::openpty(None, None).unwrap();
        let slave = || Stdio::from(pty.slave.try_clone().unwrap());
        let _shell =
            busybox.enter(folder.path()).arg("sh").stdin(slave()).stdout(slave()).stderr(slave()).spawn().unwrap();
        drop(pty.slave);

        let master = || tokio::fs::File::from_std(pty.master.try_clone().unwrap().into());
        let mut terminal = Terminal::new(tokio::io::join(master(), master()), 4.0);
        terminal.wait_for_prompt().await.unwrap();
        let error = terminal.run("a='1 \\ \"2\"'\necho \"$a\"\nexit 3\n").await.unwrap_err();
        assert_eq!(error.to_string(), "the script failed: 1 \\ \"2\"");
    })
    .await;
}

#[tokio::test]
async fn a_machine_with_networkd_is_set_up() {
    set_up_and_boot_again("systemd-networkd.service").await;
}

#[tokio::test]
async fn a_machine_with_network_manager_is_set_up() {
    set_up_and_boot_again("NetworkManager.service").await;
}

async fn set_up_and_boot_again(manager: &str) {
    on_each_machine(async |machine| {
        let guest = &machine.guest;
        let (cx, node) = (machine.cx(), machine.node());
        let setup_script = SetupScript::of(kvm::Arch::HOST);
        add_access(machine, &setup_script).await;
        add_network(machine, manager).await;
        machine.add_k3s("k3s.service", "echo \"$*\"").await;
        machine.write(k3s::paths::CONFIG, "token: baked\ndebug: true\n").await;
        assert!(machine.exec(&setup_script.access("boot")).await.success());

        let check = async {
            let before = probe_interfaces(guest, node, Duration::from_secs(6)).await.unwrap();
            assert_eq!(before.missing.len(), 2, "the NIC and its address: {before:?}");
            bring_network_up(machine).await;
            let answer = probe_interfaces(guest, node, LIMIT).await.unwrap();
            assert_eq!(answer.missing, [""; 0]);
            assert!(answer.who.addresses.iter().any(|own| own.address == node.cluster_ip), "{answer:?}");
            Ok(())
        };
        let identity = Identity { seed: "0a".to_owned(), image: "1b".to_owned() };
        let own = OwnMachine { cx, guest, node, k3s: &TestedK3s::in_image(), identity: &identity, is_shared: false };
        Box::pin(own.set_up(check)).await.unwrap();
        assert!(machine.read("/etc/hosts").await.contains("server-2"));
        assert_eq!(machine.read(k3s::paths::CONFIG).await, "debug: true\n");

        k3s_unit::start(cx, guest, node, None, cx.recorder.subscribe()).await.unwrap();
        let flags = machine.sh(&format!("sh {DISK}/start-k3s /bin/k3s server --token baked --debug")).await;
        assert!(flags.starts_with("server --debug ") && flags.contains(&node.cluster_ip.to_string()), "{flags}");

        // A boot that has discarded all changes. The fake network manager adds the address when it starts.
        machine.write(k3s::paths::CONFIG, "token: baked\ndebug: true\n").await;
        machine.write(&format!("{DISK}/files/etc/kept"), "kept").await;
        machine.sh("rm -r /run/harness/booted /run/systemd /etc/harness /etc/hosts").await;
        let readdress = format!("ip addr add {}/24 dev {}", node.cluster_ip, node.nics[0].name);
        machine.sh("mv /bin/systemctl /bin/fake-systemctl").await;
        let systemctl = format!("#!/bin/sh\n[ \"$*\" != 'start {manager}' ] || {readdress}\nfake-systemctl \"$@\"");
        machine.write("/bin/systemctl", &systemctl).await;
        assert!(machine.exec(&setup_script.access("boot")).await.success());
        assert_eq!(machine.sh(&format!("[ ! -e {FAILED_PATH} ] || cat {FAILED_PATH}")).await, "");
        assert_eq!(machine.sh(&format!("cat /etc/kept {}", k3s::paths::CONFIG)).await, "keptdebug: true\n");
    })
    .await;
}

#[tokio::test]
async fn routes_and_a_name_server_are_added() {
    const NETWORK: &str = "runner/src/formation/own_image/network.rs";
    on_each_machine(async |machine| {
        machine.add_link("eth1").await;
        machine.sh("ip addr add 10.0.2.15/24 dev eth1 && ip route add default via 10.0.2.2").await;
        for (family, to, replaced) in [("4", "dev eth1", "|'default via 10.0.2.2 '*"), ("6", "dev eth1 metric 1", "")] {
            let values = [("family", family), ("to", to), ("replaced", replaced)];
            let is_missing = formatted(NETWORK, "route show default", &values);
            machine.sh(&is_missing).await;
            machine.sh(&formatted(NETWORK, "route replace default", &values)).await;
            machine.sh(&format!("! {is_missing}")).await;
        }

        let has_none = formatted(NETWORK, "^nameserver", &[("RESOLV_CONF", "/etc/resolv.conf"), ("dns", "10.1.0.1")]);
        for (server, status) in [("10.0.2.3", 0), ("10.0.2.33", 1)] {
            machine.write("/etc/resolv.conf", &format!("nameserver {server}\n")).await;
            assert_eq!(machine.exec(&has_none).await.status, Some(status), "{server}");
        }

        machine.write("/bin/udevadm", "#!/bin/sh\n").await;
        machine.sh(&literal("runner/src/formation/network_repair.rs", "udevadm trigger")).await;
        assert!(machine.read("/fake/calls").await.ends_with("restart systemd-networkd\n"));
    })
    .await;
}

#[tokio::test]
async fn the_inspection_finds_free_space_and_the_architecture_of_k3s() {
    on_each_machine(async |machine| {
        machine.sh(&format!("cp {DISK}/agent /bin/k3s")).await;
        let scripts =
            ["cluster/show.sh", "formation/own_image/inspect.sh"].map(|path| text(&format!("runner/src/{path}")));
        let output = machine.exec(&format!("finds_k3s=true\n{}", scripts.concat())).await;
        assert_eq!(output.stderr.text(), "");
        let found = Inspection::read(&output.stdout).unwrap();
        assert_eq!(found.binary_architecture, Some(std::env::consts::ARCH));
        assert!(found.free_mib > Some(0));
    })
    .await;
}

#[tokio::test]
async fn the_images_k3s_is_stopped_and_its_state_removed() {
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "while :; do sleep 1; done").await;
        machine.write("/var/lib/rancher/k3s/server/db/state.db", "old").await;
        machine.sh("k3s server >/dev/null 2>&1 &").await;
        machine.wait_until("pidof k3s").await;

        sanitize(machine.cx(), &machine.guest).await.unwrap();
        assert_eq!(machine.sh("find /var/lib/rancher -type f").await, "");
        assert!(machine.read("/fake/calls").await.starts_with("stop k3s.service\n"));
        machine.wait_until("! pidof k3s").await;
    })
    .await;
}

#[tokio::test]
async fn an_installed_k3s_is_found() {
    on_each_machine(async |machine| {
        machine.add_k3s("k3s.service", "").await;
        machine.write("/etc/rancher/k3s/config.yaml.d/a.YML", "disable-etcd: true\n").await;
        let mut units = installed_units::list(machine.cx(), &machine.guest).await.unwrap();
        let mut unit = units.running.remove(0);
        unit.add_details(&machine.exec(&unit.details_command()).await.stdout).unwrap();
        assert_eq!((unit.binary.as_str(), unit.version.as_str()), ("/bin/k3s", "v1.35.0+k3s1"));
        assert!(unit.is_server && unit.settings.is_on("disable-etcd"));
    })
    .await;
}

#[tokio::test]
async fn registries_and_a_data_folder_are_configured() {
    const REGISTRIES: &str = "runner/src/context/registries.rs";
    on_each_machine(async |machine| {
        let read = formatted(REGISTRIES, "dirname", &[("path", "/etc/rancher/k3s/registries.yaml")]);
        assert_eq!(machine.sh(&read).await, "");
        machine.sh("echo mirrors: >/etc/rancher/k3s/registries.yaml").await;
        assert_eq!(machine.sh(&read).await, "mirrors:\n");

        let is_on = guest::quote(&formatted(REGISTRIES, "^[^#]*", &[("SHARING_FLAG", "embedded-registry")]));
        let shares = formatted(REGISTRIES, "grep -Eiqs", &[("", &is_on), ("CONFIG", k3s::paths::CONFIG)]);
        assert!(!machine.exec(&shares).await.success());
        machine.write(k3s::paths::CONFIG, "embedded-registry: True\n").await;
        machine.sh(&shares).await;

        machine.write("/var/lib/k3s/agent/images/a.tar", "images").await;
        let link =
            formatted("runner/src/cluster/k3s_unit.rs", "cp -a", &[("default", "/var/lib/k3s"), ("own", "/data")]);
        machine.sh(&format!("{link}; {link}")).await;
        assert_eq!(machine.sh("readlink /var/lib/k3s; cat /data/agent/images/a.tar").await, "/data\nimages");
    })
    .await;
}

/// The machine may neither set this host's clock nor reseed its random numbers, so the kernel refuses both.
#[tokio::test]
async fn a_resumed_machine_is_reseeded_and_its_clock_is_read_and_set() {
    const RESUMED: &str = "runner/src/warm_start/resumed_guest.rs";
    on_each_machine(async |machine| {
        let reading = machine.guest.clock().await.unwrap();
        assert!(reading.offset().unsigned_abs() <= reading.uncertainty, "{reading:?}");
        let set = format!("echo +0.000001 $(date +%s) | ({})", literal("guest/src/clock.rs", "date --set"));
        assert_eq!(machine.exec(&set).await.stderr.text(), "date: can't set date: Operation not permitted\n");

        let check = formatted(RESUMED, "read -r mark", &[("mark_path", "/run/mark"), ("", "a"), ("NO_MARK", "90")]);
        let reseed = formatted(RESUMED, "--reseed", &[("check", &check), ("seed", "0"), ("DISK", DISK)]);
        assert_eq!(machine.exec(&reseed).await.status, Some(90));
        machine.write("/run/mark", "a").await;
        assert!(machine.exec(&reseed).await.stderr.text().starts_with("harness-agent: Operation not permitted"));
    })
    .await;
}

#[tokio::test]
async fn an_abandoned_command_is_killed_with_all_that_it_has_started() {
    on_each_machine(async |machine| {
        machine.write("/bin/hangs", "#!/bin/sh\n: >/tmp/began\nwhile :; do sleep 1; done\n").await;
        let hangs = machine.guest.exec("setsid hangs & wait", LIMIT);
        tokio::select! {
            ended = hangs => panic!("{ended:?}"),
            () = machine.wait_until("[ -e /tmp/began ] && pidof hangs") => {}
        }
        machine.wait_until("! pidof hangs").await;
    })
    .await;
}
