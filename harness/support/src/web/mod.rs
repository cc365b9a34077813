//! Shared setup of the harness's HTTP clients: trusted certificates, name resolution, and `Retry-After` parsing.
//!
//! Requests and retries are up to the callers: `images` downloads, and `notify` sends messages.

mod hosts;
mod tls;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::ClientBuilder;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub use tls::TlsFailure;

const USER_AGENT: &str = concat!("harness/", env!("CARGO_PKG_VERSION"));

/// A client with the common settings. Callers add their own, such as time limits.
#[derive(Debug)]
pub struct Client {
    /// Retries and redirects are switched off.
    pub builder: ClientBuilder,
    /// Whether any certificate authority is trusted. Without one, no HTTPS server is.
    pub has_authorities: bool,
}

/// PEM certificate files for one service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificates {
    /// Authorities that are trusted besides those of this host.
    pub authorities: Option<PathBuf>,
    /// The client certificate with its chain, and its key.
    pub client_identity: Option<(PathBuf, PathBuf)>,
}

/// Why a client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error("failed to read the client certificate or key in {}: {reason}", .path.display())]
    ClientIdentity { path: PathBuf, reason: pem::Error },
}

/// Creates a client that trusts the authorities of this host and those in `certificates`.
pub fn client(certificates: &Certificates) -> Result<Client, ClientError> {
    let native = rustls_native_certs::load_native_certs();
    for error in &native.errors {
        tracing::warn!(%error, "failed to read some of this host's CA certificates");
    }
    let mut authorities = native.certs;
    if let Some(path) = &certificates.authorities {
        match read_certificates(path) {
            Ok(more) => authorities.extend(more),
            // Only a warning, as for the authorities of this host: the server may be trusted without these.
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "failed to read CA certificates")
            }
        }
    }
    // Pass the provider explicitly: a library should not install a process-wide default.
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = tls::Verifier::new(authorities, &provider);
    let has_authorities = verifier.is_some();
    let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let tls = match verifier {
        Some(verifier) => tls.dangerous().with_custom_certificate_verifier(Arc::new(verifier)),
        None => tls.with_root_certificates(rustls::RootCertStore::empty()),
    };
    let tls = match &certificates.client_identity {
        None => tls.with_no_client_auth(),
        Some((chain, key)) => {
            let unread = |path: &Path, reason| ClientError::ClientIdentity { path: path.to_owned(), reason };
            let chain = read_certificates(chain).map_err(|reason| unread(chain, reason))?;
            tls.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).map_err(|reason| unread(key, reason))?)?
        }
    };
    #[expect(clippy::disallowed_methods, reason = "this is where it gets its own way to find hosts")]
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(USER_AGENT)
        .dns_resolver(hosts::GetentResolver)
        .retry(reqwest::retry::never())
        .redirect(reqwest::redirect::Policy::none())
        .referer(false)
        .http1_only();
    Ok(Client { builder, has_authorities })
}

/// Reads the certificates in a file. Fails if there are none.
fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, pem::Error> {
    let found = CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(found) }
}

/// How long a server asks the client to wait. Reads `Retry-After` as seconds or a date (RFC 9110, 10.2.3; the preferred
/// format is a subset of RFC 5322). Otherwise, if the rate limit is used up, reads GitHub's `X-RateLimit-Reset`.
#[must_use]
pub fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = |name: &str| headers.get(name)?.to_str().ok().map(str::trim);
    // A time in the past means no wait.
    let until = |time: Timestamp| Duration::try_from(time.duration_since(now)).unwrap_or_default();
    if let Some(text) = text(RETRY_AFTER.as_str()) {
        let date = || DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok().map(until);
        return text.parse().ok().map(Duration::from_secs).or_else(date);
    }
    text("x-ratelimit-remaining").filter(|remaining| *remaining == "0")?;
    Timestamp::from_second(text("x-ratelimit-reset")?.parse().ok()?).ok().map(until)
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderValue;

    use super::*;

    #[test]
    fn both_forms_of_retry_after_are_read() {
        let now: Timestamp = "1994-11-06T08:49:30Z".parse().unwrap();
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, HeaderValue::from_str(text).unwrap());
            retry_after(&headers, now)
        };
        assert_eq!(read("120"), Some(Duration::from_secs(120)));
        assert_eq!(read("Sun, 06 Nov 1994 08:49:37 GMT"), Some(Duration::from_secs(7)));
        assert_eq!(read("Sun, 06 Nov 1994 08:49:20 GMT"), Some(Duration::ZERO));
        assert_eq!(read("soon"), None);
        assert_eq!(read("-1"), None);
    }

    #[test]
    fn github_rate_limit_reset_is_honoured() {
        let now = Timestamp::from_second(1_766_000_000).unwrap();
        let read = |remaining: &'static str, reset: &'static str| {
            let all = [("x-ratelimit-remaining", remaining), ("x-ratelimit-reset", reset)];
            let headers = all.map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
            retry_after(&headers.into_iter().collect(), now)
        };
        assert_eq!(read("0", "1766000090"), Some(Duration::from_secs(90)));
        assert_eq!(read("0", "1765999999"), Some(Duration::ZERO));
        assert_eq!(read("4999", "1766000090"), None);
        assert_eq!(read("0", "soon"), None);
    }
}
