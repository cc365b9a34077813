//! Connections that the agent makes or accepts for the host.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};

use crate::protocol::{Frame, Kind};
use crate::server::{Stream, background, lock};

/// How many accepted connections wait for the host. Beyond that, the oldest is closed.
const WAITING_MAX: usize = 256;

/// Accepted connections by their number, and the last number.
#[derive(Default)]
pub(crate) struct Accepted(Mutex<(BTreeMap<u64, TcpStream>, u64)>);

impl Accepted {
    fn add(&self, socket: TcpStream) -> u64 {
        let (waiting, last) = &mut *lock(&self.0);
        if waiting.len() >= WAITING_MAX {
            waiting.pop_first();
        }
        *last += 1;
        waiting.insert(*last, socket);
        *last
    }

    pub(crate) fn take(&self, number: u64) -> io::Result<TcpStream> {
        lock(&self.0).0.remove(&number).ok_or(io::ErrorKind::NotFound.into())
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).0.clear();
    }
}

/// The addresses of a host. Names come from `/etc/hosts`: a static program cannot use the guest's name services.
fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![(address, port).into()]);
    }
    let table = std::fs::read_to_string("/etc/hosts").unwrap_or_default() + "\n127.0.0.1 localhost";
    let address_of = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        words.any(|name| name.eq_ignore_ascii_case(host)).then_some(SocketAddr::new(address, port))
    };
    let found: Vec<_> = table.lines().filter_map(address_of).collect();
    if found.is_empty() { Err(io::Error::other(format!("{host} is not in /etc/hosts"))) } else { Ok(found) }
}

pub(crate) fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(&addresses(host, port)?[..])
}

/// Passes data both ways, until the host closes the stream.
pub(crate) fn relay(stream: &Arc<Stream>, socket: OwnedFd, input: &Receiver<Frame>) -> io::Result<()> {
    // Reading, writing and shutting down are the same for all stream sockets.
    let socket = TcpStream::from(socket);
    let _ = socket.set_nodelay(true);
    let (own, reader) = (Arc::clone(stream), socket.try_clone()?);
    stream.send(Kind::Opened, b"");
    background(move || {
        own.send_all(Kind::Data, reader);
        own.send(Kind::Eof, b"");
    })?;
    stream.receive_all(input, &socket, |_| ());
    let _ = socket.shutdown(Shutdown::Write);
    input.iter().for_each(drop);
    let _ = socket.shutdown(Shutdown::Both);
    Ok(())
}

/// Listens until the host closes the stream. Like sshd by default, it takes "all addresses" to mean the loopback one.
pub(crate) fn listen(stream: &Arc<Stream>, host: &str, port: u16) -> io::Result<()> {
    let address = host.parse().ok().filter(IpAddr::is_loopback).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let listener = TcpListener::bind((address, port))?;
    // Shutting a listener down frees its port, and ends the wait below.
    let handle = TcpStream::from(OwnedFd::from(listener.try_clone()?));
    stream.on_close(move || drop(handle.shutdown(Shutdown::Both)));
    stream.send(Kind::Opened, listener.local_addr()?.port().to_string().as_bytes());
    for socket in listener.incoming() {
        let number = match socket {
            Ok(socket) => stream.agent.accepted.add(socket),
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(_) => break,
        };
        stream.send_in_window(Kind::Accepted, number.to_string().as_bytes());
    }
    stream.send(Kind::Close, b"");
    Ok(())
}
