//! A FUSE passthrough file system that can be stalled and resumed.
//!
//! As on NFS, a stalled request blocks its thread until the thread is killed. The file system is mounted in the test's
//! private mount namespace, so nothing is left behind, however the test ends.

mod files;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use fuser::{BackgroundSession, Config, Errno, MountOption, Request};
use nix::mount::MsFlags;

use files::Files;

/// How many requests may hang at once. More are not read, but their threads can be killed, too.
const THREADS: usize = 24;

/// Which requests stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stalled {
    Nothing,
    /// Requests that change something below `runs/`.
    RecordWrites,
    /// All requests.
    All,
    /// All requests, starting with the first query for free space.
    AllFromStatfs,
}

#[derive(Debug)]
struct Gate {
    stalled: Mutex<(Stalled, usize)>,
    changed: Condvar,
}

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Reads,
    Writes,
    Statfs,
}

impl Gate {
    /// Waits while requests like this one are not answered, or until the thread that waits for the answer is killed.
    fn pass(&self, request: &Request, path: &Path, kind: Kind) -> Result<(), Errno> {
        let mut state = self.stalled.lock().unwrap();
        if kind == Kind::Statfs && state.0 == Stalled::AllFromStatfs {
            state.0 = Stalled::All;
        }
        let hangs = |stalled| match stalled {
            Stalled::Nothing | Stalled::AllFromStatfs => false,
            Stalled::RecordWrites => kind == Kind::Writes && path.starts_with("runs"),
            Stalled::All => true,
        };
        if !hangs(state.0) {
            return Ok(());
        }
        state.1 += 1;
        self.changed.notify_all();
        while hangs(state.0) && !is_killed(request.pid()) {
            state = self.changed.wait_timeout(state, Duration::from_millis(20)).unwrap().0;
        }
        state.1 -= 1;
        if hangs(state.0) { Err(Errno::EINTR) } else { Ok(()) }
    }
}

/// Whether a SIGKILL is pending for a thread, or the thread is gone: `SigPnd` of proc(5).
fn is_killed(tid: u32) -> bool {
    let Ok(status) = fs::read_to_string(format!("/proc/{tid}/status")) else { return true };
    let pending = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(|mask| mask.trim().to_owned());
    [pending("SigPnd:"), pending("ShdPnd:")]
        .into_iter()
        .flatten()
        .any(|mask| u64::from_str_radix(&mask, 16).is_ok_and(|mask| mask & (1 << 8) != 0))
}

/// A mounted file system.
pub(crate) struct StallFs {
    gate: Arc<Gate>,
    /// The backing folder, which stays readable during a stall.
    pub(crate) behind: PathBuf,
    session: Option<BackgroundSession>,
}

impl StallFs {
    /// Passes the folder `behind` through to `at`, for this thread and what it starts from now on.
    pub(crate) fn mount(behind: &Path, at: &Path) -> Self {
        fs::create_dir_all(behind).unwrap();
        fs::create_dir_all(at).unwrap();
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("this test needs root and FUSE");
        let none: Option<&str> = None;
        nix::mount::mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
        let gate = Arc::new(Gate { stalled: Mutex::new((Stalled::Nothing, 0)), changed: Condvar::new() });
        let files = Files::new(behind, Arc::clone(&gate));
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("stallfs".to_owned()), MountOption::DefaultPermissions];
        // QEMU runs as another user, and needs access, too.
        config.acl = fuser::SessionACL::All;
        config.n_threads = Some(THREADS);
        let session = fuser::spawn_mount(files, at, &config).unwrap();
        Self { gate, behind: behind.to_owned(), session: Some(session) }
    }

    pub(crate) fn stall(&self, stalled: Stalled) {
        self.gate.stalled.lock().unwrap().0 = stalled;
        self.gate.changed.notify_all();
    }

    /// Waits until a request hangs.
    #[track_caller]
    pub(crate) fn wait_until_it_hangs(&self) {
        let until = Instant::now() + Duration::from_secs(60);
        let mut state = self.gate.stalled.lock().unwrap();
        while state.1 == 0 {
            assert!(Instant::now() < until, "nothing was asked of the file system");
            state = self.gate.changed.wait_timeout(state, Duration::from_millis(100)).unwrap().0;
        }
    }

    /// Whether a request hangs right now.
    pub(crate) fn hangs(&self) -> bool {
        self.gate.stalled.lock().unwrap().1 > 0
    }
}

impl Drop for StallFs {
    fn drop(&mut self) {
        self.stall(Stalled::Nothing);
        if let Some(session) = self.session.take() {
            // A run left by a failed assertion may still use the file system, which then goes with the namespace.
            let _ = session.umount_and_join();
        }
    }
}
