//! The guest of the KVM probe, for the host's architecture. Its code is at address 0.

use kvm_ioctls::{VcpuExit, VcpuFd, VmFd};

pub(super) use host::*;

/// An adapter for `map_err` on the ioctl with this name.
pub(super) fn failed(ioctl: &'static str) -> impl Fn(kvm_ioctls::Error) -> String {
    move |error| format!("{ioctl} failed: {error}")
}

#[cfg(target_arch = "x86_64")]
mod host {
    use super::{VcpuExit, VcpuFd, VmFd, failed};

    /// `l: dec ecx; jnz l; hlt` in real mode.
    pub(crate) const COUNT_DOWN: &[u8] = &[0x66, 0x49, 0x75, 0xfc, 0xf4];
    /// `l: jmp l`
    #[cfg(test)]
    pub(crate) const ENDLESS: &[u8] = &[0xeb, 0xfe];

    pub(crate) fn set_up(vm: &VmFd, vcpu: &VcpuFd) -> Result<(), String> {
        // Intel CPUs without "unrestricted guest" need three pages for real mode, anywhere below 4 GiB that the guest does not use.
        vm.set_tss_address(0xfffb_d000).map_err(failed("KVM_SET_TSS_ADDR"))?;
        let mut sregs = vcpu.get_sregs().map_err(failed("KVM_GET_SREGS"))?;
        (sregs.cs.base, sregs.cs.selector) = (0, 0);
        vcpu.set_sregs(&sregs).map_err(failed("KVM_SET_SREGS"))
    }

    pub(crate) fn set_count(vcpu: &VcpuFd, iterations: u64) -> Result<(), String> {
        let mut regs = vcpu.get_regs().map_err(failed("KVM_GET_REGS"))?;
        // Bit 1 of the flags is always set (Intel SDM, volume 1, 3.4.3).
        (regs.rip, regs.rcx, regs.rflags) = (0, iterations, 2);
        vcpu.set_regs(&regs).map_err(failed("KVM_SET_REGS"))
    }

    pub(crate) fn is_done(exit: &VcpuExit<'_>) -> bool {
        matches!(exit, VcpuExit::Hlt)
    }
}

#[cfg(target_arch = "aarch64")]
mod host {
    use kvm_bindings::{KVM_REG_ARM_CORE, KVM_REG_ARM64, KVM_REG_SIZE_U64, kvm_vcpu_init};

    use super::{VcpuExit, VcpuFd, VmFd, failed};

    /// Without the instruction cache, hardware would fetch every instruction from RAM. The store is to an address without
    /// memory, and so leaves the guest.
    #[rustfmt::skip]
    pub(crate) const COUNT_DOWN: &[u8] = &[
        0x02, 0x10, 0x38, 0xd5, //    mrs x2, sctlr_el1
        0x42, 0x00, 0x74, 0xb2, //    orr x2, x2, #0x1000
        0x02, 0x10, 0x18, 0xd5, //    msr sctlr_el1, x2
        0xdf, 0x3f, 0x03, 0xd5, //    isb
        0x01, 0x02, 0xa0, 0xd2, //    mov x1, #0x100000
        0x00, 0x04, 0x00, 0xf1, // l: subs x0, x0, #1
        0xe1, 0xff, 0xff, 0x54, //    b.ne l
        0x20, 0x00, 0x00, 0xb9, //    str w0, [x1]
        0xfd, 0xff, 0xff, 0x17, //    b l
    ];
    /// `l: b l`
    #[cfg(test)]
    pub(crate) const ENDLESS: &[u8] = &[0x00, 0x00, 0x00, 0x14];

    /// The first of the core registers.
    const X0: u64 = KVM_REG_ARM64 | KVM_REG_SIZE_U64 | KVM_REG_ARM_CORE as u64;

    /// A new vCPU starts at address 0.
    pub(crate) fn set_up(vm: &VmFd, vcpu: &VcpuFd) -> Result<(), String> {
        let mut target = kvm_vcpu_init::default();
        vm.get_preferred_target(&mut target).map_err(failed("KVM_ARM_PREFERRED_TARGET"))?;
        vcpu.vcpu_init(&target).map_err(failed("KVM_ARM_VCPU_INIT"))
    }

    pub(crate) fn set_count(vcpu: &VcpuFd, iterations: u64) -> Result<(), String> {
        vcpu.set_one_reg(X0, &iterations.to_le_bytes()).map(drop).map_err(failed("KVM_SET_ONE_REG"))
    }

    pub(crate) fn is_done(exit: &VcpuExit<'_>) -> bool {
        matches!(exit, VcpuExit::MmioWrite(..))
    }
}
