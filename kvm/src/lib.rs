//! The machine layer: it finds out whether KVM is usable and how fast guests run, starts QEMU and speaks QMP with it,
//! runs VDE switches and the relay, and owns every child process.
//!
//! It knows nothing of YAML or k3s, and of SSH only the port. It prints nothing.

pub mod accel;
pub mod calibrate;
mod cgroup;
mod clone;
mod command_line;
mod error;
mod guest_network;
pub mod host;
mod inspect;
pub mod mac;
mod platform;
pub mod process;
mod qemu_files;
pub mod qmp;
pub mod relay;
mod rtc;
mod save_restore;
mod slow_disk;
pub mod spec;
mod starve;
mod sys;
mod unix_socket;
pub mod vde;
pub mod vm;

use camino::Utf8Path;

pub use accel::{Accel, AccelChoice, AccelReport, KvmProbe, resolve};
pub use calibrate::{Calibration, SLOWDOWN_FINE, SLOWDOWN_MAX, calibrate, measure};
pub use cgroup::MemoryGroup;
pub use clone::{CLONES_PROBE, supports_clones};
pub use command_line::{argv, argv_handed_over};
pub use error::Error;
pub use host::{HostFacts, host_facts};
pub use inspect::VcpuState;
pub use mac::{Mac, MacError};
pub use platform::{PlatformSpec, UefiSpec, oem_strings};
pub use process::{
    CommandSpec, Confinement, ExitInfo, NewOutput, OutputPosition, PidFd, Process, Sink, Stdin, Supervisor, Survivor,
    find_program,
};
pub use qemu_files::{DiskDescriptors, PlatformDescriptors, QemuDescriptors};
pub use qmp::{Qmp, QmpError, QmpEvent};
pub use slow_disk::{DiskCounters, DiskLimits, DiskStates};
pub use spec::{DiskFormat, DiskSpec, NicBackend, NicSpec, SpecError, VmSpec};
pub use starve::{HeldBack, Starvation, Starver};
pub use vde::{
    FRAME_MAX_BYTES, Link, LinkEnd, Port, PortSpec, Switch, SwitchExit, SwitchSpec, SwitchSpecError, VLAN_MAX,
};
pub use vm::{Vm, VmEvent, VmExit, VmHost};

/// The longest path of a unix socket on Linux: `sun_path` is 108 bytes, including the terminating NUL (unix(7)).
pub const UNIX_PATH_MAX_BYTES: usize = 107;

/// Checks a unix socket's path against [`UNIX_PATH_MAX_BYTES`].
///
/// # Errors
/// [`SpecError::SocketPathTooLong`] with the length.
pub fn socket_path_fits(path: &Utf8Path) -> Result<(), SpecError> {
    let bytes = path.as_str().len();
    if bytes > UNIX_PATH_MAX_BYTES {
        return Err(SpecError::SocketPathTooLong { path: path.to_owned(), bytes });
    }
    Ok(())
}
