//! Downloads of releases from a server that misbehaves in all the ways that servers are known to.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod cache;
mod faults;
mod registry;
mod ways;

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use images::download::{DownloadError, DownloadEvent, Options, ProxyVars};
use images::release::{Release, ReleaseFile};
use machine::Arch;
use sha2::{Digest as _, Sha256};
use support::retry::Policy;
use test_server::{Reply, Request, Server, Setup, closed_address};

const VERSION: &str = "v9.9.9+k3s1";

/// A cache folder, and the events that downloads have reported.
struct Bench {
    dir: tempfile::TempDir,
    events: Mutex<Vec<DownloadEvent>>,
}

impl Bench {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), events: Mutex::default() }
    }

    fn cache(&self) -> &Utf8Path {
        Utf8Path::from_path(self.dir.path()).unwrap()
    }

    /// The release's folder: the only existing one, or else one for the test to fill.
    fn folder(&self) -> Utf8PathBuf {
        let releases = self.cache().join("k3s");
        let found = releases.read_dir_utf8().ok().and_then(|mut entries| entries.next());
        found.map_or_else(|| releases.join(VERSION), |entry| entry.unwrap().into_path()).join("amd64")
    }

    async fn fetch(&self, base: &str) -> Result<ReleaseFile, DownloadError> {
        self.fetch_with(&options(base)).await
    }

    async fn fetch_with(&self, options: &Options) -> Result<ReleaseFile, DownloadError> {
        let on_event = |event| self.events.lock().unwrap().push(event);
        release(Arch::Amd64).binary(self.cache(), options, &on_event).await
    }

    /// The error and pause of each retried attempt.
    fn retries(&self) -> Vec<(String, Duration)> {
        let events = self.events.lock().unwrap();
        let retries = events.iter().filter_map(|event| match event {
            DownloadEvent::Retrying { error, pause, .. } => Some((error.clone(), *pause)),
            _ => None,
        });
        retries.collect()
    }

    fn has(&self, wanted: impl Fn(&DownloadEvent) -> bool) -> bool {
        self.events.lock().unwrap().iter().any(wanted)
    }

    /// The files in the release's folder, except the lock.
    fn files(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(self.folder()) else { return Vec::new() };
        let mut names: Vec<String> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).filter(|n| n != "lock").collect();
        names.sort();
        names
    }
}

fn release(arch: Arch) -> Release {
    Release::new(VERSION, arch).unwrap()
}

fn options(base: &str) -> Options {
    Options {
        base_url: Some(base.to_owned()),
        only_cached: None,
        connect_timeout: Duration::from_secs(5),
        stall_timeout: Duration::from_secs(5),
        max_retry_after: Duration::from_secs(2),
        max_redirects: 3,
        policy: Policy::Constant { interval: Duration::from_millis(5), max_attempts: 4 },
        proxies: ProxyVars::default(),
    }
}

/// A program for the machine with this number in an ELF header (62: x86_64, 183: aarch64), of `bytes` bytes.
fn program(machine: u8, bytes: usize) -> Vec<u8> {
    let mut content = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, machine, 0];
    // Random bytes, so that a piece at the wrong offset is detected.
    let mut random = fastrand::Rng::with_seed(1);
    content.resize_with(bytes, || random.u8(..));
    content
}

/// Long enough that it is written in several pieces.
fn k3s() -> Vec<u8> {
    static K3S: LazyLock<Vec<u8>> = LazyLock::new(|| program(62, 700_000));
    K3S.clone()
}

fn digest(content: &[u8]) -> String {
    Sha256::digest(content).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn sums(files: &[(&str, &[u8])]) -> String {
    files.iter().map(|(name, content)| format!("{}  {name}\n", digest(content))).collect()
}

/// A server for one release. `answer` handles `/k3s`, and the list of digests has that of `published`.
fn release_server(published: &[u8], answer: impl Fn(&Request, usize) -> Reply + Send + Sync + 'static) -> Server {
    let list = sums(&[("k3s", published), ("k3s-airgap-images-amd64.tar.gz", b"other")]);
    Server::start(move |request, number| match request.path() {
        "/r/v9.9.9%2Bk3s1/sha256sum-amd64.txt" => Reply::ok(list.as_bytes()),
        "/r/v9.9.9%2Bk3s1/k3s" | "/moved" => answer(request, number),
        _ => Reply::new("404 Not Found", &[], b"Not Found"),
    })
}
