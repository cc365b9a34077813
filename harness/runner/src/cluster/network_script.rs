//! The script that waits in a guest until its interfaces are as planned.

use std::net::IpAddr;
use std::time::Duration;

use guest::answers::network::Answer;
use guest::{Guest, GuestError};
use model::plan::{GuestCheck, NodePlan};
use model::scenario::BondMode;
use record::failure::Failure;

use crate::context::{DependsOn, guest_failure};

/// The name in messages of the script that checks a guest's network, which is too long to be shown.
const SCRIPT_NAME: &str = "the network check script";

/// A script that prints a guest's identity, using only shell built-ins. It expects the output of `ip -o addr show` in
/// `$addresses`.
const IDENTITY_SCRIPT: &str = "say() { line=; read -r line <\"$2\"; echo \"$1 $line\"; }\n\
    ids=/run/harness/disk/etc; [ -d $ids ] || ids=/etc/harness\n\
    say hostname /proc/sys/kernel/hostname; say seed $ids/seed; say image $ids/image\n\
    while read -r _ dev _ addr _; do echo \"addr $dev $addr\"; done <<END\n$addresses\nEND\n";

/// Runs [`wait_script`] with the time limit `wait`. The guest has `limit` to answer.
pub(crate) async fn run_wait_script(
    guest: &Guest,
    node: &NodePlan,
    wait: Duration,
    limit: Duration,
) -> Result<Answer, Failure> {
    let trouble = |error: GuestError| guest_failure(DependsOn::Nothing, "failed to check the guest's network", &error);
    let output = guest.exec(&wait_script(node, wait), limit).await.map_err(trouble)?;
    let answer = Answer::read(&output.stdout, &can_be_missing(node))
        .map_err(|refused| trouble(GuestError::malformed(guest.node(), SCRIPT_NAME, &refused)))?;
    if !output.success() && answer.missing.is_empty() {
        return Err(Failure::environment(format!(
            "{SCRIPT_NAME} {} without reporting a problem",
            output.describe_exit()
        )));
    }
    Ok(answer)
}

/// The other nodes with their addresses, if this node boots the user's own image, which may have one of them built in.
pub(crate) fn addresses_of_others(node: &NodePlan) -> impl Iterator<Item = (&str, IpAddr)> {
    node.checks.iter().filter(|_| node.own_image.is_some()).filter_map(|check| match check {
        GuestCheck::Reach { node, address, .. } => Some((node.as_str(), *address)),
        _ => None,
    })
}

/// A line for the loop that waits for a guest's network: it leaves the loop if `$addresses` has one of another node.
fn stop_at_address_of_another(node: &NodePlan) -> String {
    let patterns: Vec<String> = addresses_of_others(node).map(|(_, address)| format!("*' {address}/'*")).collect();
    if patterns.is_empty() {
        String::new()
    } else {
        format!("case $addresses in {}) break ;; esac\n", patterns.join("|"))
    }
}

/// How much of a time limit a guest may spend on waiting. The rest is left for it to name what is missing: on a busy host, one
/// round of checks takes far longer than the pause between rounds.
pub(crate) fn guest_wait_limit(limit: Duration) -> Duration {
    limit.saturating_sub((limit / 5).max(Duration::from_secs(5)))
}

/// The message that the guest prints if a check fails; `None` for a check that the script does not perform.
fn failure_message(check: &GuestCheck) -> Option<String> {
    match check {
        GuestCheck::Nic { interface, mac } => Some(format!("{interface} with MAC {mac}")),
        GuestCheck::Bond { interface, mode: mode @ BondMode::Lacp, .. } => Some(format!("{interface} in {mode} mode")),
        GuestCheck::Bond { interface, mode, members } => {
            Some(format!("{interface}: {mode} with {} active", members.join(" or ")))
        }
        GuestCheck::Vlan { interface, parent, vlan } => Some(format!("{interface}: VLAN {vlan} on {parent}")),
        GuestCheck::Address { interface, address, prefix } => Some(format!("{interface} up with {address}/{prefix}")),
        GuestCheck::Mtu { interface, bytes } => Some(format!("{interface} with MTU {bytes}")),
        GuestCheck::Reach { .. } => None,
    }
}

fn dead_leg(leg: &str, bond: &str) -> String {
    format!("bond member {leg} of {bond} has no carrier")
}

fn idle_leg(leg: &str, bond: &str) -> String {
    format!("bond member {leg} of {bond} is not aggregated")
}

/// Everything that [`wait_script`] can name as missing.
fn can_be_missing(node: &NodePlan) -> Vec<String> {
    let legs = |check: &GuestCheck| match check {
        GuestCheck::Bond { interface, members, .. } => {
            members.iter().flat_map(|leg| [dead_leg(leg, interface), idle_leg(leg, interface)]).collect()
        }
        _ => Vec::new(),
    };
    node.checks.iter().flat_map(|check| legs(check).into_iter().chain(failure_message(check))).collect()
}

/// Reads the state of a bond, and reports its legs. Sets `mode` if the bond is in this mode, and `leg` to the legs that
/// carry its traffic.
///
/// In 802.3ad mode, these are the legs on which both ends are aggregatable, in sync, collecting and distributing: a port
/// state of 60 to 63. Only the legs of the active aggregator get that far.
fn bond_script(bond: &str, mode: BondMode, members: &[String]) -> String {
    let active = members.iter().map(|leg| format!("\"Currently Active Slave: {leg}\"")).collect::<Vec<_>>();
    let mut script = format!(
        "mode= leg= of= alive=; {{ while IFS= read -r is; do case $is in \
         \"Bonding Mode: \"*\"{mode}\"*) mode=1 ;; \
         {active}) leg=${{is##* }} ;; \
         \"Slave Interface: \"*) of=${{is##* }} ;; \
         \"MII Status: up\") alive=\"$alive $of \" ;; \
         esac; done </proc/net/bonding/{bond}; }} 2>/dev/null\n",
        active = active.join("|"),
    );
    for leg in members {
        let (dead, idle, state) =
            (dead_leg(leg, bond), idle_leg(leg, bond), format!("/sys/class/net/{leg}/bonding_slave"));
        let if_alive = match mode {
            BondMode::ActiveBackup => String::new(),
            BondMode::Lacp => format!(
                "is= of=; {{ read -r is <{state}/ad_actor_oper_port_state; \
                 read -r of <{state}/ad_partner_oper_port_state; }} 2>/dev/null; \
                 case $is.$of in 6[0-3].6[0-3]) leg=\"$leg {leg}\" ;; *) m=\"$m;{idle}\"; other=1 ;; esac "
            ),
        };
        script.push_str(&format!("case $alive in *' {leg} '*) {if_alive};; *) m=\"$m;{dead}\" ;; esac\n"));
    }
    script
}

/// A script that waits in the guest until all checks pass, or prints what is missing. It mostly reads files: each
/// program costs an emulated CPU tens of milliseconds, so a round starts only one or two. Addresses appear last during
/// boot, so the rest is checked when they are present, and once more on timeout.
///
/// A bond's legs without a carrier are not waited for until the deadline, since it does not come long after the addresses. They are reported
/// once nothing else has been missing for an eighth of the time.
fn wait_script(node: &NodePlan, limit: Duration) -> String {
    let (mut script, mut addresses) = (String::new(), String::new());
    let mut note = String::new();
    let links = if node.bond.is_some() { "links=$(ip -o link show)\n" } else { "" };
    for (index, check) in node.checks.iter().enumerate() {
        if let GuestCheck::Bond { interface, mode, members } = check {
            script.push_str(&bond_script(interface, *mode, members));
            // The next bond overwrites `leg`.
            script.push_str(&format!("legs{index}=$leg\n"));
            note.push_str(&format!("for is in $legs{index}; do echo \"bond {interface} active on $is\"; done\n"));
        }
        // In the user's own image, the management NIC keeps its name.
        let is_management = matches!(check, GuestCheck::Nic { mac, .. } if *mac == node.mgmt.mac);
        let Some(message) = failure_message(check).filter(|_| !is_management || node.own_image.is_none()) else {
            continue;
        };
        let test = match check {
            GuestCheck::Nic { interface, mac } => {
                if node.bond_of(interface).is_some() {
                    // A leg has the bond's MAC address. Its own is its `permaddr`, which BusyBox's `ip` does not show.
                    format!(
                        "is=${{links#*\": {interface}: \"}}; case ${{is%%\"$nl\"*}} in *' {mac}'*) ;; \
                         *) read -r is </sys/class/net/{interface}/bonding_slave/perm_hwaddr && [ $is = {mac} ] ;; esac"
                    )
                } else {
                    format!("read -r is </sys/class/net/{interface}/address && [ $is = {mac} ]")
                }
            }
            GuestCheck::Bond { mode, .. } => {
                format!("[ -n \"$mode\" ]{}", if *mode == BondMode::Lacp { "" } else { " && [ -n \"$leg\" ]" })
            }
            GuestCheck::Mtu { interface, bytes } => {
                format!("read -r is </sys/class/net/{interface}/mtu && [ $is = {bytes} ]")
            }
            GuestCheck::Vlan { interface, parent, vlan } => {
                format!(
                    "vid= dev=; while IFS= read -r is; do case $is in \
                     *\"VID: {vlan}\"|*\"VID: {vlan}\"[!0-9]*) vid=1 ;; \"Device: {parent}\") dev=1 ;; \
                     esac; done </proc/net/vlan/{interface} && [ \"$vid$dev\" = 11 ]"
                )
            }
            GuestCheck::Address { interface, address, prefix } => {
                let family = if address.is_ipv4() { "inet" } else { "inet6" };
                format!("case $addresses in *\": {interface}    {family} {address}/{prefix} \"*) ;; *) false ;; esac")
            }
            GuestCheck::Reach { .. } => continue,
        };
        let checks = if matches!(check, GuestCheck::Address { .. }) { &mut addresses } else { &mut script };
        let other = if matches!(check, GuestCheck::Bond { .. }) { "" } else { " other=1;" };
        checks.push_str(&format!("{{ {test}; }} 2>/dev/null || {{ m=\"$m;{message}\";{other} }}\n"));
    }
    // If the plan has no IPv6 addresses, the guest's autoconfigured ones are not listed: each is one more line to read.
    let families = if node.addresses.iter().all(|own| own.address.is_ipv4()) { "-4 " } else { "" };
    let taken = stop_at_address_of_another(node);
    let seconds = guest_wait_limit(limit).as_secs().max(1);
    let patience = (seconds / 8).max(3);
    format!(
        "nl='\n'\nn=0\nread -r up _ </proc/uptime\nend=$((${{up%.*}}+{seconds}))\nsince=\nwhile :; do\nm=\nother=\nover=\n\
         read -r up _ </proc/uptime\n[ ${{up%.*}} -lt $end ] || over=1\n\
         addresses=$(ip {families}-o addr show up)\n{taken}{addresses}\
         if [ -z \"$m\" ] || [ -n \"$over\" ]; then\n{links}{script}fi\n\
         [ -z \"$m\" ] && break\n\
         if [ -z \"$other\" ]; then since=${{since:-${{up%.*}}}}; [ $((${{up%.*}}-since)) -lt {patience} ] || over=1; else since=; fi\n\
         if [ -n \"$over\" ]; then echo \"$m\" | tr ';' '\\n' | sed -n 's/^./missing &/p'; exit 1; fi\nn=$((n+1)); if [ $n -lt 20 ]; then sleep 0.1; else sleep 0.5; fi\ndone\n{note}{IDENTITY_SCRIPT}exit 0\n"
    )
}

#[cfg(test)]
pub(crate) mod tests {
    use model::plan::testing::{TWO_BONDS, plan_of, plan_with_profile};

    use super::*;

    /// Runs the script with this output of `ip` and the NICs' MACs below `sys`. Returns its exit code and its output.
    pub(crate) fn run_script(node: &NodePlan, ip: &str, sys: &std::path::Path) -> (Option<i32>, String) {
        // The shortest limit: it leaves the guest one second.
        let script = wait_script(node, Duration::from_secs(6));
        let sys = sys.to_str().unwrap();
        let script = script.replace("/sys/class/net", sys).replace("/proc/net/bonding", sys);
        let script = format!("ip() {{ printf '%s' '{ip}'; }}\n{script}");
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    #[test]
    fn guest_reports_missing_interfaces_or_its_identity() {
        let plan = plan_of("simple");
        let node = &plan.nodes[0];
        let sys = tempfile::tempdir().unwrap();
        let mut addresses = String::new();
        for check in &node.checks {
            match check {
                GuestCheck::Nic { interface, mac } => {
                    std::fs::create_dir(sys.path().join(interface)).unwrap();
                    std::fs::write(sys.path().join(interface).join("address"), format!("{mac}\n")).unwrap();
                }
                GuestCheck::Address { interface, address, prefix } => {
                    addresses.push_str(&format!("2: {interface}    inet {address}/{prefix} brd scope global\n"));
                }
                _ => {}
            }
        }
        let (code, stdout) = run_script(node, &addresses, sys.path());
        assert_eq!(code, Some(0), "{stdout}");
        assert!(stdout.contains("\naddr eth1 192.168.1.1/24\n") && stdout.starts_with("hostname "), "{stdout}");
        let read = |stdout: &str| Answer::read(&stdout.as_bytes().to_vec().into(), &can_be_missing(node)).unwrap();
        assert_eq!(read(&stdout).who.addresses.len(), node.addresses.len());
        // Everything missing is named, although the other checks normally wait for the addresses.
        std::fs::write(sys.path().join("eth1/address"), "52:54:00:00:00:01\n").unwrap();
        let (code, stdout) = run_script(node, "", sys.path());
        assert_eq!(code, Some(1), "{stdout}");
        assert!(stdout.contains("missing eth1 up with 192.168.1.1/24\n"), "{stdout}");
        assert!(stdout.contains(&format!("missing eth1 with MAC {}\n", node.nics[0].mac)), "{stdout}");
        assert_eq!(read(&stdout).missing.len(), stdout.lines().count(), "what is said is understood");
    }

    #[test]
    fn a_member_of_an_lacp_bond_counts_only_if_both_ends_use_it() {
        let (mut node, sys) = (plan_of("lacp-vlans").nodes.remove(0), tempfile::tempdir().unwrap());
        node.checks.retain(|check| matches!(check, GuestCheck::Bond { .. }));
        node.checks.push(GuestCheck::Mtu { interface: "eth1".to_owned(), bytes: 1400 });
        let write = |file: &str, text: &str| {
            std::fs::create_dir_all(sys.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(sys.path().join(file), format!("{text}\n")).unwrap();
        };
        let members = "Slave Interface: eth1\nMII Status: up\nSlave Interface: eth2\nMII Status: up";
        write("bond0", &format!("Bonding Mode: IEEE 802.3ad Dynamic link aggregation\n{members}"));
        let answer = |mtu: &str, states: [&str; 2]| {
            write("eth1/mtu", mtu);
            for (end, state) in ["actor", "partner"].into_iter().zip(states) {
                write(&format!("eth1/bonding_slave/ad_{end}_oper_port_state"), "63");
                write(&format!("eth2/bonding_slave/ad_{end}_oper_port_state"), state);
            }
            Answer::read(&run_script(&node, "", sys.path()).1.into_bytes().into(), &can_be_missing(&node)).unwrap()
        };
        let good = answer("1400", ["61", "63"]);
        assert_eq!((good.missing.len(), good.bonds.len()), (0, 2));
        let missing = answer("1500", ["63", "31"]).missing;
        assert_eq!(missing, ["bond member eth2 of bond0 is not aggregated", "eth1 with MTU 1400"]);
    }

    #[test]
    fn each_bond_is_checked_and_reports_its_own_leg() {
        let mut node = plan_with_profile(&TWO_BONDS.replace(", mode: 802.3ad", "")).nodes.remove(0);
        node.checks.retain(|check| matches!(check, GuestCheck::Bond { .. }));
        let sys = tempfile::tempdir().unwrap();
        let bring_up = |bond: &str, [active, spare]: [&str; 2]| {
            let state = format!(
                "Bonding Mode: fault-tolerance (active-backup)\nCurrently Active Slave: {active}\n\
                 Slave Interface: {active}\nMII Status: up\nSlave Interface: {spare}\nMII Status: up\n"
            );
            std::fs::write(sys.path().join(bond), state).unwrap();
        };
        let answer = || {
            let (_, stdout) = run_script(&node, "", sys.path());
            Answer::read(&stdout.into_bytes().into(), &can_be_missing(&node)).unwrap()
        };
        bring_up("bond-mgmt", ["eth2", "eth1"]);
        let missing = answer().missing;
        assert!(missing.len() == 3 && missing.iter().all(|one| one.contains("bond-data")), "{missing:?}");
        bring_up("bond-data", ["data-a", "data-b"]);
        let legs: Vec<String> = answer().bonds.iter().map(|(bond, leg)| format!("{bond} {leg}")).collect();
        assert_eq!(legs, ["bond-mgmt eth2", "bond-data data-a"]);
    }
}
