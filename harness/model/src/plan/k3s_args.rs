//! Builds k3s's command line for each node.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::JoinAddress;
use super::model::{FlagGroup, TimingPlan};
use crate::scenario::{FlagValue, K3sConfig, K3sFlags, Role, Scenario, ScenarioNode};
use k3s::flags::{is_of_agents, is_of_servers, is_switch};
use k3s::ports::API_PORT;
use k3s::subnets::{POD_CIDR, POD_CIDR_V6, RANGE_FLAGS, SERVICE_CIDR, SERVICE_CIDR_V6};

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
    /// What joiners use in place of that server.
    pub(super) through: Option<&'a JoinAddress>,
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

/// The arguments after `k3s server` or `k3s agent`: those that the plan needs, overridden by the scenario's. Also returns
/// them by where they come from.
pub(super) fn args(scenario: &Scenario, timing: &TimingPlan, place: &Place<'_>) -> (Vec<String>, Vec<FlagGroup>) {
    let role = place.node.role;
    let mut flags = Flags { all: Vec::new(), origin: "the lab".to_owned() };
    membership(&mut flags, scenario, place);
    if role == Role::Server {
        server_addresses(&mut flags, scenario, place);
        disabled(&mut flags, scenario, place.node);
    }
    "`timing`".clone_into(&mut flags.origin);
    for (component, arg) in timing.args().into_iter().filter(|_| role == Role::Server) {
        flags.set(component, &arg);
    }
    if let Some((flag, arg)) = timing.kubelet_args() {
        flags.set(flag, arg);
    }
    "the lab".clone_into(&mut flags.origin);
    if place.ips.len() > 1 && has_no_cloud_controller(scenario) {
        flags.set("kubelet-arg", &format!("node-ip={}", joined(place.ips)));
    }
    "`lean`".clone_into(&mut flags.origin);
    for (flag, value) in LEAN.into_iter().filter(|(flag, _)| scenario.lean && is_given(flag, role)) {
        flags.set(flag, value);
    }
    flags.merge_all(scenario.k3s_flags(), "the scenario", |flag, _| is_given(flag, role));
    // As in a file, k3s would skip a key that only the other command has.
    let is_for_node = |flag: &str, is_arg| is_arg || is_switch(flag).is_none() || is_given(flag, role);
    flags.merge_all(place.node.k3s_flags(), "the node", is_for_node);
    flags.into_args()
}

fn joined(ips: &[IpAddr]) -> String {
    ips.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(",")
}

/// Sets the flags that say which cluster a node belongs to, and under which name and addresses.
fn membership(flags: &mut Flags, scenario: &Scenario, place: &Place<'_>) {
    let (is_server, datastore) = (place.node.role == Role::Server, &scenario.datastore);
    match place.join {
        // Servers with an external datastore find each other in it.
        Some(server) if !is_server || datastore.is_etcd() => {
            let port = scenario.k3s_flags().own_join_port().unwrap_or(API_PORT);
            let direct = || format!("https://{}", SocketAddr::new(server, port));
            flags.set("server", &place.through.map_or_else(direct, JoinAddress::url));
        }
        None if datastore.is_etcd() => flags.set("cluster-init", "true"),
        _ => {}
    }
    if place.join.is_some() || scenario.token.is_some() {
        flags.set("token", TOKEN_PLACEHOLDER);
    }
    if is_server && datastore.endpoint().is_some() {
        flags.set("datastore-endpoint", DATASTORE_PLACEHOLDER);
    }
    flags.set("node-name", &place.node.name);
    flags.set("node-ip", &joined(place.ips));
    flags.set("flannel-iface", place.interface);
}

fn server_addresses(flags: &mut Flags, scenario: &Scenario, place: &Place<'_>) {
    let has_ipv6 = place.ips.iter().any(IpAddr::is_ipv6);
    // The API advertises one address.
    place.ips.iter().take(1).for_each(|ip| flags.set("advertise-address", &ip.to_string()));
    place.ips.iter().for_each(|ip| flags.set("tls-san", &ip.to_string()));
    let own = [scenario.k3s_flags(), place.node.k3s_flags()];
    if let Some(through) = place.through.filter(|_| !own.into_iter().any(|flags| flags.has("tls-san"))) {
        flags.set("tls-san", &through.host);
    }
    if has_ipv6 || !leaves_ranges_to_images(scenario) {
        flags.set("cluster-cidr", &of_families(place.ips, POD_CIDR, POD_CIDR_V6));
        flags.set("service-cidr", &of_families(place.ips, SERVICE_CIDR, SERVICE_CIDR_V6));
    }
    if has_ipv6 {
        // Pods' addresses are not routed outside of the cluster, so they have to be masqueraded. For IPv4, k3s does that by default.
        flags.set("flannel-ipv6-masq", "true");
    }
    flags.set("write-kubeconfig-mode", "0644");
    if scenario.k3s_flags().own_join_port().is_some() {
        // Otherwise the API would listen on 127.0.0.1 only, and be reached by the port that nodes join by.
        flags.set("apiserver-port", &API_PORT.to_string());
        flags.set("apiserver-bind-address", if has_ipv6 { "::" } else { "0.0.0.0" });
    }
}

/// Whether every server boots the user's own image, and the scenario sets no address range. Where such an image has none
/// either, k3s's defaults are the lab's.
fn leaves_ranges_to_images(scenario: &Scenario) -> bool {
    let has_range = |flags: K3sFlags<'_>| RANGE_FLAGS.iter().any(|flag| flags.has(flag));
    let mut servers = scenario.nodes.iter().filter(|node| node.role == Role::Server);
    !has_range(scenario.k3s_flags())
        && servers.all(|node| scenario.image_of(node).own().is_some() && !has_range(node.k3s_flags()))
}

/// Sets the components that a server does not deploy.
fn disabled(flags: &mut Flags, scenario: &Scenario, node: &ScenarioNode) {
    let places = [(node.k3s_flags(), "the node"), (scenario.k3s_flags(), "the scenario")];
    let own = places.into_iter().find_map(|(own, owner)| Some((own.config.get("disable")?, own.origin, owner)));
    let mut disabled: Vec<&str> = match own {
        Some((list, origin, owner)) => {
            origin.file_of("disable").unwrap_or(owner).clone_into(&mut flags.origin);
            list.all().iter().flat_map(|value| value.split(',')).map(str::trim).collect()
        }
        None => {
            if scenario.has_own_disable { "the scenario" } else { "the default of `disable`" }
                .clone_into(&mut flags.origin);
            scenario.disable.iter().map(String::as_str).collect()
        }
    };
    for component in LEAN_DISABLED.into_iter().filter(|_| scenario.lean) {
        if !disabled.contains(&component) {
            disabled.push(component);
        }
    }
    if !disabled.is_empty() {
        flags.set("disable", &disabled.join(","));
    }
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

/// Warnings about the scenario's flags that k3s does not get.
pub(super) fn withheld_flag_warnings(scenario: &Scenario) -> Vec<String> {
    let quoted = |names: BTreeSet<&str>| names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ");
    let of_nodes = scenario.nodes.iter().map(|node| &node.k3s_origin);
    let origins: Vec<_> = of_nodes.chain([&scenario.k3s_origin]).collect();
    let mut warnings = Vec::new();
    let replaced = quoted(origins.iter().flat_map(|origin| &origin.replaced).map(String::as_str).collect());
    if !replaced.is_empty() {
        warnings.push(format!("the lab replaces these settings of `k3s_config` with its own: {replaced}"));
    }
    if origins.iter().any(|origin| origin.is_disable_ignored) {
        warnings.push("ignoring `disable` in `k3s_config`: the scenario has its own `disable`".to_owned());
    }
    // A flag that only one command has is left out on the other, as k3s does with a file.
    let flags = scenario.k3s_flags().all();
    let unknown = quoted(flags.iter().map(|(flag, _)| *flag).filter(|flag| is_switch(flag).is_none()).collect());
    if !unknown.is_empty() && scenario.nodes.iter().any(|node| node.role == Role::Agent) {
        warnings.push(format!("not passing {unknown} to agents: not known to be supported by `k3s agent`"));
    }
    warnings
}

/// The argument of a component whose value is a list, to which more values can be added.
const FEATURE_GATES: &str = "feature-gates=";

/// Flags in the order they are shown.
struct Flags {
    all: Vec<Flag>,
    /// Where the flags that are set next come from.
    origin: String,
}

struct Flag {
    name: String,
    value: String,
    origin: String,
}

impl Flags {
    /// Sets a flag. A component's argument (`…-arg`) replaces only the same argument; feature gates and the flags in [`ADDED`]
    /// are added to those already set.
    fn set(&mut self, flag: &str, value: &str) {
        let arg = |value: &str| value.split('=').next().map(str::to_owned);
        let same = |old: &&mut Flag| {
            old.name == flag
                && if flag.ends_with("-arg") { arg(&old.value) == arg(value) } else { !ADDED.contains(&flag) }
        };
        let Some(old) = self.all.iter_mut().find(same) else { return self.push(flag, value) };
        old.origin.clone_from(&self.origin);
        old.value = match value.strip_prefix(FEATURE_GATES) {
            // If a gate is named twice, Kubernetes uses the last value.
            Some(gates) => format!("{},{gates}", old.value),
            None => value.to_owned(),
        };
    }

    fn push(&mut self, flag: &str, value: &str) {
        self.all.push(Flag { name: flag.to_owned(), value: value.to_owned(), origin: self.origin.clone() });
    }

    /// Applies the flags of the scenario or a node over those set so far. `is_wanted` gets a flag, and whether it is in
    /// `k3s_args`.
    fn merge_all(&mut self, flags: K3sFlags<'_>, owner: &str, is_wanted: impl Fn(&str, bool) -> bool) {
        let none = K3sConfig::new();
        for (part, is_arg) in [(K3sFlags { args: &[], ..flags }, false), (K3sFlags { config: &none, ..flags }, true)] {
            for (flag, value) in
                part.all().into_iter().filter(|(flag, _)| *flag != "disable" && is_wanted(flag, is_arg))
            {
                flags.origin.file_of(flag).filter(|_| !is_arg).unwrap_or(owner).clone_into(&mut self.origin);
                self.merge(flag, &value);
            }
        }
    }

    fn merge(&mut self, flag: &str, value: &FlagValue) {
        match value {
            FlagValue::One(one) => self.set(flag, one),
            FlagValue::Many(many) if flag.ends_with("-arg") => many.iter().for_each(|one| self.set(flag, one)),
            FlagValue::Many(many) => {
                self.all.retain(|old| old.name != flag || ADDED.contains(&flag));
                many.iter().for_each(|one| self.push(flag, one));
            }
        }
    }

    /// The flags as command-line arguments, and the same by origin. A flag set to `true` has no value.
    fn into_args(self) -> (Vec<String>, Vec<FlagGroup>) {
        let (mut all, mut groups) = (Vec::new(), Vec::<FlagGroup>::new());
        for Flag { name, value, origin } in self.all {
            let args = match value.as_str() {
                "true" => vec![format!("--{name}")],
                "false" => vec![format!("--{name}=false")],
                _ if is_switch(&name) == Some(false) => vec![format!("--{name}"), value],
                // After a boolean flag, k3s would treat a separate value as the end of all flags.
                _ => vec![format!("--{name}={value}")],
            };
            all.extend(args.iter().cloned());
            match groups.iter_mut().find(|group| group.origin == origin) {
                Some(group) => group.args.extend(args),
                None => groups.push(FlagGroup { origin, args }),
            }
        }
        (all, groups)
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
