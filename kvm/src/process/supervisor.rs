//! The supervisor: starts all child processes, tracks the running ones, and terminates them.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use camino::Utf8PathBuf;
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid};
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::task::JoinSet;

use super::child::{Process, Shared};
use super::output::OpenSink;
use super::sandbox::ChildAccess;
use super::spawner::{self, Request};
use super::user::{self, OwnUser};
use super::{CommandSpec, Stdin, Survivor, find_program};
use crate::error::Error;
use crate::sys::{Confinement, can_confine};

/// How many times [`Supervisor::shutdown`] looks for children that were being started while it began.
const SHUTDOWN_ROUNDS: u32 = 4;

/// The children that run.
#[derive(Debug, Default)]
pub(super) struct Registry {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    closed: bool,
    children: BTreeMap<u32, Arc<Shared>>,
}

impl Registry {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn admit(&self, name: &str) -> Result<(), Error> {
        if self.state().closed { Err(Error::ShuttingDown { name: name.to_owned() }) } else { Ok(()) }
    }

    pub(super) fn insert(&self, child: Arc<Shared>) {
        let mut state = self.state();
        if state.closed {
            child.signal(Signal::SIGKILL);
        }
        state.children.insert(child.pid, child);
    }

    pub(super) fn remove(&self, pid: u32) {
        self.state().children.remove(&pid);
    }

    fn close(&self) {
        self.state().closed = true;
    }

    fn all(&self) -> Vec<Arc<Shared>> {
        self.state().children.values().cloned().collect()
    }
}

/// Starts and terminates processes. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Supervisor {
    requests: mpsc::Sender<Request>,
    registry: Arc<Registry>,
    /// The user that QEMU runs as, chosen on first use; `None` for this process's own user.
    user: Arc<OnceCell<Option<OwnUser>>>,
}

/// What this process gives to a QEMU that it starts.
#[derive(Debug, Default)]
pub(crate) struct Handed {
    /// Descriptors that it keeps, under the same numbers; this process keeps none of them.
    pub(crate) fds: Vec<OwnedFd>,
    /// Whether it has to open `/dev/kvm`.
    pub(crate) kvm: bool,
}

/// How a child is confined.
#[derive(Debug)]
struct Confined {
    /// The child's user, group and supplementary groups; `None` to inherit those of this process.
    user: Option<(Uid, Gid, Vec<Gid>)>,
    fds: Vec<OwnedFd>,
    reach: ChildAccess,
}

/// The only environment variables of this process that a confined child inherits. They say where programs and libraries
/// are and set language and time zone; none can hold a secret.
const CONFINED_ENV: [&str; 4] = ["PATH", "LD_LIBRARY_PATH", "LANG", "TZ"];

impl Supervisor {
    /// Makes a supervisor and starts its thread.
    ///
    /// # Errors
    /// [`Error::Spawn`] if the thread cannot be started.
    pub fn new() -> Result<Self, Error> {
        let registry = Arc::new(Registry::default());
        let requests = spawner::start(registry.clone()).map_err(|source| Error::Spawn {
            name: "spawner".to_owned(),
            program: "a thread".to_owned(),
            source,
        })?;
        Ok(Self { requests, registry, user: Arc::default() })
    }

    /// Starts a process. Must be called within a tokio runtime, which then waits for the process's end and drains its outputs.
    ///
    /// A call that is cancelled leaves no process.
    ///
    /// # Errors
    /// [`Error::ProgramNotFound`], [`Error::Io`] for a log file, [`Error::Spawn`], and [`Error::ShuttingDown`] once [`Supervisor::shutdown`] has begun.
    pub async fn spawn(&self, spec: CommandSpec) -> Result<Process, Error> {
        self.start(spec, None).await
    }

    /// Starts QEMU, confined: see [`super`]. If this process is root, QEMU runs as [`Supervisor::confined_user`].
    ///
    /// # Errors
    /// As [`Supervisor::spawn`]; [`Error::NotConfined`]; [`Error::TooOld`] if the kernel is too old.
    pub(crate) async fn spawn_confined(&self, spec: CommandSpec, handed: Handed) -> Result<Process, Error> {
        if !can_confine() {
            let what = "this Linux kernel is too old: close_range(2) does not support CLOSE_RANGE_CLOEXEC".to_owned();
            return Err(Error::TooOld { what, remedy: "upgrade to Linux 5.11 or later" });
        }
        let user = match self.confined_user().await? {
            Some(user) if handed.kvm => Some((user.uid(), user.gid(), user::kvm_groups()?)),
            Some(user) => Some((user.uid(), user.gid(), Vec::new())),
            None => None,
        };
        self.start(spec, Some(Confined { user, fds: handed.fds, reach: ChildAccess::Qemu { kvm: handed.kvm } })).await
    }

    /// Starts a switch, confined: see [`super`]. The switch may use the folder `sockets`, which belongs to `user`, or
    /// to this process's user if `user` is `None`.
    ///
    /// # Errors
    /// As [`Supervisor::spawn`], and [`Error::NotConfined`].
    pub(crate) async fn spawn_switch(
        &self,
        spec: CommandSpec,
        sockets: Utf8PathBuf,
        user: Option<&OwnUser>,
    ) -> Result<Process, Error> {
        let user = user.map(|user| (user.uid(), user.gid(), Vec::new()));
        self.start(spec, Some(Confined { user, fds: Vec::new(), reach: ChildAccess::Switch { sockets } })).await
    }

    /// Starts the QEMU of a [`crate::UserNetwork`], confined, and hands it the socket of its frames.
    pub(crate) async fn spawn_gateway(
        &self,
        spec: CommandSpec,
        frames: OwnedFd,
        user: Option<&OwnUser>,
    ) -> Result<Process, Error> {
        let user = user.map(|user| (user.uid(), user.gid(), Vec::new()));
        self.start(spec, Some(Confined { user, fds: vec![frames], reach: ChildAccess::Gateway })).await
    }

    /// The user that every QEMU of this supervisor runs as; `None` for this process's own user.
    pub(crate) async fn confined_user(&self) -> Result<Option<&OwnUser>, Error> {
        // Reserving a user reads files and scans all processes, which can block.
        let take = || async {
            let taken = tokio::task::spawn_blocking(OwnUser::take).await;
            taken.map_err(|_| Error::ShuttingDown { name: "a confined process".to_owned() })?
        };
        self.user.get_or_try_init(take).await.map(Option::as_ref)
    }

    async fn start(&self, spec: CommandSpec, confined: Option<Confined>) -> Result<Process, Error> {
        self.registry.admit(&spec.name)?;
        // Find the program and open log files on a blocking thread: their disk may stall, and the caller must still be
        // able to cancel.
        let (wanted, sinks) = (spec.program.clone(), (spec.stdout.clone(), spec.stderr.clone()));
        let open = move || {
            let program = find_program(&wanted).ok_or(Error::ProgramNotFound { program: wanted })?;
            let confinement = confined.map(|Confined { user, fds, reach }| {
                let rules = reach.rules(&program, &fds)?;
                Ok::<_, Error>(Confinement { user, fds, rules })
            });
            Ok::<_, Error>((program, OpenSink::open(&sinks.0)?, OpenSink::open(&sinks.1)?, confinement.transpose()?))
        };
        let opened = tokio::task::spawn_blocking(open);
        let (program, stdout, stderr, confinement) =
            opened.await.map_err(|_| Error::ShuttingDown { name: spec.name.clone() })??;
        let (stdout, drain_out) = stdout.into_stdio();
        let (stderr, drain_err) = stderr.into_stdio();
        let mut command = Command::new(program);
        if confinement.is_some() {
            command.env_clear().envs(CONFINED_ENV.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
            // In this process's working directory the child would keep that folder in use, and might not even be allowed to enter it.
            command.current_dir("/");
        }
        command.args(&spec.args).envs(spec.env).stdout(stdout).stderr(stderr).stdin(match spec.stdin {
            Stdin::Null => Stdio::null(),
            Stdin::HeldOpen => Stdio::piped(),
        });
        if let Some(cwd) = &spec.cwd {
            command.current_dir(cwd);
        }
        let (reply, answer) = oneshot::channel();
        let gone = || Error::ShuttingDown { name: spec.name.clone() };
        let request = Request {
            name: spec.name.clone(),
            program: spec.program,
            command,
            confinement,
            drains: [drain_out, drain_err],
            runtime: Handle::current(),
            reply,
        };
        self.requests.send(request).await.map_err(|_| gone())?;
        let shared = Answer { answer: Some(answer) }.wait().await.ok_or_else(gone)??;
        Ok(Process { shared, _supervisor: self.clone() })
    }

    /// The processes that run: process id and name.
    #[must_use]
    pub fn running(&self) -> Vec<(u32, String)> {
        self.registry.all().iter().map(|child| (child.pid, child.name.clone())).collect()
    }

    /// Terminates all processes concurrently: each group gets SIGTERM, and after `grace` SIGKILL. No process is started
    /// from then on. Returns the processes that survived.
    pub async fn shutdown(&self, grace: Duration) -> Vec<Survivor> {
        self.registry.close();
        for _ in 0..SHUTDOWN_ROUNDS {
            let mut ends = JoinSet::new();
            for child in self.registry.all() {
                ends.spawn(async move { child.terminate(grace).await });
            }
            if ends.is_empty() {
                return Vec::new();
            }
            let survivors: Vec<Survivor> = ends.join_all().await.into_iter().filter_map(Result::err).collect();
            if !survivors.is_empty() {
                return survivors;
            }
        }
        self.running().into_iter().map(|(pid, name)| Survivor { pid, name }).collect()
    }

    /// Sends SIGKILL to the group of every process, without waiting for them to exit. No process is started from then
    /// on.
    pub fn kill_all_now(&self) {
        self.registry.close();
        for child in self.registry.all() {
            child.signal(Signal::SIGKILL);
        }
    }
}

/// The spawner's answer to a caller. If the caller is cancelled at the very moment that the child has been started, no
/// one owns the child, and dropping this kills it.
struct Answer {
    answer: Option<oneshot::Receiver<Result<Arc<Shared>, Error>>>,
}

impl Answer {
    async fn wait(mut self) -> Option<Result<Arc<Shared>, Error>> {
        let received = match self.answer.as_mut() {
            Some(answer) => answer.await.ok(),
            None => None,
        };
        self.answer = None;
        received
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if let Some(answer) = &mut self.answer {
            answer.close();
            if let Ok(Ok(child)) = answer.try_recv() {
                child.signal(Signal::SIGKILL);
            }
        }
    }
}
