//! Proxy variables, as curl(1) reads them ("ENVIRONMENT"): lowercase wins, `HTTP_PROXY` is not read because a CGI
//! client could set it.

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{NoProxy, Proxy, Url};

use super::DownloadError;

/// The values of the proxy variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProxyVars {
    /// `http_proxy`: for http URLs.
    pub http: Option<String>,
    /// `https_proxy` or `HTTPS_PROXY`: for https URLs.
    pub https: Option<String>,
    /// `all_proxy` or `ALL_PROXY`: used if the scheme's own variable is not set.
    pub all: Option<String>,
    /// `no_proxy` or `NO_PROXY`: names, addresses and networks that are contacted directly.
    pub none: Option<String>,
}

impl ProxyVars {
    /// Reads this process's environment.
    #[must_use]
    pub fn from_env() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }

    fn read(get: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&str]| names.iter().find_map(|name| get(name)).filter(|value| !value.trim().is_empty());
        Self {
            http: first(&["http_proxy"]),
            https: first(&["https_proxy", "HTTPS_PROXY"]),
            all: first(&["all_proxy", "ALL_PROXY"]),
            none: first(&["no_proxy", "NO_PROXY"]),
        }
    }

    /// The proxies for the HTTP client. A proxy of an unsupported kind is left out: [`Self::check`] rejects the URLs
    /// that would go through it.
    pub(super) fn proxies(&self) -> Result<Vec<Proxy>, DownloadError> {
        let mut proxies = Vec::with_capacity(2);
        for scheme in ["http", "https"] {
            let Some((variable, Ok(url))) = self.for_scheme(scheme) else { continue };
            let proxy = if scheme == "http" { Proxy::http(url) } else { Proxy::https(url) };
            let proxy =
                proxy.map_err(|error| DownloadError::Proxy { variable, reason: error.without_url().to_string() })?;
            proxies.push(proxy.no_proxy(self.none.as_deref().and_then(NoProxy::from_string)));
        }
        Ok(proxies)
    }

    /// Refuses a URL that would go through a proxy of an unsupported kind.
    pub(super) fn check(&self, url: &Url) -> Result<(), DownloadError> {
        let Some((_, Err(error))) = self.for_scheme(url.scheme()) else { return Ok(()) };
        // The proxy's address does not matter here: this only checks whether `no_proxy` exempts the URL.
        let proxy = Matcher::builder().all("http://proxy").no(self.none.clone().unwrap_or_default()).build();
        let is_excepted = url.as_str().parse().is_ok_and(|url| proxy.intercept(&url).is_none());
        if is_excepted { Ok(()) } else { Err(error) }
    }

    /// The proxy that a URL of this scheme goes through unless `no_proxy` exempts it, formatted for messages.
    pub(super) fn host_and_port(&self, scheme: &str) -> Option<String> {
        let url = self.for_scheme(scheme)?.1.ok()?;
        Some(format!("{}:{}", url.host_str()?, url.port_or_known_default()?))
    }

    /// The proxy for URLs of this scheme, and the variable that names it: the scheme's own, or else `all_proxy`.
    fn for_scheme(&self, scheme: &str) -> Option<(&'static str, Result<Url, DownloadError>)> {
        let own = if scheme == "http" { ("http_proxy", &self.http) } else { ("https_proxy", &self.https) };
        let (variable, text) =
            [own, ("all_proxy", &self.all)].into_iter().find_map(|(name, text)| Some((name, text.as_ref()?)))?;
        Some((variable, parse(text, variable)))
    }
}

/// Parses a proxy URL. The scheme defaults to http, since proxies are commonly written as `host:port`.
fn parse(text: &str, variable: &'static str) -> Result<Url, DownloadError> {
    let fail = |reason: String| DownloadError::Proxy { variable, reason };
    let text = text.trim();
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    // The text may contain a password, so the error does not quote it.
    let url = Url::parse(&full).map_err(|error| fail(error.to_string()))?;
    match url.scheme() {
        "http" | "https" if url.has_host() => Ok(url),
        scheme => Err(fail(format!(
            "unsupported scheme {scheme}; expected an http or https URL, such as http://proxy.example:3128"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vars(pairs: &[(&str, &str)]) -> ProxyVars {
        ProxyVars::read(|name| pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    fn check(pairs: &[(&str, &str)], url: &str) -> Result<(), String> {
        vars(pairs).check(&url.parse().unwrap()).map_err(|error| error.to_string())
    }

    #[test]
    fn lowercase_wins_and_http_proxy_is_not_read_in_capitals() {
        let read = vars(&[("https_proxy", "a:1"), ("HTTPS_PROXY", "b:2"), ("HTTP_PROXY", "c:3"), ("NO_PROXY", "x")]);
        assert_eq!(read, ProxyVars { https: Some("a:1".into()), none: Some("x".into()), ..ProxyVars::default() });
        assert_eq!(vars(&[("http_proxy", " ")]), ProxyVars::default());
    }

    #[test]
    fn passwords_are_not_shown_and_other_kinds_are_refused() {
        let read = vars(&[("all_proxy", "http://me:secret@proxy.example:3128")]);
        assert_eq!(read.host_and_port("https").as_deref(), Some("proxy.example:3128"));
        assert_eq!(read.proxies().unwrap().len(), 2);
        let error = check(&[("all_proxy", "socks5://me:secret@p:1")], "https://k3s.example/").unwrap_err();
        assert_eq!(
            error,
            "invalid proxy in all_proxy: unsupported scheme socks5; expected an http or https URL, such as http://proxy.example:3128"
        );
    }

    #[test]
    fn unsupported_proxy_is_rejected_only_if_it_would_be_used() {
        let socks = ("ALL_PROXY", "socks5://p:1");
        let both = [("HTTPS_PROXY", "http://proxy.example:3128"), socks];
        assert_eq!(vars(&both).proxies().unwrap().len(), 1);
        assert_eq!(check(&both, "https://k3s.example/"), Ok(()));
        assert!(check(&both, "http://k3s.example/").is_err());
        let excepted = [("no_proxy", "mirror.example,10.0.0.0/8"), socks];
        assert_eq!(check(&excepted, "https://k3s.mirror.example/"), Ok(()));
        assert_eq!(check(&excepted, "http://10.1.2.3:8080/"), Ok(()));
        assert!(check(&excepted, "https://k3s.example/").is_err());
    }
}
