//! The hardware clock of a VM, from which its kernel takes the time of day when it boots.

use jiff::{SignedDuration, Timestamp};

use crate::vm::VmSpec;

/// The options that make the clock wrong, if the spec asks for that. QEMU accepts only a date, so `base` has to turn the
/// offset in seconds into one.
fn options_with(spec: &VmSpec, base: impl FnOnce(i64) -> String) -> Vec<String> {
    if spec.clock_offset_s == 0 {
        return Vec::new();
    }
    vec!["-rtc".to_owned(), format!("base={}", base(spec.clock_offset_s))]
}

/// The options for a VM that starts at `now`.
pub fn options(spec: &VmSpec, now: Timestamp) -> Vec<String> {
    options_with(spec, |offset_s| {
        let shown = now.checked_add(SignedDuration::from_secs(offset_s)).unwrap_or(Timestamp::MAX);
        shown.max(Timestamp::UNIX_EPOCH).strftime("%Y-%m-%dT%H:%M:%S").to_string()
    })
}

/// The options with a placeholder for the date, for a command line that is only shown: `<now-3600s>`.
pub(crate) fn placeholder(spec: &VmSpec) -> Vec<String> {
    options_with(spec, |offset_s| format!("<now{offset_s:+}s>"))
}
