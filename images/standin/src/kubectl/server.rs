//! The API client of `k3s kubectl`. Connects using a kubeconfig, and resolves kinds by any of their names.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::http_client::{Answer, Client, Endpoint};
use crate::json_lines::Lines;
use crate::kubectl::KubectlError;
use crate::objects::kinds::{self, Kind};
use crate::tls;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster's API.
pub(crate) struct Server {
    client: Client,
    /// For server-side apply, whose bodies have another type.
    applier: Client,
    /// For lists as tables.
    tables: Client,
    pub(crate) namespace: String,
}

/// The characters to percent-encode in a URL: all except letters, digits and these four.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes a text for a URL.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

impl Server {
    /// Reads a kubeconfig with embedded certificates, as k3s writes it.
    pub(crate) fn open(path: PathBuf, namespace: Option<String>) -> Result<Self, KubectlError> {
        let error = |detail: String| KubectlError::Config { path: path.display().to_string(), detail };
        let text = std::fs::read_to_string(&path).map_err(|e| error(e.to_string()))?;
        let field = |name: &str| {
            text.lines()
                .find_map(|l| l.trim().strip_prefix(name).and_then(|v| v.strip_prefix(": ")))
                .ok_or_else(|| error(format!("missing field {name}")))
        };
        let decoded = |name: &str| STANDARD.decode(field(name)?).map_err(|e| error(format!("{name}: {e}")));
        let identity = tls::identity_pem(&decoded("client-certificate-data")?, &decoded("client-key-data")?)
            .map_err(|e| error(e.to_string()))?;
        let config =
            tls::client(&decoded("certificate-authority-data")?, Some(identity)).map_err(|e| error(e.to_string()))?;
        let endpoint = Endpoint::parse(field("server")?, 6443)?;
        Ok(Self {
            client: Client::new(endpoint.clone(), config.clone()),
            tables: Client::new(endpoint.clone(), config.clone())
                .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io,application/json")?,
            applier: Client::new(endpoint, config).content_type("application/apply-patch+yaml"),
            namespace: namespace.unwrap_or_else(|| "default".to_owned()),
        })
    }

    pub(crate) async fn raw(&self, path: &str) -> Result<Vec<u8>, KubectlError> {
        check(self.client.get(path, TIMEOUT).await?)
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, KubectlError> {
        json(&self.raw(path).await?)
    }

    pub(crate) async fn table(&self, path: &str) -> Result<Value, KubectlError> {
        json(&check(self.tables.get(path, TIMEOUT).await?)?)
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<Value, KubectlError> {
        json(&check(self.client.request(Method::DELETE, path, Vec::new(), TIMEOUT).await?)?)
    }

    pub(crate) async fn apply(&self, path: &str, object: &Value) -> Result<Value, KubectlError> {
        let body = object.to_string().into_bytes();
        json(&check(self.applier.request(Method::PATCH, path, body, TIMEOUT).await?)?)
    }

    pub(crate) async fn watch(&self, path: &str) -> Result<Lines, KubectlError> {
        let response = self.client.open(Method::GET, path, Vec::new()).await?;
        if response.status().is_success() {
            return Ok(Lines::new(response.into_body()));
        }
        Err(KubectlError::Server {
            reason: response.status().to_string(),
            message: "failed to start the watch".to_owned(),
        })
    }

    /// The kind that `word` names: a plural, a singular, a short name, with or without its group.
    pub(crate) async fn kind(&self, word: &str) -> Result<Kind, KubectlError> {
        let word = word.to_lowercase();
        if let Some(kind) = kinds::built_in_kinds().into_iter().find(|kind| kind.is_called(&word)) {
            return Ok(kind);
        }
        let definitions = self.get("/apis/apiextensions.k8s.io/v1/customresourcedefinitions").await?;
        let custom = definitions["items"].as_array().into_iter().flatten().flat_map(kinds::of_definition);
        custom.into_iter().find(|kind| kind.is_called(&word)).ok_or(KubectlError::NoKind(word))
    }

    /// The API path of a kind's objects: in `namespace`, or else in that of the command line; with
    /// `all`, in every namespace.
    pub(crate) fn path(&self, kind: &Kind, namespace: Option<&str>, all: bool) -> String {
        let root = if kind.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", kind.group) };
        let within = if kind.namespaced && !all {
            format!("namespaces/{}/", encode(namespace.unwrap_or(&self.namespace)))
        } else {
            String::new()
        };
        format!("{root}/{}/{within}{}", kind.version, kind.plural)
    }
}

fn json(body: &[u8]) -> Result<Value, KubectlError> {
    let internal =
        |e: serde_json::Error| KubectlError::Server { reason: "InternalError".to_owned(), message: e.to_string() };
    serde_json::from_slice(body).map_err(internal)
}

fn check(answer: Answer) -> Result<Vec<u8>, KubectlError> {
    if answer.status.is_success() {
        return Ok(answer.body.to_vec());
    }
    let status: Option<Value> = serde_json::from_slice(&answer.body).ok();
    let part = |name: &str| status.as_ref().and_then(|s| s[name].as_str()).map(str::to_owned);
    Err(KubectlError::Server {
        reason: part("reason").unwrap_or_else(|| "InternalError".to_owned()),
        message: part("message").unwrap_or_else(|| {
            let text = String::from_utf8_lossy(&answer.body);
            format!("an error on the server ({text:?}) has prevented the request from succeeding")
        }),
    })
}
