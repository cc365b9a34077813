//! Keeps the harness's own secrets (tokens, webhook URLs, keys), and the variable that marks a lab's owner, out of the
//! environment of child processes.
//!
//! They are removed from the environment once, before any program is started, so that no call site can forget to leave
//! them out. `/proc/PID/environ` still shows the original environment, but other processes of the same user may not
//! read it. Root can read everything.
#![expect(
    unsafe_code,
    reason = "the environment can be changed only while there is no other thread, which `main` knows"
)]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::OnceLock;

static TAKEN: OnceLock<BTreeMap<String, String>> = OnceLock::new();

/// Lets only root read this process's memory and environment (prctl(2), `PR_SET_DUMPABLE`).
pub fn hide_process() {
    // The kernel only rejects invalid values.
    let _ = nix::sys::prctl::set_dumpable(false);
}

/// Moves the variables for which `is_own` returns true from the environment into this module. Only `main` may call
/// this, before there is a second thread.
pub fn take(is_own: impl Fn(&str, &str) -> bool) {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let taken: BTreeMap<String, String> = variables.filter(|(name, value)| is_own(name, value)).collect();
    for name in taken.keys() {
        // SAFETY: no other thread can read the environment concurrently, since none has been started yet.
        unsafe { std::env::remove_var(name) };
    }
    // A second call would find nothing, so ignoring its result is fine.
    let _ = TAKEN.set(taken);
}

/// Reads an environment variable, including those that [`take`] has removed.
pub fn variable(name: &str) -> Option<String> {
    TAKEN.get().and_then(|taken| taken.get(name).cloned()).or_else(|| std::env::var(name).ok())
}

/// The variables that [`take`] has removed, for passing to another harness process.
pub fn taken() -> impl Iterator<Item = (OsString, OsString)> {
    TAKEN.get().into_iter().flatten().map(|(name, value)| (name.into(), value.into()))
}
