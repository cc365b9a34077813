//! Measures how fast guest code runs on this host, by timing a small guest. A lab's deadlines are scaled by the result.
//!
//! The guest is a dedicated 64 KiB firmware image (`-bios`), so that nothing else runs. It loops over a
//! read-modify-write of memory, a call, a return and a conditional jump in 16-bit real mode, then writes to QEMU's
//! `isa-debug-exit` port. Unlike a plain counter, this mix exercises what makes translated code slow (address lookups,
//! indirect jumps). Two runs with different counts are timed from process start to exit, so that their difference is
//! the loop alone.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::accel::{Accel, AccelChoice, AccelReport};
use crate::error::Error;
use crate::process::{CommandSpec, Handed, Supervisor};
use crate::spec::{PANIC_ACTION, QEMU, SANDBOX, own_descriptor};
use crate::sys::time_stamp;
use crate::vm::unfit_qemu;

/// Iterations a second of the same four instructions run natively, which is what hardware virtualisation does with a guest's: 355 million at best in five runs of 200 million, as 64-bit
/// code, on a shared Intel Xeon at 2.6 GHz.
///
/// It is a fixed reference that makes figures of different hosts comparable. It was not measured under hardware KVM
/// itself, and a loop differs from a boot: TCG slows down the boot of Linux more than this loop.
pub const REFERENCE_ITERATIONS_PER_S: f64 = 350e6;

/// Iterations a second of the same loop under TCG (QEMU 7.2) on the same host: 72 to 99 million in three runs.
const TCG_TYPICAL_ITERATIONS_PER_S: f64 = 90e6;

/// The value that the guest writes to the exit port. QEMU then exits with `2 * value + 1` (QEMU,
/// `hw/misc/debugexit.c`).
const DONE: u8 = 0x2a;
const DONE_STATUS: i32 = 2 * DONE as i32 + 1;

/// Up to this slowdown a guest under KVM counts as running on hardware: there are no warnings, and k3s keeps its
/// default timeouts.
pub const SLOWDOWN_FINE: f64 = 3.0;

/// The largest slowdown that is reported. On a host that slow no test succeeds, however long it waits.
pub const SLOWDOWN_MAX: f64 = 20.0;

/// How long one run may take.
const RUN_MAX: Duration = Duration::from_secs(10);

/// The smallest firmware that QEMU's PC machines accept.
const FIRMWARE_BYTES: usize = 64 * 1024;

/// The speed of a guest on one virtual CPU.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    /// The acceleration that it was measured under.
    pub accel: Accel,
    /// Loop iterations a second.
    pub iterations_per_s: f64,
    /// How many times slower than [`REFERENCE_ITERATIONS_PER_S`], from 1 to [`SLOWDOWN_MAX`]. Callers can scale a
    /// timeout by it without clamping.
    pub slowdown: f64,
    /// The slowdown without the time that the guest waited for a core, so independent of other load on the host.
    #[serde(default = "hardware")]
    pub own_slowdown: f64,
    /// Whether it was measured on this host, or assumed.
    pub measured: bool,
    /// Frequency of the host's time stamp counter, which emulated guests see, too. `None` under KVM, or if the
    /// frequency varies or could not be measured.
    pub tsc_khz: Option<u32>,
}

impl Calibration {
    /// A typical figure for the acceleration, without measuring.
    #[must_use]
    pub fn assumed(accel: Accel) -> Self {
        let iterations_per_s = match accel {
            Accel::Kvm => REFERENCE_ITERATIONS_PER_S,
            Accel::Tcg => TCG_TYPICAL_ITERATIONS_PER_S,
        };
        Self::new(accel, iterations_per_s, false)
    }

    fn new(accel: Accel, iterations_per_s: f64, measured: bool) -> Self {
        let slowdown = slowdown(iterations_per_s);
        Self { accel, iterations_per_s, slowdown, own_slowdown: slowdown, measured, tsc_khz: None }
    }
}

fn slowdown(iterations_per_s: f64) -> f64 {
    (REFERENCE_ITERATIONS_PER_S / iterations_per_s).clamp(1.0, SLOWDOWN_MAX)
}

/// The default of [`Calibration::own_slowdown`], for calibrations stored before that field existed.
fn hardware() -> f64 {
    1.0
}

/// Measures the speed of guests under the chosen acceleration. This QEMU may be unable to use a KVM that passed the
/// probe. With `auto`, guests are then emulated, and the report says why.
pub async fn measure(report: AccelReport, supervisor: &Supervisor) -> (AccelReport, Result<Calibration, Error>) {
    match calibrate(report.accel, supervisor).await {
        Err(Error::Calibration { accel: Accel::Kvm, what }) if report.choice == AccelChoice::Auto => {
            (report.without_kvm(&what), calibrate(Accel::Tcg, supervisor).await)
        }
        measured => (report, measured),
    }
}

/// Measures the speed of guests, in about a fifth of a second: by two runs of QEMU, or three if QEMU first had to be read from the disk.
///
/// # Errors
/// [`Error::Calibration`] if the guest did not complete its loop, or any error from starting QEMU.
pub async fn calibrate(accel: Accel, supervisor: &Supervisor) -> Result<Calibration, Error> {
    let many: u32 = match accel {
        // Either count takes about a twentieth of a second. That is ten times what a start of QEMU varies by, and
        // short, since every run of the harness waits for it.
        Accel::Kvm => 30_000_000,
        Accel::Tcg => 5_000_000,
    };
    let few = 1;
    let begin = if accel == Accel::Tcg && has_steady_tsc() { Moment::now() } else { None };
    let mut start_up = run(accel, few, supervisor).await?;
    let full_run = run(accel, many, supervisor).await?;
    // The first start may include reading QEMU from the disk. Subtracting such a start would make a slow guest look
    // fast, so it is measured again.
    if full_run.elapsed < start_up.elapsed * 5 / 3 {
        let again = run(accel, few, supervisor).await?;
        start_up = if again.elapsed < start_up.elapsed { again } else { start_up };
    }
    let looped = full_run.beyond(start_up);
    let tsc_khz = begin.and_then(|begin| Moment::now()?.khz_since(&begin));
    let speed = |took: Duration| f64::from(many - few) / took.as_secs_f64();
    let own_slowdown = slowdown(speed(full_run.cpu_beyond(start_up)));
    Ok(Calibration { tsc_khz, own_slowdown, ..Calibration::new(accel, speed(looped), true) })
}

/// Whether the frequency of the host's time stamp counter does not vary.
fn has_steady_tsc() -> bool {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flags = cpuinfo.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
    // A guest has `tsc_known_freq` if its hypervisor reports the frequency (Linux,
    // `arch/x86/include/asm/cpufeatures.h`).
    flags.split_whitespace().any(|flag| matches!(flag, "constant_tsc" | "tsc_known_freq"))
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

async fn run(accel: Accel, iterations: u32, supervisor: &Supervisor) -> Result<RunTime, Error> {
    let failed = |what: String| Error::Calibration { accel, what };
    // The firmware is in memory, so that no file can be left behind. QEMU is handed its descriptor.
    let memory = memfd_create("harness-calibrate", MFdFlags::MFD_CLOEXEC)
        .map_err(|error| failed(format!("failed to create the firmware file: {error}")))?;
    let mut memory = File::from(memory);
    memory
        .write_all(&firmware(iterations))
        .map_err(|error| failed(format!("failed to write the firmware file: {error}")))?;
    let path = own_descriptor(memory.as_raw_fd());
    let accel_option = accel.to_string();
    let command = CommandSpec::new("qemu calibration", QEMU).args([
        "-sandbox",
        SANDBOX,
        "-nodefaults",
        "-no-user-config",
        "-display",
        "none",
        "-machine",
        "pc",
        "-accel",
        &accel_option,
        "-cpu",
        accel.cpu_model(),
        "-m",
        "16M",
        "-bios",
        &path,
        "-device",
        "isa-debug-exit,iobase=0xf4,iosize=0x04",
        // This option makes a QEMU that is too old for the VMs fail here, before anything is built for them.
        PANIC_ACTION[0],
        PANIC_ACTION[1],
    ]);
    let begin = Instant::now();
    let process =
        supervisor.spawn_confined(command, Handed { fds: vec![memory.into()], kvm: accel == Accel::Kvm }).await?;
    let Ok(exit) = timeout(RUN_MAX, process.exited()).await else {
        process.terminate(Duration::ZERO).await?;
        return Err(failed(format!(
            "a guest loop of {iterations} iterations did not finish within {} ms",
            RUN_MAX.as_millis()
        )));
    };
    let elapsed = begin.elapsed();
    if exit.code == Some(DONE_STATUS) {
        return Ok(RunTime { elapsed, cpu: process.cpu_time().unwrap_or_default() });
    }
    if let Some(error) = unfit_qemu(&process.stderr_tail()) {
        return Err(error);
    }
    Err(failed(format!("QEMU {exit} (expected exit status {DONE_STATUS}): {}", process.stderr_tail().trim())))
}

/// The firmware: the code at the image's start, and at the reset vector, 16 bytes before its end, a jump there.
fn firmware(iterations: u32) -> Vec<u8> {
    let [a, b, c, d] = iterations.to_le_bytes();
    #[rustfmt::skip]
    let code = [
        0x31, 0xc0,                   // 00     xor ax, ax
        0x8e, 0xd8,                   // 02     mov ds, ax
        0x8e, 0xd0,                   // 04     mov ss, ax
        0xbc, 0x00, 0x70,             // 06     mov sp, 0x7000
        0xbf, 0x00, 0x05,             // 09     mov di, 0x500
        0x66, 0xb9, a, b, c, d,       // 0c     mov ecx, iterations
        0xff, 0x05,                   // 12 l:  inc word [di]
        0xe8, 0x0a, 0x00,             // 14     call f
        0x66, 0x49,                   // 17     dec ecx
        0x75, 0xf7,                   // 19     jnz l
        0xb0, DONE,                   // 1b     mov al, DONE
        0xe6, 0xf4,                   // 1d     out 0xf4, al
        0xeb, 0xfe,                   // 1f     jmp $
        0xc3,                         // 21 f:  ret
    ];
    let mut image = vec![0xf4; FIRMWARE_BYTES];
    image[..code.len()].copy_from_slice(&code);
    // jmp far to f000:0000, where the image is, too. After a near jump, the code segment would be one that real mode cannot have, and
    // which a KVM without "unrestricted guest" emulates instruction by instruction.
    image[FIRMWARE_BYTES - 16..FIRMWARE_BYTES - 11].copy_from_slice(&[0xea, 0x00, 0x00, 0x00, 0xf0]);
    image
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_stamp_counter_is_measured_against_the_clock() {
        let Some(begin) = Moment::now().filter(|_| has_steady_tsc()) else { return };
        assert_eq!(begin.khz_since(&begin), None, "no time has passed");
        std::thread::sleep(Duration::from_millis(50));
        let first = Moment::now().unwrap();
        std::thread::sleep(Duration::from_millis(50));
        let (full_run, half) = (Moment::now().unwrap().khz_since(&begin).unwrap(), first.khz_since(&begin).unwrap());
        // The kernel accepts an error of a thousandth, too.
        assert!(full_run.abs_diff(half) < full_run / 1000, "{full_run} {half}");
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

    #[test]
    fn slowdown_is_against_the_reference_and_within_bounds() {
        // Measurements that cannot be right.
        for speed in [0.0, 1.0] {
            assert!((Calibration::new(Accel::Tcg, speed, true).slowdown - SLOWDOWN_MAX).abs() < 1e-9);
        }
        assert!((Calibration::new(Accel::Tcg, REFERENCE_ITERATIONS_PER_S / 8.0, true).slowdown - 8.0).abs() < 1e-9);
        assert!((Calibration::new(Accel::Kvm, REFERENCE_ITERATIONS_PER_S * 2.0, true).slowdown - 1.0).abs() < 1e-9);
        assert!(Calibration::assumed(Accel::Tcg).slowdown > Calibration::assumed(Accel::Kvm).slowdown);
        assert!(!Calibration::assumed(Accel::Tcg).measured);
    }

    #[test]
    fn the_firmware_holds_the_count_and_ends_at_the_reset_vector() {
        let image = firmware(0x0403_0201);
        assert_eq!(image.len(), FIRMWARE_BYTES);
        assert_eq!(image[0x0e..0x12], [1, 2, 3, 4]);
        let jump = &image[FIRMWARE_BYTES - 15..FIRMWARE_BYTES - 11];
        assert_eq!(jump, [0, 0, 0, 0xf0], "the jump leads to the image's first byte, by offset and segment");
        // Both jumps of the loop are relative to the instruction after them.
        let call = 0x17 + usize::from(u16::from_le_bytes([image[0x15], image[0x16]]));
        assert_eq!((image[0x14], image[call]), (0xe8, 0xc3), "the call leads to the `ret`");
        let back = 0x1b_usize.strict_add_signed(isize::from(i8::from_le_bytes([image[0x1a]])));
        assert_eq!((image[0x19], &image[back..back + 2]), (0x75, &[0xff, 0x05][..]), "the loop begins with the `inc`");
    }
}
