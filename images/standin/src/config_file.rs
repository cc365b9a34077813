//! `/etc/rancher/k3s/config.yaml` and its drop-ins: mappings of flags to a scalar or a list of scalars.
//! Source: k3s `pkg/configfilearg`.

use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("failed to parse the config file: {0}")]
pub(crate) struct ConfigError(String);

/// The drop-ins of a configuration file, in the order in which they are read.
pub(crate) fn drop_ins(config: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(config.with_added_extension("d")).into_iter().flatten().flatten();
    let is_yaml = |path: &PathBuf| {
        path.is_file()
            && path.extension().is_some_and(|end| end.eq_ignore_ascii_case("yaml") || end.eq_ignore_ascii_case("yml"))
    };
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).filter(is_yaml).collect();
    paths.sort();
    paths
}

/// Turns the files into the arguments k3s puts before those of the command line. A later key replaces an earlier one,
/// unless it ends in `+`. Keys for which `is_skipped` holds are left out.
pub(crate) fn to_args(texts: &[String], is_skipped: impl Fn(&str) -> bool) -> Result<Vec<String>, ConfigError> {
    let mut merged: Vec<(String, Vec<String>)> = Vec::new();
    for text in texts {
        for (key, values) in crate::yaml::flat_mapping(text).map_err(ConfigError)? {
            let name = key.trim_end_matches('+');
            if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
                return Err(ConfigError(format!("expected a flag name, found {key:?}")));
            }
            match merged.iter_mut().find(|(earlier, _)| earlier == name) {
                Some((_, earlier)) if key.ends_with('+') => earlier.extend(values),
                Some((_, earlier)) => *earlier = values,
                None => merged.push((name.to_owned(), values)),
            }
        }
    }
    merged.retain(|(name, _)| !is_skipped(name));
    Ok(merged.iter().flat_map(|(name, all)| all.iter().map(move |one| format!("--{name}={}", one.trim()))).collect())
}

#[cfg(test)]
mod tests {
    fn to_args(text: &str) -> Result<Vec<String>, super::ConfigError> {
        super::to_args(&[text.to_owned()], |_| false)
    }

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
