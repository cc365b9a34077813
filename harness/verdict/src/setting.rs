//! The settings that advice can recommend, so that a run is not told to set what it already has.

use serde::{Deserialize, Serialize};

/// Something that a run already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// Every node has `vcpus: auto`.
    AutoVcpus,
    /// Every node has one vCPU.
    OneVcpu,
    /// Every node of the cluster has two vCPUs or more, or as many as `auto` gives it.
    SeveralVcpus,
    /// The nodes together have fewer vCPUs than the host has CPUs.
    SpareCpus,
    /// There are three servers or more.
    ThreeServers,
    /// k3s is lean.
    Lean,
    /// systemd restarts k3s.
    Restart,
    /// The phase `sanitize` is on.
    Sanitize,
    /// The phase `prewarm` is on.
    Prewarm,
    /// Every image of the user's own has a `login`.
    Login,
    /// The guests run under KVM.
    Kvm,
    /// The guests are emulated.
    Emulation,
}

impl Setting {
    /// The words by which the catalogue recommends it. Advice that contains them is left out as a whole, so it should
    /// recommend nothing else.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::AutoVcpus => "`vcpus: auto`",
            Self::OneVcpu => "`vcpus: 1`",
            Self::SeveralVcpus => "two vCPUs instead of one",
            Self::SpareCpus => "fewer vCPUs in total than the host has CPUs",
            Self::ThreeServers => "use three servers",
            Self::Lean => "`lean: true`",
            Self::Restart => "(Restart=always)",
            Self::Sanitize => "the sanitize phase",
            Self::Prewarm => "warm up the path",
            Self::Login => "set `login`",
            Self::Kvm => "use KVM instead",
            Self::Emulation => "-accel tcg`",
        }
    }
}
