//! A stand-in for k3s in guests that have no k3s binary. It does what real k3s does while a cluster
//! forms, on real etcd. Paths, ports, token, statuses and log lines follow the sources of
//! k3s 1.35, so code that watches a cluster form need not know which of the two it sees.
//!
//! Flow: `cli` → (`server` | `agent` | `kubectl`). `server`: bootstrap data and certificates on
//! disk → etcd child → datastore check → API on 6443 → `kubelet` and `leader_election` loops.
//!
//! Its own API and kubelet run no containers. If the guest has Kubernetes's programs, `upstream` starts those instead.

mod address_families;
mod agent;
mod api;
mod bootstrap;
mod certificate_rotate;
mod child;
mod cli;
mod cluster_reset;
mod config_file;
mod credentials;
mod ctr;
mod etcd;
mod exit;
mod failover;
mod flags;
mod host;
mod http_client;
mod join_tokens;
mod json_lines;
#[path = "../../../harness/k3s/src/flags/table.rs"]
mod k3s_flags;
mod kubectl;
mod kubelet;
mod kubelet_flags;
mod layout;
mod leader_election;
mod logfmt;
mod node_controller;
mod node_removal;
mod object_fields;
mod objects;
mod pki;
mod sd_notify;
mod server;
mod server_error;
mod server_trust;
mod snapshots;
mod timing;
mod tls;
mod token;
mod upstream;
mod version;
mod x509;
mod yaml;

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;

use crate::cli::{CliError, Command};
use crate::exit::{Exit, Stop};
use crate::version::version_line;

/// Prints on standard output. Errors are ignored, as the reader may be gone.
pub(crate) fn print(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

fn main() -> ExitCode {
    if let Err(error) = version::find() {
        return ExitCode::from(Exit::Fatal(error.to_string()).report());
    }
    let args: Vec<String> = std::env::args_os().skip(1).map(|a| a.to_string_lossy().into_owned()).collect();
    if let Some(error) = upstream::exec_tool(&args) {
        return ExitCode::from(Exit::Fatal(error.to_string()).report());
    }
    let command = match cli::parse(&args) {
        Ok(command) => command,
        Err(error @ CliError::Kubelet(_)) => {
            return ExitCode::from(Exit::request_shutdown(&error.to_string()).report());
        }
        Err(error) => {
            if matches!(error, CliError::Flag(_)) {
                print(&format!("Incorrect Usage: {error}\n\n{}", cli::help()));
            }
            return ExitCode::from(Exit::Error(error.to_string()).report());
        }
    };
    // One thread is enough: a guest's CPU is often emulated, and there is little parallel work. This thread also starts
    // etcd, whose parent-death signal is sent when this thread exits.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return ExitCode::from(Exit::Fatal(format!("starting the runtime: {error}")).report()),
    };
    let code = runtime.block_on(dispatch(command));
    // Tasks still waiting (connections, watches) end with the process.
    runtime.shutdown_background();
    ExitCode::from(code)
}

async fn dispatch(command: Command) -> u8 {
    let settings = match command {
        Command::Version => {
            // Like k3s, which prints its Go version on a second line.
            print(&format!("k3s version {}\ngo version none\n", version_line()));
            return 0;
        }
        Command::Help => {
            print(&cli::help());
            return 0;
        }
        Command::Kubectl(args) => {
            return match kubectl::run(&args).await {
                Ok(()) => 0,
                Err(error) => {
                    logfmt::raw_line(&error.to_string());
                    1
                }
            };
        }
        Command::Ctr(command, local) => {
            return match ctr::run(&command, &local.layout) {
                Ok(text) => {
                    print(&text);
                    0
                }
                Err(error) => {
                    logfmt::raw_line(&error.to_string());
                    1
                }
            };
        }
        Command::Snapshot(command, local) => return snapshots::run(&command, &local).await.report(),
        Command::Token(command, local) => return join_tokens::run(&command, &local).await.report(),
        Command::Rotate(services, local) => return certificate_rotate::run(&services, &local).report(),
        Command::Server(settings) => (settings, true),
        Command::Agent(settings) => (settings, false),
    };
    let mut stop = match Stop::new() {
        Ok(stop) => stop,
        Err(error) => return Exit::Fatal(format!("signals: {error}")).report(),
    };
    let exit = match settings {
        (settings, true) => server::run(Arc::from(settings), &mut stop).await,
        (settings, false) => agent::run(Arc::from(settings), &mut stop).await,
    };
    exit.report()
}
