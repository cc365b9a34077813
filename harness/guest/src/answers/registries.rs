//! Parses a node's `registries.yaml`, and adds a mirror to it. See <https://docs.k3s.io/installation/private-registry>.

use serde_json::{Map, Value, json};
use support::text::yaml;

use super::output::GuestOutput;
use super::refused::Refused;

/// Maximum size of the file.
const BYTES_MAX: usize = 64 * 1024;

/// A node's `registries.yaml`. It has no `Debug`, because it may contain passwords.
pub struct RegistriesFile {
    mirrors: Map<String, Value>,
    /// All other fields, which are written back as they are.
    rest: Map<String, Value>,
}

impl RegistriesFile {
    /// Parses the file, which may be empty.
    ///
    /// # Errors
    /// Fails if it is too large, or k3s could not read it. The error does not quote it.
    pub fn read(output: &GuestOutput) -> Result<Self, Refused> {
        if output.len() > BYTES_MAX {
            return Err(Refused::new("the file", format!("expected at most {BYTES_MAX} bytes")));
        }
        let text = support::text::encoding::decode(output.bytes().to_vec());
        let text = text.map_err(|_| Refused::new("the file", "expected UTF-8 or UTF-16"))?;
        let is_blank =
            text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#') || line == "---");
        let document = if is_blank { Ok(Value::Null) } else { yaml::parse(&text, "registries.yaml") };
        let document = document
            .map_err(|error| Refused::new(format!("line {}, column {}", error.line, error.column), "invalid YAML"))?;
        let mut rest = mapping(document, "the file")?;
        let mirrors = mapping(rest.remove("mirrors").unwrap_or_default(), "mirrors")?;
        if !mirrors.values().all(|mirror| mirror.is_object() || mirror.is_null()) {
            return Err(Refused::new("mirrors", "expected a mapping with `endpoint` for each registry"));
        }
        Ok(Self { mirrors, rest })
    }

    /// The endpoints in a registry's entry, or else in the entry for all registries. `None` if there is neither.
    fn endpoints(&self, registry: &str) -> Option<&[Value]> {
        let entry = self.mirrors.get(registry).or_else(|| self.mirrors.get("*"))?;
        Some(entry["endpoint"].as_array().map_or(&[], Vec::as_slice))
    }

    /// Whether the images of `registry` may come from somewhere else than the registry itself or the mirror `own`. An entry
    /// without an endpoint lets k3s's embedded registry get them from other nodes.
    #[must_use]
    pub fn has_other_mirror(&self, registry: &str, own: &str) -> bool {
        self.endpoints(registry).is_some_and(|endpoints| endpoints != [own])
    }

    /// The file's new text, with the mirror `own` for those of `registries` that have no endpoint yet. `None` if all have
    /// one.
    pub fn with_mirror(mut self, registries: impl IntoIterator<Item = String>, own: &str) -> Option<String> {
        let missing: Vec<String> =
            registries.into_iter().filter(|name| self.endpoints(name).is_none_or(<[Value]>::is_empty)).collect();
        if missing.is_empty() {
            return None;
        }
        for name in missing {
            self.mirrors.entry(name).or_insert(Value::Null)["endpoint"] = json!([own]);
        }
        self.rest.insert("mirrors".to_owned(), self.mirrors.into());
        // JSON is YAML.
        Some(format!("{:#}\n", Value::Object(self.rest)))
    }
}

fn mapping(value: Value, field: &str) -> Result<Map<String, Value>, Refused> {
    match value {
        Value::Null => Ok(Map::new()),
        Value::Object(fields) => Ok(fields),
        _ => Err(Refused::new(field, "expected a mapping")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "http://127.0.0.1:1";

    fn read(text: &str) -> Result<RegistriesFile, Refused> {
        let mut output = GuestOutput::default();
        output.add(text.as_bytes(), usize::MAX);
        RegistriesFile::read(&output)
    }

    fn add(text: &str) -> Option<String> {
        read(text).unwrap().with_mirror(["docker.io", "ghcr.io"].map(str::to_owned), OWN)
    }

    #[test]
    fn the_users_entries_win_and_everything_else_is_kept() {
        let mine = "mirrors:\r\n  docker.io: {endpoint: [https://mine]}\r\n  ghcr.io:\r\nconfigs: {mine: {auth: {password: x}}}\r\n";
        let text = add(mine).unwrap();
        let mirrors = json!({"docker.io": {"endpoint": ["https://mine"]}, "ghcr.io": {"endpoint": [OWN]}});
        let expected = json!({"mirrors": mirrors, "configs": {"mine": {"auth": {"password": "x"}}}});
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), expected);
        assert_eq!((add(&text), add("mirrors: {'*': {endpoint: [https://mine]}}")), (None, None));
        let other = ["docker.io", "ghcr.io", "quay.io"].map(|name| read(&text).unwrap().has_other_mirror(name, OWN));
        assert_eq!(other, [true, false, false]);
        assert!(read("mirrors:\n  '*':\n").unwrap().has_other_mirror("quay.io", OWN));
    }

    #[test]
    fn a_missing_file_is_empty_and_a_broken_one_is_not_quoted() {
        for empty in ["", "# nothing yet\n", "mirrors:\n"] {
            assert_eq!(add(empty).unwrap().matches(OWN).count(), 2, "{empty:?}");
        }
        for broken in ["configs: {password: hunter2", "mirrors: [hunter2]", "mirrors: {docker.io: hunter2}", "hunter2"]
        {
            assert!(!read(broken).err().unwrap().to_string().contains("hunter2"), "{broken}");
        }
    }
}
