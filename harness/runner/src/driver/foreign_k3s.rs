//! The fault `foreign_k3s`: the file behind the name of the k3s under test is a program for aarch64 (FM-7).

use std::time::Duration;

use camino::Utf8Path;
use model::plan::Phase;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use crate::context::Context;
use crate::k3s_binary::TestedK3s;

/// How long writing the program may take.
const WRITE_MAX: Duration = Duration::from_secs(30);

/// A static program for Linux on aarch64 that exits with 0. See elf(5).
const PROGRAM: [&[u8]; 7] = [
    // The file header: 64 bits, little-endian; an executable for machine 183; entry point 0x400078; one segment.
    b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0",
    b"\x02\0\xb7\0\x01\0\0\0\x78\0\x40\0\0\0\0\0",
    b"\x40\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\0\x38\0\x01\0\0\0\0\0\0\0",
    // The segment: all 132 bytes of the file, readable and executable, at 0x400000.
    b"\x01\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\x40\0\0\0\0\0\0\0\x40\0\0\0\0\0",
    b"\x84\0\0\0\0\0\0\0\x84\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0",
    // mov x0, #0; mov x8, #93
    b"\0\0\x80\xd2\xa8\x0b\x80\xd2",
    // svc #0
    b"\x01\0\0\xd4",
];

/// Writes the program into a lab's folder, and returns `k3s` with that file in place of its own.
pub(super) async fn substitute(cx: &Context, k3s: &TestedK3s, folder: &Utf8Path) -> Result<TestedK3s, Failure> {
    let (mut k3s, path) = (k3s.clone(), folder.join("k3s"));
    let write = blocking(move || -> Result<TestedK3s, Failure> {
        let written = std::fs::write(&path, PROGRAM.concat()).and_then(|()| support::files::sha256_file(&path));
        let sha256 = written
            .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to write {path}"), &error))?;
        let Some(binary) = &mut k3s.binary else {
            return Err(Failure::new(Blame::Configuration, "`foreign_k3s` cannot replace the k3s in your own image")
                .hint("use another k3s than `image`")
                .inconclusive());
        };
        (binary.path, binary.sha256) = (path, sha256);
        Ok(k3s)
    });
    cx.guard
        .race("the foreign k3s to be written", WRITE_MAX, write)
        .await
        .map_err(|failure| failure.in_phase(Phase::Image))
}
