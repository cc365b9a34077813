//! Kubernetes objects of any kind. One file for each job: `kinds` has the list of kinds, `store` keeps objects in etcd,
//! `patches` and `server_side_apply` change them as `schema` says, `prepare` fills in defaults and identity, `validate`
//! refuses what cannot be stored, `deletion` deletes objects or marks them, and `controllers` acts on new and deleted
//! objects.

pub(crate) mod controllers;
pub(crate) mod deletion;
pub(crate) mod error;
pub(crate) mod kinds;
pub(crate) mod patches;
pub(crate) mod prepare;
pub(crate) mod schema;
pub(crate) mod server_side_apply;
pub(crate) mod store;
pub(crate) mod validate;
