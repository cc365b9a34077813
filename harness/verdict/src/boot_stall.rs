//! Decides whether a console shows a boot that has stalled, by the signs of the mode BOOT-STALLED.
//!
//! The classifier cannot do this during a run: it gets only complete lines, and a prompt does not end its line.

use std::sync::LazyLock;

use regex::Regex;

use crate::catalogue::{Meaning, Mode};

const MODE: &str = include_str!("../../catalogue/boot-stalled.yaml");
/// The sign that explains later ones: a firmware that has refused a disk goes on to report that it found none.
const CAUSE: &str = "secure-boot-refused";
/// The sign that stands for prompts that are too short to be found in logs.
const PROMPT: &str = "boot-loader-prompt";

/// Why a boot does not continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stall {
    /// The reason, as one clause.
    pub says: &'static str,
}

struct Matcher {
    name: String,
    says: String,
    is_recovery: bool,
    pattern: Regex,
    unless: Option<Regex>,
}

/// The signs that a console can show. A test rules out an invalid mode.
static SIGNS: LazyLock<Vec<Matcher>> = LazyLock::new(|| {
    let mode: Option<Mode> = support::text::yaml::parse(MODE, "boot-stalled.yaml").ok();
    let signs = mode.into_iter().flat_map(|mode| mode.signs).filter(|sign| sign.sources.is_empty());
    let compile = |pattern: &str| Regex::new(pattern).ok();
    signs
        .filter_map(|sign| {
            let (pattern, unless) = (compile(&sign.pattern)?, sign.unless.as_deref().and_then(compile));
            let is_recovery = sign.meaning == Meaning::Recovery;
            Some(Matcher { name: sign.name, says: sign.says, is_recovery, pattern, unless })
        })
        .collect()
});

/// The stall that these console lines end in, if any. The last line may be incomplete.
#[must_use]
pub fn stall_in(lines: &[String]) -> Option<Stall> {
    let mut found: Option<&'static Matcher> = None;
    for line in lines {
        let matches = |sign: &&Matcher| {
            sign.pattern.is_match(line) && !sign.unless.as_ref().is_some_and(|unless| unless.is_match(line))
        };
        match SIGNS.iter().find(matches) {
            Some(sign) if sign.is_recovery => found = None,
            Some(sign) if found.is_none_or(|found| found.name != CAUSE) => found = Some(sign),
            _ => {}
        }
    }
    // U-Boot's default prompt, and the UEFI shell's after a script has selected a file system.
    let last = lines.last().map_or("", |line| line.trim());
    let is_short_prompt = last == "=>" || (last.starts_with("FS") && last.ends_with("\\>"));
    let prompt = || SIGNS.iter().find(|sign| is_short_prompt && sign.name == PROMPT);
    found.or_else(prompt).map(|sign| Stall { says: &sign.says })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn says(console: &str) -> &'static str {
        stall_in(&console.lines().map(str::to_owned).collect::<Vec<_>>()).map_or("", |stall| stall.says)
    }

    const SKIPPED: &str = "BdsDxe: failed to load Boot0001 \"UEFI Misc Device\" from PciRoot(0x0)/Pci(0x2,0x0)";
    const STARTED: &str = "BdsDxe: starting Boot0002 \"UEFI Misc Device 2\" from PciRoot(0x0)/Pci(0x3,0x0)";
    const SHELL: &str = "BdsDxe: starting Boot0003 \"EFI Internal Shell\" from Fv(7CB8BDC9)\n\
                         Press ESC in 1 seconds to skip startup.nsh or any other key to continue.";

    #[test]
    fn stalls_are_named() {
        for (console, expected) in [
            ("Booting from Hard Disk...\nBoot failed: not a bootable disk\nNo bootable device.", "no bootable device"),
            (&format!("{SKIPPED}: Not Found\n{SHELL}\nShell>"), "UEFI shell"),
            (&format!("{SKIPPED}: Not Found\n>>Start PXE over IPv4."), "tries the network"),
            (&format!("{SKIPPED}: Access Denied\nBdsDxe: No bootable option or device was found."), "Secure Boot"),
            (&format!("{STARTED}\nerror: no such partition.\nEntering rescue mode...\ngrub rescue>"), "its prompt"),
            ("U-Boot 2023.01\nHit any key to stop autoboot:  0\n=>", "its prompt"),
            ("ALERT!  /dev/sda2 does not exist.  Dropping to a shell!\n(initramfs) [ 9.1] random: crng", "initramfs"),
            ("You are in emergency mode. After logging in\nPress Enter to continue.\n[ 99.0] audit", "emergency"),
            ("Please configure your system!\n-- Press any key to proceed --", "waits for an answer"),
        ] {
            assert!(says(console).contains(expected), "{console}: {:?}", says(console));
        }
    }

    #[test]
    fn healthy_boots_are_no_stall() {
        for console in [
            "",
            "Booting from DVD/CD...\nBoot failed: Could not read from CDROM (code 0003)\nBooting from Hard Disk...",
            &format!("{SKIPPED}: Not Found"),
            &format!("{SKIPPED}: Access Denied\n{STARTED}"),
            SHELL,
            &format!("{SHELL}\nShell> bootx64.efi"),
            "GNU GRUB  version 2.06\n*Debian GNU/Linux\nThe highlighted entry will be executed automatically in 5s.",
            "error: no suitable video mode found.\nPress any key to continue...",
            "error: bad shim signature.\n  Falling back to `Slot B'",
            "U-Boot 2023.01\nHit any key to stop autoboot:  2",
            "[ TIME ] Timed out waiting for device dev-sdb.device.\nnode login:",
        ] {
            assert_eq!(says(console), "", "{console}");
        }
    }
}
