//! One SSH connection to the gateway: checks its key, and turns its requests into streams to the agent.

use std::collections::HashMap;
use std::sync::Arc;

use agent::protocol::{Kind, Request, Terminal};
use russh::keys::PublicKey;
use russh::server::{Auth, ChannelOpenHandle, Handle, Handler, Msg, PublicKeyOffer, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelMsg, ChannelOpenFailure, Pty};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::channel::relay;
use super::link::{Link, Receiver};
use crate::answers::output::quoted;

/// The only user, as whom the agent runs.
const USER: &str = "root";
const SFTP: &str = "sftp";

pub(super) struct Connection {
    link: Arc<Link>,
    authorized: PublicKey,
    logged_in: CancellationToken,
    /// Ends the tasks of this connection.
    ended: CancellationToken,
    /// The ports that the client has opened in the guest.
    listeners: HashMap<(String, u32), DropGuard>,
}

fn spawn_until(ended: &CancellationToken, task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(ended.clone().run_until_cancelled_owned(task));
}

fn clamped(number: u32) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

impl Connection {
    /// `logged_in` is cancelled when the client has logged in.
    pub(super) fn new(
        link: Arc<Link>,
        authorized: PublicKey,
        logged_in: CancellationToken,
        ended: CancellationToken,
    ) -> Self {
        Self { link, authorized, logged_in, ended, listeners: HashMap::new() }
    }

    fn judge(&self, user: &str, key: &PublicKey) -> Auth {
        if user == USER && key.key_data() == self.authorized.key_data() { Auth::Accept } else { Auth::reject() }
    }

    /// Opens the channel if the agent can connect.
    fn connect(&self, request: Request, channel: Channel<Msg>, reply: ChannelOpenHandle, session: Handle) {
        let link = Arc::clone(&self.link);
        spawn_until(&self.ended, async move {
            let (sender, mut receiver) = link.open(&request).await;
            let answer = receiver.next().await;
            if answer.kind == Kind::Opened {
                reply.accept().await;
                relay(channel, (sender, receiver), &session).await;
            } else {
                let (code, reason) =
                    (ChannelOpenFailure::ConnectFailed.code(), quoted(&String::from_utf8_lossy(&answer.payload)));
                reply.reject(ChannelOpenFailure::Other { code, reason }).await;
            }
        });
    }
}

/// Reads a session's messages up to the one that says what to run; `None` if the client closes it first.
async fn request_of(channel: &mut Channel<Msg>) -> Option<Request> {
    let mut terminal = None;
    loop {
        match channel.wait().await? {
            ChannelMsg::RequestPty { term, col_width, row_height, .. } => {
                terminal = Some(Terminal { name: term, columns: clamped(col_width), rows: clamped(row_height) });
            }
            ChannelMsg::Exec { command, .. } => return Some(Request::Run { command, terminal }),
            ChannelMsg::RequestShell { .. } => return Some(Request::Run { command: Vec::new(), terminal }),
            ChannelMsg::RequestSubsystem { name, .. } if name == SFTP => return Some(Request::Sftp),
            _ => {}
        }
    }
}

/// Offers the client each connection that a listener in the guest accepts, until the listener ends.
async fn forward(
    mut listener: Receiver,
    (host, port): (String, u32),
    link: Arc<Link>,
    session: Handle,
    ended: CancellationToken,
) {
    loop {
        let frame = listener.next().await;
        let Some(number) = frame.number().filter(|_| frame.kind == Kind::Accepted) else { return };
        // If the client refuses, dropping the stream closes the connection.
        let stream = link.open(&Request::Take(number)).await;
        if let Ok(channel) = session.channel_open_forwarded_tcpip(&host, port, "127.0.0.1", 0).await {
            let session = session.clone();
            spawn_until(&ended, async move { relay(channel, stream, &session).await });
        }
    }
}

impl Handler for Connection {
    type Error = russh::Error;

    async fn auth_publickey_offered(&mut self, user: &str, offer: PublicKeyOffer<'_>) -> Result<Auth, Self::Error> {
        Ok(self.judge(user, offer.public_key))
    }

    async fn auth_publickey(&mut self, user: &str, key: VerifiedPublicKey<'_>) -> Result<Auth, Self::Error> {
        Ok(self.judge(user, key.public_key))
    }

    async fn auth_succeeded(&mut self, _: &mut Session) -> Result<(), Self::Error> {
        self.logged_in.cancel();
        Ok(())
    }

    async fn channel_open_session(
        &mut self,
        mut channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        let (link, session) = (Arc::clone(&self.link), session.handle());
        reply.accept().await;
        spawn_until(&self.ended, async move {
            if let Some(request) = request_of(&mut channel).await {
                relay(channel, link.open(&request).await, &session).await;
            }
        });
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        reply: ChannelOpenHandle,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        self.connect(Request::Tcp { host: host.to_owned(), port: clamped(port) }, channel, reply, session.handle());
        Ok(())
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        channel: Channel<Msg>,
        path: &str,
        reply: ChannelOpenHandle,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        self.connect(Request::Unix { path: path.to_owned() }, channel, reply, session.handle());
        Ok(())
    }

    async fn tcpip_forward(&mut self, host: &str, port: &mut u32, session: &mut Session) -> Result<bool, Self::Error> {
        let (_, mut listener) = self.link.open(&Request::Listen { host: host.to_owned(), port: clamped(*port) }).await;
        let answer = self.ended.run_until_cancelled(listener.next()).await;
        let Some(bound) = answer.filter(|answer| answer.kind == Kind::Opened).and_then(|answer| answer.number()) else {
            return Ok(false);
        };
        *port = bound;
        let (address, cancelled) = ((host.to_owned(), bound), self.ended.child_token());
        let link = Arc::clone(&self.link);
        spawn_until(&cancelled, forward(listener, address.clone(), link, session.handle(), self.ended.clone()));
        self.listeners.insert(address, cancelled.drop_guard());
        Ok(true)
    }

    async fn cancel_tcpip_forward(&mut self, host: &str, port: u32, _: &mut Session) -> Result<bool, Self::Error> {
        Ok(self.listeners.remove(&(host.to_owned(), port)).is_some())
    }

    // The channel's task gets these requests, too. Here they are only answered.

    async fn pty_request(
        &mut self,
        channel: ChannelId,
        _: &str,
        _: u32,
        _: u32,
        _: u32,
        _: u32,
        _: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn shell_request(&mut self, channel: ChannelId, session: &mut Session) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn exec_request(&mut self, channel: ChannelId, _: &[u8], session: &mut Session) -> Result<(), Self::Error> {
        session.channel_success(channel)
    }

    async fn subsystem_request(
        &mut self,
        channel: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        if name == SFTP { session.channel_success(channel) } else { session.channel_failure(channel) }
    }

    async fn x11_request(
        &mut self,
        channel: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        session: &mut Session,
    ) -> Result<(), Self::Error> {
        session.channel_failure(channel)
    }
}
