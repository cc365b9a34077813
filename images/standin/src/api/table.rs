//! Formats objects as tables, which clients request for printing. Common kinds have the columns of a real API server;
//! the others have only name and age.

use hyper::HeaderMap;
use hyper::header::ACCEPT;
use serde_json::{Value, json};

use crate::object_fields;
use crate::objects::kinds::Kind;

/// Whether a client asks for a table.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).and_then(|a| a.to_str().ok()).is_some_and(|accept| {
        let first = accept.split(',').next().unwrap_or_default();
        first.contains("as=Table") && first.contains("v=v1;") && first.starts_with("application/json")
    })
}

/// The columns between name and age, those after the age, and those that are only in wide tables.
fn columns(kind: &Kind) -> (&'static [&'static str], &'static [&'static str], &'static [&'static str]) {
    match kind.plural.as_str() {
        _ if kind.custom => (&[], &[], &[]),
        "nodes" => (
            &["Status", "Roles"],
            &["Version"],
            &["Internal-IP", "External-IP", "OS-Image", "Kernel-Version", "Container-Runtime"],
        ),
        "namespaces" | "persistentvolumeclaims" | "persistentvolumes" => (&["Status"], &[], &[]),
        "pods" => (&["Ready", "Status", "Restarts"], &[], &["IP", "Node"]),
        "deployments" => (&["Ready", "Up-to-date", "Available"], &[], &[]),
        "statefulsets" => (&["Ready"], &[], &[]),
        "configmaps" => (&["Data"], &[], &[]),
        "secrets" => (&["Type", "Data"], &[], &[]),
        "services" => (&["Type", "Cluster-IP", "External-IP", "Port(s)"], &[], &[]),
        _ => (&[], &[], &[]),
    }
}

fn roles(node: &Value) -> String {
    let labels = node["metadata"]["labels"].as_object();
    let mut roles: Vec<&str> =
        labels.into_iter().flatten().filter_map(|(k, _)| k.strip_prefix("node-role.kubernetes.io/")).collect();
    roles.sort_unstable();
    if roles.is_empty() { "<none>".to_owned() } else { roles.join(",") }
}

fn ports(service: &Value) -> String {
    let ports = service["spec"]["ports"].as_array().into_iter().flatten();
    let ports = ports.map(|p| {
        let node_port = p["nodePort"].as_u64().map(|n| format!(":{n}")).unwrap_or_default();
        format!("{}{node_port}/{}", p["port"], p["protocol"].as_str().unwrap_or("TCP"))
    });
    ports.collect::<Vec<_>>().join(",")
}

fn cell(kind: &Kind, object: &Value, column: &str) -> Value {
    let (spec, status) = (&object["spec"], &object["status"]);
    let text = |v: &Value| json!(v.as_str().filter(|t| !t.is_empty()).unwrap_or("<none>"));
    let number = |v: &Value| v.as_u64().unwrap_or_default();
    let info = &status["nodeInfo"];
    let address = |wanted: &str| {
        let found = status["addresses"].as_array().into_iter().flatten().find(|a| a["type"] == wanted);
        found.map_or(json!("<none>"), |a| text(&a["address"]))
    };
    match (kind.name.as_str(), column) {
        ("Node", "Status") => {
            let ready = object_fields::condition(object, "Ready").is_some_and(|c| c["status"] == "True");
            let cordoned = if spec["unschedulable"] == true { ",SchedulingDisabled" } else { "" };
            json!(format!("{}{cordoned}", if ready { "Ready" } else { "NotReady" }))
        }
        ("Node", "Roles") => json!(roles(object)),
        ("Node", "Version") => text(&info["kubeletVersion"]),
        ("Node", "Internal-IP") => address("InternalIP"),
        ("Node", "External-IP") => address("ExternalIP"),
        ("Node", "OS-Image") => text(&info["osImage"]),
        ("Node", "Kernel-Version") => text(&info["kernelVersion"]),
        ("Node", "Container-Runtime") => text(&info["containerRuntimeVersion"]),
        ("Pod", "Ready") => {
            let containers = status["containerStatuses"].as_array().map(Vec::as_slice).unwrap_or_default();
            let ready = containers.iter().filter(|c| c["ready"] == true).count();
            json!(format!("{ready}/{}", spec["containers"].as_array().map(Vec::len).unwrap_or_default()))
        }
        ("Pod", "Restarts") => {
            let containers = status["containerStatuses"].as_array().into_iter().flatten();
            json!(containers.map(|c| number(&c["restartCount"])).sum::<u64>())
        }
        ("Pod", "IP") => text(&status["podIP"]),
        ("Pod", "Node") => text(&spec["nodeName"]),
        (_, "Ready") => json!(format!("{}/{}", number(&status["readyReplicas"]), number(&spec["replicas"]))),
        (_, "Up-to-date") => json!(number(&status["updatedReplicas"])),
        (_, "Available") => json!(number(&status["availableReplicas"])),
        (_, "Data") => json!(object["data"].as_object().map(serde_json::Map::len).unwrap_or_default()),
        (_, "Status") => text(&status["phase"]),
        ("Secret", "Type") => text(&object["type"]),
        (_, "Type") => text(&spec["type"]),
        (_, "Cluster-IP") => text(&spec["clusterIP"]),
        (_, "External-IP") => text(&status["loadBalancer"]["ingress"][0]["ip"]),
        (_, "Port(s)") => json!(ports(object)),
        _ => Value::Null,
    }
}

fn age(object: &Value, now: jiff::Timestamp) -> String {
    let created = object["metadata"]["creationTimestamp"].as_str().unwrap_or_default();
    let Ok(created) = created.parse::<jiff::Timestamp>() else {
        return "<unknown>".to_owned();
    };
    let s = (now.as_second() - created.as_second()).max(0);
    match s {
        0..120 => format!("{s}s"),
        120..600 if s % 60 != 0 => format!("{}m{}s", s / 60, s % 60),
        120..10_800 => format!("{}m", s / 60),
        10_800..172_800 => format!("{}h", s / 3600),
        _ => format!("{}d", s / 86_400),
    }
}

pub(super) fn table(kind: &Kind, items: &[Value], metadata: &Value, now: jiff::Timestamp) -> Value {
    let (before, after, wide) = columns(kind);
    let column = |name: &str, priority: u8| {
        let format = if name == "Name" { "name" } else { "" };
        json!({"name": name, "type": "string", "format": format, "description": "", "priority": priority})
    };
    let narrow = ["Name"].iter().chain(before).chain(&["Age"]).chain(after);
    let head: Vec<Value> = narrow.map(|name| column(name, 0)).chain(wide.iter().map(|name| column(name, 1))).collect();
    let row = |item: &Value| {
        let mut cells = vec![json!(object_fields::name(item))];
        cells.extend(before.iter().map(|name| cell(kind, item, name)));
        cells.push(json!(age(item, now)));
        cells.extend(after.iter().chain(wide).map(|name| cell(kind, item, name)));
        let object =
            json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": item["metadata"]});
        json!({"cells": cells, "object": object})
    };
    json!({
        "kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": metadata, "columnDefinitions": head,
        "rows": items.iter().map(row).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::kinds::of_plural;

    #[test]
    fn node_table_has_the_usual_columns() {
        let node = json!({
            "metadata": {"name": "server-1", "creationTimestamp": "2026-11-21T02:32:29Z",
                "labels": {"node-role.kubernetes.io/control-plane": "true", "node-role.kubernetes.io/etcd": "true"}},
            "status": {"conditions": [{"type": "Ready", "status": "True"}], "nodeInfo": {"kubeletVersion": "v0"}},
        });
        let now = "2026-11-21T02:35:24Z".parse().unwrap();
        let table = table(&of_plural("", "nodes").unwrap(), &[node], &json!({}), now);
        let cells = table["rows"][0]["cells"].as_array().unwrap();
        assert_eq!(
            cells[..5],
            [json!("server-1"), json!("Ready"), json!("control-plane,etcd"), json!("2m55s"), json!("v0")]
        );
        let columns = table["columnDefinitions"].as_array().unwrap();
        assert_eq!(
            (columns.len(), &columns[4]["name"], &columns[5]["priority"]),
            (cells.len(), &json!("Version"), &json!(1))
        );
    }

    #[test]
    fn table_must_be_the_first_accepted_type() {
        let wanted = |accept: &str| is_wanted(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]));
        assert!(wanted("application/json;as=Table;v=v1;g=meta.k8s.io,application/json"));
        assert!(!wanted("application/json") && !wanted("*/*"));
    }
}
