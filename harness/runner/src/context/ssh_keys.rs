//! The SSH keys of a lab. They are stored with a frozen cluster, since its guests accept no others.

use std::collections::BTreeMap;

use guest::{GuestError, KeyPair, generate_ed25519};
use model::plan::Plan;
use record::exit::Blame;
use record::failure::Failure;
use serde::{Deserialize, Serialize};

/// The harness's own key pair, and the host key of every node.
pub(crate) struct Keys {
    pub(crate) client: KeyPair,
    pub(crate) hosts: BTreeMap<String, KeyPair>,
    /// The content of the marker file left in every guest's memory before freezing. `None` for frozen labs, and for
    /// clusters of earlier versions.
    pub(crate) mark: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct StoredKeys {
    client: Pair,
    hosts: BTreeMap<String, Pair>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Pair {
    private: String,
    public: String,
}

impl Keys {
    /// Generates new keys for every node of a plan.
    ///
    /// # Errors
    /// A bug in the harness, or no entropy.
    pub(crate) fn new(plan: &Plan) -> Result<Self, Failure> {
        let failed = |error: GuestError| Failure::from_error(Blame::Harness, "failed to generate an SSH key", &error);
        let pair = |comment: &str| generate_ed25519(comment).map_err(failed);
        let hosts = plan.nodes.iter().map(|node| Ok((node.name.clone(), pair(&node.name)?)));
        let hosts = hosts.collect::<Result<_, Failure>>()?;
        Ok(Self { client: pair(&format!("harness-{}", plan.lab))?, hosts, mark: None })
    }

    pub(crate) fn marked(&self, mark: String) -> Self {
        Self { client: self.client.clone(), hosts: self.hosts.clone(), mark: Some(mark) }
    }

    /// Reads a text that [`Keys::text`] has written.
    pub(crate) fn read(text: &str) -> Result<Self, serde_json::Error> {
        let pair = |pair: Pair| KeyPair { private_openssh: pair.private, public_openssh: pair.public };
        let StoredKeys { client, hosts, mark } = serde_json::from_str(text)?;
        let hosts = hosts.into_iter().map(|(name, host)| (name, pair(host))).collect();
        Ok(Self { client: pair(client), hosts, mark })
    }

    /// Serializes the keys. The result is secret.
    pub(crate) fn text(&self) -> String {
        let pair = |pair: &KeyPair| Pair { private: pair.private_openssh.clone(), public: pair.public_openssh.clone() };
        let hosts = self.hosts.iter().map(|(name, host)| (name.clone(), pair(host))).collect();
        // Serializing plain strings cannot fail.
        serde_json::to_string(&StoredKeys { client: pair(&self.client), hosts, mark: self.mark.clone() })
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_earlier_versions_have_no_mark() {
        let pair = generate_ed25519("a").unwrap();
        let keys = Keys { client: pair.clone(), hosts: BTreeMap::from([("a".to_owned(), pair)]), mark: None };
        assert!(!keys.text().contains("mark"));
        assert_eq!(Keys::read(&keys.text()).unwrap().mark, None);
        let marked = Keys::read(&keys.marked("ab".to_owned()).text()).unwrap();
        assert_eq!(marked.mark.as_deref(), Some("ab"));
        assert_eq!(marked.hosts["a"].public_openssh, keys.hosts["a"].public_openssh);
    }
}
