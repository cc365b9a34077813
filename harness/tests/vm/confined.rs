//! Checks which host resources a compromised QEMU or switch could use, as reported by the kernel in a real run.

use crate::lab::Bench;

/// Asserts that every QEMU and every switch of a run is confined and has no rights. Tests that have two VMs running call this,
/// because a test of its own would have to boot them again.
#[track_caller]
pub(crate) fn assert_confined(bench: &Bench) {
    let (qemus, switches) = (bench.pids_of("qemu-system-x86_64"), bench.pids_of("vde_switch"));
    assert_eq!(qemus.len(), 2);
    assert!(!switches.is_empty());
    let mut users = Vec::new();
    for pid in qemus.into_iter().chain(switches) {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let field = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
            value.unwrap_or_else(|| panic!("no {name} in {status}")).split_whitespace().collect::<Vec<_>>().join(" ")
        };
        println!("{pid}: Uid {}, Gid {}, Groups {:?}", field("Uid"), field("Gid"), field("Groups"));
        assert_eq!((field("NoNewPrivs").as_str(), field("Seccomp").as_str()), ("1", "2"));
        assert_eq!(field("CapEff"), "0000000000000000");
        for ids in ["Uid", "Gid", "Groups"].map(field) {
            assert!(ids.split_whitespace().all(|id| id != "0"), "{status}");
        }
        users.push(field("Uid"));
        // Its open files are those it was handed, and no folder is among them.
        for fd in std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().filter_map(Result::ok) {
            let Ok(to) = std::fs::metadata(fd.path()) else { continue };
            assert!(!to.is_dir(), "it has {:?}", std::fs::read_link(fd.path()));
        }
    }
    assert_eq!(users[0], users[1], "one user for the QEMUs of a lab");
    assert_eq!(!users[2..].contains(&users[0]), nix::unistd::geteuid().is_root(), "{users:?}");
}
