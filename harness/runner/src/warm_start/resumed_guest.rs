//! Prepares a guest that has resumed: checks the mark that shows that it has not booted, reseeds its random numbers and sets its clock.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::time::Duration;

use futures::future::try_join_all;
use guest::{Guest, quote};
use k3s::own_image::DISK;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;

use super::Warm;
use super::clocks::{choose_clock, set_resumed_clock};
use crate::context::{Context, DependsOn, guest_failure};

/// The file with a guest's mark. It is in memory, so a reboot removes it.
const MARK_PATH: &str = "/run/harness-frozen";
/// The exit status of [`script`] in a guest that lacks the mark.
const NO_MARK: u32 = 90;
/// How long one command may take in a guest, on hardware.
const COMMAND_MAX: Duration = Duration::from_secs(10);

/// Leaves a new mark in the memory of every guest, and returns it.
///
/// # Errors
/// Fails if the host has no random numbers, or the file cannot be written in a guest.
pub(super) async fn leave_mark(cx: &Context, guests: &BTreeMap<String, Guest>) -> Result<String, String> {
    let mark = random().await.map_err(|error| error.to_string())?;
    let limit = cx.limit(COMMAND_MAX);
    let left = guests.values().map(|guest| guest.write_file(MARK_PATH, 0o600, mark.as_bytes(), limit));
    try_join_all(left).await.map_err(|error| record::error::chain_of(&error).join(": "))?;
    Ok(mark)
}

/// Prepares a guest that has resumed. Returns by how many seconds its clock was behind.
///
/// # Errors
/// Fails if the guest has booted instead, or its clock cannot be set.
pub(crate) async fn prepare(cx: &Context, warm: &Warm, guest: &Guest) -> Result<f64, Failure> {
    let node = guest.node();
    let seed = random().await;
    let seed = seed.map_err(|error| Failure::from_error(Blame::Environment, "failed to read /dev/urandom", &error))?;
    let mark = warm.keys.mark.as_deref();
    let ran = guest.clock_after("the reseed command", &script(MARK_PATH, mark, &seed), cx.limit(COMMAND_MAX)).await;
    let (status, shell) =
        ran.map_err(|error| guest_failure(DependsOn::Nothing, "failed to prepare the resumed guest", &error).on(node))?;
    if status == NO_MARK {
        let failure = Failure::environment("the guest booted instead of resuming from its frozen memory");
        return Err(failure
            .because(format!("{MARK_PATH} is missing or has changed since the guest was frozen"))
            .on(node));
    }
    if status != 0 {
        cx.sink.warn(format!(
            "{node} may generate the same random numbers as in other runs of this cluster: the reseed command exited {status}"
        ));
    }
    // The clock is set only now: it cannot be measured well in a busy guest.
    choose_clock(cx, warm, guest).await?;
    let offset_s = cx.plan.node(node).map_or(0, |node| node.vm.clock_offset_s);
    let behind = set_resumed_clock(node, shell, offset_s).await?;
    warm.clocks.note(node, behind);
    Ok(behind.as_secs_f64())
}

/// A script that compares the mark, if there is one, and then reseeds the kernel's random numbers: all runs that resume a guest would
/// draw the same ones.
fn script(mark_path: &str, mark: Option<&str>, seed: &str) -> String {
    let check = mark.map_or_else(String::new, |mark| {
        format!("mark=; read -r mark <{mark_path}; [ \"$mark\" = {} ] || exit {NO_MARK}; ", quote(mark))
    });
    // Bytes written to `/dev/urandom` are mixed in, and take effect with the next RNDRESEEDCRNG (0x5207): see random(4).
    format!(
        "{check}echo {seed} >/dev/urandom || exit; [ ! -x {DISK}/agent ] || exec {DISK}/agent --reseed; \
         exec perl -e 'ioctl STDIN, 0x5207, 0 or exit 1' </dev/urandom"
    )
}

/// 256 random bits of this host, in hexadecimal digits.
async fn random() -> std::io::Result<String> {
    blocking(|| {
        let mut bytes = [0; 32];
        std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
        Ok(support::text::hex(&bytes))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_guest_with_the_mark_gets_past_the_check() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark").display().to_string();
        let passes = |mark| {
            // The random numbers of this host are left alone.
            let script = script(&path, mark, "00").replace("/dev/urandom", "/dev/null");
            let status = std::process::Command::new("bash").args(["-c", &script]).output().unwrap().status;
            status.code() != Some(NO_MARK.cast_signed())
        };
        assert!(!passes(Some("ab")), "a guest that has booted has no such file");
        assert!(passes(None), "a lab has no mark");
        std::fs::write(&path, "ab").unwrap();
        assert!(passes(Some("ab")) && !passes(Some("cd")));
    }
}
