//! The work of a first boot has finished before the machine is set up.

use super::*;

#[test]
fn a_machine_that_provisions_itself_and_reboots_is_awaited() {
    let image = "disk: provisions.wic, boot_within: 10m, ignore_units: [phone-home.service]";
    let scenario = one_server(image, "before_k3s: [{run: test -e /var/lib/provisioned}]");
    let run = Disks::new(&["provisions.wic"]).run(&scenario, &["--slowdown", "3", "--until-step", "1"], 0);
    run.assert_said(&["waiting for provision.service", "rebooted by itself"]);
}

#[test]
fn a_unit_that_never_finishes_is_named_and_fails_only_a_deadline_of_the_scenario() {
    let disks = Disks::new(&["never-ready.wic"]);
    let options = ["--slowdown", "2", "--until-step", "1"];
    let run = |image, code| disks.run(&one_server(image, "before_k3s: [{run: 'true'}]"), &options, code);
    run("disk: never-ready.wic", 0).assert_said(&["still starting phone-home.service; continuing"]);
    run("disk: never-ready.wic, boot_within: 90s", 1).assert_said(&["`ignore_units: [phone-home.service]`"]);
}

#[test]
fn work_behind_the_network_and_k3s_is_done_first_and_a_missing_module_is_named() {
    let disks = Disks::new(&["queued.wic"]);
    // The image's own host name shows that the machine had not been set up.
    let steps = "steps: [{run: grep -x node /run/after-network && grep -x node /run/after-k3s}]";
    let run = disks.run(&one_server("disk: queued.wic", steps).replace("network: image", "network: harness"), &[], 0);
    disks.assert_changed("server-1", &["without waiting for systemd-networkd-wait-online", "without waiting for k3s"]);
    run.assert_said(&["lacks br_netfilter, which k3s needs", "kernel-modules-extra"]);
}
