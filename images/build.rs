//! Compiles the guest agent as a static program, which `src/agent_disk.rs` embeds.
//!
//! Cargo cannot build one package statically and another not, so this calls rustc itself. The agent has no dependencies.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=agent/src");
    let variable = |name| env::var(name).unwrap_or_else(|_| panic!("cargo has not set {name}"));
    let (out, target) = (variable("OUT_DIR"), variable("TARGET"));
    let rustc = |args: &[&str]| {
        let mut command = Command::new(variable("RUSTC"));
        command.args(["--edition=2024", "-O", "-Cpanic=abort", "-Ctarget-feature=+crt-static", "-Cstrip=symbols"]);
        command.args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
        command.args(["--target", &target, "--out-dir", &out, "-L", &out]).args(args);
        command.output().unwrap_or_else(|error| panic!("failed to run rustc: {error}"))
    };
    let library = rustc(&["--crate-name=agent", "--crate-type=lib", "agent/src/lib.rs"]);
    assert!(library.status.success(), "{}", String::from_utf8_lossy(&library.stderr));
    let program = rustc(&["--crate-name=harness_agent", "--extern=agent", "agent/src/main.rs"]);
    if !program.status.success() {
        // Everything but a user's own disks works without it, and a run that needs it says so.
        eprintln!("{}", String::from_utf8_lossy(&program.stderr));
        println!(
            "cargo::warning=failed to link the guest agent statically; install the static C library (glibc-static)"
        );
        std::fs::write(Path::new(&out).join("harness_agent"), "").unwrap_or_else(|error| panic!("{out}: {error}"));
    }
}
