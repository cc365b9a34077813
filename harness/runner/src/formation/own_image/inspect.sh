# Prints what a machine has. It follows show.sh, and inspect.rs sets $macs, $units, $configs, $finds_k3s and $changes.
# shellcheck shell=sh disable=SC2154,SC2086,SC2046,SC2013,SC2015 # the lists are split into words

# The system's features, and those of its NICs whose addresses are in $macs.
echo "machine $(uname -m)"
for name in ip etcd; do ! command -v $name >/dev/null || echo "has $name"; done
for name in systemd-networkd NetworkManager; do
  if show $name.service; then echo "has $name"; [ $state = idle ] || echo "has $name-started"; fi
done
[ ! -e /var/lib/rancher/k3s/data/current ] || echo "has unpacked-k3s"
modules=/lib/modules/$(uname -r)
for name in overlay br_netfilter xt_conntrack; do
  # Without these lists, nothing is known.
  [ ! -s "$modules/modules.builtin" ] || [ ! -f "$modules/modules.dep" ] || [ -d /sys/module/$name ] ||
    grep -q "^[^:]*/$name\.ko" "$modules/modules.dep" "$modules/modules.builtin" || echo "lacks $name"
done
for name in connman wicked; do
  ! command -v ${name}d >/dev/null || ! systemctl is-active --quiet $name.service || echo "manager $name"
done
for folder in /var/lib/rancher/k3s /var/lib/rancher /var/lib/; do [ ! -d $folder ] || break; done
df -Pk $folder | { read -r _; read -r _ _ _ free _; echo "free $free"; }
udevadm settle --timeout=10 >/dev/null 2>&1
for nic in /sys/class/net/*; do
  mac_of "$nic" || continue
  case " $macs " in *" $mac "*) ;; *) continue ;; esac
  echo "nic ${nic##*/} $mac"
  ! ifquery "${nic##*/}" >/dev/null 2>&1 || echo "manager ifupdown"
done

# The units. Leaves the files of the one that can run the node's k3s in $files and $more_files, and the k3s that a unit
# starts in $binary.
files='' more_files='' binary=''
for unit in $units; do
  show $unit || continue
  echo "unit $unit $state"
  case $program in /*/k3s) binary=${binary:-$program} ;; esac
  [ -z "$files" ] && { [ $unit = "${units%% *}" ] || [ $unit = k3s.service ]; } || continue
  files=$fragment more_files=$variables
  for file in $drop_ins; do case $file in */zz-harness.conf) ;; *) files="$files $file" ;; esac; done
done

# The path, the header and the version of k3s.
[ -e "$binary" ] || binary=$(command -v k3s)
if [ "$finds_k3s" = true ] && [ -n "$binary" ]; then
  case $binary in */harness/*bin/k3s) [ ! -L "$binary" ] || binary=$(readlink "$binary") ;; esac
  echo "binary $binary"
  # Yocto's od prints only offsets and octal bytes.
  printf 'header '
  for byte in $(dd if="$binary" bs=20 count=1 2>/dev/null | od -v -b | cut -s -d ' ' -f 2-); do printf '%02x ' "0$byte"; done
  echo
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
