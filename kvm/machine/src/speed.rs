//! How fast guests run on a host, compared with hardware.

use serde::{Deserialize, Serialize};

use crate::Accel;

/// Iterations a second of the same four instructions run natively, which is what hardware virtualisation does with a guest's: 355 million at best in five runs of 200 million, as 64-bit
/// code, on a shared Intel Xeon at 2.6 GHz.
///
/// It is a fixed reference that makes figures of different hosts comparable. It was not measured under hardware KVM
/// itself, and a loop differs from a boot: TCG slows down the boot of Linux more than this loop.
pub const REFERENCE_ITERATIONS_PER_S: f64 = 350e6;

/// Iterations a second of the same loop under TCG (QEMU 7.2) on the same host: 72 to 99 million in three runs.
const TCG_TYPICAL_ITERATIONS_PER_S: f64 = 90e6;

/// The cost of exits and first touches on hardware. These are estimates, on the slow side; they were not measured.
const REFERENCE_OVERHEADS: Overheads = Overheads { exit_us: 5.0, first_touch_us: 2.0 };

/// What a boot of the shipped image consists of on hardware: seconds of guest code (an estimate), and exits and pages as KVM
/// counted them.
const BOOT_CODE_S: f64 = 1.5;
const BOOT_EXITS: f64 = 53_000.0;
const BOOT_PAGES: f64 = 34_000.0;

/// Up to this slowdown a guest under KVM counts as running on hardware: there are no warnings, and k3s keeps its
/// default timeouts.
pub const SLOWDOWN_FINE: f64 = 3.0;

/// The largest slowdown that is reported. On a host that slow no test succeeds, however long it waits.
pub const SLOWDOWN_MAX: f64 = 20.0;

/// The speed of a guest on one virtual CPU.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    /// The acceleration that it was measured under.
    pub accel: Accel,
    /// Loop iterations a second.
    pub iterations_per_s: f64,
    /// `None` unless they were measured under KVM.
    #[serde(default)]
    pub overheads: Option<Overheads>,
    /// How many times slower than on hardware, from 1 to [`SLOWDOWN_MAX`]. Callers can scale a timeout by it without
    /// clamping.
    pub slowdown: f64,
    /// The slowdown without the time that the guest waited for a core, so independent of other load on the host.
    #[serde(default = "hardware")]
    pub own_slowdown: f64,
    /// Whether it was measured on this host, or assumed.
    pub measured: bool,
    /// Frequency of the host's time stamp counter, which emulated PCs see, too. `None` for other guests, or if the
    /// frequency varies or could not be measured.
    pub tsc_khz: Option<u32>,
}

/// What virtualisation adds to a guest's own code.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Overheads {
    /// Microseconds for an exit to QEMU and back.
    pub exit_us: f64,
    /// Microseconds for the first write to 4 KiB of RAM.
    pub first_touch_us: f64,
}

impl Overheads {
    /// The seconds of a boot with these overheads, if guest code runs `code` times slower than on hardware.
    fn boot_s(self, code: f64) -> f64 {
        BOOT_CODE_S * code + (BOOT_EXITS * self.exit_us + BOOT_PAGES * self.first_touch_us) / 1e6
    }
}

/// Checks a slowdown that the user has given.
pub fn check_slowdown(slowdown: f64) -> Result<f64, String> {
    let is_valid = (1.0..=SLOWDOWN_MAX).contains(&slowdown);
    is_valid.then_some(slowdown).ok_or_else(|| format!("expected a number from 1 to {SLOWDOWN_MAX}"))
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

    /// Replaces the slowdown by the one that the user has given, if any.
    #[must_use]
    pub fn unless_given(self, given: Option<f64>) -> Self {
        given.map_or(self, |slowdown| Self { slowdown, own_slowdown: slowdown, measured: false, ..self })
    }

    /// The speed of a lab with guests of both speeds: the worse of each figure.
    #[must_use]
    pub fn slower(self, other: Self) -> Self {
        Self {
            accel: if self.accel == other.accel { self.accel } else { Accel::Tcg },
            own_slowdown: self.own_slowdown.max(other.own_slowdown),
            measured: self.measured && other.measured,
            tsc_khz: self.tsc_khz.or(other.tsc_khz),
            ..if other.slowdown > self.slowdown { other } else { self }
        }
    }

    fn new(accel: Accel, iterations_per_s: f64, measured: bool) -> Self {
        let slowdown = slowdown(iterations_per_s, None);
        Self { accel, iterations_per_s, overheads: None, slowdown, own_slowdown: slowdown, measured, tsc_khz: None }
    }
}

/// How much slower than on hardware guest code runs, or a boot, whichever is worse.
#[must_use]
pub fn slowdown(iterations_per_s: f64, overheads: Option<Overheads>) -> f64 {
    let code = (REFERENCE_ITERATIONS_PER_S / iterations_per_s).max(1.0);
    let boot = overheads.map_or(1.0, |overheads| overheads.boot_s(code) / REFERENCE_OVERHEADS.boot_s(1.0));
    code.max(boot).min(SLOWDOWN_MAX)
}

/// The default of [`Calibration::own_slowdown`], for calibrations stored before that field existed.
fn hardware() -> f64 {
    1.0
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn nested_kvm_is_slow_although_its_loop_is_not() {
        let with =
            |exit_us, first_touch_us| slowdown(REFERENCE_ITERATIONS_PER_S, Some(Overheads { exit_us, first_touch_us }));
        assert!((with(5.0, 2.0) - 1.0).abs() < 1e-9);
        assert!((with(1.0, 0.1) - 1.0).abs() < 1e-9, "faster than the reference");
        assert!(with(40.0, 2.0) > 2.0, "costly exits");
        assert!(with(5.0, 150.0) > SLOWDOWN_FINE, "no huge pages");
        let slow_code = slowdown(REFERENCE_ITERATIONS_PER_S / 8.0, Some(REFERENCE_OVERHEADS));
        assert!((slow_code - 8.0).abs() < 1e-9, "cheap exits do not make up for slow code");
    }

    #[test]
    fn a_given_slowdown_replaces_the_measured_one() {
        let measured = Calibration { tsc_khz: Some(2_600_000), ..Calibration::new(Accel::Tcg, 35e6, true) };
        assert_eq!(measured.unless_given(None), measured);
        let expected = Calibration { slowdown: 2.5, own_slowdown: 2.5, measured: false, ..measured };
        assert_eq!(measured.unless_given(Some(2.5)), expected);
        for refused in [0.9, 20.1, f64::NAN] {
            assert_eq!(check_slowdown(refused), Err("expected a number from 1 to 20".to_owned()));
        }
    }
}
