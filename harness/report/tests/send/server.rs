//! A test server that sends a scripted sequence of replies.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use report::notify::Target;
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

/// What the server does after a request.
#[derive(Clone, Copy)]
pub(crate) enum Reply {
    /// Sends this text, and closes the connection.
    Raw(&'static str),
    /// Answers 200 with this JSON document.
    Json(&'static str),
    /// Like `Raw`, but sends one byte at a time.
    Slowly(&'static str),
    /// Sends nothing, and keeps the connection open.
    Never,
    /// Sends nothing, and closes the connection.
    HangsUp,
}

pub(crate) const OK: Reply = Reply::Raw("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
pub(crate) const SLOW: Reply = Reply::Slowly("HTTP/1.1 204 No Content\r\n\r\n");
pub(crate) const BAD: Reply = Reply::Raw("HTTP/1.1 400 Bad Request\r\nContent-Length: 14\r\n\r\ninvalid\nblocks");
pub(crate) const GONE: Reply = Reply::Raw("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n");
pub(crate) const BROKEN: Reply = Reply::Raw("HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n");
pub(crate) const BUSY: Reply =
    Reply::Raw("HTTP/1.1 429 Too Many Requests\r\nRetry-After: 1\r\nContent-Length: 0\r\n\r\n");
pub(crate) const BUSY_LONG: Reply =
    Reply::Raw("HTTP/1.1 429 Too Many Requests\r\nRetry-After: 9\r\nContent-Length: 0\r\n\r\n");
pub(crate) const MOVED: Reply =
    Reply::Raw("HTTP/1.1 307 Temporary Redirect\r\nLocation: http://127.0.0.1:9/\r\nContent-Length: 0\r\n\r\n");

/// Whether a request has arrived with its whole body.
fn is_complete(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    let Some((head, _)) = text.split_once("\r\n\r\n") else { return false };
    let length = head
        .to_lowercase()
        .split_once("content-length: ")
        .map_or(0, |(_, rest)| rest.lines().next().unwrap().parse::<usize>().unwrap());
    request.len() >= head.len() + 4 + length
}

/// Serves one connection per reply, and returns the requests. Once the replies are used up, connections are refused.
pub(crate) async fn server(replies: &[Reply]) -> (Target, JoinHandle<Vec<String>>) {
    let (base, served) = site(replies).await;
    (Target::parse(&format!("{base}/services/SECRET")).unwrap(), served)
}

/// Like `server`, but returns the base URL.
pub(crate) async fn site(replies: &[Reply]) -> (String, JoinHandle<Vec<String>>) {
    site_with(replies, None).await
}

/// Sets up mutual TLS for this machine with a throwaway certificate authority. Writes the files that a client needs to
/// `folder`: `ca.pem`, `client.pem` and `client.key`.
pub(crate) fn private_tls(folder: &Path) -> TlsAcceptor {
    let mut authority = CertificateParams::new(Vec::new()).unwrap();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
    let [(server, server_key), (client, client_key)] = ["127.0.0.1", "client"].map(|name| {
        let key = KeyPair::generate().unwrap();
        (CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &authority).unwrap(), key)
    });
    for (name, text) in
        [("ca.pem", authority.pem()), ("client.pem", client.pem()), ("client.key", client_key.serialize_pem())]
    {
        std::fs::write(folder.join(name), text).unwrap();
    }
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build().unwrap();
    let tls = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::Pkcs8(server_key.serialize_der().into());
    Arc::new(tls.with_client_cert_verifier(clients).with_single_cert(vec![server.der().clone()], key).unwrap()).into()
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// Like `site`, but over TLS if `tls` is given.
pub(crate) async fn site_with(replies: &[Reply], tls: Option<TlsAcceptor>) -> (String, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let base = format!("{scheme}://{}", listener.local_addr().unwrap());
    let replies = replies.to_vec();
    let serve = async move {
        let (mut requests, mut kept) = (Vec::new(), Vec::new());
        for reply in replies {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream: Box<dyn Stream> = match &tls {
                Some(tls) => Box::new(tls.accept(stream).await.unwrap()),
                None => Box::new(stream),
            };
            let mut request = Vec::new();
            while !is_complete(&request) {
                assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
            }
            requests.push(String::from_utf8(request).unwrap());
            match reply {
                Reply::Json(text) => {
                    let head =
                        format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", text.len());
                    // A client that ignores the response may have closed the connection.
                    let _ = stream.write_all((head + text).as_bytes()).await;
                }
                Reply::Raw(text) => stream.write_all(text.as_bytes()).await.unwrap(),
                Reply::Slowly(text) => {
                    for byte in text.bytes() {
                        stream.write_all(&[byte]).await.unwrap();
                        tokio::time::sleep(Duration::from_millis(2)).await;
                    }
                }
                Reply::Never => kept.push(stream),
                Reply::HangsUp => {}
            }
        }
        if !kept.is_empty() {
            // Keeps the connection open until the client closes it.
            let _ = kept[0].read(&mut [0]).await;
        }
        requests
    };
    (base, tokio::spawn(serve))
}
