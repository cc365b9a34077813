//! Names of images and mirrors, and digests. They come from scenarios, guests and registries, and end up in URLs and
//! file names, so each type accepts only its own grammar (OCI distribution specification, "Pulling manifests").

use std::fmt;
use std::str::FromStr;

use model::registry::{NAME_BYTES_MAX, NameError, Registry};
use reqwest::Url;
use sha2::{Digest as _, Sha256};

const TAG_BYTES_MAX: usize = 128;

/// The user's own mirror of a registry: `docker.io=https://mirror.example`. A path is put before every repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegistryMirror {
    pub(super) registry: Registry,
    pub(super) url: Url,
}

impl FromStr for RegistryMirror {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if let Some((_, without_password)) = text.rsplit_once('@') {
            return Err(NameError::new(
                "mirror",
                without_password,
                "a URL without credentials: store them with `docker login`",
            ));
        }
        let wrong = || NameError::new("mirror", text, "REGISTRY=URL, such as docker.io=https://mirror.example");
        let (registry, url) = text.trim().split_once('=').ok_or_else(wrong)?;
        let url = Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.query().is_none());
        Ok(Self { registry: registry.parse()?, url: url.ok_or_else(wrong)? })
    }
}

impl fmt::Display for RegistryMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.registry, self.url.as_str().trim_end_matches('/'))
    }
}

/// The SHA-256 of a manifest or a blob.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Digest(String);

impl Digest {
    pub(super) fn of(content: &[u8]) -> Self {
        Self(crate::hex(&Sha256::digest(content)))
    }

    pub(super) fn hex(&self) -> &str {
        &self.0
    }
}

impl FromStr for Digest {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let is_hex = |hex: &&str| hex.len() == 64 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        let hex = text.strip_prefix("sha256:").filter(is_hex);
        Ok(Self(hex.ok_or_else(|| NameError::new("digest", text, "sha256: and 64 hexadecimal digits"))?.to_owned()))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.0)
    }
}

support::string_type!(Digest, "The digest of a manifest or a blob.", "^sha256:[0-9a-f]{64}$");

/// Which image of a repository is meant.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reference {
    Tag(String),
    Digest(Digest),
}

impl FromStr for Reference {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text.contains(':') {
            return text.parse().map(Self::Digest);
        }
        let is_plain = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
        if !is_plain || text.starts_with(['.', '-']) || !(1..=TAG_BYTES_MAX).contains(&text.len()) {
            return Err(NameError::new("tag", text, "letters, digits, `_`, `.` and `-`"));
        }
        Ok(Self::Tag(text.to_owned()))
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tag(tag) => f.write_str(tag),
            Self::Digest(digest) => digest.fmt(f),
        }
    }
}

/// The full name of an image: `docker.io/library/busybox:1.37`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageName {
    pub registry: Registry,
    pub(super) repository: String,
    pub(super) reference: Reference,
}

impl ImageName {
    pub(super) fn has_repository_of(&self, other: &Self) -> bool {
        self.registry == other.registry && self.repository == other.repository
    }

    pub(super) fn new(registry: Registry, repository: &str, reference: &str) -> Result<Self, NameError> {
        let is_part = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-'))
        };
        if !repository.split('/').all(is_part) || repository.len() > NAME_BYTES_MAX {
            return Err(NameError::new("repository", repository, "lower-case letters, digits, `.`, `_`, `-` and `/`"));
        }
        let prefix = if registry.is_docker_hub() && !repository.contains('/') { "library/" } else { "" };
        Ok(Self { registry, repository: format!("{prefix}{repository}"), reference: reference.parse()? })
    }
}

/// Reads a name as a pod has it. Missing parts get Docker's defaults, and a digest overrides a tag.
impl FromStr for ImageName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let (rest, digest) = text.split_once('@').map_or((text, None), |(rest, digest)| (rest, Some(digest)));
        let named = rest.split_once('/').and_then(|(host, rest)| Some((host.parse().ok()?, rest)));
        let (registry, rest) = named.unwrap_or_else(|| (Registry::docker_hub(), rest));
        let (repository, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        Self::new(registry, repository, digest.unwrap_or(tag))
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if matches!(self.reference, Reference::Tag(_)) { ':' } else { '@' };
        write!(f, "{}/{}{separator}{}", self.registry, self.repository, self.reference)
    }
}

support::string_type!(ImageName, "The full name of a container image.", "^.+/.+[:@].+$");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_get_dockers_defaults() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (short, full) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("rancher/mirrored-pause:3.6", "docker.io/rancher/mirrored-pause:3.6"),
            ("index.docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("localhost/app", "localhost/app:latest"),
            ("registry:5000/a/b:v1.0_rc-1", "registry:5000/a/b:v1.0_rc-1"),
            (&format!("ghcr.io/a/b:1@{digest}"), &format!("ghcr.io/a/b@{digest}")),
        ] {
            assert_eq!(short.parse::<ImageName>().unwrap().to_string(), full);
        }
    }

    #[test]
    fn nothing_that_would_change_a_url_or_a_path_is_a_name() {
        for name in ["", "a/../b", "a//b", "a/b:../c", "a/b?c", "a/b:c#d", "A/b", "a@sha256:..", "a@sha512:00", "a:"] {
            assert!(name.parse::<ImageName>().is_err(), "{name}");
        }
        for name in ["", "docker", "https://docker.io", "docker.io/library", "a.b:", "a.b:70000", "a..b", "*", "a@b.c"]
        {
            assert!(name.parse::<Registry>().is_err(), "{name}");
        }
        assert_eq!("Docker.IO".parse::<Registry>().unwrap().to_string(), "docker.io");
    }

    #[test]
    fn a_mirror_is_a_registry_and_a_url_without_a_password() {
        let text = "docker.io=https://harbor.example/hub";
        assert_eq!(text.parse::<RegistryMirror>().unwrap().to_string(), text);
        assert!("docker.io=mirror.example:5000".parse::<RegistryMirror>().is_err());
        let error = "docker.io=https://me:secret@mirror.example".parse::<RegistryMirror>().unwrap_err().to_string();
        assert!(error.contains("docker login") && !error.contains("secret"), "{error}");
    }
}
