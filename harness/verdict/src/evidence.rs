//! The input of the classifier: log lines, each with its node, source and time.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The program that a line comes from, if it can be determined.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Default, schemars::JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SourceKind {
    /// k3s or RKE2 itself (logrus lines).
    K3s,
    /// etcd, embedded or alone (plain 3.3/3.4 lines or zap JSON).
    Etcd,
    /// A Kubernetes component (klog lines).
    Klog,
    /// PID 1 of a guest.
    Systemd,
    /// A kernel, through its console or the journal.
    Kernel,
    /// QEMU's own messages on the host.
    Qemu,
    /// curl's messages.
    Curl,
    /// A virtual switch.
    Vde,
    /// The lab's DHCP server.
    Dhcp,
    /// SSH, seen from the host.
    Ssh,
    /// An image or CI build step.
    Build,
    /// This harness.
    Harness,
    /// Another program, named in the line's wrapper.
    Program,
    /// Anything else, or not known.
    #[default]
    Unknown,
}

impl SourceKind {
    /// The kind of a line printed by an ordinary guest program. Kinds for PID 1, a kernel or anything on the host
    /// become [`SourceKind::Program`]. Their real lines reach the classifier by other routes, and a program that prints
    /// the same text must not be able to impersonate them.
    #[must_use]
    pub(crate) const fn of_program(self) -> Self {
        match self {
            Self::K3s | Self::Etcd | Self::Klog | Self::Curl | Self::Ssh => self,
            _ => Self::Program,
        }
    }
}

impl fmt::Display for SourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::K3s => "k3s",
            Self::Etcd => "etcd",
            Self::Klog => "klog",
            Self::Systemd => "systemd",
            Self::Kernel => "kernel",
            Self::Qemu => "qemu",
            Self::Curl => "curl",
            Self::Vde => "vde",
            Self::Dhcp => "dhcp",
            Self::Ssh => "ssh",
            Self::Build => "build",
            Self::Harness => "harness",
            Self::Program => "program",
            Self::Unknown => "unknown",
        })
    }
}

/// Where a piece of evidence was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
#[serde(deny_unknown_fields)]
pub struct Source {
    /// The program. With [`SourceKind::Unknown`] it is detected from the line. With [`SourceKind::Program`] it is also
    /// detected, but never as systemd, a kernel or a program on the host.
    pub kind: SourceKind,
    /// The stream or file, such as `journal`, `console` or `server-1/journal.log`.
    pub origin: String,
}

impl Source {
    pub fn new(kind: SourceKind, origin: impl Into<String>) -> Self {
        Self { kind, origin: origin.into() }
    }

    /// The journal of a guest. The kind is detected per line.
    pub fn journal() -> Self {
        Self::journal_of(SourceKind::Unknown)
    }

    /// The journal of a guest, for lines whose writer journald vouches for. `kind` is [`SourceKind::Systemd`],
    /// [`SourceKind::Kernel`], or [`SourceKind::Program`] for all other writers.
    pub fn journal_of(kind: SourceKind) -> Self {
        Self::new(kind, "journal")
    }

    /// The serial console of a guest. The kind is detected per line.
    pub fn console() -> Self {
        Self::new(SourceKind::Unknown, "console")
    }

    pub fn qemu() -> Self {
        Self::new(SourceKind::Qemu, "qemu")
    }

    /// QEMU's events, received over QMP.
    pub fn qmp() -> Self {
        Self::new(SourceKind::Qemu, "qmp")
    }

    /// The connections to a guest, seen from the host.
    pub fn ssh() -> Self {
        Self::new(SourceKind::Ssh, "ssh")
    }

    /// The virtual switches and the links between them.
    pub fn vde() -> Self {
        Self::new(SourceKind::Vde, "vde")
    }

    pub fn dhcp() -> Self {
        Self::new(SourceKind::Dhcp, "dhcp")
    }

    /// A statement of the harness about its own run, such as a failed identity check.
    pub fn harness() -> Self {
        Self::new(SourceKind::Harness, "harness")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evidence {
    /// The node that the line is about, if known.
    pub node: Option<String>,
    /// Where it was read.
    pub source: Source,
    /// When the line was logged, on the caller's clock. With `None`, the line's own timestamp is used.
    pub at: Option<Timestamp>,
    /// The line, with or without wrappers such as journald's.
    pub text: String,
}

impl Evidence {
    /// A line about a node.
    pub fn new(node: Option<&str>, source: Source, at: Option<Timestamp>, text: impl Into<String>) -> Self {
        Self { node: node.map(str::to_owned), source, at, text: text.into() }
    }
}
