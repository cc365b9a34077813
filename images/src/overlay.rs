//! A node's disks: a qcow2 overlay on a raw base that nodes share, and empty ones.

use std::time::Duration;

use camino::Utf8Path;

use crate::error::Error;
use crate::tool::{ToolCommand, ToolRunner};

/// How long `qemu-img create` may take; it writes a few hundred KiB.
const DEADLINE: Duration = Duration::from_secs(30);

/// Creates the overlay `path` on the raw image `base`. An existing file is an error, never overwritten.
///
/// The base is recorded by its absolute path and is not written to. The disk has the size of the base, or
/// `size_mib` if that is more.
///
/// # Errors
/// Fails if `path` exists, or if `qemu-img` is missing or fails.
pub async fn create(
    base: &Utf8Path,
    path: &Utf8Path,
    size_mib: Option<u64>,
    runner: &dyn ToolRunner,
) -> Result<(), Error> {
    let base = base.canonicalize_utf8().map_err(Error::io("find base image", base))?;
    let base_bytes = base.metadata().map_err(Error::io("find base image", &base))?.len();
    create_with(command(&base, path).args(larger_size(base_bytes, size_mib)), path, runner).await
}

/// Creates the empty qcow2 disk `path`. An existing file is an error, never overwritten.
///
/// # Errors
/// Fails if `path` exists, or if `qemu-img` is missing or fails.
pub async fn create_empty(path: &Utf8Path, size_mib: u64, runner: &dyn ToolRunner) -> Result<(), Error> {
    create_with(qemu_img().args([path.to_string(), format!("{size_mib}M")]), path, runner).await
}

/// The size as `qemu-img` takes it, unless it would cut off the end of the base.
fn larger_size(base_bytes: u64, size_mib: Option<u64>) -> Option<String> {
    size_mib.filter(|mib| mib.saturating_mul(1 << 20) > base_bytes).map(|mib| format!("{mib}M"))
}

async fn create_with(command: ToolCommand, path: &Utf8Path, runner: &dyn ToolRunner) -> Result<(), Error> {
    // qemu-img would overwrite an existing file without a warning.
    std::fs::File::create_new(path).map_err(Error::io("create overlay", path))?;
    let doing = format!("create overlay {path}");
    let error = match runner.run(command).await {
        Ok(exit) if exit.success() => return Ok(()),
        Ok(exit) => Error::ToolFailed { doing, program: "qemu-img".to_owned(), exit },
        Err(source) => Error::Tool { doing, source },
    };
    // If removing the empty file fails as well, the first error is the one to report.
    let _ = std::fs::remove_file(path);
    Err(error)
}

/// Whether a disk is a qcow2 file with an external data file. The harness never creates such disks.
pub fn has_external_data_file(disk: &Utf8Path) -> std::io::Result<bool> {
    use std::io::Read as _;
    let mut header = Vec::new();
    std::fs::File::open(disk)?.take(80).read_to_end(&mut header)?;
    // QEMU, docs/interop/qcow2.txt: bytes 72 to 79 are the incompatible features, of which bit 2 is the external data
    // file.
    Ok(header.starts_with(b"QFI\xfb") && header.get(79).is_some_and(|features| features & 4 != 0))
}

fn command(base: &Utf8Path, path: &Utf8Path) -> ToolCommand {
    qemu_img().args(["-F", "raw", "-b", base.as_str(), path.as_str()])
}

fn qemu_img() -> ToolCommand {
    ToolCommand::new("overlay", "qemu-img").args(["create", "-q", "-f", "qcow2"]).deadline(DEADLINE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn external_data_file_is_detected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let is_elsewhere = |features: u8| {
            let header = [b"QFI\xfb".as_slice(), &[0; 75], &[features]].concat();
            std::fs::write(file.path(), header).unwrap();
            has_external_data_file(Utf8Path::from_path(file.path()).unwrap()).unwrap()
        };
        assert_eq!([0, 1, 4, 5].map(is_elsewhere), [false, false, true, true]);
    }

    #[test]
    fn an_overlay_is_never_smaller_than_its_base() {
        let sizes = [None, Some(1), Some(2), Some(3)].map(|size_mib| larger_size((2 << 20) + 512, size_mib));
        assert_eq!(sizes, [None, None, None, Some("3M".to_owned())]);
    }

    #[test]
    fn the_command_names_both_formats() {
        let command = command(Utf8Path::new("/s/root.raw"), Utf8Path::new("/r/a.qcow2"));
        assert_eq!(command.program, "qemu-img");
        assert_eq!(command.args.join(" "), "create -q -f qcow2 -F raw -b /s/root.raw /r/a.qcow2");
    }
}
