//! Judges whether the machine can be a CI runner. Pure.

use super::{Area, Finding, KvmDevice, RunnerSeen, Seen};

/// Default size limit for run records, above which the hourly cleanup removes old ones: `--keep-gib` of
/// `ci/runner/setup`.
pub(super) const KEEP_GIB: u64 = 20;

/// Judges the runner probe's results, if that probe was requested.
pub(super) fn findings(seen: &Seen) -> Vec<Finding> {
    let Some(runner) = &seen.runner else { return Vec::new() };
    let setup = setup(seen, runner);
    let program = match &runner.harness {
        Some(path) => ok("harness", path.as_str()),
        None => ok("harness", "not on the PATH").warning("jobs will not find `harness`", &setup),
    };
    if runner.hosted {
        return vec![program, ok("machine", "hosted runner, discarded after each job: no cleanup or sharing needed")];
    }
    vec![
        program,
        group(seen, runner, &setup),
        services(runner, &setup),
        ledger(runner, &setup),
        cleaning(seen, runner, &setup),
        disk_space(seen, runner, &setup),
    ]
}

/// Free space in the folder that holds the records.
fn free_mib(seen: &Seen) -> Option<u64> {
    seen.folders.iter().find(|folder| folder.chosen_by == "--state-dir")?.free_mib
}

fn keep_gib(runner: &RunnerSeen) -> u64 {
    runner.keep_gib.unwrap_or(KEEP_GIB)
}

/// Suggests a lower limit on records if the current one exceeds the free disk space.
fn lower_keep_gib(seen: &Seen, runner: &RunnerSeen) -> Option<u64> {
    let free_mib = free_mib(seen)?;
    // Half of the free space, since labs and images have to fit as well.
    let half_gib = (free_mib / 2048).max(1);
    (free_mib / 1024 < keep_gib(runner) && half_gib < keep_gib(runner)).then_some(half_gib)
}

/// The single command that fixes all findings in this module.
fn setup(seen: &Seen, runner: &RunnerSeen) -> String {
    let mut command = "sudo ci/runner/setup ".to_owned();
    if runner.harness.is_none() {
        command.push_str("--harness FILE ");
    }
    if let Some(gib) = lower_keep_gib(seen, runner) {
        command.push_str(&format!("--keep-gib {gib} "));
    }
    command + &seen.user
}

fn ok(name: &str, text: impl Into<String>) -> Finding {
    Finding::ok(Area::Runner, name, text)
}

fn group(seen: &Seen, runner: &RunnerSeen, setup: &str) -> Finding {
    let name = "group kvm";
    if seen.root {
        return ok(name, "not needed for root");
    }
    match (runner.in_kvm_group, seen.accel.device) {
        (Some(true), KvmDevice::Forbidden) => {
            ok(name, format!("{} is a member, but has no access to /dev/kvm", seen.user))
                .warning("this process started before the user was added, or /dev/kvm belongs to another group", setup)
        }
        (Some(true), _) => ok(name, format!("{} is a member", seen.user)),
        (_, device) => {
            let consequence = match device {
                KvmDevice::Accessible => "/dev/kvm is accessible now, but may not be after a reboot",
                KvmDevice::Absent | KvmDevice::Forbidden => "guests are emulated, which is many times slower",
            };
            ok(name, format!("{} is not a member", seen.user)).warning(consequence, setup)
        }
    }
}

fn services(runner: &RunnerSeen, setup: &str) -> Finding {
    let name = "services";
    if runner.plain_services.is_empty() {
        return ok(name, "limits are set for all runner services");
    }
    ok(name, format!("no limits are set for {}", runner.plain_services.join(", ")))
        .warning("jobs have a low limit on open files, and may not see other runners' labs", setup)
}

fn ledger(runner: &RunnerSeen, setup: &str) -> Finding {
    let name = "shared ledger";
    if runner.private_tmp {
        ok(name, "this service has a private /tmp")
            .warning("other runners' labs are not visible, so together they can overload the machine (FM-5)", setup)
    } else if runner.ledger_kept {
        ok(name, "in the shared /tmp, excluded from automatic cleanup")
    } else {
        ok(name, "in the shared /tmp, not excluded from automatic cleanup")
            .warning("a lab that runs for days may be dropped from the ledger", setup)
    }
}

fn cleaning(seen: &Seen, runner: &RunnerSeen, setup: &str) -> Finding {
    if runner.cleaned {
        ok("cleaning", "every hour")
    } else {
        ok("cleaning", format!("no timer for {}", seen.user))
            .warning("old records, images and leftovers of killed jobs will fill the disk", setup)
    }
}

fn disk_space(seen: &Seen, runner: &RunnerSeen, setup: &str) -> Finding {
    let Some(free_mib) = free_mib(seen) else { return ok("room", "unknown") };
    let disk_space = ok("room", format!("{free_mib} MiB free for records"));
    if lower_keep_gib(seen, runner).is_none() {
        return disk_space;
    }
    let limit_mib = keep_gib(runner) * 1024;
    disk_space.warning(
        format!("records are only removed once they exceed {limit_mib} MiB, so the disk will fill up first"),
        setup,
    )
}
