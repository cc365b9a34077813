//! The name of a container registry. It ends up in URLs, so only a host and a port are accepted.

use std::fmt;
use std::str::FromStr;

const DOCKER_HUB: &str = "docker.io";

/// Docker Hub's other names. The last one serves its API.
const DOCKER_HUB_ALIASES: [&str; 2] = ["index.docker.io", "registry-1.docker.io"];

/// Maximum length of the name of a registry or a repository.
pub const NAME_BYTES_MAX: usize = 255;

/// A text that does not follow the grammar.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {text:?}: expected {expected}")]
pub struct NameError {
    what: &'static str,
    text: String,
    expected: &'static str,
}

impl NameError {
    #[must_use]
    pub fn new(what: &'static str, text: &str, expected: &'static str) -> Self {
        Self { what, text: text.chars().take(NAME_BYTES_MAX).collect(), expected }
    }
}

/// A registry, as images name it: `docker.io`, `registry.example:5000`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Registry(String);

impl FromStr for Registry {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let name = text.to_ascii_lowercase();
        let (host, port) = name.split_once(':').map_or((name.as_str(), None), |(host, port)| (host, Some(port)));
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        // Without a dot or a port, the first part of an image's name is a user on Docker Hub.
        let is_host = host.split('.').all(is_label) && (host.contains('.') || port.is_some() || host == "localhost");
        let is_port = port.is_none_or(|port| is_label(port) && port.parse::<u16>().is_ok());
        if !is_host || !is_port || name.len() > NAME_BYTES_MAX {
            return Err(NameError::new(
                "registry",
                text,
                "a host without a scheme or a path, such as docker.io or registry.example:5000",
            ));
        }
        Ok(Self(if DOCKER_HUB_ALIASES.contains(&name.as_str()) { DOCKER_HUB.to_owned() } else { name }))
    }
}

impl fmt::Display for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

support::string_type!(
    Registry,
    "A container registry as it appears in image names, such as docker.io or registry.example:5000.",
    "^[A-Za-z0-9.-]+(:[0-9]+)?$"
);

impl Registry {
    #[must_use]
    pub fn docker_hub() -> Self {
        Self(DOCKER_HUB.to_owned())
    }

    /// Its name without the port.
    #[must_use]
    pub fn host(&self) -> &str {
        self.0.split(':').next().unwrap_or_default()
    }

    #[must_use]
    pub fn is_docker_hub(&self) -> bool {
        self.0 == DOCKER_HUB
    }

    /// The host and port of its API.
    #[must_use]
    pub fn authority(&self) -> &str {
        if self.is_docker_hub() { DOCKER_HUB_ALIASES[1] } else { &self.0 }
    }
}
