//! Routes requests of the Kubernetes API: finds the kind and the verb of a path and a method.

use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Method, Response};
use serde_json::{Value, json};

use crate::api::selector::Query;
use crate::api::{App, Body, discovery, respond, scale, verbs, watch};
use crate::objects::error::ApiError;
use crate::objects::kinds::{self, Kind};

/// Which part of an object a path names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Whole,
    Status,
    Scale,
}

/// The target of a path: all objects of a kind, one object, or a subresource of it.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) kind: Kind,
    pub(super) namespace: Option<String>,
    pub(super) name: Option<String>,
    pub(super) part: Part,
}

fn version() -> Value {
    json!({
        "major": "0", "minor": "0", "gitVersion": crate::version::version(), "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z", "goVersion": "", "compiler": "rustc",
        "platform": format!("linux/{}", crate::version::ARCH),
    })
}

pub(super) async fn route(app: &App, parts: &Parts, path: &str, query: &Query, body: Incoming) -> Response<Body> {
    answer(app, parts, path, query, body).await.unwrap_or_else(|error| respond::refusal(&error))
}

async fn answer(
    app: &App,
    parts: &Parts,
    path: &str,
    query: &Query,
    body: Incoming,
) -> Result<Response<Body>, ApiError> {
    let get = parts.method == Method::GET || parts.method == Method::HEAD;
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    let (group, version_name, rest) = match segments.as_slice() {
        ["version"] if get => return Ok(respond::json(200, &version())),
        ["openapi", "v2"] if get => return Ok(discovery::openapi(&parts.headers)),
        ["api"] if get => return Ok(discovery::core(app)),
        ["apis"] if get => return discovery::groups(app, None).await,
        ["apis", group] if get => return discovery::groups(app, Some(group)).await,
        ["api", version] if get => return discovery::resources(app, "", version).await,
        ["apis", group, version] if get => return discovery::resources(app, group, version).await,
        ["api", version, rest @ ..] => ("", *version, rest),
        ["apis", group, version, rest @ ..] => (*group, *version, rest),
        _ => return Err(ApiError::no_such_path()),
    };
    let target = target(app, group, version_name, rest).await?;
    if get && target.name.is_none() {
        if query.is_true("watch") {
            return watch::start(app, target, query).await;
        }
        return verbs::list(app, &target, &parts.headers, query).await;
    }
    match parts.method {
        Method::GET | Method::HEAD => verbs::get(app, &target, &parts.headers).await,
        Method::POST if target.name.is_none() => verbs::create(app, &target, parts, query, body).await,
        Method::PUT if target.name.is_some() => verbs::replace(app, &target, parts, query, body).await,
        Method::PATCH if target.name.is_some() => verbs::patch(app, &target, parts, query, body).await,
        Method::DELETE if target.part == Part::Whole => verbs::delete(app, &target, query, body).await,
        _ => Err(ApiError::method_not_allowed()),
    }
}

async fn target(app: &App, group: &str, version: &str, rest: &[&str]) -> Result<Target, ApiError> {
    let (namespace, plural, rest) = match rest {
        // `namespaces/NAME` and `namespaces/NAME/status` are the namespace itself.
        ["namespaces", namespace, plural, rest @ ..] if !(group.is_empty() && *plural == "status") => {
            (Some(*namespace), *plural, rest)
        }
        [plural, rest @ ..] => (None, *plural, rest),
        [] => return Err(ApiError::no_such_path()),
    };
    let (name, part) = match rest {
        [] => (None, Part::Whole),
        [name] => (Some(*name), Part::Whole),
        [name, "status"] => (Some(*name), Part::Status),
        [name, "scale"] => (Some(*name), Part::Scale),
        _ => return Err(ApiError::no_such_path()),
    };
    let kind = kinds::find(&app.etcd, group, version, plural).await?;
    // Namespaced objects can be listed without a namespace, but a single one needs it.
    let fits = if kind.namespaced { namespace.is_some() || name.is_none() } else { namespace.is_none() };
    let has_part = match part {
        Part::Whole => true,
        Part::Status => kind.has_status,
        Part::Scale => scale::has_scale(&kind),
    };
    if !fits || !has_part {
        return Err(ApiError::no_such_path());
    }
    let owned = |text: Option<&str>| text.map(super::selector::percent_decode);
    Ok(Target { kind, namespace: owned(namespace), name: owned(name), part })
}
