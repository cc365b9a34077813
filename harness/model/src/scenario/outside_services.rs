//! Settings with which k3s acts on a service outside the cluster. With `internet: true`, a lab would do so in the name of
//! the site that they were written for: upload snapshots to its bucket and prune the site's own, or join its VPN.

use std::collections::BTreeSet;

use support::text::quoted_list;

use super::{FileFlags, K3sFlags, Profile, Role, Scenario};

impl Scenario {
    /// The flags with which a node would reach such a service, once all its settings are merged.
    fn outside_service_flags(&self, profile: &Profile) -> BTreeSet<&'static str> {
        let mut found = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| self.internet && node.role.in_cluster()) {
            let mut config = FileFlags::of(self, node).config;
            let given = self.k3s_flags_of(node).into_iter().flat_map(K3sFlags::all);
            config.extend(given.map(|(flag, value)| (flag.to_owned(), value)));
            let value = |flag: &str| config.get(flag)?.all().last().filter(|value| !value.is_empty());
            let uploads = node.role == Role::Server
                && value("etcd-s3").is_some_and(|is_on| is_on != "false")
                && !value("etcd-s3-endpoint").is_some_and(|endpoint| self.is_in_lab(endpoint, profile));
            found.extend(uploads.then_some("etcd-s3"));
            found.extend(["vpn-auth", "vpn-auth-file"].into_iter().filter(|flag| value(flag).is_some()));
        }
        found
    }

    /// Whether `HOST` or `HOST:PORT` is a node, or in one of the lab's networks.
    fn is_in_lab(&self, endpoint: &str, profile: &Profile) -> bool {
        let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']']);
        self.nodes.iter().any(|node| node.name == host)
            || host.parse().is_ok_and(|address| profile.network_of(address).is_some())
    }

    /// Takes these flags out of the files that `from` names.
    pub(super) fn leave_out_outside_services(&mut self, profile: &Profile) {
        let flags = self.outside_service_flags(profile);
        let shared = [
            (&mut self.k3s_config, &mut self.k3s_origin),
            (&mut self.k3s_server_config, &mut self.k3s_server_origin),
            (&mut self.k3s_agent_config, &mut self.k3s_agent_origin),
        ];
        let own = self.nodes.iter_mut().map(|node| (&mut node.k3s_config, &mut node.k3s_origin));
        for (config, origin) in shared.into_iter().chain(own) {
            let is_on = |flag: &&str| config.get(*flag).is_some_and(|value| value.all() != ["false"]);
            origin.left_out =
                flags.iter().copied().filter(is_on).filter(|flag| origin.file_of(flag).is_some()).collect();
            config.retain(|flag, _| !origin.left_out.contains(&flag.as_str()));
        }
    }

    /// Warns of the settings that were left out of its files, and of those that the lab does not change.
    pub(crate) fn outside_service_warnings(&self, profile: &Profile) -> Vec<String> {
        let left_out = quoted_list(self.k3s_flags_by_place().flat_map(|(flags, ..)| flags.origin.left_out.clone()));
        let kept = quoted_list(self.outside_service_flags(profile));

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
