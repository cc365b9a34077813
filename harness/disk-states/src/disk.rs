//! A disk as it was when the recording began, with its log.

use std::fs::File;
use std::io;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use imago::FormatAccess;
use imago::qcow2::Qcow2;
use imago::raw::Raw;
use record::recording::LostWrite;

use crate::Error;
use crate::log::{Entry, Log};

pub(crate) type Image = FormatAccess<imago::file::File>;

#[derive(Debug, Clone)]
pub struct RecordedDisk {
    /// What messages call it.
    pub name: String,
    /// A copy of its qcow2 file from the start of the recording.
    pub overlay: Utf8PathBuf,
    /// The raw image below that.
    pub base: Option<Utf8PathBuf>,
    pub log: Utf8PathBuf,
    /// Whether it is the harness's own, whose files are not compared.
    pub is_own: bool,
    /// Whether its log shows each time that the guest has made a write durable.
    pub logs_all_flushes: bool,
}

/// Opens a qcow2 file. The files that its header names are never opened, because QEMU could have changed it.
fn open_overlay(file: File, is_writable: bool, base: Option<&Utf8Path>) -> io::Result<Image> {
    let mut overlay = Qcow2::<imago::file::File, Arc<Image>>::open_image(file.try_into()?, is_writable)?;
    if overlay.requires_external_data_file() {
        return Err(io::Error::other("it has an external data file"));
    }
    let open_base = |path| Raw::open_image(imago::file::File::try_from(File::open(path)?)?, false);
    let base = base.map(open_base).transpose()?;
    overlay.set_backing(base.map(|base| Arc::new(FormatAccess::new(base))));
    Ok(FormatAccess::new(overlay))
}

impl RecordedDisk {
    /// The disk as it was when the recording began.
    pub(crate) fn open_at_start(&self) -> Result<Image, Error> {
        let opened = File::open(&self.overlay).and_then(|file| open_overlay(file, false, self.base.as_deref()));
        opened.map_err(Error::io("open", &self.overlay))
    }

    /// Creates the qcow2 file `path`, with the writes in the first `log_bytes` of the log except for the one that is
    /// `lost`. Its base is not copied.
    pub fn build(&self, log_bytes: u64, lost: Option<&LostWrite>, path: &Utf8Path) -> Result<(), Error> {
        let create = || {
            let mut file = File::options().read(true).write(true).create_new(true).open(path)?;
            io::copy(&mut File::open(&self.overlay)?, &mut file)?;
            open_overlay(file, true, self.base.as_deref())
        };
        let disk = create().map_err(Error::io("create", path))?;

        let log = Log::open(&self.log, disk.size())?;
        for entry in log.entries.iter().take_while(|entry| entry.end <= log_bytes) {
            let bytes = lost.filter(|lost| lost.log_end == entry.end).map_or(entry.bytes, |lost| lost.kept_bytes);
            let kept = Entry { end: entry.position() + bytes, bytes, ..*entry };
            log.read(kept, |offset, data| disk.write(data, offset).map_err(Error::io("write", path)))?;
        }
        disk.flush().map_err(Error::io("write", path))
    }
}
