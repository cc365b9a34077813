//! The source of the container images that k3s imports at its start, for guests that cannot reach a registry.

use std::fmt;
use std::str::FromStr;

use camino::Utf8PathBuf;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::source::{K3sSource, SourceError};
use crate::version::{is_version, version_pattern};

/// The file name suffixes that k3s imports from [`crate::paths::IMAGES_DIR`] (`tarfile.SupportedExtensions` of rancher/wharfie,
/// the library that k3s unpacks them with).
const SUFFIXES: [&str; 8] = [".tar", ".tar.lz4", ".tar.bz2", ".tbz", ".tar.gz", ".tgz", ".tar.zst", ".tzst"];

/// Maximum number of tarballs per scenario.
const LIST_MAX: usize = 32;

/// The source of the image tarballs that are copied into every guest.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub enum AirgapImages {
    /// No tarball: k3s pulls what it needs.
    #[default]
    None,
    /// The one published with the release of k3s that is under test: `release`.
    Release,
    /// The one published with another release: `release:v1.35.0+k3s1`.
    Version(String),
    /// A file on this host: `file:/path/to/images.tar.zst`. It keeps its name in the guest.
    File(Utf8PathBuf),
    /// Two or more of these three.
    Several(Vec<AirgapImages>),
}

impl AirgapImages {
    /// Whether the guests get no tarball.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::None
    }

    /// The source of each tarball.
    #[must_use]
    pub fn each(&self) -> &[Self] {
        match self {
            Self::None => &[],
            Self::Several(all) => all,
            one => std::slice::from_ref(one),
        }
    }

    /// Mutable access to the source of each tarball.
    pub fn each_mut(&mut self) -> &mut [Self] {
        match self {
            Self::None => &mut [],
            Self::Several(all) => all,
            one => std::slice::from_mut(one),
        }
    }

    /// Parses the command-line form: one source, or several separated by commas (`file:app.tar,release`).
    ///
    /// # Errors
    /// Fails on the first invalid source, or if `none` is combined with others.
    pub fn parse_list(text: &str) -> Result<Self, SourceError> {
        let starts_source = |part: &str| matches!(part.split(':').next(), Some("file" | "release" | "none"));
        let mut parts: Vec<String> = Vec::new();
        for part in text.split(',') {
            match parts.last_mut() {
                // The comma belongs to a file's name.
                Some(last) if !starts_source(part) => last.extend([",", part]),
                _ => parts.push(part.to_owned()),
            }
        }
        match parts.as_slice() {
            [one] => one.parse(),
            _ => Self::from_list(parts.iter().map(|part| part.parse::<Self>()?.in_list()).collect::<Result<_, _>>()?),
        }
    }

    /// Combines sources into one value. A list of one is the same as the source by itself.
    fn from_list(mut all: Vec<Self>) -> Result<Self, SourceError> {
        match all.len() {
            0 => Ok(Self::None),
            1 => Ok(all.remove(0)),
            2..=LIST_MAX => Ok(Self::Several(all)),
            count => Err(SourceError::AirgapCount { count, most: LIST_MAX }),
        }
    }

    /// Validates the source as a list entry: `none` would contradict the others.
    fn in_list(self) -> Result<Self, SourceError> {
        if self.is_none() { Err(SourceError::AirgapNoneInList) } else { Ok(self) }
    }

    /// The first k3s release that a tarball comes from, with `k3s` under test; `None` for local files and for no
    /// tarball.
    ///
    /// # Errors
    /// Fails if the tarball of the release under test is requested, but `k3s` is not a release.
    pub fn version<'a>(&'a self, k3s: &'a K3sSource) -> Result<Option<&'a str>, SourceError> {
        match (self, k3s) {
            (Self::None | Self::File(_), _) => Ok(None),
            (Self::Version(version), _) | (Self::Release, K3sSource::Release(version)) => Ok(Some(version)),
            (Self::Release, other) => Err(SourceError::AirgapNoRelease { k3s: other.to_string() }),
            (Self::Several(all), _) => {
                let versions = all.iter().map(|one| one.version(k3s)).collect::<Result<Vec<_>, _>>()?;
                Ok(versions.into_iter().flatten().next())
            }
        }
    }

    /// The images to fetch along with the k3s that nodes are upgraded to. If the nodes have the tarball of the release
    /// under test, they also need that of the new release. Other tarballs stay as they are.
    #[must_use]
    pub fn for_upgrade(&self, to: &K3sSource) -> Self {
        let has_release = self.each().contains(&Self::Release) && matches!(to, K3sSource::Release(_));
        if has_release { Self::Release } else { Self::None }
    }
}

impl FromStr for AirgapImages {
    type Err = SourceError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            None if text == "none" => Ok(Self::None),
            None if text == "release" => Ok(Self::Release),
            Some(("release", version)) if is_version(version) => Ok(Self::Version(version.to_owned())),
            Some(("release", version)) => Err(SourceError::Version { version: version.to_owned() }),
            Some(("file", path)) => {
                let path = Utf8PathBuf::from(path);
                let name = path.file_name().unwrap_or_default();
                if SUFFIXES.iter().any(|suffix| name.len() > suffix.len() && name.ends_with(suffix)) {
                    Ok(Self::File(path))
                } else {
                    Err(SourceError::AirgapName { name: name.to_owned(), suffixes: SUFFIXES.join(", ") })
                }
            }
            _ => Err(SourceError::AirgapSyntax { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for AirgapImages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("none"),
            Self::Release => f.write_str("release"),
            Self::Version(version) => write!(f, "release:{version}"),
            Self::File(path) => write!(f, "file:{path}"),
            Self::Several(all) => {
                let all: Vec<String> = all.iter().map(ToString::to_string).collect();
                f.write_str(&all.join(","))
            }
        }
    }
}

impl Serialize for AirgapImages {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Several(all) => all.serialize(serializer),
            one => serializer.collect_str(one),
        }
    }
}

/// Reads one source. Documents that may have a list of them use [`OneOrSeveral`].
impl<'de> Deserialize<'de> for AirgapImages {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl JsonSchema for AirgapImages {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "AirgapImages".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "The image tarball that is copied into every guest for k3s to import: `release` (from the k3s release \
                            under test), release:VERSION, file:/path/to/images.tar.zst or none.",
            "type": "string",
            "pattern": concat!(
                "^(none|release(:", version_pattern!(), ")?|file:.+\\.(tar|tbz|tgz|tzst|tar\\.(lz4|bz2|gz|zst)))$"
            ),
        })
    }
}

/// Serde adapter (`#[serde(with = …)]`) for an [`AirgapImages`] field that may hold one source or a list.
///
/// Code that uses it must check the path of [each](AirgapImages::each_mut) file in the list.
#[derive(Debug)]
pub struct OneOrSeveral;

impl OneOrSeveral {
    /// Serializes as a list only if there are several sources.
    pub fn serialize<S: Serializer>(images: &AirgapImages, serializer: S) -> Result<S::Ok, S::Error> {
        images.serialize(serializer)
    }

    /// Reads one source, or a list of them.
    ///
    /// # Errors
    /// Fails on an invalid source, or on `none` in a list.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<AirgapImages, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for OneOrSeveral {
    type Value = AirgapImages;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("release, release:VERSION, file:/path/to/images.tar.zst, none, or a list of them")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<AirgapImages, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<AirgapImages, A::Error> {
        /// Validates each entry as it is deserialized, so that an error points to the entry.
        struct Entry(AirgapImages);

        impl<'de> Deserialize<'de> for Entry {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                AirgapImages::deserialize(deserializer)?.in_list().map(Self).map_err(de::Error::custom)
            }
        }

        let mut all = Vec::new();
        while let Some(Entry(images)) = list.next_element()? {
            all.push(images);
        }
        AirgapImages::from_list(all).map_err(de::Error::custom)
    }
}

impl JsonSchema for OneOrSeveral {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "OneOrSeveral".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let one = generator.subschema_for::<AirgapImages>();
        json_schema!({ "anyOf": [one, { "type": "array", "items": one, "maxItems": LIST_MAX }] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_round_trip_through_text() {
        for text in ["none", "release", "release:v1.35.0+k3s1", "file:images.tar", "file:/x/images.tar.zst"] {
            assert_eq!(text.parse::<AirgapImages>().unwrap().to_string(), text);
        }
        for text in ["", "yes", "true", "releases", "images.tar.zst"] {
            assert!(matches!(text.parse::<AirgapImages>(), Err(SourceError::AirgapSyntax { .. })), "{text}");
        }
        for text in ["file:", "file:.tar", "file:/x/images.zip", "file:/x/images.tar.xz", "file:/x.tar/.."] {
            assert!(matches!(text.parse::<AirgapImages>(), Err(SourceError::AirgapName { .. })), "{text}");
        }
        assert!(matches!("release:1.35".parse::<AirgapImages>(), Err(SourceError::Version { .. })));
    }

    #[test]
    fn several_sources_round_trip_through_text() {
        let count = |text: &str| {
            let read = AirgapImages::parse_list(text).unwrap();
            assert_eq!(read.to_string(), text);
            read.each().len()
        };
        assert_eq!(["none", "release", "file:a,b.tar", "release,file:/x/a,b.tar,file:c.tgz"].map(count), [0, 1, 1, 3]);
        assert!(matches!(AirgapImages::parse_list("release,none"), Err(SourceError::AirgapNoneInList)));
        assert!(matches!(AirgapImages::parse_list("release,file:a.zip"), Err(SourceError::AirgapName { .. })));
        assert!(matches!(AirgapImages::parse_list(""), Err(SourceError::AirgapSyntax { .. })));
        let many = vec!["release"; LIST_MAX + 1].join(",");
        assert!(matches!(AirgapImages::parse_list(&many), Err(SourceError::AirgapCount { .. })));
    }

    #[test]
    fn a_document_has_one_source_or_a_list() {
        let read = |json: &str| OneOrSeveral::deserialize(&mut serde_json::Deserializer::from_str(json));
        let one = AirgapImages::File("a.tar".into());
        for same in ["\"file:a.tar\"", "[\"file:a.tar\"]"] {
            assert_eq!(read(same).unwrap(), one, "{same}");
        }
        assert_eq!(serde_json::to_string(&one).unwrap(), "\"file:a.tar\"");
        let list = "[\"release\",\"file:a.tar\"]";
        let several = read(list).unwrap();
        assert_eq!(several, AirgapImages::Several(vec![AirgapImages::Release, one]));
        assert_eq!(serde_json::to_string(&several).unwrap(), list);
        assert_eq!(read("[]").unwrap(), AirgapImages::None);
        for wrong in ["[\"release\",\"none\"]", "[[\"release\"]]", "[\"a.tar\"]", "true", "null"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        // Files in a list would bypass code that only checks a single path.
        assert!(serde_json::from_str::<AirgapImages>(list).is_err());
    }

    #[test]
    fn release_images_require_a_release_under_test() {
        let release = K3sSource::Release("v1.35.0+k3s1".to_owned());
        assert_eq!(AirgapImages::Release.version(&release).unwrap(), Some("v1.35.0+k3s1"));
        let other = AirgapImages::Version("v1.34.1+k3s1".to_owned());
        assert_eq!(other.version(&K3sSource::Standin).unwrap(), Some("v1.34.1+k3s1"));
        assert_eq!(AirgapImages::None.version(&K3sSource::Standin).unwrap(), None);
        let error = AirgapImages::Release.version(&K3sSource::Standin).unwrap_err();
        assert!(error.to_string().contains("standin is not a release"), "{error}");
        let several = AirgapImages::parse_list("file:a.tar,release").unwrap();
        assert_eq!(several.version(&release).unwrap(), Some("v1.35.0+k3s1"));
        assert!(several.version(&K3sSource::Standin).is_err());
    }
}
