//! Takes over the cluster that the scenario's installer has formed: finds each node's k3s, adds it to the plan, and
//! settles and verifies the cluster as usual. It changes nothing in the guests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use guest::answers::installed::{FLAGS, InstalledUnit};
use guest::cluster::NodeState;
use guest::{Guest, GuestError};
use k3s::paths::{DATA_DIR, KUBECONFIG};
use k3s::ports::API_PORT;
use model::plan::{Installed, NodePlan, Phase, Plan};
use model::scenario::{Datastore, Role};
use record::event::Part;
use record::exit::Blame;
use record::failure::Failure;
use record::machines::FoundK3s;

use super::form::guest_of;
use crate::cluster::access::{Access, Cluster, Server, read_access, read_again};
use crate::cluster::ready_nodes::{describe, expected, wait_ready};
use crate::cluster::settle::{POLL_INTERVAL, QuietFor, settle};
use crate::cluster::verify::verify;
use crate::context::{Context, DependsOn, PhaseResult, guest_failure, registries};

/// How long a node may take to describe its k3s, on hardware.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// Adopts the cluster, and returns its credentials.
pub(crate) async fn adopt(cx: &mut Context, guests: &BTreeMap<String, Guest>) -> Result<Arc<Access>, Failure> {
    let found = cx.plan.members().map(async |node| find_k3s(cx, guest_of(guests, node)?, node).await);
    let units = try_join_all(found).await?;
    cx.recorder.follow_installer(false);
    add_units(&mut cx.plan, &units);
    let formed = cx.plan.formed();
    cx.with_members(|members| *members = formed);
    let registered = cx.phase(Phase::Join, None, "the nodes to register", async {
        check_one_cluster(&cx.plan, &units)?;
        let guest = guest_of(guests, cx.first_api()?)?;
        let access = read_access(cx, guest).await?;
        let nodes = wait_registered(cx, guest, &access).await?;
        let note = format!("one cluster, with datastore {}", cx.plan.datastore);
        Ok(PhaseResult::new((Arc::new(access), nodes), note))
    });
    let (access, nodes) = registered.await?;
    for (node, (name, ip)) in cx.plan.nodes.iter_mut().filter_map(|node| node.installed.as_mut()).zip(nodes) {
        (node.node_name, node.node_ip) = (name, ip);
    }
    let cx = &*cx;
    let ready = cx.phase(Phase::Join, None, "the nodes to be Ready", async {
        let mut servers = Vec::new();
        for node in cx.servers() {
            servers.push(Server::open(cx, guest_of(guests, node)?, node, &access).await?);
        }
        let cluster = Cluster { access, servers };
        let wanted: Vec<_> = cx.plan.members().map(|node| expected(cx, node, true)).collect();
        let nodes = wait_ready(cx, &Part::of(Phase::Join, None), cluster.api(), &wanted).await;
        Ok(PhaseResult::new(cluster, describe(&nodes)))
    });
    let cluster = ready.await?;
    settle(cx, &cluster, &cx.first_server()?.name, QuietFor::WholePeriod).await?;
    verify(cx, &cluster).await?;
    Ok(cluster.access)
}

fn script() -> String {
    let (show, adopt) = (include_str!("own_image/show.sh"), include_str!("adopt.sh"));
    format!("flags='{}' data={DATA_DIR}\n{show}{adopt}", FLAGS.join(" "))
}

/// Waits until a node's k3s is up, and returns its unit.
async fn find_k3s(cx: &Context, guest: &Guest, node: &NodePlan) -> Result<InstalledUnit, Failure> {
    let (name, script) = (node.name.as_str(), script());
    let trouble = |error| guest_failure(DependsOn::Scenario, "failed to find the installed k3s", &error);
    cx.phase(Phase::Join, Some(name), "the installed k3s to be up", async {
        loop {
            let output = read_again(|| guest.exec_ok(&script, cx.limit(ANSWER_MAX)), GuestError::is_transient).await;
            let units = InstalledUnit::read_all(&output.map_err(trouble)?.stdout)
                .map_err(|refused| trouble(GuestError::malformed(name, "the search for k3s", &refused)))?;
            let unit = the_unit(node, units)?;
            if unit.state == "active" {
                let (binary, version) = (unit.binary.clone(), unit.version.clone());
                let is_standin = version.ends_with("-standin");
                cx.found_k3s(FoundK3s { node: name.to_owned(), binary, version, is_standin, is_installed: true });
                registries::warn_if_replaced(cx, guest, node).await?;
                let note = format!("{}: k3s {} {}", unit.name, node.role, unit.version);
                return Ok(PhaseResult::new(unit, note));
            }
            cx.progress(Phase::Join, Some(name), format!("{name} has not joined: {} is {}", unit.name, unit.state));
            tokio::select! {
                failure = cx.recorder.k3s_is_stuck(name) => return Err(failure),
                () = tokio::time::sleep(cx.limit(POLL_INTERVAL)) => {}
            }
        }
    })
    .await
}

/// The one unit that runs a node's k3s, or is about to.
fn the_unit(node: &NodePlan, units: Vec<InstalledUnit>) -> Result<InstalledUnit, Failure> {
    let name = &node.name;
    let proven = |blame, message: String| Failure { is_proven: true, ..Failure::new(blame, message) };
    let (running, idle): (Vec<_>, Vec<_>) =
        units.into_iter().partition(|unit| !["inactive", "failed"].contains(&&*unit.state));
    let unit = match (&running[..], idle.first()) {
        ([unit], _) => unit,
        ([], Some(unit)) => {
            return Err(Failure::product(format!("{name} has not joined: {} is {}", unit.name, unit.state)));
        }
        ([], None) => {
            return Err(proven(Blame::Product, format!("the installer has not started k3s on {name}"))
                .because("no systemd unit whose name starts with k3s runs `k3s server` or `k3s agent`"));
        }
        ([one, other, ..], _) => {
            return Err(proven(Blame::Product, format!("{name} runs k3s twice: {} and {}", one.name, other.name)));
        }
    };
    if unit.is_server != (node.role == Role::Server) {
        let found = if unit.is_server { Role::Server } else { Role::Agent };
        let message = format!("{name} has the wrong role: expected {}, found {found} in {}", node.role, unit.name);
        return Err(proven(Blame::Product, message));
    }
    for (flag, usual) in [("https-listen-port", API_PORT.to_string()), ("write-kubeconfig", KUBECONFIG.to_owned())] {
        if let Some(value) = unit.value(flag).filter(|value| unit.is_server && *value != usual) {
            let message = format!("cannot adopt a k3s with `{flag}: {value}`, expected {usual}");
            return Err(proven(Blame::Configuration, message));
        }
    }
    Ok(unit.clone())
}

/// Adds the units of the cluster's members to the plan.
fn add_units(plan: &mut Plan, units: &[InstalledUnit]) {
    for (node, unit) in plan.nodes.iter_mut().filter(|node| node.forms_cluster()).zip(units) {
        node.k3s_unit.clone_from(&unit.name);
        let argument = |(flag, value): &(&str, String)| match value.as_str() {
            "true" => format!("--{flag}"),
            _ => format!("--{flag}={value}"),
        };
        node.k3s_args = unit.flags.iter().map(argument).collect();
        let (binary, node_name) = (unit.binary.clone(), node.name.clone());
        node.installed = Some(Installed { binary, node_name, node_ip: node.cluster_ip });
    }
    plan.datastore = match units.first().map(|unit| unit.datastore.as_str()) {
        Some("sqlite") => Datastore::Sqlite,
        // Only the scheme of an endpoint is read: the rest may have a password.
        kind => kind.and_then(|scheme| format!("{scheme}://…").try_into().ok()).unwrap_or_default(),
    };
}

/// Checks that all servers are in the cluster of the first one.
fn check_one_cluster(plan: &Plan, units: &[InstalledUnit]) -> Result<(), Failure> {
    let mut servers = plan.members().zip(units).filter(|(_, unit)| unit.is_server);
    let Some((first, its)) = servers.next() else { return Ok(()) };
    let Some((other, _)) = servers.find(|(_, unit)| unit.authority != its.authority) else { return Ok(()) };
    let (other, first) = (&other.name, &first.name);
    let message = format!("{other} has formed a cluster of its own: its certificate authority is not that of {first}");
    Err(Failure { is_proven: true, ..Failure::product(message).on(other) })
}

/// Waits until every member has a node object, and returns their names and addresses.
async fn wait_registered(
    cx: &Context,
    guest: &Guest,
    access: &Access,
) -> Result<Vec<(String, std::net::IpAddr)>, Failure> {
    let api = access.api(guest)?;
    loop {
        let seen = api.nodes().await.map_err(|error| format!("the API is unavailable, retrying: {error}"));
        let all = seen.and_then(|seen| cx.plan.members().map(|node| registered_as(node, &seen)).collect());
        match all {
            Ok(all) => return Ok(all),
            Err(why) => cx.progress(Phase::Join, None, why),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The name and the address of a node's object. The installer may have chosen any name, and any network of the lab.
fn registered_as(node: &NodePlan, seen: &[NodeState]) -> Result<(String, std::net::IpAddr), String> {
    let is_own = |ip: &&std::net::IpAddr| node.addresses.iter().any(|own| own.address == **ip);
    let found = seen.iter().find_map(|one| Some((one.name.clone(), *one.internal_ips.first().filter(is_own)?)));
    found.ok_or_else(|| match seen.iter().find(|one| one.name == node.name).and_then(|one| one.internal_ips.first()) {
        Some(other) => {
            format!("{} has registered with {other}, which is not one of its addresses in the lab", node.name)
        }
        None => format!("{} has not joined: the cluster has no node with one of its addresses", node.name),
    })
}

#[cfg(test)]
mod tests {
    use guest::answers::output::GuestOutput;
    use model::plan::testing::plan_of;

    use super::*;

    fn units(text: &str) -> Vec<InstalledUnit> {
        InstalledUnit::read_all(&GuestOutput::from(text.as_bytes().to_vec())).unwrap()
    }

    #[test]
    fn a_node_that_is_not_as_the_scenario_says_is_named() {
        let server = "unit k3s.service active server k3s\n";
        for (found, expected) in [
            (String::new(), "the installer has not started k3s on server-1"),
            (server.replace("active", "failed"), "server-1 has not joined: k3s.service is failed"),
            (server.replace("server", "agent"), "server-1 has the wrong role: expected server, found agent"),
            (format!("{server}unit k3s-agent.service activating agent k3s\n"), "server-1 runs k3s twice"),
            (format!("{server}flag https-listen-port 7443\n"), "cannot adopt a k3s with `https-listen-port: 7443`"),
        ] {
            let failure = the_unit(&plan_of("smoke").nodes[0], units(&found)).unwrap_err();
            assert!(failure.one_line().starts_with(expected), "{failure:?}");
        }
    }

    #[test]
    fn the_script_finds_settings_in_the_unit_its_variables_and_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display();
        std::fs::create_dir(dir.path().join("my.yaml.d")).unwrap();
        for (name, text) in [
            ("env", format!("K3S_CONFIG_FILE='{path}/my.yaml'\nMORE=\"--disable-etcd --token a\"\n")),
            ("my.yaml", "data-dir: /old\n# disable-apiserver: true\ndisable-apiserver: false".to_owned()),
            (
                "my.yaml.d/a.yml",
                "\"data-dir\": '/srv/k3s/' # here\ndatastore-endpoint: mysql://u:p@db/k3s\n".to_owned(),
            ),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let machine = format!(
            "k3s() {{ echo 'k3s version v1.35.0+k3s1 (0a)'; }}
            systemctl() {{ case $* in
                list-units*) printf 'k3s-backup.service loaded\\nk3s-edge.service loaded\\n' ;;
                *ExecStart\\ k3s-backup.service) printf 'Id=k3s-backup.service\\nLoadState=loaded\\n' ;;
                *--value*ExecStart*) echo '{{ path=k3s ; argv[]=k3s server $MORE ; ignore_errors=no }}' ;;
                *) printf 'Id=k3s-edge.service\\nLoadState=loaded\\nActiveState=active\\nEnvironmentFiles={path}/env (x)\\n' ;;
            esac; }}\n"
        );
        let output = std::process::Command::new("sh").args(["-c", &(machine + &script())]).output().unwrap();
        let mut plan = plan_of("smoke");
        add_units(&mut plan, &units(&String::from_utf8(output.stdout).unwrap()));
        assert_eq!(plan.nodes[0].k3s_unit, "k3s-edge.service");
        assert_eq!(plan.nodes[0].k3s_args, ["--disable-etcd", "--data-dir=/srv/k3s"]);
        assert_eq!(plan.nodes[0].data_path(k3s::paths::TOKEN), "/srv/k3s/server/token");
        assert_eq!(plan.datastore.to_string(), "mysql://…");
    }
}
