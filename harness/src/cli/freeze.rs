//! `harness freeze`: writes a kept lab to disk and stops it, or first forms a scenario's cluster to freeze.
//!
//! Only the process that owns the lab's VMs can freeze them. It listens on a socket in the lab's socket folder, and
//! each connection is a freeze request. A request is one line with the lab's new name, which may be empty. The answer
//! is one line, too.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::pin::pin;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use lab::inventory::{LivingLab, living, pick_lab};
use record::error::CommandError;
use record::exit::Blame;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

use crate::cli::common::in_lab::lookup;
use crate::cli::common::run_options::{HostWait, Subject};
use crate::cli::{Global, print, run};
use crate::reporter::Format;

/// The socket's name among those of a lab.
const SOCKET: &str = "freeze";
/// The longest answer.
const ANSWER_MAX_BYTES: u64 = 16 * 1024;
/// How long the owner may take to end a lab that it has frozen.
const GONE_WITHIN: Duration = Duration::from_secs(30);
/// How long the owner waits for a request to be complete, and for an answer to be read.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// The longest request: a name.
const REQUEST_MAX_BYTES: u64 = 100;

/// `harness freeze`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
    harness freeze bonding-vlans --as formed
    harness thaw formed

    harness run ./mine.yaml --keep
    harness freeze
    harness thaw

The lab's machines are written to the disk as they are, and the lab ends. `harness thaw` resumes it, as often as
you like. What was frozen under the same name before is replaced. A thawed lab keeps the name that it was thawed by.

A scenario's cluster is formed first, without the steps that come after that. Where it does not form, nothing is
frozen. All options but --as are for that.")]
pub(super) struct Args {
    /// The lab, if several are running (`harness ps` lists them); with --as also a scenario's name, or the path of its
    /// file
    #[arg(value_name = "LAB|SCENARIO")]
    lab: Option<String>,
    /// The name to use with `harness thaw` [default: the one that it was thawed by, else the id of its run]
    #[arg(long = "as", value_name = "NAME", value_parser = name)]
    name: Option<String>,
    #[command(flatten)]
    subject: Subject,
    #[command(flatten)]
    host_wait: HostWait,
    /// Output format of the run that forms the cluster
    #[arg(long, value_enum, default_value_t)]
    format: Format,
}

impl Args {
    /// Where releases are fetched from.
    pub(super) fn base_url(&self) -> Option<&str> {
        self.subject.base_url()
    }
}

/// A lab's name, for clap.
fn name(text: &str) -> Result<String, String> {
    if text == "last" {
        return Err("`harness thaw last` resumes the lab of the last run".to_owned());
    }
    super::name(text)
}

/// The owner's answer.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Answer {
    /// The lab is frozen. The text is the name that `harness thaw` takes.
    Frozen(String),
    /// The lab keeps running. The text is why it could not be frozen.
    NotFrozen(String),
}

pub(super) fn run(global: &Global, args: Args) -> Result<u8, CommandError> {
    let folders = global.folders()?;
    let Args { lab, name, subject, host_wait, format } = args;
    let living = living(&folders);
    if let (Some(scenario), Some(name)) = (&lab, &name)
        && !living.iter().any(|one| one.record.lab == *scenario)
    {
        let args = run::Args::freezing(scenario.clone(), subject, host_wait, format, name.clone());
        return run::once(global, args, None, || false).map(|report| report.exit_code);
    }
    let lab = pick_lab(living, lab.as_deref(), &folders.state).map_err(|error| match lab {
        Some(_) => lookup(&error).hint("with --as NAME, the cluster of a scenario is formed and frozen"),
        None => lookup(&error),
    })?;
    let id = &lab.record.lab;
    match ask(&lab, name.as_deref())? {
        Answer::NotFrozen(why) => {
            Err(CommandError::plain(Blame::Environment, format!("lab {id} is not frozen, and keeps running: {why}")))
        }
        Answer::Frozen(name) => {
            lab.wait_gone(GONE_WITHIN).map_err(|error| lookup(&error))?;
            print(&format!("lab {id} is frozen: `harness thaw {name}` resumes it\n"));
            Ok(0)
        }
    }
}

/// Asks the owner of a lab to freeze it, and waits for the answer.
fn ask(lab: &LivingLab, name: Option<&str>) -> Result<Answer, CommandError> {
    let id = &lab.record.lab;
    let Some(socket) = &lab.record.freeze_socket else {
        return Err(CommandError::plain(
            Blame::Configuration,
            format!("lab {id} is not kept yet: its run has not ended"),
        )
        .hint("`harness run --keep=frozen` freezes a lab when its run is over"));
    };
    let failed = |error: &io::Error| {
        CommandError::new(Blame::Environment, format!("asking the owner of lab {id} to freeze it"), error)
    };
    let mut owner = StdUnixStream::connect(socket).map_err(|error| failed(&error))?;
    // If the owner has exited, reading the answer detects that.
    let _ = writeln!(owner, "{}", name.unwrap_or_default());
    let mut answer = String::new();
    match owner.take(ANSWER_MAX_BYTES).read_to_string(&mut answer) {
        // The owner has ended without reading all of the request. It may have answered before.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
        read => drop(read.map_err(|error| failed(&error))?),
    }
    if answer.is_empty() {
        return Err(CommandError::plain(Blame::Environment, format!("lab {id} has ended before it was frozen")));
    }
    serde_json::from_str(&answer).map_err(|error| failed(&error.into()))
}

/// The owner's end of the socket.
pub(super) struct FreezeRequests {
    listener: UnixListener,
    socket: Utf8PathBuf,
}

impl FreezeRequests {
    /// Listens on a socket in the lab's folder of sockets.
    ///
    /// # Errors
    /// The system's error.
    pub(super) fn listen(sockets: &Utf8Path) -> io::Result<Self> {
        let socket = sockets.join(SOCKET);
        Ok(Self { listener: UnixListener::bind(&socket)?, socket })
    }

    /// The socket's path.
    pub(super) fn socket(&self) -> &Utf8Path {
        &self.socket
    }

    /// Serves requests by calling `freeze` with the requested name, if any. Returns the name for `harness thaw` once
    /// that succeeds, or `None` when the lab expires. A request in progress at that point is completed first. A failure
    /// is sent to the client, and the lab keeps running.
    pub(super) async fn carry_out(
        &mut self,
        freeze: impl AsyncFn(Option<&str>) -> Result<String, String>,
        expired: impl Future<Output = ()>,
    ) -> Option<String> {
        let mut expired = pin!(expired);
        loop {
            let mut asking = tokio::select! {
                biased;
                Ok((asking, _)) = self.listener.accept() => asking,
                () = &mut expired => return None,
            };
            let frozen = match wanted_name(&mut asking).await {
                Ok(name) => freeze(name.as_deref()).await,
                Err(why) => Err(why),
            };
            match frozen {
                Ok(name) => {
                    answer(asking, &Answer::Frozen(name.clone())).await;
                    return Some(name);
                }
                Err(why) => answer(asking, &Answer::NotFrozen(why)).await,
            }
        }
    }
}

/// Reads the name in a request.
async fn wanted_name(asking: &mut UnixStream) -> Result<Option<String>, String> {
    let mut line = String::new();
    let mut request = BufReader::new(asking.take(REQUEST_MAX_BYTES));
    match tokio::time::timeout(ANSWERED_WITHIN, request.read_line(&mut line)).await {
        Ok(Ok(_)) if line == "\n" => Ok(None),
        // Earlier versions only connect.
        _ if line.is_empty() => Ok(None),
        Ok(Ok(_)) => name(line.trim_end()).map(Some),
        _ => Err("the request was not complete".to_owned()),
    }
}

/// Answers a request. If the asking process has ended, nothing happens.
async fn answer(mut asking: UnixStream, answer: &Answer) {
    let Ok(line) = serde_json::to_string(answer) else { return };
    let _ = tokio::time::timeout(ANSWERED_WITHIN, asking.write_all(line.as_bytes())).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_lab_that_expires_while_it_is_frozen_is_frozen_first() {
        let dir = tempfile::tempdir().unwrap();
        let mut requests = FreezeRequests::listen(Utf8Path::from_path(dir.path()).unwrap()).unwrap();
        let mut asking = UnixStream::connect(requests.socket()).await.unwrap();
        asking.write_all(b"formed\n").await.unwrap();
        let time_is_over = Notify::new();
        let freeze = async |name: Option<&str>| {
            time_is_over.notify_one();
            // Let the task that waits for the lab's expiry run.
            tokio::task::yield_now().await;
            Ok(name.unwrap().to_owned())
        };
        assert_eq!(requests.carry_out(freeze, time_is_over.notified()).await.as_deref(), Some("formed"));
        let mut response = String::new();
        asking.read_to_string(&mut response).await.unwrap();
        assert_eq!(serde_json::from_str::<Answer>(&response).unwrap(), Answer::Frozen("formed".to_owned()));
        // If freezing fails, the lab expires afterwards.
        let mut asking = UnixStream::connect(requests.socket()).await.unwrap();
        asking.write_all(b"\n").await.unwrap();
        let freeze = async |name: Option<&str>| Err(format!("no room for {name:?}"));
        assert_eq!(requests.carry_out(freeze, std::future::ready(())).await, None);
        asking.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with(r#"{"not-frozen":"no room for None"}"#), "{response}");
    }
}
