//! How to make KVM usable on a machine where it is not. Pure.

use super::{KvmDevice, Seen};

const JOIN_GROUP: &str = "run `sudo usermod -aG kvm $USER`, then log in again";
const GIVE_TO_GROUP: &str = "chgrp kvm /dev/kvm && chmod 0660 /dev/kvm";

/// The remedy for a KVM that is not usable for this reason.
pub(super) fn kvm_advice(seen: &Seen, reason: &str) -> String {
    let advice = match seen.accel.device {
        KvmDevice::Absent if seen.arch == kvm::Arch::Arm64 => {
            "KVM needs a kernel that was started at EL2, which few arm64 VMs offer; see `dmesg | grep -i kvm`, and use a \
             physical machine"
        }
        KvmDevice::Absent if is_wsl(seen) => {
            "set `nestedVirtualization=true` under `[wsl2]` in %UserProfile%\\.wslconfig and run `wsl --shutdown`; \
             then run `modprobe kvm_intel` (or kvm_amd)"
        }
        KvmDevice::Absent => {
            "run `modprobe kvm_intel` (or kvm_amd); enable virtualisation in the firmware or, in a VM, enable nested \
             virtualisation"
        }
        KvmDevice::Forbidden if seen.accel.open_to_kvm_group => JOIN_GROUP,
        KvmDevice::Forbidden => return format!("{}; also {JOIN_GROUP}", give_to_group(seen)),
        KvmDevice::Accessible if reason.contains("accessible only to root") => return give_to_group(seen),
        KvmDevice::Accessible if reason.contains("resource busy") => {
            "another hypervisor is using hardware virtualisation: stop any VirtualBox or VMware VMs"
        }
        KvmDevice::Accessible if reason.contains("QEMU cannot use it") => {
            "try a different QEMU version or, in a VM, enable passthrough of the CPU's performance counters"
        }
        KvmDevice::Accessible => {
            "use a machine with hardware virtualisation, or with hardware-assisted nested virtualisation (this one \
             emulates nested guests)"
        }
    };
    advice.to_owned()
}

/// How to open the device to the group `kvm`, now and after a restart. WSL runs udev only if systemd is enabled.
fn give_to_group(seen: &Seen) -> String {
    let lasting = if is_wsl(seen) { "as `command` under `[boot]` in /etc/wsl.conf" } else { "with a udev rule" };
    format!(
        "the group kvm has no access to /dev/kvm: as root, run `{GIVE_TO_GROUP}`, and repeat that at boot {lasting}"
    )
}

/// Whether this is the kernel of WSL 2, such as `6.6.87.2-microsoft-standard-WSL2`.
fn is_wsl(seen: &Seen) -> bool {
    seen.kernel.contains("microsoft-standard")
}
