//! Requests to freeze a kept lab.
//!
//! Only the process that owns the lab's VMs can freeze them. It listens on a socket in the lab's socket folder, and
//! each connection is a freeze request. A request is one line with the lab's new name, which may be empty. The answer
//! is one line, too.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::pin::pin;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use lab::inventory::LivingLab;
use record::error::CommandError;
use record::exit::Blame;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};

/// The socket's name among those of a lab.
const SOCKET: &str = "freeze";
/// The longest answer.
const ANSWER_MAX_BYTES: u64 = 16 * 1024;
/// How long the owner waits for a request to be complete, and for an answer to be read.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// The longest request: a name.
const REQUEST_MAX_BYTES: u64 = 100;

/// Checks the name of a frozen lab.
pub fn lab_name(text: &str) -> Result<String, String> {
    match text {
        "last" => Err("`last` is reserved: `harness thaw last` resumes the lab of the last run".to_owned()),
        _ if model::scenario::is_name(text) => Ok(text.to_owned()),
        _ => Err(format!("expected {}", model::scenario::NAME)),
    }
}

/// The owner's answer.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// The lab is frozen. The text is the name that `harness thaw` takes.
    Frozen(String),
    /// The lab keeps running. The text is why it could not be frozen.
    NotFrozen(String),
}

/// Asks the owner of a lab to freeze it, and waits for the answer.
pub fn ask(lab: &LivingLab, name: Option<&str>) -> Result<Answer, CommandError> {
    let id = &lab.record.lab;
    let Some(socket) = &lab.record.freeze_socket else {
        return Err(CommandError::plain(
            Blame::Configuration,
            format!("cannot freeze lab {id}: its run is still in progress"),
        )
        .hint("use `harness run --keep=frozen` to freeze a lab at the end of its run"));
    };
    let failed = |error: &io::Error| {
        CommandError::new(Blame::Environment, format!("failed to send the freeze request to lab {id}"), error)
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
        return Err(CommandError::plain(Blame::Environment, format!("lab {id} ended before it was frozen")));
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
    pub(super) fn listen(sockets: &Utf8Path) -> io::Result<Self> {
        let socket = sockets.join(SOCKET);
        Ok(Self { listener: UnixListener::bind(&socket)?, socket })
    }

    pub(super) fn socket(&self) -> &Utf8Path {
        &self.socket
    }

    /// Serves requests by calling `freeze` with the requested name, if any. Returns the name for `harness thaw` once
    /// that succeeds, or `None` when the lab expires. A request in progress at that point is completed first. A failure
    /// is sent to the client, and the lab keeps running.
    pub(super) async fn serve(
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
        Ok(Ok(_)) if line.ends_with('\n') => lab_name(line.trim_end()).map(Some),
        _ => Err("incomplete request".to_owned()),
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
        assert_eq!(requests.serve(freeze, time_is_over.notified()).await.as_deref(), Some("formed"));
        let mut response = String::new();
        asking.read_to_string(&mut response).await.unwrap();
        assert_eq!(serde_json::from_str::<Answer>(&response).unwrap(), Answer::Frozen("formed".to_owned()));
        // A connection without a request freezes nothing.
        drop(UnixStream::connect(requests.socket()).await.unwrap());
        assert_eq!(requests.serve(async |_: Option<&str>| Ok(String::new()), std::future::ready(())).await, None);
        // If freezing fails, the lab expires afterwards.
        let mut asking = UnixStream::connect(requests.socket()).await.unwrap();
        asking.write_all(b"\n").await.unwrap();
        let freeze = async |name: Option<&str>| Err(format!("no room for {name:?}"));
        assert_eq!(requests.serve(freeze, std::future::ready(())).await, None);
        asking.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with(r#"{"not-frozen":"no room for None"}"#), "{response}");
    }
}
