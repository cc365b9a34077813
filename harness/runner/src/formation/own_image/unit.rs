//! Makes the image's unit of k3s behave like the one in the harness's own image: it has the planned name, starts k3s
//! only once the harness has configured it, and passes the plan's flags after its own.

use guest::answers::machine::{Feature, K3sUnit, Machine};
use guest::quote;
use k3s::own_image::{BIN_DIR, BINARY, ENV_PATH, PLANNED_VARIABLES, planned_names};
use k3s::units::INSTALLED;
use model::plan::{NodePlan, seedfiles};
use model::scenario::{MANAGEMENT_CIDR, Role, Subnet};

use super::network::Route;
use super::script::{Script, put};

/// The script that the unit runs, with the image's command as its arguments.
pub(super) const LAUNCHER_PATH: &str = "/etc/harness/start-k3s";
/// The name of the harness's drop-ins. systemd applies the last name last.
const DROP_IN: &str = "zz-harness.conf";

/// The unit for an image that has none. Its drop-in adds the command.
const UNIT: &str = "[Unit]\nDescription=k3s\nAfter=network.target\n\n[Service]\n\
    ExecStartPre=-/bin/sh -c 'modprobe -a br_netfilter overlay'\nDelegate=yes\nKillMode=process\nRestart=always\n\
    RestartSec=5\nLimitNOFILE=1048576\nLimitNPROC=infinity\nLimitCORE=infinity\nTasksMax=infinity\n\n\
    [Install]\nWantedBy=multi-user.target\n";

/// The image's unit that can run the node's k3s.
fn source<'a>(node: &NodePlan, machine: &'a Machine) -> Option<&'a K3sUnit> {
    machine.units.first().filter(|unit| unit.name == node.k3s_unit || unit.name == INSTALLED)
}

/// A warning if the image's command is not `k3s server FLAGS` or `k3s agent FLAGS`, so that it cannot be kept whole.
pub(super) fn warning(node: &NodePlan, machine: &Machine) -> Option<String> {
    let (unit, command) = (source(node, machine)?, machine.command.as_ref()?);
    let role = node.role.to_string();
    let mut words = command.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
    let is_k3s = words.next().is_some_and(|program| program.rsplit('/').next() == Some("k3s"));
    (!is_k3s || !words.any(|word| word == role)).then(|| {
        format!(
            "{}: {} does not run `k3s {role}` directly; starting k3s without that wrapper, which may lose flags or variables",
            node.name, unit.name
        )
    })
}

/// Why the image's ranges for pods and services cannot be used, if the plan leaves them to the image.
pub(super) fn unusable_ranges(node: &NodePlan, machine: &Machine) -> Option<String> {
    if node.has_ranges() || node.role != Role::Server {
        return None;
    }
    let lab = node.addresses.iter().map(|own| format!("{}/{}", own.address, own.prefix));
    let lab = Subnet::parse_ranges(&lab.chain([MANAGEMENT_CIDR.to_owned()]).collect::<Vec<_>>()).unwrap_or_default();
    let why = match Subnet::parse_ranges(&machine.ranges) {
        Err(_) => "one is not written as a subnet".to_owned(),
        Ok(ranges) => ranges.into_iter().find_map(|range| match lab.iter().find(|own| own.overlaps(range)) {
            Some(own) => Some(format!("{range} overlaps the lab's {own}")),
            None => range.network().is_ipv6().then(|| format!("{range} needs a profile with IPv6")),
        })?,
    };
    Some(format!("{}: using k3s's default address ranges in place of the image's: {why}", node.name))
}

/// Adds all changes to k3s's units and configuration. `binary`: the image's k3s, if that is used.
pub(super) fn adopt(script: &mut Script, node: &NodePlan, machine: &Machine, binary: Option<&str>, routes: &[Route]) {
    // NixOS keeps the usual folder in its read-only store.
    let folder =
        if machine.has(Feature::ReadOnlyUnits) { "/etc/systemd/system.control" } else { "/etc/systemd/system" };
    let (name, source) = (&node.k3s_unit, source(node, machine));
    let keeps_ranges = !node.has_ranges() && unusable_ranges(node, machine).is_none();
    if let Some(binary) = binary {
        let link = format!("mkdir -p {BIN_DIR}\n[ {0} = {BINARY} ] || ln -sf {0} {BINARY}", quote(binary));
        script.change(format!("linked {BINARY} to {binary}"), &link);
    }
    for unit in machine.units.iter().filter(|unit| unit.name != name && unit.is_started) {
        script.change(format!("stopped {}", unit.name), &format!("systemctl stop {}", unit.name));
    }
    for unit in machine.units.iter().filter(|unit| Some(*unit) != source) {
        // Unlike `disable` and `mask`, a condition works wherever the unit and its links are.
        let path = format!("{folder}/{}.d/{DROP_IN}", unit.name);
        script.change(
            format!("kept {} from starting, in {path}", unit.name),
            &put(&path, "[Unit]\nConditionPathExists=!/\n"),
        );
    }
    let path = format!("{folder}/{name}");
    match source {
        Some(unit) if unit.name == name => {}
        Some(unit) => {
            // Through the alias, its drop-ins and the units that depend on it still apply.
            let commands = format!(
                "text=$(cat {})\nput {path} \"$text\n\"\nln -sf {name} {folder}/{INSTALLED}",
                quote(&unit.path)
            );
            script.change(format!("copied {} to {path}, and made {INSTALLED} an alias of it", unit.path), &commands);
        }
        None => script.change(format!("added {path}"), &put(&path, UNIT)),
    }
    let drop_in_path = format!("{folder}/{name}.d/{DROP_IN}");
    let command = machine.command.as_deref().unwrap_or_default();
    // The image's command may contain a secret.
    let files = format!(
        "{}{}chmod 600 {drop_in_path}",
        put(LAUNCHER_PATH, &launcher(node, routes, keeps_ranges)),
        put(&drop_in_path, &drop_in(node, command))
    );
    let what = format!(
        "made {name} wait for {ENV_PATH} and run {LAUNCHER_PATH}, which replaces the image's token, join flags, node \
         name and addresses with the plan's, in {drop_in_path}"
    );
    script.change(what, &files);
    let wants = format!("{folder}/multi-user.target.wants");
    script.change(format!("enabled {name}"), &format!("mkdir -p {wants}\nln -sf ../{name} {wants}/{name}"));
    let trimmed = machine.configs.iter().map(|(path, config)| (path, config.trimmed(keeps_ranges)));
    for (path, (removed, text)) in trimmed.filter(|(_, (removed, _))| !removed.is_empty()) {
        let (file, copy) = (quote(path), quote(&format!("{path}.orig")));
        // The new file is private, since the old one may have been.
        let commands = format!("mv -f {file} {copy}\numask 077\n{}umask 022", put(path, &text));
        script.change(format!("removed {} from {path}; the original is {path}.orig", removed.join(", ")), &commands);
    }
    script.add("systemctl daemon-reload");
}

/// The harness waits for k3s to notify systemd, however long that takes, and needs all of its log. A k3s that loses its
/// leases may exit with status 0, and has to come back by itself (FM-1).
fn drop_in(node: &NodePlan, command: &str) -> String {
    format!(
        "[Unit]\nConditionPathExists={ENV_PATH}\n\n{}Type=notify\nTimeoutStartSec=0\nRestart=always\nRestartSec=5\n\
         SyslogIdentifier=k3s\nLogRateLimitIntervalSec=0\nEnvironmentFile=-{}\nExecStart=\nExecStart=/bin/sh {LAUNCHER_PATH} {command}\n",
        seedfiles::environment(&node.environment),
        NodePlan::K3S_ATTEMPT_PATH,
    )
}

/// The script at [`LAUNCHER_PATH`]. systemd has already expanded the variables in the image's command, and split it.
pub(super) fn launcher(node: &NodePlan, routes: &[Route], keeps_ranges: bool) -> String {
    let names = |is_switch: bool| {
        let names = planned_names(keeps_ranges).filter(|(_, long)| k3s::flags::is_switch(long) == Some(is_switch));
        names.map(|(name, _)| name).collect::<Vec<_>>().join("|")
    };
    let (switches, with_value, variables) = (names(true), names(false), PLANNED_VARIABLES.join(" "));
    // The image's environment files would override the drop-in's variables.
    let exports: String =
        node.environment.iter().map(|(name, value)| format!("export {name}={}\n", quote(value))).collect();
    // At boot, the link may not be up yet.
    let route = |Route { is_missing, command, .. }: &Route| {
        format!(
            "tries=60\nwhile {is_missing} && ! {command}; do\n  tries=$((tries - 1)); [ $tries -gt 0 ] || exit 1\n  \
             sleep 1\ndone\n"
        )
    };
    let (routes, role) = (routes.iter().map(route).collect::<String>(), node.role);
    format!(
        r#"# Written by harness. Starts k3s with the flags of the command in the arguments, and then those in {ENV_PATH}.
while [ $# -gt 0 ] && [ "$1" != {role} ]; do shift; done
[ $# = 0 ] || shift
left=$# is_value=
while [ $left -gt 0 ]; do
  arg=$1; shift; left=$((left - 1))
  if [ -n "$is_value" ]; then is_value=; continue; fi
  case $arg in -*)
    flag=${{arg#-}}; flag=${{flag#-}}
    case ${{flag%%=*}} in
      {switches}) continue ;;
      {with_value}) [ "$flag" != "${{flag%%=*}}" ] || is_value=1; continue ;;
    esac ;;
  esac
  set -- "$@" "$arg"
done
unset {variables}
{exports}set -a; . {ENV_PATH}; set +a
rest=$K3S_ARGS
while [ -n "$rest" ]; do
  case $rest in
    \'*) rest=${{rest#\'}}; arg=${{rest%%\'*}}; rest=${{rest#*\'}} ;;
    *) arg=${{rest%% *}}; rest=${{rest#"$arg"}} ;;
  esac
  rest=${{rest# }}
  set -- "$@" "$arg"
done
{routes}exec {BINARY} {role} "$@"
"#
    )
}
