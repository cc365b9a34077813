# The first program of a guest. initrd.rs sets the variables that this file does not.
# shellcheck shell=sh disable=SC2154
export PATH=/bin
fail() {
    echo "$failed_mark$*"
    poweroff -f
    # Powering off may take a moment; do nothing until then.
    while :; do sleep 60; done
}
mount -t devtmpfs none /dev
exec </dev/console >/dev/console 2>&1
mount -t proc none /proc
mount -t sysfs none /sys
for module in $modules; do insmod "$module" || fail "$module does not load"; done
# An emulated guest boots with one CPU.
for online in /sys/devices/system/cpu/cpu[1-9]*/online; do
    [ ! -f "$online" ] || echo 1 >"$online"
done
find_disk() {
    for entry in /sys/block/vd*; do
        serial=
        [ -f "$entry/serial" ] && read -r serial <"$entry/serial"
        [ "$serial" = "$1" ] && disk=/dev/${entry##*/} && return 0
    done
    return 1
}
wait_disk() {
    tries=0
    until find_disk "$1"; do
        tries=$((tries + 1))
        [ $tries -lt 200 ] || fail "no disk with serial $1"
        sleep 0.05
    done
}
wait_disk "$root_serial"
root=$disk
wait_disk "$seed_serial"
seed=$disk
why=$(mount -t ext4 -o rw,noatime "$root" /root 2>&1) || fail "the root does not mount: $why"
why=$(tar -x -f "$seed" -C / "$id_file" 2>&1) || fail "the seed does not unpack: $why"
read -r id <"/$id_file"
[ -n "$id" ] || fail "the seed holds no identifier"
# A reboot must not undo the node's changes to these files. The identifier is unpacked last, so it marks a complete seed.
unpacked=
[ -f "/root/$id_file" ] && read -r unpacked <"/root/$id_file"
if [ "$unpacked" != "$id" ]; then
    why=$(tar -x -f "$seed" -C /root 2>&1) || fail "the seed does not unpack: $why"
    # From here on, the power may be cut at any time.
    sync
fi
echo "$ok_mark$id"
# Sets the address seconds before systemd-networkd would, so that connections are refused rather than left to time out
# until sshd listens. Without this, the interface just comes up later.
if [ -f "/root$early_network" ] && read -r dev mac address mask <"/root$early_network"; then
    is=
    [ -f "/sys/class/net/$dev/address" ] && read -r is <"/sys/class/net/$dev/address"
    [ "$is" = "$mac" ] && ifconfig "$dev" "$address" netmask "$mask" up
fi
# Opening one of these loads its module. systemd's units for them take an emulated guest much longer.
mkdir -p /dev/net /dev/mapper
device() { [ -e "/dev/$1" ] || mknod -m "$2" "/dev/$1" c 10 "$3"; }
device net/tun 666 200
device fuse 666 229
device mapper/control 600 236
device loop-control 660 237
mount --move /dev /root/dev
mount --move /proc /root/proc
mount --move /sys /root/sys
exec switch_root /root /lib/systemd/systemd
