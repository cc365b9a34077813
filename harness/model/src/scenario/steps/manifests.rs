//! Reads the manifests that steps apply or delete: once up front to find mistakes, and again when the step runs.

use std::io::ErrorKind;

use camino::{Utf8Path, Utf8PathBuf};
use serde_json::Value;
use support::text::yaml::{self, Part, Segment, YamlError};

use super::Step;
use super::kustomization::{self, Kustomization};
use super::step_files::Origin;
use super::variables::has_variable;

/// An object of a manifest.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// The file as it was named, and the object's first line: `app.yaml:12`.
    pub place: String,
    /// The folder that the file was found in; `None` if the file was named directly.
    pub folder: Option<Utf8PathBuf>,
    pub object: Value,
}

/// What a file or folder that a step names contains.
#[derive(Debug, Clone, PartialEq)]
pub enum ManifestSource {
    /// The objects of a manifest, or of a folder of them.
    Objects(Vec<Manifest>),
    /// A kustomization, which has yet to be built.
    Kustomization(Kustomization),
}

/// Why the manifests of a step cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("no objects found in {0}")]
    Empty(String),
    /// A manifest cannot be read, or contains something that is not an object.
    #[error("{0}")]
    Unusable(String),
    /// A kustomization refers to something that does not exist.
    #[error("{0}")]
    Missing(String),
    /// A manifest is not well-formed.
    #[error(transparent)]
    Yaml(Box<YamlError>),
}

impl From<YamlError> for ManifestError {
    fn from(error: YamlError) -> Self {
        Self::Yaml(Box::new(error))
    }
}

/// Maximum number of manifests in one folder.
const MANIFEST_FILES_MAX: usize = 200;

/// Maximum total size of a step's manifests. The definitions of large operators take several MiB.
pub const MANIFEST_MAX_BYTES: u64 = 16 * 1024 * 1024;

impl Step {
    /// Reads the step's manifests and kustomizations from disk, in their current state.
    pub fn read_manifests(&self) -> Result<Vec<ManifestSource>, ManifestError> {
        read(&self.folder, self.action.manifests())
    }

    /// Whether the step names a folder with a kustomization. Accesses the file system.
    #[must_use]
    pub fn has_kustomization(&self) -> bool {
        self.action.manifests().iter().any(|path| kustomization::is_in(&self.folder, path))
    }

    /// Returns the files that the step names but that do not exist; an earlier step may still write them. Accesses the
    /// file system.
    #[must_use]
    pub fn missing_files(&self) -> Vec<Utf8PathBuf> {
        let manifests = self.action.manifests().iter().filter(|path| is_missing(&self.folder, path));
        let others = self.action.input_files().into_iter().filter(|path| !path.exists());
        let missing = manifests.cloned().chain(others.map(Utf8Path::to_owned));
        missing.filter(|path| !has_variable(path.as_str())).collect()
    }
}

fn is_missing(folder: &Utf8Path, path: &Utf8Path) -> bool {
    matches!(support::files::open_beneath(folder, path), Err(error) if error.kind() == ErrorKind::NotFound)
}

/// Checks a step's manifests before the run starts. If an earlier step's program may write them, they may be missing or
/// empty: `helm template app >app.yaml` leaves an empty file if it fails.
pub(super) fn check(
    paths: &[Utf8PathBuf],
    field: &str,
    origin: Origin<'_>,
    place: &[Segment],
    may_be_written: bool,
) -> Result<(), YamlError> {
    let refused = |why: String| {
        let expected = "a manifest, or a folder of manifests, inside the scenario's folder";
        origin.doc.at(&[place, &[field.into()]].concat(), why).expected(expected)
    };
    if let Some(url) = paths.iter().find(|path| path.as_str().contains("://")) {
        let message = format!("`{field}` takes files, but {url} is a URL");
        let expected = "a copy inside the scenario's folder: download it beforehand, or in an earlier `host` step";
        return Err(origin.doc.at(&[place, &[field.into()]].concat(), message).expected(expected));
    }
    let Some(folder) = origin.folder else {
        return Err(refused("a built-in scenario cannot refer to files".to_owned()));
    };
    let mut paths = paths.to_vec();
    paths.retain(|path| !has_variable(path.as_str()));
    if paths.is_empty() {
        return Ok(());
    }
    paths.retain(|path| !may_be_written || !is_missing(folder, path));
    let error = match read(folder, &paths) {
        Ok(_) => return Ok(()),
        Err(ManifestError::Empty(_) | ManifestError::Missing(_)) if may_be_written => return Ok(()),
        Err(ManifestError::Yaml(error)) => *error,
        Err(error) => refused(error.to_string()),
    };
    if !may_be_written {
        return Err(error);
    }
    // The file may be left over from an earlier run.
    let message = format!("{}; if an earlier step generates this file, delete the old copy", error.message);
    Err(YamlError { message: message.into(), ..error })
}

/// Reads these files and folders. A folder stands for its kustomization, or else for all its `.yaml`, `.yml` and `.json`
/// files, sorted by name.
fn read(folder: &Utf8Path, paths: &[Utf8PathBuf]) -> Result<Vec<ManifestSource>, ManifestError> {
    let refused = ManifestError::Unusable;
    let (mut sources, mut bytes) = (Vec::new(), 0);
    for path in paths {
        if kustomization::is_in(folder, path) {
            sources.push(ManifestSource::Kustomization(kustomization::read(folder, path)?));
            continue;
        }
        let mut objects = Vec::new();
        for file in files_of(folder, path).map_err(refused)? {
            let text = text_of(folder, &file).map_err(refused)?;
            bytes += text.len() as u64;
            if bytes > MANIFEST_MAX_BYTES {
                return Err(refused(format!("the manifests exceed {MANIFEST_MAX_BYTES} bytes in total")));
            }
            add_all(&text, folder.join(&file).as_str(), |line| format!("{file}:{line}"), &mut objects)?;
        }
        if folder.join(path).is_dir() {
            objects.iter_mut().for_each(|manifest| manifest.folder = Some(path.clone()));
        }
        if !objects.is_empty() {
            sources.push(ManifestSource::Objects(objects));
        }
    }
    if sources.is_empty() {
        let named: Vec<&str> = paths.iter().map(|path| path.as_str()).collect();
        return Err(ManifestError::Empty(named.join(", ")));
    }
    Ok(sources)
}

/// Returns the path itself for a file, or the manifests in it for a folder.
fn files_of(folder: &Utf8Path, path: &Utf8Path) -> Result<Vec<Utf8PathBuf>, String> {
    let full_path = folder.join(path);
    if !full_path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = full_path.read_dir_utf8().map_err(|error| format!("failed to read {path}: {error}"))?;
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| format!("failed to read {path}: {error}"))?;
        let file = path.join(entry.file_name());
        if matches!(file.extension(), Some("yaml" | "yml" | "json")) {
            files.push(file);
        }
    }
    files.sort();
    if files.len() > MANIFEST_FILES_MAX {
        return Err(format!("{path} has {} manifests, expected at most {MANIFEST_FILES_MAX}", files.len()));
    }
    Ok(files)
}

pub(super) fn text_of(folder: &Utf8Path, file: &Utf8Path) -> Result<String, String> {
    support::text::encoding::decode(bytes_of(folder, file)?).map_err(|error| format!("failed to read {file}: {error}"))
}

/// Reads a file within a folder, which k3s or the harness will parse as YAML.
pub(super) fn bytes_of(folder: &Utf8Path, file: &Utf8Path) -> Result<Vec<u8>, String> {
    use std::io::Read as _;
    let unreadable = |error: std::io::Error| format!("failed to read {file}: {error}");
    let opened = support::files::open_beneath(folder, file).map_err(unreadable)?;
    let mut bytes = Vec::new();
    opened.take(MANIFEST_MAX_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > MANIFEST_MAX_BYTES {
        return Err(format!("{file} is larger than {MANIFEST_MAX_BYTES} bytes"));
    }
    Ok(bytes)
}

/// Adds the objects of a manifest. `file` is its name for errors in the YAML, and `place` names an object by its line.
fn add_all(
    text: &str,
    file: &str,
    place: impl Fn(usize) -> String,
    to: &mut Vec<Manifest>,
) -> Result<(), ManifestError> {
    let parts = yaml::parse_manifests(text, file)?;
    let parts = parts.ok_or_else(|| ManifestError::Unusable(format!("{file} is nested too deeply")))?;
    for Part { line, value, .. } in parts.into_iter().filter(|part| !part.value.is_null()) {
        // A field indented with pasted non-ASCII spaces is parsed as a different field.
        add(value, &place(line), to)
            .map_err(|why| yaml::paste_fault(text, file).map_or(ManifestError::Unusable(why), ManifestError::from))?;
    }
    Ok(())
}

impl Kustomization {
    /// Reads the objects that kustomize has built from it.
    ///
    /// # Errors
    /// Fails if the output has no objects, or anything else.
    pub fn objects_of(&self, output: &str) -> Result<Vec<Manifest>, ManifestError> {
        let (folder, mut objects) = (&self.folder, Vec::new());
        add_all(output, &format!("the output of kubectl kustomize {folder}"), |_| folder.to_string(), &mut objects)?;
        for Manifest { place, folder: found_in, object } in &mut objects {
            // The user has no file with the output's lines.
            let [kind, name] = [&object["kind"], &object["metadata"]["name"]].map(|v| v.as_str().unwrap_or_default());
            (*place, *found_in) = (format!("{folder} ({kind} {name})"), Some(folder.clone()));
        }
        if objects.is_empty() { Err(ManifestError::Empty(folder.to_string())) } else { Ok(objects) }
    }
}

/// Adds an object, or each item of a list.
fn add(object: Value, place: &str, objects: &mut Vec<Manifest>) -> Result<(), String> {
    let text = |field: &str| object[field].as_str().unwrap_or_default().to_owned();
    let (version, kind) = (text("apiVersion"), text("kind"));
    if version.is_empty() || kind.is_empty() {
        return Err(format!("{place}: expected a Kubernetes object with apiVersion and kind"));
    }
    if kustomization::is_of_kustomize(&version) {
        return Err(format!("{place}: this is a kustomization; specify its folder instead of the file"));
    }
    // Some lists name the kind of their items: `ConfigMapList`.
    let is_list = kind == "List" || (kind.ends_with("List") && object["items"].is_array());
    if is_list && let Value::Object(mut list) = object {
        let items = list.remove("items").unwrap_or_default();
        return match items {
            Value::Array(items) => items.into_iter().try_for_each(|item| add(item, place, objects)),
            _ => Err(format!("{place}: this List has no items")),
        };
    }
    if object["metadata"]["name"].as_str().is_none_or(str::is_empty) {
        return Err(format!("{place}: this {kind} has no metadata.name"));
    }
    objects.push(Manifest { place: place.to_owned(), folder: None, object });
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_are_expanded_into_their_items() {
        let added = |kind: &str| {
            let item = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}});
            let mut objects = Vec::new();
            let list = json!({"apiVersion": "v1", "kind": kind, "items": [item, item]});
            add(list, "a.yaml:1", &mut objects).map(|()| objects.len())
        };
        assert_eq!((added("List"), added("ConfigMapList")), (Ok(2), Ok(2)));
    }
}
