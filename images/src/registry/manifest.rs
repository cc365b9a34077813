//! Parses what a registry says about an image: its index, its manifest and its configuration (OCI image specification;
//! Docker's formats have the same fields).

use hyper::body::Bytes;
use serde::Deserialize;

use super::PullFailure;
use super::name::Digest;

/// Size limit of a manifest or an image's configuration. Registries have the same.
pub(super) const BYTES_MAX: u64 = 4 << 20;
/// How many platforms a message lists.
const PLATFORMS_SHOWN: usize = 8;

/// The media types of an index and of a manifest, as OCI and as Docker name them.
pub(super) const MEDIA_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// A reference to a blob or to another manifest.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: Digest,
    pub(super) size: u64,
    platform: Option<Platform>,
}

/// The platform in an index's entry, or in an image's configuration.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
    variant: Option<String>,
}

impl Platform {
    fn name(&self) -> String {
        let name = format!("{}/{}", self.os, self.architecture);
        name.chars().filter(char::is_ascii_graphic).take(32).collect()
    }
}

/// An index or a manifest, with the bytes that its digest covers.
#[derive(Debug, Clone)]
pub(super) struct Manifest {
    pub(super) bytes: Bytes,
    pub(super) digest: Digest,
    pub(super) media_type: &'static str,
    pub(super) content: Content,
}

#[derive(Debug, Clone)]
pub(super) enum Content {
    Index(Vec<Descriptor>),
    Image { config: Descriptor, layers: Vec<Descriptor> },
}

#[derive(Deserialize)]
struct Fields {
    #[serde(rename = "mediaType")]
    media_type: Option<String>,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

impl Manifest {
    pub(super) fn parse(bytes: Vec<u8>) -> Result<Self, PullFailure> {
        let invalid = |why: &str| {
            PullFailure::Other(format!("invalid manifest: {}", why.escape_debug().take(200).collect::<String>()))
        };
        let fields: Fields = serde_json::from_slice(&bytes).map_err(|error| invalid(&error.to_string()))?;
        let (content, default_type) = match (fields.manifests, fields.config) {
            (Some(entries), None) => (Content::Index(entries), MEDIA_TYPES[0]),
            (None, Some(config)) => {
                (Content::Image { config, layers: fields.layers.unwrap_or_default() }, MEDIA_TYPES[1])
            }
            _ => return Err(invalid("expected `manifests` or `config`; Docker's schema 1 is not supported")),
        };
        let stated = MEDIA_TYPES.into_iter().find(|known| fields.media_type.as_deref() == Some(known));
        Ok(Self {
            digest: Digest::of(&bytes),
            bytes: bytes.into(),
            media_type: stated.unwrap_or(default_type),
            content,
        })
    }
}

/// The entry of an index that a node with this platform (`linux/amd64`) pulls.
pub(super) fn entry_for<'a>(entries: &'a [Descriptor], platform: &str) -> Result<&'a Descriptor, PullFailure> {
    let fitting = entries.iter().filter(|entry| entry.platform.as_ref().is_none_or(|own| own.name() == platform));
    let best = fitting.min_by_key(|entry| entry.platform.as_ref().map_or(2, |own| u8::from(own.variant.is_some())));
    best.ok_or_else(|| {
        // Attestations are listed with an unknown platform.
        let names = entries.iter().filter_map(|entry| entry.platform.as_ref()).filter(|own| own.os != "unknown");
        let names: Vec<String> = names.take(PLATFORMS_SHOWN).map(Platform::name).collect();
        let found = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        PullFailure::Architecture { expected: platform.to_owned(), found }
    })
}

/// Checks the platform in an image's configuration. Artifacts such as Helm charts have none, and pass.
pub(super) fn check_platform(config: &[u8], platform: &str) -> Result<(), PullFailure> {
    let own: Platform = serde_json::from_slice(config).unwrap_or_default();
    if own.architecture.is_empty() || own.os.is_empty() || own.name() == platform {
        return Ok(());
    }
    Err(PullFailure::Architecture { expected: platform.to_owned(), found: own.name() })
}
