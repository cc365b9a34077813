//! Registries with bearer tokens that expire, and with rate limits.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// A token server whose latest token is the only valid one.
struct Tokens {
    server: Server,
    latest: Arc<AtomicUsize>,
}

impl Tokens {
    fn start() -> Arc<Self> {
        let latest = Arc::new(AtomicUsize::new(0));
        let issued = Arc::clone(&latest);
        let server = Server::start(move |_, _| {
            Reply::ok(json!({"token": (issued.fetch_add(1, Ordering::SeqCst) + 1).to_string()}).to_string().as_bytes())
        });
        Arc::new(Self { server, latest })
    }

    fn accepts(&self, request: &Request) -> bool {
        request.header("authorization") == Some(&format!("Bearer {}", self.latest.load(Ordering::SeqCst)))
    }

    fn expire(&self) {
        self.latest.fetch_add(1, Ordering::SeqCst);
    }

    fn challenge(&self) -> Reply {
        let challenge = format!("Bearer realm=\"http://{}/token\"", self.server.address);
        Reply::new("401 Unauthorized", &[("WWW-Authenticate", &challenge)], b"")
    }
}

fn too_many_requests() -> Reply {
    Reply::new("429 Too Many Requests", &[], b"")
}

#[tokio::test]
async fn a_login_needs_no_second_anonymous_request() {
    let (bench, content, tokens) = (Bench::new(), Content::default(), Tokens::start());
    content.push("amd64", b"layer");
    let anonymous = AtomicUsize::new(0);
    let server = Server::start(move |request, _| match tokens.accepts(request) {
        true => content.reply(request),
        false if anonymous.fetch_add(1, Ordering::SeqCst) == 0 => tokens.challenge(),
        false => too_many_requests(),
    });
    assert_eq!(Run::new(&bench, server.address).pull().await, b"layer");
}

#[tokio::test]
async fn a_rate_limit_after_the_challenge_is_retried_and_falls_back_to_the_cache() {
    let (bench, content, tokens) = (Bench::new(), Content::default(), Tokens::start());
    content.push("amd64", b"layer");
    let limited = Arc::new(AtomicUsize::new(usize::MAX));
    let left = Arc::clone(&limited);
    let server = Server::start(move |request, _| match tokens.accepts(request) {
        false => tokens.challenge(),
        true if left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok() => {
            too_many_requests()
        }
        true => content.reply(request),
    });
    let host = server.address.to_string();
    let failure = Run::new(&bench, server.address).refusal().await;
    assert!(!failure.is_configuration(), "{failure}");
    assert!(failure.hint().unwrap().contains(&format!("`docker login {host}`")), "{:?}", failure.hint());

    let config = bench.cache().join("config.json");
    std::fs::write(&config, json!({"auths": {host: {"auth": STANDARD.encode("me:secret")}}}).to_string()).unwrap();
    let hint = Run::new(&bench, server.address).refusal().await.hint().unwrap();
    assert!(hint.contains(config.as_str()) && !hint.contains("docker login"), "{hint}");

    limited.store(2, Ordering::SeqCst);
    let run = Run::new(&bench, server.address);
    assert_eq!((run.pull().await, run.warnings.lock().unwrap().len()), (b"layer".to_vec(), 0));

    limited.store(usize::MAX, Ordering::SeqCst);
    let run = Run::new(&bench, server.address);
    assert_eq!(run.pull().await, b"layer");
    assert!(run.warnings.lock().unwrap()[0].contains("429 Too Many Requests"), "{:?}", run.warnings);
}

#[tokio::test]
async fn tokens_that_expire_during_a_download_are_renewed() {
    const PIECE: usize = 100_000;
    let (bench, content, layer) = (Bench::new(), Content::default(), program(62, 7 * PIECE));
    let (path, whole, tokens) = (content.push("amd64", &layer), layer.clone(), Tokens::start());
    let server = Server::start(move |request, _| match request.range() {
        // Not every registry repeats its challenge for an expired token.
        Some(start) if start == 3 * PIECE && !tokens.accepts(request) => Reply::new("403 Forbidden", &[], b""),
        _ if !tokens.accepts(request) => tokens.challenge(),
        _ if request.path() != path => content.reply(request),
        start => {
            tokens.expire();
            let reply = start.map_or_else(|| Reply::ok(&whole), |start| Reply::rest(&whole, start, "\"one\""));
            reply.cut(whole.len() - start.unwrap_or(0), PIECE)
        }
    });
    assert!(Run::new(&bench, server.address).pull().await == layer);
}

#[tokio::test]
async fn a_new_token_that_is_refused_is_not_renewed_again() {
    let (bench, tokens) = (Bench::new(), Tokens::start());
    let issuer = Arc::clone(&tokens);
    let server = Server::start(move |_, _| issuer.challenge());
    let run = Run::new(&bench, server.address);
    assert_eq!(run.get(TAG).await.0, 403);
    assert_eq!((server.asked("").len(), tokens.server.asked("").len()), (2, 1));
}
