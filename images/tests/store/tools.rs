//! Fake tools for builds: a runner that writes their files without starting a process.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use camino::Utf8Path;
use images::tool::{ToolCommand, ToolError, ToolExit, ToolFuture, ToolRunner};
use tokio::sync::Notify;

/// How the tools behave.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Fine,
    /// The tool of this name writes half of its output and fails.
    FailsHalfway(&'static str),
    /// The tool of this name writes half of its output and never exits.
    Hangs(&'static str),
    /// The tool of this name exceeds its deadline.
    OutOfTime(&'static str),
    /// mmdebstrap is fine, but its tree has no such file.
    Lacks(&'static str),
    /// Simulates a container in which namespaces cannot be created.
    WithoutNamespaces,
}

pub(crate) struct Tools {
    behaviour: Behaviour,
    rootfs: AtomicU32,
    images: AtomicU32,
    pub(crate) hanging: Notify,
    /// The overlay entries of the last image: path, mode, size.
    pub(crate) overlay_entries: Mutex<Vec<(String, u32, u64)>>,
}

impl Tools {
    pub(crate) fn new(behaviour: Behaviour) -> Self {
        Self {
            behaviour,
            rootfs: AtomicU32::new(0),
            images: AtomicU32::new(0),
            hanging: Notify::new(),
            overlay_entries: Mutex::default(),
        }
    }

    pub(crate) fn runs(&self) -> (u32, u32) {
        (self.rootfs.load(Ordering::SeqCst), self.images.load(Ordering::SeqCst))
    }
}

impl ToolRunner for Tools {
    fn run<'a>(&'a self, command: ToolCommand) -> ToolFuture<'a> {
        Box::pin(async move {
            // Give other tasks a chance to race.
            tokio::time::sleep(Duration::from_millis(20)).await;
            let log = command.log.clone().unwrap();
            std::fs::write(&log, "Acquire::Retries \"3\";\n").unwrap();
            let folder = log.parent().unwrap();
            let name = command.name.as_str();
            if self.behaviour == Behaviour::WithoutNamespaces && command.program == "unshare" {
                let output_tail = "unshare: unshare failed: Operation not permitted\n".to_owned();
                return Ok(ToolExit { code: Some(1), signal: None, output_tail });
            }
            let out = match name {
                "rootfs" => {
                    self.rootfs.fetch_add(1, Ordering::SeqCst);
                    if self.behaviour == Behaviour::WithoutNamespaces {
                        // `sh -c SCRIPT sh SCRATCH …`: the tree built there contains passwords for mirrors.
                        let above = Utf8Path::new(&command.args[3]).parent().unwrap();
                        assert_eq!(std::fs::metadata(above).unwrap().mode() & 0o777, 0o700, "{above}");
                    }
                    Some((folder.join("rootfs.tar"), tree(self.behaviour)))
                }
                "image" => {
                    self.images.fetch_add(1, Ordering::SeqCst);
                    *self.overlay_entries.lock().unwrap() = entries(&folder.join("overlay.tar"));
                    Some((folder.join("root.raw"), b"an ext4 file system".repeat(1000)))
                }
                _ => None,
            };
            let output_tail = format!("E: {name} said this last\n");
            let bad = matches!(self.behaviour, Behaviour::FailsHalfway(n) | Behaviour::Hangs(n) | Behaviour::OutOfTime(n) if n == name);
            if let Some((path, content)) = out {
                let len = if bad { content.len() / 2 } else { content.len() };
                std::fs::write(path, &content[..len]).unwrap();
            }
            match self.behaviour {
                Behaviour::FailsHalfway(_) if bad => Ok(ToolExit { code: Some(25), signal: None, output_tail }),
                Behaviour::OutOfTime(_) if bad => {
                    let deadline = command.deadline.unwrap();
                    Err(ToolError::DeadlineExceeded { name: command.name, deadline, output_tail })
                }
                Behaviour::Hangs(_) if bad => {
                    self.hanging.notify_one();
                    std::future::pending().await
                }
                _ => Ok(ToolExit { code: Some(0), signal: None, output_tail }),
            }
        })
    }
}

/// The entries of a tar: path, mode, size.
fn entries(tar: &Utf8Path) -> Vec<(String, u32, u64)> {
    let mut tar = tar::Archive::new(std::fs::File::open(tar).unwrap());
    let entries = tar.entries().unwrap().map(Result::unwrap);
    let entry = |entry: tar::Entry<'_, _>| {
        let header = entry.header();
        (entry.path().unwrap().to_str().unwrap().to_owned(), header.mode().unwrap(), header.size().unwrap())
    };
    entries.map(entry).collect()
}

/// A tree with just what an image needs.
fn tree(behaviour: Behaviour) -> Vec<u8> {
    let dep =
        "kernel/drivers/virtio/virtio_pci.ko:\nkernel/virtio_blk.ko:\nkernel/virtio_net.ko:\nkernel/virtio-rng.ko:\n";
    let mut tar = tar::Builder::new(Vec::new());
    for (path, content) in [
        ("./boot/vmlinuz-6.1.0-1-cloud-amd64", "a kernel"),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/modules.dep", dep),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/modules.builtin", "kernel/fs/ext4/ext4.ko\n"),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/kernel/drivers/virtio/virtio_pci.ko", "pci"),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/kernel/virtio_blk.ko", "blk"),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/kernel/virtio_net.ko", "net"),
        ("./usr/lib/modules/6.1.0-1-cloud-amd64/kernel/virtio-rng.ko", "rng"),
        ("./usr/bin/busybox", "a busybox"),
        ("./lib/systemd/system/a.service", "[Install]\nWantedBy=multi-user.target\n"),
    ] {
        if matches!(behaviour, Behaviour::Lacks(what) if path.contains(what)) {
            continue;
        }
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        tar.append_data(&mut header, path, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}
