//! A small internet for tests: a network namespace with a name server and a web server. It is the only neighbour of the
//! namespace in which the test, and all that it starts, runs from then on.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use nix::sched::{CloneFlags, unshare};

use crate::lab::{Bench, output_of};

/// The addresses of the two ends of the link, in a range for documentation.
const SERVER: &str = "198.51.100.1";
const THIS_MACHINE: &str = "198.51.100.2";
/// What the name server knows. The web server also has the two private addresses. Nothing has that of `down.example`.
const NAMES: [(&str, &str); 5] = [
    ("files.example", SERVER),
    ("mirror.example", "10.9.0.1"),
    ("intranet.example", "10.8.0.1"),
    ("this-machine.example", THIS_MACHINE),
    ("down.example", "203.0.113.1"),
];

fn shell(script: &str) {
    output_of(Command::new("sh").args(["-ec", &format!("PATH=$PATH:/usr/sbin:/sbin; {script}")]));
}

/// Moves this thread into the namespace. It has a web server, too, on port 8080 of all its addresses.
pub(crate) fn enter(bench: &Bench) {
    // This may need the real network.
    output_of(&mut bench.harness(&["image", "build", "--k3s", "standin", "--debian-defaults=false"]));
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
    bench.write("resolv.conf", &format!("nameserver {SERVER}\n"));
    shell(&format!("mount --make-rprivate /; mount --bind {}/resolv.conf /etc/resolv.conf", bench.path().display()));
    let (inside, (ready, is_ready)) = (nix::unistd::gettid(), mpsc::channel());
    thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        shell(&format!(
            "ip link add inside type veth peer name outside netns {inside}; ip link set inside up
             for address in {SERVER}/24 10.8.0.1 10.9.0.1; do ip addr add $address dev inside; done"
        ));
        let (names, files) = (UdpSocket::bind((SERVER, 53)).unwrap(), TcpListener::bind("0.0.0.0:80").unwrap());
        thread::spawn(move || serve_files(&files));
        ready.send(()).unwrap();
        serve_names(&names);
    });
    is_ready.recv().unwrap();
    shell(&format!(
        "ip link set lo up; ip addr add {THIS_MACHINE}/24 dev outside; ip link set outside up
         ip route add 10.8.0.0/15 via {SERVER}"
    ));
    let own = TcpListener::bind("0.0.0.0:8080").unwrap();
    thread::spawn(move || serve_files(&own));
}

fn serve_names(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((_, client)) = socket.recv_from(&mut query) {
        let (mut labels, mut at) = (Vec::new(), 12);
        while query[at] != 0 {
            labels.push(String::from_utf8_lossy(&query[at + 1..=at + usize::from(query[at])]).into_owned());
            at += usize::from(query[at]) + 1;
        }
        let known = NAMES.iter().find(|(name, _)| *name == labels.join("."));
        let address = known.filter(|_| query[at + 2] == 1).map(|(_, address)| address.parse::<Ipv4Addr>().unwrap());
        let head = [0x81, if known.is_some() { 0x80 } else { 0x83 }, 0, 1, 0, address.is_some().into(), 0, 0, 0, 0];
        let record = address.map(|address| [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4][..], &address.octets()].concat());
        socket
            .send_to(&[&query[..2], &head, &query[12..at + 5], &record.unwrap_or_default()].concat(), client)
            .unwrap();
    }
}

/// `/large` is 32 MiB of zeros, and any other path a greeting.
fn serve_files(listener: &TcpListener) {
    let answer = |mut stream: TcpStream| {
        let head: Vec<_> =
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let is_large = head.first().is_some_and(|line| line.contains("/large"));
        let body = if is_large { vec![0; 32 << 20] } else { b"from outside\n".to_vec() };
        let _ = write!(stream, "HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
        let _ = stream.write_all(&body);
    };
    for stream in listener.incoming().map_while(Result::ok) {
        thread::spawn(move || answer(stream));
    }
}
