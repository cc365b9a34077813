//! Runs a command whose input and outputs are the caller's streams, byte for byte and without a limit.
//!
//! Unlike all other channel readers, this one waits for the consumer of its output, and blocks all channels of the
//! connection meanwhile. So it needs a dedicated connection.

use std::future::Future;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::error::GuestError;
use super::guest::Guest;
use super::line_stream::{StdStream, StreamEnd};
use super::session::Next;

/// Bytes of input sent in one packet. Each packet wakes the guest's processes, which takes long on an emulated CPU.
const INPUT_CHUNK_BYTES: usize = 32 * 1024;

impl Guest {
    /// Runs a command line with its streams joined to the caller's, until it ends or `stop` does.
    ///
    /// `None` means that `stop` completed first. The command is then killed, as it is if a stream fails;
    /// [`Guest::until_killed`] waits for that. Without `stdin` the command's input is empty.
    ///
    /// # Errors
    /// [`GuestError::Local`] if one of the caller's streams fails, such as a closed pipe (the command is killed);
    /// [`GuestError::ConnectionLost`]; or any error from starting a command.
    pub async fn pipe<I, O, E>(
        &self,
        command: &str,
        stdin: Option<I>,
        stdout: &mut O,
        stderr: &mut E,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<StreamEnd>, GuestError>
    where
        I: AsyncRead + Unpin,
        O: AsyncWrite + Unpin,
        E: AsyncWrite + Unpin,
    {
        tokio::select! {
            ended = self.join_streams(command, stdin, stdout, stderr) => ended.map(Some),
            () = stop => Ok(None),
        }
    }

    /// Waits until a command killed by [`Guest::pipe`] is gone; `ended` is the result of that call. This waits for all
    /// commands on the connection, so use it only with a dedicated connection.
    pub async fn until_killed(&self, ended: &Result<Option<StreamEnd>, GuestError>) {
        if matches!(ended, Ok(None) | Err(GuestError::Local { .. })) {
            self.idle().await;
        }
    }

    async fn join_streams<I, O, E>(
        &self,
        command: &str,
        stdin: Option<I>,
        stdout: &mut O,
        stderr: &mut E,
    ) -> Result<StreamEnd, GuestError>
    where
        I: AsyncRead + Unpin,
        O: AsyncWrite + Unpin,
        E: AsyncWrite + Unpin,
    {
        let local = |what: &'static str| {
            move |source| GuestError::Local { node: self.node().to_owned(), what: what.to_owned(), source }
        };
        let mut session = self.start_within_limit(command).await?;
        let writer = Arc::clone(&session.writer);
        let feed = async move {
            if let Some(mut stdin) = stdin {
                let mut chunk = vec![0; INPUT_CHUNK_BYTES];
                loop {
                    let n = stdin.read(&mut chunk).await.map_err(local("failed to read the input"))?;
                    // An error only ends the input. The loop below detects why the command stopped reading, or that it
                    // has exited.
                    if n == 0 || writer.data_bytes(chunk[..n].to_vec()).await.is_err() {
                        break;
                    }
                }
            }
            let _ = writer.eof().await;
            Ok::<(), GuestError>(())
        };
        tokio::pin!(feed);
        let mut fed = false;
        loop {
            let next = tokio::select! {
                next = session.next() => next,
                sent = &mut feed, if !fed => {
                    sent?;
                    fed = true;
                    continue;
                }
            };
            match next {
                Next::Output(StdStream::Stdout, data) => {
                    write(stdout, &data).await.map_err(local("failed to write the output"))?;
                }
                Next::Output(StdStream::Stderr, data) => {
                    write(stderr, &data).await.map_err(local("failed to write the error output"))?;
                }
                Next::End(StreamEnd::Lost { reason }) => {
                    return Err(GuestError::connection_lost(self.node(), command, reason));
                }
                Next::End(exited) => return Ok(exited),
            }
        }
    }
}

/// Writes and flushes, so that output is seen as soon as the command prints it.
async fn write<W: AsyncWrite + Unpin>(to: &mut W, bytes: &[u8]) -> std::io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}
