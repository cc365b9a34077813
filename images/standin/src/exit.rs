//! How the program exits: k3s's last lines and exit statuses, and the signals that stop it.
//! Source: k3s `cmd/server/main.go`, `pkg/signals`.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::leader_election::Component;
use crate::logfmt::{self, Level};

/// Why the program exits, which determines its exit status.
#[derive(Debug)]
pub(crate) enum Exit {
    /// Done, or asked to stop: status 0.
    Clean,
    /// The command has failed: `level=fatal msg="Error: …"`, status 1.
    Error(String),
    /// `level=fatal` with just this message: status 1.
    Fatal(String),
    /// A component lost its leader election: status 1.
    ElectionLost(Component),
}

impl Exit {
    /// Logs that a part of k3s wants it to stop. Even if that part has failed, k3s then stops as it does on a signal,
    /// with status 0.
    pub(crate) fn request_shutdown(reason: &str) -> Self {
        logfmt::error(format!("Shutdown request received: {}", logfmt::quote(reason)));
        Self::Clean
    }

    /// A server or an agent could not start. k3s first stops what it has started so far.
    pub(crate) fn failed_start(error: String) -> Self {
        logfmt::info("Shutdown request received");
        Self::Error(error)
    }

    /// Prints what k3s prints last and returns the exit status.
    pub(crate) fn report(&self) -> u8 {
        match self {
            Self::Clean => return 0,
            Self::Error(message) => logfmt::logrus(Level::Fatal, &format!("Error: {message}")),
            Self::Fatal(message) => logfmt::logrus(Level::Fatal, message),
            Self::ElectionLost(component) => match component {
                Component::ControllerManager => {
                    logfmt::klog('E', "controllermanager.go:368", "\"leaderelection lost\"")
                }
                Component::Scheduler => logfmt::klog('E', "server.go:309", "\"Leaderelection lost\""),
                Component::CloudControllerManager => {
                    logfmt::klog('E', "controllermanager.go:265", "\"leaderelection lost\"");
                }
                Component::K3s | Component::K3sEtcd => {
                    logfmt::logrus(Level::Fatal, &format!("leaderelection lost for {}", component.name()));
                }
            },
        }
        1
    }
}

/// SIGTERM and SIGINT.
pub(crate) struct Stop {
    term: Signal,
    int: Signal,
}

impl Stop {
    pub(crate) fn new() -> std::io::Result<Self> {
        Ok(Self { term: signal(SignalKind::terminate())?, int: signal(SignalKind::interrupt())? })
    }

    /// Waits for a signal to stop. Like k3s, it does not log the signal. Cancel-safe.
    pub(crate) async fn wait(&mut self) {
        tokio::select! {
            _ = self.term.recv() => {}
            _ = self.int.recv() => {}
        }
    }
}
