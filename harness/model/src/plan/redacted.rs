//! A plan as it is printed and recorded: without the secrets that are too short or too ordinary for the redactor.

use k3s::paths::CONFIG_DIR;
use k3s::secrets::{hide, hide_args, hide_flag};
use serde_json::Value;
use support::text::redact::REDACTED;

use super::Plan;
use crate::scenario::is_for_unit;

fn hide_in(parent: &str, key: &str, value: &mut Value) {
    let is_for_k3s = value["path"].as_str().is_some_and(|path| path.starts_with(CONFIG_DIR) || is_for_unit(path));
    match value {
        Value::Array(args) if key == "k3s_args" => *value = hide_args(args.iter().filter_map(Value::as_str)).into(),
        Value::Array(items) => items.iter_mut().for_each(|item| hide_in(parent, key, item)),
        Value::Object(file) if is_for_k3s && file.contains_key("content") => file["content"] = REDACTED.into(),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, field)| hide_in(key, name, field)),
        Value::String(text) if parent == "config" => *text = hide_flag(key.trim_end_matches('+'), text),
        Value::String(text) if parent == "environment" => *text = hide(key, text),
        _ => {}
    }
}

impl Plan {
    /// The plan as JSON, for output and records.
    #[must_use]
    pub fn redacted_json(&self) -> Value {
        let mut plan = serde_json::json!(self);
        hide_in("", "", &mut plan);
        plan
    }
}
