//! State that steps change and later steps need: saved values, k3s's arguments and tokens, and the nodes that are down.
//! It is stored in the lab's folder, so that `harness step` on a kept lab can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use guest::answers::token::JoinToken;
use model::plan::NodePlan;
use model::scenario::steps::Members;
use record::blocking::blocking;
use record::exit::Blame;
use record::failure::Failure;
use record::private_file;
use serde::{Deserialize, Serialize};

use super::{Steps, lock};
use crate::formation::context::Context;

/// The state file in the lab's folder. It contains tokens.
pub const FILE: &str = "step-changes.json";
/// Timeout for writing the file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Changes {
    /// Values saved by steps, by variable name.
    pub(super) saved: BTreeMap<String, String>,
    /// k3s's arguments, by node, if steps have changed them.
    pub(super) k3s_args: BTreeMap<String, Vec<String>>,
    /// Tokens that steps have given k3s instead of the cluster's token, by node.
    #[serde(with = "join_tokens")]
    pub(super) tokens: BTreeMap<String, JoinToken>,
    /// The cluster's members, used when its API does not respond. `None` if they are still the initial members.
    pub(super) members: Option<BTreeSet<String>>,
    /// Whether the cluster has migrated from its initial datastore to etcd.
    pub(super) has_begun_etcd: bool,
    /// The cluster's members, if it was restored from a snapshot on a machine outside the original cluster. Servers of
    /// the original cluster may still be running.
    pub(super) new_cluster: Option<BTreeSet<String>>,
    /// Nodes that steps have taken down and not brought back up.
    pub(super) down: BTreeMap<String, Down>,
}

/// The state of a node that a step has taken down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Down {
    /// Its k3s is stopped.
    Stopped,
    /// Its machine is off.
    Off {
        /// Whether k3s starts when the machine boots.
        starts_k3s: bool,
    },
}

impl Changes {
    /// Loads the changes of earlier steps in this lab. They are empty if there are none, or if an older version of the
    /// harness ran the steps.
    pub fn of_lab(folder: &Utf8Path) -> io::Result<Self> {
        match fs::read(folder.join(FILE)) {
            Ok(text) => Ok(serde_json::from_slice(&text)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Whether this server may belong to the current cluster. Other servers may still run an abandoned one.
    pub fn may_lead_to_cluster(&self, server: &str) -> bool {
        self.new_cluster.as_ref().is_none_or(|members| members.contains(server))
    }

    /// Restores the cluster membership that was recorded after the last step.
    pub fn restore_members(&self, cx: &Context) {
        let Some(names) = &self.members else { return };
        let nodes = cx.plan.nodes.iter();
        cx.with_members(|members| nodes.for_each(|node| members.set(&node.name, names.contains(&node.name))));
    }

    /// Whether a step has switched this machine off.
    pub fn is_off(&self, node: &str) -> bool {
        matches!(self.down.get(node), Some(Down::Off { .. }))
    }
}

/// Replaces the file atomically.
fn write(folder: &Utf8Path, text: &[u8]) -> io::Result<()> {
    let path = folder.join(FILE);
    let staged = Utf8PathBuf::from(format!("{path}.part"));
    private_file(&staged)?.write_all(text)?;
    fs::rename(&staged, &path)
}

impl Steps<'_> {
    pub(super) fn with_changes<T>(&self, access: impl FnOnce(&mut Changes) -> T) -> T {
        access(&mut lock(&self.changes))
    }

    /// Writes the changes to the lab's folder, if there are new ones. An error does not fail the step.
    pub(super) async fn save_changes(&self) {
        let names = |nodes: Vec<&NodePlan>| nodes.into_iter().map(|node| node.name.clone()).collect::<BTreeSet<_>>();
        let (members, formed) = (names(self.cx.members()), names(self.cx.plan.members().collect()));
        let has_begun_etcd = self.cx.has_etcd() && !self.cx.plan.datastore.is_etcd();
        let text = self.with_changes(|changes| {
            changes.has_begun_etcd = has_begun_etcd;
            changes.new_cluster = changes.new_cluster.take().map(|_| members.clone());
            changes.members = Some(members).filter(|members| *members != formed);
            serde_json::to_vec(changes)
        });
        let write = async {
            let text =
                text.map_err(|error| Failure::from_error(Blame::Harness, "failed to encode the changes", &error))?;
            if *lock(&self.written_changes) == text {
                return Ok(());
            }
            let (folder, copy) = (self.host_context.lab_folder.clone(), text.clone());
            let written = blocking(move || write(&folder, &copy)).await;
            written
                .map_err(|error| Failure::from_error(Blame::Environment, format!("failed to write {FILE}"), &error))?;
            *lock(&self.written_changes) = text;
            Ok(())
        };
        // Neither the alarm nor an interrupt cancels this: the lab may be kept anyway.
        let written = tokio::time::timeout(WRITE_TIMEOUT, write).await.unwrap_or_else(|_| {
            Err(Failure::environment(format!("writing {FILE} timed out after {} s", WRITE_TIMEOUT.as_secs())))
        });
        if let Err(failure) = written {
            let why = failure.one_line();
            self.cx
                .sink
                .warn(format!("failed to save the changes made by steps, so `harness step` will not see them: {why}"));
        }
    }

    pub(super) fn is_off(&self, node: &str) -> bool {
        self.with_changes(|changes| changes.is_off(node))
    }

    /// Marks in `members` the machines that steps have switched off.
    pub(super) fn mark_off_machines(&self, members: &mut Members) {
        let off = self.cx.plan.nodes.iter().filter(|node| self.is_off(&node.name));
        off.for_each(|node| members.set_off(&node.name));
    }

    /// Whether k3s starts when this switched-off machine boots.
    pub(super) fn starts_k3s(&self, node: &str) -> bool {
        self.with_changes(|changes| matches!(changes.down.get(node), Some(Down::Off { starts_k3s: true })))
    }

    pub(super) fn mark_down(&self, node: &str, how: Down) {
        self.with_changes(|changes| changes.down.insert(node.to_owned(), how));
    }

    /// Records that a machine was switched on. Its k3s is not up yet.
    pub(super) fn mark_switched_on(&self, node: &str) {
        self.with_changes(|changes| {
            if changes.is_off(node) {
                changes.down.insert(node.to_owned(), Down::Stopped);
            }
        });
    }

    pub(super) fn mark_up(&self, node: &str) {
        self.with_changes(|changes| changes.down.remove(node));
    }

    /// Suppresses alarms for errors caused by nodes that are down. Nodes that have left the cluster do not count.
    pub(super) fn update_outages(&self) {
        let mut down: Vec<&NodePlan> = self.cx.plan.nodes.iter().collect();
        self.with_changes(|changes| down.retain(|node| changes.down.contains_key(&node.name)));
        self.cx.with_members(|members| down.retain(|node| !node.role.in_cluster() || members.is_in(&node.name)));
        let mut outages = lock(&self.outages);
        outages.retain(|name, _| down.iter().any(|node| node.name == *name));
        for node in down {
            let announce = || self.cx.recorder.announce_disturbance_of(&node.name, node.role);
            outages.entry(node.name.clone()).or_insert_with(announce);
        }
    }
}

/// Serializes tokens as plain text. Only for the state file.
mod join_tokens {
    use std::collections::BTreeMap;

    use guest::answers::token::JoinToken;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(tokens: &BTreeMap<String, JoinToken>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(tokens.iter().map(|(node, token)| (node, token.expose())))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, JoinToken>, D::Error> {
        let texts = BTreeMap::<String, String>::deserialize(from)?;
        let read = |(node, text): (String, String)| Ok((node, JoinToken::parse_any(&text).map_err(D::Error::custom)?));
        texts.into_iter().map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn changes_round_trip_through_a_private_file() {
        let folder = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(folder.path()).unwrap();
        assert!(Changes::of_lab(folder).unwrap().saved.is_empty(), "an earlier harness has written nothing");
        let mut changes = Changes::default();
        changes.saved.insert("IPS".to_owned(), "10.42.0.2 10.42.0.3".to_owned());
        changes.k3s_args.insert("agent-1".to_owned(), vec!["--server".to_owned(), "https://b:6443".to_owned()]);
        changes.tokens.insert("agent-1".to_owned(), JoinToken::parse_any("secret").unwrap());
        changes.down.insert("server-1".to_owned(), Down::Off { starts_k3s: true });
        changes.down.insert("server-2".to_owned(), Down::Stopped);
        write(folder, &serde_json::to_vec(&changes).unwrap()).unwrap();
        let mode = folder.join(FILE).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let read = Changes::of_lab(folder).unwrap();
        assert_eq!((&read.saved, &read.k3s_args, &read.down), (&changes.saved, &changes.k3s_args, &changes.down));
        assert_eq!(read.tokens["agent-1"].expose(), "secret");
        fs::write(folder.join(FILE), "{").unwrap();
        assert!(Changes::of_lab(folder).is_err(), "what cannot be read is not taken for nothing");
    }
}
