//! Container images for the nodes: a read-only pull-through mirror of the registries that a scenario lists.
//!
//! | file | concern |
//! |---|---|
//! | `name` | names of images and mirrors, and digests |
//! | `server` | the registry API that nodes see |
//! | `mirror` | what one run has resolved and downloaded, and why a pull failed |
//! | `endpoint` | the URLs of a registry, or of the user's mirror of it |
//! | `client` | requests to a registry |
//! | `session` | the login for a repository, and its tokens |
//! | `credentials` | Docker's and Podman's configuration |
//! | `manifest` | what a registry says about an image |
//! | `cache` | the files, by digest |
//!
//! Requests go through [`crate::download`], so proxies, certificate authorities, retries and resumed downloads work as
//! for k3s's releases.

pub mod cache;
mod client;
mod credentials;
mod endpoint;
mod error;
mod manifest;
mod mirror;
mod name;
mod server;
mod session;

pub use credentials::Credentials;
pub use endpoint::Endpoint;
pub use error::PullFailure;
pub use mirror::{Mirror, MirrorEvent, Pulls, Settings};
pub use name::{ImageName, RegistryMirror};

/// Environment variable that maps registries to the user's own mirrors: `docker.io=https://mirror.example,…`.
pub const MIRROR_ENV: &str = "HARNESS_REGISTRY_MIRROR";
