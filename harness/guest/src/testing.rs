//! A real sshd on loopback, for tests of what talks to guests.
//!
//! Every connection gets its own sshd (`sshd -i`), so that there is no port to race for and single sessions can be
//! killed. A machine without sshd fails these tests: `ci/setup` installs it.

#![allow(missing_docs, clippy::unwrap_used, reason = "only tests see it")]

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Guest, GuestError, KeyPair, SshEventSink, SshTarget, generate_ed25519};

const SSHD: &str = "/usr/sbin/sshd";

/// How the test server treats a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ConnectionMode {
    /// Given to sshd.
    Open,
    /// Accepted and closed at once, like a guest without sshd behind QEMU's forwarded port.
    Refusing,
    /// Accepted and held open, like a guest without network behind QEMU's forwarded port.
    Silent,
}

pub struct Sshd {
    pub dir: tempfile::TempDir,
    pub addr: SocketAddr,
    pub host: KeyPair,
    pub identity: KeyPair,
    connection_mode: Arc<AtomicU8>,
    accepted: Arc<AtomicU64>,
    children: Arc<Mutex<Vec<Child>>>,
}

impl Sshd {
    pub fn start() -> Sshd {
        let host = generate_ed25519("test host").unwrap();
        Sshd::start_with(host, ConnectionMode::Open)
    }

    pub fn start_with(host: KeyPair, connection_mode: ConnectionMode) -> Sshd {
        assert!(std::path::Path::new(SSHD).exists(), "{SSHD} is missing: apt-get install openssh-server");
        // sshd insists on its privilege separation directory when it runs as root.
        let _ = std::fs::create_dir_all("/run/sshd");
        let identity = generate_ed25519("test identity").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("host"), &host.private_openssh).unwrap();
        let mut mode = std::fs::metadata(path("host")).unwrap().permissions();
        std::os::unix::fs::PermissionsExt::set_mode(&mut mode, 0o600);
        std::fs::set_permissions(path("host"), mode).unwrap();
        std::fs::write(path("authorized"), &identity.public_openssh).unwrap();
        // Use a separate home: the user's shell startup files would distort every timing here, and a command killed
        // while they run could leave a lock behind.
        let config = format!(
            "HostKey {d}/host\nAuthorizedKeysFile {d}/authorized\nPidFile none\nUsePAM no\nStrictModes no\n\
             PasswordAuthentication no\nKbdInteractiveAuthentication no\nPermitRootLogin prohibit-password\nLogLevel ERROR\n\
             SetEnv HOME={d}\n",
            d = dir.path().display()
        );
        std::fs::write(path("config"), config).unwrap();

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let connection_mode = Arc::new(AtomicU8::new(connection_mode as u8));
        let accepted = Arc::new(AtomicU64::new(0));
        let children = Arc::new(Mutex::new(Vec::new()));
        let sshd = Sshd {
            addr,
            host,
            identity,
            connection_mode: Arc::clone(&connection_mode),
            accepted: Arc::clone(&accepted),
            children: Arc::clone(&children),
            dir,
        };
        let config = sshd.dir.path().join("config");
        std::thread::spawn(move || {
            let mut held = Vec::new();
            for stream in listener.incoming() {
                let Ok(stream) = stream else { return };
                accepted.fetch_add(1, Ordering::SeqCst);
                match connection_mode.load(Ordering::SeqCst) {
                    n if n == ConnectionMode::Refusing as u8 => drop(stream),
                    n if n == ConnectionMode::Silent as u8 => held.push(stream),
                    _ => {
                        let input = OwnedFd::from(stream.try_clone().unwrap());
                        let child = Command::new(SSHD)
                            .args(["-i", "-e", "-f"])
                            .arg(&config)
                            .stdin(Stdio::from(input))
                            .stdout(Stdio::from(OwnedFd::from(stream)))
                            .stderr(Stdio::null())
                            .spawn()
                            .unwrap();
                        children.lock().unwrap().push(child);
                    }
                }
            }
        });
        sshd
    }

    pub fn set(&self, connection_mode: ConnectionMode) {
        self.connection_mode.store(connection_mode as u8, Ordering::SeqCst);
    }

    /// TCP connections so far.
    pub fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::SeqCst)
    }

    /// Kills every session's sshd.
    pub fn kill_sessions(&self) {
        for mut child in self.children.lock().unwrap().drain(..) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Kills processes that commands left running, identified by the home that sshd gave them.
    fn kill_commands(&self) {
        let home = format!("HOME={}", self.dir.path().display());
        for entry in std::fs::read_dir("/proc").unwrap().flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            let environ = std::fs::read(entry.path().join("environ")).unwrap_or_default();
            if environ.split(|byte| *byte == 0).any(|variable| variable == home.as_bytes()) {
                let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL);
            }
        }
    }

    /// Pids of the sessions' sshd processes.
    pub fn pids(&self) -> Vec<i32> {
        self.children.lock().unwrap().iter().map(|c| i32::try_from(c.id()).unwrap()).collect()
    }

    pub fn target(&self) -> SshTarget {
        #[expect(clippy::disallowed_methods, reason = "tests are not linked statically")]
        let user = nix::unistd::User::from_uid(nix::unistd::getuid()).unwrap().unwrap();
        SshTarget {
            node: "server-1".into(),
            addr: self.addr,
            user: user.name,
            host_key: self.host.public().unwrap(),
            identity: Arc::new(self.identity.private().unwrap()),
            slowdown: 1.0,
            events: SshEventSink::none(),
        }
    }

    pub async fn guest(&self) -> Guest {
        Guest::connect(self.target(), Duration::from_secs(20)).await.unwrap()
    }

    pub async fn connect(&self, target: SshTarget) -> Result<Guest, GuestError> {
        Guest::connect(target, Duration::from_secs(20)).await
    }
}

impl Drop for Sshd {
    fn drop(&mut self) {
        self.set(ConnectionMode::Refusing);
        self.kill_sessions();
        // Wakes the accepting thread, which holds the listener until its process ends otherwise.
        let _ = std::net::TcpStream::connect(self.addr);
        self.kill_commands();
    }
}
