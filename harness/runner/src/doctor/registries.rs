//! Which login a run would use for each registry that a scenario lists.

use std::sync::{Mutex, PoisonError};

use images::registry::{Credentials, Endpoint, RegistryMirror};
use images::tool::ToolRunner;
use model::registry::Registry;
use serde::Serialize;

use super::{Area, Finding};

#[derive(Debug, Clone, Serialize)]
pub struct RegistrySeen {
    pub registry: Registry,
    /// The server that its images are pulled from: the registry, or the user's mirror of it.
    pub server: String,
    /// The logins for that server, each with the place where it is stored. Never a user name or a password.
    pub logins: Vec<String>,
    /// The files and credential helpers that failed.
    pub faults: Vec<String>,
}

/// Looks up the logins for a registry. This runs credential helpers, but does not contact the registry.
pub(super) async fn probe(registry: Registry, mirrors: &[RegistryMirror], tools: &dyn ToolRunner) -> RegistrySeen {
    let (endpoint, faults) = (Endpoint::of(&registry, mirrors), Mutex::new(Vec::new()));
    let warn = |fault| faults.lock().unwrap_or_else(PoisonError::into_inner).push(fault);
    let logins = Credentials::from_env().describe(&endpoint, tools, &warn).await;
    let mut faults = faults.into_inner().unwrap_or_else(PoisonError::into_inner);
    faults.sort();
    faults.dedup();
    RegistrySeen { registry, server: endpoint.server().to_owned(), logins, faults }
}

pub(super) fn finding(RegistrySeen { registry, server, logins, faults }: &RegistrySeen) -> Finding {
    let place = if *server == registry.to_string() { String::new() } else { format!(" from {server}") };
    let login = if logins.is_empty() { "without a login".to_owned() } else { format!("with {}", logins.join(", or ")) };
    let finding = Finding::ok(Area::Registries, registry.to_string(), format!("pulls{place} {login}"));
    if faults.is_empty() {
        return finding;
    }
    finding
        .warning(faults.join("; "), format!("repair that file or credential helper, then run `docker login {server}`"))
}
