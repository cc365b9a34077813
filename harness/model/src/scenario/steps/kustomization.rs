//! Finds the files that a kustomization reads, and checks that all of them are in the scenario's folder. kustomize itself
//! would fetch URLs, and read a base from anywhere on the host.
//!
//! Source: <https://kubectl.docs.kubernetes.io/references/kustomize/kustomization/>.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use camino::{Utf8Component, Utf8Path, Utf8PathBuf};
use serde_json::Value;
use support::text::yaml;

use super::manifests::{MANIFEST_MAX_BYTES, ManifestError, bytes_of, text_of};

const FILE_NAMES: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
const GROUP: &str = "kustomize.config.k8s.io/";
/// Maximum number of files that a kustomization reads, including those of its bases.
const FILES_MAX: usize = 2000;

/// The fields that name files or folders, in a kustomization or in the configuration of a built-in plugin.
const PATH_FIELDS: [&str; 20] = [
    "resources",
    "bases",
    "components",
    "crds",
    "configurations",
    "openapi.path",
    "patches.path",
    "patchesJson6902.path",
    "replacements.path",
    "configMapGenerator.env",
    "configMapGenerator.envs",
    "configMapGenerator.files",
    "secretGenerator.env",
    "secretGenerator.envs",
    "secretGenerator.files",
    "env",
    "envs",
    "files",
    "path",
    "targetFilePath",
];
/// The fields whose entries are either paths or inline patches.
const PATCH_FIELDS: [&str; 2] = ["patchesStrategicMerge", "paths"];
/// The fields whose entries are either paths or inline configurations of plugins.
const PLUGIN_FIELDS: [&str; 3] = ["generators", "transformers", "validators"];

/// A folder with a kustomization whose files are all in the scenario's folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kustomization {
    /// The folder, as the step names it.
    pub folder: Utf8PathBuf,
    /// The content of the files that it reads, by their path in the scenario's folder.
    pub files: BTreeMap<Utf8PathBuf, Vec<u8>>,
}

/// Whether this `apiVersion` is that of kustomize's own files.
pub(super) fn is_of_kustomize(version: &str) -> bool {
    version.starts_with(GROUP)
}

/// Whether a folder has a kustomization. Flux has an API object of that kind, which may be in a file of that name.
pub(super) fn is_in(root: &Utf8Path, folder: &Utf8Path) -> bool {
    let Some(file) = file_in(root, folder) else { return false };
    let Ok(documents) = documents_of(root, &file) else { return true };
    documents.first().is_some_and(|first| first["apiVersion"].as_str().is_none_or(is_of_kustomize))
}

/// Reads the kustomization in `folder`, which is relative to `root`, and everything that it refers to.
pub(super) fn read(root: &Utf8Path, folder: &Utf8Path) -> Result<Kustomization, ManifestError> {
    let root = root.join(".").canonicalize_utf8();
    let root = root.map_err(|error| ManifestError::Unusable(format!("failed to read {folder}: {error}")))?;
    let mut walk = Walk { root, files: BTreeMap::new(), bytes: 0, pending: Vec::new() };
    let start = walk.resolve(Utf8Path::new(""), folder.as_str(), folder)?;
    walk.pending.push(start);
    while let Some(next) = walk.pending.pop() {
        let file = file_in(&walk.root, &next);
        let file = file.ok_or_else(|| ManifestError::Missing(format!("{next} has no {}", FILE_NAMES[0])))?;
        if walk.add(&file)? {
            for document in documents_of(&walk.root, &file)? {
                walk.add_kustomization(&next, &document, &file)?;
            }
        }
    }
    Ok(Kustomization { folder: folder.to_owned(), files: walk.files })
}

struct Walk {
    /// The scenario's folder, without symlinks. All other paths are relative to it.
    root: Utf8PathBuf,
    files: BTreeMap<Utf8PathBuf, Vec<u8>>,
    bytes: u64,
    /// The folders whose kustomizations have yet to be read.
    pending: Vec<Utf8PathBuf>,
}

impl Walk {
    fn add_kustomization(&mut self, folder: &Utf8Path, fields: &Value, file: &Utf8Path) -> Result<(), ManifestError> {
        self.add_paths(folder, fields, file)?;
        for entry in PLUGIN_FIELDS.iter().flat_map(|field| strings_at(fields, field)) {
            let plugins = if is_inline(entry) {
                parse(entry, file)?
            } else {
                match self.follow(folder, entry, file)? {
                    Some(configuration) => documents_of(&self.root, &configuration)?,
                    None => Vec::new(),
                }
            };
            plugins.iter().try_for_each(|plugin| self.add_paths(folder, plugin, file))?;
        }
        Ok(())
    }

    fn add_paths(&mut self, folder: &Utf8Path, fields: &Value, file: &Utf8Path) -> Result<(), ManifestError> {
        for field in PATH_FIELDS.iter().chain(&PATCH_FIELDS) {
            for entry in strings_at(fields, field) {
                if PATCH_FIELDS.contains(field) && is_inline(entry) {
                    continue;
                }
                // A generator's file may have a key: `KEY=PATH`.
                let keyed = entry.split_once('=').filter(|_| field.ends_with("files"));
                self.follow(folder, keyed.map_or(entry, |(_, path)| path), file)?;
            }
        }
        Ok(())
    }

    /// Adds what an entry of `file` names. Returns its path, unless it is a folder.
    fn follow(
        &mut self,
        folder: &Utf8Path,
        entry: &str,
        file: &Utf8Path,
    ) -> Result<Option<Utf8PathBuf>, ManifestError> {
        if is_remote(entry) {
            let why = format!("{file}: `{entry}` is remote, but only local files are supported; download it first");
            return Err(ManifestError::Unusable(why));
        }
        let path = self.resolve(folder, entry, file)?;
        if self.root.join(&path).is_dir() {
            self.pending.push(path);
            return Ok(None);
        }
        self.add(&path)?;
        Ok(Some(path))
    }

    /// Resolves an entry of `file` as kustomize does: first `..`, then symlinks.
    fn resolve(&self, folder: &Utf8Path, entry: &str, file: &Utf8Path) -> Result<Utf8PathBuf, ManifestError> {
        let outside = || ManifestError::Unusable(format!("{file}: `{entry}` is outside the folder {}", self.root));
        let mut path = folder.to_owned();
        for component in Utf8Path::new(entry).components() {
            match component {
                Utf8Component::Normal(name) => path.push(name),
                Utf8Component::CurDir => {}
                Utf8Component::ParentDir if path.pop() => {}
                _ => return Err(outside()),
            }
        }
        let real = self.root.join(path).canonicalize_utf8().map_err(|error| {
            let why = format!("{file}: failed to read `{entry}`: {error}");
            if error.kind() == ErrorKind::NotFound { ManifestError::Missing(why) } else { ManifestError::Unusable(why) }
        })?;
        real.strip_prefix(&self.root).map(Utf8Path::to_owned).map_err(|_| outside())
    }

    /// Reads a file. Returns whether it is new.
    fn add(&mut self, file: &Utf8Path) -> Result<bool, ManifestError> {
        if self.files.contains_key(file) {
            return Ok(false);
        }
        let content = bytes_of(&self.root, file).map_err(ManifestError::Unusable)?;
        self.bytes += content.len() as u64;
        self.files.insert(file.to_owned(), content);
        if self.files.len() > FILES_MAX || self.bytes > MANIFEST_MAX_BYTES {
            let why = format!("the kustomization exceeds {FILES_MAX} files or {MANIFEST_MAX_BYTES} bytes at {file}");
            return Err(ManifestError::Unusable(why));
        }
        Ok(true)
    }
}

fn file_in(root: &Utf8Path, folder: &Utf8Path) -> Option<Utf8PathBuf> {
    FILE_NAMES.iter().map(|name| folder.join(name)).find(|file| root.join(file).is_file())
}

fn documents_of(root: &Utf8Path, file: &Utf8Path) -> Result<Vec<Value>, ManifestError> {
    parse(&text_of(root, file).map_err(ManifestError::Unusable)?, &root.join(file))
}

fn parse(text: &str, file: &Utf8Path) -> Result<Vec<Value>, ManifestError> {
    let parts = yaml::parse_manifests(text, file.as_str())?;
    let parts = parts.ok_or_else(|| ManifestError::Unusable(format!("{file} is nested too deeply")))?;
    Ok(parts.into_iter().map(|part| part.value).filter(|value| !value.is_null()).collect())
}

/// The non-empty strings at a dotted path, in all items of the lists on the way. Like kustomize, ignores the case of keys.
fn strings_at<'a>(value: &'a Value, path: &str) -> Vec<&'a str> {
    let (key, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::String(text) if path.is_empty() && !text.is_empty() => vec![text],
        Value::Array(items) => items.iter().flat_map(|item| strings_at(item, path)).collect(),
        Value::Object(fields) => {
            let matching = fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case(key));
            matching.flat_map(|(_, field)| strings_at(field, rest)).collect()
        }
        _ => Vec::new(),
    }
}

fn is_inline(entry: &str) -> bool {
    entry.trim_end().contains('\n') || entry.trim_start().starts_with('{')
}

/// Whether kustomize takes this for a URL or a Git repository, even if a file has that name.
fn is_remote(entry: &str) -> bool {
    let first = entry.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_like_scp = first.contains('@') && entry.contains([':', '/']);
    entry.contains("://") || first.starts_with("git::") || first.split(':').next() == Some("github.com") || is_like_scp
}
