//! How long a guest's file systems keep changes of metadata, such as a file's size, before they commit them.

use std::time::Duration;

use super::output::GuestOutput;

/// Prints the writable mounts of the file systems in `DEFAULTS_S`.
pub const COMMAND: &str = "grep -E '^[^ ]+ [^ ]+ (ext3|ext4|xfs|btrfs|f2fs) rw' /proc/mounts || [ $? = 1 ]";

/// The kernel's defaults: `commit` of ext4 and btrfs, `fs.xfs.xfssyncd_centisecs`, and `cp_interval` of f2fs.
const DEFAULTS_S: [(&str, u64); 5] = [("ext3", 5), ("ext4", 5), ("xfs", 30), ("btrfs", 30), ("f2fs", 60)];
/// What is assumed for any other file system.
const OTHER: Duration = Duration::from_secs(5);

/// The longest intervals among a guest's file systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitIntervals {
    /// By their types.
    pub default: Duration,
    /// By their mount option `commit`; zero if none has it.
    pub configured: Duration,
}

/// Reads the output of [`COMMAND`].
#[must_use]
pub fn read(output: &GuestOutput) -> CommitIntervals {
    let mut longest = CommitIntervals { default: OTHER, configured: Duration::ZERO };
    for line in String::from_utf8_lossy(output.bytes()).lines() {
        let [_, _, kind, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { continue };
        if let Some((_, seconds)) = DEFAULTS_S.into_iter().find(|(name, _)| *name == kind) {
            longest.default = longest.default.max(Duration::from_secs(seconds));
        }
        if let Some(seconds) = options.split(',').find_map(|one| one.strip_prefix("commit=")?.parse::<u32>().ok()) {
            longest.configured = longest.configured.max(Duration::from_secs(seconds.into()));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_interval_of_the_writable_file_systems_counts() {
        let mounts = tempfile::NamedTempFile::new().unwrap();
        for (text, expected_s) in [
            ("tmpfs /run tmpfs rw 0 0\n", (5, 0)),
            ("/dev/vda / ext4 rw,commit=600,data=ordered 0 0\n/dev/vdb /a ext4 rw,commit=1 0 0\n", (5, 600)),
            ("/dev/vda /var xfs rw,noquota 0 0\n/dev/vdb / ext4 rw 0 0\n", (30, 0)),
            ("/dev/vda / btrfs rw,commit=120 0 0\n/dev/vdb /a f2fs ro 0 0\n", (30, 120)),
            ("/dev/vda / f2fs rw 0 0\n", (60, 0)),
        ] {
            std::fs::write(&mounts, text).unwrap();
            let command = COMMAND.replace("/proc/mounts", mounts.path().to_str().unwrap());
            let output = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            let found = read(&output.stdout.into());
            assert_eq!((found.default.as_secs(), found.configured.as_secs()), expected_s, "{text}");
        }
    }
}
