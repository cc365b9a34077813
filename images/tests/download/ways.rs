//! Routes to a server: redirects, proxies, and ports where nothing listens.

use images::airgap::in_place;
use images::k3s::resolve;
use k3s::K3sSource;
use k3s::airgap::AirgapImages;

use super::*;

#[tokio::test]
async fn redirects_are_followed_with_the_range() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |request, _| match (request.path(), request.range()) {
        ("/moved", None) => Reply::ok(&k3s()).cut(700_000, 300_000),
        ("/moved", Some(start)) => Reply::rest(&k3s(), start, "\"one\""),
        _ => Reply::new("302 Found", &[("Location", "/moved")], b"over there"),
    });
    bench.fetch(&server.base()).await.unwrap();
    assert_eq!(server.asked("/moved")[1].range(), Some(300_000));
}

#[tokio::test]
async fn redirects_are_bounded_and_go_nowhere_else() {
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::new("302 Found", &[("Location", "/moved")], b""));
    let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
    assert!(
        text.contains("/k3s redirects more than 3 times, most recently to http://") && text.ends_with("/moved"),
        "{text}"
    );
    assert_eq!((server.asked("/k3s").len(), server.asked("/moved").len()), (1, 3));

    for (headers, expected) in [
        (vec![("Location", "file:///etc/passwd")], "redirects to a URL with the unsupported scheme file"),
        (vec![], "redirects without a Location header"),
    ] {
        let bench = Bench::new();
        let server = release_server(&k3s(), move |_, _| Reply::new("301 Moved Permanently", &headers, b""));
        let text = bench.fetch(&server.base()).await.unwrap_err().to_string();
        assert!(text.ends_with(expected), "{text}");
        assert_eq!(server.asked("/k3s").len(), 1);
    }
}

#[tokio::test]
async fn proxies_are_used_unless_exempted() {
    let list = sums(&[("k3s", &k3s())]);
    let proxy = Server::start(move |request, _| match request.path() {
        "http://k3s.invalid/r/v9.9.9%2Bk3s1/sha256sum-amd64.txt" => Reply::ok(list.as_bytes()),
        "http://k3s.invalid/r/v9.9.9%2Bk3s1/k3s" => Reply::ok(&k3s()),
        _ => Reply::new("403 Forbidden", &[], b""),
    });
    let address = proxy.address.to_string();
    let with = |base: &str, proxies: ProxyVars| Options { proxies, ..options(base) };
    // `http_proxy` takes precedence over `all_proxy`, even if the latter could not be used.
    let all = Some(format!("socks5://{}", closed_address()));
    let http = ProxyVars { http: Some(address.clone()), all, ..ProxyVars::default() };

    let bench = Bench::new();
    bench.fetch_with(&with("http://k3s.invalid/r", http)).await.unwrap();

    // https goes through a tunnel, which this proxy refuses.
    let bench = Bench::new();
    let https = ProxyVars { https: Some(format!("http://me:secret@{address}")), ..ProxyVars::default() };
    let text = bench.fetch_with(&with("https://k3s.invalid/r", https)).await.unwrap_err().to_string();
    assert!(text.contains(&format!("through the proxy {address}")) && !text.contains("secret"), "{text}");
    let tunnels = proxy.asked("k3s.invalid:443");
    assert_eq!(tunnels[0].line, "CONNECT k3s.invalid:443 HTTP/1.1");
    assert!(tunnels[0].header("proxy-authorization").unwrap().starts_with("Basic "));
    assert_eq!(tunnels.len(), 1);

    // A URL that `no_proxy` exempts is requested directly: nothing listens at the proxy's address.
    let bench = Bench::new();
    let server = release_server(&k3s(), |_, _| Reply::ok(&k3s()));
    let nobody = closed_address().to_string();
    let nowhere = Some(nobody.clone());
    let excepted =
        ProxyVars { all: nowhere.clone(), none: Some("example.org,127.0.0.0/8".into()), ..ProxyVars::default() };
    bench.fetch_with(&with(&server.base(), excepted)).await.unwrap();
    let bench = Bench::new();
    let through = ProxyVars { all: nowhere, ..ProxyVars::default() };
    let text = bench.fetch_with(&with(&server.base(), through)).await.unwrap_err().to_string();
    assert!(text.contains(&format!("through the proxy {nobody}")) && text.contains("refused"), "{text}");
}

#[tokio::test]
async fn unavailable_release_names_its_url_and_both_alternatives() {
    let bench = Bench::new();
    let source: K3sSource = format!("release:{VERSION}").parse().unwrap();
    let options = Options { base_url: Some(format!("http://{}/r", closed_address())), ..Options::default() };
    let on_event = |event| bench.events.lock().unwrap().push(event);
    let error =
        resolve(&source, Arch::HOST, &AirgapImages::None, bench.cache(), &options, &on_event).await.unwrap_err();
    assert_eq!(bench.retries(), [], "what is refused is not tried again");
    let text = error.to_string();
    assert!(text.starts_with("k3s v9.9.9+k3s1 could not be downloaded from http://127.0.0.1:"), "{text}");
    assert!(text.contains("/v9.9.9%2Bk3s1/k3s"), "{text}");
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.starts_with("failed to connect to http://") && cause.contains("refused"), "{cause}");
    let hint = error.hint().unwrap();
    assert!(hint.contains("--k3s file:/path/to/k3s") && hint.contains("--k3s standin"), "{hint}");
}

#[tokio::test]
async fn release_label_has_version_and_digest() {
    let bench = Bench::new();
    let arch = std::env::consts::ARCH;
    let (machine, asset, list) = match arch {
        "x86_64" => (62, "k3s", "sha256sum-amd64.txt"),
        "aarch64" => (183, "k3s-arm64", "sha256sum-arm64.txt"),
        other => panic!("k3s has no release for {other}"),
    };
    let content = program(machine, 1_000);
    let sums = sums(&[(asset, &content)]);
    let served = content.clone();
    let server = Server::start(move |request, _| {
        Reply::ok(if request.path().ends_with(list) { sums.as_bytes() } else { &served })
    });
    let source: K3sSource = format!("release:{VERSION}").parse().unwrap();
    let binary = resolve(&source, Arch::HOST, &AirgapImages::None, bench.cache(), &options(&server.base()), &|_| {})
        .await
        .unwrap();
    assert_eq!(binary.label, format!("k3s v9.9.9+k3s1 (release, sha256 {})", &digest(&content)[..12]));
    assert!(binary.real && binary.extra_packages.is_empty());
    assert_eq!(binary.guest_binary().sha256, digest(&content));
}

#[tokio::test]
async fn air_gap_images_come_with_the_release_or_say_what_to_do() {
    let arch = Arch::HOST;
    let bench = Bench::new();
    let k3s = program(if arch == Arch::Amd64 { 62 } else { 183 }, 1_000);
    let binary = if arch == Arch::Amd64 { "k3s" } else { "k3s-arm64" };
    let tarball = format!("k3s-airgap-images-{arch}.tar.zst");
    let list = sums(&[(binary, &k3s), (&tarball, b"images")]);
    let is_published = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (served, names) = (is_published.clone(), (binary.to_owned(), tarball.clone()));
    let server = Server::start(move |request, _| match request.path().rsplit('/').next().unwrap() {
        name if name.ends_with(".txt") => Reply::ok(list.as_bytes()),
        name if name == names.0 => Reply::ok(&k3s),
        name if name == names.1 && served.load(std::sync::atomic::Ordering::SeqCst) => Reply::ok(b"images"),
        _ => Reply::new("404 Not Found", &[], b""),
    });
    let options = options(&server.base());
    let source: K3sSource = format!("release:{VERSION}").parse().unwrap();

    let error =
        resolve(&source, Arch::HOST, &AirgapImages::Release, bench.cache(), &options, &|_| {}).await.unwrap_err();
    let url = format!("{}/v9.9.9%2Bk3s1/{tarball}", server.base());
    assert_eq!(error.to_string(), format!("the air-gap images of k3s v9.9.9+k3s1 could not be downloaded from {url}"));
    let hint = error.hint().unwrap();
    for part in [url.as_str(), "--airgap-images file:/path/to/images.tar.zst", "--airgap-images none", "--k3s-base-url"]
    {
        assert!(hint.contains(part), "{part}: {hint}");
    }

    is_published.store(true, std::sync::atomic::Ordering::SeqCst);
    let binary = resolve(&source, Arch::HOST, &AirgapImages::Release, bench.cache(), &options, &|_| {}).await.unwrap();
    let file = &binary.guest_binary().files[0];
    assert_eq!(file.guest_path, format!("/var/lib/rancher/k3s/agent/images/{tarball}"));
    assert_eq!((file.sha256.as_str(), file.mode), (digest(b"images").as_str(), 0o644));
    assert!(file.path.starts_with(bench.cache()));
    assert!(binary.label.ends_with(&format!(" with {tarball} (sha256 {})", &digest(b"images")[..12])), "{binary:?}");

    // A local tarball needs no server, and nothing is downloaded for an impossible combination of sources.
    let own = bench.cache().join("own.tar");
    std::fs::write(&own, b"own").unwrap();
    let asked = server.asked(&tarball).len();
    let binary =
        resolve(&source, Arch::HOST, &AirgapImages::File(own), bench.cache(), &options, &|_| {}).await.unwrap();
    let files = binary.guest_binary().files;
    assert_eq!(files[0].guest_path, "/var/lib/rancher/k3s/agent/images/own.tar");
    // Two tarballs with the same name are both copied into the guests.
    let other = bench.cache().join("other");
    std::fs::create_dir(&other).unwrap();
    std::fs::write(other.join("own.tar"), b"other").unwrap();
    let both = format!("file:{0}/own.tar,file:{0}/other/own.tar,release", bench.cache());
    let both = AirgapImages::parse_list(&both).unwrap();
    let binary = resolve(&source, Arch::HOST, &both, bench.cache(), &options, &|_| {}).await.unwrap();
    let copied: Vec<(&str, &str)> = (binary.airgap_images.iter())
        .map(|file| (file.guest_path.rsplit('/').next().unwrap(), file.sha256.as_str()))
        .collect();
    let expected = [("own.tar", digest(b"own")), ("2-own.tar", digest(b"other")), (&tarball, digest(b"images"))];
    assert_eq!(copied, expected.each_ref().map(|(name, sha256)| (*name, sha256.as_str())));
    // An upgrade fetches only the images of the new release. They replace those of the old one.
    let new = resolve(&source, Arch::HOST, &both.for_upgrade(&source), bench.cache(), &options, &|_| {}).await.unwrap();
    assert_eq!(new.airgap_images.len(), 1);
    assert_eq!(in_place(&both, Arch::HOST, new.airgap_images[0].clone()), binary.airgap_images[2]);
    let second = AirgapImages::parse_list("file:a.tar,release:v9.9.8+k3s1,release").unwrap();
    let path = in_place(&second, Arch::HOST, new.airgap_images[0].clone()).guest_path;
    assert_eq!(path, format!("/var/lib/rancher/k3s/agent/images/2-{tarball}"));
    for without in ["none", "release:v9.9.8+k3s1", "file:a.tar"] {
        assert!(AirgapImages::parse_list(without).unwrap().for_upgrade(&source).is_none(), "{without}");
    }
    assert!(both.for_upgrade(&K3sSource::File("k3s".into())).is_none());
    assert!(binary.label.contains(&format!("own.tar (sha256 {}) and {tarball}", &expected[1].1[..12])), "{binary:?}");
    let missing = AirgapImages::File("/nonexistent/images.tar".into());
    let error = resolve(&source, Arch::HOST, &missing, bench.cache(), &options, &|_| {}).await.unwrap_err().to_string();
    assert!(error.contains("failed to read /nonexistent/images.tar"), "{error}");
    let file: K3sSource = "file:/nonexistent/k3s".parse().unwrap();
    let error = resolve(&file, Arch::HOST, &AirgapImages::Release, bench.cache(), &options, &|_| {}).await.unwrap_err();
    assert!(error.to_string().contains("file:/nonexistent/k3s is not a release"), "{error}");
    assert_eq!(server.asked(&tarball).len(), asked);
}
