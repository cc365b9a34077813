//! The parts of `plan.json` that reports show. Missing fields get their defaults.

use std::collections::BTreeMap;

use model::scenario::steps::has_one_record;
use record::read_back::part_name;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

/// The planned machines and network of a run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Plan {
    /// The profile's name.
    pub profile: String,
    /// The switches.
    pub switches: Vec<Switch>,
    /// Links between them.
    pub links: Vec<Link>,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// DHCP servers of the harness.
    pub dhcp: Vec<DhcpServer>,
    /// The scenario's steps. They are only used to choose the timeline rows for each step.
    #[serde(skip_serializing)]
    pub steps: Vec<Step>,
}

/// A step of the scenario.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Step {
    number: u64,
    name: String,
    nodes: Vec<String>,
    during: Vec<Step>,
    /// The step as written: its verb and its options.
    #[serde(rename = "step")]
    keys: BTreeMap<String, IgnoredAny>,
}

impl Plan {
    /// Returns the nodes that the step named `part` (`step 3 the app answers`) acts on; empty for a lab-wide step.
    pub(crate) fn nodes_of_step(&self, part: &str) -> &[String] {
        let mut steps = self.steps.iter().flat_map(|step| std::iter::once(step).chain(&step.during));
        let found = steps.find(|step| part_name("", Some(&format!("{} {}", step.number, step.name))) == part);
        found.filter(|step| step.keys.keys().any(|key| has_one_record(key))).map_or(&[], |step| &step.nodes)
    }
}

/// A switch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Switch {
    /// Its name.
    pub name: String,
    /// Its ports.
    pub ports: Vec<Port>,
}

/// A port of a switch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// Its number.
    pub port: u16,
    /// The VLAN of untagged frames; 0 is the switch's default.
    pub native_vlan: Option<u16>,
    /// VLANs whose frames are tagged.
    pub tagged_vlans: Vec<u16>,
}

/// A link between two switches.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// One end.
    pub a: End,
    /// The other.
    pub b: End,
}

/// An end of a link.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    /// The switch.
    pub switch: String,
    /// Its port.
    pub port: u16,
}

/// A node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// `server` or `agent`.
    pub role: String,
    /// Virtual CPUs.
    pub vcpus: u32,
    /// Memory.
    pub memory_mib: u32,
    /// Its NICs on the switches.
    pub nics: Vec<Nic>,
    /// The bond over some of them.
    pub bond: Option<Bond>,
    /// Its addresses.
    pub addresses: Vec<Address>,
}

/// A NIC on a switch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Nic {
    /// Its name in the guest.
    pub name: String,
    /// The switch.
    pub switch: String,
    /// The switch's port.
    pub port: u16,
}

/// A bond.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Bond {
    /// Its name in the guest.
    pub name: String,
    /// Its members.
    pub members: Vec<String>,
    /// The bond's mode, such as `active-backup`.
    pub mode: String,
    /// The member preferred when all are up.
    pub primary: String,
}

/// An address on a network.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Address {
    /// The network.
    pub network: String,
    /// The interface that has it.
    pub interface: String,
    /// The address.
    pub address: String,
    /// Length of its prefix.
    pub prefix: u8,
}

/// A DHCP server of the harness, on a port of a switch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DhcpServer {
    /// The network it serves.
    pub network: String,
    /// The switch.
    pub switch: String,
    /// The switch's port.
    pub port: u16,
    /// Its address.
    pub address: String,
}

impl Plan {
    /// Describes the VLANs that a port carries.
    #[must_use]
    pub fn vlans(&self, switch: &str, port: u16) -> String {
        let ports = self.switches.iter().filter(|planned| planned.name == switch).flat_map(|planned| &planned.ports);
        let Some(port) = ports.into_iter().find(|planned| planned.port == port) else { return String::new() };
        let tagged: Vec<String> = port.tagged_vlans.iter().map(ToString::to_string).collect();
        let native = match port.native_vlan {
            None => None,
            Some(0) => Some("untagged".to_owned()),
            Some(vlan) => Some(format!("VLAN {vlan} untagged")),
        };
        let tagged = (!tagged.is_empty()).then(|| format!("VLAN {} tagged", tagged.join(", ")));
        native.into_iter().chain(tagged).collect::<Vec<_>>().join("; ")
    }
}
