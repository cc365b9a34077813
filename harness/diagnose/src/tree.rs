//! A common interface to folders and archives: a list of files, built before any of them is read.
//!
//! Files are read in the order of their paths, so that a folder, its zip and its tar give the same verdict.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;

use crate::limits::Limits;
use crate::notes::Notes;

/// Maximum length of a member's path, in bytes. An archive could claim any length.
const PATH_BYTES_MAX: usize = 1024;

/// A file of a tree.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Member {
    /// Its path relative to the tree, with `/` separators, safe to print.
    pub(super) path: String,
    /// Its declared size, in bytes.
    pub(super) bytes: u64,
    /// The index by which the tree finds it again.
    pub(super) key: usize,
}

/// What a member is read from.
pub(super) enum Source<'a> {
    /// A file on disk, positioned at its start.
    File(File),
    /// A stream that can be read only once.
    Stream(&'a mut dyn Read),
    /// A decompressed stream that can be read only once, and the number of its compressed bytes.
    Packed(&'a mut dyn Read, u64),
}

/// A folder or an archive.
pub(super) trait Tree {
    /// Its files in the order of their paths.
    fn members(&self) -> &[Member];

    /// Hands a member to `then`.
    fn open(&mut self, member: &Member, then: &mut dyn FnMut(Source<'_>)) -> io::Result<()>;
}

/// Makes a member's path safe to print: replaces control characters and truncates at [`PATH_BYTES_MAX`].
pub(super) fn printable_name(path: &str) -> String {
    let mut out: String = path.chars().map(|c| if c.is_control() { '?' } else { c }).collect();
    if out.len() > PATH_BYTES_MAX {
        out.truncate(out.floor_char_boundary(PATH_BYTES_MAX));
        out.push('…');
    }
    out
}

pub(super) struct Folder {
    members: Vec<Member>,
    paths: Vec<PathBuf>,
}

impl Folder {
    /// Lists a folder. Skipped entries are reported in `notes`.
    pub(super) fn list(root: &Path, limits: &Limits, notes: &mut Notes) -> io::Result<Self> {
        let mut this = Self { members: Vec::new(), paths: Vec::new() };
        let (mut links, mut special, mut deep, mut visited) = (0_u64, 0_u64, 0_u64, 0_usize);
        let visited_max = limits.files_max * 4;
        let mut todo = vec![(root.to_owned(), String::new(), 0_usize)];
        'folders: while let Some((folder, prefix, depth)) = todo.pop() {
            let entries = match fs::read_dir(&folder) {
                Ok(entries) => entries,
                Err(error) if depth == 0 => return Err(error),
                Err(error) => {
                    notes.add_lost_log(format!("{}: skipped: {error}", printable_name(&prefix)));
                    continue;
                }
            };
            // Keep the first entries by name, so that an oversized folder gives the same result on every file system.
            let mut first = BTreeMap::new();
            for entry in entries {
                let entry = entry?;
                first.insert(entry.file_name(), entry);
                if first.len() > visited_max + 1 {
                    first.pop_last();
                }
            }
            for (name, entry) in first {
                visited += 1;
                if visited > visited_max || this.members.len() >= limits.files_max {
                    notes.add_lost_log(format!(
                        "{} has more than {} files; skipped the rest",
                        root.display(),
                        limits.files_max
                    ));
                    break 'folders;
                }
                let path = format!("{prefix}{}", name.to_string_lossy());
                let kind = entry.file_type()?;
                if kind.is_symlink() {
                    links += 1;
                } else if kind.is_dir() && depth + 1 > limits.depth_max {
                    deep += 1;
                } else if kind.is_dir() {
                    if name != ".git" {
                        todo.push((entry.path(), format!("{path}/"), depth + 1));
                    }
                } else if kind.is_file() {
                    let bytes = entry.metadata().map_or(0, |metadata| metadata.len());
                    this.members.push(Member { path: printable_name(&path), bytes, key: this.paths.len() });
                    this.paths.push(entry.path());
                } else {
                    special += 1;
                }
            }
        }
        let root = root.display();
        for (count, what) in
            [(links, "symbolic links were not followed"), (special, "pipes, sockets or devices were skipped")]
        {
            if count > 0 {
                notes.add(format!("{root}: {count} {what}"));
            }
        }
        if deep > 0 {
            notes.add_lost_log(format!("{root}: skipped {deep} folders that are nested too deeply"));
        }
        this.members.sort();
        Ok(this)
    }
}

impl Tree for Folder {
    fn members(&self) -> &[Member] {
        &self.members
    }

    fn open(&mut self, member: &Member, then: &mut dyn FnMut(Source<'_>)) -> io::Result<()> {
        let path = self.paths.get(member.key).ok_or(io::ErrorKind::NotFound)?;
        // It may have become a link or a pipe since it was listed.
        let flags = OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK;
        let file = OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("no longer a regular file"));
        }
        then(Source::File(file));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_listed_in_order_and_links_stay_out() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("logs");
        fs::create_dir_all(root.join("server-2")).unwrap();
        fs::create_dir_all(root.join(".git")).unwrap();
        fs::write(root.join("server-2/journal.log"), "b").unwrap();
        fs::write(root.join("a\u{1b}[31m.log"), "aa").unwrap();
        fs::write(root.join(".git/HEAD"), "x").unwrap();
        fs::write(dir.path().join("secret"), "x").unwrap();
        std::os::unix::fs::symlink(dir.path().join("secret"), root.join("out.log")).unwrap();
        std::os::unix::fs::symlink(&root, root.join("loop")).unwrap();
        let mut notes = Notes::default();
        let mut folder = Folder::list(&root, &Limits::default(), &mut notes).unwrap();
        let paths: Vec<_> = folder.members().iter().map(|m| (m.path.clone(), m.bytes)).collect();
        assert_eq!(paths, [("a?[31m.log".to_owned(), 2), ("server-2/journal.log".to_owned(), 1)]);
        let notes = notes.into_texts();
        assert_eq!(notes.len(), 1);
        assert!(notes[0].ends_with("2 symbolic links were not followed"), "{notes:?}");
        // Swapped for a link after the listing.
        let member = folder.members()[0].clone();
        fs::remove_file(root.join("a\u{1b}[31m.log")).unwrap();
        std::os::unix::fs::symlink(dir.path().join("secret"), root.join("a\u{1b}[31m.log")).unwrap();
        assert!(folder.open(&member, &mut |_| panic!("it is a link")).is_err());
    }

    #[test]
    fn the_number_of_files_and_the_depth_are_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut deep = dir.path().to_owned();
        for n in 0..6 {
            deep = deep.join(format!("d{n}"));
            fs::create_dir(&deep).unwrap();
            fs::write(deep.join("x.log"), "x").unwrap();
        }
        let list = |limits: &Limits| {
            let mut notes = Notes::default();
            let folder = Folder::list(dir.path(), limits, &mut notes).unwrap();
            assert!(notes.has_lost_log);
            let paths: Vec<String> = folder.members().iter().map(|member| member.path.clone()).collect();
            (paths, notes.into_texts().remove(0))
        };
        let (paths, note) = list(&Limits { depth_max: 3, ..Limits::default() });
        assert!(paths.len() == 3 && note.contains("nested too deeply"), "{note}");
        let (paths, note) = list(&Limits { files_max: 2, ..Limits::default() });
        assert!(paths.len() == 2 && note.contains("more than 2 files"), "{note}");
        // Which files are read does not depend on their creation order.
        (0..30).rev().for_each(|n| fs::write(dir.path().join(format!("{n:02}.log")), "x").unwrap());
        assert_eq!(list(&Limits { files_max: 3, ..Limits::default() }).0, ["00.log", "01.log", "02.log"]);
    }
}
