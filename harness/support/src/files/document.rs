//! Reads YAML documents. Accepts either file extension, and follows no symlink out of a checkout.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Mutex;

use crate::text::yaml::MAX_DOCUMENT_BYTES;
use camino::{Utf8Path, Utf8PathBuf};

/// The name of a YAML file in a folder: `STEM.yaml`, or `STEM.yml` if only that exists. If both exist, warns about the
/// one that is ignored.
#[must_use]
pub fn yaml_name(folder: &Utf8Path, stem: &str) -> String {
    // A command may look for a file several times.
    static WARNED_OF: Mutex<BTreeSet<Utf8PathBuf>> = Mutex::new(BTreeSet::new());
    let [long, short] = ["yaml", "yml"].map(|end| format!("{stem}.{end}"));
    match (folder.join(&long).exists(), folder.join(&short).exists()) {
        (true, true) => {
            let unread = folder.join(short);
            if WARNED_OF.lock().is_ok_and(|mut warned_of| warned_of.insert(unread.clone())) {
                tracing::warn!("ignoring {unread} because {long} also exists");
            }
            long
        }
        (false, true) => short,
        _ => long,
    }
}

/// Reads the text of a YAML document.
///
/// Error messages quote documents, and a checkout can contain symlinks to other users' files. A symlink is therefore
/// only followed within the checkout. Outside a checkout the boundary is the working folder, and outside that the
/// document's own folder. Paths below `/dev`, such as standard input, are unrestricted because the user named them.
///
/// # Errors
/// Returns the OS error, `CrossesDevices` with an explanation if a symlink leaves the boundary, or `FileTooLarge` if
/// the text certainly exceeds the parser's limit.
pub fn read_document(path: &Utf8Path) -> io::Result<String> {
    if path.starts_with("/dev") {
        return read_text(File::open(path)?);
    }
    // Only plain files: opening a named pipe would wait for a writer.
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let (named, here) = (without_parents(path.as_std_path())?, std::env::current_dir()?);
    let folder = match named.parent().and_then(checkout_of) {
        Some(checkout) => checkout,
        None if named.starts_with(&here) => here.as_path(),
        None => named.parent().unwrap_or(&named),
    };
    read_text(File::open(canonicalize_within(&named, folder)?)?)
}

/// Canonicalizes a path, and fails unless the result is inside `folder`.
fn canonicalize_within(path: &Path, folder: &Path) -> io::Result<PathBuf> {
    let real = std::fs::canonicalize(path)?;
    if !real.starts_with(std::fs::canonicalize(folder)?) {
        let message = format!("a symlink leads outside {}", folder.display());
        return Err(io::Error::new(io::ErrorKind::CrossesDevices, message));
    }
    Ok(real)
}

/// Makes a path absolute and removes `..`. Symlinks are kept, except before a `..`, which refers to the parent of their
/// target.
fn without_parents(path: &Path) -> io::Result<PathBuf> {
    let mut plain = PathBuf::new();
    for part in std::path::absolute(path)?.components() {
        if part == Component::ParentDir {
            plain = canonicalize_within(&plain, checkout_of(&plain).unwrap_or(Path::new("/")))?;
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    Ok(plain)
}

/// The root of the git checkout that a folder is in.
#[must_use]
pub fn checkout_of(folder: &Path) -> Option<&Path> {
    folder.ancestors().find(|folder| folder.join(".git").symlink_metadata().is_ok())
}

fn read_text(file: File) -> io::Result<String> {
    // In UTF-16, a text may have twice the bytes, and a byte-order mark.
    let bytes_max = 2 * MAX_DOCUMENT_BYTES + 2;
    let mut bytes = Vec::new();
    file.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        let message = format!("the file is too large: the limit is {MAX_DOCUMENT_BYTES} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    crate::text::encoding::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlinks_out_of_the_checkout_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let base = Utf8Path::from_path(dir.path()).unwrap();
        let folder = base.join("folder");
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(base.join("outside.yaml"), "secret: 1").unwrap();
        std::fs::write(folder.join("inside.yaml"), "name: x").unwrap();
        for (link, to) in [("out.yaml", "../outside.yaml"), ("etc.yaml", "/etc/passwd"), ("in.yaml", "inside.yaml")] {
            std::os::unix::fs::symlink(to, folder.join(link)).unwrap();
        }
        for name in ["inside.yaml", "in.yaml", "../folder/in.yaml"] {
            assert_eq!(read_document(&folder.join(name)).unwrap(), "name: x", "{name}");
        }
        for name in ["out.yaml", "etc.yaml"] {
            let error = read_document(&folder.join(name)).unwrap_err();
            assert_eq!(error.to_string(), format!("a symlink leads outside {folder}"));
        }
        std::fs::create_dir(base.join(".git")).unwrap();
        assert_eq!(read_document(&folder.join("out.yaml")).unwrap(), "secret: 1", "it is in the same checkout");
        assert!(read_document(&folder.join("etc.yaml")).is_err());
        assert_eq!(read_document("/dev/null".into()).unwrap(), "");
        assert_eq!(read_document(&folder.join("none.yaml")).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(read_document(&folder).unwrap_err().to_string(), "not a regular file");
    }

    #[test]
    fn a_document_is_read_whole_or_refused_in_every_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("large.yaml");
        let read = |text: &str, utf16: bool| {
            let wide = || "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
            std::fs::write(&path, if utf16 { wide() } else { text.as_bytes().to_vec() }).unwrap();
            read_document(&path).map(|read| read == text).map_err(|error| error.to_string())
        };
        let largest = "#".repeat(MAX_DOCUMENT_BYTES);
        assert_eq!((read(&largest, false), read(&largest, true)), (Ok(true), Ok(true)));
        // This size is left for the parser to reject.
        assert_eq!(read(&format!("{largest}#"), false), Ok(true));
        let refused = Err("the file is too large: the limit is 131072 bytes".to_owned());
        assert_eq!(read(&format!("{largest}#"), true), refused);
        for cut_in_a_letter in ["#", "##"] {
            assert_eq!(read(&format!("{cut_in_a_letter}{}", "\u{fc}".repeat(2 * MAX_DOCUMENT_BYTES)), false), refused);
        }
    }

    #[test]
    fn yaml_extension_takes_precedence_over_yml() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Utf8Path::from_path(dir.path()).unwrap();
        assert_eq!(yaml_name(folder, "mine"), "mine.yaml");
        std::fs::write(folder.join("mine.yml"), "").unwrap();
        assert_eq!(yaml_name(folder, "mine"), "mine.yml");
        std::fs::write(folder.join("mine.yaml"), "").unwrap();
        assert_eq!(yaml_name(folder, "mine"), "mine.yaml");
    }

    #[test]
    fn checkout_is_determined_after_resolving_parent_components() {
        let dir = tempfile::tempdir().unwrap();
        let base = Utf8PathBuf::from_path_buf(dir.path().canonicalize().unwrap()).unwrap();
        for folder in ["app/.git", "app/ci", "scratch", "other/deep"] {
            std::fs::create_dir_all(base.join(folder)).unwrap();
        }
        std::fs::write(base.join("scratch/mine.yaml"), "name: mine").unwrap();
        std::fs::write(base.join("other/x.yaml"), "secret: 1").unwrap();
        std::os::unix::fs::symlink("app/ci", base.join("into")).unwrap();
        std::os::unix::fs::symlink("../other/deep", base.join("app/out")).unwrap();
        for path in ["app/../scratch/mine.yaml", "app/ci/../../scratch/mine.yaml", "into/../../scratch/mine.yaml"] {
            assert_eq!(read_document(&base.join(path)).unwrap(), "name: mine", "{path}");
        }
        let error = read_document(&base.join("app/out/../x.yaml")).unwrap_err();
        assert_eq!(error.to_string(), format!("a symlink leads outside {base}/app"));
    }
}
