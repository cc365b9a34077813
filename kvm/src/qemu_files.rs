//! Opens the files, sockets and switch ports of a VM, and hands them to QEMU as descriptors.
//!
//! QEMU opens none of the harness's files by path, so it can run as a user that owns nothing and cannot enter the
//! harness's folders. A guest that takes over QEMU gets the descriptors in [`QemuDescriptors`], and no more.

use std::fs::{File, OpenOptions};
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixListener;

use camino::{Utf8Path, Utf8PathBuf};
use machine::{DiskDescriptors, QemuDescriptors, firmware_stack};
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::libc;
use nix::sys::memfd::{MFdFlags, memfd_create};
use tokio::net::UnixStream;

use crate::error::Error;
use crate::process::{OwnUser, readable_by_all};
use crate::relay::Relay;
use crate::vde::{OwnSocket, Plugged, plug};
use crate::{DiskSpec, NicBackend, PlatformSpec, VmSpec};

/// Everything one QEMU is handed.
#[derive(Debug, Default)]
pub(crate) struct QemuFiles {
    pub(crate) numbers: QemuDescriptors,
    pub(crate) fds: Vec<OwnedFd>,
    /// The ports behind the NICs. They stay with this process, which drops them when QEMU has ended.
    pub(crate) ports: Vec<HeldPort>,
}

/// A switch port whose frames go to and come from QEMU. The switch frees it when this is dropped.
///
/// QEMU gets only the data socket. The stream stays here, since a switch accepts requests for any port on it, and so for any VLAN.
#[derive(Debug)]
pub(crate) struct HeldPort {
    _ctl: UnixStream,
    /// The last field, so that the socket's file is removed once the stream is closed and the switch no longer sends to it.
    _socket: OwnSocket,
}

impl QemuFiles {
    /// Opens everything that the specification names. `user` is the user that QEMU runs as, if different from this
    /// process's.
    pub(crate) async fn open(spec: &VmSpec, user: Option<&OwnUser>, relay: Option<&Relay>) -> Result<Self, Error> {
        // Open files on a blocking thread: their disk may stall, and the caller must still be able to cancel.
        let (files_of, is_other_user) = (spec.clone(), user.is_some());
        let opened = tokio::task::spawn_blocking(move || Self::files(&files_of, is_other_user)).await;
        let mut this = opened.map_err(|_| Error::ShuttingDown { name: spec.name.clone() })??;
        this.numbers.qmp = this.listen(&spec.qmp_socket)?;
        if let Some(platform) = &spec.platform {
            this.numbers.platform.serial = this.listen(&platform.serial_socket)?;
            this.numbers.platform.virtio_console = this.listen(&platform.virtio_console_socket)?;
        }
        if let Some(socket) = spec.agent_socket() {
            this.numbers.platform.agent = this.listen(socket)?;
        }
        for nic in &spec.nics {
            let refused = |what| Error::NicNotPlugged { vm: spec.name.clone(), nic: nic.id.clone(), what };
            let number = match (&nic.backend, relay.and_then(|relay| relay.guest_socket(&spec.name, &nic.id))) {
                (NicBackend::User { .. }, _) => None,
                (NicBackend::Vde { .. }, Some(relayed)) => {
                    Some(this.add(relayed.try_clone().map_err(|error| refused(error.to_string()))?))
                }
                (NicBackend::Vde { socket_dir, port }, None) => {
                    let label = format!("{} {}", spec.name, nic.id);
                    let Plugged { ctl, data, socket } = plug(socket_dir, *port, &label).await?.map_err(refused)?;
                    this.ports.push(HeldPort { _ctl: ctl, _socket: socket });
                    Some(this.add(data.into_std().map_err(|error| refused(error.to_string()))?))
                }
            };
            this.numbers.nics.push(number);
        }
        Ok(this)
    }

    fn files(spec: &VmSpec, is_other_user: bool) -> Result<Self, Error> {
        let mut this = Self::default();
        // A guest's RAM has to hold its kernel and its initrd.
        let max_bytes = u64::from(spec.memory_mib) << 20;
        // The files of another build may hold secrets, and need not be readable by QEMU's user.
        let open_boot_file = |path| {
            if spec.platform.is_some() { in_memory(path, max_bytes) } else { open_reopenable(path, is_other_user) }
        };
        if let Some(kernel) = &spec.kernel {
            this.numbers.kernel = this.add(open_boot_file(kernel)?);
        }
        if let Some(initrd) = &spec.initrd {
            this.numbers.initrd = this.add(open_boot_file(initrd)?);
        }
        if let Some(platform) = &spec.platform {
            this.firmware(platform)?;
        }
        if !firmware_stack::areas(spec).is_empty() {
            this.numbers.platform.zeros = this.add(memory_file(spec, "harness-zeros", firmware_stack::AREA_BYTES)?);
        }
        for disk in &spec.disks {
            let numbers = this.disk(disk)?;
            this.numbers.disks.push(numbers);
        }
        let mut appending = OpenOptions::new();
        this.numbers.console = this.add(open(appending.append(true).create(true).mode(0o600), &spec.console_log)?);
        Ok(this)
    }

    fn firmware(&mut self, platform: &PlatformSpec) -> Result<(), Error> {
        let read = |path| open(OpenOptions::new().read(true), path);
        if let Some(uefi) = &platform.uefi {
            self.numbers.platform.uefi_code = self.add(read(&uefi.code)?);
            let write = open(OpenOptions::new().read(true).write(true), &uefi.vars)?;
            self.numbers.platform.uefi_vars = [self.add(read(&uefi.vars)?), self.add(write)];
        }
        self.numbers.platform.smbios = self.add(in_memory(&platform.smbios, SMBIOS_MAX_BYTES)?);
        Ok(())
    }

    fn listen(&mut self, path: &Utf8Path) -> Result<RawFd, Error> {
        Ok(self.add(UnixListener::bind(path).map_err(io_error("listen on", path))?))
    }

    fn disk(&mut self, disk: &DiskSpec) -> Result<DiskDescriptors, Error> {
        let mut reading = OpenOptions::new();
        reading.read(true);
        let write = if disk.read_only {
            None
        } else {
            Some(self.add(open(OpenOptions::new().read(true).write(true), &disk.path)?))
        };
        Ok(DiskDescriptors {
            write,
            read: self.add(open(&mut reading, &disk.path)?),
            backing: match &disk.backing {
                Some(path) => Some(self.add(open(&mut reading, path)?)),
                None => None,
            },
        })
    }

    fn add(&mut self, fd: impl Into<OwnedFd>) -> RawFd {
        let fd = fd.into();
        let number = fd.as_raw_fd();
        self.fds.push(fd);
        number
    }
}

/// Opens a regular file, but no symbolic link to one: the folder may belong to another lab, or be left from an earlier one.
pub(crate) fn open(options: &mut OpenOptions, path: &Utf8Path) -> Result<File, Error> {
    // Without O_NONBLOCK, a FIFO would wait for its other end; it means nothing to a regular file.
    let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path).map_err(io_error("open", path))?;
    if !file.metadata().map_err(io_error("access", path))?.is_file() {
        let source = std::io::Error::new(std::io::ErrorKind::InvalidInput, "not a regular file");
        return Err(io_error("use", path)(source));
    }
    Ok(file)
}

/// Opens a file that QEMU will open again by its descriptor's name, for which QEMU's user needs the right to read it.
fn open_reopenable(path: &Utf8Path, is_other_user: bool) -> Result<File, Error> {
    let file = open(OpenOptions::new().read(true), path)?;
    if is_other_user && !readable_by_all(&file).map_err(io_error("access", path))? {
        let what = format!("QEMU does not run as root, and {path} is readable only by its owner");
        return Err(Error::NotConfined { what, remedy: "make the file readable with `chmod a+r`" });
    }
    Ok(file)
}

/// The largest file of SMBIOS structures. Firmware takes far less.
const SMBIOS_MAX_BYTES: u64 = 1 << 20;

/// Copies a file into memory, where QEMU can open it again by its descriptor's name, whatever its permissions.
fn in_memory(path: &Utf8Path, max_bytes: u64) -> Result<File, Error> {
    let mut file = open(OpenOptions::new().read(true), path)?;
    let mut copy = || {
        if file.metadata()?.len() > max_bytes {
            return Err(std::io::ErrorKind::FileTooLarge.into());
        }
        let mut copy = File::from(memfd_create("harness-file", MFdFlags::MFD_CLOEXEC)?);
        std::io::copy(&mut file, &mut copy).map(|_| copy)
    };
    copy().map_err(io_error("read", path))
}

/// A memory file of zeros for a VM. Its size is sealed, so that QEMU cannot make it larger.
pub(crate) fn memory_file(spec: &VmSpec, name: &str, bytes: u64) -> Result<File, Error> {
    let create = || {
        let file = File::from(memfd_create(name, MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?);
        file.set_len(bytes)?;
        fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_GROW | SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_SEAL))?;
        Ok(file)
    };
    create().map_err(memory_file_error(spec))
}

pub(crate) fn memory_file_error(spec: &VmSpec) -> impl FnOnce(std::io::Error) -> Error {
    |error| Error::Memory { vm: spec.name.clone(), what: format!("could not be given a memory file: {error}") }
}

pub(crate) fn io_error(action: &'static str, path: &Utf8Path) -> impl FnOnce(std::io::Error) -> Error {
    let path = Utf8PathBuf::from(path);
    move |source| Error::Io { action, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_are_handed_over() {
        let dir = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(dir.path()).unwrap();
        std::fs::write(dir.join("file"), "x").unwrap();
        std::os::unix::fs::symlink(dir.join("file"), dir.join("link")).unwrap();
        nix::unistd::mkfifo(dir.join("fifo").as_std_path(), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let read = |name: &str| open(OpenOptions::new().read(true), &dir.join(name)).map(drop);
        read("file").unwrap();
        for name in ["link", "fifo", ".", "none"] {
            let error = read(name).unwrap_err();
            assert!(matches!(&error, Error::Io { path, .. } if *path == dir.join(name)), "{error}");
        }
        let append = open(OpenOptions::new().append(true).create(true), &dir.join("fifo"));
        assert!(append.is_err(), "nobody reads it");
    }
}
