//! Parses a node's `registries.yaml`.

use k3s::registries::RegistriesYaml;

use super::output::GuestOutput;
use super::refused::Refused;

/// Maximum size of the file.
const BYTES_MAX: usize = 64 * 1024;

/// Parses the file, which may be empty.
///
/// # Errors
/// Fails if it is too large, or k3s could not read it. The error does not quote it.
pub fn read(output: &GuestOutput) -> Result<RegistriesYaml, Refused> {
    if output.len() > BYTES_MAX {
        return Err(Refused::new("the file", format!("expected at most {BYTES_MAX} bytes")));
    }
    RegistriesYaml::parse(output.bytes(), "registries.yaml").map_err(|error| {
        let expected = error.expected.map_or_else(String::new, |expected| format!(", expected {expected}"));
        Refused::new(format!("line {}, column {}", error.line, error.column), format!("{}{expected}", error.message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broken_or_large_file_is_refused_without_quoting_it() {
        let refusal = |text: &str| read(&text.as_bytes().to_vec().into()).err().map(|refused| refused.to_string());
        assert_eq!(refusal(""), None);
        assert_eq!(refusal("mirrors: [hunter2]").unwrap(), "line 1, column 10: invalid type, expected a mapping");
        assert_eq!(refusal(&"#".repeat(BYTES_MAX + 1)).unwrap(), "the file: expected at most 65536 bytes");
    }
}
