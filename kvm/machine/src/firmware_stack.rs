//! Clears the stack and the other memory of a PC's UEFI firmware at every reset of an emulated machine.
//!
//! QEMU keeps translated code across a reset, and checks every write to a page that has some. If the previous boot ran
//! code where OVMF now has its stack, a timer interrupt takes longer than the timer's period, and the firmware hangs.
//! In its heap, or where it unpacks itself, such code slows the firmware down for minutes. Overwriting those pages
//! discards their translations.
//! QEMU's `loader` device does that at every reset, but not when it loads a saved memory, and it has no state to save.

use crate::accel::Accel;
use crate::vm::VmSpec;

/// The size of a cleared area. OVMF has its stack about 1 MiB below the end of the RAM that it can use, and its
/// drivers and their data in the 25 MiB below that.
pub const AREA_BYTES: u64 = 32 << 20;

/// OVMF unpacks itself into the 16 MiB from this address on, where a kernel may have had its code.
const UNPACKED_AT: u64 = 8 << 20;

/// A `q35` machine with this much RAM, or more, has only [`SPLIT_LOW_RAM_MIB`] below 4 GiB (QEMU, `hw/i386/pc_q35.c`).
const SPLIT_FROM_MIB: u32 = 2816;
const SPLIT_LOW_RAM_MIB: u32 = 2048;

/// How much System Management Mode takes from the end of that RAM, depending on the version of QEMU.
const SMM_RAM_MIB: [u32; 2] = [16, 64];

/// The addresses of the areas to clear. Empty if the machine does not need it.
#[must_use]
pub fn areas(spec: &VmSpec) -> Vec<u64> {
    let Some(uefi) = spec.uefi().filter(|_| spec.accel == Accel::Tcg && spec.arch.spec().is_pc) else {
        return Vec::new();
    };
    let low_mib = if spec.memory_mib < SPLIT_FROM_MIB { spec.memory_mib } else { SPLIT_LOW_RAM_MIB };
    let reserved_mib: &[u32] = if uefi.secure_boot { &SMM_RAM_MIB } else { &[0] };
    let ends = reserved_mib.iter().map(|mib| u64::from(low_mib.saturating_sub(*mib)) << 20);
    let mut areas: Vec<u64> = ends.filter_map(|end| end.checked_sub(AREA_BYTES)).collect();
    // QEMU refuses areas that overlap.
    if areas.iter().min().is_some_and(|lowest| *lowest >= UNPACKED_AT + AREA_BYTES) {
        areas.push(UNPACKED_AT);
    }
    areas
}
