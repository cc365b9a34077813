//! The architecture of kernels and EFI programs.

use std::io::Read as _;

use camino::Utf8Path;
use machine::Arch;

use super::bytes::{has, le, read_at};
use super::error::{DiskError, Fault};
use super::format::{Compression, HEAD_BYTES};
use super::source::Source;
use crate::elf::{self, ElfMachine};

/// How much of a compressed kernel is read to find its header. A block of bzip2 has up to 900 kB.
const PACKED_MAX_BYTES: u64 = 2 << 20;

/// Checks that the file at `path` is a kernel for guests of this architecture, and that UEFI can start it if it has to.
///
/// # Errors
/// Fails if it cannot be read, is no kernel, or is for another architecture.
pub fn check_kernel(path: &Utf8Path, arch: Arch, has_uefi: bool) -> Result<(), DiskError> {
    check(path, arch, has_uefi).map_err(|fault| DiskError::new(path, fault))
}

fn check(path: &Utf8Path, arch: Arch, has_uefi: bool) -> Result<(), Fault> {
    let file = Source::open(path)?.file;
    let mut head = read_at(&file, 0, HEAD_BYTES)?;
    if head.is_empty() {
        return Err(Fault::Empty);
    }
    // Kernels for arm64 do not unpack themselves.
    let compression = Compression::of(&head);
    if let Some(compression) = compression {
        head = compression.head(file.take(PACKED_MAX_BYTES))?;
    }
    let (found, expected) = (kernel_machine(&head).ok_or(Fault::NotKernel)?, ElfMachine::of(arch));
    if found != expected {
        Err(Fault::WrongMachine { what: "the kernel".to_owned(), expected, found })
    } else if compression.is_some_and(|compression| !matches!(compression, Compression::Gzip)) {
        Err(Fault::CompressedKernel)
    } else if has_uefi && !arch.spec().is_pc && !head.starts_with(b"MZ") {
        Err(Fault::NoEfiStub)
    } else {
        Ok(())
    }
}

/// The headers are described in Linux's `Documentation/arch`.
pub(super) fn kernel_machine(head: &[u8]) -> Option<ElfMachine> {
    if has(head, 0x202, b"HdrS") {
        // The first bit of `xloadflags` stands for a 64-bit kernel.
        Some(if le(head, 0x236, 2) & 1 == 0 { ElfMachine::X86 } else { ElfMachine::X86_64 })
    } else if has(head, 56, b"ARM\x64") {
        Some(ElfMachine::AARCH64)
    } else if has(head, 56, b"RSC\x05") {
        Some(ElfMachine::RISCV)
    } else if le(head, 0x24, 4) == 0x016f_2818 {
        Some(ElfMachine::ARM)
    } else {
        pe_machine(head).or_else(|| elf::parse(head).ok())
    }
}

/// The architecture of a program in the PE format, which EFI uses.
pub(super) fn pe_machine(head: &[u8]) -> Option<ElfMachine> {
    let at = le(head, 0x3c, 4) as usize;
    if !head.starts_with(b"MZ") || !has(head, at, b"PE\0\0") {
        return None;
    }
    match le(head, at + 4, 2) {
        0x014c => Some(ElfMachine::X86),
        0x8664 => Some(ElfMachine::X86_64),
        0x01c0 | 0x01c2 | 0x01c4 => Some(ElfMachine::ARM),
        0xaa64 => Some(ElfMachine::AARCH64),
        0x5032 | 0x5064 => Some(ElfMachine::RISCV),
        _ => None,
    }
}
