//! Objects of any kind on a real server: which client requests succeed and which are rejected.

use std::time::Duration;

use serde_json::{Value, json};

use crate::common::{Api, Node};

const APPS: &str = "/apis/apps/v1/namespaces/demo/deployments";
const CONFIG_MAPS: &str = "/api/v1/namespaces/demo/configmaps";

fn deployment(replicas: u32, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "app", "labels": {"tier": "web"}},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": {"app": "x"}},
            "template": {
                "metadata": {"labels": {"app": "x"}},
                "spec": {"containers": [{"name": "main", "image": image}, {"name": "side", "image": "side:1"}]},
            },
        },
    })
}

fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn reason((code, answer): &(u16, Value)) -> (u16, &str) {
    assert_eq!((&answer["kind"], &answer["code"]), (&json!("Status"), &json!(code)), "{answer}");
    (*code, answer["reason"].as_str().unwrap_or_default())
}

/// Creates a namespace and waits until pods can be created in it.
async fn make_namespace(api: &Api, name: &str) {
    let (code, made) = api.post("/api/v1/namespaces", &json!({"metadata": {"name": name}})).await;
    assert_eq!((code, &made["status"]["phase"]), (201, &json!("Active")), "{made}");
    let accounts = format!("/api/v1/namespaces/{name}/serviceaccounts");
    api.wait_for(&accounts, "default", |account| account.is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_are_applied_watched_and_deleted_on_every_server() {
    let mut first = Node::new(10, 1);
    let mut second = Node::new(10, 2);
    first.start("server", &["--cluster-init"]);
    first.wait_ready();
    second.start("server", &["--server", &first.url(), "--token", &first.token()]);
    second.wait_ready();
    let (api, other) = (first.api(), second.api());

    discovery(&api).await;
    admission(&api).await;
    apply(&api, &other).await;
    updates(&api, &other).await;
    refusals(&api).await;
    lists(&api).await;
    too_old(&api, &first).await;
    definitions(&api, &other).await;
    deletions(&api, &other).await;
}

async fn discovery(api: &Api) {
    let groups = api.get("/apis").await;
    let names: Vec<&str> = groups["groups"].as_array().unwrap().iter().filter_map(|g| g["name"].as_str()).collect();
    assert!(names.contains(&"apps") && names.contains(&"batch"), "{names:?}");
    let kinds = api.get("/apis/apps/v1").await;
    assert_eq!((&kinds["kind"], &kinds["groupVersion"]), (&json!("APIResourceList"), &json!("apps/v1")));
    let deployments = kinds["resources"].as_array().unwrap().iter().find(|r| r["name"] == "deployments").unwrap();
    assert_eq!((&deployments["namespaced"], &deployments["kind"]), (&json!(true), &json!("Deployment")));
    let namespaces = api.get("/api/v1/namespaces").await;
    assert_eq!(namespaces["items"].as_array().unwrap().len(), 4, "{namespaces}");
    let service = api.get("/api/v1/namespaces/default/services/kubernetes").await;
    assert_eq!(service["spec"]["clusterIP"], "10.43.0.1");
}

/// Objects are refused as long as their namespace is missing.
async fn admission(api: &Api) {
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a", "image": "i"}]}});
    let refused = api.post("/api/v1/namespaces/demo/pods", &pod).await;
    assert_eq!(reason(&refused), (404, "NotFound"));
    assert_eq!(refused.1["message"], "namespaces \"demo\" not found");

    make_namespace(api, "demo").await;
    let (code, made) = api.post("/api/v1/namespaces/demo/pods", &pod).await;
    assert_eq!(
        (code, &made["status"]["phase"], &made["spec"]["restartPolicy"]),
        (201, &json!("Pending"), &json!("Always"))
    );
}

async fn apply(api: &Api, other: &Api) {
    let app = format!("{APPS}/app");
    let (code, dry) = api.apply(&app, "&dryRun=All", &deployment(2, "main:1")).await;
    assert_eq!((code, &dry["spec"]["replicas"]), (201, &json!(2)), "{dry}");
    assert_eq!(reason(&api.send("GET", &app, "", &Value::Null).await), (404, "NotFound"), "a dry run stores nothing");

    let watching = tokio::spawn({
        let (other, version) = (other.clone(), api.get(APPS).await["metadata"]["resourceVersion"].clone());
        async move {
            let query = format!("{APPS}?watch=true&timeoutSeconds=30&resourceVersion={}", version.as_str().unwrap());
            let mut events = other.watch(&query).await;
            let mut seen = Vec::new();
            while seen.len() < 3 {
                let event = events.next().await.unwrap();
                seen.push((event["type"].clone(), event["object"]["spec"]["replicas"].clone()));
            }
            seen
        }
    });
    let (code, made) = api.apply(&app, "", &deployment(2, "main:1")).await;
    assert_eq!((code, &made["metadata"]["generation"], &made["status"]), (201, &json!(1), &json!({})), "{made}");
    let (code, same) = api.apply(&app, "", &deployment(2, "main:1")).await;
    assert_eq!((code, &same), (200, &made), "the same again is no change");

    // Another client scales it: the next apply overwrites that.
    let scale = json!({"spec": {"replicas": 5}});
    let (code, scaled) = other.send("PATCH", &app, "application/merge-patch+json", &scale).await;
    assert_eq!((code, &scaled["spec"]["replicas"], &scaled["metadata"]["generation"]), (200, &json!(5), &json!(2)));
    let mut less = deployment(3, "main:2");
    less["spec"]["template"]["spec"]["containers"].as_array_mut().unwrap().pop();
    let (code, forced) = api.apply(&app, "&force=true", &less).await;
    assert_eq!((code, &forced["spec"]["replicas"]), (200, &json!(3)), "{forced}");
    let containers = &forced["spec"]["template"]["spec"]["containers"];
    assert_eq!(containers, &json!([{"name": "main", "image": "main:2"}]), "what is no longer applied goes");

    let seen = tokio::time::timeout(Duration::from_secs(20), watching).await.unwrap().unwrap();
    assert_eq!(seen, [("ADDED", 2), ("MODIFIED", 5), ("MODIFIED", 3)].map(|(kind, n)| (json!(kind), json!(n))));
}

async fn updates(api: &Api, other: &Api) {
    let app = format!("{APPS}/app");
    // A write to the status changes only the status.
    let condition = json!({"type": "Available", "status": "True"});
    let status = json!({"spec": {"replicas": 9}, "status": {"conditions": [condition]}});
    let (code, set) = api.send("PATCH", &format!("{app}/status"), "application/merge-patch+json", &status).await;
    assert_eq!((code, &set["spec"]["replicas"]), (200, &json!(3)), "{set}");
    let mut found = other.get(&app).await;
    assert_eq!(found["status"]["conditions"][0], condition);

    // A write that is based on an older state does not overwrite a newer one.
    let old = found.clone();
    found["metadata"]["annotations"] = json!({"note": "1"});
    let (code, put) = api.send("PUT", &app, "application/json", &found).await;
    assert_eq!((code, &put["status"]["conditions"][0]), (200, &condition));
    assert_eq!(reason(&other.send("PUT", &app, "application/json", &old).await), (409, "Conflict"));

    let scale = json!({"spec": {"replicas": 4}});
    let (code, scaled) = api.send("PATCH", &format!("{app}/scale"), "application/merge-patch+json", &scale).await;
    assert_eq!((code, &scaled["kind"], &scaled["spec"]["replicas"]), (200, &json!("Scale"), &json!(4)), "{scaled}");
    assert_eq!(other.get(&app).await["spec"]["replicas"], 4);

    let selected = |query: &str| {
        let (other, path) = (other.clone(), format!("{APPS}?{query}"));
        async move { other.get(&path).await["items"].as_array().unwrap().len() }
    };
    assert_eq!(selected("labelSelector=tier%3Dweb").await, 1);
    assert_eq!(selected("labelSelector=tier%3Ddb").await, 0);
    assert_eq!(selected("fieldSelector=metadata.name%3Dapp").await, 1);
}

async fn refusals(api: &Api) {
    for (object, why) in [
        (json!({"metadata": "a"}), "metadata: must be a map"),
        (json!({"metadata": {"name": "a", "labels": ["b"]}}), "metadata.labels: must be a map"),
        (json!({"metadata": {"name": "a"}, "data": "b"}), "data: must be a map"),
        (json!({"metadata": {}}), "metadata.name: must not be empty"),
        (json!({"metadata": {"name": "a/b"}}), "or contain '/'"),
    ] {
        let refused = api.post(CONFIG_MAPS, &object).await;
        assert_eq!(reason(&refused), (422, "Invalid"));
        assert!(refused.1["message"].as_str().unwrap().contains(why), "{}", refused.1);
    }
    let of_another_kind = api.post(APPS, &config_map("x", &json!({}))).await;
    assert_eq!(reason(&of_another_kind), (400, "BadRequest"));
    assert_eq!(reason(&api.send("GET", "/apis/nobody.example/v1/things", "", &Value::Null).await), (404, "NotFound"));
    let large = config_map("large", &json!({"a": "x".repeat(4 << 20)}));
    assert_eq!(reason(&api.post(CONFIG_MAPS, &large).await), (413, "RequestEntityTooLarge"));
}

async fn lists(api: &Api) {
    for name in ["a", "b", "c"] {
        assert_eq!(api.post(CONFIG_MAPS, &config_map(name, &json!({"k": name}))).await.0, 201);
    }
    assert_eq!(reason(&api.post(CONFIG_MAPS, &config_map("a", &json!({}))).await), (409, "AlreadyExists"));
    let list = api.get(&format!("{CONFIG_MAPS}?limit=2")).await;
    let names: Vec<&Value> = list["items"].as_array().unwrap().iter().map(|item| &item["metadata"]["name"]).collect();
    assert_eq!(names, ["a", "b", "c", "kube-root-ca.crt"]);
}

/// After a compaction, a watch from an old revision is refused.
async fn too_old(api: &Api, node: &Node) {
    assert_eq!(api.post(CONFIG_MAPS, &config_map("newer", &json!({}))).await.0, 201);
    let newest = api.get(CONFIG_MAPS).await["metadata"]["resourceVersion"].clone();
    node.compact(newest.as_str().unwrap()).await;
    let mut events = api.watch(&format!("{CONFIG_MAPS}?watch=true&resourceVersion=1")).await;
    let event = events.next().await.unwrap();
    assert_eq!((&event["type"], &event["object"]["code"]), (&json!("ERROR"), &json!(410)), "{event}");
    assert_eq!(api.delete(&format!("{CONFIG_MAPS}/newer")).await.0, 200);
}

/// A custom kind exists once its definition is established, and until that is deleted.
async fn definitions(api: &Api, other: &Api) {
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let name = "widgets.example.com";
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": name},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    });
    assert_eq!(api.apply(&format!("{definitions}/{name}"), "", &definition).await.0, 201);
    let established = |d: Option<&Value>| {
        let conditions = d.and_then(|d| d["status"]["conditions"].as_array());
        conditions.is_some_and(|all| all.iter().any(|c| c["type"] == "Established" && c["status"] == "True"))
    };
    other.wait_for(definitions, name, established).await;
    let kinds = other.get("/apis/example.com/v1").await;
    assert_eq!(kinds["resources"][0]["kind"], "Widget");

    let widgets = "/apis/example.com/v1/namespaces/demo/widgets";
    let widget =
        json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": [1, 2]}});
    assert_eq!(other.apply(&format!("{widgets}/w"), "", &widget).await.0, 201);
    assert_eq!(api.get(&format!("{widgets}/w")).await["spec"]["size"], json!([1, 2]));

    assert_eq!(api.delete(&format!("{definitions}/{name}")).await.0, 200);
    api.wait_for(definitions, name, |d| d.is_none()).await;
    assert_eq!(reason(&api.send("GET", widgets, "", &Value::Null).await), (404, "NotFound"));
}

/// An object is deleted at once, or when its last finalizer is removed. With a namespace,
/// everything in it is deleted.
async fn deletions(api: &Api, other: &Api) {
    let map = format!("{CONFIG_MAPS}/a");
    let (code, gone) = api.delete(&map).await;
    assert_eq!((code, &gone["status"], &gone["details"]["kind"]), (200, &json!("Success"), &json!("configmaps")));
    assert_eq!(reason(&api.delete(&map).await), (404, "NotFound"));

    let held = json!({"metadata": {"finalizers": ["example.com/held"]}});
    let map = format!("{CONFIG_MAPS}/b");
    assert_eq!(api.send("PATCH", &map, "application/merge-patch+json", &held).await.0, 200);
    assert!(api.delete(&map).await.1["metadata"]["deletionTimestamp"].is_string());
    let free = json!({"metadata": {"finalizers": null}});
    assert_eq!(other.send("PATCH", &map, "application/merge-patch+json", &free).await.0, 200);
    assert_eq!(reason(&api.delete(&map).await), (404, "NotFound"));

    assert_eq!(reason(&api.delete("/api/v1/namespaces/default").await), (403, "Forbidden"));
    let map = format!("{CONFIG_MAPS}/c");
    assert_eq!(api.send("PATCH", &map, "application/merge-patch+json", &held).await.0, 200);
    let (_, leaving) = api.delete("/api/v1/namespaces/demo").await;
    assert_eq!(leaving["status"]["phase"], "Terminating");
    assert_eq!(reason(&api.post(CONFIG_MAPS, &config_map("late", &json!({}))).await), (403, "Forbidden"));
    assert_eq!(other.send("PATCH", &map, "application/merge-patch+json", &free).await.0, 200);
    other.wait_for("/api/v1/namespaces", "demo", |namespace| namespace.is_none()).await;
    assert_eq!(api.get("/apis/apps/v1/deployments").await["items"], json!([]));
}
