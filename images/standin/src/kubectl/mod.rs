//! `k3s kubectl`, with the commands that scripts on a node use: `get`, `apply`, `delete` and `wait`. Everything else is
//! refused. The output has kubectl's format and wording.

mod args;
mod commands;
mod jsonpath;
mod print;
mod server;

use std::path::PathBuf;

use crate::http_client::NetError;
use crate::kubectl::args::Verb;
use crate::kubectl::server::Server;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KubectlError {
    #[error(
        "error: the stand-in's kubectl supports only:\n  get TYPE[/NAME] [NAME...] [-A] [-l SELECTOR] [--field-selector SELECTOR] [-o wide|json|yaml|name|jsonpath=TEMPLATE]\n  \
         get --raw PATH\n  apply -f FILE [--server-side] [--force-conflicts]\n  delete TYPE NAME|TYPE/NAME|-f FILE [--ignore-not-found] [--wait=false] [--timeout TIME]\n  \
         wait TYPE/NAME --for=delete|create|condition=NAME[=STATUS]|jsonpath='{{PATH}}'[=VALUE] [--timeout TIME]\nall with [-n NAMESPACE] [--kubeconfig FILE]"
    )]
    Usage,
    #[error("error: error loading config file \"{path}\": {detail}")]
    Config { path: String, detail: String },
    #[error("Unable to connect to the server: {0}")]
    Net(#[from] NetError),
    #[error("Error from server ({reason}): {message}")]
    Server { reason: String, message: String },
    #[error("error: the server doesn't have a resource type {0:?}")]
    NoKind(String),
    #[error("error: {path}: {detail}")]
    File { path: String, detail: String },
    #[error("error: unrecognized or unsupported JSONPath template {0:?}")]
    Template(String),
    #[error("error: timed out waiting for the condition on {0}")]
    TimedOut(String),
}

impl KubectlError {
    /// Whether the server reported that the object does not exist.
    fn is_not_found(&self) -> bool {
        matches!(self, Self::Server { reason, .. } if reason == "NotFound")
    }
}

/// Runs one command, which prints its output itself.
pub(crate) async fn run(args: &[String]) -> Result<(), KubectlError> {
    let request = args::parse(args)?;
    let kubeconfig = request.kubeconfig.clone().or_else(|| std::env::var("KUBECONFIG").ok());
    let path = PathBuf::from(kubeconfig.unwrap_or_else(|| "/etc/rancher/k3s/k3s.yaml".to_owned()));
    let server = Server::open(path, request.namespace.clone())?;
    match &request.verb {
        Verb::Raw(path) => {
            crate::print(&String::from_utf8_lossy(&server.raw(path).await?));
            Ok(())
        }
        Verb::Get => commands::get(&server, &request).await,
        Verb::Apply => commands::apply(&server, &request).await,
        Verb::Delete => commands::delete(&server, &request).await,
        Verb::Wait(condition) => commands::wait(&server, &request, condition).await,
    }
}
