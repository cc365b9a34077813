//! Passes the data of one SSH channel to a stream of the agent, and back.

use std::time::Duration;

use agent::protocol::Kind;
use russh::server::{Handle, Msg};
use russh::{Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Sig};
use tokio::sync::{Notify, mpsc};

use super::link::{Receiver, Sender};

/// The SSH library cannot make a client wait for one channel: it stops the whole connection, in both directions, until
/// that channel's message is taken. So messages are still taken while the guest lags, but slowly. The queue then holds
/// up to 256 MiB, which takes a guest that reads nothing more than two minutes.
const QUEUE_MAX: usize = 8192;
const LAGGING_FROM: usize = 64;
const LAGGING_PAUSE: Duration = Duration::from_millis(20);
/// The exit status for a command that could not be started, as in shells.
const NOT_STARTED: u32 = 127;

/// Runs until either side has closed the channel, or both have sent all their data.
pub(super) async fn relay(channel: Channel<Msg>, (sender, mut receiver): (Sender, Receiver), session: &Handle) {
    let ((reader, writer), input_ended) = (channel.split(), Notify::new());
    let output = async {
        if from_guest(&mut receiver, &writer, session).await == Ok(Ended::Output) {
            input_ended.notified().await;
        }
    };
    tokio::select! {
        () = to_guest(reader, &sender, &input_ended) => {}
        () = output => {}
    }
    // This fails if the connection is gone.
    let _ = writer.close().await;
}

/// Completes when the client has closed the channel, and the guest has got what came before.
async fn to_guest(mut reader: ChannelReadHalf, sender: &Sender, input_ended: &Notify) {
    let (queue, mut queued) = mpsc::channel(QUEUE_MAX);
    let take = async move {
        while let Some(message) = reader.wait().await {
            // The window of the other direction is the library's business.
            if matches!(message, ChannelMsg::WindowAdjusted { .. }) {
                continue;
            }
            if QUEUE_MAX - queue.capacity() > LAGGING_FROM {
                tokio::time::sleep(LAGGING_PAUSE).await;
            }
            let _ = queue.send(message).await;
        }
    };
    let pass = async {
        while let Some(message) = queued.recv().await {
            match message {
                ChannelMsg::Data { data } => sender.send_data(&data).await,
                ChannelMsg::WindowChange { col_width, row_height, .. } => {
                    sender.send(Kind::Resize, format!("{col_width} {row_height}").as_bytes()).await;
                }
                ChannelMsg::Eof => {
                    sender.send(Kind::Eof, b"").await;
                    input_ended.notify_one();
                }
                _ => {}
            }
        }
    };
    tokio::join!(take, pass);
}

#[derive(PartialEq, Eq)]
enum Ended {
    /// The other end of a socket sends no more, but may still read.
    Output,
    Stream,
}

/// # Errors
/// The connection is gone.
async fn from_guest(receiver: &mut Receiver, writer: &ChannelWriteHalf<Msg>, session: &Handle) -> Result<Ended, ()> {
    loop {
        let frame = receiver.next().await;
        match frame.kind {
            Kind::Data => writer.data_bytes(frame.payload).await.map_err(drop)?,
            Kind::Stderr => writer.extended_data_bytes(1, frame.payload).await.map_err(drop)?,
            Kind::Exited => writer.exit_status(frame.number().unwrap_or(u8::MAX).into()).await.map_err(drop)?,
            Kind::Killed => {
                let signal = signal(frame.number().unwrap_or(0));
                session.exit_signal_request(writer.id(), signal, false, String::new(), String::new()).await?;
            }
            Kind::Refused => {
                let text = [b"harness-agent: ", &frame.payload[..], b"\n"].concat();
                writer.extended_data_bytes(1, text).await.and(writer.exit_status(NOT_STARTED).await).map_err(drop)?;
                return Ok(Ended::Stream);
            }
            Kind::Eof => return writer.eof().await.map(|()| Ended::Output).map_err(drop),
            Kind::Close => return writer.eof().await.map(|()| Ended::Stream).map_err(drop),
            _ => {}
        }
    }
}

/// The signal of this number on Linux.
fn signal(number: u8) -> Sig {
    const NAMES: [&str; 15] = [
        "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE", "ALRM",
        "TERM",
    ];
    let name = usize::from(number).checked_sub(1).and_then(|index| NAMES.get(index));
    Sig::Custom(name.map_or_else(|| number.to_string(), |name| (*name).to_owned()))
}
