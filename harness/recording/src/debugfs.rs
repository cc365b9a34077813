//! Runs `debugfs` of e2fsprogs on the copy of a file system, and reads its output.
//!
//! Commands name files only by their inode, so nothing that a guest has chosen becomes part of one.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use kvm::{CommandSpec, ReaderLimits, Sink, Supervisor};

use crate::Error;

pub const PROGRAM: &str = "debugfs";
const TIME_MAX: Duration = Duration::from_secs(300);
const MEMORY_MAX_BYTES: u64 = 1 << 30;
const OUTPUT_MAX_BYTES: u64 = 1 << 30;
/// The list of a file's extents is one line. Only this much of it is read.
const LINE_MAX_BYTES: u64 = 1 << 20;
/// How many files one file system may have.
pub(crate) const FILES_MAX: usize = 300_000;
const JOURNAL_INODE: u32 = 8;
const INLINE_DATA_FLAG: u64 = 0x1000_0000;

/// An entry of a folder that is a folder or a regular file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) name: String,
    pub(crate) inode: u32,
    /// `None` for a folder.
    pub(crate) size: Option<u64>,
}

/// The state of an inode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) inode: u32,
    pub(crate) size: u64,
    /// How many of its blocks have been written.
    pub(crate) blocks: u64,
    /// When its content and its inode were last changed. Only equality has a meaning.
    pub(crate) modified: u64,
    pub(crate) changed: u64,
    pub(crate) is_program: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) folders: HashMap<u32, Vec<Child>>,
    pub(crate) inodes: HashMap<u32, Version>,
    /// The first block of the journal.
    pub(crate) journal_block: Option<u64>,
}

/// What to ask for.
#[derive(Debug, Default)]
pub(crate) struct Request<'a> {
    /// Whether to replay the journal first, as mounting would. That changes the copy.
    pub(crate) replays_journal: bool,
    pub(crate) finds_journal: bool,
    pub(crate) folders: &'a [u32],
    pub(crate) inodes: &'a [u32],
}

#[derive(Debug, Clone)]
pub(crate) struct Debugfs {
    supervisor: Supervisor,
    commands: Utf8PathBuf,
    output: Utf8PathBuf,
}

/// Lets the reader's user open a file again by its descriptor. Others cannot enter its folder.
pub(crate) fn open_to_reader(file: &File) -> std::io::Result<()> {
    file.set_permissions(Permissions::from_mode(0o666))
}

impl Debugfs {
    /// Its files go into `folder`.
    pub(crate) fn new(supervisor: Supervisor, folder: &Utf8Path) -> Self {
        Self { supervisor, commands: folder.join("commands"), output: folder.join("output") }
    }

    pub(crate) async fn run(&self, image: &File, request: Request<'_>) -> Result<Output, Error> {
        let prepare = || {
            std::fs::write(&self.commands, commands(&request))?;
            std::fs::write(&self.output, "")?;
            let commands = File::open(&self.commands)?;
            open_to_reader(&commands)?;
            Ok((commands, image.try_clone()?, image.metadata()?.len()))
        };
        let (commands, image, image_bytes) = prepare().map_err(Error::io("write", &self.commands))?;

        // Until the journal is replayed, checksums may be wrong. Bitmaps are needed only for writing.
        let mode = if request.replays_journal { "-wn" } else { "-cn" };
        let [commands_path, image_path] = [&commands, &image].map(|file| format!("/proc/self/fd/{}", file.as_raw_fd()));
        let mut spec = CommandSpec::new(PROGRAM, PROGRAM).args([mode, "-f", &commands_path, &image_path]);
        // Otherwise, each of its threads reserves 64 MiB.
        spec.env.push(("MALLOC_ARENA_MAX".to_owned(), "1".to_owned()));
        spec.stdout = Sink::File { path: self.output.clone() };
        let limits = ReaderLimits { memory_bytes: MEMORY_MAX_BYTES, file_bytes: image_bytes.max(OUTPUT_MAX_BYTES) };
        let spawned = self.supervisor.spawn_reader(spec, vec![commands, image], limits).await;
        let process = spawned.map_err(Error::ReaderNotStarted)?;

        let timed_out = |_| Error::Unreadable(format!("timed out after {} s", TIME_MAX.as_secs()));
        let exit = tokio::time::timeout(TIME_MAX, process.exited()).await.map_err(timed_out)?;
        // It goes on after a command has failed, and exits with 0.
        let errors = process.stderr_tail();
        let is_fatal = |line: &str| {
            ["Filesystem not open", "while trying to open", "journal_run"].iter().any(|sign| line.contains(sign))
        };
        if errors.lines().any(is_fatal) {
            // The first line has its version, and the next one the cause of all others.
            return Err(Error::Unreadable(errors.lines().nth(1).unwrap_or_default().to_owned()));
        }
        if !exit.success() {
            return Err(Error::Unreadable(format!("{exit}: {}", errors.lines().last().unwrap_or_default())));
        }

        let output = File::open(&self.output).map_err(Error::io("open", &self.output))?;
        let parsed = parse(BufReader::new(output.take(OUTPUT_MAX_BYTES))).map_err(Error::io("read", &self.output))?;
        parsed.ok_or(Error::TooMany { what: "files", max: FILES_MAX })
    }
}

fn commands(request: &Request<'_>) -> String {
    let mut text = String::new();
    if request.replays_journal {
        text += "journal_run\n";
    }
    if request.finds_journal {
        let _ = writeln!(text, "bmap <{JOURNAL_INODE}> 0");
    }
    for inode in request.folders {
        let _ = writeln!(text, "ls -p <{inode}>");
    }
    for inode in request.inodes {
        let _ = writeln!(text, "stat <{inode}>");
    }
    text
}

/// The command whose output is being read. debugfs prints each before it runs it.
#[derive(Clone, Copy)]
enum Section {
    Other,
    Journal,
    Folder(u32),
    Inode(u32),
}

impl Section {
    fn of(command: &str) -> Self {
        let inode = || command.split_once('<')?.1.split_once('>')?.0.parse().ok();
        match (command.split(' ').next(), inode()) {
            (Some("bmap"), _) => Self::Journal,
            (Some("ls"), Some(inode)) => Self::Folder(inode),
            (Some("stat"), Some(inode)) => Self::Inode(inode),
            _ => Self::Other,
        }
    }
}

/// `None` if there are too many files.
fn parse(mut reader: impl BufRead) -> std::io::Result<Option<Output>> {
    let mut output = Output::default();
    let mut section = Section::Other;
    let mut children = 0;
    let mut bytes = Vec::new();
    loop {
        let room = LINE_MAX_BYTES.saturating_sub(bytes.len() as u64).max(1);
        if reader.by_ref().take(room).read_until(b'\n', &mut bytes)? == 0 {
            return Ok(Some(output));
        }
        // A name may have a newline, but never a slash.
        let is_entry = matches!(section, Section::Folder(_)) && bytes.starts_with(b"/");
        if is_entry && bytes.iter().filter(|byte| **byte == b'/').count() < 7 && room > 1 {
            continue;
        }

        let line = String::from_utf8_lossy(&bytes);
        match (line.strip_prefix("debugfs: "), section) {
            (Some(command), _) => {
                section = Section::of(command);
                if let Section::Folder(inode) = section {
                    output.folders.insert(inode, Vec::new());
                }
            }
            (None, Section::Journal) => output.journal_block = output.journal_block.or(line.trim().parse().ok()),
            (None, Section::Folder(inode)) => {
                children += 1;
                output.folders.entry(inode).or_default().extend(parse_child(&line));
            }
            (None, Section::Inode(inode)) => {
                parse_inode_line(&line, output.inodes.entry(inode).or_insert(Version { inode, ..Version::default() }));
            }
            (None, Section::Other) => {}
        }
        // Each folder also lists itself and its parent, and ends with an empty line.
        if children > FILES_MAX + 3 * output.folders.len() {
            return Ok(None);
        }
        bytes.clear();
    }
}

/// Reads `/inode/mode/uid/gid/name/size/`.
fn parse_child(line: &str) -> Option<Child> {
    let fields: Vec<&str> = line.split('/').collect();
    let ["", inode, mode, _, _, name, size, _] = fields[..] else { return None };
    let inode = inode.parse().ok().filter(|inode| *inode != 0 && !matches!(name, "." | ".."))?;
    let size = match u32::from_str_radix(mode, 8).ok()? & 0o170_000 {
        0o040_000 => None,
        0o100_000 => Some(size.parse().ok()?),
        _ => return None,
    };
    Some(Child { name: name.to_owned(), inode, size })
}

fn parse_inode_line(line: &str, version: &mut Version) {
    let after = |label: &str| line.split_once(label)?.1.split_whitespace().next();
    let hex = |text: &str| u64::from_str_radix(&text.trim_start_matches("0x").replace(':', ""), 16).ok();

    if line.starts_with("Inode:") && line.contains("Mode:") {
        let mode = after("Mode:").and_then(|mode| u32::from_str_radix(mode, 8).ok());
        version.is_program = mode.is_some_and(|mode| mode & 0o111 != 0);
        // Such a file has its content in its inode.
        version.blocks = after("Flags:").and_then(hex).map_or(0, |flags| u64::from(flags & INLINE_DATA_FLAG != 0));
    } else if line.starts_with("User:") {
        version.size = after("Size:").and_then(|size| size.parse().ok()).unwrap_or_default();
    } else if line.trim_start().starts_with("mtime:") {
        version.modified = after("mtime:").and_then(hex).unwrap_or_default();
    } else if line.trim_start().starts_with("ctime:") {
        version.changed = after("ctime:").and_then(hex).unwrap_or_default();
    } else if line.starts_with('(') {
        version.blocks = line.split(", ").filter_map(written_blocks).fold(0, u64::saturating_add);
    }
}

/// The length of an extent such as `(0-9):33-42`. `None` for one that is allocated but not written, `(0-9[u]):33-42`, and
/// for blocks of metadata, `(IND):43`.
fn written_blocks(extent: &str) -> Option<u64> {
    let range = extent.strip_prefix('(')?.split_once(')')?.0;
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_pass_for_a_command() {
        let text = "debugfs: ls -p <2>\n/2/040755/0/0/.//\n/12/100644/0/0/a\ndebugfs: ls -p <9>\n/5/\n\
                    /13/120777/0/0/link/4/\n/14/040755/0/0/b//\n\n";

        let output = parse(text.as_bytes()).unwrap().unwrap();

        let file = Child { name: "a\ndebugfs: ls -p <9>\n".to_owned(), inode: 12, size: Some(5) };
        let folder = Child { name: "b".to_owned(), inode: 14, size: None };
        assert_eq!(output.folders, HashMap::from([(2, vec![file, folder])]));
    }

    #[test]
    fn only_written_extents_count() {
        let text = "debugfs: stat <13>\nInode: 13   Type: regular    Mode:  0755   Flags: 0x80000\n\
                    User:     0   Group:     0   Project:     0   Size: 70000\n\
                    Fragment:  Address: 0    Number: 0    Size: 0\n ctime: 0x00000001:00000002 -- Thu\n\
                    \x20mtime: 0x00000000:00000003 -- Thu\ncrtime: 0x00000009:00000009 -- Thu\n\
                    EXTENTS:\n(ETB0):9, (0):1173, (1-4):2000-2003, (5-17[u]):3000-3012\n";

        let version = parse(text.as_bytes()).unwrap().unwrap().inodes[&13];

        let expected =
            Version { inode: 13, size: 70_000, blocks: 5, modified: 3, changed: 1 << 32 | 2, is_program: true };
        assert_eq!(version, expected);
    }
}
