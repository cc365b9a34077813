//! A bond that does not come up although no cable is out: prevented, repaired, or blamed on the harness. And a bond
//! that is slow to notice a cable.

use std::os::unix::fs::PermissionsExt as _;

use nix::sys::signal::Signal;

use crate::lab::{Bench, Started};

/// On both nodes, loading the bonding driver takes longer than systemd-networkd waits for the kernel, as it can on a
/// starved host. On `late`, the driver is not loaded before networkd starts. sshd waits for the bond, so that the
/// delay counts against the boot's deadline.
const SLOW_DRIVER: &str = r#"
name: slow
description: the bonding driver loads slowly
profile: bonding-vlans
debian_defaults: false
nodes:
  - name: early
    role: server
    vcpus: 1
    files:
      - &slow
        path: /etc/modprobe.d/slow.conf
        content: "install bonding /bin/sleep 27; /sbin/modprobe --ignore-install bonding max_bonds=0\n"
      - &wait
        path: /etc/systemd/system/ssh.service.d/wait.conf
        content: "[Service]\nTimeoutStartSec=infinity\nExecStartPre=/bin/sh -c 'until [ -d /sys/class/net/bond0 ]; do sleep 1; done'\n"
  - name: late
    role: agent
    vcpus: 1
    files:
      - *slow
      - *wait
      - path: /etc/systemd/system/systemd-modules-load.service.d/off.conf
        content: "[Unit]\nConditionPathExists=/nowhere\n"
"#;

#[test]
fn a_slow_bonding_driver_is_loaded_early_and_a_bond_without_legs_is_repaired() {
    let bench = Bench::new();
    bench.write("slow.yaml", SLOW_DRIVER);
    // Under KVM, the boot's deadline is hardly longer than the delay.
    let args = ["run", "./slow.yaml", "--k3s", "standin", "--accel", "tcg", "--format", "json"];
    let mut run = Started::new(bench.harness(&args));
    let mut restarts = Vec::new();
    run.wait_for("the paths between the nodes", |event| {
        let warning = event["warning"]["message"].as_str().unwrap_or_default();
        restarts.extend(warning.strip_prefix("restarting systemd-networkd on ").map(str::to_owned));
        event["phase-finished"]["note"].as_str().is_some_and(|note| note.ends_with("paths verified over TCP"))
    });
    run.signal(Signal::SIGINT);
    assert_eq!(run.finish().0, Some(130));
    bench.assert_clean();
    let [restart] = restarts.as_slice() else { panic!("expected one restart, found {restarts:?}") };
    assert!(restart.starts_with("late: "), "{restart}");
    assert!(
        restart.contains("eth1 of bond0 has no carrier") && restart.contains("eth2 of bond0 has no carrier"),
        "{restart}"
    );
}

#[test]
fn a_bond_that_the_shipped_image_cannot_create_is_blamed_on_the_harness() {
    // If the harness runs as root, QEMU runs as another user, who has to be able to read the wrapper.
    let all = std::fs::Permissions::from_mode(0o755);
    let programs = tempfile::Builder::new().permissions(all.clone()).tempdir().unwrap();
    let qemu = programs.path().join("qemu-system-x86_64");
    let script = format!(
        "#!/bin/sh\nfor arg; do shift; [ \"$last\" != -append ] || arg=\"$arg module_blacklist=bonding\"; \
         set -- \"$@\" \"$arg\"; last=$arg; done\nexec {} \"$@\"\n",
        which::which("qemu-system-x86_64").unwrap().display()
    );
    std::fs::write(&qemu, script).unwrap();
    std::fs::set_permissions(&qemu, all).unwrap();

    let bench = Bench::with_programs(programs.path());
    let nodes = "nodes: [{name: server-1, role: server, vcpus: 1}]";
    bench.write(
        "bond.yaml",
        &format!("name: bond\ndescription: one bond\nprofile: bonding-vlans\ndebian_defaults: false\n{nodes}\n"),
    );
    let run = bench.run("./bond.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(4);
    let failure = &run.json("verdict.json")["failure"];
    assert_eq!(failure["phase"], "network");
    assert!(failure["chain"].to_string().contains("restarting systemd-networkd did not help"), "{failure:#}");
}

/// The bond takes three seconds to act on a change of a link. The steps check once, without retrying.
const SLOW_TO_NOTICE: &str = r"
name: cable
description: a bond that is slow to notice a cable
profile: bonding-vlans
debian_defaults: false
nodes: [{name: box, role: helper, vcpus: 1}]
steps:
  - run: cd /sys/class/net/bond0/bonding && echo 3000 > downdelay && echo 3000 > updelay && grep -x eth1 active_slave
    on: box
  - unplug: eth1
    on: box
    during:
      - {run: grep -x eth2 /sys/class/net/bond0/bonding/active_slave, on: box}
  - {run: grep -x up /sys/class/net/eth1/bonding_slave/mii_status, on: box}
";

#[test]
fn steps_continue_only_when_the_bond_has_noticed_the_cable() {
    let bench = Bench::booted();
    bench.write("cable.yaml", SLOW_TO_NOTICE);
    let run = bench.run("./cable.yaml", &[]);
    bench.assert_clean();
    run.assert_exit(0);
    assert!(!run.stdout().contains("did not report"));
}

#[test]
fn the_proxy_reaches_only_addresses_that_are_announced() {
    let bench = Bench::booted();
    bench.write("announced.yaml", include_str!("announced.yaml"));
    bench.run("./announced.yaml", &[]).assert_exit(0);
    bench.assert_clean();
}
