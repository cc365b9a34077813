//! The contract between a guest image and the code that boots it: names, paths and console marks on which both rely.

use machine::Arch;

/// Kernel command line of every guest.
///
/// `root=` is absent on purpose: the initrd of this crate finds the root and the seed disk by their virtio serials.
/// `mitigations=off nokaslr quiet` take about a second off an emulated boot. `lsm=landlock` leaves out the security
/// modules that need a policy (Debian's kernel ignores `selinux=0`). `panic=-1` turns a kernel panic into a reset,
/// which the machine layer sees as an event, instead of a guest that hangs. `earlycon` shows errors from before the
/// console's driver is loaded; `earlyprintk` would also show messages of the kernel's decompressor.
#[must_use]
pub fn cmdline(arch: Arch) -> String {
    let (early, console) = (arch.spec().early_console, arch.spec().console);
    format!(
        "earlycon={early} console={console} quiet loglevel=4 mitigations=off nokaslr panic=-1 net.ifnames=0\
         {WITHOUT_APPARMOR} nowatchdog"
    )
}

/// The part of [`cmdline`] that guests with Debian's defaults do not get.
pub const WITHOUT_APPARMOR: &str = " lsm=landlock audit=0";

/// Additional kernel command line for guests whose CPU is emulated (TCG). It reduces the work of emulation.
///
/// - `norandmaps`: QEMU keeps translated code by its address, so programs and libraries at the same addresses in every
///   process are translated once.
/// - `init_on_alloc=0 cryptomgr.notests`: no zeroing of memory that is written next, no self-tests of ciphers.
/// - `no_timer_check`: the kernel expects timer interrupts within a hundredth of a second, in which a busy host may
///   not run the guest at all. It would then panic: "IO-APIC + timer doesn't work!". Under KVM, Linux skips this.
/// - `maxcpus=1`: the initrd starts the other CPUs once all drivers have found their devices. With QEMU 7.2, a CPU
///   that ran while another one remapped a device could write to its old address. QEMU then crashed or the guest hung,
///   once in a few hundred boots.
/// - `highres=off`: timers expire at the next tick. Go's runtime sleeps for microseconds at a time, and each such sleep
///   would program an emulated timer and take an interrupt.
pub const EMULATED_CMDLINE: &str = "norandmaps init_on_alloc=0 cryptomgr.notests no_timer_check maxcpus=1 highres=off";

/// Additional kernel command line for emulated guests, if the frequency of the host's time stamp counter is known. QEMU
/// derives the guest's counter from the host's.
///
/// - `tsc=reliable`: without it, the kernel distrusts the counter of emulated CPUs and reads the HPET, an emulated
///   device, each time a program asks for the time.
/// - `tsc_early_khz`: on a busy host the kernel measures the frequency wrong. Of 400 boots beside busy processes, two
///   had a clock that ran 4 and 17 times too fast, with which k3s and etcd miss all their deadlines.
#[must_use]
pub fn tsc_cmdline(tsc_khz: u32) -> String {
    format!("tsc=reliable tsc_early_khz={tsc_khz}")
}

/// Virtio serial of the disk that holds the root file system (an overlay on the image's raw base).
pub const ROOT_SERIAL: &str = "root";

/// Virtio serial of the read-only disk that holds the seed (a plain tar).
pub const SEED_SERIAL: &str = "seed";

/// Virtio serial of the disk with the guest agent, which a machine with a user's own image has.
pub const AGENT_SERIAL: &str = "harness";

/// Virtio serial of a node's extra disk, from 1.
#[must_use]
pub fn extra_serial(number: usize) -> String {
    format!("extra-{number}")
}

/// The guest file that holds the image's identifier, as one line.
pub const IMAGE_ID_PATH: &str = "/etc/harness/image";

/// The guest file that holds the seed's identifier, as one line.
pub const SEED_ID_PATH: &str = "/etc/harness/seed";

/// The file of a seed that names the interface which the initrd brings up before anything else runs. One line: name,
/// MAC, IPv4 address and netmask in dotted form. A seed without it leaves the network to systemd alone.
pub const EARLY_NETWORK_PATH: &str = "/etc/harness/early-network";

/// The initrd prints this on the console, followed by the seed's identifier, once the seed is unpacked into the root.
pub const SEED_OK_MARK: &str = "harness-seed: ok ";

/// The initrd prints this on the console, followed by the reason, before it halts the guest.
pub const SEED_FAILED_MARK: &str = "harness-seed: FAILED ";
