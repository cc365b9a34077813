//! The sanitize phase: stops a k3s that runs before the harness has started one, and removes everything that it has written (FM-2).
//!
//! Stopping alone is never enough: an image that enables k3s with a baked token has initialised a datastore
//! with it by the time the harness can stop it, and the join with another token then panics.

use std::time::Duration;

use crate::context::{Context, DependsOn, PhaseResult, guest_failure};
use guest::answers::sanitize::Cleaned;
use guest::{Guest, GuestError};
use k3s::paths::{DATA_DIR, STATE};
use k3s::units;
use model::plan::{NodePlan, Phase};
use record::failure::Failure;

/// How many units, processes or paths are named in a message.
const LISTED_MAX: usize = 12;
/// How long a command may take, on hardware.
const COMMAND_MAX: Duration = Duration::from_secs(15);

const FUNCTIONS: &str = include_str!("sanitize.sh");

/// The script that stops k3s, removes its state, and checks that both are gone. It prints lines of the forms `was-running UNIT`,
/// `killed NAME`, `removed PATH`, `left PATH` and `alive PID NAME`, and `done` at its end.
fn script(state: &[&str]) -> String {
    format!("{FUNCTIONS}stop_units {}\neach end\n{}\neach alive\necho done\n", units::ALL.join(" "), removal(state))
}

/// The command that removes k3s's state.
fn removal(state: &[&str]) -> String {
    format!("remove {}", state.iter().map(|pattern| format!("'{pattern}'")).collect::<Vec<_>>().join(" "))
}

/// Cleans one node and checks that it is clean.
pub(crate) async fn sanitize(cx: &Context, guest: &Guest) -> Result<(), Failure> {
    cx.phase(Phase::Sanitize, Some(guest.node()), "k3s processes and state to be removed", async {
        let cleaned = clean(cx, guest).await?;
        if cx.plan.node(guest.node()).is_some_and(|node| node.own_image.is_some()) {
            cx.recorder.early_k3s_stopped(guest.node(), uptime(cx, guest).await?);
        }
        for (verb, all) in [("stopped", &cleaned.was_running), ("removed", &cleaned.removed)] {
            if !all.is_empty() {
                cx.changed(guest.node(), format!("{verb} {}", listed(all)));
            }
        }
        Ok(PhaseResult::new((), note(&cleaned)))
    })
    .await
}

/// Stops k3s, removes its state, and checks that both are gone.
async fn clean(cx: &Context, guest: &Guest) -> Result<Cleaned, Failure> {
    let trouble = |error: GuestError| guest_failure(DependsOn::Nothing, "failed to clean the node", &error);
    let own_folder = cx.plan.node(guest.node()).and_then(NodePlan::own_data_dir);
    let in_own =
        |folder| STATE.iter().filter_map(move |path| Some(format!("{folder}{}", path.strip_prefix(DATA_DIR)?)));
    let in_own: Vec<String> = own_folder.into_iter().flat_map(in_own).collect();
    let state: Vec<&str> = STATE.into_iter().chain(in_own.iter().map(String::as_str)).collect();
    let output = guest.exec_ok(&script(&state), cx.limit(COMMAND_MAX)).await.map_err(trouble)?;
    let cleaned = Cleaned::read(&output.stdout, &units::ALL, &state)
        .map_err(|refused| trouble(GuestError::malformed(guest.node(), "the cleanup script", &refused)))?;
    if !cleaned.finished {
        return Err(Failure::environment("the cleanup script did not finish"));
    }
    if !cleaned.left.is_empty() {
        return Err(Failure::product(format!("failed to remove k3s state: {}", listed(&cleaned.left)))
            .hint("a leftover datastore makes k3s panic when it joins with a different token (FM-2)"));
    }
    Ok(cleaned)
}

async fn uptime(cx: &Context, guest: &Guest) -> Result<Duration, Failure> {
    let trouble = |error: GuestError| guest_failure(DependsOn::Nothing, "failed to read the uptime", &error);
    let output = guest.exec_ok("read -r up _ </proc/uptime; echo $up", cx.limit(COMMAND_MAX)).await.map_err(trouble)?;
    guest::answers::clock::uptime(&output.stdout)
        .map_err(|refused| trouble(GuestError::malformed(guest.node(), "/proc/uptime", &refused)))
}

fn note(cleaned: &Cleaned) -> String {
    if cleaned.was_running.is_empty() && cleaned.removed.is_empty() {
        return "nothing to clean".to_owned();
    }
    let mut note = Vec::new();
    if !cleaned.was_running.is_empty() {
        note.push(format!(
            "stopped {} (started by the image; prevented an auto-start race)",
            listed(&cleaned.was_running)
        ));
    }
    if !cleaned.removed.is_empty() {
        note.push(format!("removed {}", listed(&cleaned.removed)));
    }
    note.join("; ")
}

/// The first names, and how many more there are.
fn listed(all: &[String]) -> String {
    let (first, more) = all.split_at(all.len().min(LISTED_MAX));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    format!("{}{more}", first.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_of_an_earlier_cluster_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_str().unwrap();
        let removed = [
            "server/tls/server-ca.key",
            "server/tls-1766760000/server-ca.key",
            "server/tls-1766760001/server-ca.key",
            "agent/tls-1766760000/client-kubelet.key",
            "agent/client-kubelet.key",
            "agent/serving-kubelet.key",
        ];
        let kept = ["server/manifests/app.yaml", "server/tls-of-ours/root-ca.pem", "agent/images/app.tar"];
        let path = |name: &&str| folder.path().join("var/lib/rancher/k3s").join(name);
        for file in removed.iter().chain(&kept).map(path) {
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, "").unwrap();
        }
        let script = FUNCTIONS.to_owned() + &removal(&STATE).replace("'/", &format!("'{root}/"));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        let left: Vec<&str> = removed.into_iter().chain(kept).filter(|name| path(name).exists()).collect();
        assert_eq!(left, kept);
        let printed = String::from_utf8(output.stdout).unwrap().replace(root, "");
        let cleaned = Cleaned::read(&printed.into_bytes().into(), &[], &STATE).unwrap();
        assert_eq!((cleaned.removed.len(), cleaned.left.len()), (5, 0), "{cleaned:?}");
    }

    #[test]
    fn a_long_list_is_counted() {
        let names = |count: usize| (0..count).map(|n| n.to_string()).collect::<Vec<_>>();
        assert_eq!(listed(&names(2)), "0, 1");
        assert_eq!(listed(&names(1000)), "0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11 and 988 more");
    }
}
