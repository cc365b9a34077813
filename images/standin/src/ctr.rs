//! `k3s ctr images import` and `ls`: reads and records the names of the images in a tarball. Nothing is unpacked, since
//! the stand-in runs no containers.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::cli::CliError;
use crate::layout::{self, FileError, Layout};

/// Size limit of the image list in a tarball.
const LIST_MAX_BYTES: u64 = 1024 * 1024;

/// A `k3s ctr` subcommand.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CtrCommand {
    Import(PathBuf),
    List,
}

/// Why images were not imported. The messages are containerd's if it has an equivalent.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CtrError {
    #[error("ctr: open {}: {source}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("ctr: unrecognized image format")]
    Format,
    #[error(transparent)]
    File(#[from] FileError),
}

/// An entry of `manifest.json`, which `docker save` writes.
#[derive(Deserialize)]
struct Saved {
    #[serde(rename = "RepoTags")]
    tags: Option<Vec<String>>,
}

/// `index.json` of an OCI layout.
#[derive(Deserialize)]
struct Index {
    manifests: Vec<Manifest>,
}

#[derive(Deserialize)]
struct Manifest {
    #[serde(default)]
    annotations: std::collections::BTreeMap<String, String>,
}

/// Parses the arguments after `ctr`.
pub(crate) fn parse(args: &[String]) -> Result<CtrCommand, CliError> {
    let mut words =
        args.iter().map(String::as_str).filter(|word| (*word == "-" || !word.starts_with('-')) && *word != "k8s.io");
    match (words.next(), words.next(), words.next()) {
        (Some("images" | "image" | "i"), Some("import"), Some(path)) => Ok(CtrCommand::Import(path.into())),
        (Some("images" | "image" | "i"), Some("ls" | "list"), None) => Ok(CtrCommand::List),
        (first, second, _) => Err(CliError::UnknownCommand(second.or(first).unwrap_or("ctr").to_owned())),
    }
}

/// Runs the command and returns its output.
pub(crate) fn run(command: &CtrCommand, layout: &Layout) -> Result<String, CtrError> {
    let list = layout.agent("containerd/standin-images");
    let known = layout::read_if_exists(&list)?.unwrap_or_default();
    let CtrCommand::Import(path) = command else { return Ok(known) };
    let names = names(path)?;
    let all: BTreeSet<&str> = known.lines().chain(names.iter().map(String::as_str)).collect();
    let text: String = all.iter().map(|name| format!("{name}\n")).collect();
    layout::write(&list, 0o600, text.as_bytes())?;
    Ok(names.iter().map(|name| format!("unpacking {name}...done\n")).collect())
}

/// The names of the images in a tarball, or in standard input for `-`.
fn names(path: &Path) -> Result<Vec<String>, CtrError> {
    if path == Path::new("-") {
        return names_in(io::stdin());
    }
    names_in(File::open(path).map_err(|source| CtrError::Open { path: path.to_owned(), source })?)
}

fn names_in(tarball: impl io::Read) -> Result<Vec<String>, CtrError> {
    let mut archive = tar::Archive::new(tarball);
    for entry in archive.entries().map_err(|_| CtrError::Format)? {
        let entry = entry.map_err(|_| CtrError::Format)?;
        let name = entry.path().map_err(|_| CtrError::Format)?.into_owned();
        let list = entry.take(LIST_MAX_BYTES);
        if name == Path::new("manifest.json") {
            let saved: Vec<Saved> = serde_json::from_reader(list).map_err(|_| CtrError::Format)?;
            return Ok(saved.into_iter().filter_map(|image| image.tags).flatten().collect());
        }
        if name == Path::new("index.json") {
            let index: Index = serde_json::from_reader(list).map_err(|_| CtrError::Format)?;
            let name = |mut image: Manifest| image.annotations.remove("io.containerd.image.name");
            return Ok(index.manifests.into_iter().filter_map(name).collect());
        }
    }
    Err(CtrError::Format)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Result<CtrCommand, CliError> {
        parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    fn tarball(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(format!("{name}.tar"));
        let mut archive = tar::Builder::new(File::create(&path).unwrap());
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, name, text.as_bytes()).unwrap();
        archive.finish().unwrap();
        path
    }

    #[test]
    fn the_images_of_a_tarball_are_known_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout { data: dir.path().join("k3s"), etc: dir.path().join("etc") };
        let docker =
            tarball(dir.path(), "manifest.json", r#"[{"RepoTags":["docker.io/library/a:1"]},{"RepoTags":null}]"#);
        let oci = r#"{"manifests":[{"annotations":{"io.containerd.image.name":"ghcr.io/b:2"}},{}]}"#;
        let oci = tarball(dir.path(), "index.json", oci);
        let import = |path: &Path| run(&words(&format!("images import {}", path.display())).unwrap(), &layout);
        assert_eq!(import(&docker).unwrap(), "unpacking docker.io/library/a:1...done\n");
        import(&oci).unwrap();
        let listed = run(&words("-n k8s.io images ls -q").unwrap(), &layout).unwrap();
        assert_eq!(listed, "docker.io/library/a:1\nghcr.io/b:2\n");
        std::fs::write(&docker, "no tarball").unwrap();
        assert_eq!(import(&docker).unwrap_err().to_string(), "ctr: unrecognized image format");
        assert!(words("containers ls").is_err());
        assert_eq!(words("images import -").unwrap(), CtrCommand::Import("-".into()));
    }
}
