//! Makes the image's unit of k3s behave like the one in the harness's own image: it has the planned name, starts k3s
//! only once the harness has configured it, and passes the plan's flags after its own.

use guest::answers::machine::{Inspection, K3sUnit};
use guest::quote;
use k3s::own_image::{BINARY, ENV_PATH, PLANNED_VARIABLES, planned_names};
use k3s::paths::CONFIG;
use k3s::units::{self, INSTALLED};
use model::plan::{NodePlan, seedfiles};
use model::scenario::{MANAGEMENT_CIDR, Role, Subnet};

use super::network::Route;
use super::script::{Script, put};
use crate::formation::way_in::PATH;

/// The script that the unit runs, with the image's command as its arguments.
pub(super) const LAUNCHER_PATH: &str = "/run/harness/disk/start-k3s";
/// Where the harness's units and drop-ins are, as in `set_up.sh`.
const FOLDER: &str = "/run/systemd/system.control";

/// The unit for an image that has none. Its drop-in adds the command.
const UNIT: &str = "[Unit]\nDescription=k3s\nAfter=network.target\n\n[Service]\n\
    ExecStartPre=-/bin/sh -c 'modprobe -a br_netfilter overlay'\nDelegate=yes\nKillMode=process\nRestart=always\n\
    RestartSec=5\nLimitNOFILE=1048576\nLimitNPROC=infinity\nLimitCORE=infinity\nTasksMax=infinity\n\n\
    [Install]\nWantedBy=multi-user.target\n";

/// The image's unit that can run the node's k3s.
fn source<'a>(node: &NodePlan, machine: &'a Inspection) -> Option<&'a K3sUnit> {
    machine.units.first().filter(|unit| unit.name == node.k3s_unit || unit.name == INSTALLED)
}

/// A warning if the image's command is not `k3s server FLAGS` or `k3s agent FLAGS`, so that it cannot be kept whole.
pub(super) fn warning(node: &NodePlan, machine: &Inspection) -> Option<String> {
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
pub(super) fn unusable_ranges(node: &NodePlan, machine: &Inspection) -> Option<String> {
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
pub(super) fn adopt(
    script: &mut Script,
    node: &NodePlan,
    machine: &Inspection,
    binary: Option<&str>,
    routes: &[Route],
) {
    let (name, source) = (&node.k3s_unit, source(node, machine));
    let keeps_ranges = !node.has_ranges() && unusable_ranges(node, machine).is_none();
    script.add(&format!("[ -z \"$is_again\" ] || stop_running {}", units::ALL.join(" ")));
    for unit in machine.units.iter().filter(|unit| unit.name != name && unit.is_started) {
        script
            .change(format!("stopped {}", unit.name), &format!("[ -n \"$is_again\" ] || systemctl stop {}", unit.name));
    }
    for unit in machine.units.iter().filter(|unit| Some(*unit) != source) {
        script.change(format!("kept {} from starting, in {FOLDER}", unit.name), &format!("hold {}", unit.name));
    }
    script.add(&format!("take_unit {name} {} {}", quote(UNIT), quote(&drop_in(node))));
    match source {
        Some(unit) if unit.name == name => {}
        Some(_) => script.change(format!("copied {INSTALLED} to {FOLDER}/{name}, and made it an alias of that"), ""),
        None => script.change(format!("added {FOLDER}/{name}"), ""),
    }
    let what = format!(
        "made {name} wait for {ENV_PATH} and run {LAUNCHER_PATH}, which replaces the image's token, join flags, node \
         name and addresses with the plan's, in {FOLDER}"
    );
    script.change(what, &put(LAUNCHER_PATH, &launcher(node, routes, keeps_ranges)));
    if let Some(binary) = binary {
        // Another slot may have its k3s elsewhere, and a step may have installed one in place of the link.
        let link = format!(
            "case $program in /*/k3s) ;; *) program={} ;; esac\n\
             [ -f {BINARY} ] && [ ! -L {BINARY} ] || ln -sf \"$program\" {BINARY}",
            quote(binary)
        );
        script.change(format!("linked {BINARY} to {binary}"), &link);
    }
    trim_configs(script, machine, keeps_ranges);
    script.add("systemctl daemon-reload");
}

/// Removes the flags that give way to the plan from k3s's configuration files.
fn trim_configs(script: &mut Script, machine: &Inspection, keeps_ranges: bool) {
    let trimmed = machine.configs.iter().map(|(path, config)| (path, config.trimmed(keeps_ranges)));
    for (path, (removed, text)) in trimmed.filter(|(_, (removed, _))| !removed.is_empty()) {
        // A later boot may have another file, from which `drop_keys` removes them. It cannot read YAML's flow style.
        let is_due = if text.starts_with('{') {
            format!("is_original {}", quote(path))
        } else {
            "[ -z \"$is_again\" ]".to_owned()
        };
        let what = format!("removed {} from {path}", removed.join(", "));
        script.change_if(&is_due, what, &format!("replace_config {} {}", quote(path), quote(&text)));
    }
    let keys: Vec<&str> = planned_names(keeps_ranges).map(|(name, _)| name).collect();
    let known: String = machine.configs.iter().map(|(path, _)| format!(" {}", quote(path))).collect();
    script.add(&format!(
        "[ -z \"$is_again\" ] || drop_keys '{}' {CONFIG} {CONFIG}.d/*.yaml {CONFIG}.d/*.yml{known}",
        keys.join(" ")
    ));
}

/// The harness waits for k3s to notify systemd, however long that takes, and needs all of its log. A k3s that loses its
/// leases may exit with status 0, and has to come back by itself (FM-1). The image's command follows.
fn drop_in(node: &NodePlan) -> String {
    format!(
        "[Unit]\nConditionPathExists={ENV_PATH}\n\n{}Type=notify\nTimeoutStartSec=0\nRestart=always\nRestartSec=5\n\
         SyslogIdentifier=k3s\nLogRateLimitIntervalSec=0\nEnvironmentFile=-{}\nExecStart=\nExecStart=/bin/sh {LAUNCHER_PATH} ",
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
    // On NixOS, the unit's PATH has no `ip`.
    let routes = if routes.is_empty() { routes } else { format!("(\nPATH=$PATH:{PATH}\n{routes}) || exit\n") };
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
eval "set -- \"\$@\" $K3S_ARGS"
# k3s would publish it in an annotation of its node.
unset K3S_ARGS
{routes}exec {BINARY} {role} "$@"
"#
    )
}
