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
        None => ok("harness", "not on the PATH").warning("a job finds no `harness`", &setup),
    };
    if runner.hosted {
        return vec![program, ok("machine", "goes with its job: nothing has to be cleaned up or shared")];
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
        return ok(name, "root needs none");
    }
    match (runner.in_kvm_group, seen.accel.device) {
        (Some(true), KvmDevice::Forbidden) => ok(name, format!("{} is in it, and /dev/kvm is closed", seen.user))
            .warning("this process is older than that, or /dev/kvm has another group", setup),
        (Some(true), _) => ok(name, format!("{} is in it", seen.user)),
        (_, device) => {
            let consequence = match device {
                KvmDevice::Accessible => "/dev/kvm is open now, and may be closed after the next start",
                KvmDevice::Absent | KvmDevice::Forbidden => "guests are emulated, many times slower",
            };
            ok(name, format!("{} is not in it", seen.user)).warning(consequence, setup)
        }
    }
}

fn services(runner: &RunnerSeen, setup: &str) -> Finding {
    let name = "services";
    if runner.plain_services.is_empty() {
        return ok(name, "each runner's has its limits");
    }
    ok(name, format!("nothing is set for {}", runner.plain_services.join(", ")))
        .warning("its jobs may open few files, and may not see the labs of other runners", setup)
}

fn ledger(runner: &RunnerSeen, setup: &str) -> Finding {
    let name = "shared ledger";
    if runner.private_tmp {
        ok(name, "/tmp is this service's own")
            .warning("labs of other runners are not seen: together they take more than the machine has (FM-5)", setup)
    } else if runner.ledger_kept {
        ok(name, "in the /tmp of all, and left alone")
    } else {
        ok(name, "in the /tmp of all, which may be tidied up")
            .warning("a lab that runs for days may be forgotten", setup)
    }
}

fn cleaning(seen: &Seen, runner: &RunnerSeen, setup: &str) -> Finding {
    if runner.cleaned {
        ok("cleaning", "every hour")
    } else {
        ok("cleaning", format!("no timer for {}", seen.user))
            .warning("what killed jobs leave, old records and images stay until the disk is full", setup)
    }
}

fn disk_space(seen: &Seen, runner: &RunnerSeen, setup: &str) -> Finding {
    let Some(free_mib) = free_mib(seen) else { return ok("room", "not known") };
    let disk_space = ok("room", format!("{free_mib} MiB free for records"));
    if lower_keep_gib(seen, runner).is_none() {
        return disk_space;
    }
    let limit_mib = keep_gib(runner) * 1024;
    disk_space.warning(
        format!("records are removed only when they take more than {limit_mib} MiB: the disk is full before"),
        setup,
    )
}
