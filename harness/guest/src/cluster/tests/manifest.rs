//! Tests against an API server whose discovery lags behind its definitions, and has a group that is down. Steps are
//! tested against a real server in the `harness` crate.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use crate::answers::kinds::ResourceKind;
use crate::answers::objects::ObjectKey;
use crate::cluster::api::{ClusterApi, ClusterError, ObjectQuery};
use crate::cluster::testing::{Pki, client, closed_port, server};

async fn api(pki: &Pki) -> ClusterApi {
    let (addr, _) = server(pki, async |path, mut stream| {
        let (code, body) = answer(&path);
        let body = body.to_string();
        let head = format!("HTTP/1.1 {code} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
        stream.write_all((head + &body).as_bytes()).await?;
        stream.shutdown().await
    })
    .await;
    client(pki, addr)
}

fn answer(path: &str) -> (u16, Value) {
    let kind = |name: &str, kind: &str| json!({"name": name, "singularName": "", "namespaced": true, "kind": kind, "verbs": []});
    match path.split('?').next().unwrap() {
        "/apis" => {
            let group = |versions: &[&str]| {
                let versions: Vec<Value> = versions.iter().map(|name| json!({"groupVersion": name})).collect();
                json!({"preferredVersion": versions[0], "versions": versions})
            };
            let groups = [&["metrics.k8s.io/v1beta1"][..], &["metallb.io/v1beta2"], &["apps/v1"]];
            (200, json!({"groups": groups.map(group)}))
        }
        // This group belongs to an aggregated API server that is down.
        "/apis/metrics.k8s.io/v1beta1" => (503, json!("service unavailable")),
        "/apis/apps/v1" => (200, json!({"groupVersion": "apps/v1", "resources": [kind("deployments", "Deployment")]})),
        "/apis/metallb.io/v1beta2" => {
            (200, json!({"groupVersion": "metallb.io/v1beta2", "resources": [kind("bgppeers", "BGPPeer")]}))
        }
        // Discovery shows neither this definition nor the aggregated server yet.
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions" => {
            let new = json!({"spec": {"group": "example.com", "names": {"kind": "Widget"}}});
            (200, json!({"metadata": {"resourceVersion": "1"}, "items": [new]}))
        }
        "/apis/apiregistration.k8s.io/v1/apiservices/v3.example.org" => {
            (200, json!({"spec": {"service": {"name": "own", "namespace": "default"}}}))
        }
        _ => (404, json!({"kind": "Status", "code": 404, "message": "not found"})),
    }
}

#[tokio::test]
async fn an_unreachable_api_fails_immediately() {
    let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}});
    let applied = client(&Pki::new(), closed_port()).apply_manifest(&object).await;
    assert!(matches!(applied, Err(ClusterError::Unavailable { .. })));
}

#[tokio::test]
async fn an_unknown_kind_error_lists_unresponsive_groups() {
    let api = api(&Pki::new()).await;
    let unknown = api.kind_named("deploymnt").await.unwrap_err();
    assert_eq!(
        unknown.to_string(),
        "server-1: unknown resource type deploymnt (metrics.k8s.io/v1beta1 did not respond)"
    );
    let unknown = api.kind_named("cakes.metallb.io").await.unwrap_err();
    assert_eq!(unknown.to_string(), "server-1: unknown resource type cakes.metallb.io");
}

#[tokio::test]
async fn a_kind_is_lacking_only_where_nothing_can_define_it() {
    let api = api(&Pki::new()).await;
    for (name, is_lacking) in [
        ("cakes.metallb.io", true),
        ("cake.example.com", true),
        ("bgppeer.metallb.io", false),
        // Discovery does not show its definition yet.
        ("widget.example.com", false),
        // The unresponsive group may have it.
        ("cake", false),
    ] {
        assert_eq!(api.lacks_kind(name).await.unwrap(), is_lacking, "{name}");
    }
}

#[tokio::test]
async fn an_object_is_gone_with_the_definition_of_its_kind() {
    let api = api(&Pki::new()).await;
    let delete = async |version: &str, kind: &str| {
        api.delete_manifest(&json!({"apiVersion": version, "kind": kind, "metadata": {"name": "web"}})).await
    };
    assert_eq!(delete("example.com/v1", "Cake").await.unwrap(), None);
    for (version, kind) in [("example.com/v1", "Widget"), ("example.org/v3", "Policy"), ("apps/v1", "Cake")] {
        let unknown = delete(version, kind).await;
        assert!(matches!(unknown, Err(ClusterError::UnknownKind { .. })), "{version} {kind}: it may be there");
    }
}

#[tokio::test]
async fn a_kind_that_is_gone_has_no_objects_left() {
    let api = api(&Pki::new()).await;
    let are_gone = async |kind: &str, within_ms: u64| {
        let (version, plural) = ("example.com/v1".to_owned(), "things".to_owned());
        let kind = ResourceKind { version, kind: kind.to_owned(), plural, namespaced: true };
        let query = ObjectQuery { kind, namespace: "shop".to_owned(), name: None, fields: None, selector: None };
        let mut is_met = |objects: &BTreeMap<ObjectKey, Value>| objects.is_empty();
        let mut on_error = |_: &ClusterError| ();
        let wait = api.wait_objects(&query, Duration::ZERO, &mut is_met, &mut on_error);
        tokio::time::timeout(Duration::from_millis(within_ms), wait).await.is_ok()
    };
    assert!(are_gone("Cake", 20_000).await);
    assert!(!are_gone("Widget", 500).await, "the API has not taken in its definition yet");
}
