//! Builds k3s's command line for each node.

use std::net::{IpAddr, SocketAddr};

use super::model::TimingPlan;
use crate::scenario::{FlagValue, Role, SUPERVISOR_PORT, Scenario, ScenarioNode};
use k3s::flags::{is_of_agents, is_of_servers, is_switch};
use k3s::ports::API_PORT;
use k3s::subnets::{POD_CIDR, POD_CIDR_V6, SERVICE_CIDR, SERVICE_CIDR_V6};

/// The placeholder for the cluster's token in a plan. The token is the scenario's, or one that the first server generates.
pub const TOKEN_PLACEHOLDER: &str = "${TOKEN}";

/// The placeholder for the endpoint of an external datastore in a node's arguments: the endpoint may have a password in it.
pub const DATASTORE_PLACEHOLDER: &str = "${DATASTORE}";

/// The port of the registry mirror on every node's loopback interface. It is below the node ports and the ephemeral ones.
pub const MIRROR_PORT: u16 = 25_000;

/// Flags that may be repeated: a scenario's values are added to the plan's.
const ADDED: [&str; 4] = ["tls-san", "node-label", "node-taint", "node-external-ip"];

/// The components that a lean k3s disables: the controllers that deploy them are off.
const LEAN_DISABLED: [&str; 2] = ["traefik", "servicelb"];
const LEAN: [(&str, &str); 8] = [
    ("disable-cloud-controller", "true"),
    ("disable-network-policy", "true"),
    ("disable-helm-controller", "true"),
    ("kube-apiserver-arg", "max-requests-inflight=100"),
    ("kube-apiserver-arg", "max-mutating-requests-inflight=50"),
    ("kubelet-arg", "kube-api-qps=10"),
    ("kubelet-arg", "kube-api-burst=20"),
    ("kubelet-arg", "event-qps=2"),
];

/// The caveat that every output shows for a lean k3s.
pub(super) const LEAN_CAVEAT: &str = "lean k3s: cloud controller, network policy and helm controller are disabled and not tested, and request concurrency is reduced";

/// What k3s's arguments depend on besides the scenario: the node and its place in the network.
pub(super) struct Place<'a> {
    pub(super) node: &'a ScenarioNode,
    /// Its addresses on the cluster network, one of each family there.
    pub(super) ips: &'a [IpAddr],
    pub(super) interface: &'a str,
    /// The address of the server that it joins; none for the first server.
    pub(super) join: Option<IpAddr>,
}

/// The last value given for a flag, either after `=` or as the next argument.
#[must_use]
pub fn last_value<'a>(args: &'a [String], flag: &str) -> Option<&'a str> {
    let value = |(at, arg): (usize, &'a String)| match arg.strip_prefix(flag)? {
        "" => args.get(at + 1).map(String::as_str),
        value => value.strip_prefix('='),
    };
    args.iter().enumerate().rev().find_map(value)
}

/// The arguments after `k3s server` or `k3s agent`: those that the plan needs, overridden by the scenario's.
pub(super) fn args(scenario: &Scenario, timing: &TimingPlan, place: &Place<'_>) -> Vec<String> {
    let ips: Vec<String> = place.ips.iter().map(IpAddr::to_string).collect();
    let server = place.node.role == Role::Server;
    let mut flags = Flags::default();
    let datastore = &scenario.datastore;
    let join_port = scenario.k3s_flags().own_join_port().unwrap_or(API_PORT);
    match place.join {
        Some(joined) => {
            // Servers with an external datastore find each other in it.
            if !server || datastore.is_etcd() {
                flags.set("server", &format!("https://{}", SocketAddr::new(joined, join_port)));
            }
            flags.set("token", TOKEN_PLACEHOLDER);
        }
        None => {
            if datastore.is_etcd() {
                flags.set("cluster-init", "true");
            }
            if scenario.token.is_some() {
                flags.set("token", TOKEN_PLACEHOLDER);
            }
        }
    }
    if server && datastore.endpoint().is_some() {
        flags.set("datastore-endpoint", DATASTORE_PLACEHOLDER);
    }
    flags.set("node-name", &place.node.name);
    flags.set("node-ip", &ips.join(","));
    flags.set("flannel-iface", place.interface);
    if server {
        // The API advertises one address.
        ips.iter().take(1).for_each(|ip| flags.set("advertise-address", ip));
        ips.iter().for_each(|ip| flags.set("tls-san", ip));
        flags.set("cluster-cidr", &of_families(place.ips, POD_CIDR, POD_CIDR_V6));
        flags.set("service-cidr", &of_families(place.ips, SERVICE_CIDR, SERVICE_CIDR_V6));
        if place.ips.iter().any(IpAddr::is_ipv6) {
            // Pods' addresses are not routed outside of the cluster, so they have to be masqueraded. For IPv4, k3s does that by default.
            flags.set("flannel-ipv6-masq", "true");
        }
        flags.set("write-kubeconfig-mode", "0644");
        if join_port != API_PORT {
            // Otherwise the API would listen on 127.0.0.1 only, and be reached by the port that nodes join by.
            flags.set("apiserver-port", &API_PORT.to_string());
            let all = if place.ips.iter().any(IpAddr::is_ipv6) { "::" } else { "0.0.0.0" };
            flags.set("apiserver-bind-address", all);
        }
        let mut disabled: Vec<&str> = scenario.disable.iter().map(String::as_str).collect();
        if scenario.lean {
            disabled.extend(LEAN_DISABLED.into_iter().filter(|one| !scenario.disable.iter().any(|other| other == one)));
        }
        if !disabled.is_empty() {
            flags.set("disable", &disabled.join(","));
        }
        for (component, arg) in timing.args() {
            flags.set(component, &arg);
        }
    }
    if let Some((flag, arg)) = timing.kubelet_args() {
        flags.set(flag, arg);
    }
    if ips.len() > 1 && has_no_cloud_controller(scenario) {
        flags.set("kubelet-arg", &format!("node-ip={}", ips.join(",")));
    }
    let for_this = |flag: &str| is_given(flag, place.node.role);
    for (flag, value) in LEAN.into_iter().filter(|(flag, _)| scenario.lean && for_this(flag)) {
        flags.set(flag, value);
    }
    for (flag, value) in scenario.k3s_flags().all().into_iter().filter(|(flag, _)| for_this(flag)) {
        flags.merge(flag, &value);
    }
    for (flag, value) in place.node.k3s_flags().all() {
        flags.merge(flag, &value);
    }
    flags.into_args()
}

/// The IPv4 or the IPv6 value for each address, in the order of the addresses.
fn of_families(ips: &[IpAddr], ipv4: &str, ipv6: &str) -> String {
    ips.iter().map(|ip| if ip.is_ipv4() { ipv4 } else { ipv6 }).collect::<Vec<_>>().join(",")
}

/// Whether k3s's cloud controller is disabled. It normally reports both addresses of a node to the cluster.
fn has_no_cloud_controller(scenario: &Scenario) -> bool {
    let is_off = |(flag, value): &(&str, FlagValue)| {
        *flag == "disable-cloud-controller" && value.all().iter().any(|value| value == "true")
    };
    let flags = scenario.nodes.iter().map(|node| node.k3s_flags()).chain([scenario.k3s_flags()]);
    scenario.lean || flags.into_iter().any(|flags| flags.all().iter().any(is_off))
}

/// Whether a flag for all nodes is passed to a node of this role: only if `k3s server` or `k3s agent` has such a flag. A flag
/// that neither command is known to have may be new, and is passed to servers.
#[must_use]
pub fn is_given(flag: &str, role: Role) -> bool {
    match role {
        Role::Server => is_of_servers(flag) || !is_of_agents(flag),
        Role::Agent => is_of_agents(flag),
        Role::Helper => false,
    }
}

/// Warnings about flags for all nodes that are not passed to some roles. The supervisor port is exempt, since agents
/// still join through it.
pub(super) fn withheld_flag_warnings(scenario: &Scenario) -> Vec<String> {
    let flags = scenario.k3s_flags().all();
    let of_role = |role: Role| {
        let missing: Vec<String> = flags
            .iter()
            .filter(|(flag, _)| !is_given(flag, role) && *flag != SUPERVISOR_PORT)
            .map(|(flag, _)| format!("`{flag}`"))
            .collect();
        let has_nodes = scenario.nodes.iter().any(|node| node.role == role);
        (has_nodes && !missing.is_empty()).then(|| {
            let missing = missing.join(", ");
            format!("not passing {missing} to {role}s: not known to be supported by `k3s {role}`")
        })
    };
    [Role::Server, Role::Agent].into_iter().filter_map(of_role).collect()
}

/// The argument of a component whose value is a list, to which more values can be added.
const FEATURE_GATES: &str = "feature-gates=";

/// Flags in the order they are shown, each with a value.
#[derive(Default)]
struct Flags(Vec<(String, String)>);

impl Flags {
    /// Sets a flag. A component's argument (`…-arg`) replaces only the same argument; feature gates and the flags in [`ADDED`]
    /// are added to those already set.
    fn set(&mut self, flag: &str, value: &str) {
        let arg = |value: &str| value.split('=').next().map(str::to_owned);
        let same = |(name, old): &&mut (String, String)| {
            name == flag && if flag.ends_with("-arg") { arg(old) == arg(value) } else { !ADDED.contains(&flag) }
        };
        match self.0.iter_mut().find(same) {
            // If a gate is named twice, Kubernetes uses the last value.
            Some((_, old)) if value.starts_with(FEATURE_GATES) => {
                old.push(',');
                old.push_str(&value[FEATURE_GATES.len()..]);
            }
            Some((_, old)) => value.clone_into(old),
            None => self.0.push((flag.to_owned(), value.to_owned())),
        }
    }

    /// Applies a scenario's value over the flags set so far.
    fn merge(&mut self, flag: &str, value: &FlagValue) {
        match value {
            FlagValue::One(one) => self.set(flag, one),
            FlagValue::Many(many) if flag.ends_with("-arg") => many.iter().for_each(|one| self.set(flag, one)),
            FlagValue::Many(many) => {
                if !ADDED.contains(&flag) {
                    self.0.retain(|(name, _)| name != flag);
                }
                self.0.extend(many.iter().map(|one| (flag.to_owned(), one.clone())));
            }
        }
    }

    /// The flags as command-line arguments. A flag set to `true` has no value.
    fn into_args(self) -> Vec<String> {
        let word = |(flag, value): (String, String)| match value.as_str() {
            "true" => vec![format!("--{flag}")],
            "false" => vec![format!("--{flag}=false")],
            _ if is_switch(&flag) == Some(false) => vec![format!("--{flag}"), value],
            // After a boolean flag, k3s would treat a separate value as the end of all flags.
            _ => vec![format!("--{flag}={value}")],
        };
        self.0.into_iter().flat_map(word).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::last_value;
    use crate::plan::plan;
    use crate::plan::testing::{inputs, shipped};

    #[test]
    fn the_last_value_of_a_flag_counts_however_it_is_written() {
        let value = |args: &[&str]| {
            let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
            last_value(&args, "--etcd-snapshot-dir").map(str::to_owned)
        };
        assert_eq!(value(&["--etcd-snapshot-dir", "/a", "--debug"]).as_deref(), Some("/a"));
        assert_eq!(value(&["--etcd-snapshot-dir", "/a", "--etcd-snapshot-dir=/b"]).as_deref(), Some("/b"));
        assert_eq!(value(&["--etcd-snapshot-dir-not", "/a"]), None);
    }

    /// Go's flag parser treats a separate value after a boolean flag as the end of all flags.
    #[test]
    fn boolean_flag_does_not_swallow_later_flags() {
        let mut loaded = shipped("simple");
        loaded.scenario.k3s_config = serde_json::from_str(r#"{"disable-kube-proxy": "no"}"#).unwrap();
        let args = ["--disable-network-policy=0", "--disable-apiserver=T", "--debug=maybe", "--of-tomorrow=5", "--v=1"];
        loaded.scenario.k3s_args = args.map(str::to_owned).into();
        let plan = plan(&loaded.scenario, &loaded.profile, &inputs()).unwrap();
        let args = plan.nodes[0].k3s_args.join(" ");
        let expected = "--disable-kube-proxy=false --disable-network-policy=false --disable-apiserver --debug=maybe \
                        --of-tomorrow=5 --v 1";
        assert!(args.ends_with(expected), "{args}");
    }
}
