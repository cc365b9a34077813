//! The mirror of container images, between a node's requests and a registry that misbehaves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use images::registry::cache::ImageCache;
use images::registry::{Credentials, Mirror, MirrorEvent, PullFailure, Settings};
use images::{ToolCommand, ToolExit, ToolRunner, release_cache};
use machine::Arch;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

mod addresses;
mod interruptions;
mod tokens;

use crate::{Bench, Reply, Request, Server, closed_address, digest, options, program};

const APP: &str = "docker.io/team/app:1";
const TAG: &str = "/v2/team/app/manifests/1";

/// A registry's files by their paths.
#[derive(Clone, Default)]
struct Content(Arc<Mutex<BTreeMap<String, Vec<u8>>>>);

impl Content {
    fn add(&self, kind: &str, bytes: Vec<u8>) -> Value {
        let described = json!({"digest": format!("sha256:{}", digest(&bytes)), "size": bytes.len()});
        self.set(&path_of(kind, &described), bytes);
        described
    }

    fn set(&self, path: &str, bytes: Vec<u8>) {
        self.0.lock().unwrap().insert(path.to_owned(), bytes);
    }

    /// Stores an image without a tag. Returns its manifest, and the path of its layer.
    fn image(&self, architecture: &str, layer: &[u8]) -> (Vec<u8>, String) {
        let config = self.add("blobs", json!({"os": "linux", "architecture": architecture}).to_string().into());
        let layer = self.add("blobs", layer.to_vec());
        (json!({"config": config, "layers": [layer]}).to_string().into(), path_of("blobs", &layer))
    }

    /// Makes [`APP`] an index with one image. Returns the path of its layer.
    fn push(&self, architecture: &str, layer: &[u8]) -> String {
        let (manifest, layer) = self.image(architecture, layer);
        let mut entry = self.add("manifests", manifest);
        entry["platform"] = json!({"os": "linux", "architecture": architecture});
        let index: Vec<u8> = json!({"manifests": [entry]}).to_string().into();
        self.add("manifests", index.clone());
        self.set(TAG, index);
        layer
    }

    fn reply(&self, request: &Request) -> Reply {
        let Some(bytes) = self.0.lock().unwrap().get(request.path()).cloned() else {
            return Reply::new("404 Not Found", &[], b"");
        };
        let reply = Reply::new("200 OK", &[("Docker-Content-Digest", &format!("sha256:{}", digest(&bytes)))], &bytes);
        if request.line.starts_with("HEAD") { reply.cut(bytes.len(), 0) } else { reply }
    }

    fn serve(&self) -> Server {
        let content = self.clone();
        Server::start(move |request, _| content.reply(request))
    }
}

fn path_of(kind: &str, described: &Value) -> String {
    format!("/v2/team/app/{kind}/{}", described["digest"].as_str().unwrap())
}

/// Runs credential helpers from a folder.
struct Helpers(String);

impl ToolRunner for Helpers {
    fn run<'a>(&'a self, command: ToolCommand) -> images::tool::ToolFuture<'a> {
        Box::pin(async move {
            let mut helper = tokio::process::Command::new(command.program);
            let output =
                helper.args(command.args).env("PATH", format!("{}:/usr/bin:/bin", self.0)).output().await.unwrap();
            let output_tail = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            Ok(ToolExit { code: output.status.code(), signal: None, output_tail })
        })
    }
}

/// The mirror of one run.
struct Run {
    mirror: Mirror,
    registry: String,
    warnings: Arc<Mutex<Vec<String>>>,
}

impl Run {
    fn new(bench: &Bench, address: std::net::SocketAddr) -> Self {
        Self::of(bench, "docker.io", Some(&format!("http://{address}")))
    }

    /// A run with one registry, and the user's mirror of it.
    fn of(bench: &Bench, registry: &str, mirror: Option<&str>) -> Self {
        let settings = Settings {
            registries: vec![registry.parse().unwrap()],
            mirrors: mirror.iter().map(|url| format!("{registry}={url}").parse().unwrap()).collect(),
            cache: bench.cache().to_owned(),
            credentials: Credentials::read(
                |name| (name == "DOCKER_CONFIG").then(|| bench.cache().to_string()),
                u32::MAX,
            ),
            download: options(""),
        };
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&warnings);
        let on_event = move |event| match event {
            MirrorEvent::Warning(warning) => seen.lock().unwrap().push(warning),
            MirrorEvent::Pulled(_) => {}
        };
        Self {
            mirror: Mirror::new(settings, Box::new(Helpers(bench.cache().to_string())), on_event).unwrap(),
            registry: registry.to_owned(),
            warnings,
        }
    }

    /// The same run, as nodes of this architecture see it.
    fn on(&self, arch: Arch) -> Self {
        Self {
            mirror: self.mirror.for_arch(arch),
            registry: self.registry.clone(),
            warnings: Arc::clone(&self.warnings),
        }
    }

    /// Sends a node's request, and returns its connection.
    async fn send(&self, method: &str, target: &str) -> tokio::io::DuplexStream {
        let (mut node, served) = tokio::io::duplex(64 * 1024);
        tokio::spawn(self.mirror.clone().serve(served));
        node.write_all(format!("{method} {target} HTTP/1.1\r\nHost: mirror\r\nConnection: close\r\n\r\n").as_bytes())
            .await
            .unwrap();
        node
    }

    /// A node's request. Returns the status and the body.
    async fn request(&self, method: &str, target: &str) -> (u16, Vec<u8>) {
        let (mut node, mut answer) = (self.send(method, target).await, Vec::new());
        tokio::time::timeout(Duration::from_secs(120), node.read_to_end(&mut answer)).await.unwrap().unwrap();
        let Some(head) = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { return (0, Vec::new()) };
        (str::from_utf8(&answer[9..12]).unwrap().parse().unwrap(), answer.split_off(head + 4))
    }

    async fn get(&self, path: &str) -> (u16, Vec<u8>) {
        self.request("GET", &format!("{path}?ns={}", self.registry)).await
    }

    /// Pulls [`APP`] as containerd does, and returns its layer.
    async fn pull(&self) -> Vec<u8> {
        let document = async |path: &str| {
            let (status, body) = self.get(path).await;
            assert_eq!(status, 200, "{path}: {}", String::from_utf8_lossy(&body));
            serde_json::from_slice::<Value>(&body).unwrap()
        };
        let manifest = document(&path_of("manifests", &document(TAG).await["manifests"][0])).await;
        document(&path_of("blobs", &manifest["config"])).await;
        self.get(&path_of("blobs", &manifest["layers"][0])).await.1
    }

    /// Why [`APP`] cannot be resolved.
    async fn refusal(&self) -> PullFailure {
        assert_ne!(self.get(TAG).await.0, 200);
        self.failure().await
    }

    async fn failure(&self) -> PullFailure {
        tokio::time::timeout(Duration::from_secs(120), self.mirror.failure_of(&APP.parse().unwrap())).await.unwrap()
    }
}

#[tokio::test]
async fn each_architecture_gets_its_own_platform_of_the_same_image() {
    let (bench, content) = (Bench::new(), Content::default());
    let platforms = Arch::ALL.map(|arch| {
        let (manifest, layer) = content.image(arch.spec().name, arch.spec().uname.as_bytes());
        let mut entry = content.add("manifests", manifest);
        entry["platform"] = json!({"os": "linux", "architecture": arch});
        (arch, entry, layer)
    });
    let index: Vec<u8> = json!({"manifests": [platforms[0].1, platforms[1].1]}).to_string().into();
    content.add("manifests", index.clone());
    content.set(TAG, index.clone());
    let server = content.serve();
    let run = Run::new(&bench, server.address);
    for (arch, _, layer) in platforms {
        assert_eq!(run.on(arch).get(TAG).await, (200, index.clone()));
        assert_eq!(run.on(arch).get(&layer).await, (200, arch.spec().uname.into()));
        content.push("amd64", b"pushed meanwhile");
    }

    // The tag now has only amd64.
    let run = Run::new(&bench, server.address);
    let refusal = run.on(Arch::Arm64).refusal().await;
    assert!(matches!(&refusal, PullFailure::Architecture { expected, .. } if expected == "linux/arm64"), "{refusal}");
    assert_eq!(run.on(Arch::Amd64).pull().await, b"pushed meanwhile");
    assert_eq!(run.on(Arch::Arm64).failure().await.to_string(), refusal.to_string());
}

#[tokio::test]
async fn a_tag_is_resolved_once_per_run_and_a_blob_is_downloaded_once() {
    let (bench, content, layer) = (Bench::new(), Content::default(), program(62, 700_000));
    let path = content.push("amd64", &layer);
    let server = content.serve();
    let (first, parallel) = (Run::new(&bench, server.address), Run::new(&bench, server.address));
    let pulled = tokio::join!(first.pull(), first.pull(), parallel.pull());
    assert!([pulled.0, pulled.1, pulled.2].iter().all(|pulled| *pulled == layer));
    assert_eq!((server.asked(TAG).len(), server.asked(&path).len()), (2, 1));

    let second = Run::new(&bench, server.address);
    assert_eq!((second.pull().await, second.mirror.pulls().downloaded_bytes), (layer.clone(), 0));
    assert_eq!(second.mirror.pulls().digests, first.mirror.pulls().digests);
    assert_eq!(second.mirror.pulls().digests.keys().collect::<Vec<_>>(), [APP]);

    content.push("amd64", b"newer");
    let third = Run::new(&bench, server.address);
    assert_eq!((first.pull().await, third.pull().await), (layer, b"newer".to_vec()));
    assert_ne!(third.mirror.pulls().digests, first.mirror.pulls().digests);
}

#[tokio::test]
async fn the_last_known_digest_is_used_only_if_the_registry_is_unavailable() {
    let (bench, content, status) = (Bench::new(), Content::default(), Arc::new(Mutex::new("")));
    content.push("amd64", b"old");
    let (served, refusing) = (content.clone(), Arc::clone(&status));
    let server = Server::start(move |request, _| match *refusing.lock().unwrap() {
        // Docker Hub answers HEAD even if the limit has been reached.
        status if status.is_empty() || (status.starts_with("429") && request.line.starts_with("HEAD")) => {
            served.reply(request)
        }
        status => Reply::new(status, &[("Retry-After", "3600")], b""),
    });
    Run::new(&bench, server.address).pull().await;
    content.push("amd64", b"new");
    for unavailable in ["429 Too Many Requests", "503 Service Unavailable"] {
        *status.lock().unwrap() = unavailable;
        let run = Run::new(&bench, server.address);
        assert_eq!(run.pull().await, b"old");
        let warnings = run.warnings.lock().unwrap().join("\n");
        assert!(
            warnings.contains("using its last known digest sha256:") && warnings.contains(unavailable),
            "{warnings}"
        );
    }
    *status.lock().unwrap() = "404 Not Found";
    assert!(matches!(Run::new(&bench, server.address).refusal().await, PullFailure::NotFound { .. }));
    // What one server has said is not used for another.
    let failure = Run::new(&bench, closed_address()).refusal().await;
    assert!(matches!(failure, PullFailure::Unavailable(_)) && !failure.is_configuration(), "{failure}");
}

#[tokio::test]
async fn each_failure_has_its_cause_and_is_not_final() {
    let (bench, content) = (Bench::new(), Content::default());
    let server = content.serve();
    let run = Run::new(&bench, server.address);
    assert_eq!(run.refusal().await.to_string(), format!("not found on {}", server.address));
    content.push("arm64", b"layer");
    let wrong_architecture = "wrong architecture: expected linux/amd64, found linux/arm64";
    assert_eq!(run.refusal().await.to_string(), wrong_architecture);
    content.set(TAG, content.image("arm64", b"layer").0);
    content.add("manifests", content.image("arm64", b"layer").0);
    assert!(run.refusal().await.is_configuration());
    assert_eq!(run.refusal().await.to_string(), wrong_architecture);

    let path = content.push("amd64", b"layer");
    content.set(&path, b"LAYER".to_vec());
    assert!(run.pull().await.len() < 5);
    let failure = run.failure().await;
    assert!(matches!(failure, PullFailure::Digest { .. }) && !failure.is_configuration(), "{failure}");
    content.set(&path, b"layer".to_vec());
    assert_eq!(run.pull().await, b"layer");
    let name = APP.parse().unwrap();
    assert!(without_waiting(run.mirror.failure_of(&name)).await.is_none());

    let forged = format!("/v2/team/app/manifests/sha256:{}", digest(b"another"));
    content.set(&forged, content.image("amd64", b"forged").0);
    assert_eq!(run.get(&forged).await.0, 502);
}

/// The result of a future that needs no waiting.
async fn without_waiting<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(Duration::ZERO, future).await.ok()
}

#[tokio::test]
async fn nodes_can_only_read_images_of_listed_registries() {
    let (bench, content) = (Bench::new(), Content::default());
    let layer = content.push("amd64", b"layer");
    let server = content.serve();
    let run = Run::new(&bench, server.address);
    for method in ["PUT", "POST", "DELETE"] {
        assert_eq!(run.request(method, TAG).await.0, 405);
    }
    let other_registry = format!("{TAG}?ns=registry.invalid");
    for target in [&other_registry, &layer, "/v2/_catalog", "/v2/team/app/tags/list", "/v2/../../x/manifests/1", "/"] {
        assert_eq!(run.request("GET", target).await.0, 404, "{target}");
    }
    assert_eq!(server.asked("").len(), 0);
}

#[tokio::test]
async fn credentials_reach_the_token_server_but_no_redirect() {
    let (bench, content) = (Bench::new(), Content::default());
    content.push("amd64", b"layer");
    let storage = content.serve();
    let basic = format!("Basic {}", STANDARD.encode("me:secret"));
    let tokens = Server::start(move |request, _| match request.header("authorization") {
        Some(given) if given == basic => Reply::ok(br#"{"token": "granted"}"#),
        Some(_) => Reply::new("401 Unauthorized", &[], b""),
        None => Reply::ok(br#"{"access_token": "anonymous"}"#),
    });
    let (challenge, elsewhere) =
        (format!("Bearer realm=\"http://{}/token\",service=\"hub\"", tokens.address), storage.address);
    let server = Server::start(move |request, _| match request.header("authorization") {
        Some("Bearer granted") if request.path().contains("/blobs/") => {
            Reply::new("307 Temporary Redirect", &[("Location", &format!("http://{elsewhere}{}", request.path()))], b"")
        }
        Some("Bearer granted") => content.reply(request),
        _ => Reply::new("401 Unauthorized", &[("WWW-Authenticate", &challenge)], b""),
    });
    let (host, config) = (server.address.to_string(), bench.cache().join("config.json"));
    let run_with = |text: String| {
        std::fs::write(&config, text).unwrap();
        Run::new(&bench, server.address)
    };
    let auths = |host: &str, pair: &str| json!({"auths": {host: {"auth": STANDARD.encode(pair)}}}).to_string();

    let denied = run_with(auths("registry.invalid", "me:secret")).refusal().await;
    assert_eq!(denied.to_string(), format!("access denied by {host} (no credentials were found)"));
    let denied = run_with(auths(&host, "me:wrong")).refusal().await;
    assert_eq!(denied.to_string(), format!("access denied by {host} (with the credentials from {config})"));
    let broken = run_with(r#"{"auths": "secret"}"#.to_owned());
    assert!(broken.refusal().await.is_configuration());
    let warnings = broken.warnings.lock().unwrap().clone();
    assert!(warnings.len() == 1 && warnings[0].ends_with("invalid JSON at line 1, column 18"), "{warnings:?}");

    assert_eq!(run_with(format!("\u{feff}{}\r\n", auths(&host, "me:secret\n"))).pull().await, b"layer");
    assert!(!tokens.asked("?scope=repository%3Ateam%2Fapp%3Apull&service=hub").is_empty());
    let redirected = storage.asked("");
    assert!(redirected.len() == 2 && redirected.iter().all(|request| request.header("authorization").is_none()));

    let missing = run_with(json!({"credsStore": "mine"}).to_string());
    missing.refusal().await;
    assert!(missing.warnings.lock().unwrap()[0].contains("docker-credential-mine exited with status 127"));
    let helper = format!(
        "#!/bin/sh\n[ \"$1 $(cat)\" = 'get {host}' ] && echo '{{\"Username\": \"me\", \"Secret\": \"secret\"}}'\n"
    );
    // A child process writes it: a file that another thread's fork still has open for writing cannot be run.
    let write = "printf '%s' \"$1\" > docker-credential-mine && chmod +x docker-credential-mine";
    assert!(
        std::process::Command::new("sh")
            .args(["-c", write, "sh", &helper])
            .current_dir(bench.cache())
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(run_with(json!({"credHelpers": {&host: "mine"}}).to_string()).pull().await, b"layer");
}

#[tokio::test]
async fn a_broken_download_is_resumed_while_the_node_reads() {
    let (bench, content, layer) = (Bench::new(), Content::default(), program(62, 700_000));
    let (path, whole) = (content.push("amd64", &layer), layer.clone());
    let server = Server::start(move |request, _| match request.range() {
        _ if request.path() != path => content.reply(request),
        None => Reply::ok(&whole).cut(whole.len(), 400_000),
        Some(start) => Reply::rest(&whole, start, "\"one\""),
    });
    assert!(Run::new(&bench, server.address).pull().await == layer);
    assert_eq!(server.asked(&digest(&layer)).iter().map(Request::range).collect::<Vec<_>>(), [None, Some(400_000)]);
}

#[tokio::test]
async fn the_cache_is_listed_verified_repaired_and_collected() {
    let (bench, content) = (Bench::new(), Content::default());
    content.push("amd64", b"layer");
    let (server, cache) = (content.serve(), ImageCache::new(bench.cache()));
    Run::new(&bench, server.address).pull().await;
    let listed = cache.list().unwrap();
    assert!(listed.len() == 1 && listed[0].name == APP && listed[0].disk_bytes > 5, "{listed:?}");
    let blobs = bench.cache().join("registry/blobs");
    std::fs::write(blobs.join(digest(b"layer")), "LAYER").unwrap();
    assert_eq!(cache.verify().unwrap()[0].1, [format!("sha256:{}", digest(b"layer"))]);

    let run = Run::new(&bench, server.address);
    assert_eq!((run.pull().await, cache.verify().unwrap()[0].1.len()), (b"layer".to_vec(), 0));
    let in_use = release_cache::gc(bench.cache(), Duration::ZERO).await.unwrap();
    assert_eq!((in_use.in_use, in_use.freed_bytes), (vec![format!("container image {APP}")], 0));
    drop(run);
    assert_eq!(release_cache::gc(bench.cache(), Duration::from_secs(3600)).await.unwrap().freed_bytes, 0);
    let unused = release_cache::gc(bench.cache(), Duration::ZERO).await.unwrap();
    assert_eq!((unused.removed.len(), unused.freed_bytes), (1, listed[0].disk_bytes));
    assert_eq!((cache.list().unwrap().len(), blobs.read_dir().unwrap().count()), (0, 0));
}

#[tokio::test]
async fn a_registry_that_is_redirected_to_gets_only_an_anonymous_token() {
    let (bench, content) = (Bench::new(), Content::default());
    let layer = content.push("amd64", b"layer");
    let tokens = Server::start(|_, _| Reply::ok(br#"{"token": "anonymous"}"#));
    let storage = Server::start(|_, _| Reply::new("403 Forbidden", &[], b""));
    let redirect = |to: std::net::SocketAddr, request: &Request| {
        Reply::new("307 Temporary Redirect", &[("Location", &format!("http://{to}{}", request.path()))], b"")
    };
    let (challenge, blocked) =
        (format!("Bearer realm=\"http://{}/\",scope=\"theirs\"", tokens.address), storage.address);
    let other = Server::start(move |request, _| match request.header("authorization") {
        Some("Bearer anonymous") if request.path() == layer => redirect(blocked, request),
        Some("Bearer anonymous") => content.reply(request),
        _ => Reply::new("401 Unauthorized", &[("WWW-Authenticate", &challenge)], b""),
    });
    let address = other.address;
    let vanity = Server::start(move |request, _| redirect(address, request));
    let config = json!({"auths": {vanity.address.to_string(): {"auth": STANDARD.encode("me:secret")}}});
    std::fs::write(bench.cache().join("config.json"), config.to_string()).unwrap();
    let run = Run::new(&bench, vanity.address);
    assert_eq!(run.pull().await, b"");
    // A refusal by the storage is not about the login.
    let failure = run.failure().await;
    assert!(!failure.is_configuration() && failure.to_string().contains(&blocked.to_string()), "{failure}");
    assert_eq!(tokens.asked("").len(), tokens.asked("?scope=theirs").len());
    let others = [&vanity, &tokens, &storage].into_iter().flat_map(|server| server.asked(""));
    assert_eq!(others.filter(|request| request.header("authorization").is_some()).count(), 0);
}

#[tokio::test]
async fn a_node_that_was_frozen_during_a_pull_gets_the_rest_from_the_next_run() {
    let (bench, content) = (Bench::new(), Content::default());
    let layer = content.push("amd64", b"layer");
    let server = content.serve();
    assert_eq!(Run::new(&bench, server.address).get(TAG).await.0, 200);
    assert_eq!(Run::new(&bench, server.address).get(&layer).await, (200, b"layer".to_vec()));
}
