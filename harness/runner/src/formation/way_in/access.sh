# Gives the harness access to the machine. It is on the harness's disk, and runs as root after mount.sh.
#
#   access install WAY    installs the agent's unit, and starts it
#   access cloud-init     the same, for cloud-init
#   access boot           prepares the machine for the agent, and applies again what the harness has set up
#   access agent          runs the agent
#
# shellcheck shell=sh disable=SC2154 # scripts.rs and mount.sh set the variables
run=${disk%/*}
umask 022

# Reports on the serial console, which the harness reads. In the subshell, it cannot become a controlling terminal.
say() {
  echo "harness-access: $*" >&2
  [ ! -c "$serial" ] || (echo "harness-access: $*" >"$serial") 2>/dev/null
}

fail() {
  say FAILED "$@"
  exit 1
}

changed() { echo "changed $*" >>"$disk/report"; }

# add_unit WAY: where it may survive a reboot, which saves a login. NixOS's /etc/systemd/system is read-only.
add_unit() {
  for units in "$root/etc/systemd/system" "$root/etc/systemd/system.attached" "$root/run/systemd/system" ''; do
    [ -n "$units" ] || fail "failed to write $unit"
    [ -s "$units/$unit" ] && [ -s "$disk/report" ] && return
    (mkdir -p "$units/multi-user.target.wants" && cat "$disk/$unit" >"$units/$unit" &&
      ln -sf "../$unit" "$units/multi-user.target.wants/$unit") 2>/dev/null && break
  done
  if [ ! -s "$disk/report" ]; then
    echo "way $1" >"$disk/report"
    changed "installed $units/$unit, which mounts the harness's disk at $disk and runs its agent"
  elif [ -e "$disk/no-volume" ]; then
    # The first way may have been cloud-init, which is no longer offered.
    echo "way $1" >>"$disk/report"
  fi
  # A step may cut the power.
  sync
}

install() {
  # Several ways may work at the same time.
  mkdir "$run/installing" 2>/dev/null || exit 0
  say installing
  # Otherwise, a cloud-init that starts late would reboot the machine while it is set up.
  ! command -v cloud-init >/dev/null || make_way_for_cloud_data "$1"
  add_unit "$1"
  systemctl start --no-block "$unit" || fail "failed to start $unit"
}

# Whether the image has data for cloud-init, which the harness's volume $1 hides.
has_cloud_data() {
  for data in "$root"/var/lib/cloud/seed/*/user-data; do [ ! -e "$data" ] || return 0; done
  grep -Eqs '^[^#]*(user-data|userdata_raw)"?:' "$root"/etc/cloud/cloud.cfg "$root"/etc/cloud/cloud.cfg.d/*.cfg && return
  for label in cidata CIDATA config-2 CONFIG-2; do blkid -o device -t LABEL=$label; done 2>/dev/null | grep -qvx "$1"
}

# cloud-init takes one source of user data. It has not yet acted on ours, so the boot can start over without it.
make_way_for_cloud_data() {
  [ ! -e "$disk/no-volume" ] || return 0
  for found in "$root"/sys/block/*/serial; do
    name=''; read -r name <"$found"
    [ "$name" != "$seed_serial" ] || { volume=${found%/*}; volume=$root/dev/${volume##*/}; }
  done
  has_cloud_data "$volume" || return 0
  add_unit "$1"
  dd if=/dev/zero of="$volume" bs=4096 count=16 2>/dev/null || fail "failed to erase $volume"
  rm -rf "$root"/var/lib/cloud/data "$root"/var/lib/cloud/instance "$root"/var/lib/cloud/instances "$root"/var/lib/cloud/sem
  : >"$disk/no-volume"
  changed "rebooted once without the harness's volume for cloud-init, so that the image's own data is used"
  sync
  exec systemctl reboot --force --force
}

# Sets $port to the agent's device.
find_port() {
  for found in "$root"/sys/class/virtio-ports/*/name; do
    name=''; [ ! -e "$found" ] || read -r name <"$found"
    port=${found%/*}; port=$root/dev/${port##*/}
    [ "$name" = "$port_name" ] && [ -e "$port" ] && return
  done
  return 1
}

note_credentials() {
  key_file=$root/root/.ssh/authorized_keys
  ! grep -qsF "$authorized" "$key_file" || changed "added the harness's key to $key_file"
  ! systemctl is-active --quiet systemd-firstboot.service ||
    changed "answered the questions of systemd-firstboot, if any: C.UTF-8, UTC, us, and no password for root"
}

boot() {
  [ ! -e "$run/booted" ] || exit 0
  say installing
  tries=30
  until find_port; do
    modprobe virtio_console 2>/dev/null || tries=$((tries - 10))
    tries=$((tries - 1))
    [ $tries -gt 0 ] || fail 'found no virtio-serial port; the kernel needs the driver virtio_console'
    sleep 1
  done
  : >"$run/booted"
  if [ ! -d "$disk/set-up" ]; then
    mkdir "$disk/set-up" "$disk/bin" "$disk/etc"
    note_credentials
  fi
  # The harness makes these links. If one is gone, the boot has discarded changes.
  [ -L "$root/etc/harness" ] && [ -L "$root/var/lib/harness" ] && is_fresh='' || is_fresh=1
  for script in "$disk"/set-up/*.sh; do
    [ -e "$script" ] || continue
    # The agent starts anyway, so that the step that waits for this boot can read why.
    why=$(is_again=1 is_fresh=$is_fresh sh "$script" 2>&1 >/dev/null) || echo "${script##*/}: $why" >>"$run/failed"
  done
}

agent() {
  find_port || exit
  # Under SELinux, commands run in the domain of root's logins. From that of a service, journalctl may not read the journal.
  if [ -e "$root/sys/fs/selinux/enforce" ] && runcon -t unconfined_t sh -c : 2>/dev/null; then
    # shellcheck disable=SC2016 # the inner shell expands it
    exec runcon -t unconfined_t sh -c 'exec "$@"' sh "$disk/agent" "$port"
  fi
  exec "$disk/agent" "$port"
}

case $1 in
  install) install "$2" ;;
  cloud-init) make_way_for_cloud_data cloud-init; install cloud-init ;;
  boot) boot ;;
  agent) agent ;;
esac
