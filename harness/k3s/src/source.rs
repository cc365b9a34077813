//! The source of the k3s binary under test. The user names it; it is never guessed, and every output shows it.

use std::fmt;
use std::str::FromStr;

use camino::Utf8PathBuf;
use machine::Arch;

use crate::version::{is_version, version_pattern};

/// A source of the k3s binary.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum K3sSource {
    /// A binary on this host: `file:/path/to/k3s`. `{arch}` in the path stands for each node's architecture.
    File(Utf8PathBuf),
    /// The stand-in that is built with this workspace: `standin`.
    Standin,
    /// A published release: `release:v1.35.0+k3s1`.
    Release(String),
    /// The k3s that the user's own image contains: `image`.
    Image,
}

impl K3sSource {
    /// The source for nodes of this architecture.
    #[must_use]
    pub fn for_arch(&self, arch: Arch) -> Self {
        if let Self::File(path) = self { Self::File(arch.path(path)) } else { self.clone() }
    }
}

/// An invalid source of k3s or of its air-gap images.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error("invalid k3s source {text:?}: expected file:/path/to/k3s, standin, release:VERSION or image")]
    Syntax { text: String },
    #[error("invalid k3s version {version:?}: expected a version such as v1.35.0+k3s1")]
    Version { version: String },
    #[error(
        "invalid air-gap image source {text:?}: expected release, release:VERSION, file:/path/to/images.tar.zst or none"
    )]
    AirgapSyntax { text: String },
    #[error("k3s would not import images from {name:?}: expected a file name that ends in one of {suffixes}")]
    AirgapName { name: String, suffixes: String },
    #[error("`none` cannot be combined with other air-gap images")]
    AirgapNoneInList,
    #[error("too many air-gap image tarballs: expected at most {most}, found {count}")]
    AirgapCount { count: usize, most: usize },
    #[error("the air-gap images `release` require a k3s release, but {k3s} is not a release")]
    AirgapNoRelease { k3s: String },
}

impl FromStr for K3sSource {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let syntax = || SourceError::Syntax { text: text.to_owned() };
        match text.split_once(':') {
            None if text == "standin" => Ok(Self::Standin),
            None if text == "image" => Ok(Self::Image),
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            Some(("release", version)) if !version.is_empty() => {
                if is_version(version) {
                    Ok(Self::Release(version.to_owned()))
                } else {
                    Err(SourceError::Version { version: version.to_owned() })
                }
            }
            _ => Err(syntax()),
        }
    }
}

impl fmt::Display for K3sSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "file:{path}"),
            Self::Standin => f.write_str("standin"),
            Self::Image => f.write_str("image"),
            Self::Release(version) => write!(f, "release:{version}"),
        }
    }
}

support::string_type!(
    K3sSource,
    "A source of the k3s binary: file:/path/to/k3s, release:VERSION, standin, or image for the one in your own disk image.",
    concat!("^(standin|image|file:.+|release:", version_pattern!(), ")$")
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_round_trip_through_text() {
        for text in ["standin", "image", "file:/x/k3s", "file:k3s", "release:v1.35.0+k3s1", "release:v1.21.2-rc1+k3s1"]
        {
            assert_eq!(text.parse::<K3sSource>().unwrap().to_string(), text);
        }
        for text in ["", "stand-in", "file:", "release:", "v1.35.0+k3s1", "release"] {
            assert!(matches!(text.parse::<K3sSource>(), Err(SourceError::Syntax { .. })), "{text}");
        }
        for text in ["release:1.35.0", "release:v1.35", "release:v1.2.3/../..", "release:latest"] {
            assert!(matches!(text.parse::<K3sSource>(), Err(SourceError::Version { .. })), "{text}");
        }
    }

    #[test]
    fn serde_uses_the_text() {
        let source = K3sSource::File("/x/k3s".into());
        assert_eq!(serde_json::to_string(&source).unwrap(), "\"file:/x/k3s\"");
        assert_eq!(serde_json::from_str::<K3sSource>("\"file:/x/k3s\"").unwrap(), source);
        assert!(serde_json::from_str::<K3sSource>("\"nonsense\"").is_err());
    }
}
