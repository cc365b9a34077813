//! Fuzzes `harness diagnose` with any bytes: it has to end in a verdict or an error, never in a panic, and in bounded memory.
//!
//! See README.md for how it is run. Its seeds are made of `harness/verdict/tests/fixtures`. The first byte chooses the file's
//! name, by which `diagnose` tells nodes and programs.

#![no_main]

use std::sync::LazyLock;

use diagnose::{Limits, diagnose_bytes};
use libfuzzer_sys::fuzz_target;

static CATALOGUE: LazyLock<verdict::Catalogue> =
    LazyLock::new(|| verdict::shipped::catalogue().expect("the built-in catalogue is valid"));

const NAMES: [&str; 4] = ["server-1/journal.log", "qemu.log", "x", "a/b/console-agent2.txt.gz"];

fuzz_target!(|data: &[u8]| {
    let Some((first, bytes)) = data.split_first() else { return };
    let limits = Limits {
        expanded_bytes_max: 4 << 20,
        spool_bytes_max: 4 << 20,
        ratio_from_bytes: 1 << 20,
        ..Limits::default()
    };
    let _ = diagnose_bytes(NAMES[usize::from(*first) % NAMES.len()], bytes, &CATALOGUE, &limits);
});
