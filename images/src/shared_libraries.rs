//! Checks that a root file system has what a dynamically linked program needs: its loader, libraries and symbol
//! versions. Otherwise the loader (ld.so(8)) would find out in the guest, minutes later.

use std::fs::File;
use std::io;

use camino::Utf8Path;
use object::elf::{DT_NEEDED, FileHeader64, VER_FLG_WEAK};
use object::read::elf::{FileHeader as _, ProgramHeader as _};
use object::{Endianness, ReadCache};

use crate::error::Error;
use crate::k3s::STANDIN_NAME;
use crate::rootfs_tar::Tree;
use crate::standin::INSTALL_COMMAND;

/// Debian packages of libraries whose names do not follow Debian's policy (8.1, "Run-time shared libraries").
const PACKAGES: [(&str, &str); 11] = [
    ("libc.so.6", "libc6"),
    ("libcrypto.so.3", "libssl3"),
    ("libdl.so.2", "libc6"),
    ("libm.so.6", "libc6"),
    ("libpthread.so.0", "libc6"),
    ("libresolv.so.2", "libc6"),
    ("librt.so.1", "libc6"),
    ("libutil.so.1", "libc6"),
    ("libz.so.1", "zlib1g"),
    ("ld-linux-x86-64.so.2", "libc6"),
    ("ld-linux-aarch64.so.1", "libc6"),
];

/// The dynamic linking requirements of a program.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// The loader itself; none for a statically linked program.
    interpreter: Option<String>,
    libraries: Vec<String>,
    /// Symbol versions, each with the library that must define it: `libc.so.6`, `GLIBC_2.34`.
    versions: Vec<(String, String)>,
    /// Whether the program is the k3s stand-in, by the name of its file.
    is_standin: bool,
}

/// Something that a program needs and a root file system does not have.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Missing {
    /// The loader, the library or the symbol version, for messages.
    pub(crate) what: String,
    /// What to do about it, such as which package to add.
    pub(crate) remedy: String,
}

impl Needs {
    /// Reads what the program at `path` needs. A program whose tables cannot be read counts as needing nothing.
    pub(crate) fn of(path: &Utf8Path) -> io::Result<Self> {
        let file = ReadCache::new(File::open(path)?);
        Ok(Self { is_standin: path.file_name() == Some(STANDIN_NAME), ..Self::read(&file).unwrap_or_default() })
    }

    fn read(file: &ReadCache<File>) -> object::Result<Self> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let header = FileHeader64::<Endianness>::parse(file)?;
        let endian = header.endian()?;
        let mut needs = Self::default();
        for segment in header.program_headers(endian, file)? {
            needs.interpreter = needs.interpreter.or(segment.interpreter(endian, file)?.map(text));
        }
        let sections = header.sections(endian, file)?;
        let dynamic = sections.dynamic_table(endian, file)?;
        for entry in dynamic.iter().filter(|entry| entry.tag == DT_NEEDED) {
            needs.libraries.push(text(entry.string(dynamic.strings())?));
        }
        if let Some((libraries, link)) = sections.gnu_verneed(endian, file)? {
            let strings = sections.strings(endian, file, link)?;
            for library in libraries {
                let (library, versions) = library?;
                let name = text(library.file(endian, strings)?);
                for version in versions {
                    let version = version?;
                    if !version.vna_flags.get(endian).contains(VER_FLG_WEAK) {
                        needs.versions.push((name.clone(), text(version.name(endian, strings)?)));
                    }
                }
            }
        }
        Ok(needs)
    }

    /// Whether it is linked statically.
    pub(crate) fn is_static(&self) -> bool {
        self.interpreter.is_none()
    }

    /// Returns the first requirement that is neither in `tree` nor in `added_paths`, the files added on top of the
    /// tree. A library may be in any folder: the loader's search path is not considered.
    pub(crate) fn missing(&self, tree: &Tree, added_paths: &[&str]) -> Result<Option<Missing>, Error> {
        let mut missing = self.first_missing(tree, added_paths)?;
        if let Some(missing) = missing.as_mut().filter(|_| self.is_standin) {
            missing.remedy = format!(
                "install it again with `{INSTALL_COMMAND} --force` (the same URL as for the harness), or run `ci/build` in a clone"
            );
        }
        Ok(missing)
    }

    fn first_missing(&self, tree: &Tree, added_paths: &[&str]) -> Result<Option<Missing>, Error> {
        let Some(interpreter) = &self.interpreter else { return Ok(None) };
        // If /lib is a symlink, the tree has its files below usr/lib.
        let has = |path: &str| tree.has(path) || tree.has(&format!("usr{path}")) || added_paths.contains(&path);
        if !has(interpreter) {
            let name = interpreter.rsplit('/').next().unwrap_or_default();
            let remedy = if name.starts_with("ld-musl-") {
                "add musl to `packages`, or link it statically"
            } else {
                "link it statically or against Debian's loader"
            };
            return Ok(Some(Missing { what: format!("the loader {interpreter}"), remedy: remedy.to_owned() }));
        }
        let is_added = |name: &str| added_paths.iter().any(|path| path.rsplit('/').next() == Some(name));
        for library in &self.libraries {
            if tree.find(library).is_none() && !is_added(library) {
                let remedy = format!("add {} to `packages`", package_of(library));
                return Ok(Some(Missing { what: library.clone(), remedy }));
            }
        }
        for (library, version) in &self.versions {
            let Some(content) = tree.find(library).map(|path| tree.read(path)).transpose()?.flatten() else { continue };
            let defined = format!("\0{version}\0");
            if !is_added(library) && !content.windows(defined.len()).any(|text| text == defined.as_bytes()) {
                let remedy =
                    "build it on the image's Debian release or an earlier one, or link it statically".to_owned();
                return Ok(Some(Missing {
                    what: format!("{version} of {library}, but the image has an older version"),
                    remedy,
                }));
            }
        }
        Ok(None)
    }
}

/// The Debian package that a library is in, as Debian's policy names it: `libsqlite3.so.0` is in `libsqlite3-0`,
/// `libseccomp.so.2` in `libseccomp2`.
fn package_of(library: &str) -> String {
    if let Some((_, package)) = PACKAGES.iter().find(|(name, _)| *name == library) {
        return (*package).to_owned();
    }
    let (name, version) = library.split_once(".so.").unwrap_or((library.trim_end_matches(".so"), ""));
    let dash = if name.ends_with(|last: char| last.is_ascii_digit()) && !version.is_empty() { "-" } else { "" };
    format!("{name}{dash}{version}").to_lowercase().replace('_', "-")
}

#[cfg(test)]
mod tests {
    use camino::Utf8PathBuf;

    use super::*;

    /// A root file system with these files, each a path and its content.
    fn tree(dir: &tempfile::TempDir, files: &[(&str, &str)]) -> Tree {
        let path = Utf8PathBuf::from_path_buf(dir.path().join("t.tar")).unwrap();
        let mut tar = tar::Builder::new(File::create(&path).unwrap());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, name, content.as_bytes()).unwrap();
        }
        tar.finish().unwrap();
        Tree::open(&path).unwrap()
    }

    #[test]
    fn packages_are_named_by_debians_rule() {
        for (library, package) in [
            ("libsqlite3.so.0", "libsqlite3-0"),
            ("libseccomp.so.2", "libseccomp2"),
            ("libgcc_s.so.1", "libgcc-s1"),
            ("libdevmapper.so.1.02.1", "libdevmapper1.02.1"),
            ("libz.so.1", "zlib1g"),
            ("libown.so", "libown"),
        ] {
            assert_eq!(package_of(library), package);
        }
    }

    #[test]
    fn missing_requirement_is_named_with_a_fix() {
        let dir = tempfile::tempdir().unwrap();
        let needs = Needs {
            interpreter: Some("/lib64/ld-linux-x86-64.so.2".to_owned()),
            libraries: ["libc.so.6", "libsqlite3.so.0"].map(str::to_owned).to_vec(),
            versions: vec![("libc.so.6".to_owned(), "GLIBC_2.38".to_owned())],
            is_standin: false,
        };
        let (loader, libc) = ("usr/lib64/ld-linux-x86-64.so.2", "usr/lib/x86_64-linux-gnu/libc.so.6");
        let missing = |files: &[(&str, &str)], added_paths: &[&str]| {
            let missing = needs.missing(&tree(&dir, files), added_paths).unwrap();
            missing.map(|missing| format!("{}: {}", missing.what, missing.remedy))
        };
        let message = missing(&[(libc, "")], &[]).unwrap();
        assert!(message.starts_with("the loader /lib64/ld-linux-x86-64.so.2: link it statically"), "{message}");
        let message = missing(&[(loader, ""), (libc, "")], &[]).unwrap();
        assert_eq!(message, "libsqlite3.so.0: add libsqlite3-0 to `packages`");
        let own = &["/opt/lib/libsqlite3.so.0"];
        let message = missing(&[(loader, ""), (libc, "\0GLIBC_2.36\0")], own).unwrap();
        assert!(
            message.starts_with("GLIBC_2.38 of libc.so.6, but the image has an older version: build it on"),
            "{message}"
        );
        assert_eq!(missing(&[(loader, ""), (libc, "\0GLIBC_2.38\0")], own), None);
    }

    #[test]
    #[cfg(target_env = "gnu")]
    fn a_stand_in_for_a_newer_glibc_is_refused_with_the_command_that_links_it_statically() {
        let dir = tempfile::tempdir().unwrap();
        let program = Utf8PathBuf::from_path_buf(dir.path().join(STANDIN_NAME)).unwrap();
        std::os::unix::fs::symlink(std::env::current_exe().unwrap(), &program).unwrap();
        let needs = Needs::of(&program).unwrap();
        // The image has the loader and all libraries, but they define none of the versions.
        let mut paths: Vec<String> = needs.libraries.iter().map(|library| format!("usr/lib/{library}")).collect();
        paths.extend(needs.interpreter.iter().map(|loader| loader.trim_start_matches('/').to_owned()));
        let files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), "old")).collect();
        let Missing { what, remedy } = needs.missing(&tree(&dir, &files), &[]).unwrap().unwrap();
        assert!(what.ends_with("but the image has an older version"), "{what}");
        assert!(remedy.contains("`RUSTFLAGS=-Ctarget-feature=+crt-static cargo install --locked "), "{remedy}");
    }

    #[test]
    fn the_needs_of_a_program_are_read() {
        // This test program is linked dynamically when built for glibc.
        let needs = Needs::of("/proc/self/exe".into()).unwrap();
        if cfg!(target_env = "gnu") {
            assert!(needs.interpreter.as_deref().is_some_and(|path| path.contains("/ld-linux-")), "{needs:?}");
            assert!(needs.libraries.iter().any(|library| library == "libc.so.6"), "{needs:?}");
            assert!(needs.versions.iter().any(|(_, version)| version.starts_with("GLIBC_2.")), "{needs:?}");
        }
        let dir = tempfile::tempdir().unwrap();
        let short = Utf8PathBuf::from_path_buf(dir.path().join("k3s")).unwrap();
        std::fs::write(&short, b"\x7fELF\x02").unwrap();
        assert!(Needs::of(&short).unwrap().is_static());
    }
}
