//! VDE switches with real 802.1Q trunks, and the links between them.
//!
//! A port belongs to the VLANs its [`crate::PortSpec`] names and to no others: frames with another tag are dropped by the switch, and untagged ones too unless the port has a native VLAN.

mod folder;
mod link;
mod mgmt;
mod port;
mod switch;
mod table;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::process::ExitInfo;

pub use link::Link;
pub use port::{FRAME_MAX_BYTES, Port};
pub(crate) use port::{OwnSocket, Plugged, plug};
pub use switch::Switch;

/// How a switch ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchExit {
    pub name: String,
    pub exit: ExitInfo,
    /// The end of what it printed.
    pub output_tail: String,
}

/// How a link ended. It ends by itself when one of its switches does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkEnd {
    pub name: String,
    pub why: String,
}

impl fmt::Display for SwitchExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "switch {} {}", self.name, self.exit)?;
        let output = self.output_tail.trim();
        if output.is_empty() { Ok(()) } else { write!(f, ": {output}") }
    }
}

impl fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "link {} ended: {}", self.name, self.why)
    }
}
