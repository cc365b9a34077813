//! A boot that cannot go on is given up soon, with its reason.

use std::time::Duration;

use super::*;
use crate::lab::is_within;

/// Boots the first of these files as a disk. `more` are further fields of `image`.
#[track_caller]
fn assert_stalls(files: &[&str], more: &str, code: i32, reasons: &[&str]) -> String {
    let disks = Disks::new(files);
    let run = disks.run(&one_server(&format!("disk: {}, {more}", files[0]), ""), &[], code);
    run.failed_early_in("boot");
    run.assert_said(reasons);
    let written = |file| std::fs::metadata(run.dir.join(file)).unwrap().modified().unwrap();
    let silent = written("verdict.json").duration_since(written("nodes/server-1/console.log")).unwrap_or_default();
    assert!(is_within(silent, Duration::from_secs(30)), "the run ended {silent:?} after the console's last output");
    run.json("verdict.json")["failure"].to_string()
}

#[test]
fn no_boot_loader() {
    assert_stalls(&["no-loader.img"], "firmware: uefi", 1, &["the firmware found no bootable"]);
}

#[test]
fn the_prompt_of_grub() {
    assert_stalls(&["grub-prompt.img"], "", 1, &["the boot loader stopped at its prompt", "grub>"]);
}

#[test]
fn secure_boot() {
    assert_stalls(&["n3x-1.wic"], "firmware: uefi-secure-boot", 1, &["Secure Boot refused"]);
}

#[test]
fn a_kernel_panic() {
    let (files, more) = (["n3x-1.wic", "vmlinuz", "initrd.img"], format!("{KERNEL} init=/bin/false console=tty0"));
    let failure = assert_stalls(&files, &more, 1, &["Kernel panic", "last `console=` is tty0"]);
    assert!(failure.matches("Kernel panic").count() == 1 && !failure.contains("RAX: "), "{failure}");
}

#[test]
fn emergency_mode() {
    assert_stalls(&["emergency.wic"], "", 1, &["emergency or rescue mode", "`bus: sata`"]);
}

#[test]
fn no_driver_for_the_agents_port() {
    assert_stalls(&["no-virtio-console.wic"], "", 2, &["the kernel needs the driver virtio_console"]);
}
