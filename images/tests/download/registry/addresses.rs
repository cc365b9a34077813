//! How the URL of a registry or a mirror is read, and what is said if TLS fails there.

use test_server::tls::Authority;

use super::*;

#[tokio::test]
async fn the_path_of_a_mirror_is_the_api_root_up_to_v2_and_then_a_prefix() {
    for (path, requested) in [
        ("/", "/v2/"),
        ("/v2", "/v2/"),
        ("/hub", "/v2/hub/"),
        ("/v2/hub/", "/v2/hub/"),
        ("/artifactory/api/docker/hub/v2", "/artifactory/api/docker/hub/v2/"),
        ("/registry/v2/hub", "/registry/v2/hub/"),
    ] {
        let (bench, server) = (Bench::new(), Content::default().serve());
        Run::of(&bench, "docker.io", Some(&format!("http://{}{path}", server.address))).get(TAG).await;
        assert_eq!(server.asked("")[0].path(), format!("{requested}team/app/manifests/1"));
    }
}

#[tokio::test]
async fn a_registry_on_the_loopback_address_may_use_plain_http() {
    let (bench, content) = (Bench::new(), Content::default());
    content.push("amd64", b"layer");
    let server = content.serve();
    for host in ["localhost", "127.0.0.1"] {
        let registry = format!("{host}:{}", server.address.port());
        assert_eq!(Run::of(&bench, &registry, None).pull().await, b"layer");
    }
    // A scheme that the user has written is kept.
    let failure = Run::of(&bench, "docker.io", Some(&format!("https://{}", server.address))).refusal().await;
    assert!(failure.to_string().ends_with("the server does not use TLS"), "{failure}");
    assert!(failure.hint().unwrap().contains(&format!("=http://{}", server.address)), "{:?}", failure.hint());
}

#[tokio::test]
async fn an_unknown_self_signed_certificate_is_explained() {
    let bench = Bench::new();
    let server = Server::replying(Authority::new(bench.cache().join("ca.pem").as_ref()).self_signed_server(), vec![]);
    let failure = Run::of(&bench, "docker.io", Some(&server.url)).refusal().await;
    assert!(failure.to_string().ends_with("the server's certificate is signed by an unknown authority"), "{failure}");
    assert!(failure.hint().unwrap().starts_with("add the server's certificate"), "{:?}", failure.hint());
}
