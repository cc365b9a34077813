//! The numbers of the descriptors that QEMU inherits in place of paths.

use std::os::fd::RawFd;

/// The numbers of the descriptors that a QEMU is started with; they are the same in this process and in QEMU.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QemuDescriptors {
    /// The kernel, for reading.
    pub kernel: RawFd,
    /// The initial RAM file system, for reading.
    pub initrd: RawFd,
    /// The disks, in the order of the specification.
    pub disks: Vec<DiskDescriptors>,
    /// The console's file, for appending.
    pub console: RawFd,
    /// The socket of the control channel, listening.
    pub qmp: RawFd,
    /// For each NIC in the order of the specification that is plugged into a switch, a datagram socket that is connected to its port, or to the relay.
    pub nics: Vec<Option<RawFd>>,
    /// Those of the firmware and the consoles, if the specification has them.
    pub platform: PlatformDescriptors,
}

/// The descriptors of a [`crate::PlatformSpec`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlatformDescriptors {
    /// The UEFI firmware's code, for reading.
    pub uefi_code: RawFd,
    /// Its variables: for reading, and for reading and writing.
    pub uefi_vars: [RawFd; 2],
    /// Zeros for the areas of [`crate::firmware_stack`], if there are any.
    pub zeros: RawFd,
    /// A copy of the SMBIOS structure in memory.
    pub smbios: RawFd,
    /// The socket of the serial console, listening.
    pub serial: RawFd,
    /// The socket of the virtio console, listening.
    pub virtio_console: RawFd,
    /// The socket of the guest agent's port, listening.
    pub agent: RawFd,
}

/// The descriptors of one disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskDescriptors {
    /// Its file, for reading.
    pub read: RawFd,
    /// Its file, for reading and writing, if the guest may write to it. QEMU opens such a disk both ways.
    pub write: Option<RawFd>,
    /// The raw backing image, for reading, if the disk is an overlay.
    pub backing: Option<RawFd>,
}
