//! An HTTP/1.1 server on the loopback address with scripted misbehaviour, for the tests of all crates. It has its own
//! threads, so tests with and without a runtime can use it.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

pub mod tls;

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::Duration;

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Debug, Clone)]
pub struct Request {
    /// The first line, such as `GET / HTTP/1.1`.
    pub line: String,
    /// The first line and the headers, up to and including the empty line.
    pub head: String,
    pub body: Vec<u8>,
}

impl Request {
    pub fn path(&self) -> &str {
        self.line.split(' ').nth(1).unwrap()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// The first byte that a range request asks for.
    pub fn range(&self) -> Option<usize> {
        self.header("range")
            .map(|range| range.strip_prefix("bytes=").unwrap().strip_suffix('-').unwrap().parse().unwrap())
    }
}

/// The bytes to send for a request, and what the connection does afterwards.
#[derive(Debug, Clone, Default)]
pub struct Reply {
    bytes: Vec<u8>,
    then: Then,
}

/// What follows the bytes of a reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Then {
    #[default]
    Close,
    Hang,
    Drip,
    /// The bytes themselves are sent one at a time.
    Slowly,
}

impl Reply {
    pub fn raw(text: impl Into<Vec<u8>>) -> Self {
        Self { bytes: text.into(), then: Then::Close }
    }

    pub fn new(status: &str, headers: &[(&str, &str)], body: &[u8]) -> Self {
        let mut text = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
        for (name, value) in headers {
            text += &format!("{name}: {value}\r\n");
        }
        Self::raw([(text + "\r\n").as_bytes(), body].concat())
    }

    pub fn ok(body: &[u8]) -> Self {
        Self::new("200 OK", &[("ETag", "\"one\"")], body)
    }

    /// The rest of `content` from `start`.
    pub fn rest(content: &[u8], start: usize, etag: &str) -> Self {
        let range = format!("bytes {start}-{}/{}", content.len() - 1, content.len());
        Self::new("206 Partial Content", &[("ETag", etag), ("Content-Range", &range)], &content[start..])
    }

    /// The same reply with only `keep` bytes of its body; `body_len` is the body's length.
    pub fn cut(mut self, body_len: usize, keep: usize) -> Self {
        self.bytes.truncate(self.bytes.len() - (body_len - keep));
        self
    }

    /// The same reply, after which the connection stays open and silent.
    pub fn hang(mut self) -> Self {
        self.then = Then::Hang;
        self
    }

    /// The same reply, followed by a single byte every now and then.
    pub fn drip(mut self) -> Self {
        self.then = Then::Drip;
        self
    }

    /// The same reply, sent one byte at a time.
    pub fn slowly(mut self) -> Self {
        self.then = Then::Slowly;
        self
    }

    fn send(&self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        let piece = if self.then == Then::Slowly { 1 } else { usize::MAX };
        for bytes in self.bytes.chunks(piece) {
            stream.write_all(bytes).and_then(|()| stream.flush())?;
            if self.then == Then::Slowly {
                thread::sleep(Duration::from_millis(2));
            }
        }
        match self.then {
            Then::Close | Then::Slowly => Ok(()),
            // Both go on until the client has closed the connection.
            Then::Hang => stream.read(&mut [0]).map(drop),
            Then::Drip => loop {
                stream.write_all(&[7]).and_then(|()| stream.flush())?;
                thread::sleep(Duration::from_millis(20));
            },
        }
    }
}

/// How a server treats connections before it reads a request.
#[derive(Default)]
pub struct Setup {
    pub tls: Option<Arc<rustls::ServerConfig>>,
    /// How many of the first connections are reset.
    pub resets: usize,
}

/// A server, which runs until the test's process ends.
pub struct Server {
    pub address: SocketAddr,
    /// Its URL, without a path.
    pub url: String,
    shared: Arc<Shared>,
}

/// Gets a request and its number among those for the same path, from 1.
type Answer = dyn Fn(&Request, usize) -> Reply + Send + Sync;

struct Shared {
    answer: Box<Answer>,
    requests: Mutex<Vec<Request>>,
    arrived: Condvar,
}

impl Server {
    /// Starts a server. `answer` gets a request and its number among those for the same path, from 1.
    pub fn start(answer: impl Fn(&Request, usize) -> Reply + Send + Sync + 'static) -> Self {
        Self::start_with(Setup::default(), answer)
    }

    pub fn start_with(setup: Setup, answer: impl Fn(&Request, usize) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("{}://{address}", if setup.tls.is_some() { "https" } else { "http" });
        let shared = Arc::new(Shared { answer: Box::new(answer), requests: Mutex::default(), arrived: Condvar::new() });
        let server = Self { address, url, shared: Arc::clone(&shared) };
        thread::spawn(move || {
            for (number, mut stream) in listener.incoming().flatten().enumerate() {
                let (shared, tls) = (Arc::clone(&shared), setup.tls.clone());
                // A client that has disconnected is not an error.
                thread::spawn(move || match number < setup.resets {
                    // If a connection is closed with unread data, the system resets it.
                    true => stream.read(&mut [0]).map(drop),
                    false => shared.accept(stream, tls),
                });
            }
        });
        server
    }

    /// A server that gives these replies in turn, and then closes connections without one.
    pub fn replying(setup: Setup, replies: Vec<Reply>) -> Self {
        let replies = Mutex::new(replies.into_iter());
        Self::start_with(setup, move |_, _| replies.lock().unwrap().next().unwrap_or_default())
    }

    /// The base URL of the releases that tests serve.
    pub fn base(&self) -> String {
        format!("{}/r", self.url)
    }

    /// The requests so far whose path ends with `end`.
    pub fn asked(&self, end: &str) -> Vec<Request> {
        self.requests(0).into_iter().filter(|request| request.path().ends_with(end)).collect()
    }

    /// Waits until at least `count` requests have arrived, and returns all.
    #[track_caller]
    pub fn requests(&self, count: usize) -> Vec<Request> {
        let (Shared { requests, arrived, .. }, limit) = (&*self.shared, Duration::from_secs(60));
        let (all, _) = arrived.wait_timeout_while(requests.lock().unwrap(), limit, |all| all.len() < count).unwrap();
        assert!(all.len() >= count, "expected {count} requests, found {all:?}");
        all.clone()
    }
}

impl Shared {
    fn accept(&self, mut stream: TcpStream, tls: Option<Arc<rustls::ServerConfig>>) -> io::Result<()> {
        let mut first = [0];
        stream.peek(&mut first)?;
        match tls {
            Some(tls) => {
                let mut stream = rustls::StreamOwned::new(rustls::ServerConnection::new(tls).unwrap(), stream);
                self.serve(&mut stream)?;
                stream.conn.send_close_notify();
                stream.flush()
            }
            // Go's HTTP server answers in this way.
            None if first == [TLS_HANDSHAKE] => {
                Reply::new("400 Bad Request", &[], b"").send(&mut stream)?;
                io::copy(&mut stream, &mut io::sink()).map(drop)
            }
            None => self.serve(&mut stream),
        }
    }

    fn serve(&self, stream: &mut (impl Read + Write)) -> io::Result<()> {
        let (mut reader, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let mut request = Request { line: head.lines().next().unwrap().to_owned(), head, body: Vec::new() };
        request.body = vec![0; request.header("content-length").map_or(0, |length| length.parse().unwrap())];
        reader.read_exact(&mut request.body)?;
        let number = {
            let mut all = self.requests.lock().unwrap();
            all.push(request.clone());
            all.iter().filter(|other| other.path() == request.path()).count()
        };
        self.arrived.notify_all();
        (self.answer)(&request, number).send(reader.into_inner())
    }
}

/// A local address at which nothing listens. Its socket stays open, so that no other program can take it.
pub fn closed_address() -> SocketAddr {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    std::mem::forget(socket);
    address
}
