//! Tests of manifest objects against an API server that responds by path.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::api::{ClusterApi, ClusterError, ObjectQuery};
use super::testing::{Pki, client, closed_port, server};
use guest_answers::kinds::ResourceKind;
use guest_answers::objects::ObjectKey;

/// Which objects exist on the server, besides its kinds.
#[derive(Clone, Copy)]
struct Has {
    namespace: bool,
    account: bool,
}

/// Returns an API client, and the paths that it has requested.
async fn api(pki: &Pki, has: Has) -> (ClusterApi, Arc<Mutex<Vec<String>>>) {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&asked);
    let (addr, _) = server(pki, move |path, mut stream| {
        let (code, body) = answer(&path, has);
        seen.lock().unwrap().push(path);
        async move {
            let body = body.to_string();
            let head = format!("HTTP/1.1 {code} X\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", body.len());
            stream.write_all((head + &body).as_bytes()).await?;
            stream.shutdown().await
        }
    })
    .await;
    (client(pki, addr), asked)
}

fn answer(path: &str, has: Has) -> (u16, Value) {
    let list = |name: &str, there: bool| {
        let items = if there { json!([{"metadata": {"name": name}}]) } else { json!([]) };
        (200, json!({"metadata": {"resourceVersion": "1"}, "items": items}))
    };
    // A watch also gets this response, and then ends.
    let kind = |name: &str, kind: &str| json!({"name": name, "singularName": "", "namespaced": true, "kind": kind, "verbs": []});
    match path.split('?').next().unwrap() {
        "/apis" => {
            let group = |versions: &[&str]| {
                let versions: Vec<Value> = versions.iter().map(|name| json!({"groupVersion": name})).collect();
                json!({"preferredVersion": versions[0], "versions": versions})
            };
            let groups = [&["metrics.k8s.io/v1beta1"][..], &["metallb.io/v1beta2", "metallb.io/v1beta1"], &["apps/v1"]];
            (200, json!({"groups": groups.map(group)}))
        }
        // This group belongs to an aggregated API server that is down.
        "/apis/metrics.k8s.io/v1beta1" => (503, json!("service unavailable")),
        "/apis/apps/v1" => (200, json!({"groupVersion": "apps/v1", "resources": [kind("deployments", "Deployment")]})),
        "/apis/metallb.io/v1beta2" => {
            (200, json!({"groupVersion": "metallb.io/v1beta2", "resources": [kind("bgppeers", "BGPPeer")]}))
        }
        "/apis/metallb.io/v1beta1" => {
            let kinds = [kind("bgppeers", "BGPPeer"), kind("l2advertisements", "L2Advertisement")];
            (200, json!({"groupVersion": "metallb.io/v1beta1", "resources": kinds}))
        }
        // Discovery shows neither this definition nor the aggregated server yet.
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions" => {
            let new = json!({"spec": {"group": "example.com", "names": {"kind": "Widget"}}});
            (200, json!({"metadata": {"resourceVersion": "1"}, "items": [new]}))
        }
        "/apis/apiregistration.k8s.io/v1/apiservices/v3.example.org" => {
            (200, json!({"spec": {"service": {"name": "own", "namespace": "default"}}}))
        }
        "/api/v1/namespaces" => list("shop", has.namespace),
        "/api/v1/namespaces/shop/serviceaccounts" => list("default", has.account),
        "/apis/apps/v1/namespaces/shop/deployments/web" if has.namespace => {
            (200, json!({"kind": "Status", "details": {"uid": "a-1"}}))
        }
        _ => (404, json!({"kind": "Status", "code": 404, "message": "namespaces \"shop\" not found"})),
    }
}

fn deployment() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "namespace": "shop"}})
}

async fn applied(api: &ClusterApi, object: &Value) -> Result<(), ClusterError> {
    tokio::time::timeout(Duration::from_secs(20), api.apply_manifest(object)).await.unwrap()
}

#[tokio::test]
async fn a_missing_namespace_is_reported_by_the_api() {
    let (api, _) = api(&Pki::new(), Has { namespace: false, account: false }).await;
    let refused = applied(&api, &deployment()).await.unwrap_err();
    assert_eq!(refused.to_string(), "server-1: kubernetes api answered 404: namespaces \"shop\" not found");
}

#[tokio::test]
async fn workloads_wait_for_the_default_service_account() {
    let pki = Pki::new();
    let (ready, _) = api(&pki, Has { namespace: true, account: true }).await;
    applied(&ready, &deployment()).await.unwrap();
    let (early, asked) = api(&pki, Has { namespace: true, account: false }).await;
    let object = deployment();
    let applying = tokio::time::timeout(Duration::from_millis(500), early.apply_manifest(&object));
    assert!(applying.await.is_err());
    assert!(!asked.lock().unwrap().iter().any(|path| path.contains("/deployments/web")));
}

#[tokio::test]
async fn unreachable_apis_and_unknown_kinds_fail_immediately() {
    let pki = Pki::new();
    let gone = client(&pki, closed_port());
    assert!(matches!(applied(&gone, &deployment()).await, Err(ClusterError::Unavailable { .. })));
    let (api, _) = api(&pki, Has { namespace: true, account: true }).await;
    for (version, has_to_be_there) in [
        ("v1", true),
        ("apps/v1", true),
        ("extensions/v1beta1", true),
        ("networking.k8s.io/v1", true),
        ("gateway.networking.k8s.io/v1", false),
        ("bakery.example.com/v1", false),
    ] {
        let unknown = json!({"apiVersion": version, "kind": "Cake", "metadata": {"name": "web"}});
        let error = applied(&api, &unknown).await.unwrap_err();
        assert_eq!(error.to_string(), format!("server-1: the API knows no {version} Cake"));
        let can_be_defined = !has_to_be_there;
        assert!(
            matches!(error, ClusterError::UnknownKind { can_be_defined: can, .. } if can == can_be_defined),
            "{version}"
        );
    }
}

#[tokio::test]
async fn a_kind_is_found_in_any_version_of_its_group() {
    let (api, asked) = api(&Pki::new(), Has { namespace: true, account: true }).await;
    for (name, version, requests) in [
        ("deployment", "apps/v1", 3),
        ("bgppeer", "metallb.io/v1beta2", 5),
        ("l2advertisement", "metallb.io/v1beta1", 6),
        ("l2advertisements.metallb.io", "metallb.io/v1beta1", 3),
    ] {
        asked.lock().unwrap().clear();
        assert_eq!(api.kind_named(name).await.unwrap().version, version, "{name}");
        assert_eq!(asked.lock().unwrap().len(), requests, "{name}");
    }
}

#[tokio::test]
async fn an_unknown_kind_error_lists_unresponsive_groups() {
    let (api, _) = api(&Pki::new(), Has { namespace: true, account: true }).await;
    let unknown = api.kind_named("deploymnt").await.unwrap_err();
    assert_eq!(unknown.to_string(), "server-1: the API knows no deploymnt, and metrics.k8s.io/v1beta1 did not answer");
    let unknown = api.kind_named("cakes.metallb.io").await.unwrap_err();
    assert_eq!(unknown.to_string(), "server-1: the API knows no cakes.metallb.io");
}

#[tokio::test]
async fn a_kind_is_lacking_only_where_nothing_can_define_it() {
    let (api, _) = api(&Pki::new(), Has { namespace: true, account: true }).await;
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
async fn an_object_without_a_namespace_is_in_the_default_one() {
    let (api, _) = api(&Pki::new(), Has { namespace: true, account: true }).await;
    for metadata in [json!({"name": "web"}), json!({"name": "web", "namespace": ""})] {
        let object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata});
        assert_eq!(api.query_of(&object).await.unwrap().namespace, "default", "{object}");
    }
}

#[tokio::test]
async fn deletion_cascades_to_dependents() {
    let (api, asked) = api(&Pki::new(), Has { namespace: true, account: true }).await;
    let deleted = api.delete_manifest(&deployment()).await.unwrap().unwrap();
    assert_eq!((deleted.query.name.as_deref(), deleted.uid.as_deref()), (Some("web"), Some("a-1")));
    let expected = "/apis/apps/v1/namespaces/shop/deployments/web?propagationPolicy=Background";
    assert_eq!(asked.lock().unwrap().last().unwrap(), expected);
}

#[tokio::test]
async fn an_object_is_gone_with_the_definition_of_its_kind() {
    let (api, _) = api(&Pki::new(), Has { namespace: true, account: true }).await;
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
    let (api, _) = api(&Pki::new(), Has { namespace: true, account: true }).await;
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
