//! Finds out whether KVM is usable, by timing a small guest that counts down.
//!
//! Hardware runs the loop at about one iteration per cycle or two: 1,000,000 take a few milliseconds at most. A nested
//! KVM that emulates each instruction was measured at 1.2 million iterations a second. The rounds grow tenfold from
//! 1,000 iterations, so that such a host is recognised after some 30 ms, and a guest that runs at all ends each round
//! by itself. A guest that does not is interrupted by a signal to its thread: KVM_RUN then returns EINTR (Linux,
//! `Documentation/virt/kvm/api.rst`, 4.10).

use std::os::unix::thread::JoinHandleExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvm_ioctls::{Kvm, VcpuFd, VmFd};
use nix::errno::Errno;
use nix::sys::pthread::pthread_kill;
use nix::sys::signal::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{KvmProbe, guest};
use crate::sys;

/// Iterations of each round.
const ROUNDS: [u64; 4] = [1_000, 10_000, 100_000, 1_000_000];

/// How long the last round may take: 25 times what hardware needs, an eighth of what was measured under emulation.
const LAST_ROUND_MAX: Duration = Duration::from_millis(100);

/// Attempts for a round that is too slow. The fastest counts, since a busy host can delay any single one.
const TRIES: u32 = 3;

/// Attempts to create the VM. The kernel gives up with EINTR if a signal arrives while it locks this process's mappings
/// (Linux, `mm_take_all_locks`), and does not restart the call.
const CREATE_TRIES: u32 = 20;

/// How long the whole probe may take.
const DEADLINE: Duration = Duration::from_secs(2);

/// The interval between signals to the thread of a stuck guest, and their maximum number. One signal may not be enough:
/// it could arrive just before KVM_RUN is entered.
const KICK_PAUSE: Duration = Duration::from_millis(10);
const KICKS_MAX: u32 = 100;

/// The version of the KVM API that never changes any more (Linux, `Documentation/virt/kvm/api.rst`, 4.1).
const API_VERSION: i32 = 12;

/// Probes KVM on a dedicated thread, with a deadline.
pub(super) async fn probe() -> KvmProbe {
    run(guest::COUNT_DOWN, DEADLINE).await
}

async fn run(code: &'static [u8], deadline: Duration) -> KvmProbe {
    let stop = Arc::new(AtomicBool::new(false));
    let (sender, receiver) = oneshot::channel();
    let seen = stop.clone();
    let thread = std::thread::Builder::new().name("kvm-probe".to_owned()).spawn(move || {
        let _ = sender.send(try_kvm(code, &seen));
    });
    let thread = match thread {
        Ok(thread) => thread,
        Err(error) => return KvmProbe::failed(format!("failed to start the probe thread: {error}"), None),
    };
    if let Ok(probe) = timeout(deadline, receiver).await {
        return probe.unwrap_or_else(|_| KvmProbe::failed("the probe panicked".to_owned(), None));
    }
    stop.store(true, Ordering::Release);
    // SIGURG is ignored by default and so would not interrupt anything; with tokio's handler it does, and does nothing else.
    let handler = signal(SignalKind::from_raw(Signal::SIGURG as i32));
    let mut kicks = 0;
    while handler.is_ok() && !thread.is_finished() && kicks < KICKS_MAX {
        let _ = pthread_kill(thread.as_pthread_t(), Signal::SIGURG);
        kicks += 1;
        sleep(KICK_PAUSE).await;
    }
    let left = if thread.is_finished() { "" } else { " and could not be interrupted" };
    KvmProbe::failed(
        format!("a minimal test guest did not finish within {} ms{left}", deadline.as_millis()),
        Some(API_VERSION),
    )
}

fn try_kvm(code: &[u8], stop: &AtomicBool) -> KvmProbe {
    let kvm = match Kvm::new() {
        Ok(kvm) => kvm,
        Err(error) => return KvmProbe::failed(format!("/dev/kvm cannot be opened: {error}"), None),
    };
    let api_version = kvm.get_api_version();
    if api_version != API_VERSION {
        return KvmProbe::failed(format!("KVM API version is {api_version}, not {API_VERSION}"), Some(api_version));
    }
    let (_vm, mut vcpu) = match make_guest(&kvm, code) {
        Ok(guest) => guest,
        Err(what) => return KvmProbe::failed(what, Some(api_version)),
    };
    judge(api_version, |iterations| count_down(&mut vcpu, iterations, stop))
}

/// The time limit of a round. The first has none, since the kernel sets up the guest during it. The middle rounds may
/// take four times their share, as guest entry and exit weigh more in them.
fn round_max(iterations: u64) -> Duration {
    let (first, last) = (ROUNDS[0], ROUNDS[ROUNDS.len() - 1]);
    if iterations == first {
        Duration::MAX
    } else if iterations == last {
        LAST_ROUND_MAX
    } else {
        LAST_ROUND_MAX.mul_f64(4.0 * iterations as f64 / last as f64)
    }
}

/// Runs the rounds through `count_down`, until one is too slow.
fn judge(api_version: i32, mut count_down: impl FnMut(u64) -> Result<Duration, String>) -> KvmProbe {
    let mut probe = KvmProbe::failed(String::new(), Some(api_version));
    for iterations in ROUNDS {
        let max = round_max(iterations);
        let mut elapsed = Duration::MAX;
        for _ in 0..TRIES {
            match count_down(iterations) {
                Ok(took) => elapsed = elapsed.min(took),
                Err(what) => return KvmProbe { reason: what, ..probe },
            }
            if elapsed <= max {
                break;
            }
        }
        probe.loop_iterations = iterations;
        probe.loop_elapsed_us = u64::try_from(elapsed.as_micros()).ok();
        probe.reason = format!(
            "a guest loop of {iterations} iterations took {:.2} ms ({:.1} million per second; the minimum is {:.0} \
             million)",
            elapsed.as_secs_f64() * 1e3,
            iterations as f64 / elapsed.as_secs_f64().max(1e-9) / 1e6,
            ROUNDS[ROUNDS.len() - 1] as f64 / LAST_ROUND_MAX.as_secs_f64() / 1e6,
        );
        if elapsed > max {
            return probe;
        }
    }
    KvmProbe { usable: true, ..probe }
}

/// Makes a VM with one vCPU. The VM is returned as well, since it must outlive the vCPU.
fn make_guest(kvm: &Kvm, code: &[u8]) -> Result<(VmFd, VcpuFd), String> {
    let vm = retry_interrupted(|| kvm.create_vm()).map_err(guest::failed("KVM_CREATE_VM"))?;
    sys::give_guest_one_page(&vm, code).map_err(guest::failed("KVM_SET_USER_MEMORY_REGION"))?;
    let vcpu = vm.create_vcpu(0).map_err(guest::failed("KVM_CREATE_VCPU"))?;
    guest::set_up(&vm, &vcpu)?;
    Ok((vm, vcpu))
}

/// Repeats a call that a signal has interrupted, up to [`CREATE_TRIES`] times in all.
fn retry_interrupted<T>(mut call: impl FnMut() -> Result<T, kvm_ioctls::Error>) -> Result<T, kvm_ioctls::Error> {
    for _ in 1..CREATE_TRIES {
        match call() {
            Err(error) if error.errno() == Errno::EINTR as i32 => {}
            result => return result,
        }
    }
    call()
}

fn count_down(vcpu: &mut VcpuFd, iterations: u64, stop: &AtomicBool) -> Result<Duration, String> {
    guest::set_count(vcpu, iterations)?;
    let begin = Instant::now();
    loop {
        match vcpu.run() {
            Ok(exit) if guest::is_done(&exit) => return Ok(begin.elapsed()),
            Ok(exit) => return Err(format!("the guest loop exited unexpectedly with {exit:?}")),
            // A signal has interrupted the guest. If `stop` is set, it was the one that is sent at the deadline.
            Err(error) if error.errno() == Errno::EINTR as i32 => {
                if stop.load(Ordering::Acquire) {
                    return Err("interrupted at the deadline".to_owned());
                }
            }
            Err(error) => return Err(format!("KVM_RUN failed: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a guest with this many iterations a second. The host delays the tries with these numbers by 20 ms each.
    fn judged(per_second: f64, delayed: &[u32]) -> (KvmProbe, Duration) {
        let (mut tries, mut total) = (0, Duration::ZERO);
        let probe = judge(API_VERSION, |iterations| {
            tries += 1;
            let delay = if delayed.contains(&tries) { Duration::from_millis(20) } else { Duration::ZERO };
            let elapsed = Duration::from_secs_f64(iterations as f64 / per_second) + delay;
            total += elapsed;
            Ok(elapsed)
        });
        (probe, total)
    }

    #[test]
    fn kvm_is_usable_despite_some_delayed_attempts() {
        for delayed in [&[][..], &[1], &[2], &[2, 3], &[3], &[3, 4], &[4], &[1, 2, 4]] {
            let (probe, _) = judged(1e9, delayed);
            assert!(probe.usable && probe.loop_iterations == 1_000_000, "{delayed:?}: {probe:?}");
        }
    }

    #[test]
    fn a_kvm_that_emulates_each_instruction_is_soon_recognised() {
        let (probe, total) = judged(1.2e6, &[]);
        assert!(!probe.usable && total < Duration::from_millis(30), "{probe:?} after {total:?}");
        assert_eq!(
            probe.reason,
            "a guest loop of 10000 iterations took 8.33 ms (1.2 million per second; the minimum is 10 million)"
        );
        let (probe, _) = judged(9e6, &[]);
        assert!(!probe.usable && probe.loop_iterations == 1_000_000, "{probe:?}");
    }

    #[tokio::test]
    async fn stuck_guest_is_aborted_at_the_deadline() {
        let begin = Instant::now();
        let probe = run(guest::ENDLESS, Duration::from_millis(100)).await;
        assert!(!probe.usable, "{probe:?}");
        assert!(begin.elapsed() < Duration::from_secs(1), "{probe:?} after {:?}", begin.elapsed());
        if std::fs::File::options().read(true).write(true).open("/dev/kvm").is_ok() {
            assert_eq!(probe.reason, "a minimal test guest did not finish within 100 ms");
        }
    }

    #[tokio::test]
    async fn the_verdict_comes_with_figures_or_a_reason() {
        let probe = probe().await;
        assert!(!probe.reason.is_empty());
        if probe.usable {
            assert_eq!(probe.loop_iterations, 1_000_000);
        }
        if let Some(elapsed_us) = probe.loop_elapsed_us {
            assert!(probe.reason.contains("million per second"), "{probe:?}");
            assert_eq!(probe.usable, probe.loop_iterations == 1_000_000 && elapsed_us <= 100_000, "{probe:?}");
        }
    }

    #[test]
    fn only_an_interrupted_call_is_repeated_and_not_for_ever() {
        let failing = |times: u32, errno: Errno| {
            let mut calls = 0;
            let result = retry_interrupted(|| {
                calls += 1;
                if calls > times { Ok(()) } else { Err(kvm_ioctls::Error::new(errno as i32)) }
            });
            (result.map_err(|error| Errno::from_raw(error.errno())), calls)
        };
        assert_eq!(failing(3, Errno::EINTR), (Ok(()), 4));
        assert_eq!(failing(u32::MAX, Errno::EINTR), (Err(Errno::EINTR), CREATE_TRIES));
        assert_eq!(failing(3, Errno::EBUSY), (Err(Errno::EBUSY), 1));
    }
}
