//! Kubernetes objects of any kind. One file for each job: `kinds` has the list of kinds, `store` keeps objects in etcd,
//! `patches` applies patches, `server_side_apply` does server-side apply and records who set which field, `prepare` fills in
//! defaults and identity, `validate` and `known_fields` refuse invalid objects, `deletion` deletes objects or marks them, and
//! `controllers` acts on new and deleted objects.

pub(crate) mod controllers;
pub(crate) mod deletion;
pub(crate) mod error;
pub(crate) mod kinds;
pub(crate) mod known_fields;
pub(crate) mod patches;
pub(crate) mod paths;
pub(crate) mod prepare;
pub(crate) mod server_side_apply;
pub(crate) mod store;
pub(crate) mod validate;
