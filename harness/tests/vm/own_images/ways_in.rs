//! Each way into a guest other than systemd's credentials, before and after a reboot.

use super::*;

const REBOOT: &str = "steps: [{node: reboot, on: server-1}, {wait: cluster}]";

#[test]
fn cloud_init() {
    let disks = Disks::new(&["cloud.qcow2"]);
    disks.run(include_str!("cloud.yaml"), &[], 0);
    disks.assert_got_in_through("cloud-init");
    disks.assert_changed("server-1", &["configured the profile", "installed .*/k3s", "added .*/k3s-server.service"]);
}

#[test]
fn a_password_on_the_serial_console() {
    let disks = Disks::new(&["console.img"]);
    disks.run(include_str!("console.yaml"), &[], 0);
    disks.assert_got_in_through("the serial console");
    disks.assert_changed("server-1", &["configured the profile", "renamed .* to eth2"]);
    let found = Command::new("grep").args(["-rl", "open-sesame"]).arg(disks.path("state")).output().unwrap();
    assert_eq!(found.status.code(), Some(1), "these files contain the password: {found:?}");
}

#[test]
fn a_shell_on_hvc0() {
    let disks = Disks::new(&["hvc0.wic"]);
    disks.run(&one_server("disk: hvc0.wic", REBOOT), &[], 0);
    disks.assert_got_in_through("the console hvc0");
}

#[test]
fn a_user_with_a_key_and_sudo() {
    let disks = Disks::new(&["sudo.wic", "admin.key"]);
    disks.run(&one_server("disk: sudo.wic, login: {user: admin, key: admin.key}", REBOOT), &[], 0);
    disks.assert_got_in_through("the image's SSH server");
}
