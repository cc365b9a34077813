//! Runs the commands of `k3s kubectl`.

use std::io::Read as _;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::kubectl::args::{Condition, Request};
use crate::kubectl::server::{Server, encode};
use crate::kubectl::{KubectlError, jsonpath, print};
use crate::logfmt;
use crate::object_fields;
use crate::objects::kinds::Kind;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_FILE_BYTES: u64 = 16 << 20;

/// A kind, and the names of the selected objects. No names means all objects.
struct Selection {
    kind: Kind,
    names: Vec<String>,
}

/// Reads `TYPE[,TYPE] NAME...` or `TYPE/NAME...`.
async fn wanted(server: &Server, operands: &[String]) -> Result<Vec<Selection>, KubectlError> {
    let mut wanted: Vec<Selection> = Vec::new();
    if operands.iter().any(|word| word.contains('/')) {
        for word in operands {
            let (kind, name) = word.split_once('/').ok_or(KubectlError::Usage)?;
            wanted.push(Selection { kind: server.kind(kind).await?, names: vec![name.to_owned()] });
        }
        return Ok(wanted);
    }
    let (kinds, names) = operands.split_first().ok_or(KubectlError::Usage)?;
    for kind in kinds.split(',') {
        wanted.push(Selection { kind: server.kind(kind).await?, names: names.to_vec() });
    }
    Ok(wanted)
}

fn full_name(kind: &Kind, name: &str) -> String {
    let group = if kind.group.is_empty() { String::new() } else { format!(".{}", kind.group) };
    format!("{}{group}/{name}", kind.name.to_lowercase())
}

/// The API paths of the objects of a kind that a command line selects.
fn paths(server: &Server, request: &Request, wanted: &Selection) -> Vec<String> {
    let path = server.path(&wanted.kind, None, request.all_namespaces);
    if !wanted.names.is_empty() {
        return wanted.names.iter().map(|name| format!("{path}/{}", encode(name))).collect();
    }
    let selector = |name: &str, value: &Option<String>| value.as_ref().map(|v| format!("{name}={}", encode(v)));
    let selectors = [selector("labelSelector", &request.selector), selector("fieldSelector", &request.field_selector)];
    vec![format!("{path}?{}", selectors.into_iter().flatten().collect::<Vec<_>>().join("&"))]
}

/// The objects of a kind that a command line selects.
async fn find(server: &Server, request: &Request, wanted: &Selection) -> Result<Vec<Value>, KubectlError> {
    let mut found = Vec::new();
    for path in paths(server, request, wanted) {
        let mut answer = match server.get(&path).await {
            Err(error) if error.is_not_found() && request.ignore_not_found => continue,
            answer => answer?,
        };
        if !wanted.names.is_empty() {
            found.push(answer);
            continue;
        }
        for item in answer["items"].as_array_mut().into_iter().flatten() {
            item["apiVersion"] = json!(wanted.kind.api_version());
            item["kind"] = json!(wanted.kind.name);
            found.push(item.take());
        }
    }
    Ok(found)
}

/// Prints the objects of a kind as a table.
async fn print_table(server: &Server, request: &Request, wanted: &Selection) -> Result<(), KubectlError> {
    let mut merged: Option<Value> = None;
    for path in paths(server, request, wanted) {
        let mut table = match server.table(&path).await {
            Err(error) if error.is_not_found() && request.ignore_not_found => continue,
            table => table?,
        };
        match merged.as_mut().and_then(|merged| merged["rows"].as_array_mut()) {
            Some(rows) => rows.append(table["rows"].as_array_mut().unwrap_or(&mut Vec::new())),
            None => merged = Some(table),
        }
    }
    let Some(merged) = merged else { return Ok(()) };
    let namespaced = wanted.kind.namespaced;
    if merged["rows"].as_array().is_none_or(Vec::is_empty) {
        let all = request.all_namespaces || !namespaced;
        let place = if all { String::new() } else { format!(" in {} namespace", server.namespace) };
        logfmt::raw_line(&format!("No resources found{place}."));
    } else {
        crate::print(&print::table(&merged, request.output == "wide", request.all_namespaces && namespaced));
    }
    Ok(())
}

pub(super) async fn get(server: &Server, request: &Request) -> Result<(), KubectlError> {
    let all = wanted(server, &request.operands).await?;
    let single = matches!(all.as_slice(), [one] if one.names.len() == 1);
    let mut objects = Vec::new();
    for one in &all {
        if matches!(request.output.as_str(), "" | "wide") {
            print_table(server, request, one).await?;
            continue;
        }
        let found = find(server, request, one).await?;
        if request.output == "name" {
            found.iter().for_each(|o| crate::print(&format!("{}\n", full_name(&one.kind, object_fields::name(o)))));
        }
        objects.extend(found);
    }
    let document = match objects.as_slice() {
        [one] if single => one.clone(),
        // A single missing object with `--ignore-not-found` gives no output, not an empty list.
        [] if single => return Ok(()),
        _ => json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": objects}),
    };
    match request.output.as_str() {
        "json" => crate::print(&format!("{document:#}\n")),
        "yaml" => crate::print(&crate::yaml::text(&document)),
        output => {
            if let Some(template) = output.strip_prefix("jsonpath=") {
                let text = jsonpath::render(template, &document);
                crate::print(&text.ok_or_else(|| KubectlError::Template(template.to_owned()))?);
            }
        }
    }
    Ok(())
}

/// The objects in a file, or in standard input for `-`. Lists are flattened.
fn read(path: &str) -> Result<Vec<Value>, KubectlError> {
    let error = |detail: String| KubectlError::File { path: path.to_owned(), detail };
    let mut text = String::new();
    let source: Box<dyn std::io::Read> = if path == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(|e| error(e.to_string()))?)
    };
    source.take(MAX_FILE_BYTES).read_to_string(&mut text).map_err(|e| error(e.to_string()))?;
    let mut objects = Vec::new();
    for value in crate::yaml::values(&text) {
        let value = value.map_err(error)?;
        match value["items"].as_array() {
            Some(items) if value["kind"].as_str().is_some_and(|k| k.ends_with("List")) => objects.extend(items.clone()),
            _ if value.is_null() => {}
            _ => objects.push(value),
        }
    }
    if objects.is_empty() { Err(error("no objects passed".to_owned())) } else { Ok(objects) }
}

/// The kind of an object and the path to it.
async fn locate(server: &Server, object: &Value) -> Result<(Kind, String), KubectlError> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (version, name) = (text(&object["apiVersion"]), text(&object["kind"]));
    let group = version.split_once('/').map_or("", |(group, _)| group);
    let word = if group.is_empty() { name.clone() } else { format!("{name}.{group}") };
    let kind = server.kind(&word).await?;
    if kind.api_version() != version {
        return Err(KubectlError::NoKind(format!("{name} in version {version}")));
    }
    let path = server.path(&kind, object["metadata"]["namespace"].as_str(), false);
    let path = format!("{path}/{}", encode(object_fields::name(object)));
    Ok((kind, path))
}

pub(super) async fn apply(server: &Server, request: &Request) -> Result<(), KubectlError> {
    let manager = if request.server_side { "kubectl" } else { "kubectl-client-side-apply" };
    for file in &request.files {
        for object in read(file)? {
            let (kind, path) = locate(server, &object).await?;
            let before = match server.get(&path).await {
                Ok(before) => Some(before),
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error),
            };
            let after = server.apply(&format!("{path}?fieldManager={manager}&force=true"), &object).await?;
            let done = match before {
                _ if request.server_side => "serverside-applied",
                None => "created",
                Some(before) if before == after => "unchanged",
                Some(_) => "configured",
            };
            crate::print(&format!("{} {done}\n", full_name(&kind, object_fields::name(&object))));
        }
    }
    Ok(())
}

pub(super) async fn delete(server: &Server, request: &Request) -> Result<(), KubectlError> {
    let mut targets = Vec::new();
    for file in &request.files {
        for object in read(file)? {
            let (kind, path) = locate(server, &object).await?;
            targets.push((kind, object_fields::name(&object).to_owned(), path));
        }
    }
    if !request.operands.is_empty() {
        for one in wanted(server, &request.operands).await? {
            if one.names.is_empty() && !request.all && request.selector.is_none() {
                return Err(KubectlError::Usage);
            }
            for object in find(server, request, &one).await? {
                let path = server.path(&one.kind, object["metadata"]["namespace"].as_str(), false);
                let name = object_fields::name(&object).to_owned();
                targets.push((one.kind.clone(), name.clone(), format!("{path}/{}", encode(&name))));
            }
        }
    }
    for (kind, name, path) in &targets {
        match server.delete(path).await {
            Err(error) if error.is_not_found() && request.ignore_not_found => continue,
            deleted => deleted?,
        };
        let shown = full_name(kind, name).replacen('/', " \"", 1);
        crate::print(&format!("{shown}\" deleted\n"));
    }
    let deadline = request.timeout.map(|timeout| Instant::now() + timeout);
    for (kind, name, path) in targets.iter().filter(|_| request.wait) {
        let gone = wait_for(server, path, name, |object| object.is_none());
        with_deadline(deadline, gone, &full_name(kind, name)).await?;
    }
    Ok(())
}

/// Runs `work`, and fails if it does not finish by the deadline.
async fn with_deadline(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<(), KubectlError>>,
    what: &str,
) -> Result<(), KubectlError> {
    match deadline {
        None => work.await,
        Some(at) => {
            tokio::time::timeout_at(at, work).await.unwrap_or_else(|_| Err(KubectlError::TimedOut(what.to_owned())))
        }
    }
}

/// Watches the object at `path` until `done` returns true.
async fn wait_for(
    server: &Server,
    path: &str,
    name: &str,
    done: impl Fn(Option<&Value>) -> bool,
) -> Result<(), KubectlError> {
    let collection = path.rsplit_once('/').map_or(path, |(collection, _)| collection);
    let selector = format!("fieldSelector={}", encode(&format!("metadata.name={name}")));
    loop {
        let list = server.get(&format!("{collection}?{selector}")).await?;
        if done(list["items"].get(0)) {
            return Ok(());
        }
        let version = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let mut events = server.watch(&format!("{collection}?watch=true&{selector}&resourceVersion={version}")).await?;
        // If the watch ends, the object is read again and a new watch begins.
        while let Some(line) = events.next().await? {
            let event: Value = serde_json::from_slice(&line).unwrap_or_default();
            let object = match event["type"].as_str() {
                Some("ADDED" | "MODIFIED") => Some(&event["object"]),
                Some("DELETED") => None,
                _ => break,
            };
            if done(object) {
                return Ok(());
            }
        }
    }
}

fn holds(condition: &Condition, object: Option<&Value>) -> bool {
    match (condition, object) {
        (Condition::Deleted, object) => object.is_none(),
        (_, None) => false,
        (Condition::Created, Some(_)) => true,
        (Condition::Status(name, wanted), Some(object)) => {
            let all = object["status"]["conditions"].as_array().into_iter().flatten();
            let same = |value: &Value, text: &str| value.as_str().is_some_and(|v| v.eq_ignore_ascii_case(text));
            all.into_iter().any(|c| same(&c["type"], name) && same(&c["status"], wanted))
        }
        (Condition::Field(path, wanted), Some(object)) => {
            let found = jsonpath::render(path, object).unwrap_or_default();
            wanted.as_ref().map_or(!found.is_empty(), |wanted| found == *wanted)
        }
    }
}

pub(super) async fn wait(server: &Server, request: &Request, condition: &Condition) -> Result<(), KubectlError> {
    if let Condition::Field(path, _) = condition {
        jsonpath::render(path, &Value::Null).ok_or_else(|| KubectlError::Template(path.clone()))?;
    }
    let deadline = Some(Instant::now() + request.timeout.unwrap_or(WAIT_TIMEOUT));
    for one in wanted(server, &request.operands).await? {
        let mut names = one.names.clone();
        if names.is_empty() {
            names = find(server, request, &one).await?.iter().map(|o| object_fields::name(o).to_owned()).collect();
        }
        for name in names {
            let path = format!("{}/{}", server.path(&one.kind, None, false), encode(&name));
            let shown = full_name(&one.kind, &name);
            // A condition or a field needs an existing object: only `create` waits for one.
            if matches!(condition, Condition::Status(..) | Condition::Field(..)) {
                server.get(&path).await?;
            }
            let resource = format!("{}/{name}", one.kind.plural);
            with_deadline(deadline, wait_for(server, &path, &name, |o| holds(condition, o)), &resource).await?;
            crate::print(&format!("{shown} condition met\n"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_hold_or_not() {
        let object = json!({"status": {"phase": "Active", "conditions": [{"type": "Ready", "status": "True"}]}});
        let status = |status: &str| Condition::Status("ready".into(), status.into());
        assert!(holds(&status("true"), Some(&object)) && !holds(&status("False"), Some(&object)));
        assert!(holds(&Condition::Field("{.status.phase}".into(), Some("Active".into())), Some(&object)));
        assert!(!holds(&Condition::Field("{.status.other}".into(), None), Some(&object)));
        assert!(holds(&Condition::Deleted, None) && !holds(&Condition::Created, None));
    }
}
