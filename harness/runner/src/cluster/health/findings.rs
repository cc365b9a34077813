//! What a check has found so far, and which of it are causes rather than consequences. Pure.

use std::collections::BTreeMap;
use std::fmt;

use guest::GuestError;
use guest::cluster::ClusterError;
use record::failure::Failure;

/// What is checked, from the bottom up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Layer {
    ClusterNetwork,
    Writes,
    Leases,
    Imports,
    Pods,
    PodNetwork,
    Service,
    Deployments,
    Dns,
    Cleanup,
    Logs,
    EtcdData,
    OtherNetworks,
}

impl Layer {
    /// Whether this layer can be broken merely because `other` is.
    fn needs(self, other: Self) -> bool {
        match self {
            Self::Logs | Self::EtcdData | Self::OtherNetworks => other <= Self::Leases,
            _ => other < self,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::ClusterNetwork => "cluster network",
            Self::Writes => "writes",
            Self::Leases => "leases",
            Self::Imports => "image imports",
            Self::Pods => "pods",
            Self::PodNetwork => "pod network",
            Self::Service => "Services",
            Self::Deployments => "k3s's Deployments",
            Self::Dns => "DNS",
            Self::Cleanup => "pod deletion",
            Self::Logs => "logs",
            Self::EtcdData => "etcd's data",
            Self::OtherNetworks => "other networks",
        }
    }
}

/// Why an attempt has not shown that a layer works.
#[derive(Debug, Clone)]
pub(super) enum Problem {
    /// It does not work, or not yet.
    Broken(String),
    /// A node is importing images, which takes as long as they are large.
    Importing(String),
    /// It does not work, but the user may have meant that. If it lasts, the layer counts as not checked.
    MaybeIntended(String),
    Unchecked(String),
    /// Waiting cannot help.
    Hopeless(Box<Failure>),
}

impl From<ClusterError> for Problem {
    fn from(error: ClusterError) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<GuestError> for Problem {
    fn from(error: GuestError) -> Self {
        Self::Broken(error.to_string())
    }
}

impl Problem {
    /// The problem of a write that has failed. An admission policy or a quota may reject any object.
    pub(super) fn of_write(what: &str, error: &ClusterError) -> Self {
        match error {
            // The default service account appears some time after the API.
            ClusterError::Answered { code: 400 | 403 | 422, message, .. } if !message.contains("serviceaccount \"") => {
                Self::MaybeIntended(error.to_string())
            }
            _ => Self::Broken(format!("{what}: {error}")),
        }
    }
}

/// The layers that have been tried, each with its latest problem.
#[derive(Debug, Clone, Default)]
pub(super) struct Findings {
    layers: BTreeMap<Layer, Option<Problem>>,
    /// Why a node has got no pod, although others have.
    pub(super) nodes_without_pod: BTreeMap<String, String>,
}

impl Findings {
    pub(super) fn begin(&mut self, layer: Layer) {
        self.set(layer, Problem::Broken(format!("no result yet from the check of {}", layer.name())));
    }

    pub(super) fn set(&mut self, layer: Layer, problem: Problem) {
        self.layers.insert(layer, Some(problem));
    }

    pub(super) fn pass(&mut self, layer: Layer) {
        self.layers.insert(layer, None);
    }

    fn problems(&self) -> impl Iterator<Item = (Layer, &Problem)> {
        self.layers.iter().filter_map(|(layer, problem)| Some((*layer, problem.as_ref()?)))
    }

    pub(super) fn is_importing(&self) -> bool {
        self.problems().any(|(_, problem)| matches!(problem, Problem::Importing(_)))
    }

    pub(super) fn hopeless(&self) -> Option<Failure> {
        self.problems().find_map(|(_, one)| if let Problem::Hopeless(why) = one { Some(*why.clone()) } else { None })
    }

    fn broken(&self) -> impl Iterator<Item = (Layer, &str)> {
        self.problems().filter_map(|(layer, problem)| match problem {
            Problem::Broken(why) | Problem::Importing(why) => Some((layer, why.as_str())),
            _ => None,
        })
    }

    pub(super) fn lowest_broken(&self) -> Option<Layer> {
        self.broken().next().map(|(layer, _)| layer)
    }

    /// What is broken, without what may only follow from that.
    pub(super) fn causes(&self) -> impl Iterator<Item = &str> {
        self.broken().filter(|(layer, _)| !self.broken().any(|(other, _)| layer.needs(other))).map(|(_, why)| why)
    }

    /// What was not checked, in one sentence for each reason.
    pub(super) fn unchecked(&self) -> impl Iterator<Item = String> {
        let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (layer, problem) in self.problems() {
            if let Problem::Unchecked(why) | Problem::MaybeIntended(why) = problem {
                by_reason.entry(why).or_default().push(layer.name().to_owned());
            }
        }
        for (node, why) in &self.nodes_without_pod {
            by_reason.entry(why).or_default().push(format!("pods on {node}"));
        }
        by_reason.into_iter().map(|(why, what)| format!("{} not checked: {why}", what.join(" and ")))
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |has_passed: bool| {
            let shown = self.layers.iter().filter(|(layer, _)| !matches!(layer, Layer::Imports | Layer::Cleanup));
            let chosen = shown.filter(|(_, problem)| problem.is_none() == has_passed);
            chosen.map(|(layer, _)| layer.name()).collect::<Vec<_>>().join(", ")
        };
        write!(f, "verified: {}", names(true))?;
        Some(names(false)).filter(|rest| !rest.is_empty()).map_or(Ok(()), |rest| write!(f, "; not verified: {rest}"))
    }
}

#[cfg(test)]
mod tests {
    use super::Layer::*;
    use super::*;

    #[test]
    fn one_cause_gives_one_finding_and_two_causes_give_two() {
        let causes = |broken: &[Layer]| {
            let mut findings = Findings::default();
            findings.set(Writes, Problem::Unchecked("denied".to_owned()));
            broken.iter().for_each(|layer| findings.set(*layer, Problem::Broken(layer.name().to_owned())));
            findings.causes().collect::<Vec<_>>().join(", ")
        };
        assert_eq!(causes(&[]), "");
        assert_eq!(causes(&[OtherNetworks, Logs, Pods, Leases, ClusterNetwork]), "cluster network");
        assert_eq!(causes(&[Logs, Pods, Leases]), "leases");
        assert_eq!(causes(&[Dns, Logs, OtherNetworks]), "DNS, logs, other networks");
    }

    #[test]
    fn a_layer_counts_only_once_it_has_passed() {
        let mut findings = Findings::default();
        findings.begin(Leases);
        assert_eq!(findings.causes().count(), 1);
        findings.pass(Leases);
        [Pods, Logs].into_iter().for_each(|layer| findings.set(layer, Problem::Unchecked("no runtime".to_owned())));
        assert_eq!(findings.to_string(), "verified: leases; not verified: pods, logs");
        assert_eq!(findings.unchecked().collect::<Vec<_>>(), ["pods and logs not checked: no runtime"]);
    }
}
