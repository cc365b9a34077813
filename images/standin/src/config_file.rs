//! `/etc/rancher/k3s/config.yaml`: a mapping of flags to a scalar or a list of scalars.

#[derive(Debug, thiserror::Error)]
#[error("failed to parse the config file: {0}")]
pub(crate) struct ConfigError(String);

/// Turns the file into the arguments k3s puts before those of the command line.
pub(crate) fn to_args(text: &str) -> Result<Vec<String>, ConfigError> {
    let mut args = Vec::new();
    for (key, values) in crate::yaml::flat_mapping(text).map_err(ConfigError)? {
        // "key+" appends to the lists of other files; there is one file here.
        let name = key.trim_end_matches('+');
        if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
            return Err(ConfigError(format!("expected a flag name, found {key:?}")));
        }
        args.extend(values.iter().map(|value| format!("--{name}={value}")));
    }
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flat_subset_becomes_arguments() {
        let text = "# k3s\ncluster-init: true\ntoken: \"a#b\"   # secret\ntls-san:\n  - one\n  - 'two'\ndisable: [traefik, servicelb]\nwrite-kubeconfig-mode: \"0644\"\n";
        assert_eq!(
            to_args(text).unwrap(),
            [
                "--cluster-init=true",
                "--token=a#b",
                "--tls-san=one",
                "--tls-san=two",
                "--disable=traefik",
                "--disable=servicelb",
                "--write-kubeconfig-mode=0644"
            ]
        );
    }

    #[test]
    fn scalars_are_passed_as_written() {
        for scalar in ["0644", "1.10", "12e3", "0x1F", "123456789012345678901234567890", "null"] {
            let args = to_args(&format!("b: {scalar}\nunset:\na+: [{scalar}]\n")).unwrap();
            assert_eq!(args, [format!("--b={scalar}"), format!("--a={scalar}")]);
        }
        assert_eq!(to_args("a: |-\n  it's\n---\n").unwrap(), ["--a=it's"]);
        for empty in ["", "# k3s\n", "---\n"] {
            assert!(to_args(empty).unwrap().is_empty(), "{empty}");
        }
    }

    #[test]
    fn everything_else_is_refused_with_its_line() {
        for (text, line) in [
            ("a: b\n  c: d\n", 3),
            ("- x\n", 2),
            ("a: {b: c}\n", 2),
            ("a: [b]\nc:\n  d: e\nf: [g]\n", 4),
            ("a:\n- b\n- [c]\n", 4),
            ("a: \"open\n", 2),
            ("nonsense\n", 2),
        ] {
            let error = to_args(&format!("# k3s\n{text}")).unwrap_err().to_string();
            assert!(error.contains(&format!("at line {line} ")), "{text}: {error}");
        }
        assert!(to_args("token=a: b\n").is_err());
    }
}
