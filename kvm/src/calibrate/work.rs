//! The guests that are timed: firmware images (`-bios`) that repeat one kind of work, and then end QEMU.

use machine::Arch;

use super::{amd64, arm64};

/// A guest, and the machine that runs it.
pub(super) struct Guest {
    pub(super) firmware: Vec<u8>,
    /// QEMU's options for the machine.
    pub(super) machine: &'static [&'static str],
    /// QEMU's exit status once the work is done.
    pub(super) done_status: i32,
}

/// What a guest does, and how often.
#[derive(Debug, Clone, Copy)]
pub(super) enum Work {
    /// A read-modify-write of memory, a call, a return and a conditional jump. Unlike a plain counter, this mix exercises
    /// what makes translated code slow: address lookups and indirect jumps.
    Loop(u32),
    /// An access to a device that has no effect, but leaves the guest for QEMU.
    Exits(u32),
    /// A write to 4 KiB of RAM that the host has not mapped yet.
    FirstTouches(u32),
}

impl Work {
    /// The RAM that the guest needs.
    pub(super) fn memory_mib(self) -> u32 {
        match self {
            Self::Loop(_) | Self::Exits(_) => 16,
            Self::FirstTouches(pages) => 16 + pages.div_ceil(256),
        }
    }

    pub(super) fn guest(self, arch: Arch) -> Guest {
        match arch {
            Arch::Amd64 => amd64::guest(self),
            Arch::Arm64 => arm64::guest(self),
        }
    }

    pub(super) fn count(self) -> u32 {
        let (Self::Loop(count) | Self::Exits(count) | Self::FirstTouches(count)) = self;
        count
    }
}
