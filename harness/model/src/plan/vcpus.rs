//! How many virtual CPUs nodes get, and whether the host has them.

use machine::{Accel, Arch};

use super::Inputs;
use super::model::Oversubscription;
use super::node_plan::NodePlan;
use crate::scenario::{Scenario, ScenarioNode, Vcpus};

/// The most virtual CPUs of a node that asks for `auto`: a guest boots, and k3s starts, markedly quicker on two than on one,
/// emulated or not. More were not measured to help.
const AUTO_MAX: u32 = 2;
/// The most virtual CPUs per core with which an emulated guest boots reliably. With four per core (QEMU 7.2, eight on
/// two cores), one boot in twenty hangs in the kernel: a halted CPU misses what the others wait for. With two per core,
/// none of 101 did.
const EMULATED_PER_CORE_MAX: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeVcpus {
    /// How many the VM has.
    pub(super) given: u32,
    /// How many are counted when the needs of all nodes and labs are compared with the host's cores.
    pub(super) counted: u32,
}

impl NodeVcpus {
    /// The virtual CPUs of a node.
    ///
    /// How long a real k3s server took to be Ready, under TCG:
    ///
    /// | cores | one vCPU | two vCPUs   |
    /// |------:|---------:|------------:|
    /// |     1 |     2:40 |        4:16 |
    /// |     2 |     2:27 | 1:20 - 1:56 |
    ///
    /// `auto` gives every node as many as the host has cores, two at most, however many nodes there are: the nodes form the
    /// cluster one after the other, and the busy one should be able to use every core. They count only as the node's share of the
    /// cores, because all nodes together seldom want more.
    ///
    /// Emulated nodes of a cluster are busy all at once during a join and in the cluster check, and a vCPU that waits for a
    /// core holds up the other one. So each of them gets only its share, and an emulated PC, which [`can_hang`], only one.
    pub(super) fn of(node: &ScenarioNode, scenario: &Scenario, inputs: &Inputs) -> Self {
        let cores = inputs.host.cores;
        let share_of = |nodes: usize| (cores / u32::try_from(nodes).unwrap_or(u32::MAX).max(1)).clamp(1, AUTO_MAX);
        let members = scenario.nodes.iter().filter(|node| node.role.in_cluster()).count();
        let arch = scenario.arch_of(node);
        match node.vcpus {
            Vcpus::Count(count) => Self { given: count, counted: count },
            Vcpus::Auto if can_hang(arch, inputs.speed_of(arch).accel) => Self { given: 1, counted: 1 },
            Vcpus::Auto => Self {
                given: share_of(if inputs.speed().accel == Accel::Tcg { members } else { 1 }),
                // With more nodes than cores, even one vCPU each oversubscribes the host (FM-5). Then even idle nodes
                // compete for CPU time, and an etcd that cannot send its heartbeats costs the cluster its leader
                // (FM-1).
                counted: share_of(scenario.nodes.len()),
            },
        }
    }
}

/// Whether a guest with several vCPUs can hang for ever, often without a word on its console (EMULATOR-HANG).
///
/// Linux on a PC sets a breakpoint while it patches its own code, as it does when the first pod starts. If another vCPU runs
/// that code meanwhile, QEMU can keep its translation of the breakpoint. With QEMU 7.2, a guest hung after 262 such patches.
fn can_hang(arch: Arch, accel: Accel) -> bool {
    accel == Accel::Tcg && arch.spec().is_pc
}

/// Warns of the nodes that [`can_hang`], because the scenario gives them several vCPUs.
pub(super) fn hang_warning(nodes: &[NodePlan]) -> Option<String> {
    let at_risk = nodes.iter().filter(|node| node.vcpus > 1 && can_hang(node.vm.arch, node.vm.accel));
    let names: Vec<&str> = at_risk.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!("{} can hang with several emulated vCPUs (EMULATOR-HANG); try `vcpus: auto` or KVM", names.join(", "))
    })
}

/// Compares the nodes' vCPUs with the host's cores. `all_auto` means that every node has `vcpus: auto`, so that the
/// warning does not advise it.
pub(super) fn oversubscription(vcpus: &[NodeVcpus], cores: u32, all_auto: bool, accel: Accel) -> Oversubscription {
    let counted = vcpus.iter().fold(0_u32, |sum, node| sum.saturating_add(node.counted));
    let ratio = f64::from(counted) / f64::from(cores.max(1));
    let instead = if all_auto { "fewer nodes" } else { "`vcpus: auto`, fewer nodes" };
    let hangs = accel == Accel::Tcg && vcpus.iter().any(|node| node.given > EMULATED_PER_CORE_MAX * cores.max(1));
    let hangs = if hangs { ", boot hangs" } else { "" };
    let given = vcpus.iter().fold(0_u32, |sum, node| sum.saturating_add(node.given));
    let share = if counted < given { format!(" ({counted} if `auto` counts as one)") } else { String::new() };
    let warning = (ratio > 1.0).then(|| {
        format!(
            "the nodes ask for {given} vCPUs{share}, the host has {}: oversubscribed {ratio:.1} times (FM-5); \
             expect slow boots{hangs} and lost etcd leases; try {instead} or a larger host",
            support::text::count_of(cores, "core")
        )
    });
    Oversubscription { vcpus: counted, cores, ratio, all_auto, warning }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::testing::{guests, inputs, shipped};

    fn auto_under(accel: Accel, arch: Arch, cores: u32, nodes: u32) -> NodeVcpus {
        let mut scenario = shipped("simple").scenario;
        let node = ScenarioNode { arch: Some(arch), ..scenario.nodes[0].clone() };
        assert_eq!(node.vcpus, Vcpus::Auto);
        scenario.nodes = vec![node.clone(); nodes as usize];
        let mut inputs = Inputs { calibration: guests(accel, 1.0), ..inputs() };
        inputs.host.cores = cores;
        NodeVcpus::of(&node, &scenario, &inputs)
    }

    fn auto(cores: u32, nodes: u32) -> NodeVcpus {
        auto_under(Accel::Kvm, Arch::HOST, cores, nodes)
    }

    #[test]
    fn emulated_nodes_of_a_cluster_get_only_their_share() {
        for (cores, nodes, given) in [(2, 1, 2), (2, 2, 1), (2, 3, 1), (4, 2, 2), (4, 3, 1), (16, 3, 2)] {
            let vcpus = auto_under(Accel::Tcg, Arch::Arm64, cores, nodes);
            assert_eq!(vcpus.given, given, "{nodes} nodes on {cores} cores");
        }
    }

    #[test]
    fn an_emulated_pc_gets_one_vcpu() {
        for (cores, nodes) in [(1, 1), (2, 1), (16, 3)] {
            assert_eq!(auto_under(Accel::Tcg, Arch::Amd64, cores, nodes), NodeVcpus { given: 1, counted: 1 });
        }
    }

    #[test]
    fn several_vcpus_of_an_emulated_pc_are_warned_of() {
        let warning = |accel, vcpus| {
            let mut loaded = shipped("simple");
            loaded.scenario.arch = Some(Arch::Amd64);
            loaded.scenario.nodes[1].vcpus = vcpus;
            let inputs = Inputs { calibration: guests(accel, 1.0), ..inputs() };
            let plan = crate::plan::plan(&loaded.scenario, &loaded.profile, &inputs).unwrap();
            plan.warnings.into_iter().find(|warning| warning.contains("EMULATOR-HANG"))
        };
        assert!(warning(Accel::Tcg, Vcpus::Count(2)).unwrap().starts_with("server-2 can hang with several"));
        assert_eq!(warning(Accel::Tcg, Vcpus::Auto), None);
        assert_eq!(warning(Accel::Kvm, Vcpus::Count(2)), None);
    }

    #[test]
    fn auto_leaves_no_core_idle_and_counts_as_a_share() {
        for (cores, nodes, given, counted) in [
            (1, 1, 1, 1),
            (2, 1, 2, 2),
            (16, 1, 2, 2),
            (2, 2, 2, 1),
            (4, 2, 2, 2),
            (2, 3, 2, 1),
            (6, 3, 2, 2),
            (1, 9, 1, 1),
        ] {
            assert_eq!(auto(cores, nodes), NodeVcpus { given, counted }, "{nodes} nodes on {cores} cores");
        }
    }

    #[test]
    fn auto_oversubscribes_only_where_there_are_more_nodes_than_cores() {
        for cores in 1..=64 {
            for nodes in 1..=9 {
                let over = oversubscription(&vec![auto(cores, nodes); nodes as usize], cores, true, Accel::Kvm);
                assert_eq!(over.warning.is_some(), nodes > cores, "{nodes} nodes on {cores} cores");
            }
        }
    }

    #[test]
    fn the_warning_names_the_figures() {
        let nodes = |counts: &[u32]| counts.iter().map(|&n| NodeVcpus { given: n, counted: n }).collect::<Vec<_>>();
        let over = oversubscription(&nodes(&[4, 4]), 4, false, Accel::Tcg);
        assert!((over.ratio - 2.0).abs() < f64::EPSILON);
        let warning = over.warning.unwrap();
        assert!(warning.contains("8 vCPUs") && warning.contains("4 cores") && warning.contains("FM-5"), "{warning}");
        assert!(warning.contains("try `vcpus: auto`") && !warning.contains("hang"), "{warning}");
        // The warning does not advise `vcpus: auto` if every node has it already.
        let warning = oversubscription(&nodes(&[1, 1, 1]), 2, true, Accel::Tcg).warning.unwrap();
        assert!(!warning.contains("auto") && warning.contains("try fewer nodes or a larger host"), "{warning}");
        let warning = oversubscription(&[auto(2, 3); 3], 2, true, Accel::Tcg).warning.unwrap();
        assert!(warning.contains("ask for 6 vCPUs (3 if `auto` counts as one), the host has 2"), "{warning}");
        for (vcpus, accel, hangs) in [(8, Accel::Tcg, true), (8, Accel::Kvm, false), (4, Accel::Tcg, false)] {
            let warning = oversubscription(&nodes(&[vcpus]), 2, false, accel).warning.unwrap();
            assert_eq!(warning.contains("slow boots, boot hangs and lost"), hangs, "{warning}");
        }
    }
}
