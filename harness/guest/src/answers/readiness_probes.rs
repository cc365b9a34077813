//! Reads which readiness probes have passed, from a kubelet's `/metrics/probes`. Its counters begin anew at each start.
//!
//! Source: `pkg/kubelet/prober` of Kubernetes.

use std::collections::BTreeMap;

/// Whether a container's readiness probe has passed at least once, by the pod's uid and the container's name. A
/// container that has not been probed is missing.
pub type ReadinessProbes = BTreeMap<(String, String), bool>;

/// Parses the metrics, and ignores all other lines.
#[must_use]
pub fn read(body: &[u8]) -> ReadinessProbes {
    let mut probes = ReadinessProbes::new();
    for (container, has_passed) in String::from_utf8_lossy(body).lines().filter_map(counter) {
        *probes.entry(container).or_default() |= has_passed;
    }
    probes
}

/// A counter exists only once it has counted something, so its value does not matter.
fn counter(line: &str) -> Option<((String, String), bool)> {
    let (labels, _) = line.strip_prefix("prober_probe_total{")?.split_once('}')?;
    let label = |name: &str| {
        let (_, value) = labels.split(',').filter_map(|label| label.split_once('=')).find(|(key, _)| *key == name)?;
        Some(value.trim_matches('"'))
    };
    let container = (label("pod_uid")?.to_owned(), label("container")?.to_owned());
    let has_passed = label("result")? == "successful";
    (label("probe_type")? == "Readiness").then_some((container, has_passed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_readiness_probes_count() {
        let body = br#"# TYPE prober_probe_total counter
prober_probe_total{container="web",namespace="a",pod="p",pod_uid="1",probe_type="Readiness",result="successful"} 2
prober_probe_total{container="web",namespace="a",pod="p",pod_uid="1",probe_type="Readiness",result="unknown"} 1
prober_probe_total{container="db",namespace="a",pod="p",pod_uid="1",probe_type="Readiness",result="failed"} 3
prober_probe_total{container="db",namespace="a",pod="p",pod_uid="1",probe_type="Liveness",result="successful"} 3
prober_probe_duration_seconds_count{container="db",namespace="a",pod="p",probe_type="Readiness"} 3
prober_probe_total{container="cut
"#;
        let of = |container: &str, has_passed| (("1".to_owned(), container.to_owned()), has_passed);
        assert_eq!(read(body), [of("web", true), of("db", false)].into());
    }
}
