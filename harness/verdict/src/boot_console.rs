//! What to tell a user about the console of a boot that has failed.

use std::sync::LazyLock;

use crate::catalogue::Pattern;

/// How Linux announces a panic.
pub const PANIC: &str = "Kernel panic - not syncing";
/// What precedes the lines of a console in an error message.
pub const QUOTE_HEADING: &str = "last console output:";

/// A line of a kernel's dump of registers and of its call trace, on amd64 and arm64.
static DUMP: LazyLock<Pattern> = LazyLock::new(|| {
    Pattern::new(
        r"^(\[[^\]]*\])* *(R[A-Z0-9]{2}: |(CS|FS|CR2|DR[03]|PKRU|Code|pstate): |(x[0-9]+|pc|lr|sp) ?: |(\? )?\S+\+0x[0-9a-f]+/0x|</?(TASK|IRQ)>|Call [Tt]race:|Modules linked in:|Hardware name: |CPU: [0-9]|---\[ end )",
    )
});

/// A boot that has not found a partition, or has stopped as it would then.
static NO_PARTITION: LazyLock<Pattern> = LazyLock::new(|| {
    Pattern::new(
        r"emergency mode|root account is locked|Unable to mount root fs|Waiting for root (device|file system)|does not exist\. +Dropping to a shell|^\(initramfs\)|[Tt]imed out waiting for device|[Jj]ob .*dev-(sd|nvme)",
    )
});

/// An error message without the lines of a console that it quotes.
pub(crate) fn without_quote(error: &str) -> &str {
    error.split_once(QUOTE_HEADING).map_or(error, |(own, _)| own)
}

/// The lines up to a kernel panic, without registers and call traces. Lines without a panic are returned as they are.
#[must_use]
pub fn up_to_panic(mut lines: Vec<String>) -> Vec<String> {
    let is_panic = |line: &String| line.contains(PANIC) && !line.contains("---[ end ");
    if let Some(panic) = lines.iter().rposition(is_panic) {
        lines.truncate(panic + 1);
        lines.retain(|line| !DUMP.is_match(line.as_bytes()));
    }
    lines
}

/// What to change in the scenario or in the image, if the last lines of a console suggest something.
#[must_use]
pub fn hint(lines: &[String]) -> Option<&'static str> {
    if lines.iter().any(|line| line.contains("JeOS Firstboot")) {
        return Some(
            "jeos-firstboot waits for answers, and nobody can log in until it has them: give them in the image's \
             /etc/jeos-firstboot.conf, or remove /var/lib/YaST2/reconfig_system from it",
        );
    }
    lines.iter().any(|line| NO_PARTITION.is_match(line.as_bytes())).then_some(
        "if the image's fstab or `root=` names /dev/sda or /dev/nvme0n1, set `bus: sata` or `bus: nvme` in the \
         scenario's `image`; by default, the disk is /dev/vda",
    )
}

/// Says so if a kernel command line sends the output of programs to another console than the one that is recorded.
#[must_use]
pub fn hidden_console(cmdline: &str) -> Option<String> {
    let last = cmdline.split_whitespace().filter_map(|word| word.strip_prefix("console=")).next_back()?;
    let name = last.split(',').next().filter(|name| !["ttyS0", "ttyAMA0"].contains(name))?;
    Some(format!(
        "the kernel's last `console=` is {name}, so the messages of the initrd and of systemd are not recorded; the \
         serial console must come last"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<String> {
        text.lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_panic_is_shown_with_what_came_before_it() {
        let (cause, panic) =
            ("[ 1.9] BUG: kernel NULL pointer dereference", "[ 2.1] Kernel panic - not syncing: Fatal exception");
        let dump = "[ 2.0] RIP: 0010:nvme_probe+0x1b/0x40\n[ 2.0] R10: 0000000000000008\n[ 2.0][ T1] x29: ffff8000 x28: 0\n\
                    [ 2.0] Call Trace:\n[ 2.0]  <TASK>\n[ 2.0]  ? do_exit+0x15/0x20";
        let end = "[ 2.2] Kernel Offset: disabled\n[ 2.2] ---[ end Kernel panic - not syncing: Fatal exception ]---";
        assert_eq!(up_to_panic(lines(&[cause, dump, panic, dump, end].join("\n"))), [cause, panic]);
        assert_eq!(up_to_panic(lines(dump)), lines(dump));
    }

    #[test]
    fn hints_fit_the_console() {
        for (console, expected) in [
            ("You are in emergency mode. After logging in", "`bus: sata`"),
            ("[ 2.1] Kernel panic - not syncing: VFS: Unable to mount root fs on unknown-block(0,0)", "`bus: sata`"),
            ("[ 1.2] Waiting for root device /dev/sda2...", "`bus: sata`"),
            ("openSUSE MicroOS\nlqqqqJeOS Firstbootqqqqk\nx Welcome to openSUSE MicroOS!", "jeos-firstboot.conf"),
        ] {
            assert!(hint(&lines(console)).is_some_and(|hint| hint.contains(expected)), "{console}");
        }
        assert_eq!(hint(&lines("grub>")), None);
    }

    #[test]
    fn the_serial_console_must_come_last() {
        assert!(hidden_console("rw console=ttyS0,115200 console=tty0 quiet").unwrap().contains("is tty0"));
        for cmdline in ["console=tty0 console=ttyS0,115200n8", "console=ttyAMA0", "root=/dev/vda"] {
            assert_eq!(hidden_console(cmdline), None);
        }
    }
}
