//! Sets `HARNESS_VERSION` to the version and the commit, as `harness --version` prints them.
//!
//! Sources without a repository have no commit, unless `HARNESS_COMMIT` names it.

use std::env;
use std::path::Path;
use std::process::Command;

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}

fn commit_of_checkout() -> Option<String> {
    // The sources may have been unpacked inside another repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=HARNESS_COMMIT");
    let commit = env::var("HARNESS_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(commit_of_checkout);
    let commit = commit.map(|commit| format!(" ({commit:.12})")).unwrap_or_default();
    println!("cargo::rustc-env=HARNESS_VERSION={}{commit}", env!("CARGO_PKG_VERSION"));
}
