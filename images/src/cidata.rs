//! The volume from which cloud-init's NoCloud data source reads: a FAT file system with the label `CIDATA`.

use std::io::{self, Cursor, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;

use camino::Utf8Path;
use fatfs::{FileSystem, FormatVolumeOptions, FsOptions};

use crate::error::Error;

const MIB: usize = 1024 * 1024;

/// Writes a raw volume with `files` (name and content) to the new file `path`, which only its owner can read.
/// cloud-init needs at least `meta-data` and `user-data`.
///
/// # Errors
/// Fails if `path` exists or cannot be written, or if a name is not valid in FAT.
pub fn write(files: &[(&str, &[u8])], path: &Utf8Path) -> Result<(), Error> {
    let written = volume(files).and_then(|volume| {
        std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(&volume)
    });
    written.map_err(Error::io("write", path))
}

fn volume(files: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let content_bytes: usize = files.iter().map(|(_, content)| content.len()).sum();
    let mut volume = vec![0; (2 * content_bytes + MIB).next_multiple_of(MIB)];
    fatfs::format_volume(Cursor::new(&mut volume[..]), FormatVolumeOptions::new().volume_label(*b"CIDATA     "))?;
    let file_system = FileSystem::new(Cursor::new(&mut volume[..]), FsOptions::new())?;
    for (name, content) in files {
        let mut file = file_system.root_dir().create_file(name)?;
        file.write_all(content)?;
        file.flush()?;
    }
    file_system.unmount()?;
    Ok(volume)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_volume_has_the_label_and_the_files_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = Utf8Path::from_path(dir.path()).unwrap().join("cidata.img");
        let large = vec![7; 3 * MIB];
        let files = [("meta-data", &b""[..]), ("user-data", b"#cloud-config\n"), ("network-config", &large)];
        write(&files, &path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let volume = FileSystem::new(Cursor::new(std::fs::read(&path).unwrap()), FsOptions::new()).unwrap();
        // This is the label that blkid reports.
        assert_eq!(volume.read_volume_label_from_root_dir().unwrap().as_deref(), Some("CIDATA"));
        for (name, content) in files {
            let mut found = Vec::new();
            volume.root_dir().open_file(name).unwrap().read_to_end(&mut found).unwrap();
            assert!(found == content, "{name}");
        }
        assert!(write(&files, &path).is_err(), "an existing file is kept");
    }
}
