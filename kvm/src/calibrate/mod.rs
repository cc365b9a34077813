//! Measures how fast guest code runs on this host, by timing a small guest. A lab's deadlines are scaled by the result.
//!
//! Each guest repeats one kind of work, and is timed from QEMU's start to its exit. The time of a guest that does nothing is
//! subtracted. Under nested KVM, plain code runs as fast as on hardware, but leaving the guest and touching new memory cost
//! many times as much. So under KVM these are timed too, and weighted by how often a boot does each.

mod amd64;
mod arm64;
mod work;

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use machine::command_line::{PANIC_ACTION, SANDBOX, own_descriptor};
use machine::speed::{Overheads, slowdown};
use machine::{Accel, AccelChoice, Arch, Calibration};
use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::time::timeout;

use crate::accel::AccelReport;
use crate::error::Error;
use crate::host::has_cpu_flag;
use crate::process::{CommandSpec, Handed, Supervisor};
use crate::sys::time_stamp;
use crate::vm::unfit_qemu;
use work::{Guest, Work};

/// How many exits and first touches are timed. Either takes some hundredths of a second on hardware.
const TIMED_EXITS: u32 = 8_000;
const TIMED_PAGES: u32 = 16_384;

/// How long one run may take.
const RUN_MAX: Duration = Duration::from_secs(10);

/// Measures the speed of guests under the chosen acceleration. This QEMU may be unable to use a KVM that passed the
/// probe. With `auto`, guests are then emulated, and the report says why.
pub async fn measure(
    report: AccelReport,
    arch: Arch,
    supervisor: &Supervisor,
) -> (AccelReport, Result<Calibration, Error>) {
    match calibrate(arch, report.accel, supervisor).await {
        Err(Error::Calibration { accel: Accel::Kvm, what }) if report.choice == AccelChoice::Auto => {
            (report.without_kvm(&what), calibrate(arch, Accel::Tcg, supervisor).await)
        }
        measured => (report, measured),
    }
}

/// Measures the speed of guests, in a few tenths of a second: by two runs of QEMU, two more under KVM, and one more if QEMU first
/// had to be read from the disk.
///
/// # Errors
/// [`Error::Calibration`] if the guest did not complete its loop, or any error from starting QEMU.
pub async fn calibrate(arch: Arch, accel: Accel, supervisor: &Supervisor) -> Result<Calibration, Error> {
    let many: u32 = match accel {
        // Either count takes about a twentieth of a second. That is ten times what a start of QEMU varies by, and
        // short, since every run of the harness waits for it.
        Accel::Kvm => 30_000_000,
        Accel::Tcg => 5_000_000,
    };
    let few = 1;
    let begin = if accel == Accel::Tcg && arch.spec().is_pc && has_steady_tsc() { Moment::now() } else { None };
    let mut start_up = run(arch, accel, Work::Loop(few), supervisor).await?;
    let full_run = run(arch, accel, Work::Loop(many), supervisor).await?;
    // The first start may include reading QEMU from the disk. Subtracting such a start would make a slow guest look
    // fast, so it is measured again.
    if full_run.elapsed < start_up.elapsed * 5 / 3 {
        let again = run(arch, accel, Work::Loop(few), supervisor).await?;
        start_up = if again.elapsed < start_up.elapsed { again } else { start_up };
    }
    let tsc_khz = begin.and_then(|begin| Moment::now()?.khz_since(&begin));
    let overhead_runs = match accel {
        Accel::Kvm => {
            let exits = run(arch, accel, Work::Exits(TIMED_EXITS), supervisor).await?;
            Some((exits, run(arch, accel, Work::FirstTouches(TIMED_PAGES), supervisor).await?))
        }
        Accel::Tcg => None,
    };
    let figures = |beyond: fn(RunTime, RunTime) -> Duration| {
        let each_s = |run: RunTime, count: u32| beyond(run, start_up).as_secs_f64() / f64::from(count);
        let overheads = overhead_runs.map(|(exits, touches)| Overheads {
            exit_us: each_s(exits, TIMED_EXITS) * 1e6,
            first_touch_us: each_s(touches, TIMED_PAGES) * 1e6,
        });
        (1.0 / each_s(full_run, many - few), overheads)
    };
    let ((iterations_per_s, overheads), own) = (figures(RunTime::beyond), figures(RunTime::cpu_beyond));
    let (slowdown, own_slowdown) = (slowdown(iterations_per_s, overheads), slowdown(own.0, own.1));
    Ok(Calibration { accel, iterations_per_s, overheads, slowdown, own_slowdown, measured: true, tsc_khz })
}

/// Whether the frequency of the host's time stamp counter does not vary.
fn has_steady_tsc() -> bool {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    // A guest has `tsc_known_freq` if its hypervisor reports the frequency (Linux,
    // `arch/x86/include/asm/cpufeatures.h`).
    has_cpu_flag(&cpuinfo, "constant_tsc") || has_cpu_flag(&cpuinfo, "tsc_known_freq")
}

/// A moment by the host's clock and by its time stamp counter.
struct Moment {
    at: Instant,
    ticks: u64,
}

impl Moment {
    /// `None` if there is no such counter.
    fn now() -> Option<Self> {
        // The thread may be interrupted between the two readings, so the closest pair of 50 counts.
        let sample = || {
            let at = Instant::now();
            let ticks = time_stamp()?;
            Some((at.elapsed(), Self { at, ticks }))
        };
        (0..50).filter_map(|_| sample()).min_by_key(|(apart, _)| *apart).map(|(_, moment)| moment)
    }

    /// The counter's frequency since an earlier moment.
    fn khz_since(&self, earlier: &Self) -> Option<u32> {
        let (ticks, took) = (self.ticks.checked_sub(earlier.ticks)?, self.at - earlier.at);
        let khz = u128::from(ticks) * 1_000_000 / took.as_nanos().max(1);
        // Less than 20 ms is too short to measure in, and no processor's counter is outside 100 MHz to 20 GHz.
        let is_sound = took >= Duration::from_millis(20) && (100_000..=20_000_000).contains(&khz);
        u32::try_from(khz).ok().filter(|_| is_sound)
    }
}

/// How long a run of QEMU took.
#[derive(Clone, Copy)]
struct RunTime {
    elapsed: Duration,
    cpu: Duration,
}

impl RunTime {
    /// How much longer this run took than `start_up`, a run without the loop. On a busy host a start alone can take
    /// longer than a start with the loop, so the difference in CPU time counts as well. The result is at least 1 ms,
    /// which is as good as the reference.
    fn beyond(self, start_up: Self) -> Duration {
        self.elapsed.saturating_sub(start_up.elapsed).max(self.cpu_beyond(start_up))
    }

    /// The same in CPU time, at least 1 ms.
    fn cpu_beyond(self, start_up: Self) -> Duration {
        self.cpu.saturating_sub(start_up.cpu).max(Duration::from_millis(1))
    }
}

async fn run(arch: Arch, accel: Accel, work: Work, supervisor: &Supervisor) -> Result<RunTime, Error> {
    let failed = |what: String| Error::Calibration { accel, what };
    let Guest { firmware, machine, done_status } = work.guest(arch);
    // The firmware is in memory, so that no file can be left behind. QEMU is handed its descriptor.
    let memory = memfd_create("harness-calibrate", MFdFlags::MFD_CLOEXEC)
        .map_err(|error| failed(format!("failed to create the firmware file: {error}")))?;
    let mut memory = File::from(memory);
    memory.write_all(&firmware).map_err(|error| failed(format!("failed to write the firmware file: {error}")))?;
    let path = own_descriptor(memory.as_raw_fd());
    let (accel_option, memory_option) = (accel.to_string(), format!("{}M", work.memory_mib()));
    let options = [
        "-sandbox",
        SANDBOX,
        "-nodefaults",
        "-no-user-config",
        "-display",
        "none",
        "-accel",
        &accel_option,
        "-cpu",
        arch.cpu_model(accel),
        "-m",
        &memory_option,
        "-bios",
        &path,
        // This option makes a QEMU that is too old for the VMs fail here, before anything is built for them.
        PANIC_ACTION[0],
        PANIC_ACTION[1],
    ];
    let command = CommandSpec::new("qemu calibration", arch.spec().qemu).args([machine, &options].concat());
    let begin = Instant::now();
    let process =
        supervisor.spawn_confined(command, Handed { fds: vec![memory.into()], kvm: accel == Accel::Kvm }).await?;
    let Ok(exit) = timeout(RUN_MAX, process.exited()).await else {
        process.terminate(Duration::ZERO).await?;
        return Err(failed(format!("a guest loop did not finish within {} ms", RUN_MAX.as_millis())));
    };
    let elapsed = begin.elapsed();
    if exit.code == Some(done_status) {
        return Ok(RunTime { elapsed, cpu: process.cpu_time().unwrap_or_default() });
    }
    if let Some(error) = unfit_qemu(&process.stderr_tail()) {
        return Err(error);
    }
    Err(failed(format!("QEMU {exit} (expected exit status {done_status}): {}", process.stderr_tail().trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_stamp_counter_is_measured_against_the_clock() {
        let begin = Moment::now().unwrap();
        assert_ne!(Moment::now().unwrap().ticks, begin.ticks);
        let khz = |ms, ticks| {
            Moment { at: begin.at + Duration::from_millis(ms), ticks: begin.ticks + ticks }.khz_since(&begin)
        };
        assert_eq!(khz(50, 130_000_000), Some(2_600_000));
        assert_eq!([khz(0, 0), khz(10, 26_000_000)], [None; 2], "too short to measure");
        assert_eq!([khz(50, 1000), khz(50, 2_000_000_000)], [None; 2], "no processor has such a counter");
        let reset = Moment { at: begin.at + Duration::from_secs(1), ticks: 0 };
        assert_eq!(reset.khz_since(&begin), None);
    }

    #[test]
    fn delayed_startup_does_not_make_the_guest_look_fast() {
        let took = |elapsed: u64, cpu: u64| RunTime {
            elapsed: Duration::from_millis(elapsed),
            cpu: Duration::from_millis(cpu),
        };
        assert_eq!(took(130, 110).beyond(took(60, 50)), Duration::from_millis(70), "an idle host");
        assert_eq!(took(350, 110).beyond(took(400, 50)), Duration::from_millis(60), "a busy one");
        assert_eq!(took(50, 50).beyond(took(60, 50)), Duration::from_millis(1), "hardware");
    }

    #[tokio::test]
    async fn every_kind_of_work_runs_to_its_end() {
        let supervisor = Supervisor::new().unwrap();
        for work in [Work::Loop(1000), Work::Exits(TIMED_EXITS), Work::FirstTouches(TIMED_PAGES)] {
            assert!(run(Arch::HOST, Accel::Tcg, work, &supervisor).await.is_ok(), "{work:?}");
        }
    }
}
