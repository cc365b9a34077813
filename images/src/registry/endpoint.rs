//! Where the images of a registry are requested: at the registry itself, or at the user's mirror of it.

use std::net::Ipv4Addr;

use model::registry::Registry;

use super::RegistryMirror;

/// The path of the registry API, unless a mirror's URL has another.
const API_ROOT: &str = "v2/";

/// The server that has a registry's images, and the paths there.
#[derive(Debug, Clone)]
pub struct Endpoint {
    /// The server's name in messages and in Docker's configuration.
    pub(super) server: String,
    pub(super) scheme: Scheme,
    authority: String,
    /// The path of the API, which ends with `v2/`.
    root: String,
    /// What comes before every repository: empty, or a path that ends with `/`.
    pub(super) prefix: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Https,
    Http,
    /// HTTPS if the server has it, and otherwise HTTP. Docker treats registries on the loopback address in this way.
    Either,
}

impl Endpoint {
    /// The endpoint of `registry`. If several of `mirrors` are for it, the last one counts.
    #[must_use]
    pub fn of(registry: &Registry, mirrors: &[RegistryMirror]) -> Self {
        let Some(RegistryMirror { url, .. }) = mirrors.iter().rfind(|mirror| mirror.registry == *registry) else {
            let host = registry.host();
            let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: Ipv4Addr| address.is_loopback());
            return Self {
                server: registry.to_string(),
                scheme: if is_loopback { Scheme::Either } else { Scheme::Https },
                authority: registry.authority().to_owned(),
                root: API_ROOT.to_owned(),
                prefix: String::new(),
            };
        };
        let parts: Vec<_> = url.path().split('/').filter(|part| !part.is_empty()).map(|it| format!("{it}/")).collect();
        let (root, prefix) = parts.split_at(parts.iter().position(|part| part == API_ROOT).map_or(0, |at| at + 1));
        Self {
            server: url.authority().to_owned(),
            scheme: if url.scheme() == "http" { Scheme::Http } else { Scheme::Https },
            authority: url.authority().to_owned(),
            root: if root.is_empty() { API_ROOT.to_owned() } else { root.concat() },
            prefix: prefix.concat(),
        }
    }

    /// The server's name, as `docker login` takes it.
    #[must_use]
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Names this endpoint in the cache. What one source has said about a tag is never used for another.
    pub(super) fn source(&self) -> String {
        let scheme = match self.scheme {
            Scheme::Https => "https://",
            Scheme::Http => "http://",
            Scheme::Either => "",
        };
        let root = if self.root == API_ROOT { "" } else { &self.root };
        format!("{scheme}{}/{root}{}", self.authority, self.prefix)
    }

    /// The URL of a path that starts with a repository.
    pub(super) fn url(&self, is_plain: bool, path: &str) -> String {
        format!("{}://{}/{}{}{path}", if is_plain { "http" } else { "https" }, self.authority, self.root, self.prefix)
    }
}
