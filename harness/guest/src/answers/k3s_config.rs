//! Parses a configuration file of k3s in an image, and removes the settings that give way to the plan.

use k3s::own_image::planned_names;
use k3s::subnets::RANGE_FLAGS;
use serde_json::{Map, Value};
use support::text::yaml;

use super::refused::Refused;

/// A configuration file of k3s. It has no `Debug`, because it may contain secrets.
pub struct ImageConfig {
    text: String,
    flags: Map<String, Value>,
}

impl ImageConfig {
    /// Parses the file.
    ///
    /// # Errors
    /// Fails if k3s could not read it. The error does not quote it.
    pub(super) fn read(bytes: &[u8], path: &str) -> Result<Self, Refused> {
        let text = support::text::encoding::decode(bytes.to_vec());
        let text = text.map_err(|_| Refused::new(path, "expected UTF-8 or UTF-16"))?;
        let flags = mapping(&text).map_err(|why| Refused::new(path, why))?;
        Ok(Self { text, flags })
    }

    /// Its ranges for pods and services.
    pub(super) fn ranges(&self) -> impl Iterator<Item = &str> {
        let values = self.flags.iter().filter(|(key, _)| RANGE_FLAGS[..2].contains(&key.trim_end_matches('+')));
        values
            .flat_map(|(_, value)| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
            .filter_map(Value::as_str)
    }

    /// Removes the flags of [`planned_names`]. Returns their long names, and the rest of the file. Its other lines stay
    /// as they are, unless the mapping is written with braces.
    #[must_use]
    pub fn trimmed(&self, keeps_ranges: bool) -> (Vec<&'static str>, String) {
        let planned = |key: &str| planned(key, keeps_ranges);
        let mut flags = self.flags.clone();
        let mut removed: Vec<_> = flags.keys().filter_map(|key| planned(key)).collect();
        removed.sort_unstable();
        removed.dedup();
        flags.retain(|key, _| planned(key).is_none());
        let mut is_removed = false;
        let kept = self.text.lines().filter(|line| {
            let continues = line.is_empty() || line.starts_with([' ', '\t', '#']) || line.starts_with("- ");
            if !continues {
                let key = line.split(':').next().unwrap_or_default();
                is_removed = planned(key.trim().trim_matches(['"', '\''])).is_some();
            }
            !is_removed
        });
        let text: String = kept.map(|line| format!("{line}\n")).collect();
        let is_right = mapping(&text).is_ok_and(|left| left == flags);
        // JSON is YAML.
        (removed, if is_right { text } else { format!("{:#}\n", Value::Object(flags)) })
    }
}

/// The long name of a key's flag, if the plan decides it. A final `+` adds to the list of an earlier file.
fn planned(key: &str, keeps_ranges: bool) -> Option<&'static str> {
    planned_names(keeps_ranges).find(|(name, _)| *name == key.trim_end_matches('+')).map(|(_, long)| long)
}

fn mapping(text: &str) -> Result<Map<String, Value>, String> {
    if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "---") {
        return Ok(Map::new());
    }
    yaml::parse(text, "config.yaml")
        .map_err(|error| format!("expected a YAML mapping of flags (line {}, column {})", error.line, error.column))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trimmed(text: &str) -> (Vec<&'static str>, String) {
        ImageConfig::read(text.as_bytes(), "config.yaml").unwrap().trimmed(false)
    }

    #[test]
    fn planned_flags_are_removed_and_other_lines_kept() {
        let text = "# ours\n\"token\": baked\nnode-ip+:\n- 10.0.0.1\n\n- fd00::1\nwrite-kubeconfig-mode: 0640\n\
                    s: >-\n  https://a\nnode-label:\n  - token=a\ncluster-init: true";
        let (removed, left) = trimmed(text);
        assert_eq!(removed, ["cluster-init", "node-ip", "server", "token"]);
        assert_eq!(left, "# ours\nwrite-kubeconfig-mode: 0640\nnode-label:\n  - token=a\n");
        assert_eq!(trimmed("token: baked\n"), (vec!["token"], String::new()));
        assert!(trimmed("").0.is_empty() && trimmed("debug: true\n").0.is_empty());
    }

    #[test]
    fn a_mapping_in_braces_is_written_anew() {
        assert_eq!(
            trimmed(r#"{"token": "baked", "debug": true}"#),
            (vec!["token"], "{\n  \"debug\": true\n}\n".into())
        );
    }

    #[test]
    fn an_invalid_file_is_named_and_not_quoted() {
        let refused = ImageConfig::read(b"- s3cret\n", "/etc/a.yaml").err().unwrap().to_string();
        assert!(
            refused.starts_with("/etc/a.yaml: expected a YAML mapping") && !refused.contains("s3cret"),
            "{refused}"
        );
    }
}
