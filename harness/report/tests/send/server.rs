//! The replies of services, and a server that sends a sequence of them.

use std::path::Path;

use report::notify::Target;
use test_server::tls::Authority;
use test_server::{Request, Server, Setup};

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

/// A server, and the number of its replies.
pub(crate) struct Served(Server, usize);

impl Served {
    /// Waits until every reply has been requested, and returns all requests.
    pub(crate) fn requests(&self) -> Vec<String> {
        let text = |Request { head, body, .. }| head + str::from_utf8(&body).unwrap();
        self.0.requests(self.1).into_iter().map(text).collect()
    }
}

/// Serves one connection per reply.
pub(crate) fn server(replies: &[Reply]) -> (Target, Served) {
    let (base, served) = site(replies);
    (Target::parse(&format!("{base}/services/SECRET")).unwrap(), served)
}

/// Like `server`, but returns the base URL.
pub(crate) fn site(replies: &[Reply]) -> (String, Served) {
    site_with(replies, Setup::default())
}

/// Sets up mutual TLS. Writes the files that a client needs to `folder`: `ca.pem`, `client.pem` and `client.key`.
pub(crate) fn private_tls(folder: &Path) -> Setup {
    Authority::new(&folder.join("ca.pem")).mutual_server(folder)
}

pub(crate) fn site_with(replies: &[Reply], setup: Setup) -> (String, Served) {
    let scripted = replies.iter().map(|reply| match *reply {
        Reply::Raw(text) => test_server::Reply::raw(text),
        Reply::Json(text) => test_server::Reply::new("200 OK", &[], text.as_bytes()),
        Reply::Slowly(text) => test_server::Reply::raw(text).slowly(),
        Reply::Never => test_server::Reply::default().hang(),
        Reply::HangsUp => test_server::Reply::default(),
    });
    let server = Server::replying(setup, scripted.collect());
    (server.url.clone(), Served(server, replies.len()))
}
