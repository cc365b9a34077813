//! How the program exits: k3s's last lines and exit statuses, and the signals that stop it.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::leader_election::Component;
use crate::logfmt::{self, Level};

/// Why the program exits, which determines its exit status.
#[derive(Debug)]
pub(crate) enum Exit {
    /// Asked to stop: status 0.
    Clean,
    /// `level=fatal`: status 1.
    Fatal(String),
    /// A Go panic: status 2.
    Panic(String),
    /// A component lost its leader election: status 1 for the scheduler, 2 for the others.
    ElectionLost(Component),
}

impl Exit {
    /// Prints what k3s prints last and returns the exit status.
    pub(crate) fn report(&self) -> u8 {
        match self {
            Self::Clean => 0,
            Self::Fatal(message) => {
                logfmt::logrus(Level::Fatal, message);
                1
            }
            Self::Panic(message) => {
                logfmt::raw_line(&panic_text(message));
                2
            }
            Self::ElectionLost(component) => {
                let place = match component {
                    Component::ControllerManager => "controllermanager.go:287",
                    Component::Scheduler => "server.go:214",
                    Component::CloudControllerManager => "controllermanager.go:234",
                };
                let last = logfmt::klog_line('F', place, "leaderelection lost");
                logfmt::raw_line(&last);
                logfmt::klog('E', "runtime.go:76", &format!("Observed a panic: {last}\n\n{}", election_stack()));
                if *component == Component::Scheduler {
                    // k3s catches a panic of the scheduler, but of no other component.
                    logfmt::logrus(Level::Fatal, &format!("scheduler panic: {last}\n"));
                    return 1;
                }
                logfmt::raw_line(&recovered_panic_text(&last));
                2
            }
        }
    }
}

/// A Go runtime's panic, at the place where k3s saves its bootstrap data.
fn panic_text(message: &str) -> String {
    format!(
        "panic: {message}\n\ngoroutine 203 [running]:\ngithub.com/rancher/k3s/pkg/cluster.(*Cluster).Start.func1(0xc000a41b60, 0xc0002b2ea0, 0x5d3f3e8, 0xc000a1e000)\n\
         \t/go/src/github.com/rancher/k3s/pkg/cluster/cluster.go:103 +0x1e5\ncreated by github.com/rancher/k3s/pkg/cluster.(*Cluster).Start\n\
         \t/go/src/github.com/rancher/k3s/pkg/cluster/cluster.go:98 +0x6bf"
    )
}

/// What k3s 1.22 prints after a fatal log line: its klog panics, and Kubernetes' handler catches the panic and raises
/// it again. 1.21 ended with status 255 and a dump of every goroutine.
fn recovered_panic_text(last: &str) -> String {
    format!("panic: {last}\n [recovered]\n\tpanic: {last}\n\n\n{}", election_stack())
}

fn election_stack() -> &'static str {
    "goroutine 5817 [running]:\nk8s.io/apimachinery/pkg/util/runtime.HandleCrash({0x0, 0x0, 0xc000318c40?})\n\
     \t/go/src/github.com/rancher/k3s/vendor/k8s.io/apimachinery/pkg/util/runtime/runtime.go:55 +0xd7\n\
     k8s.io/client-go/tools/leaderelection.(*LeaderElector).Run.func1()\n\
     \t/go/src/github.com/rancher/k3s/vendor/k8s.io/client-go/tools/leaderelection/leaderelection.go:203 +0x1f"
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

    /// Waits for a signal to stop. Cancel-safe.
    pub(crate) async fn wait(&mut self) {
        let name = tokio::select! {
            _ = self.term.recv() => "terminated",
            _ = self.int.recv() => "interrupt",
        };
        logfmt::info(format!("Received signal {name}, shutting down"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_election_reads_like_that_of_a_real_server() {
        let text = recovered_panic_text("F1121 02:44:00.872970     532 controllermanager.go:287] leaderelection lost");
        let lines: Vec<&str> = text.lines().take(6).collect();
        assert_eq!(
            lines,
            [
                "panic: F1121 02:44:00.872970     532 controllermanager.go:287] leaderelection lost",
                " [recovered]",
                "\tpanic: F1121 02:44:00.872970     532 controllermanager.go:287] leaderelection lost",
                "",
                "",
                "goroutine 5817 [running]:",
            ]
        );
    }

    #[test]
    fn a_panic_reads_like_gos() {
        let text = panic_text("bootstrap data already found and encrypted with different token");
        let mut lines = text.lines();
        assert_eq!(lines.next(), Some("panic: bootstrap data already found and encrypted with different token"));
        assert_eq!(lines.next(), Some(""));
        assert!(lines.next().unwrap().starts_with("goroutine "));
    }
}
