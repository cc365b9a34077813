# Prints what a machine has. inspect.rs sets $macs, $units, $configs, $finds_k3s and $changes.
# shellcheck shell=sh disable=SC2154,SC2086,SC2046,SC2013,SC2015 # the lists are split into words
PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin:/opt/bin

# show UNIT: sets variables to the unit's properties.
show() {
  id='' load='' active='' job='' enabled='' fragment='' drop_ins='' program='' variables=''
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
}

# The system's features, and those of its NICs whose addresses are in $macs.
echo "machine $(uname -m)"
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
done

# The units. Leaves the files of the one that can run the node's k3s in $files and $more_files, and the k3s that a unit
# starts in $binary.
files='' more_files='' binary=''
for unit in $units; do
  show $unit || continue
  case $active$job in active*|activating*|*[0-9]*) state=started ;; *) state=idle ;; esac
  echo "unit $unit $state $fragment"
  case $program in /*/k3s) binary=${binary:-$program} ;; esac
  [ -z "$files" ] && { [ $unit = "${units%% *}" ] || [ $unit = k3s.service ]; } || continue
  files=$fragment more_files=$variables
  for file in $drop_ins; do case $file in */zz-harness.conf) ;; *) files="$files $file" ;; esac; done
done

# The path, the header and the version of k3s.
[ -e "$binary" ] || binary=$(command -v k3s)
if [ "$finds_k3s" = true ] && [ -n "$binary" ]; then
  case $binary in */harness/bin/k3s) [ ! -L "$binary" ] || binary=$(readlink "$binary") ;; esac
  echo "binary $binary"
  echo header $(od -An -tx1 -N20 "$binary" 2>/dev/null) ''
  "$binary" --version 2>&1 | { read -r line; echo "version $line"; }
fi
[ ! -f "$changes" ] || cat "$changes"

# The address ranges and the configuration files that flags or variables name.
set -f
before=
for word in $(cat $files $more_files 2>/dev/null </dev/null | tr "\"'=\\\\" '    '); do
  case $before:$word in
    --config:/*|K3S_CONFIG_FILE:/*) configs="$configs $word" ;;
    --cluster-cidr:*|--service-cidr:*) echo "range $word" ;;
  esac
  before=$word
done
set +f

# The text of $files, then that of the configuration files.
printf '\0'
for file in $files; do cat "$file"; echo; done
for config in $configs; do
  for file in "$config" "$config".d/*.yaml "$config".d/*.yml; do
    [ ! -f "$file" ] || { printf '\0%s\0' "$file"; cat "$file"; }
  done
done
exit 0
