//! Tests of the harness with real VMs, switches, SSH and etcd. Guests are emulated where KVM is not usable.
//!
//! Needs what `ci/setup` installs and the stand-in that `ci/build` makes. The image is built once, into a cache below the
//! target folder, and shared by all tests; each test has a state folder of its own.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod fake_qemu;
mod lab;

mod bad_guest;
mod bad_host;
mod confined;
mod detect;
mod ended;

mod formation;
mod hostile;
mod keep;
mod lacp;
mod machine_faults;
mod network;
mod network_faults;
mod ownership;
mod pods;
mod probe;
mod receipts;
mod secrets;
mod soak;
mod stalled;
mod stallfs;
mod starved;
mod starver;
mod steps;
mod verdicts;
mod warm;
