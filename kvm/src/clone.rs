//! Clones: VMs that start from one saved guest and share its RAM until they write to it.
//!
//! The guest that is to be cloned has its RAM in a memory file of this process. It is saved in two parts: the state of its devices,
//! as a migration stream without RAM, and a copy of that file. Each clone maps the copy privately, so the host keeps one page for
//! all clones that have not changed it, and a clone starts without reading the RAM (QEMU, `docs/system/vm-templating.rst`).
//!
//! This needs QEMU 8.2 or later. Earlier versions map a file only if they may write to it, and one QEMU could then change the RAM
//! of all others.
//!
//! RAM in a file gets no huge pages, so the guest faults on every 4 KiB that it touches first. Under nested KVM, each fault goes
//! through two hypervisors, and sharing is not worth that.

use std::fs::{File, OpenOptions};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;

use camino::Utf8Path;
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};

use crate::error::Error;
use crate::host::has_cpu_flag;
use crate::qemu_files::{memory_file, memory_file_error};
use crate::save_restore::{INCOMING, Ram, open_file};
use crate::vm::{Vm, VmHost};
use crate::{Accel, VmSpec};
use machine::command_line::own_descriptor;

/// The arguments with which QEMU prints the text for [`supports_clones`].
pub const CLONES_PROBE: [&str; 2] = ["-object", "memory-backend-file,help"];

/// Whether guests under `accel` are to be saved for clones here. `help` is what QEMU prints for [`CLONES_PROBE`].
#[must_use]
pub fn supports_clones(help: &str, accel: Accel) -> bool {
    // `ulimit -f` also applies to memory files, and SIGXFSZ would kill this process.
    let files_have_no_limit = getrlimit(Resource::RLIMIT_FSIZE).is_ok_and(|(soft, _)| soft == RLIM_INFINITY);
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    files_have_no_limit && maps_read_only_ram(help) && !is_nested(accel, &cpuinfo)
}

fn is_nested(accel: Accel, cpuinfo: &str) -> bool {
    accel == Accel::Kvm && has_cpu_flag(cpuinfo, "hypervisor")
}

fn maps_read_only_ram(help: &str) -> bool {
    help.lines().any(|line| line.trim_start().starts_with("rom="))
}

/// The file that holds a guest's RAM.
pub(crate) struct RamFile {
    /// The descriptor that QEMU inherits.
    pub(crate) handed: File,
    /// A descriptor for this process, if it is to copy the file later.
    pub(crate) own: Option<File>,
}

impl Vm {
    /// As [`Vm::start`], for a guest that [`Vm::save_devices`] can save for clones.
    ///
    /// # Errors
    /// As [`Vm::start`]; [`Error::Memory`] if the host refuses a memory file.
    pub async fn start_cloneable<'a>(spec: VmSpec, host: impl Into<VmHost<'a>>) -> Result<Self, Error> {
        let ram = memory_file(&spec, "harness-ram", u64::from(spec.memory_mib) << 20)?;
        let handed = ram.try_clone().map_err(memory_file_error(&spec))?;
        let options = ram_options(&spec, &handed, "share=on");
        Self::launch(spec, host.into(), options, Some(RamFile { handed, own: Some(ram) })).await
    }

    /// The file that holds the guest's RAM, if the VM was started by [`Vm::start_cloneable`] and has not exited. Clones need a
    /// copy of it from the pause in which the devices were saved. Pages that the guest has never touched are holes.
    #[must_use]
    pub fn ram_file(&self) -> Option<Arc<File>> {
        self.ram_file.upgrade()
    }

    /// As [`Vm::save_memory`], but leaves out the content of [`Vm::ram_file`].
    pub async fn save_devices(&self, devices: &Utf8Path) -> Result<(), Error> {
        self.save(devices, Ram::InOwnFile).await
    }

    /// Starts a clone from what [`Vm::save_devices`] has written, and a copy of that VM's [`Vm::ram_file`]. Its virtual CPUs stay
    /// stopped until [`Vm::resume`]. The copy must not change while the clone runs.
    pub async fn start_clone<'a>(
        spec: VmSpec,
        devices: &Utf8Path,
        ram: &Utf8Path,
        host: impl Into<VmHost<'a>>,
    ) -> Result<Self, Error> {
        let devices = open_file(devices, OpenOptions::new().read(true)).await?;
        let ram = open_file(ram, OpenOptions::new().read(true)).await?;
        let mut options = ram_options(&spec, &ram, "share=off,readonly=on,rom=off");
        options.extend(INCOMING.map(String::from));
        Self::launch(spec, host.into(), options, Some(RamFile { handed: ram, own: None }))
            .await?
            .load(devices, Ram::InOwnFile)
            .await
    }
}

/// QEMU's options for RAM in a file. It has the name of ordinary RAM, so such a VM can still be saved as a whole, and be
/// loaded by a QEMU without these options.
fn ram_options(spec: &VmSpec, file: &File, access: &str) -> Vec<String> {
    let (id, mib, path) = (spec.arch.spec().ram, spec.memory_mib, own_descriptor(file.as_raw_fd()));
    let backend = format!("memory-backend-file,id={id},size={mib}M,mem-path={path},{access}");
    ["-object", &backend, "-machine", &format!("memory-backend={id}")].map(String::from).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ram_is_not_shared_under_nested_kvm() {
        let (vm, metal) = ("processor\t: 0\nflags\t\t: fpu hypervisor svm\n", "flags\t\t: fpu svm\n");
        let cases = [(Accel::Kvm, vm), (Accel::Kvm, metal), (Accel::Tcg, vm)];
        assert_eq!(cases.map(|(accel, cpuinfo)| is_nested(accel, cpuinfo)), [true, false, false]);
    }

    #[test]
    fn a_qemu_supports_clones_if_it_can_map_a_read_only_file_as_ram() {
        let of_7_2 = "memory-backend-file options:\n  readonly=<bool>\n  share=<bool>  - Mark the memory as private\n";
        assert!(!maps_read_only_ram(of_7_2));
        assert!(maps_read_only_ram(&format!(
            "{of_7_2}  rom=<OnOffAuto>  - Whether to create Read Only Memory (ROM)\n"
        )));
    }
}
