//! A switch port that this process itself is plugged into: it sends and receives Ethernet frames there, without a VM or a helper process.
//!
//! This speaks the switch's own protocol (version 3, as libvdeplug does; `vde_switch/datasock.c` of vde2 2.3.2). The
//! client sends a request on the stream socket `ctl`, with the path of its own datagram socket and the port that it
//! wants. The answer is the path of the switch's datagram socket for that port. From then on each datagram is one frame,
//! without a checksum. The port is free again once the stream is closed; if this process dies, the kernel closes it.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use nix::fcntl::AtFlags;
use nix::libc;
use nix::unistd::{Gid, Uid, fchownat};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixDatagram, UnixStream};
use tokio::time::timeout;

use super::Switch;
use super::switch::visitor_port;
use crate::SwitchSpec;
use crate::error::Error;

/// The longest frame, in bytes, that is received intact. Longer ones are truncated, but no guest's MTU allows them.
pub const FRAME_MAX_BYTES: usize = 9 * 1024;

/// How long the switch may take to answer a request for a port.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// `SWITCH_MAGIC`, in the host's byte order like all numbers here.
const MAGIC: u32 = 0xfeed_face;

/// The version of the request, and its type: `REQ_NEW_CONTROL`, with the port number above the lowest byte.
const VERSION: u32 = 3;
const REQ_NEW_CONTROL: u32 = 0;

/// `struct sockaddr_un`: the family, then a path that ends with a zero byte.
const SOCKADDR_UN_BYTES: usize = 2 + SUN_PATH_BYTES;
const SUN_PATH_BYTES: usize = crate::UNIX_PATH_MAX_BYTES + 1;
const AF_UNIX: u16 = 1;

/// Longest description: with it a request has at most 256 bytes, which the switch reads at once.
const DESCRIPTION_MAX_BYTES: usize = 100;

/// A port of a switch that this process holds. Dropping it unplugs it.
#[derive(Debug)]
pub struct Port {
    pub(crate) name: String,
    pub(crate) ctl: UnixStream,
    pub(crate) data: UnixDatagram,
    /// The last field, so that the socket's file is removed after the sockets are closed.
    pub(crate) socket: OwnSocket,
}

/// The datagram socket's file, removed with the port.
#[derive(Debug)]
pub(crate) struct OwnSocket(Utf8PathBuf);

/// A port that the switch has given to this process: `ctl` is the stream that keeps the port, `data` the socket that
/// its frames pass through.
#[derive(Debug)]
pub(crate) struct Plugged {
    pub(crate) ctl: UnixStream,
    pub(crate) data: UnixDatagram,
    pub(crate) socket: OwnSocket,
}

impl Drop for OwnSocket {
    fn drop(&mut self) {
        // The switch's folder may be gone already, and the socket with it.
        let _ = fs::remove_file(&self.0);
    }
}

impl Port {
    /// Plugs this process into `port` of `switch` and waits until the switch has accepted it. The switch shows `label`
    /// in its list of ports.
    ///
    /// # Errors
    /// [`Error::Io`] if the local socket cannot be created, for example because this process already holds the port;
    /// [`Error::SwitchProtocol`] if the switch lacks the port or refuses it; [`Error::SwitchExited`] if it has exited.
    pub async fn plug(switch: &Switch, port: u16, label: &str) -> Result<Self, Error> {
        let dir = &switch.spec().socket_dir;
        let what = |why| format!("port {port} is not available for {label}: {why}");
        // The switch does not answer a request for a port that it does not have.
        if !switch.spec().ports.iter().any(|spec| spec.port == port) {
            let what = what("no such port".to_owned());
            return Err(Error::SwitchProtocol { switch: switch.name().to_owned(), what });
        }
        let plugged = plug(dir, port, label).await?;
        let Plugged { ctl, data, socket } = switch.or_exit(plugged.map_err(what)).await?;
        Ok(Self { name: format!("{}:{port}", switch.name()), ctl, data, socket })
    }

    /// Plugs this process into the spare port of a running switch, which another process may have started. The port
    /// carries VLAN 0 untagged and all others tagged. Any number of visitors can share it.
    ///
    /// # Errors
    /// [`Error::Io`] if the local socket cannot be created; [`Error::SwitchProtocol`] if the switch does not give the port.
    pub async fn visit(switch: &SwitchSpec) -> Result<Self, Error> {
        static VISITS: AtomicU16 = AtomicU16::new(0);
        let spare = visitor_port(switch);
        let own_name = format!("v{:04x}", VISITS.fetch_add(1, Ordering::Relaxed));
        let refused = |why| Error::SwitchProtocol {
            switch: switch.name.clone(),
            what: format!("port {} is not available for {}: {why}", spare.port, spare.label),
        };
        let plugged = plug_as(&switch.socket_dir, spare.port, &own_name, &spare.label).await?;
        let Plugged { ctl, data, socket } = plugged.map_err(refused)?;
        Ok(Self { name: format!("{}:{}", switch.name, spare.port), ctl, data, socket })
    }

    /// Its name: `SWITCH:PORT`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits for the next frame that reaches the port, and returns its length. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::PortClosed`] once the switch is gone or has taken the port away.
    pub async fn receive(&self, frame: &mut [u8]) -> Result<usize, Error> {
        tokio::select! {
            biased;
            received = self.data.recv(frame) => received.map_err(|error| self.closed_by(&error.to_string())),
            () = self.closed() => Err(self.closed_by("the switch closed it")),
        }
    }

    /// Sends one frame.
    pub async fn send(&self, frame: &[u8]) -> Result<(), Error> {
        tokio::select! {
            biased;
            sent = self.data.send(frame) => sent.map(drop).map_err(|error| self.closed_by(&error.to_string())),
            () = self.closed() => Err(self.closed_by("the switch closed it")),
        }
    }

    /// Waits until the switch closes the port, which ends the stream. The switch sends nothing else on it.
    async fn closed(&self) {
        let mut rest = [0_u8; 64];
        loop {
            if self.ctl.readable().await.is_err() {
                return;
            }
            match self.ctl.try_read(&mut rest) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
        }
    }

    fn closed_by(&self, why: &str) -> Error {
        Error::PortClosed { port: self.name.clone(), why: why.to_owned() }
    }
}

/// Plugs this process into a port of the switch at `dir`. The inner error says why the switch gave no port, for example
/// because it is not running.
///
/// # Errors
/// [`Error::Io`] if the local socket cannot be created.
pub(crate) async fn plug(dir: &Utf8Path, port: u16, label: &str) -> Result<Result<Plugged, String>, Error> {
    plug_as(dir, port, &format!("{port:05}"), label).await
}

/// As [`plug`]. The five characters of `own_name` distinguish the socket from the others of this process.
async fn plug_as(dir: &Utf8Path, port: u16, own_name: &str, label: &str) -> Result<Result<Plugged, String>, Error> {
    // A switch with a dedicated user cannot follow this process's symbolic links, so it gets the real path.
    let dir = match dir.canonicalize_utf8() {
        Ok(dir) => dir,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let pid = std::process::id();
    // Named like libvdeplug's client sockets, so that the path fits the length limit.
    let path = dir.join(format!(".{pid}-{own_name}"));
    let failed = |source| Error::Io { action: "create the switch port socket", path: path.clone(), source };
    let data = UnixDatagram::bind(&path).map_err(failed)?;
    let socket = OwnSocket(path.clone());
    give_to_owner_of(&dir, &path).map_err(failed)?;
    let asked = timeout(ANSWER_TIMEOUT, ask(&dir, port, &socket.0, &format!("{label} pid={pid}"))).await;
    let answered = asked.unwrap_or_else(|_| Err(format!("timed out after {} ms", ANSWER_TIMEOUT.as_millis())));
    Ok(answered.and_then(|(ctl, theirs)| {
        data.connect(&theirs).map_err(|error| format!("could not connect to {theirs}: {error}"))?;
        Ok(Plugged { ctl, data, socket })
    }))
}

/// Gives this process's socket to the owner of its folder, the switch's user, so that the switch may send to it. If
/// that user has replaced the file in the meantime, the new file is left alone and this fails.
fn give_to_owner_of(dir: &Utf8Path, socket: &Utf8Path) -> io::Result<()> {
    let owner = fs::metadata(dir)?;
    let us = nix::unistd::geteuid().as_raw();
    if owner.uid() == us {
        return Ok(());
    }
    let file = fs::File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(socket)?;
    let made = file.metadata()?;
    if !made.file_type().is_socket() || made.uid() != us || made.nlink() != 1 {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the switch has replaced it"));
    }
    let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    fchownat(&file, "", Some(uid), Some(gid), AtFlags::AT_EMPTY_PATH).map_err(io::Error::from)
}

/// Asks for a port. Returns the stream that keeps it, and the path of the switch's socket for it.
async fn ask(
    dir: &Utf8Path,
    port: u16,
    socket: &Utf8Path,
    description: &str,
) -> Result<(UnixStream, Utf8PathBuf), String> {
    let failed = |error: io::Error| error.to_string();
    let mut ctl = UnixStream::connect(dir.join("ctl").as_std_path()).await.map_err(failed)?;
    ctl.write_all(&request(port, socket, description)).await.map_err(failed)?;
    let mut answer = [0_u8; SOCKADDR_UN_BYTES];
    ctl.read_exact(&mut answer).await.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => "the switch refused it".to_owned(),
        _ => error.to_string(),
    })?;
    let theirs = path_of(&answer).ok_or("the switch's response has no socket path")?;
    // The path is `DIR/PORT.NUMBER`, with at least three digits for the port. A port other than the one asked for would carry other VLANs.
    let given = theirs.file_name().and_then(|name| name.split('.').next()?.parse().ok());
    if given == Some(port) && theirs.parent() == Some(dir) {
        Ok((ctl, theirs))
    } else {
        Err(format!("the switch assigned a different port: {theirs}"))
    }
}

fn request(port: u16, socket: &Utf8Path, description: &str) -> Vec<u8> {
    let mut request = Vec::with_capacity(12 + SOCKADDR_UN_BYTES + DESCRIPTION_MAX_BYTES);
    for number in [MAGIC, VERSION, REQ_NEW_CONTROL | u32::from(port) << 8] {
        request.extend(number.to_ne_bytes());
    }
    request.extend(AF_UNIX.to_ne_bytes());
    let path = socket.as_str().as_bytes();
    let fits = path.len().min(SUN_PATH_BYTES - 1);
    request.extend(&path[..fits]);
    request.resize(request.len() + SUN_PATH_BYTES - fits, 0);
    let fits = description.floor_char_boundary(DESCRIPTION_MAX_BYTES);
    request.extend(description[..fits].bytes());
    request
}

fn path_of(address: &[u8; SOCKADDR_UN_BYTES]) -> Option<Utf8PathBuf> {
    let path = &address[2..];
    let end = path.iter().position(|&byte| byte == 0)?;
    let text = std::str::from_utf8(&path[..end]).ok()?;
    (!text.is_empty()).then(|| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_laid_out_as_the_switch_reads_it() {
        let request = request(0x0102, Utf8Path::new("/run/sw/.7-00258"), "dhcp pid=7");
        assert_eq!(request[..4], MAGIC.to_ne_bytes());
        assert_eq!(request[4..8], 3_u32.to_ne_bytes());
        assert_eq!(request[8..12], 0x0001_0200_u32.to_ne_bytes(), "the port above the request's type");
        let address: &[u8; SOCKADDR_UN_BYTES] = request[12..12 + SOCKADDR_UN_BYTES].try_into().unwrap();
        assert_eq!(path_of(address).unwrap(), "/run/sw/.7-00258");
        assert_eq!(&request[12 + SOCKADDR_UN_BYTES..], b"dhcp pid=7");
        let long = super::request(1, Utf8Path::new("/s"), &"é".repeat(200));
        assert!(long.len() <= 256, "{}", long.len());
    }

    #[test]
    fn an_answer_without_a_path_is_none() {
        let mut address = [0_u8; SOCKADDR_UN_BYTES];
        assert_eq!(path_of(&address), None);
        address[2..].fill(b'x');
        assert_eq!(path_of(&address), None, "a path without an end");
    }
}
