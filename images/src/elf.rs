//! Just enough of the ELF format to know which machine a program is for, and to make the smallest program.
//!
//! Layout: System V ABI, "ELF Header": `e_ident[16]`, `e_type` (2 bytes), `e_machine` (2 bytes); `e_ident[5]` says the
//! byte order of what follows.

use std::fmt;
use std::io::Read;

use camino::{Utf8Path, Utf8PathBuf};
use machine::Arch;

/// Bytes of the header that are read.
const HEADER_LEN: usize = 20;

/// A processor architecture as an ELF header names it (`e_machine`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ElfMachine(u16);

impl ElfMachine {
    /// `EM_X86_64`.
    pub const X86_64: Self = Self::of(Arch::Amd64);
    /// `EM_AARCH64`.
    pub const AARCH64: Self = Self::of(Arch::Arm64);
    /// `EM_386`.
    pub(crate) const X86: Self = Self(3);
    /// `EM_ARM`.
    pub(crate) const ARM: Self = Self(40);
    /// `EM_RISCV`.
    pub(crate) const RISCV: Self = Self(243);

    #[must_use]
    pub const fn of(arch: Arch) -> Self {
        Self(arch.spec().elf_machine)
    }
}

impl fmt::Display for ElfMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Numbers: the ELF registry's e_machine table.
        match self.0 {
            3 => f.write_str("x86 (32-bit)"),
            20 => f.write_str("ppc"),
            21 => f.write_str("ppc64"),
            22 => f.write_str("s390x"),
            40 => f.write_str("arm (32-bit)"),
            62 => f.write_str("x86_64"),
            183 => f.write_str("aarch64"),
            243 => f.write_str("riscv"),
            other => write!(f, "machine {other}"),
        }
    }
}

/// Why a file is not a program for the guest.
#[derive(Debug, thiserror::Error)]
pub enum ElfError {
    #[error("failed to read {path}: {source}")]
    Read { path: Utf8PathBuf, source: std::io::Error },
    #[error("{path} is not an ELF program: {found}")]
    NotElf { path: Utf8PathBuf, found: String },
    #[error("{path} has the wrong architecture: expected {expected}, found {found}")]
    WrongMachine { path: Utf8PathBuf, found: ElfMachine, expected: ElfMachine },
}

impl ElfError {
    /// What the user can do about it.
    #[must_use]
    pub fn hint(&self) -> Option<&'static str> {
        matches!(self, Self::WrongMachine { .. }).then_some(
            "use a program for the nodes' architecture, or set `arch` or --arch to the program's; for nodes of both, write \
             `{arch}` in the path, as in file:k3s-{arch}",
        )
    }
}

/// Reads which machine the program at `path` is for.
pub fn machine(path: &Utf8Path) -> Result<ElfMachine, ElfError> {
    let mut header = Vec::with_capacity(HEADER_LEN);
    std::fs::metadata(path)
        .and_then(|metadata| match metadata.file_type() {
            kind if kind.is_dir() => Err(std::io::Error::from(std::io::ErrorKind::IsADirectory)),
            // Opening a named pipe would wait for a writer.
            kind if !kind.is_file() => Err(std::io::Error::other("not a regular file")),
            _ => std::fs::File::open(path)?.take(HEADER_LEN as u64).read_to_end(&mut header),
        })
        .map_err(|source| ElfError::Read { path: path.to_owned(), source })?;
    parse(&header).map_err(|found| ElfError::NotElf { path: path.to_owned(), found })
}

/// Checks that the program at `path` runs in a guest of this architecture.
pub fn check(path: &Utf8Path, arch: Arch) -> Result<(), ElfError> {
    let (found, expected) = (machine(path)?, ElfMachine::of(arch));
    if found == expected { Ok(()) } else { Err(ElfError::WrongMachine { path: path.to_owned(), found, expected }) }
}

/// A static program for Linux that exits with 0. See elf(5).
#[must_use]
pub fn empty_program(arch: Arch) -> Vec<u8> {
    let code: &[u8; 12] = match arch {
        // xor edi, edi; mov eax, 60; syscall
        Arch::Amd64 => b"\x31\xff\xb8\x3c\0\0\0\x0f\x05\0\0\0",
        // mov x0, #0; mov x8, #93; svc #0
        Arch::Arm64 => b"\0\0\x80\xd2\xa8\x0b\x80\xd2\x01\0\0\xd4",
    };
    let parts: [&[u8]; 7] = [
        // The file header: 64 bits, little-endian; an executable; entry point 0x400078; one segment.
        b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0",
        &arch.spec().elf_machine.to_le_bytes(),
        b"\x01\0\0\0\x78\0\x40\0\0\0\0\0",
        b"\x40\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\0\x38\0\x01\0\0\0\0\0\0\0",
        // The segment: all 132 bytes of the file, readable and executable, at 0x400000.
        b"\x01\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\0\0\0\0\0\0\0\x40\0\0\0\0\0",
        b"\x84\0\0\0\0\0\0\0\x84\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0",
        code,
    ];
    parts.concat()
}

pub(crate) fn parse(header: &[u8]) -> Result<ElfMachine, String> {
    if header.is_empty() {
        return Err("the file is empty".to_owned());
    }
    if header.starts_with(b"#!") {
        return Err("it is a script".to_owned());
    }
    if !header.starts_with(b"\x7fELF") {
        let first: Vec<String> = header.iter().take(4).map(|byte| format!("{byte:02x}")).collect();
        return Err(format!("it starts with {}", first.join(" ")));
    }
    if header.len() < HEADER_LEN {
        return Err(format!("the header ends after {} bytes", header.len()));
    }
    let raw = [header[18], header[19]];
    match header[5] {
        1 => Ok(ElfMachine(u16::from_le_bytes(raw))),
        2 => Ok(ElfMachine(u16::from_be_bytes(raw))),
        other => Err(format!("unknown byte order {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(order: u8, machine: [u8; 2]) -> Vec<u8> {
        let mut bytes = vec![0x7f, b'E', b'L', b'F', 2, order, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0];
        bytes.extend(machine);
        bytes
    }

    #[test]
    fn both_byte_orders_are_read() {
        assert_eq!(parse(&header(1, [62, 0])), Ok(ElfMachine::X86_64));
        assert_eq!(parse(&header(1, [183, 0])), Ok(ElfMachine::AARCH64));
        assert_eq!(parse(&header(2, [0, 22])).unwrap().to_string(), "s390x");
    }

    #[test]
    fn non_elf_files_are_described() {
        assert_eq!(parse(b""), Err("the file is empty".to_owned()));
        assert_eq!(parse(b"#!/bin/sh\n"), Err("it is a script".to_owned()));
        assert_eq!(parse(b"PK\x03\x04"), Err("it starts with 50 4b 03 04".to_owned()));
        assert_eq!(parse(b"\x7fELF\x02"), Err("the header ends after 5 bytes".to_owned()));
    }

    #[test]
    fn the_wrong_machine_names_both() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("k3s");
        std::fs::write(&path, header(1, [183, 0])).unwrap();
        let error = check(&path, Arch::Amd64).unwrap_err().to_string();
        assert!(error.ends_with("k3s has the wrong architecture: expected x86_64, found aarch64"), "{error}");
    }

    #[test]
    fn a_pipe_without_a_writer_is_not_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("k3s");
        nix::unistd::mkfifo(path.as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(machine(&path).unwrap_err().to_string().ends_with("not a regular file"));
    }

    #[test]
    fn the_empty_program_runs() {
        let dir = tempfile::tempdir().unwrap();
        let script = "cat > program && chmod +x program && ./program";
        let mut shell = std::process::Command::new("sh");
        let mut shell =
            shell.args(["-c", script]).current_dir(&dir).stdin(std::process::Stdio::piped()).spawn().unwrap();
        std::io::Write::write_all(&mut shell.stdin.take().unwrap(), &empty_program(Arch::HOST)).unwrap();
        assert!(shell.wait().unwrap().success());
    }
}
