//! Settings with which k3s acts on a service outside the cluster. With `internet: true`, a lab would do so in the name of
//! the site that they were written for: upload snapshots to its bucket and prune the site's own, or join its VPN.

use std::collections::BTreeSet;

use super::k3s::K3sConfig;
use super::{FileFlags, Profile, Scenario};

/// Finds such settings in the configurations of one scenario.
pub(super) struct OutsideServices<'a> {
    has_internet: bool,
    nodes: Vec<String>,
    profile: &'a Profile,
}

impl<'a> OutsideServices<'a> {
    pub(super) fn of(scenario: &Scenario, profile: &'a Profile) -> Self {
        let nodes = scenario.nodes.iter().map(|node| node.name.clone()).collect();
        Self { has_internet: scenario.internet, nodes, profile }
    }

    /// The flags of a configuration that would reach such a service.
    pub(super) fn flags_in(&self, config: &K3sConfig) -> Vec<&'static str> {
        let value = |flag: &str| config.get(flag)?.all().last().filter(|value| !value.is_empty());
        let is_used = |flag: &&str| match *flag {
            "etcd-s3" => {
                value(flag).is_some_and(|is_on| is_on != "false")
                    && !value("etcd-s3-endpoint").is_some_and(|endpoint| self.is_in_lab(endpoint))
            }
            _ => value(flag).is_some(),
        };
        ["etcd-s3", "vpn-auth", "vpn-auth-file"].into_iter().filter(|_| self.has_internet).filter(is_used).collect()
    }

    /// Whether `HOST` or `HOST:PORT` is a node, or in one of the lab's networks.
    fn is_in_lab(&self, endpoint: &str) -> bool {
        let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']']);
        self.nodes.iter().any(|node| node == host)
            || host.parse().is_ok_and(|address| self.profile.network_of(address).is_some())
    }
}

impl Scenario {
    /// Warns of the settings that were left out of its files, and of those that the lab does not change.
    pub(crate) fn outside_service_warnings(&self, profile: &Profile) -> Vec<String> {
        let quoted =
            |flags: BTreeSet<&str>| flags.iter().map(|flag| format!("`{flag}`")).collect::<Vec<_>>().join(", ");
        let places: Vec<_> = self.k3s_flags_by_place().map(|(flags, ..)| flags).collect();
        let left_out = quoted(places.iter().flat_map(|flags| flags.origin.left_out.iter().copied()).collect());
        let members = self.nodes.iter().filter(|node| node.role.in_cluster());
        let in_files = members.map(|node| FileFlags::of(self, node).config);
        let given = places.iter().map(|flags| flags.all().into_iter().map(|(flag, value)| (flag.to_owned(), value)));
        let services = OutsideServices::of(self, profile);
        let kept = in_files.chain(given.map(Iterator::collect)).flat_map(|config| services.flags_in(&config));
        let kept = quoted(kept.collect());

        let mut warnings = Vec::new();
        if !left_out.is_empty() {
            warnings.push(format!(
                "leaving out {left_out}: with `internet: true`, the lab would use the site's bucket or VPN; \
                 if that is intended, set it beside `from`"
            ));
        }
        if !kept.is_empty() {
            warnings.push(format!(
                "k3s can reach the service of {kept}; make sure that it is not a production one: \
                 k3s uploads and deletes snapshots there, or joins the VPN"
            ));
        } else if self.internet && (self.has_installer() || self.own_images().any(|(node, _)| node.role.in_cluster())) {
            warnings.push(
                "k3s can reach any service in the configuration of your image or installer; \
                 make sure that it has no `etcd-s3` or `vpn-auth` of a production site"
                    .to_owned(),
            );
        }
        warnings
    }
}
