//! Virtual machines, switches and hosts as plain data, and QEMU's command line.
//!
//! Everything here is pure. Plans are made of these types, and the crate `kvm` turns them into processes.

mod accel;
mod arch;
pub mod command_line;
mod descriptors;
pub mod firmware_stack;
mod host;
mod mac;
mod platform;
pub mod rtc;
pub mod speed;
mod switch;
mod vm;

use camino::Utf8Path;

pub use accel::{Accel, AccelChoice, UnknownAccel};
pub use arch::{Arch, ArchSpec};
pub use command_line::{argv, argv_handed_over};
pub use descriptors::{DiskDescriptors, PlatformDescriptors, QemuDescriptors};
pub use host::HostFacts;
pub use mac::{Mac, MacError};
pub use platform::{PlatformSpec, UefiSpec, oem_strings};
pub use speed::{Calibration, SLOWDOWN_FINE, SLOWDOWN_MAX, check_slowdown};
pub use switch::{PORT_MAX, PortSpec, RelayedNic, SwitchSpec, SwitchSpecError, VLAN_MAX};
pub use vm::{Bus, DiskFormat, DiskSpec, NicBackend, NicSpec, SpecError, VmSpec};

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
