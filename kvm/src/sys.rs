//! The one place of this crate with unsafe code: what runs between fork and exec, descriptors that the runtime watches, guest memory for the KVM probe, the time stamp counter, and the CPU clock of a process.
#![expect(
    unsafe_code,
    reason = "a hook between fork and exec, a watched descriptor, memory handed to the kernel and a register cannot be had safely; all are audited here"
)]

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use kvm_bindings::kvm_userspace_memory_region;
use kvm_ioctls::VmFd;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Pid, Uid, getpid, getppid, setgroups, setresgid, setresuid};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::process::Rules;

/// Size of the guest memory that [`give_guest_one_page`] maps: the largest page that a host may have.
pub(crate) const PAGE_BYTES: usize = 65536;

/// The restrictions on a child, and the descriptors that it keeps.
#[derive(Debug, Default)]
pub(crate) struct Confinement {
    /// The user and group it switches to, with exactly these supplementary groups. Requires root.
    pub(crate) user: Option<(Uid, Gid, Vec<Gid>)>,
    /// Descriptors that it keeps, under the same numbers.
    pub(crate) fds: Vec<OwnedFd>,
    /// What it can reach on this host.
    pub(crate) rules: Rules,
}

/// Confines the child: it keeps the descriptors, becomes the user, cannot gain privileges by starting a program
/// (prctl(2), `PR_SET_NO_NEW_PRIVS`), and is held to the rules, as are all processes that it starts. If any of this
/// fails, the child does not exec.
///
/// Must be called before [`die_with_parent`]: hooks run in the order in which they were set, and a change of user
/// undoes what that function sets (prctl(2), `PR_SET_PDEATHSIG`).
pub(crate) fn confine(command: &mut Command, confinement: Confinement) {
    // SAFETY: as in `die_with_parent`: close_range, fcntl, setgroups, setresgid, setresuid, prctl, landlock_restrict_self and seccomp, through wrappers that neither allocate nor lock.
    // What is captured was allocated before the fork and is only read; it is freed by the parent, with the command. The C library's setres*id signal the other
    // threads, of which a forked child has none.
    unsafe {
        command.pre_exec(move || confined(&confinement));
    }
}

/// `CLOSE_RANGE_CLOEXEC` of close_range(2): exec closes them, and until then they work.
const AT_EXEC: libc::c_uint = 1 << 2;

/// Marks all descriptors from this number on as close-on-exec (Linux 5.11).
fn close_at_exec(from: libc::c_uint) -> nix::Result<()> {
    // SAFETY: a system call with three integer arguments that touches no memory; nothing is closed before exec. It is
    // called by number, since C libraries added a wrapper later than the kernel added the call.
    let marked = unsafe { libc::syscall(libc::SYS_close_range, from, libc::c_uint::MAX, AT_EXEC) };
    Errno::result(marked).map(drop)
}

/// Whether this kernel can do what [`confine`] needs: older ones lack close_range(2) or its flag.
pub(crate) fn can_confine() -> bool {
    // No descriptor has this number.
    !matches!(close_at_exec(libc::c_uint::MAX), Err(Errno::ENOSYS | Errno::EINVAL))
}

fn confined(confinement: &Confinement) -> io::Result<()> {
    // Descriptors that this process has inherited without knowing them must not reach the child.
    close_at_exec(3)?;
    for fd in &confinement.fds {
        fcntl(fd, FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    if let Some((uid, gid, groups)) = &confinement.user {
        // The user is changed last: afterwards, the process may no longer change its groups.
        setgroups(groups)?;
        setresgid(*gid, *gid, *gid)?;
        setresuid(*uid, *uid, *uid)?;
    }
    prctl::set_no_new_privs()?;
    if let Some(ruleset) = &confinement.rules.landlock {
        // SAFETY: a system call with two numbers that touches no memory (landlock_restrict_self(2)); C libraries have no function for it.
        let restricted = unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) };
        Errno::result(restricted)?;
    }
    // The filters come last, as they could refuse system calls that the steps above need.
    let mut filters = confinement.rules.seccomp.iter();
    filters.try_for_each(|filter| seccompiler::apply_filter(filter)).map_err(|error| match error {
        seccompiler::Error::Prctl(source) | seccompiler::Error::Seccomp(source) => source,
        _ => io::Error::from_raw_os_error(libc::EINVAL),
    })
}

/// Arranges for the child to get SIGKILL when the thread that starts it exits, and so when this process does (prctl(2),
/// `PR_SET_PDEATHSIG`).
///
/// If the parent died between fork and prctl, no signal comes. The child then sees another parent than it should, and does not exec.
pub(crate) fn die_with_parent(command: &mut Command) {
    let parent = getpid();
    // SAFETY: the closure runs in the forked child of a threaded process, where only async-signal-safe calls are allowed. It makes two system calls, prctl and getppid, through
    // nix wrappers that neither allocate nor lock; its only capture is a plain integer; and its errors are built from a raw code, which does not allocate either.
    unsafe {
        command.pre_exec(move || still_owned(parent));
    }
}

fn still_owned(parent: Pid) -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)?;
    if getppid() == parent { Ok(()) } else { Err(io::Error::from_raw_os_error(Errno::ESRCH as i32)) }
}

/// The processor's time stamp counter, if there is one.
pub(crate) fn time_stamp() -> Option<u64> {
    // SAFETY: RDTSC reads a register and touches no memory. It only faults in a process that has disabled it (prctl(2),
    // `PR_SET_TSC`), which none of ours does.
    #[cfg(target_arch = "x86_64")]
    return Some(unsafe { std::arch::x86_64::_rdtsc() });
    #[cfg(not(target_arch = "x86_64"))]
    None
}

/// The CPU time that all threads of a process have used, including those that have ended (clock_getcpuclockid(3)).
pub(crate) fn cpu_time(pid: u32) -> io::Result<Duration> {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the call writes only to the variable that it is given, which outlives it.
    let error = unsafe { libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) };
    if error != 0 {
        return Err(io::Error::from_raw_os_error(error));
    }
    // SAFETY: as above.
    Errno::result(unsafe { libc::clock_gettime(clock, &raw mut time) })?;
    Ok(Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_nanos(time.tv_nsec.unsigned_abs()))
}

/// Registers a descriptor with the runtime for read readiness.
pub(crate) fn watch_readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the descriptor must stay the same open file for as long as it is registered. It is owned, so nothing else
    // closes it; AsyncFd hands out shared references only, through which it cannot be replaced; and AsyncFd deregisters
    // it before closing it.
    unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.map_err(|error| error.into_parts().1)
}

/// Memory that a guest can run in: aligned as the kernel wants it.
#[repr(align(65536))]
struct GuestPage([u8; PAGE_BYTES]);

/// Maps one page, beginning with `code` and otherwise zero, at guest physical address 0 of `vm`.
///
/// The page is never freed: the kernel may access it for as long as the VM's descriptors live, and an abandoned vCPU
/// thread may keep them. Only one page leaks, since a process probes once.
pub(crate) fn give_guest_one_page(vm: &VmFd, code: &[u8]) -> Result<(), kvm_ioctls::Error> {
    let mut page = Box::new(GuestPage([0; PAGE_BYTES]));
    let fits = code.len().min(PAGE_BYTES);
    page.0[..fits].copy_from_slice(&code[..fits]);
    let address = Box::into_raw(page);
    let region = kvm_userspace_memory_region {
        slot: 0,
        flags: 0,
        guest_phys_addr: 0,
        memory_size: PAGE_BYTES as u64,
        userspace_addr: address as u64,
    };
    // SAFETY: `address` is a page-aligned allocation of `memory_size` bytes that is leaked, so it stays valid for as long as the kernel can use it; nothing else keeps a
    // reference to it, so the guest's writes race with nobody; and the VM has no other memory slot to overlap with (callers create the VM for this one page).
    unsafe { vm.set_user_memory_region(region) }
}
