//! Probes how a machine is set up for CI jobs, without judging the results.

use camino::{Utf8Path, Utf8PathBuf};
use serde::Serialize;

/// Maximum number of services that are inspected.
const SERVICES_MAX: usize = 100;

/// Which parts of `ci/runner/setup` are in place for this user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RunnerSeen {
    /// Whether the machine is a hosted runner, which exists for one job only.
    pub hosted: bool,
    /// The `harness` on the PATH.
    pub harness: Option<Utf8PathBuf>,
    /// Whether this user is in the group `kvm`, or `None` if there is no such group.
    pub in_kvm_group: Option<bool>,
    /// Whether `/tmp` is private to one service.
    pub private_tmp: bool,
    /// Whether the ledger of labs is exempt from the cleanup of `/tmp`.
    pub ledger_kept: bool,
    /// Runner services that `ci/runner/setup` has not configured, and that have the default limits and `/tmp`.
    pub plain_services: Vec<String>,
    /// Whether a timer cleans up after this user's runs.
    pub cleaned: bool,
    /// Size limit for a user's run records, above which old ones are removed: `--keep-gib` of `ci/runner/setup`.
    pub keep_gib: Option<u64>,
}

impl RunnerSeen {
    /// Probes the file system below `root`, for a user with these groups.
    #[must_use]
    pub fn probe(root: &Utf8Path, user: &str, groups: &[u32]) -> Self {
        let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
        let units = root.join("etc/systemd/system");
        let timer = units.join(format!("timers.target.wants/harness-clean@{user}.timer"));
        Self {
            hosted: std::env::var("RUNNER_ENVIRONMENT").is_ok_and(|kind| kind == "github-hosted"),
            harness: which::which("harness").ok().and_then(|path| Utf8PathBuf::from_path_buf(path).ok()),
            in_kvm_group: in_group(&read("etc/group"), "kvm", (user, groups)),
            private_tmp: is_private(&read("proc/self/mountinfo")),
            ledger_kept: read("etc/tmpfiles.d/harness.conf").contains("/tmp/harness-ledger-"),
            plain_services: plain_services(&units),
            // Do not follow the link: it points to an absolute path, which is not below `root`.
            cleaned: timer.symlink_metadata().is_ok(),
            keep_gib: keep_gib(&read("etc/systemd/system/harness-clean@.service")),
        }
    }
}

/// Extracts the size limit on records from the cleanup service's unit file.
fn keep_gib(unit: &str) -> Option<u64> {
    let line = unit.lines().find(|line| line.contains("harness history gc "))?;
    line.split_once("--max-gib ")?.1.split_whitespace().next()?.parse().ok()
}

/// Whether a user is in a group of `/etc/group`, either listed there or through a primary group or a directory service.
/// Returns `None` if there is no such group.
fn in_group(group_file: &str, group: &str, (user, groups): (&str, &[u32])) -> Option<bool> {
    let rest = group_file.lines().find_map(|line| line.strip_prefix(group)?.strip_prefix(':'))?;
    let mut fields = rest.split(':').skip(1);
    let id: Option<u32> = fields.next().and_then(|id| id.parse().ok());
    let is_named = fields.next().unwrap_or_default().split(',').any(|member| member == user);
    Some(is_named || id.is_some_and(|id| groups.contains(&id)))
}

/// Whether `/tmp` is mounted from the folder that systemd creates for a service with `PrivateTmp=`.
fn is_private(mounts: &str) -> bool {
    let mut fields = mounts.lines().map(|line| line.split(' ').skip(3));
    fields.any(|mut line| {
        line.next().is_some_and(|root| root.contains("/systemd-private-")) && line.next() == Some("/tmp")
    })
}

/// The GitHub and GitLab runner services that have no drop-in from `ci/runner/setup`.
fn plain_services(units: &Utf8Path) -> Vec<String> {
    let Ok(entries) = units.read_dir_utf8() else { return Vec::new() };
    let is_runner = |name: &str| name.starts_with("actions.runner.") || name.starts_with("gitlab-runner");
    let names = entries.filter_map(|entry| Some(entry.ok()?.file_name().to_owned()));
    let runners = names.filter(|name| is_runner(name) && name.ends_with(".service")).take(SERVICES_MAX);
    let mut plain: Vec<String> =
        runners.filter(|name| !units.join(format!("{name}.d/harness.conf")).exists()).collect();
    plain.sort_unstable();
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setup_keeps_previously_set_limits() {
        let setup = include_str!("../../../../ci/runner/setup");
        let line = |start: &str| setup.lines().find(|line| line.starts_with(start)).unwrap();
        let written = line("ExecStart=-/usr/local/bin/harness history gc");
        let written = written.replace("${keep_days}", "7").replace("$keep_gib", "5") + "\n";
        assert_eq!(keep_gib(&written), Some(5));

        // The script reads its defaults from this unit.
        let unit = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(unit.path(), written).unwrap();
        let script = format!("cleaning={}\n{}\nkept max-age; kept max-gib", unit.path().display(), line("kept()"));
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "7\n5\n");
    }

    #[test]
    fn the_probe_detects_what_setup_writes() {
        let dir = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(dir.path()).unwrap();
        let write = |path: &str, text: &str| {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("etc/group", "kvmusers:x:1:ada\nkvm:x:104:ben,ci\n");
        write("etc/systemd/system/actions.runner.org.one.service", "");
        write("etc/systemd/system/ssh.service", "");
        write("proc/self/mountinfo", "36 25 8:1 /tmp/systemd-private-1a2b-x.service/tmp /tmp rw - ext4 /dev/sda1 rw\n");
        let seen = RunnerSeen::probe(root, "ci", &[]);
        assert_eq!(
            (seen.in_kvm_group, seen.private_tmp, seen.ledger_kept, seen.cleaned),
            (Some(true), true, false, false)
        );
        assert_eq!(seen.plain_services, ["actions.runner.org.one.service"]);

        write("etc/systemd/system/actions.runner.org.one.service.d/harness.conf", "");
        write("etc/systemd/system/timers.target.wants/harness-clean@ci.timer", "");
        write("etc/tmpfiles.d/harness.conf", "x /tmp/harness-ledger-*\n");
        write("proc/self/mountinfo", "36 25 8:1 / / rw - ext4 /dev/sda1 rw\n37 36 0:40 / /tmp rw - tmpfs tmpfs rw\n");
        let seen = RunnerSeen::probe(root, "ci", &[]);
        assert_eq!((seen.private_tmp, seen.ledger_kept, seen.cleaned), (false, true, true));
        assert!(seen.plain_services.is_empty());
        assert_eq!(RunnerSeen::probe(root, "ada", &[100]).in_kvm_group, Some(false));
        assert_eq!(RunnerSeen::probe(root, "ada", &[104]).in_kvm_group, Some(true), "her main group, say");
    }
}
