//! Tests against an SSH server that opens a channel to its client, which sshd never does.

use std::sync::Arc;
use std::time::Duration;

use russh::server::{self, Auth, VerifiedPublicKey};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use crate::tests::LONG;
use crate::*;

/// Accepts any login, and then opens a channel to the client.
struct Opener {
    refused: mpsc::Sender<bool>,
}

impl server::Handler for Opener {
    type Error = russh::Error;

    async fn auth_publickey(&mut self, _: &str, _: VerifiedPublicKey<'_>) -> Result<Auth, Self::Error> {
        Ok(Auth::Accept)
    }

    async fn auth_succeeded(&mut self, session: &mut server::Session) -> Result<(), Self::Error> {
        let (handle, refused) = (session.handle(), self.refused.clone());
        tokio::spawn(async move {
            let opened = handle.channel_open_session().await;
            let _ = refused.send(opened.is_err()).await;
        });
        Ok(())
    }
}

#[tokio::test]
async fn a_guest_cannot_open_channels_to_the_harness() {
    let (host, identity) = ["host", "identity"].map(|name| generate_ed25519(name).unwrap()).into();
    let config = Arc::new(server::Config { keys: vec![host.private().unwrap()], ..server::Config::default() });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (refused, mut refusals) = mpsc::channel(1);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let opener = Opener { refused: refused.clone() };
            if let Ok(session) = server::run_stream(Arc::clone(&config), stream, opener).await {
                let _ = session.await;
            }
        }
    });
    let target = SshTarget {
        node: "server-1".into(),
        addr,
        user: "root".into(),
        host_key: host.public().unwrap(),
        identity: Arc::new(identity.private().unwrap()),
        slowdown: 1.0,
        events: SshEventSink::none(),
    };
    // Either result will do: the login succeeds, or the connection is lost before the client hears of that.
    let guest = Guest::connect(target, Duration::from_secs(2)).await;
    assert_eq!(tokio::time::timeout(LONG, refusals.recv()).await.unwrap(), Some(true), "a channel was taken");
    drop(guest);
}
