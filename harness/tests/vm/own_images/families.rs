//! Disks that imitate the families of images that people build. Each forms a cluster and survives a reboot.

use super::*;

#[test]
fn debian_12_with_nftables() {
    Disks::new(&["nftables.img"]).run(include_str!("nftables.yaml"), &[], 0);
}

#[test]
fn network_manager_with_firewalld_and_selinux() {
    let disks = Disks::new(&["selinux.img"]);
    disks.run(include_str!("selinux.yaml"), &[], 0);
    disks.assert_changed("server-1", &["configured the profile.* with NetworkManager"]);
}

#[test]
fn an_immutable_system() {
    let disks = Disks::new(&["immutable.img"]);
    disks.run(include_str!("immutable.yaml"), &[], 0);
    disks.assert_got_in_through("systemd credentials");
}

#[test]
fn an_immutable_system_that_needs_a_login_at_every_boot() {
    let disks = Disks::new(&["immutable-console.img"]);
    disks.run(include_str!("immutable.yaml"), &["--image", "disk:immutable-console.img"], 0);
    disks.assert_got_in_through("the serial console");
}

#[test]
fn mkosi_with_netplan_and_its_own_data_for_cloud_init() {
    let disks = Disks::new(&["mkosi.raw"]);
    disks.run(include_str!("mkosi.yaml"), &[], 0);
    disks.assert_changed("server-1", &["rebooted once .* own data is used"]);
}

#[test]
fn a_firewall_that_blocks_the_api_is_the_products_fault() {
    let scenario = include_str!("nftables.yaml").replace("nftables.img", "blocked.img");
    let run = Disks::new(&["blocked.img"]).run(&scenario, &[], 1);
    run.assert_said(&["a firewall blocks TCP port 6443 from agent-1 to server-1", "identified as FIREWALL"]);
}
