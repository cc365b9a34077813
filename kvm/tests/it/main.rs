//! Tests of the machine layer with real QEMU and switch processes. One program, so that it is linked once.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod argv;
mod confined;
#[cfg(target_arch = "x86_64")]
mod firmware_stack;
mod machine;
mod process;
mod qmp;
mod relay;
mod vde;
mod vm;
