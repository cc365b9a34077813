//! `harness bundle`: packs a run into one file, and its frozen lab into another. Also unpacks bundles for other
//! commands.

use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use history::bundle::{self, Bundled};
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag};
use record::blocking::blocking;
use record::error::CommandError;
use record::exit::Blame;
use report::{PAGE_LOGS_BYTES_MAX, html};
use support::files::FileError;
use support::text::count_of;

use crate::cli::common::find_run::{self, NamedRun};
use crate::cli::common::open_history::failed;
use crate::cli::common::redaction::redactor;
use crate::cli::diagnose::size;
use crate::cli::report::read;
use crate::cli::{Global, block_on, print};
use runner::FrozenLab;
use runner::image::open_store;
use runner::signals::Signals;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness bundle last
    harness bundle ekxm88 --out failure.zip
    harness bundle last --out failure.zip --with-lab

The bundle contains the run's records, with secrets redacted, and report.html for a browser.
To use it on another machine:
    harness diagnose failure.zip
    harness report failure.zip --format markdown
    harness history import failure.zip
    harness thaw failure.lab.tar.zst")]
pub(super) struct Args {
    #[arg(value_name = "RUN", help = find_run::RUN)]
    run: String,
    /// The file to write [default: RUN_ID.zip in the current folder]
    #[arg(long, value_name = "FILE")]
    out: Option<Utf8PathBuf>,
    /// Also write the run's frozen lab (`--keep-on-failure=frozen`), or the lab frozen under this name, to a separate
    /// file next to the bundle. That file contains the cluster's keys and every secret on its machines
    #[arg(long, value_name = "NAME", num_args = 0..=1, require_equals = true)]
    with_lab: Option<Option<String>>,
}

/// File name suffix of an exported frozen lab.
const LAB_FILE: &str = ".lab.tar.zst";
/// The zstd compression level. Higher levels take several times as long and save little space.
const ZSTD_LEVEL: i32 = 1;

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let named = NamedRun::find(global, &args.run)?;
    let folder = &named.folder;
    // `history` reads the id and checks that it is a valid file name.
    let id = history::read_run(folder).map_err(|error| failed("failed to read the run", &error))?.id;
    let page = html(&[read(&args.run, folder, PAGE_LOGS_BYTES_MAX)?]);
    let path = args.out.unwrap_or_else(|| format!("{id}.zip").into());
    let bundled = bundle::write(&path, folder, &page, redactor())
        .map_err(|error| failed("failed to write the bundle", &error))?;
    let bytes = path.metadata().map_or(0, |meta| meta.len());
    print(&summary_text(&path, bytes, &bundled));
    if let Some(name) = args.with_lab {
        let lab = FrozenLab::find(open_store(&global.folders()?)?, name.as_ref().unwrap_or(&id))?;
        let file =
            Utf8PathBuf::from(format!("{}{LAB_FILE}", path.as_str().strip_suffix(".zip").unwrap_or(path.as_str())));
        let bytes = write_lab(lab, &file)?;
        print(&format!(
            "{file}: {}, the frozen lab, including its secrets; resume it with `harness thaw {file}`\n",
            size(bytes)
        ));
    }
    Ok(0)
}

/// Writes a frozen lab to a file that only its owner can read. The file appears at `path` once it is complete. Returns
/// its size.
fn write_lab(lab: FrozenLab, path: &Utf8Path) -> Result<u64, CommandError> {
    let doing = format!("failed to write the frozen lab to {path}");
    let failed =
        |error: &(dyn std::error::Error + 'static)| CommandError::new(Blame::Environment, doing.clone(), error);
    let (file, unfinished) = Unfinished::beside(path).map_err(|error| failed(&error))?;
    let bytes = block_on(async {
        let mut signals = Signals::open()?;
        signals.unless_interrupted(blocking(move || write_packed(&lab, file))).await?.map_err(|error| failed(&error))
    })?;
    unfinished.finish(path).map_err(|error| failed(&error))?;
    Ok(bytes)
}

/// A file that gets its final name once it is complete. Dropping this removes it, even while a thread is writing.
enum Unfinished {
    /// An unnamed file, which leaves nothing behind if this process is killed.
    Unnamed(File),
    /// A file with a temporary name, for file systems without unnamed files, such as NFS.
    Named(tempfile::TempPath),
}

impl Unfinished {
    /// Creates a file that only its owner can read, in the same folder as `path`.
    fn beside(path: &Utf8Path) -> io::Result<(File, Self)> {
        let folder = folder_of(path);
        let unnamed = File::options().write(true).mode(0o600).custom_flags(OFlag::O_TMPFILE.bits()).open(folder);
        if let Ok(file) = unnamed {
            return Ok((file.try_clone()?, Self::Unnamed(file)));
        }
        let (file, name) = tempfile::NamedTempFile::new_in(folder)?.into_parts();
        Ok((file, Self::Named(name)))
    }

    /// Gives the file its final name, replacing any existing file.
    fn finish(self, path: &Utf8Path) -> io::Result<()> {
        match self {
            Self::Unnamed(file) => {
                // Linking cannot replace a file, so link to a temporary name and then rename. See `O_TMPFILE` in
                // open(2).
                let fd_path = format!("/proc/self/fd/{}", file.as_raw_fd());
                let link = |name: &std::path::Path| {
                    let linked =
                        nix::unistd::linkat(AT_FDCWD, fd_path.as_str(), AT_FDCWD, name, AtFlags::AT_SYMLINK_FOLLOW);
                    linked.map_err(io::Error::from)
                };
                tempfile::Builder::new().make_in(folder_of(path), link)?.persist(path).map_err(|error| error.error)
            }
            Self::Named(name) => name.persist(path).map_err(|error| error.error),
        }
    }
}

fn folder_of(path: &Utf8Path) -> &Utf8Path {
    path.parent().filter(|folder| !folder.as_str().is_empty()).unwrap_or(Utf8Path::new("."))
}

fn write_packed(lab: &FrozenLab, file: File) -> Result<u64, images::Error> {
    let failed = |source| images::Error::Io(FileError { doing: "write", path: "the file".into(), source });
    let mut packed = zstd::Encoder::new(file, ZSTD_LEVEL).map_err(failed)?;
    lab.export(&mut packed)?;
    let file = packed.finish().map_err(failed)?;
    file.sync_all().and_then(|()| file.metadata()).map(|meta| meta.len()).map_err(failed)
}

fn summary_text(path: &Utf8Path, bytes: u64, bundled: &Bundled) -> String {
    let mut out = format!("{path}: {}, {} and report.html\n", size(bytes), count_of(bundled.files, "record"));
    for name in &bundled.left_out {
        let _ = writeln!(out, "  skipped (too large): {name}");
    }
    for name in &bundled.redacted {
        let _ = writeln!(out, "  redacted secrets in {name}");
    }
    out
}

/// The run folders of an archive. Dropping this removes them.
pub(super) struct Unpacked {
    pub(super) folders: Vec<Utf8PathBuf>,
    _home: tempfile::TempDir,
}

/// Unpacks the runs of a bundle, a pack or another zip archive.
pub(super) fn unpack(archive: &Utf8Path) -> Result<Unpacked, CommandError> {
    let environment = |error| CommandError::new(Blame::Environment, "failed to create a temporary folder", &error);
    let home = tempfile::tempdir().map_err(environment)?;
    let path = Utf8Path::from_path(home.path())
        .ok_or_else(|| CommandError::plain(Blame::Environment, "the path in TMPDIR is not UTF-8"))?;
    let folders = bundle::unpack(archive, path).map_err(|error| failed("failed to unpack the runs", &error))?;
    Ok(Unpacked { folders, _home: home })
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_file_has_its_name_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("lab");
        let names = || dir.path().read_dir().unwrap().count();
        for text in ["first", "second"] {
            let before = names();
            let (mut file, unfinished) = Unfinished::beside(&path).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            if matches!(unfinished, Unfinished::Unnamed(_)) {
                assert_eq!(names(), before, "it would stay after SIGKILL");
            }
            unfinished.finish(&path).unwrap();
            assert_eq!((std::fs::read_to_string(&path).unwrap().as_str(), names()), (text, 1));
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        drop(Unfinished::beside(&path).unwrap());
        assert_eq!(names(), 1);
    }
}
