//! Sends traces to the collector that OpenTelemetry's environment variables name.

use std::path::PathBuf;

use crate::{VariableError, pairs};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::Value;
use support::retry::Class;

use crate::notify::protobuf;
use crate::notify::send::{Client, RetryConfig, SendError, Target};

/// Maximum response size, in bytes.
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// The status codes that OTLP defines as retryable.
const RETRYABLE_STATUSES: [&str; 4] = ["429", "502", "503", "504"];

/// A collector of traces. The headers of its requests are secret.
pub struct Collector {
    to: Target,
    headers: HeaderMap,
    /// The encoding that the variables request; `None` if the harness may choose.
    encoding: Option<Encoding>,
}

/// The encodings of OTLP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Json,
    Protobuf,
}

impl Encoding {
    /// Returns the encoding for a protocol. An unknown protocol is ignored (`None`), as OpenTelemetry specifies.
    fn of(protocol: &str) -> Result<Option<Self>, CollectorError> {
        match protocol {
            "http/json" => Ok(Some(Self::Json)),
            "http/protobuf" => Ok(Some(Self::Protobuf)),
            "grpc" => Err(CollectorError::Protocol),
            other => {
                tracing::warn!("ignoring unknown OTLP protocol {other:?}: expected http/protobuf or http/json");
                Ok(None)
            }
        }
    }
}

/// Why no collector can be used.
#[derive(Debug, thiserror::Error)]
pub enum CollectorError {
    #[error(transparent)]
    Variable(#[from] VariableError),
    /// gRPC was requested, but only HTTP is supported.
    #[error(
        "OTEL_EXPORTER_OTLP_PROTOCOL is grpc, but only HTTP is supported: set it to http/protobuf and use the collector's HTTP port (4318)"
    )]
    Protocol,
    /// The collector's URL is unusable.
    #[error("{variable}")]
    Url {
        /// The variable with the URL.
        variable: &'static str,
        source: SendError,
    },
}

impl Collector {
    /// Finds the collector from the environment variables; `None` if they name none or disable traces.
    pub fn find(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, CollectorError> {
        let get = |name: &'static str| {
            let value = variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty());
            value.map(|value| (name, value))
        };
        let is_set_to = |name, word: &str| get(name).is_some_and(|(_, value)| value.eq_ignore_ascii_case(word));
        if is_set_to("OTEL_SDK_DISABLED", "true") || is_set_to("OTEL_TRACES_EXPORTER", "none") {
            return Ok(None);
        }
        let general = || {
            let (name, url) = get("OTEL_EXPORTER_OTLP_ENDPOINT")?;
            Some((name, format!("{}/v1/traces", url.trim_end_matches('/'))))
        };
        let Some((variable, url)) = get("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(general) else { return Ok(None) };
        // A variable for traces wins over the one for all signals.
        let either = |for_traces, general| get(for_traces).or_else(|| get(general));
        let protocol = either("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL");
        let encoding = protocol.map(|(_, protocol)| Encoding::of(&protocol)).transpose()?.flatten();
        let mut headers = HeaderMap::new();
        if let Some((name, list)) = either("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS") {
            let invalid =
                || VariableError { variable: name, expected: "a list of headers such as name=value,name=value" };
            for (header, value) in pairs(name, &list)? {
                let mut value = HeaderValue::from_str(&value).map_err(|_| invalid())?;
                value.set_sensitive(true);
                headers.insert(HeaderName::from_bytes(header.as_bytes()).map_err(|_| invalid())?, value);
            }
        }
        // Plain http is allowed, because in-cluster collectors use it, but not together with headers, which may hold a
        // token.
        let to = if headers.is_empty() { Target::without_secret(&url) } else { Target::parse(&url) };
        let to = to.map_err(|source| CollectorError::Url { variable, source })?;
        let to = to.with_certificates(certificates(|for_traces, general| Some(either(for_traces, general)?.1.into()))?);
        Ok(Some(Self { to, headers, encoding }))
    }

    /// Sends traces, as [`crate::otlp`] writes them.
    ///
    /// # Errors
    /// [`SendError`] of the last attempt.
    pub async fn send(&self, traces: &str, retry_config: &RetryConfig) -> Result<(), SendError> {
        let sent = self.send_as(self.encoding.unwrap_or(Encoding::Json), traces, retry_config).await;
        match &sent {
            // JSON was only the default, and this collector does not accept it. Some respond with 415, others with 400
            // because they parse it as protobuf.
            Err(SendError::Status { status, .. })
                if self.encoding.is_none() && ["400", "415"].iter().any(|code| status.starts_with(code)) =>
            {
                match self.send_as(Encoding::Protobuf, traces, retry_config).await {
                    // If the second attempt gets no error status, the first response is more informative.
                    Err(error) if !matches!(error, SendError::Status { .. }) => sent,
                    second => second,
                }
            }
            _ => sent,
        }
    }

    async fn send_as(&self, encoding: Encoding, traces: &str, retry_config: &RetryConfig) -> Result<(), SendError> {
        // Sending spans twice does no harm: they have ids, by which the collector recognizes them.
        let client = Client::new(&self.to, retry_config)?.repeatable();
        let (content_type, body) = match encoding {
            Encoding::Json => ("application/json", traces.as_bytes().to_vec()),
            Encoding::Protobuf => {
                let body = protobuf::traces(traces).map_err(|error| client.invalid_response(&error.to_string()))?;
                (protobuf::CONTENT_TYPE, body)
            }
        };
        let attempt = || async {
            let request = client.post_as(self.to.url.clone(), content_type, body.clone()).headers(self.headers.clone());
            let answer = client.send_request(request, ANSWER_BYTES_MAX).await.map_err(apply_otlp_retry_rules)?.bytes;
            // A response without a count of rejected spans means that all were accepted. Some responses are empty.
            let rejected = if encoding == Encoding::Json { rejected(&answer) } else { protobuf::rejected(&answer) };
            match rejected {
                Some((count, why)) if count > 0 => {
                    Err(client.invalid_response(&format!("{count} spans were rejected: {why}")))
                }
                _ => Ok(()),
            }
        };
        client.with_retries(attempt).await
    }
}

/// Returns the certificate files that the variables name. `file` looks up the trace-specific variable, falling back to
/// the general one.
fn certificates(
    file: impl Fn(&'static str, &'static str) -> Option<PathBuf>,
) -> Result<support::web::Certificates, VariableError> {
    let authorities = file("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE");
    let (chain, key) = ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_KEY");
    let missing = |variable, expected| Err(VariableError { variable, expected });
    let own = (
        file("OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", chain),
        file("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", key),
    );
    match own {
        (Some(_), None) => missing(key, "set together with the client certificate"),
        (None, Some(_)) => missing(chain, "set together with the client key"),
        (own, key) => Ok(support::web::Certificates { authorities, client_identity: own.zip(key) }),
    }
}

/// Makes a status error permanent, unless OTLP defines the status as retryable.
fn apply_otlp_retry_rules(error: SendError) -> SendError {
    match error {
        SendError::Status { host, status, reason, retry_after, .. }
            if !RETRYABLE_STATUSES.iter().any(|code| status.starts_with(code)) =>
        {
            SendError::Status { host, status, reason, retry_after, class: Class::Permanent }
        }
        other => other,
    }
}

/// Returns how many spans the collector rejected, and why.
fn rejected(answer: &[u8]) -> Option<(u64, String)> {
    let answer: Value = serde_json::from_slice(answer).ok()?;
    let part = answer.get("partialSuccess")?;
    let count = part.get("rejectedSpans")?;
    let count = count.as_u64().or_else(|| count.as_str()?.parse().ok())?;
    Some((count, part.get("errorMessage").and_then(Value::as_str).unwrap_or_default().to_owned()))
}
