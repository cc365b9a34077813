# Gives the management NIC its address, and runs a second instance of the image's SSH server on it, with the harness's
# keys and settings. The image's own instance and its configuration are left alone.
# shellcheck shell=sh disable=SC2154,SC2015,SC2086 # common.sh sets the variables; messages are split to join their lines
dir=${0%/*}
mkdir -p "$run"
: >"$run/report"
changed() { echo "changed $*" >>"$run/report"; }

# udev cannot rename a NIC that is up, so the NIC counts only once udev has handled it.
find_nic() {
  for path in "$root"/sys/class/net/*; do
    [ -e "$path/device" ] && read -r found <"$path/address" && [ "$found" = "$mac" ] || continue
    nic=${path##*/}
    read -r index <"$path/ifindex"
    [ -e "$root/run/udev/data/n$index" ] || [ ! -e "$root/run/udev/control" ] || [ "$tries" -ge 30 ]
    return
  done
  return 1
}

has_route() {
  while read -r device destination _; do
    [ "$device $destination" != "$nic $route" ] || return 0
  done <"$root/proc/net/route"
  return 1
}

add_address() {
  network=$root/run/systemd/network/00-harness-access.network
  if command -v ip >/dev/null; then
    ip link set "$nic" up
    ip addr add "$address/$prefix" dev "$nic" 2>/dev/null
  elif [ ! -e "$network" ]; then
    mkdir -p "${network%/*}"
    printf '[Match]\nMACAddress=%s\n[Network]\nAddress=%s\n' "$mac" "$address/$prefix" >"$network"
    systemctl reload-or-restart systemd-networkd.service
    changed "wrote $network and started systemd-networkd, because the image has no ip command"
  fi
  has_route
}

tries=0 nic=
until find_nic && add_address; do
  tries=$((tries + 1))
  if [ "$tries" -gt 60 ]; then
    [ -n "$nic" ] || fail "found no NIC with the MAC $mac; the image needs the driver virtio_net"
    fail "failed to add $address to $nic; the image needs the ip command or systemd-networkd"
  fi
  sleep 1
done
changed "added the management address $address/$prefix to $nic"

find_server
home_keys=$root/root/.ssh/authorized_keys
if grep -qsF "$authorized" "$home_keys"; then
  changed "added the harness's key to $home_keys"
elif [ "${server##*/}" = dropbear ]; then
  (umask 077; mkdir -p "${home_keys%/*}" && printf '\n%s\n' "$authorized" >>"$home_keys") ||
    fail "failed to write $home_keys, from which dropbear reads keys"
  sync
  changed "added the harness's key to $home_keys"
fi

if [ "${server##*/}" = dropbear ]; then
  # Dropbear's own PATH lacks /usr/local/bin.
  session="export PATH=$PATH; eval \"\${SSH_ORIGINAL_COMMAND:-exec sh -l}\""
  set -- -F -E -s -r "$dir/host_key.dropbear" -p "$address:$port" -P "$run/dropbear.pid" -c "$session"
else
  set -- -f "$run/sshd_config"
  printf '%s\n' "ListenAddress $address:$port" "HostKey $dir/host_key" "AuthorizedKeysFile $dir/authorized_keys" \
    "PermitRootLogin prohibit-password" "AuthenticationMethods publickey" "StrictModes no" "PidFile none" \
    "MaxSessions 64" "MaxStartups 100" "PrintMotd no" "SetEnv PATH=$PATH" "Subsystem sftp internal-sftp" >"$2"
  # Without PAM, sshd refuses even a key if the hash of the password begins with "!". With "*", it is just as unusable.
  if grep -qs '^root:!' "$root/etc/shadow"; then
    if [ -e "$root/etc/pam.d/sshd" ]; then
      echo "UsePAM yes" >>"$2"
    else
      shadow=$(sed 's/^root:!/root:*!/' "$root/etc/shadow") && printf '%s\n' "$shadow" >"$root/etc/shadow" ||
        fail "sshd refuses root, whose account is locked in a read-only /etc/shadow"
    fi
  fi
  ! grep -qs '^root:\*!' "$root/etc/shadow" || changed "marked root's locked password with * in /etc/shadow, so that sshd accepts a key"
  mkdir -p "$root/run/sshd"
  why=$("$server" -t "$@" 2>&1) || fail "sshd does not start:" $why
  set -- -D -e "$@"
fi
changed "started a second ${server##*/} on $address:$port"

# A network manager removes the address when it takes over the NIC, and Debian removes /run/sshd when its own sshd stops.
tries=30
while sleep 2 && kill -0 $$; do
  has_route || { find_nic && add_address; }
  [ -d "$root/run/sshd" ] || mkdir -p "$root/run/sshd"
done &

say serving
exec "$server" "$@"
