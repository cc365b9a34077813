# Installs the service that gives the harness access, and starts it. Every way in runs this as root, at every boot if
# it can. The caller sets $way, the keys, $unit_text and $serve.
# shellcheck shell=sh disable=SC2154 # the caller and common.sh set the variables
[ ! -e "$root/etc/initrd-release" ] || { echo 'this is the initramfs' >&2; exit 1; }
mkdir -p "$run" || fail "failed to create $run"
# Several ways may work at the same time.
mkdir "$run/installing" 2>/dev/null || exit 0
say installing
find_server
umask 077

# NixOS has a writable /etc, but its /etc/systemd/system is not.
dir=$root/etc/harness/access lasting=
for units in "$root/etc/systemd/system" "$root/etc/systemd/system.attached" ''; do
  [ -n "$units" ] || break
  (umask 022; mkdir -p "$dir" "$units/multi-user.target.wants" && true >>"$units/$unit") 2>/dev/null && break
done
if [ -z "$units" ]; then
  dir=$run/access units=$root/run/systemd/system lasting=', until the next reboot: /etc is read-only'
  mkdir -p "$dir" "$units/multi-user.target.wants"
fi

if [ -s "$units/$unit" ] && [ "$(cat "$dir/installed" 2>/dev/null)" = "$host_public" ]; then
  systemctl start --no-block "$unit" || fail "failed to start $unit"
  exit 0
fi

# A disk that was used in an earlier lab has a unit with other keys.
[ -s "$units/$unit" ] && was_installed=1 || was_installed=
{
  printf '%s' "$host_key" >"$dir/host_key" &&
    printf '%b' "$host_key_dropbear" >"$dir/host_key.dropbear" &&
    printf '%s\n' "$authorized" >"$dir/authorized_keys" &&
    printf '%s\n' "$serve" >"$dir/serve.sh" &&
    printf '%s\nExecStart=/bin/sh %s\n' "$unit_text" "$dir/serve.sh" >"$units/$unit" &&
    chmod 644 "$units/$unit" &&
    ln -sf "../$unit" "$units/multi-user.target.wants/$unit" &&
    printf 'way %s\nchanged installed %s, with its keys in %s%s\n' "$way" "$units/$unit" "$dir" "$lasting" >"$dir/report" &&
    printf '%s\n' "$host_public" >"$dir/installed"
} || fail "failed to write to $dir"
# A step may cut the power.
sync
[ -z "$was_installed" ] || systemctl daemon-reload
systemctl restart --no-block "$unit" || fail "failed to start $unit"
