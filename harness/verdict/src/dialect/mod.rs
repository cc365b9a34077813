//! Log line dialects: the formats that programs print, and the wrappers that journald, containers and CI systems add.
//!
//! Wrappers are removed one by one, outermost first ([`text_wrapper`], [`json_wrapper`], [`ansi`]). What remains is the
//! program's own line, from which [`program`] detects the kind and level. Nothing here fails: if no dialect fits, the
//! whole line is the message.

pub mod ansi;
pub mod goroutine_dump;
pub(crate) mod grafana_json;
pub(crate) mod journal_export;
pub mod json_wrapper;
pub(crate) mod line_prefix;
pub mod program;
pub mod text_wrapper;
pub mod time;
