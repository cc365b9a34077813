//! What a node boots: an image that the harness builds from a recipe, or a disk image of the user's own.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use camino::Utf8PathBuf;
use machine::Bus;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::check::{NAME, is_name};
use super::login::Login;
use super::wait_duration::Wait;

/// The image of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum ImageSource {
    /// The name of a recipe.
    Recipe(String),
    /// A disk image of the user's own.
    Own(Box<OwnImage>),
}

impl ImageSource {
    /// The recipe's name, if it is one.
    #[must_use]
    pub fn recipe(&self) -> Option<&str> {
        if let Self::Recipe(name) = self { Some(name) } else { None }
    }

    /// The user's own image, if it is one.
    #[must_use]
    pub fn own(&self) -> Option<&OwnImage> {
        if let Self::Own(own) = self { Some(own) } else { None }
    }

    /// As [`ImageSource::own`], to change it.
    pub fn own_mut(&mut self) -> Option<&mut OwnImage> {
        if let Self::Own(own) = self { Some(own) } else { None }
    }

    /// Reads `NAME` or `disk:PATH`. The name is not checked.
    fn from_text(text: &str) -> Self {
        match text.strip_prefix("disk:") {
            Some(path) => Self::Own(Box::new(OwnImage::of(path.into()))),
            None => Self::Recipe(text.to_owned()),
        }
    }
}

/// As on the command line: `NAME` or `disk:PATH`.
impl fmt::Display for ImageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recipe(name) => f.write_str(name),
            Self::Own(own) => write!(f, "disk:{}", own.disk),
        }
    }
}

impl FromStr for ImageSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Self::from_text(text) {
            Self::Recipe(name) if !is_name(&name) => Err(format!("expected disk:PATH, or a recipe's name of {NAME}")),
            Self::Own(own) if own.disk.as_str().is_empty() => Err("expected a path after `disk:`".to_owned()),
            source => Ok(source),
        }
    }
}

impl<'de> Deserialize<'de> for ImageSource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NameOrDisk;

        impl<'de> Visitor<'de> for NameOrDisk {
            type Value = ImageSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("the name of a recipe, or `{disk: PATH}`")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<ImageSource, E> {
                Ok(ImageSource::from_text(text))
            }

            // A recipe's name may consist of digits.
            fn visit_u64<E: de::Error>(self, name: u64) -> Result<ImageSource, E> {
                Ok(ImageSource::Recipe(name.to_string()))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ImageSource, A::Error> {
                Deserialize::deserialize(MapAccessDeserializer::new(map)).map(ImageSource::Own)
            }
        }

        deserializer.deserialize_any(NameOrDisk)
    }
}

impl JsonSchema for ImageSource {
    fn schema_name() -> Cow<'static, str> {
        "ImageSource".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "The name of a recipe, or a disk image of your own.",
            "anyOf": [{ "type": "string" }, generator.subschema_for::<OwnImage>()],
        })
    }
}

/// A disk image of your own. Its files must be in the scenario's folder or below it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnImage {
    /// The disk: raw or qcow2, plain or compressed with gzip, zstd, xz or bzip2. It is never written to.
    #[schemars(with = "String")]
    pub disk: Utf8PathBuf,
    /// The SHA-256 that this file must have, as `sha256sum` prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[0-9a-fA-F]{64}$"))]
    pub sha256: Option<String>,
    /// The firmware. If omitted, it is detected from the disk; with a `kernel`, it is `bios`, or `uefi` on arm64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub firmware: Option<Firmware>,
    /// How the disk is attached. Set it if the image names its partitions as `/dev/sda1` or `/dev/nvme0n1p1`.
    #[serde(default, skip_serializing_if = "Bus::is_virtio")]
    pub bus: Bus,
    /// A kernel to boot instead of the disk's boot loader. It requires `cmdline`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub kernel: Option<Utf8PathBuf>,
    /// The initial RAM file system of that kernel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub initrd: Option<Utf8PathBuf>,
    /// The command line of that kernel. The disk is `/dev/vda` unless `bus` is set, and the console is `ttyS0`, or `ttyAMA0` on arm64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cmdline: Option<String>,
    /// An account in the image that the harness may log in to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<Login>,
    /// How long the first boot may take on hardware, with its units and reboots. If it is set, a unit that is still starting
    /// then fails the run. By default, the run continues after 2m with a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_within: Option<Wait>,
    /// Units that the first boot does not wait for, such as `phone-home.service`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignore_units: Vec<String>,
}

impl OwnImage {
    /// A disk about which nothing else is said.
    #[must_use]
    pub fn of(disk: Utf8PathBuf) -> Self {
        Self {
            disk,
            sha256: None,
            firmware: None,
            bus: Bus::Virtio,
            kernel: None,
            initrd: None,
            cmdline: None,
            login: None,
            boot_within: None,
            ignore_units: Vec::new(),
        }
    }
}

/// The firmware of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Firmware {
    /// UEFI without Secure Boot.
    Uefi,
    /// UEFI that only starts what is signed with the keys in the host's firmware, usually Microsoft's and the distribution's.
    UefiSecureBoot,
    /// A legacy BIOS. arm64 has none: the `kernel` is started without firmware.
    Bios,
}

impl fmt::Display for Firmware {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Uefi => "uefi",
            Self::UefiSecureBoot => "uefi-secure-boot",
            Self::Bios => "bios",
        })
    }
}

/// Who configures the profile's networks on nodes that boot a disk image of your own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NetworkBy {
    /// The harness configures them as the profile says.
    #[default]
    Harness,
    /// The image's own configuration is left alone, and checked against the profile.
    Image,
}

impl NetworkBy {
    /// Whether this is the default.
    #[must_use]
    pub fn is_harness(&self) -> bool {
        *self == Self::Harness
    }
}
