//! A VM as plain data, and the QEMU command line that follows from it: pure, so that a plan can print it and a test can pin it without any VM.

use std::collections::HashSet;
use std::os::fd::RawFd;

use camino::{Utf8Path, Utf8PathBuf};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::accel::Accel;
use crate::mac::Mac;
use crate::qemu_files::QemuDescriptors;
use crate::{UNIX_PATH_MAX_BYTES, socket_path_fits};

/// The program every VM runs in. [`crate::find_program`] also finds it where a distribution has renamed it.
pub const QEMU: &str = "qemu-system-x86_64";

/// The longest virtio-blk serial (`VIRTIO_BLK_ID_BYTES` of the virtio specification, section 5.2).
pub const DISK_SERIAL_MAX_BYTES: usize = 20;

/// The complete QEMU configuration of one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VmSpec {
    /// The node's name; also QEMU's `-name`.
    pub name: String,
    /// How guest code is run.
    pub accel: Accel,
    /// Virtual CPUs.
    pub vcpus: u32,
    /// Guest memory.
    pub memory_mib: u32,
    /// The kernel to boot directly.
    #[schemars(with = "String")]
    pub kernel: Utf8PathBuf,
    /// The initial RAM file system.
    #[schemars(with = "String")]
    pub initrd: Utf8PathBuf,
    /// The kernel command line.
    pub cmdline: String,
    /// Disks; the guest tells them apart by serial, never by order.
    pub disks: Vec<DiskSpec>,
    /// Network interfaces; the guest tells them apart by MAC, never by order.
    pub nics: Vec<NicSpec>,
    /// The file that serial console output is appended to.
    #[schemars(with = "String")]
    pub console_log: Utf8PathBuf,
    /// Where QEMU listens for QMP (at most 107 bytes).
    #[schemars(with = "String")]
    pub qmp_socket: Utf8PathBuf,
    /// The file that QEMU's standard error is copied to.
    #[schemars(with = "String")]
    pub stderr_log: Utf8PathBuf,
}

/// One virtio disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskSpec {
    /// The image file.
    #[schemars(with = "String")]
    pub path: Utf8PathBuf,
    /// The raw backing image of an overlay. It overrides the name in the overlay's header.
    #[schemars(with = "Option<String>")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing: Option<Utf8PathBuf>,
    /// The image format. It is never probed, because the guest controls the first bytes of a raw disk.
    pub format: DiskFormat,
    /// Whether the disk is read-only.
    pub read_only: bool,
    /// The serial the guest finds it by (`/dev/disk/by-id/virtio-SERIAL`): 1 to 20 letters, digits, `-` or `_`.
    pub serial: String,
}

/// The format of an image file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DiskFormat {
    /// A raw disk image.
    Raw,
    /// QEMU's copy-on-write format, here used for overlays.
    Qcow2,
}

impl DiskFormat {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Qcow2 => "qcow2",
        }
    }
}

/// One virtio network interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NicSpec {
    /// QEMU's id for it, unique in the VM: a letter, then letters, digits, `-`, `_` or `.`.
    pub id: String,
    /// The MAC address.
    pub mac: Mac,
    /// The network backend.
    pub backend: NicBackend,
    /// Whether its cable is pulled: the guest sees an interface without a carrier, from the start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unplugged: bool,
}

/// The network backend of a NIC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum NicBackend {
    /// QEMU's own user-mode network, cut off from the outside (`restrict=on`).
    User {
        /// Whether a port on the host's 127.0.0.1, chosen by QEMU, is forwarded to the guest's port 22.
        ssh_forward: bool,
    },
    /// A numbered port of a VDE switch.
    Vde {
        /// The switch's socket directory.
        #[schemars(with = "String")]
        socket_dir: Utf8PathBuf,
        /// The port, from 1.
        port: u16,
    },
}

/// What is wrong with a [`VmSpec`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SpecError {
    /// A number that QEMU would refuse, or that no guest could run with.
    #[error("{field} = {value} is out of range ({min} to {max})")]
    OutOfRange {
        /// The field's name.
        field: &'static str,
        /// What it holds.
        value: u64,
        /// The smallest it may be.
        min: u64,
        /// The largest it may be.
        max: u64,
    },
    /// A name with characters that QEMU or the guest would reject.
    #[error("{field} {value:?} is not a valid name")]
    BadName {
        /// The field's name.
        field: &'static str,
        /// What it holds.
        value: String,
    },
    /// Two disks or NICs that could not be told apart.
    #[error("{field} {value:?} is used twice")]
    Duplicate {
        /// The field's name.
        field: &'static str,
        /// What both hold.
        value: String,
    },
    /// A unix socket path that is too long for the kernel.
    #[error("socket path is too long ({bytes} bytes, the limit is {UNIX_PATH_MAX_BYTES}): {path}")]
    SocketPathTooLong {
        /// The path.
        path: Utf8PathBuf,
        /// Its length.
        bytes: usize,
    },
}

impl VmSpec {
    /// Checks for values that QEMU would refuse only at its start, or accept and then handle wrongly.
    pub fn validate(&self) -> Result<(), SpecError> {
        in_range("vcpus", u64::from(self.vcpus), 1, 255)?;
        in_range("memory_mib", u64::from(self.memory_mib), 32, 1 << 20)?;
        if self.name.is_empty() || self.name.contains(|c: char| c.is_control()) {
            return Err(SpecError::BadName { field: "name", value: self.name.clone() });
        }
        let mut serials = HashSet::new();
        for disk in &self.disks {
            let ok = (1..=DISK_SERIAL_MAX_BYTES).contains(&disk.serial.len())
                && disk.serial.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_');
            if !ok {
                return Err(SpecError::BadName { field: "disk serial", value: disk.serial.clone() });
            }
            if !serials.insert(&disk.serial) {
                return Err(SpecError::Duplicate { field: "disk serial", value: disk.serial.clone() });
            }
        }
        let (mut ids, mut macs) = (HashSet::new(), HashSet::new());
        for nic in &self.nics {
            let ok = nic.id.starts_with(|c: char| c.is_ascii_alphabetic())
                && nic.id.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            if !ok {
                return Err(SpecError::BadName { field: "NIC id", value: nic.id.clone() });
            }
            if !ids.insert(&nic.id) {
                return Err(SpecError::Duplicate { field: "NIC id", value: nic.id.clone() });
            }
            if !macs.insert(nic.mac) {
                return Err(SpecError::Duplicate { field: "MAC address", value: nic.mac.to_string() });
            }
        }
        socket_path_fits(&self.qmp_socket)
    }
}

fn in_range(field: &'static str, value: u64, min: u64, max: u64) -> Result<(), SpecError> {
    if (min..=max).contains(&value) { Ok(()) } else { Err(SpecError::OutOfRange { field, value, min, max }) }
}

/// A value inside a QEMU option: a comma would end it, so it is doubled (QEMU's `qemu-options` syntax).
fn escape(value: &str) -> String {
    value.replace(',', ",,")
}

/// What QEMU may not do, by its own seccomp filter (QEMU, `qemu-options.hx`): obsolete system calls, gaining privileges, starting processes, and setting its own priority and affinity.
pub(crate) const SANDBOX: &str = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";

/// Makes QEMU pause a guest whose kernel panicked. The option exists since QEMU 6.0.
pub(crate) const PANIC_ACTION: [&str; 2] = ["-action", "panic=pause"];

/// The VM's command line, program first, with all files given by path, as for starting it by hand.
///
/// A [`crate::Vm`] is started with [`argv_handed_over`] instead, which is the same machine.
///
/// Choices that are not obvious from the data:
/// - `q35` with the devices no node needs left out (`-nodefaults`, no USB, SMBus or SATA, no option ROMs): less to emulate and to probe.
/// - `-msg timestamp=on` prefixes QEMU's messages on standard error with the host's time.
/// - No `-no-reboot`: a guest that reboots shows as a RESET event and boots again, with its console appended to; with the option QEMU would end instead.
/// - `-action panic=pause` with a `pvpanic` device: a panicked guest is paused, and a GUEST_PANICKED event reports it.
/// - `ctrl_vlan=off`: only the guest's kernel filters VLANs. A QEMU that reads a saved memory forgets which VLANs the
///   guest has asked for (seen with 7.2).
/// - `cache=unsafe` drops only the host's fsync: what the guest flushed is in the host's page cache and outlives QEMU's death, and lab disks need not outlive the host's.
#[must_use]
pub fn argv(spec: &VmSpec) -> Vec<String> {
    command_line(spec, &ByPath)
}

/// The same command line, but with each file given by the number of a descriptor that QEMU inherits. The paths are
/// there only as labels (`opaque`), for people and to find a lab's processes by.
#[must_use]
pub fn argv_handed_over(spec: &VmSpec, numbers: &QemuDescriptors) -> Vec<String> {
    command_line(spec, numbers)
}

/// How the command line names the files and sockets that QEMU uses: by path ([`ByPath`]) or by descriptor ([`QemuDescriptors`]).
trait Naming {
    /// The `-drive` options for locking the disk's files.
    const LOCKING: &'static str = "";

    /// Adds the options that must come before those that refer to them.
    fn declare(&self, spec: &VmSpec, args: &mut Args);
    fn kernel(&self, spec: &VmSpec) -> String;
    fn initrd(&self, spec: &VmSpec) -> String;
    /// The file of a `-drive`, and its backing image.
    fn disk(&self, spec: &VmSpec, at: usize) -> (String, Option<String>);
    fn console(&self, spec: &VmSpec) -> String;
    /// The backend of the control channel's socket.
    fn qmp(&self, spec: &VmSpec) -> String;
    /// The `-netdev` of a NIC that is plugged into a switch.
    fn switch_port(&self, at: usize, id: &str, socket_dir: &Utf8Path, port: u16) -> String;
}

struct ByPath;

impl Naming for ByPath {
    fn declare(&self, _: &VmSpec, _: &mut Args) {}

    fn kernel(&self, spec: &VmSpec) -> String {
        spec.kernel.to_string()
    }

    fn initrd(&self, spec: &VmSpec) -> String {
        spec.initrd.to_string()
    }

    fn disk(&self, spec: &VmSpec, at: usize) -> (String, Option<String>) {
        let disk = &spec.disks[at];
        (disk.path.to_string(), disk.backing.as_ref().map(ToString::to_string))
    }

    fn console(&self, spec: &VmSpec) -> String {
        spec.console_log.to_string()
    }

    fn qmp(&self, spec: &VmSpec) -> String {
        format!("path={}", escape(spec.qmp_socket.as_str()))
    }

    fn switch_port(&self, _: usize, id: &str, socket_dir: &Utf8Path, port: u16) -> String {
        format!("vde,id={id},sock={},port={port}", escape(socket_dir.as_str()))
    }
}

/// Files are named as sets of descriptors (`/dev/fdset/N`), from which QEMU takes the one that is open in the mode it
/// needs. QEMU cannot open the kernel and the initrd from such a set, so these are named `/proc/self/fd/N`.
impl Naming for QemuDescriptors {
    /// Only this lab uses the files, so they need no locks. Besides, a QEMU that continues after its memory was saved
    /// would wait for locks that it holds itself, through another of the descriptors.
    const LOCKING: &'static str = ",file.locking=off";

    fn declare(&self, spec: &VmSpec, args: &mut Args) {
        let mut add = |fd: RawFd, set: usize, path: &Utf8Path| {
            args.pair("-add-fd", format!("fd={fd},set={set},opaque={}", escape(path.as_str())));
        };
        for (at, (disk, numbers)) in spec.disks.iter().zip(&self.disks).enumerate() {
            add(numbers.read, file_set(at), &disk.path);
            if let Some(write) = numbers.write {
                add(write, file_set(at), &disk.path);
            }
            if let (Some(backing), Some(path)) = (numbers.backing, &disk.backing) {
                add(backing, backing_set(at), path);
            }
        }
        add(self.console, CONSOLE_SET, &spec.console_log);
    }

    fn kernel(&self, _: &VmSpec) -> String {
        own_descriptor(self.kernel)
    }

    fn initrd(&self, _: &VmSpec) -> String {
        own_descriptor(self.initrd)
    }

    fn disk(&self, spec: &VmSpec, at: usize) -> (String, Option<String>) {
        (fdset(file_set(at)), spec.disks[at].backing.as_ref().map(|_| fdset(backing_set(at))))
    }

    fn console(&self, _: &VmSpec) -> String {
        fdset(CONSOLE_SET)
    }

    fn qmp(&self, _: &VmSpec) -> String {
        format!("fd={}", self.qmp)
    }

    fn switch_port(&self, at: usize, id: &str, _: &Utf8Path, _: u16) -> String {
        // A specification and its numbers belong together; without a number QEMU refuses to start.
        format!("socket,id={id},fd={}", self.nics.get(at).copied().flatten().unwrap_or(-1))
    }
}

/// The set of the console; those of the disks follow, two for each.
const CONSOLE_SET: usize = 0;

fn file_set(disk: usize) -> usize {
    2 * disk + 1
}

fn backing_set(disk: usize) -> usize {
    2 * disk + 2
}

fn fdset(set: usize) -> String {
    format!("/dev/fdset/{set}")
}

/// The path by which a process opens one of its own descriptors (proc(5)).
pub(crate) fn own_descriptor(fd: RawFd) -> String {
    format!("/proc/self/fd/{fd}")
}

/// The size of TCG's translation cache, in addition to guest memory. The default is an eighth of the host's memory, up
/// to 1 GiB. A lab's claim on the host does not include it: a guest rarely uses all of its own memory as well, and
/// three guests of 2 GiB must be able to start on a runner with 7 GiB.
const TRANSLATIONS_MIB: u32 = 512;

fn command_line<N: Naming>(spec: &VmSpec, naming: &N) -> Vec<String> {
    let mut args = Args(vec![QEMU.to_owned()]);
    args.pair("-sandbox", SANDBOX);
    args.pair("-name", escape(&spec.name));
    args.0.extend(["-nodefaults", "-no-user-config"].map(String::from));
    args.pair("-msg", "timestamp=on");
    args.pair("-display", "none");
    args.pair("-machine", "q35,usb=off,smbus=off,sata=off,vmport=off");
    let accel = match spec.accel {
        Accel::Tcg => format!("tcg,thread=multi,tb-size={TRANSLATIONS_MIB}"),
        Accel::Kvm => "kvm".to_owned(),
    };
    args.pair("-accel", accel);
    args.pair("-cpu", spec.accel.cpu_model());
    args.pair("-smp", spec.vcpus.to_string());
    args.pair("-m", format!("{}M", spec.memory_mib));
    args.pair("-kernel", naming.kernel(spec));
    args.pair("-initrd", naming.initrd(spec));
    args.pair("-append", spec.cmdline.as_str());
    naming.declare(spec, &mut args);
    for (at, disk) in spec.disks.iter().enumerate() {
        let (file, backing) = naming.disk(spec, at);
        let backing = backing.map(|path| {
            format!(",backing.driver=raw,backing.file.driver=file,backing.file.filename={}", escape(&path))
        });
        let read_only = if disk.read_only { ",read-only=on" } else { "" };
        args.pair(
            "-drive",
            format!(
                "if=none,id=disk-{serial},format={format},cache=unsafe{read_only},file={file}{locking}{backing}",
                serial = disk.serial,
                format = disk.format.as_str(),
                file = escape(&file),
                locking = N::LOCKING,
                backing = backing.unwrap_or_default(),
            ),
        );
        args.pair("-device", format!("virtio-blk-pci,drive=disk-{serial},serial={serial}", serial = disk.serial));
    }
    for (at, nic) in spec.nics.iter().enumerate() {
        let id = &nic.id;
        let netdev = match &nic.backend {
            NicBackend::User { ssh_forward } => {
                let forward = if *ssh_forward { ",hostfwd=tcp:127.0.0.1:0-:22" } else { "" };
                format!("user,id={id},restrict=on{forward}")
            }
            NicBackend::Vde { socket_dir, port } => naming.switch_port(at, id, socket_dir, *port),
        };
        args.pair("-netdev", netdev);
        args.pair(
            "-device",
            format!("virtio-net-pci,id={},netdev={id},mac={},romfile=,ctrl_vlan=off", device_id(id), nic.mac),
        );
    }
    args.pair("-object", "rng-random,id=rng0,filename=/dev/urandom");
    args.pair("-device", "virtio-rng-pci,rng=rng0");
    args.pair("-device", "pvpanic");
    args.0.extend(PANIC_ACTION.map(String::from));
    args.pair("-chardev", format!("file,id=console,append=on,path={}", escape(&naming.console(spec))));
    args.pair("-serial", "chardev:console");
    args.pair("-chardev", format!("socket,id=qmp,{},server=on,wait=off", naming.qmp(spec)));
    args.pair("-mon", "chardev=qmp,mode=control");
    args.0
}

/// QEMU's id for the device that the guest sees. The NIC's own id is that of its `-netdev`.
pub(crate) fn device_id(nic: &str) -> String {
    format!("nic-{nic}")
}

struct Args(Vec<String>);

impl Args {
    fn pair(&mut self, option: &str, value: impl Into<String>) {
        self.0.push(option.to_owned());
        self.0.push(value.into());
    }
}
