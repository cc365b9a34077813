# The functions of the scripts that set a machine up. They follow show.sh, and script.rs sets $disk.
#
# These scripts run again at every boot, with $is_again set. $is_fresh is set if that boot has discarded changes. It may
# even be one of another image, so the functions look at the machine and rely on no earlier inspection.
# shellcheck shell=sh disable=SC2154,SC2034,SC2086 # the scripts read these variables; the lists are split into words

# These units take precedence over those in /etc.
units=/run/systemd/system.control
drop_in=zz-harness.conf

# For root, `test -w` of BusyBox is always true.
is_read_only() { ! (: >>"$1") 2>/dev/null; }

# put PATH TEXT: writes a file and its folder. It replaces a link, whose target may be read-only. A file that cannot be
# changed is covered by a mount.
put() {
  [ -d "${1%/*}" ] || mkdir -p "${1%/*}"
  [ ! -L "$1" ] || rm -f "$1" 2>/dev/null || :
  if [ -e "$1" ] && is_read_only "$1"; then
    cover=/run/harness/covers$1
    mkdir -p "${cover%/*}"
    : >"$cover"
    mount --bind "$cover" "$1"
  fi
  printf %s "$2" >"$1"
}

# update PATH LINES: as put, unless the file has these lines. The disk may be full.
update() { [ "$(cat "$1" 2>/dev/null)" = "$2" ] || put "$1" "$2
"; }

# link TARGET PATH: fails if that folder is read-only, or has something of this name.
link() { [ -L "$2" ] || { [ ! -e "$2" ] && ln -s "$1" "$2" 2>/dev/null; }; }

# restore FOLDER: puts the files that the harness has kept below it back in their places. One that is newer has
# persisted, and a step has changed it.
restore() {
  for kept in "$1"/* "$1"/.[!.]*; do
    if [ -d "$kept" ]; then
      restore "$kept"
    elif [ -f "$kept" ]; then
      place=${kept#"$disk/files"}
      # shellcheck disable=SC3013 # dash and BusyBox have it
      [ ! "$place" -nt "$kept" ] || continue
      mkdir -p "${place%/*}"
      rm -f "$place"
      cp -p "$kept" "$place"
      case $place in */systemd/*) has_units=1 ;; esac
    fi
  done
}

# find_nic MAC: sets $nic to its name.
find_nic() {
  for path in /sys/class/net/*; do
    nic=${path##*/}
    if mac_of "$path" && [ "$mac" = "$1" ]; then return; fi
  done
  return 1
}

# within SECONDS COMMAND…: repeats the command until it succeeds.
within() {
  tries=$1; shift
  until "$@"; do
    tries=$((tries - 1))
    [ $tries -gt 0 ] || return 1
    sleep 1
  done
}

remove_link() { [ ! -e "/sys/class/net/$1" ] || ip link delete "$1"; }

# take_nics MAC=NAME…: removes what the image has set up on these NICs, and renames them.
take_nics() {
  for wanted; do within 30 find_nic "${wanted%=*}" || { echo "found no NIC with the MAC ${wanted%=*}"; return 1; }; done
  # udev may still be renaming them.
  [ -z "$is_again" ] || udevadm settle --timeout=10 || :
  renamed=
  for wanted; do
    find_nic "${wanted%=*}"
    for upper in "/sys/class/net/$nic"/upper_*; do remove_link "${upper##*/upper_}"; done
    ip link set dev "$nic" down
    ip addr flush dev "$nic"
    # NetworkManager would go on with the connection that it had there.
    read -r index <"/sys/class/net/$nic/ifindex"
    [ ! -e "/run/NetworkManager/devices/$index" ] || rm "/run/NetworkManager/devices/$index"
    # In two steps, because a NIC may have the planned name of another one.
    [ "$nic" = "${wanted#*=}" ] || { ip link set dev "$nic" name "harness$index"; renamed="$renamed $index=${wanted#*=}"; }
  done
  for wanted in $renamed; do ip link set dev "harness${wanted%=*}" name "${wanted#*=}"; done
}

has_address() { case $(ip -o addr show) in *" $1/"*) ;; *) return 1 ;; esac; }

# find_command FILE…: sets $command to the last ExecStart= in these files of a unit (systemd.syntax(7)).
find_command() {
  command=''
  for file; do
    joined=''
    case $file in */"$drop_in") continue ;; esac
    while read -r line || [ -n "$line" ]; do
      case $line in '#'* | ';'*) continue ;; *\\) joined="$joined${line%\\} "; continue ;; esac
      line=$joined$line joined=''
      case $line in ExecStart=* | 'ExecStart '*=*) command=${line#*=} ;; esac
    done <"$file"
    case $joined in ExecStart=*) command=${joined#*=} ;; esac
  done
}

# take_unit NAME OWN-TEXT DROP-IN: makes the image's unit of k3s, or else OWN-TEXT, a unit of this name. The image's
# command is appended to the drop-in.
take_unit() {
  if show "$1"; then
    :
  elif [ -n "$is_again" ] && [ "$load" = masked ]; then
    return
  elif show k3s.service; then
    # Through the alias, its drop-ins and the units that depend on it still apply. The installer's unit finds its
    # environment files by its own name.
    put "$units/$1" "$(sed 's/\([^%]\)%[Np]/\1k3s/g; s/\([^%]\)%n/\1k3s.service/g' "$fragment")
"
    ln -sf "$1" "$units/k3s.service"
  else
    put "$units/$1" "$2"
    fragment=$units/$1
  fi
  find_command "$fragment" $drop_ins
  put "$units/$1.d/$drop_in" "$3$command
"
  # The image's command may contain a secret.
  chmod 600 "$units/$1.d/$drop_in"
  mkdir -p /run/systemd/system/multi-user.target.wants
  ln -sf "../$1" "/run/systemd/system/multi-user.target.wants/$1"
}

# stop_running UNIT…: the image may have started k3s before the harness got in. A unit that waits for its turn is left.
stop_running() {
  for unit; do
    if show "$unit"; then case $active in active | activating) systemctl stop "$unit" ;; esac; fi
  done
}

# hold UNIT: unlike `disable` and `mask`, a condition works wherever the unit and its links are.
hold() { put "$units/$1.d/$drop_in" '[Unit]
ConditionPathExists=!/
'; }

# Whether a configuration file of k3s is as the image has it. A step may have changed it otherwise.
is_original() { [ -f "$1" ] && { [ -z "$is_again" ] || [ -n "$is_fresh" ] || is_read_only "$1"; }; }

# replace_config PATH TEXT: the new file is private, since the old one may have been.
replace_config() {
  mv -f "$1" "$1.orig" 2>/dev/null || :
  (umask 077; put "$1" "$2")
}

# drop_keys 'KEY…' FILE…: removes these keys from configuration files in YAML's block style.
drop_keys() {
  keys=$1; shift
  for config; do
    is_original "$config" || continue
    text='' is_dropped='' is_changed=''
    while IFS= read -r line || [ -n "$line" ]; do
      case $line in
        '' | [[:space:]]* | '#'* | '- '*) ;;
        *)
          key=${line%%:*}; key=${key#[\"\']}; key=${key%[\"\']}
          case " $keys " in *" ${key%+} "*) is_dropped=1 is_changed=1 ;; *) is_dropped='' ;; esac
          ;;
      esac
      [ -n "$is_dropped" ] || text="$text$line
"
    done <"$config"
    [ -z "$is_changed" ] || replace_config "$config" "$text"
  done
}
