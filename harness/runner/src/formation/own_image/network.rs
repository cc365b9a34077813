//! Gives a machine its name and, unless the scenario leaves that to the image, the profile's network.

use guest::answers::machine::{Feature, Machine};
use guest::quote;
use model::contract::{IMAGE_ID_PATH, SEED_ID_PATH};
use model::plan::{NodePlan, Plan, seedfiles};
use record::exit::Blame;
use record::failure::Failure;

use super::script::{Script, put};
use crate::formation::identify::Identity;

const NETWORK_FOLDER: &str = "/etc/systemd/network/";
/// systemd-networkd and udev use the first file that matches, in the order of the names.
const FIRST: &str = "00-harness-";
const CLOUD_INIT_PATH: &str = "/etc/cloud/cloud.cfg.d/99-harness.cfg";
const NETWORK_MANAGER_PATH: &str = "/etc/NetworkManager/conf.d/99-harness.conf";

/// Sets the host name, without D-Bus, and makes the other nodes' names known.
pub(super) fn name(script: &mut Script, plan: &Plan, node: &NodePlan, machine: &Machine, identity: &Identity) {
    let name = &node.hostname;
    let set = format!("{}printf %s {name} >/proc/sys/kernel/hostname", put("/etc/hostname", &format!("{name}\n")));
    script.change(format!("set the host name to {name}, in /etc/hostname"), &set);
    // The lab's lines come first, so that they win.
    let hosts: String = seedfiles::hosts(plan).lines().map(|line| format!("{line} # harness\n")).collect();
    let add =
        format!("own=$(grep -v ' # harness$' /etc/hosts 2>/dev/null || :)\nput /etc/hosts {}\"$own\n\"", quote(&hosts));
    script.change("added the lab's nodes to /etc/hosts", &add);
    if machine.has(Feature::CloudInit) {
        let what = format!("told cloud-init to keep the host name and /etc/hosts, in {CLOUD_INIT_PATH}");
        script.change(what, &put(CLOUD_INIT_PATH, "preserve_hostname: true\nmanage_etc_hosts: false\n"));
    }
    let ids = [(SEED_ID_PATH, &identity.seed), (IMAGE_ID_PATH, &identity.image)];
    let ids: String = ids.iter().map(|(path, id)| put(path, &format!("{id}\n"))).collect();
    script.change("noted the node's identity and these changes in /etc/harness", &ids);
}

/// Makes systemd-networkd configure the lab's NICs as in the harness's own image. The management NIC is left alone.
///
/// # Errors
/// The machine has no systemd-networkd, lacks a NIC, or has another program that configures one.
pub(super) fn configure(script: &mut Script, node: &NodePlan, machine: &Machine) -> Result<(), Failure> {
    let refused = |why: String| {
        Failure::new(Blame::Configuration, format!("cannot configure the network of {}: {why}", node.name))
            .hint("change the image, or let it configure the profile's network itself and set `network: image`")
    };
    if !machine.has(Feature::Networkd) {
        return Err(refused("systemd-networkd is not installed, or is masked".to_owned()));
    }
    if let Some(manager) = machine.other_manager {
        return Err(refused(format!("{manager} configures its NICs, and would compete with systemd-networkd")));
    }
    let mut nics = Vec::new();
    for nic in &node.nics {
        let found = machine.nics.iter().find(|(_, mac)| *mac == nic.mac.to_string());
        let (now, _) = found.ok_or_else(|| refused(format!("it has no NIC with MAC {}", nic.mac)))?;
        nics.push((now.as_str(), nic.name.as_str()));
    }
    let mut links: Vec<&str> = node.bond.iter().map(|bond| bond.name.as_str()).collect();
    links.extend(node.addresses.iter().filter(|own| own.vlan.is_some()).map(|own| own.interface.as_str()));
    if machine.has(Feature::NetworkManager) {
        let macs = node.nics.iter().map(|nic| format!("mac:{}", nic.mac));
        let devices: Vec<String> = macs.chain(links.iter().map(|link| format!("interface-name:{link}"))).collect();
        let file = put(NETWORK_MANAGER_PATH, &format!("[keyfile]\nunmanaged-devices+={}\n", devices.join(",")));
        let what = format!("told NetworkManager to leave the lab's NICs alone, in {NETWORK_MANAGER_PATH}");
        script.change(what, &format!("{file}systemctl try-restart NetworkManager.service"));
    }
    write_files(script, node);
    script.add("systemctl stop systemd-networkd.socket 2>/dev/null || :\nsystemctl stop systemd-networkd.service");
    // The management NIC may depend on it, so it is started again whatever happens.
    script.add("trap 'systemctl start systemd-networkd.service' EXIT");
    reset(script, &nics, &links);
    script.add("trap - EXIT\nsystemctl start systemd-networkd.service");
    if !machine.has(Feature::NetworkdEnabled) {
        // `enable` would also make every boot wait for systemd-networkd-wait-online.
        let enable = "systemctl add-wants --no-reload multi-user.target systemd-networkd.service";
        script.change("enabled systemd-networkd", enable);
    }
    Ok(())
}

fn write_files(script: &mut Script, node: &NodePlan) {
    let (mut commands, mut others) = (String::new(), String::new());
    let cluster_link = format!("-{}.network", node.flannel_iface);
    for file in seedfiles::lab_network_files(node) {
        let mut text = String::from_utf8_lossy(&file.content).into_owned();
        if file.path.ends_with(&cluster_link) {
            // The image's k3s may wait for network-online.target, which needs at least one such link.
            text = text.replace("RequiredForOnline=no", "RequiredForOnline=routable");
        }
        match file.path.strip_prefix(NETWORK_FOLDER) {
            Some(name) => commands.push_str(&put(&format!("{NETWORK_FOLDER}{FIRST}{name}"), &text)),
            None => {
                commands.push_str(&put(&file.path, &text));
                others.push_str(&format!(", {}", file.path));
            }
        }
    }
    let what = format!("configured the profile's network and a default route, in {NETWORK_FOLDER}{FIRST}*{others}");
    script.change(what, &commands);
    let has_vlan = node.addresses.iter().any(|own| own.vlan.is_some());
    for (is_needed, module, sign) in [(node.bond.is_some(), "bonding", "bonding"), (has_vlan, "8021q", "vlan")] {
        if is_needed {
            script.add(&format!(
                "[ -e /proc/net/{sign} ] || modprobe {module} || \
                 {{ echo 'the profile needs the kernel module {module}'; exit 1; }}"
            ));
        }
    }
}

/// Removes what the image has set up on the lab's NICs, and gives each its planned name. `nics` has the present and the
/// planned names, and `links` the planned bond and VLAN links.
fn reset(script: &mut Script, nics: &[(&str, &str)], links: &[&str]) {
    let present: Vec<String> = nics.iter().map(|(now, _)| quote(now)).collect();
    let commands = format!(
        "remove() {{ [ ! -e \"/sys/class/net/$1\" ] || ip link delete \"$1\"; }}\n\
         for nic in {}; do\n\
         for upper in \"/sys/class/net/$nic\"/upper_*; do remove \"${{upper##*/upper_}}\"; done\n\
         ip link set dev \"$nic\" down\nip addr flush dev \"$nic\"\ndone\n\
         for link in {}; do remove $link; done",
        present.join(" "),
        links.join(" "),
    );
    script.change(format!("removed the image's addresses, bonds and VLANs from {}", present.join(", ")), &commands);
    let renamed = || nics.iter().enumerate().filter(|(_, (now, planned))| now != planned);
    // In two steps, because a NIC may have the planned name of another one.
    for (number, (now, _)) in renamed() {
        script.add(&format!("ip link set dev {} name harness{number}", quote(now)));
    }
    for (number, (now, planned)) in renamed() {
        script
            .change(format!("renamed {now} to {planned}"), &format!("ip link set dev harness{number} name {planned}"));
    }
}

/// A default route that k3s needs, and that no file of systemd-networkd provides.
pub(super) struct Route {
    /// The condition under which it is missing.
    pub(super) is_missing: String,
    pub(super) command: String,
    pub(super) change: String,
}

/// The routes to add before each start of k3s. A route of the image's is kept, unless it leads to the management network.
pub(super) fn routes(node: &NodePlan, is_configured: bool) -> Vec<Route> {
    let route = |family: u8, to: String, replaced: &str| Route {
        is_missing: format!("case $(ip -{family} route show default) in ''{replaced}) ;; *) false ;; esac"),
        command: format!("ip -{family} route replace default {to}"),
        change: format!("added the IPv{family} route `default {to}`, again before each start of k3s"),
    };
    let (link, gateway) = (&node.flannel_iface, node.mgmt.gateway);
    let on_cluster = node.cluster_ips().filter(|_| !is_configured).map(|ip| match ip.is_ipv4() {
        true => route(4, format!("dev {link}"), &format!("|'default via {gateway} '*")),
        false => route(6, format!("dev {link} metric 1"), "|'default via fe80::2 '*"),
    });
    let lacks_ipv4 = !node.cluster_ips().any(|ip| ip.is_ipv4());
    on_cluster.chain(lacks_ipv4.then(|| route(4, format!("via {gateway}"), ""))).collect()
}
