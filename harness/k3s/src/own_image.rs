//! How the harness runs k3s in a machine that boots from the user's own disk: where it keeps its files, and which of the
//! image's settings give way to the plan.

/// Where the harness's own disk is mounted. It survives a reboot, which nothing of the image's has to.
pub const DISK: &str = "/run/harness/disk";

/// The program of the harness's agent.
pub const AGENT: &str = "/run/harness/disk/agent";

/// The command that syncs only the files and folders that follow it. The image's own `sync` may sync everything.
pub const SYNC: &str = "/run/harness/disk/agent --sync";

/// The folder with `k3s`: a link to the image's binary, or one that the harness has installed. It comes first on the
/// `PATH` of the harness's commands.
pub const BIN_DIR: &str = "/run/harness/disk/bin";

/// The k3s that the unit starts, in [`BIN_DIR`].
pub const BINARY: &str = "/run/harness/disk/bin/k3s";

/// The plan's flags and token, in the format of [`crate::units::SERVER_ENV_PATH`]. The image may use that file itself.
/// k3s does not start without this one.
pub const ENV_PATH: &str = "/run/harness/disk/etc/k3s.env";

/// Exists if the machine could not be set up again at this boot, and says why.
pub const FAILED_PATH: &str = "/run/harness/failed";

/// The same paths in labs that were frozen before the harness had a disk of its own. Now they are links to it.
pub mod without_disk {
    pub const BIN_DIR: &str = "/var/lib/harness/bin";
    pub const BINARY: &str = "/var/lib/harness/bin/k3s";
    pub const ENV_PATH: &str = "/etc/harness/k3s.env";
}

/// The flags that decide which cluster a node belongs to, under which name and addresses, and where the harness finds
/// its files. The image's values are dropped: the plan may leave such a flag out, and k3s joins the values of a list.
pub const PLANNED_FLAGS: [&str; 14] = [
    "advertise-address",
    "cluster-init",
    "data-dir",
    "datastore-endpoint",
    "flannel-iface",
    "https-listen-port",
    "node-ip",
    "node-name",
    "server",
    "supervisor-port",
    "token",
    "token-file",
    "with-node-id",
    "write-kubeconfig",
];

/// The variables from which k3s reads [`PLANNED_FLAGS`].
pub const PLANNED_VARIABLES: [&str; 8] = [
    "K3S_CLUSTER_INIT",
    "K3S_DATASTORE_ENDPOINT",
    "K3S_DATA_DIR",
    "K3S_KUBECONFIG_OUTPUT",
    "K3S_NODE_NAME",
    "K3S_TOKEN",
    "K3S_TOKEN_FILE",
    "K3S_URL",
];

/// Every name of [`PLANNED_FLAGS`], short ones included, with the flag's long name. Unless the image `keeps_ranges`, the
/// flags for address ranges are among them.
pub fn planned_names(keeps_ranges: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    let short = crate::flags::SHORT.into_iter().filter(|(_, long)| PLANNED_FLAGS.contains(long));
    let ranges = crate::subnets::RANGE_FLAGS.into_iter().filter(move |_| !keeps_ranges);
    PLANNED_FLAGS.into_iter().chain(ranges).map(|flag| (flag, flag)).chain(short)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn planned_flags_are_flags_of_k3s() {
        for flag in PLANNED_FLAGS {
            assert!(crate::flags::is_switch(flag).is_some(), "{flag}");
        }
    }
}
