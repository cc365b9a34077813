//! Gives a disk of a stopped VM other content, while QEMU keeps running.

use std::fs::OpenOptions;
use std::sync::atomic::{AtomicUsize, Ordering};

use camino::Utf8Path;
use serde_json::{Value, json};

use crate::DiskSpec;
use crate::error::Error;
use crate::qemu_files::{io_error, open};
use crate::vm::{DRAIN_TIMEOUT, Vm};

/// How the names of the block nodes begin that this module adds.
const NODE_PREFIX: &str = "swapped-";
/// The next set of descriptors. The first is beyond those of the command line, of saved memory and of write logs.
static NEXT_SET: AtomicUsize = AtomicUsize::new(3000);

impl Vm {
    /// Makes a disk use the file `new`, which has its size, format and backing image. That file then replaces the
    /// disk's own. The disk must be neither slowed nor failing.
    ///
    /// # Errors
    /// [`Error::Io`] if a file cannot be opened or renamed; otherwise as [`Vm::execute`].
    pub async fn swap_disk(&self, disk: &DiskSpec, new: &Utf8Path) -> Result<(), Error> {
        let states = self.disk_states().await?;
        let old = states.require(&disk.serial)?;

        let set = self.hand_over_disk(new, true).await?;
        let name = format!("{NODE_PREFIX}{set}");
        let mut sets = vec![set];
        let mut node = json!({
            "driver": disk.format.as_str(), "node-name": name, "file": file_node(set), "cache": { "no-flush": true },
        });
        if let Some(backing) = &disk.backing {
            let set = self.hand_over_disk(backing, false).await?;
            node["backing"] = json!({ "driver": "raw", "read-only": true, "file": file_node(set) });
            sets.push(set);
        }
        self.execute_within("blockdev-add", node, DRAIN_TIMEOUT).await?;
        // The node has its own descriptors now.
        for set in sets {
            self.execute("remove-fd", json!({ "fdset-id": set })).await?;
        }

        self.attach(old, &name).await?;
        // QEMU closes a node of its command line by itself.
        if old.node.starts_with(NODE_PREFIX) {
            self.execute_within("blockdev-del", json!({ "node-name": old.node }), DRAIN_TIMEOUT).await?;
        }
        tokio::fs::rename(new, &disk.path).await.map_err(io_error("replace", &disk.path))
    }

    /// Opens a file, and passes it to QEMU in a new set of descriptors. Returns the set's number.
    async fn hand_over_disk(&self, path: &Utf8Path, is_writable: bool) -> Result<usize, Error> {
        let path = path.to_owned();
        let opened = tokio::task::spawn_blocking(move || open(OpenOptions::new().read(true).write(is_writable), &path));
        let file = opened.await.map_err(|_| Error::ShuttingDown { name: self.name().to_owned() })??;
        let set = NEXT_SET.fetch_add(1, Ordering::Relaxed);
        self.add_file(set, file).await?;
        Ok(set)
    }
}

fn file_node(set: usize) -> Value {
    json!({ "driver": "file", "filename": format!("/dev/fdset/{set}"), "locking": "off" })
}
