//! The thread that starts all children.
//!
//! `PR_SET_PDEATHSIG` follows the thread that forked, not the process: a child started from a runtime's worker would be killed when that worker retires. So one
//! thread does nothing but fork, and ends only when no supervisor and no [`super::Process`] is left.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use super::child::{Group, Shared, watch_over};
use super::output::{Drain, Tail};
use super::pidfd::PidFd;
use super::supervisor::Registry;
use crate::error::Error;
use crate::sys;

/// How many starts may wait for the thread.
const QUEUE: usize = 32;

/// A request to start a child. All fallible preparation is already done.
pub(super) struct Request {
    pub(super) name: String,
    pub(super) program: String,
    pub(super) command: Command,
    pub(super) confinement: Option<sys::Confinement>,
    pub(super) drains: [Option<Drain>; 2],
    pub(super) runtime: Handle,
    pub(super) reply: oneshot::Sender<Result<Arc<Shared>, Error>>,
}

pub(super) fn start(registry: Arc<Registry>) -> std::io::Result<mpsc::Sender<Request>> {
    let (sender, mut requests) = mpsc::channel::<Request>(QUEUE);
    std::thread::Builder::new().name("spawner".to_owned()).spawn(move || {
        while let Some(request) = requests.blocking_recv() {
            serve(request, &registry);
        }
    })?;
    Ok(sender)
}

fn serve(request: Request, registry: &Arc<Registry>) {
    let Request { name, program, mut command, confinement, drains, runtime, reply } = request;
    if reply.is_closed() {
        return;
    }
    command.process_group(0);
    // `confine` must come first, since it would undo `die_with_parent`.
    if let Some(confinement) = confinement {
        sys::confine(&mut command, confinement);
    }
    sys::die_with_parent(&mut command);
    let mut command = tokio::process::Command::from(command);
    command.kill_on_drop(true);
    let spawned = {
        let _entered = runtime.enter();
        registry.admit(&name).and_then(|()| {
            let failed = |source| Error::Spawn { name: name.clone(), program: program.clone(), source };
            let child = command.spawn().map_err(failed)?;
            let pid = child.id().ok_or_else(|| Error::ShuttingDown { name: name.clone() })?;
            // The child has not been waited for, so the id is still its own. If it cannot be watched, it is dropped, which kills it.
            let gone = || failed(std::io::Error::from(std::io::ErrorKind::NotFound));
            let pidfd = PidFd::open(pid).map_err(failed)?.ok_or_else(gone)?;
            Ok((child, pid, pidfd))
        })
    };
    let answer = spawned.map(|(child, pid, pidfd)| {
        let shared = Arc::new(Shared {
            cpu_time: std::sync::OnceLock::new(),
            pid,
            name,
            exit: watch::Sender::new(None),
            group: Group::of(pid),
            stdout: Arc::new(Tail::default()),
            stderr: Arc::new(Tail::default()),
        });
        registry.insert(shared.clone());
        runtime.spawn(watch_over(child, pidfd, drains, shared.clone(), registry.clone()));
        shared
    });
    // If the caller was cancelled in the meantime, the child has no owner, so it is killed.
    if let Err(Ok(orphan)) = reply.send(answer) {
        orphan.signal(nix::sys::signal::Signal::SIGKILL);
    }
}
