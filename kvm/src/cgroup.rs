//! Memory limits from the control groups of this process: those of its container, service or user session.
//!
//! A group is bound by its own limit and by those of all its ancestors. A container sees some of these, or only its
//! own.

use camino::{Utf8Component, Utf8Path, Utf8PathBuf};

/// What the limits allow this process, in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    /// The smallest limit.
    pub(crate) total_mib: u64,
    /// The smallest headroom under any limit, counting reclaimable caches as free.
    pub(crate) available_mib: u64,
}

/// A control group of this process that limits memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryGroup {
    /// The controller name in `/proc/PID/cgroup`: `memory`, or empty for cgroup v2.
    pub controller: &'static str,
    /// Its path, as `/proc/PID/cgroup` has it.
    pub path: Utf8PathBuf,
    /// Memory available to new programs in the group without swapping.
    pub available_mib: u64,
}

impl MemoryGroup {
    /// All such groups of this process, innermost first.
    #[must_use]
    pub fn all() -> Vec<Self> {
        Self::read(|path| std::fs::read_to_string(path).unwrap_or_default())
    }

    fn read(read: impl Fn(&str) -> String) -> Vec<Self> {
        let group = |(group, limit): (Group, MemoryLimit)| Self {
            controller: group.version.controller,
            path: group.path,
            available_mib: limit.available_mib,
        };
        limits(&read).into_iter().map(group).collect()
    }

    /// Whether another process is bound by the same limit, by being in this group or a descendant. `false` if the
    /// process is not visible.
    #[must_use]
    pub fn has(&self, pid: u32) -> bool {
        self.contains_process(&std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default())
    }

    fn contains_process(&self, groups: &str) -> bool {
        // cgroup_namespaces(7): the path of a group outside of this container begins with `/..`.
        let is_outside = |path: &Utf8Path| path.components().any(|part| part == Utf8Component::ParentDir);
        let path = path_in(groups, self.controller).map(Utf8Path::new);
        path.is_some_and(|path| path.starts_with(&self.path) && !is_outside(path))
    }
}

/// A group that a process is in.
struct Group {
    version: &'static Version,
    /// Its path, as `/proc/PID/cgroup` has it.
    path: Utf8PathBuf,
    /// Where its files are.
    folder: Utf8PathBuf,
}

/// A version of control groups, with the files of a group.
struct Version {
    /// The controller name of these groups in `/proc/self/cgroup`.
    controller: &'static str,
    /// Files that hold a limit in bytes. A non-numeric value means no limit.
    limits: &'static [&'static str],
    used: &'static str,
    /// The `memory.stat` keys for memory that the kernel reclaims when the group needs it.
    reclaimable: &'static [&'static str],
}

/// Linux, `Documentation/admin-guide/cgroup-v1/memory.rst`.
const V1: Version = Version {
    controller: "memory",
    limits: &["memory.limit_in_bytes"],
    used: "memory.usage_in_bytes",
    reclaimable: &["total_active_file", "total_inactive_file"],
};

/// Linux, `Documentation/admin-guide/cgroup-v2.rst`. Above `memory.high`, a group is slowed down until it is of no use.
const V2: Version = Version {
    controller: "",
    limits: &["memory.max", "memory.high"],
    used: "memory.current",
    reclaimable: &["active_file", "inactive_file", "slab_reclaimable"],
};

/// The combined limits of all visible groups of this process; `None` if there are none. `read` returns a file's text,
/// or an empty string if it cannot be read.
pub(crate) fn memory_limit(read: impl Fn(&str) -> String) -> Option<MemoryLimit> {
    let limits = limits(&read).into_iter().map(|(_, limit)| limit);
    limits.reduce(|a, b| MemoryLimit {
        total_mib: a.total_mib.min(b.total_mib),
        available_mib: a.available_mib.min(b.available_mib),
    })
}

/// The groups of this process that have a limit.
fn limits(read: &impl Fn(&str) -> String) -> Vec<(Group, MemoryLimit)> {
    let (own, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
    let all = mounts.lines().filter_map(|mount| groups(mount, &own)).flatten();
    all.filter_map(|group| limit_of(&group, read).map(|limit| (group, limit))).collect()
}

/// The path of a process's group, from the text of its `/proc/PID/cgroup`.
fn path_in<'a>(groups: &'a str, controller: &str) -> Option<&'a str> {
    // cgroups(7): a number, controllers, the group's path. Version 2 names no controllers.
    groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })
}

/// This process's group and its ancestors, if `mount`, a line of `/proc/self/mountinfo`, is a cgroup file system that
/// contains them.
fn groups(mount: &str, own: &str) -> Option<Vec<Group>> {
    // proc_pid_mountinfo(5): the fourth and fifth fields are the part that is mounted, and where; after the dash come the
    // file system's type, its source and its options.
    let (place, kind) = mount.split_once(" - ")?;
    let (mut place, mut kind) = (place.split(' ').skip(3).map(unescaped), kind.split(' '));
    let (root, at) = (place.next()?, Utf8PathBuf::from(place.next()?));
    let version = match (kind.next()?, kind.nth(1)?) {
        ("cgroup2", _) => &V2,
        ("cgroup", options) if options.split(',').any(|option| option == V1.controller) => &V1,
        _ => return None,
    };
    let below = Utf8Path::new(path_in(own, version.controller)?).strip_prefix(&root).ok()?;
    let group = |below: &Utf8Path| Group { version, path: Utf8Path::new(&root).join(below), folder: at.join(below) };
    Some(below.ancestors().map(group).collect())
}

/// Decodes the octal escapes in a path from `/proc/self/mountinfo`.
fn unescaped(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

fn limit_of(Group { version, folder, .. }: &Group, read: impl Fn(&str) -> String) -> Option<MemoryLimit> {
    let text = |file: &str| read(folder.join(file).as_str());
    let bytes = |file: &str| text(file).trim().parse::<u64>().ok();
    let limit = version.limits.iter().filter_map(|file| bytes(file)).min()?;
    let stat = text("memory.stat");
    let lines = stat.lines().filter_map(|line| line.split_once(' '));
    let reclaimable = lines.filter(|(name, _)| version.reclaimable.contains(name));
    let reclaimable: u64 = reclaimable.filter_map(|(_, bytes)| bytes.parse::<u64>().ok()).sum();
    let in_use = bytes(version.used).unwrap_or(0).saturating_sub(reclaimable);
    Some(MemoryLimit { total_mib: limit >> 20, available_mib: limit.saturating_sub(in_use) >> 20 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn reading(files: &[(&str, &str)]) -> impl Fn(&str) -> String {
        |path| {
            let found = files.iter().find(|(name, _)| *name == path);
            found.map(|(_, text)| (*text).to_owned()).unwrap_or_default()
        }
    }

    /// The limits on a host with these files.
    fn limit(files: &[(&str, &str)]) -> Option<(u64, u64)> {
        memory_limit(reading(files)).map(|limit| (limit.total_mib, limit.available_mib))
    }

    /// As `docker run --memory 8g` on a host with version 2.
    #[test]
    fn container_is_limited_by_its_own_group() {
        let stat = format!("anon {GIB}\nfile {GIB}\ninactive_file {}\nactive_file {}\nshmem 9\n", GIB / 2, GIB / 4);
        let files = |max, used| {
            limit(&[
                ("/proc/self/cgroup", "0::/\n"),
                (
                    "/proc/self/mountinfo",
                    "1501 1500 0:163 / / rw,relatime master:5 - overlay overlay rw,lowerdir=/a:/b\n\
                     1505 1504 0:29 / /sys/fs/cgroup ro,nosuid,nodev,noexec,relatime - cgroup2 cgroup rw,nsdelegate\n",
                ),
                ("/sys/fs/cgroup/memory.max", max),
                ("/sys/fs/cgroup/memory.high", "max\n"),
                ("/sys/fs/cgroup/memory.current", used),
                ("/sys/fs/cgroup/memory.stat", &stat),
            ])
        };
        assert_eq!(files("8589934592\n", "2147483648\n"), Some((8192, 6912)));
        assert_eq!(files("1073741824\n", "4294967296\n"), Some((1024, 0)), "its limit was lowered");
        assert_eq!(files("max\n", "2147483648\n"), None);
    }

    /// As a service with `MemoryHigh=4G` in a slice with `MemoryMax=6G`, of which others have taken 3 GiB.
    #[test]
    fn ancestor_groups_count() {
        let files = [
            ("/proc/self/cgroup", "0::/ci.slice/ci-a\\x2db.slice/runner.service\n"),
            ("/proc/self/mountinfo", "35 24 0:30 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw\n"),
            ("/sys/fs/cgroup/ci.slice/memory.max", "6442450944\n"),
            ("/sys/fs/cgroup/ci.slice/memory.current", "3221225472\n"),
            ("/sys/fs/cgroup/ci.slice/ci-a\\x2db.slice/memory.max", "max\n"),
            ("/sys/fs/cgroup/ci.slice/ci-a\\x2db.slice/runner.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/ci.slice/ci-a\\x2db.slice/runner.service/memory.high", "4294967296\n"),
            ("/sys/fs/cgroup/ci.slice/ci-a\\x2db.slice/runner.service/memory.current", "0\n"),
        ];
        assert_eq!(limit(&files), Some((4096, 3072)));
        let groups = MemoryGroup::read(reading(&files));
        let [service, slice] = &groups[..] else { panic!("{groups:?}") };
        assert_eq!((service.available_mib, slice.available_mib), (4096, 3072));
        let shares = |group: &MemoryGroup, path: &str| group.contains_process(&format!("0::{path}\n"));
        let runner = "/ci.slice/ci-a\\x2db.slice/runner.service";
        assert!(shares(service, runner) && shares(slice, runner) && shares(slice, "/ci.slice/other.service"));
        for other in ["/ci.slice-2/runner.service", "/", "/ci.slice/../user.slice"] {
            assert!(!shares(slice, other), "{other}");
        }
        assert!(
            !shares(service, "/ci.slice/other.service") && !slice.contains_process(""),
            "a process that cannot be seen"
        );
    }

    /// Version 1 mounts a part of the groups into a container, whose processes see the whole path of their group.
    #[test]
    fn cgroup_v1_uses_different_files() {
        let files = |group| {
            limit(&[
                ("/proc/self/cgroup", group),
                (
                    "/proc/self/mountinfo",
                    "710 709 0:33 /docker/a\\134x2db /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                     712 709 0:35 /docker/a\\134x2db /sys/fs/cgroup/memory ro master:17 - cgroup cgroup rw,memory\n",
                ),
                ("/sys/fs/cgroup/cpu/memory.limit_in_bytes", "1"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "8589934592\n"),
                ("/sys/fs/cgroup/memory/memory.usage_in_bytes", "2147483648\n"),
                (
                    "/sys/fs/cgroup/memory/memory.stat",
                    "cache 5\nactive_file 7\ntotal_inactive_file 1048576\ntotal_active_file 1073741824\n",
                ),
            ])
        };
        assert_eq!(files("4:memory:/docker/a\\x2db\n1:name=systemd:/docker/a\\x2db\n0::/\n"), Some((8192, 7169)));
        assert_eq!(files("4:memory:/elsewhere\n"), None, "its group is not mounted");
    }

    #[test]
    fn a_machine_without_groups_has_no_limit() {
        assert_eq!((limit(&[]), MemoryGroup::read(reading(&[]))), (None, Vec::new()));
        assert_eq!(limit(&[("/proc/self/cgroup", "::\nx\n"), ("/proc/self/mountinfo", "a - cgroup2\n - \n")]), None);
    }
}
