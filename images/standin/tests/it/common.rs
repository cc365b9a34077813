//! One node for a test: the stand-in on loopback addresses of the test's own /24, with its directories, log and
//! sd_notify socket. Dropping it kills the process and removes the directories.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::SendRequest;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};

pub(crate) const BIN: &str = env!("CARGO_BIN_EXE_k3s-standin");

/// Starting takes an etcd election (up to 5.5 s) on a busy machine.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(40);

/// A node; its process runs between `start` and `stop`.
pub(crate) struct Node {
    /// What is started: the stand-in, or a copy of it.
    pub(crate) program: PathBuf,
    /// Variables for `start`.
    pub(crate) env: Vec<(&'static str, &'static str)>,
    pub(crate) name: String,
    pub(crate) ip: String,
    loopback: String,
    dir: tempfile::TempDir,
    child: Option<Child>,
    notify: UnixDatagram,
    /// A locked file that keeps other test runs on this machine from using the same addresses.
    _address: fs::File,
}

impl Node {
    /// `net` is the third number of the test's addresses, `host` the node's.
    pub(crate) fn new(net: u8, host: u8) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let notify = UnixDatagram::bind(dir.path().join("notify")).unwrap();
        notify.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let address = std::env::temp_dir().join(format!("k3s-standin-127.77.{net}.{host}"));
        // This fails if the file exists, possibly owned by another user.
        let _ = fs::File::create_new(&address);
        let address = fs::File::open(address).unwrap();
        address.lock().unwrap();
        Self {
            program: BIN.into(),
            env: Vec::new(),
            name: format!("node-{host}"),
            ip: format!("127.77.{net}.{host}"),
            loopback: format!("127.77.{net}.{}", host + 100),
            dir,
            child: None,
            notify,
            _address: address,
        }
    }

    pub(crate) fn path(&self, rest: &str) -> PathBuf {
        self.dir.path().join(rest)
    }
    pub(crate) fn server(&self, rest: &str) -> PathBuf {
        self.path("data/server").join(rest)
    }
    pub(crate) fn url(&self) -> String {
        format!("https://{}:6443", self.ip)
    }
    pub(crate) fn token(&self) -> String {
        fs::read_to_string(self.server("token")).unwrap().trim().to_owned()
    }
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }
    /// The last lines of the log, for the message of a failed test. The first lines are the same in every start.
    pub(crate) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
    pub(crate) fn mode(&self, rest: &str) -> u32 {
        fs::metadata(self.path(rest)).unwrap().permissions().mode() & 0o777
    }

    /// Starts the stand-in with `args` after the sub-command.
    pub(crate) fn start(&mut self, command: &str, args: &[&str]) {
        assert!(self.child.is_none(), "runs already");
        let log = fs::OpenOptions::new().create(true).append(true).open(self.path("log")).unwrap();
        let mut c = Command::new(&self.program);
        c.arg(command).args(args).args(["--node-name", &self.name, "--node-ip", &self.ip, "--flannel-iface", "lo"]);
        if command == "server" {
            c.args(["--bind-address", &self.ip]);
        }
        c.args(["--standin-loopback", &self.loopback, "--standin-keep-host", "--data-dir"]).arg(self.path("data"));
        c.arg("--standin-etc-dir").arg(self.path("etc"));
        c.env_remove("K3S_TOKEN").env_remove("K3S_URL").env("NOTIFY_SOCKET", self.path("notify"));
        c.envs(self.env.iter().copied());
        c.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(c.spawn().unwrap());
    }

    /// Runs a command to completion on this node's files. Returns its exit status and all its output.
    pub(crate) fn run(&self, args: &[&str]) -> (i32, String) {
        let mut c = Command::new(&self.program);
        c.args(args);
        if args.len() > 1 {
            c.args(["--standin-loopback", &self.loopback, "--data-dir"]).arg(self.path("data"));
            c.arg("--standin-etc-dir").arg(self.path("etc"));
        }
        let out = c.stdin(Stdio::null()).output().unwrap();
        let output = [out.stdout, out.stderr].concat();
        (out.status.code().unwrap(), String::from_utf8_lossy(&output).into_owned())
    }

    /// Waits for systemd's READY=1.
    pub(crate) fn wait_ready(&mut self) {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut buffer = [0; 256];
        while Instant::now() < deadline {
            if let Ok(n) = self.notify.recv(&mut buffer)
                && &buffer[..n] == b"READY=1"
            {
                return;
            }
            if let Some(status) = self.child.as_mut().unwrap().try_wait().unwrap() {
                panic!("{} ended ({status}) before it was ready:\n{}", self.name, self.log_tail());
            }
        }
        panic!("{} was not ready in time:\n{}", self.name, self.log_tail());
    }

    pub(crate) fn etcd_pid(&self) -> u32 {
        let pid = self.child.as_ref().unwrap().id();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        children.split_whitespace().next().unwrap().parse().unwrap()
    }

    pub(crate) fn wait_exit(&mut self, timeout: Duration) -> ExitStatus {
        let mut child = self.child.take().unwrap();
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                return status;
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                let _ = child.wait();
                panic!("{} did not end in {timeout:?}:\n{}", self.name, self.log_tail());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    pub(crate) fn signal(&self, signal: nix::sys::signal::Signal) {
        let pid = i32::try_from(self.child.as_ref().unwrap().id()).unwrap();
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), signal).unwrap();
    }

    /// Stops the process with SIGTERM and returns its exit status.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.signal(nix::sys::signal::Signal::SIGTERM);
        self.wait_exit(START_TIMEOUT)
    }

    /// Sends one HTTPS request and returns the status and body, without checking either.
    pub(crate) async fn request(
        &self,
        path: &str,
        basic: Option<(&str, &str)>,
        certificate: Option<&str>,
    ) -> (u16, String) {
        let tls = |name: &str, ext: &str| self.server(&format!("tls/{name}.{ext}"));
        let identity = certificate.map(|name| identity(&tls(name, "crt"), &tls(name, "key")));
        text(open(&self.ip, 6443, &self.server("tls/server-ca.crt"), identity, path, basic).await).await
    }

    /// The members that etcd lists at its peer port.
    pub(crate) async fn members(&self) -> serde_json::Value {
        let [certificate, key] = ["crt", "key"].map(|ext| self.server(&format!("tls/etcd/peer-server-client.{ext}")));
        let ca = self.server("tls/etcd/peer-ca.crt");
        let (status, body) =
            text(open(&self.ip, 2380, &ca, Some(identity(&certificate, &key)), "/members", None).await).await;
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Compacts etcd's history before a revision.
    pub(crate) async fn compact(&self, revision: &str) {
        let [certificate, key] = ["crt", "key"].map(|ext| self.server(&format!("tls/etcd/client.{ext}")));
        let ca = self.server("tls/etcd/server-ca.crt");
        let mut sender = connect(&self.loopback, 2379, &ca, Some(identity(&certificate, &key))).await;
        let request = Request::post("/v3/kv/compaction").header("host", &self.loopback);
        let body = format!("{{\"revision\": \"{revision}\"}}");
        let response = sender.send_request(request.body(Full::from(body)).unwrap()).await.unwrap();
        assert_eq!(text(response).await.0, 200);
    }

    /// A plain request to etcd's metrics address.
    pub(crate) async fn etcd_health(&self) -> String {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let mut s = tokio::net::TcpStream::connect(format!("{}:2381", self.loopback)).await.unwrap();
        s.write_all(b"GET /health HTTP/1.0\r\nHost: x\r\n\r\n").await.unwrap();
        let mut text = String::new();
        s.read_to_string(&mut text).await.unwrap();
        text
    }

    /// The API, as the administrator.
    pub(crate) fn api(&self) -> Api {
        let tls = |name: &str| self.server(&format!("tls/{name}"));
        let [certificate, key] = ["client-admin.crt", "client-admin.key"].map(tls);
        Api { ip: self.ip.clone(), ca: tls("server-ca.crt"), certificate, key }
    }
}

/// A server's API, as the administrator.
#[derive(Clone)]
pub(crate) struct Api {
    ip: String,
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Api {
    /// The JSON answer to a GET request.
    pub(crate) async fn get(&self, path: &str) -> serde_json::Value {
        let (status, body) = text(self.open(path).await).await;
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// The status and the answer of any request; a body is JSON unless `content_type` says otherwise.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &serde_json::Value,
    ) -> (u16, serde_json::Value) {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let identity = Some(identity(&self.certificate, &self.key));
        let mut sender = connect(&self.ip, 6443, &self.ca, identity).await;
        let request = Request::builder().method(method).uri(path).header("host", &self.ip);
        let request = request.header("content-type", content_type).header("user-agent", "test/1");
        let response = sender.send_request(request.body(Full::from(body)).unwrap()).await.unwrap();
        let (status, body) = text(response).await;
        (status, serde_json::from_str(&body).unwrap_or_else(|e| panic!("{path}: {e}: {body}")))
    }

    pub(crate) async fn post(&self, path: &str, object: &serde_json::Value) -> (u16, serde_json::Value) {
        self.send("POST", path, "application/json", object).await
    }

    pub(crate) async fn delete(&self, path: &str) -> (u16, serde_json::Value) {
        self.send("DELETE", path, "application/json", &serde_json::Value::Null).await
    }

    /// Server-side apply; `query` follows the manager's name.
    pub(crate) async fn apply(&self, path: &str, query: &str, object: &serde_json::Value) -> (u16, serde_json::Value) {
        let path = format!("{path}?fieldManager=test{query}");
        self.send("PATCH", &path, "application/apply-patch+yaml", object).await
    }

    /// Watches one object until `done` returns true, and returns it; `None` is a missing object.
    pub(crate) async fn wait_for(
        &self,
        collection: &str,
        name: &str,
        mut done: impl FnMut(Option<&serde_json::Value>) -> bool,
    ) -> Option<serde_json::Value> {
        let selector = format!("fieldSelector=metadata.name%3D{name}");
        let list = self.get(&format!("{collection}?{selector}")).await;
        let current = list["items"].as_array().unwrap().first();
        if done(current) {
            return current.cloned();
        }
        let version = list["metadata"]["resourceVersion"].as_str().unwrap();
        let mut events =
            self.watch(&format!("{collection}?watch=1&timeoutSeconds=120&{selector}&resourceVersion={version}")).await;
        while let Some(event) = events.next().await {
            let object = (event["type"] != "DELETED").then_some(&event["object"]);
            if done(object) {
                return object.cloned();
            }
        }
        panic!("{collection}/{name}: the watch ended");
    }

    pub(crate) async fn watch(&self, path: &str) -> Events {
        let response = self.open(path).await;
        assert_eq!(response.status(), 200, "{path}");
        Events { body: response.into_body(), buffer: Vec::new() }
    }

    async fn open(&self, path: &str) -> Response<Incoming> {
        open(&self.ip, 6443, &self.ca, Some(identity(&self.certificate, &self.key)), path, None).await
    }
}

/// The events of a watch: one JSON object a line.
pub(crate) struct Events {
    body: Incoming,
    buffer: Vec<u8>,
}

impl Events {
    pub(crate) async fn next(&mut self) -> Option<serde_json::Value> {
        loop {
            if let Some(end) = self.buffer.iter().position(|&b| b == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Some(serde_json::from_slice(&line).unwrap());
            }
            let frame = self.body.frame().await?.unwrap();
            self.buffer.extend_from_slice(frame.data_ref()?);
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn identity(certificate: &Path, key: &Path) -> Identity {
    let chain = CertificateDer::pem_slice_iter(&fs::read(certificate).unwrap()).collect::<Result<Vec<_>, _>>().unwrap();
    (chain, PrivateKeyDer::from_pem_slice(&fs::read(key).unwrap()).unwrap())
}

async fn text(response: Response<Incoming>) -> (u16, String) {
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8_lossy(&body).into_owned())
}

async fn connect(ip: &str, port: u16, ca: &Path, identity: Option<Identity>) -> SendRequest<Full<Bytes>> {
    let mut roots = rustls::RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&fs::read(ca).unwrap()) {
        roots.add(certificate.unwrap()).unwrap();
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match identity {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
        None => builder.with_no_client_auth(),
    };
    let tcp = tokio::net::TcpStream::connect((ip, port)).await.unwrap();
    let name = ServerName::try_from(ip.to_owned()).unwrap();
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
    let (sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls)).await.unwrap();
    tokio::spawn(connection);
    sender
}

async fn open(
    ip: &str,
    port: u16,
    ca: &Path,
    identity: Option<Identity>,
    path: &str,
    basic: Option<(&str, &str)>,
) -> Response<Incoming> {
    let mut sender = connect(ip, port, ca, identity).await;
    let mut request = Request::builder().method(Method::GET).uri(path).header("host", ip);
    if let Some((user, password)) = basic {
        use base64::Engine as _;
        let text = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
        request = request.header("authorization", format!("Basic {text}"));
    }
    sender.send_request(request.body(Full::default()).unwrap()).await.unwrap()
}

/// Whether a process has exited, even if it is still a zombie.
pub(crate) fn gone(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat"))
        .map_or(true, |stat| stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with(['Z', 'X'])))
}

/// Waits until `done` returns true, and fails after `timeout`.
pub(crate) fn wait_until(what: &str, timeout: Duration, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !done() {
        assert!(Instant::now() < deadline, "{what}: not within {timeout:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
