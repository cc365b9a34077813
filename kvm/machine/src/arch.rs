//! The architectures of guests and hosts, and everything that differs between them.

use std::fmt;
use std::str::FromStr;

use camino::{Utf8Path, Utf8PathBuf};
use serde::{Deserialize, Serialize};

use crate::Accel;

/// A processor architecture, as Debian, Go and container images name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Arch {
    /// x86_64.
    #[serde(alias = "x86_64")]
    Amd64,
    /// aarch64.
    #[serde(alias = "aarch64")]
    Arm64,
}

/// What the harness needs to know about an architecture.
#[derive(Debug)]
pub struct ArchSpec {
    /// Its name in scenarios, in Debian's packages and in the platforms of container images.
    pub name: &'static str,
    /// Its name in the kernel and in QEMU, as `uname -m` prints it.
    pub uname: &'static str,
    /// Its number in an ELF header.
    pub elf_machine: u16,
    /// The name of the binary in a release of k3s.
    pub k3s_asset: &'static str,
    /// The QEMU that runs its guests.
    pub qemu: &'static str,
    /// Debian's package of that program.
    pub qemu_package: &'static str,
    /// QEMU's machine, without the devices that no node needs.
    pub machine: &'static str,
    /// Whether that machine is a PC, with a BIOS, System Management Mode and a time stamp counter.
    pub is_pc: bool,
    /// QEMU's CPU model under TCG.
    pub emulated_cpu: &'static str,
    /// QEMU's name for the machine's RAM.
    pub ram: &'static str,
    /// The device through which a kernel reports a panic.
    pub panic_device: &'static str,
    /// The kernel module for that device.
    pub panic_module: &'static str,
    /// The guest's name for the serial console.
    pub console: &'static str,
    /// The value of the kernel's `earlycon` for that console.
    pub early_console: &'static str,
    /// Debian's package of the UEFI firmware.
    pub uefi_package: &'static str,
    /// The package of other distributions.
    pub other_uefi_package: &'static str,
    /// The file in `EFI/BOOT` that a firmware without boot entries starts.
    pub efi_loader: &'static str,
}

const AMD64: ArchSpec = ArchSpec {
    name: "amd64",
    uname: "x86_64",
    elf_machine: 62,
    k3s_asset: "k3s",
    qemu: "qemu-system-x86_64",
    qemu_package: "qemu-system-x86",
    machine: "q35,usb=off,smbus=off,sata=off,vmport=off",
    is_pc: true,
    // ERMS and FSRM advertise fast string instructions. Kernels and C libraries then use these to move and clear memory,
    // which TCG emulates one byte at a time. FSRM must be disabled together with ERMS: Linux 6.1 hangs in `memmove` on a
    // CPU with only FSRM, which QEMU's has had since 8.0. QEMU has known both names since 5.1.
    emulated_cpu: "max,-erms,-fsrm",
    ram: "pc.ram",
    panic_device: "pvpanic",
    panic_module: "pvpanic_mmio",
    console: "ttyS0",
    early_console: "uart8250,io,0x3f8",
    uefi_package: "ovmf",
    other_uefi_package: "edk2-ovmf",
    efi_loader: "BOOTX64.EFI",
};

const ARM64: ArchSpec = ArchSpec {
    name: "arm64",
    uname: "aarch64",
    elf_machine: 183,
    k3s_asset: "k3s-arm64",
    qemu: "qemu-system-aarch64",
    qemu_package: "qemu-system-arm",
    // Under KVM, `max` is the host's interrupt controller, which may be a GICv2.
    machine: "virt,gic-version=max",
    is_pc: false,
    // Since QEMU 7.1. With `max`, a boot takes three times as long, because of pointer authentication.
    emulated_cpu: "neoverse-n1",
    ram: "mach-virt.ram",
    panic_device: "pvpanic-pci",
    panic_module: "pvpanic_pci",
    console: "ttyAMA0",
    early_console: "pl011,0x9000000",
    uefi_package: "qemu-efi-aarch64",
    other_uefi_package: "edk2-aarch64",
    efi_loader: "BOOTAA64.EFI",
};

impl Arch {
    pub const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// The architecture that this program was built for.
    #[cfg(target_arch = "x86_64")]
    pub const HOST: Self = Self::Amd64;
    /// The architecture that this program was built for.
    #[cfg(target_arch = "aarch64")]
    pub const HOST: Self = Self::Arm64;

    /// What stands for the architecture's name in a path or in the name of a package.
    pub const PLACEHOLDER: &str = "{arch}";

    #[must_use]
    pub const fn spec(self) -> &'static ArchSpec {
        match self {
            Self::Amd64 => &AMD64,
            Self::Arm64 => &ARM64,
        }
    }

    /// Whether it is not the host's, so that its code has to be emulated.
    #[must_use]
    pub fn is_foreign(self) -> bool {
        self != Self::HOST
    }

    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Amd64 => Self::Arm64,
            Self::Arm64 => Self::Amd64,
        }
    }

    /// The value of QEMU's `-cpu` option, for guests and for the calibration that measures their speed.
    #[must_use]
    pub const fn cpu_model(self, accel: Accel) -> &'static str {
        match accel {
            Accel::Kvm => "host",
            Accel::Tcg => self.spec().emulated_cpu,
        }
    }

    /// Replaces [`Arch::PLACEHOLDER`] in a text.
    #[must_use]
    pub fn fill_in(self, text: &str) -> String {
        text.replace(Self::PLACEHOLDER, self.spec().name)
    }

    /// Replaces [`Arch::PLACEHOLDER`] in a path.
    #[must_use]
    pub fn path(self, path: &Utf8Path) -> Utf8PathBuf {
        self.fill_in(path.as_str()).into()
    }

    /// The architecture of stored data that names none.
    #[must_use]
    pub const fn unnamed() -> Self {
        Self::Amd64
    }

    /// Whether stored data leaves it out. That keeps the digests of amd64 as they were when there was no other.
    #[must_use]
    pub fn is_unnamed(&self) -> bool {
        *self == Self::unnamed()
    }
}

impl fmt::Display for Arch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.spec().name)
    }
}

impl FromStr for Arch {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_named = |arch: &Self| [arch.spec().name, arch.spec().uname].contains(&text);
        Self::ALL.into_iter().find(is_named).ok_or("expected amd64 or arm64")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_names_are_read_and_one_is_written() {
        for arch in Arch::ALL {
            assert_eq!(serde_json::to_value(arch).unwrap(), arch.to_string());
            for name in [arch.spec().name, arch.spec().uname] {
                assert_eq!((name.parse(), serde_json::from_value(name.into()).ok()), (Ok(arch), Some(arch)));
            }
        }
        assert_eq!("arm".parse::<Arch>(), Err("expected amd64 or arm64"));
    }
}
