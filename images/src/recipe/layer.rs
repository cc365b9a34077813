//! A single recipe of a chain as written, parsed and validated on its own.

use std::collections::{BTreeMap, BTreeSet};

use camino::{Utf8Path, Utf8PathBuf};
use serde::Deserialize;
use support::text::yaml::{self, Segment, YamlError};

use super::{EMBEDDED_SOURCES, RecipeError, RecipeFile};

/// The text of a recipe, and where it is from.
pub(super) struct Source {
    /// The recipe's identity, used to detect cycles of `extends`.
    pub(super) key: String,
    pub(super) file: String,
    pub(super) text: String,
    pub(super) folder: Option<Utf8PathBuf>,
}

impl Source {
    pub(super) fn of_file(path: Utf8PathBuf, text: String) -> Self {
        let folder = path.parent().map(Utf8Path::to_owned);
        // The canonical path is the recipe's identity, since a cycle may go through `..`.
        let key = path.canonicalize_utf8().unwrap_or_else(|_| path.clone()).into_string();
        Self { key, file: path.into_string(), text, folder }
    }

    /// Reads the file `name`, which the recipe names at `place`. It must be in `folder` or below it.
    pub(super) fn read_beneath(
        &self,
        folder: &Utf8Path,
        name: &str,
        place: &[Segment],
    ) -> Result<Vec<u8>, RecipeError> {
        support::files::read_beneath(folder, Utf8Path::new(name)).map_err(|error| {
            YamlError::at(&self.text, &self.file, place, format!("failed to read {name:?}: {error}"))
                .expected("a file in the recipe's own folder or below it")
                .into()
        })
    }
}

/// The contents of a guest image.
#[derive(Debug, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "Recipe", rename = "Recipe")]
pub(super) struct Raw {
    /// The recipe's name, which is also its file name.
    pub(super) name: String,
    /// A recipe that this one extends: a name, or a path in this recipe's folder or below it.
    pub(super) extends: Option<String>,
    /// Debian suite, such as `bookworm`. Defaults to that of the extended recipe.
    pub(super) suite: Option<String>,
    /// Size of the root disk in MiB.
    #[schemars(range(min = 1024, max = 262_144))]
    pub(super) disk_mib: Option<u32>,
    /// Debian packages. `{arch}` in a name stands for the image's architecture.
    #[serde(default)]
    pub(super) packages: Vec<String>,
    /// Paths to leave out when installing packages (dpkg's `path-exclude` patterns).
    #[serde(default)]
    pub(super) exclude: Vec<String>,
    /// Files added to the image, owned by root.
    #[serde(default)]
    pub(super) files: Vec<RawFile>,
    /// systemd units.
    #[serde(default)]
    pub(super) units: RawUnits,
    /// Binaries supplied at build time: a map from name to path in the guest.
    #[serde(default)]
    pub(super) binaries: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RecipeFile")]
pub(super) struct RawFile {
    /// Path in the guest.
    pub(super) path: String,
    /// Permission bits, octal, in quotes: `"0644"`.
    pub(super) mode: Option<String>,
    /// The file's content, as an alternative to `source`.
    pub(super) content: Option<String>,
    /// A file to copy the content from, in the recipe's own folder or below it.
    pub(super) source: Option<String>,
}

#[derive(Debug, Default, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Units")]
pub(super) struct RawUnits {
    /// Units to enable.
    #[serde(default)]
    pub(super) enable: Vec<String>,
    /// Units to mask.
    #[serde(default)]
    pub(super) mask: Vec<String>,
}

/// One recipe of a chain, checked on its own.
pub(super) struct Layer {
    pub(super) raw: Raw,
    pub(super) files: Vec<(String, RecipeFile)>,
}

impl Layer {
    /// Parses and validates a recipe, and subtracts the size of its files from `remaining_bytes`.
    pub(super) fn read(source: &Source, remaining_bytes: &mut u64) -> Result<Self, RecipeError> {
        let raw: Raw = yaml::parse(&source.text, &source.file)?;
        let at = |path: &[Segment], message: String| YamlError::at(&source.text, &source.file, path, message);

        check_token(&raw.name, |c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')).map_err(|reason| {
            at(&["name".into()], format!("recipe name {:?} {reason}", raw.name)).expected("a name such as my-image")
        })?;
        if let Some(suite) = &raw.suite {
            check_token(suite, |c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')).map_err(|reason| {
                at(&["suite".into()], format!("suite {suite:?} {reason}")).expected("a Debian suite, such as bookworm")
            })?;
        }
        if let Some(mib) = raw.disk_mib.filter(|mib| !(1024..=262_144).contains(mib)) {
            return Err(at(&["disk_mib".into()], format!("root disk size of {mib} MiB is out of range"))
                .expected("1024 to 262144 (MiB)")
                .into());
        }
        for (index, package) in raw.packages.iter().enumerate() {
            // Debian Policy 5.6.7, plus `:arch`. This excludes anything that mmdebstrap would parse as another kind of
            // argument.
            check_token(&machine::Arch::HOST.fill_in(package), |c| {
                c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '+' | '-' | '.' | ':')
            })
            .map_err(|reason| {
                at(&["packages".into(), index.into()], format!("package {package:?} {reason}"))
                    .expected("a Debian package, such as curl")
            })?;
        }
        for (index, pattern) in raw.exclude.iter().enumerate() {
            if !pattern.starts_with('/') || pattern.contains(['\n', '"', ';']) {
                return Err(at(&["exclude".into(), index.into()], format!("invalid path pattern {pattern:?}"))
                    .expected("an absolute path with shell wildcards, such as /usr/share/man/*")
                    .into());
            }
        }
        for (list, units) in [("enable", &raw.units.enable), ("mask", &raw.units.mask)] {
            for (index, unit) in units.iter().enumerate() {
                check_unit(unit).map_err(|reason| {
                    at(&["units".into(), list.into(), index.into()], format!("unit {unit:?} {reason}"))
                        .expected("a unit with its suffix, such as ssh.service")
                })?;
            }
        }
        if let Some((index, unit)) = raw.units.enable.iter().enumerate().find(|(_, unit)| raw.units.mask.contains(unit))
        {
            let path = ["units".into(), "enable".into(), index.into()];
            return Err(at(&path, format!("unit {unit} cannot be both enabled and masked")).into());
        }
        for (name, path) in &raw.binaries {
            check_guest_path(path).map_err(|reason| {
                at(&["binaries".into(), name.as_str().into()], format!("path {path:?} {reason}"))
                    .expected("a path such as /usr/local/bin/k3s")
            })?;
        }

        let mut files = Vec::with_capacity(raw.files.len());
        let mut seen = BTreeSet::new();
        for (index, file) in raw.files.iter().enumerate() {
            let read = RecipeFile::read(source, index, file)?;
            if !seen.insert(file.path.as_str()) {
                let path = ["files".into(), index.into(), "path".into()];
                return Err(at(&path, format!("file {} is listed twice", file.path)).into());
            }
            *remaining_bytes = remaining_bytes.checked_sub(read.content.len() as u64).ok_or_else(|| {
                let message = "the recipe's files exceed the total limit of 256 MiB".to_owned();
                at(&["files".into(), index.into(), "path".into()], message)
            })?;
            files.push((file.path.clone(), read));
        }
        Ok(Self { raw, files })
    }
}

impl RecipeFile {
    /// Validates one file of a recipe, and loads its content if that is in a separate file.
    fn read(source: &Source, index: usize, file: &RawFile) -> Result<Self, RecipeError> {
        let at = |path: &[Segment], message: String| YamlError::at(&source.text, &source.file, path, message);
        let here = |field: &str| -> Vec<Segment> { vec!["files".into(), index.into(), field.into()] };
        check_guest_path(&file.path).map_err(|reason| {
            at(&here("path"), format!("path {:?} {reason}", file.path)).expected("a path such as /etc/motd")
        })?;
        let mode = match &file.mode {
            None => 0o644,
            Some(text) => u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777).ok_or_else(|| {
                at(&here("mode"), format!("invalid file mode {text:?}"))
                    .expected("octal digits in quotes, such as \"0644\"")
            })?,
        };
        let content = match (&file.content, &file.source) {
            (Some(content), None) => content.clone().into_bytes(),
            (None, Some(beside)) => match (&source.folder, EMBEDDED_SOURCES.iter().find(|(name, _)| name == beside)) {
                (Some(folder), _) => source.read_beneath(folder, beside, &here("source"))?,
                (None, Some((_, text))) => text.as_bytes().to_vec(),
                (None, None) => return Err(at(&here("source"), format!("file {beside:?} is not built in")).into()),
            },
            _ => {
                return Err(at(&here("path"), format!("file {} must have either `content` or `source`", file.path))
                    .expected("exactly one of `content` (inline) and `source` (a file beside the recipe)")
                    .into());
            }
        };
        Ok(RecipeFile { mode, content })
    }
}

fn check_token(text: &str, allowed: impl Fn(char) -> bool) -> Result<(), &'static str> {
    if text.is_empty() {
        Err("is empty")
    } else if text.len() > 128 {
        Err("is longer than 128 characters")
    } else if !text.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        Err("does not begin with a letter or a digit")
    } else if !text.chars().all(allowed) {
        Err("contains an invalid character")
    } else {
        Ok(())
    }
}

fn check_unit(unit: &str) -> Result<(), &'static str> {
    const SUFFIXES: &[&str] =
        &["service", "socket", "target", "timer", "mount", "automount", "path", "slice", "swap", "device"];
    let Some((stem, suffix)) = unit.rsplit_once('.') else { return Err("has no suffix") };
    if stem.is_empty() || !SUFFIXES.contains(&suffix) {
        return Err("has an unknown unit type");
    }
    // systemd.unit(5): names of units.
    if unit.len() > 255 || !unit.chars().all(|c| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c)) {
        return Err("is not a valid systemd unit name");
    }
    Ok(())
}

fn check_guest_path(path: &str) -> Result<(), &'static str> {
    if !path.starts_with('/') || path.ends_with('/') {
        Err("is not an absolute file path")
    } else if path.split('/').skip(1).any(|part| matches!(part, "" | "." | "..")) {
        Err("has an empty, '.' or '..' component")
    } else if path.chars().any(char::is_control) {
        Err("contains a control character")
    } else {
        Ok(())
    }
}
