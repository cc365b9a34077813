//! Finds out what a machine has: its network programs and NICs, and its k3s with units and configuration. Changes nothing.

use std::time::Duration;

use guest::answers::machine::Machine;
use guest::{Guest, GuestError};
use k3s::{paths, units};
use model::plan::NodePlan;
use record::exit::Blame;
use record::failure::Failure;
use record::machines::FoundK3s;

use super::CHANGES_PATH;
use crate::context::{Context, DependsOn, guest_failure};

/// How long the inspection may take, on hardware.
pub(super) const INSPECT_MAX: Duration = Duration::from_secs(30);

/// Defines `show UNIT`, which sets variables to the unit's properties.
const SHOW: &str = r#"show() {
  id= load= active= job= enabled= fragment= drop_ins= program= variables=
  while IFS='=' read -r key value; do
    case $key in
      Id) id=$value ;;
      LoadState) load=$value ;;
      ActiveState) active=$value ;;
      Job) job=$value ;;
      UnitFileState) enabled=$value ;;
      FragmentPath) fragment=$value ;;
      DropInPaths) drop_ins=$value ;;
      EnvironmentFile*) variables="$variables ${value%% *}" ;;
      ExecStart) program=${value#*path=}; program=${program%% *} ;;
    esac
  done <<END
$(systemctl show --property=Id,LoadState,ActiveState,Job,UnitFileState,FragmentPath,DropInPaths,EnvironmentFiles,ExecStart "$1")
END
  [ "$load" = loaded ] && [ "$id" = "$1" ]
}"#;

/// Prints the system's features and NICs. Expects the addresses of the lab's NICs in `$macs`.
const SYSTEM: &str = r#"echo "machine $(uname -m)"
for name in ip etcd; do ! command -v $name >/dev/null || echo "has $name"; done
if show systemd-networkd.service; then echo "has networkd"; [ "$enabled" != enabled ] || echo "has networkd-enabled"; fi
[ ! -d /etc/NetworkManager ] || echo "has network-manager"
[ ! -d /etc/cloud/cloud.cfg.d ] || echo "has cloud-init"
[ ! -e /var/lib/rancher/k3s/data/current ] || echo "has unpacked-k3s"
[ -w /etc/systemd/system ] || echo "has read-only-units"
for name in connman wicked; do
  ! command -v ${name}d >/dev/null || ! systemctl is-active --quiet $name.service || echo "manager $name"
done
for folder in /var/lib/rancher/k3s /var/lib/rancher /var/lib/; do [ ! -d $folder ] || break; done
df -Pk $folder | { read -r _; read -r _ _ _ free _; echo "free $free"; }
udevadm settle --timeout=10 >/dev/null 2>&1
for nic in /sys/class/net/*; do
  [ -e "$nic/device" ] || continue
  file=$nic/bonding_slave/perm_hwaddr; [ -e "$file" ] || file=$nic/address
  read -r mac <"$file" || continue
  case " $macs " in *" $mac "*) ;; *) continue ;; esac
  echo "nic ${nic##*/} $mac"
  ! ifquery "${nic##*/}" >/dev/null 2>&1 || echo "manager ifupdown"
done"#;

/// Prints the units in `$units`. Leaves the files of the one that can run the node's k3s in `$files` and `$more_files`,
/// and the k3s that a unit starts in `$binary`.
const UNITS: &str = r#"files= more_files= binary=
for unit in $units; do
  show $unit || continue
  case $active$job in active*|activating*|*[0-9]*) state=started ;; *) state=idle ;; esac
  echo "unit $unit $state $fragment"
  case $program in /*/k3s) binary=${binary:-$program} ;; esac
  [ -z "$files" ] && { [ $unit = "${units%% *}" ] || [ $unit = k3s.service ]; } || continue
  files=$fragment more_files=$variables
  for file in $drop_ins; do case $file in */zz-harness.conf) ;; *) files="$files $file" ;; esac; done
done"#;

/// Prints the path, the header and the version of k3s.
const BINARY: &str = r#"[ -e "$binary" ] || binary=$(command -v k3s)
if [ -n "$binary" ]; then
  case $binary in */harness/bin/k3s) [ ! -L "$binary" ] || binary=$(readlink "$binary") ;; esac
  echo "binary $binary"
  echo header $(od -An -tx1 -N20 "$binary" 2>/dev/null) ''
  "$binary" --version 2>&1 | { read -r line; echo "version $line"; }
fi"#;

/// Prints the text of `$files`, then the configuration files: `$configs`, and those that a flag or a variable names.
const TEXTS: &str = r#"printf '\0'
for file in $files; do cat "$file"; echo; done
set -f
before=
for word in $(cat $files $more_files 2>/dev/null </dev/null | tr "\"'=\\\\" '    '); do
  case $before:$word in --config:/*|K3S_CONFIG_FILE:/*) configs="$configs $word" ;; esac
  before=$word
done
set +f
for config in $configs; do
  for file in "$config" "$config".d/*.yaml "$config".d/*.yml; do
    [ ! -f "$file" ] || { printf '\0%s\0' "$file"; cat "$file"; }
  done
done"#;

/// The script whose output [`Machine::read`] parses. `finds_k3s`: whether the image's own k3s is used.
pub(super) fn script(node: &NodePlan, finds_k3s: bool) -> String {
    let macs: Vec<String> = node.nics.iter().map(|nic| nic.mac.to_string()).collect();
    let (mut all, mut configs) = (Vec::new(), "");
    if node.role.in_cluster() {
        all = vec![node.k3s_unit.as_str(), units::INSTALLED];
        all.extend(units::IN_IMAGE.into_iter().filter(|unit| *unit != node.k3s_unit));
        configs = paths::CONFIG;
    }
    let binary = if finds_k3s && node.role.in_cluster() { BINARY } else { "" };
    format!(
        "PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin:/opt/bin\nmacs='{}' units='{}' configs='{configs}'\n{SHOW}\n{SYSTEM}\n\
         {UNITS}\n{binary}\n[ ! -f {CHANGES_PATH} ] || cat {CHANGES_PATH}\n{TEXTS}\nexit 0\n",
        macs.join(" "),
        all.join(" "),
    )
}

pub(super) async fn inspect(cx: &Context, guest: &Guest, node: &NodePlan, finds_k3s: bool) -> Result<Machine, Failure> {
    let trouble = |error: GuestError| guest_failure(DependsOn::Scenario, "failed to inspect the machine", &error);
    let output = guest.exec_ok(&script(node, finds_k3s), cx.limit(INSPECT_MAX)).await.map_err(trouble)?;
    Machine::read(&output.stdout)
        .map_err(|refused| trouble(GuestError::malformed(&node.name, "the inspection", &refused)))
}

/// The k3s in a node's image.
///
/// # Errors
/// There is none, it is built for another architecture (FM-7), or it does not run.
pub(super) fn k3s_of(node: &str, machine: &Machine) -> Result<FoundK3s, Failure> {
    let Some(binary) = machine.binary.clone() else {
        return Err(Failure::new(Blame::Configuration, format!("the image of {node} has no k3s"))
            .because("no unit of k3s starts a program named k3s, and there is none on root's PATH or in /opt/bin")
            .hint("add k3s to the image, or let the harness install one, for example with --k3s file:/path/to/k3s"));
    };
    if let Some(found) = machine.binary_architecture.filter(|found| !machine.architecture.starts_with(found)) {
        let expected = &machine.architecture;
        let message = format!("{binary} on {node} has the wrong architecture: expected {expected}, found {found}");
        return Err(Failure::new(Blame::Configuration, message)
            .hint(format!("build the image with the k3s binary for {expected}")));
    }
    match machine.version.clone().unwrap_or_else(|| Err(String::new())) {
        Ok(version) => {
            Ok(FoundK3s { node: node.to_owned(), binary, is_standin: version.ends_with("-standin"), version })
        }
        Err(said) => Err(Failure::product(format!("`{binary} --version` did not print a version on {node}"))
            .because(if said.is_empty() { "it printed nothing".to_owned() } else { said })),
    }
}
