//! TLS servers on loopback, for tests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

pub(super) use crate::answers::testing::Pki;

use super::api::{ClusterApi, Dial, Stream};
use crate::answers::kubeconfig::AdminIdentity;

/// A connection of a client, as a test server sees it.
pub(super) type TlsStream = tokio_rustls::server::TlsStream<TcpStream>;

/// Creates TLS servers with the certificates of a CA.
pub(super) trait Serves {
    /// Accepts only clients with a certificate from this CA.
    fn acceptor(&self) -> TlsAcceptor;
}

impl Serves for Pki {
    fn acceptor(&self) -> TlsAcceptor {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.ca_pem.as_bytes()).unwrap()).unwrap();
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(self.leaf_pem.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(self.key_pem.as_bytes()).unwrap(),
            )
            .unwrap();
        TlsAcceptor::from(Arc::new(config))
    }
}

/// Reads a request, and returns its path and query.
pub(super) async fn request_path(stream: &mut TlsStream) -> Option<String> {
    use tokio::io::AsyncReadExt;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() > 16_384 {
            return None;
        }
        head.push(stream.read_u8().await.ok()?);
    }
    let text = String::from_utf8(head).ok()?;
    text.split_whitespace().nth(1).map(str::to_owned)
}

pub(super) const OK: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n";
pub(super) const EMPTY_LIST: &str = r#"{"metadata":{"resourceVersion":"1"},"items":[]}"#;

/// Serves each connection's first request with `answer`; counts the connections.
pub(super) async fn server<F, A>(pki: &Pki, answer: F) -> (SocketAddr, Arc<AtomicUsize>)
where
    F: Fn(String, TlsStream) -> A + Send + Sync + 'static,
    A: Future<Output = std::io::Result<()>> + Send,
{
    let acceptor = pki.acceptor();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let connections = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&connections);
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            counted.fetch_add(1, Ordering::SeqCst);
            let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
            let Some(path) = request_path(&mut stream).await else { continue };
            // An error is ignored: the client may close the connection early.
            let _ = answer(path, stream).await;
        }
    });
    (addr, connections)
}

pub(super) fn client(pki: &Pki, addr: SocketAddr) -> ClusterApi {
    ClusterApi::over("server-1", &AdminIdentity::parse(&pki.kubeconfig()).unwrap(), to(addr), Arc::default()).unwrap()
}

/// Opens connections to a local server.
pub(super) fn to(addr: SocketAddr) -> Dial {
    Box::new(move || {
        Box::pin(async move {
            let stream = TcpStream::connect(addr).await;
            stream.map(|stream| Box::new(stream) as Box<dyn Stream>).map_err(|error| error.to_string())
        })
    })
}

/// Returns a port of 127.0.0.1 that nothing listens on. Its socket stays open, so that no other program can take it.
pub(super) fn closed_port() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    std::mem::forget(socket);
    address
}
