#!/bin/sh
# enter.sh FOLDER COMMAND…: runs a command in a root file system that has only FOLDER's busybox, agent and fakes.
#
# machine.rs starts this in new namespaces, so no script sees this host's files, processes or network. The kernel's
# settings are plain files.
set -eu
folder=$1
shift
mkdir "$folder/root"
mount -t tmpfs root "$folder/root"
cd "$folder/root"

mkdir -p bin dev etc proc root run/harness/disk sys/class/net tmp var/lib var/tmp
cp ../busybox bin
for applet in $(bin/busybox --list); do
    [ -e "bin/$applet" ] || ln -s busybox "bin/$applet"
done
cp ../systemctl bin
cp ../agent run/harness/disk
echo 'root:x:0:0:root:/root:/bin/sh' >etc/passwd

for device in null zero urandom; do
    : >"dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mount -t proc proc proc
mount -t tmpfs settings proc/sys
mkdir proc/sys/kernel
: >proc/sys/kernel/hostname
ip link set lo up

# This shell stays as process 1, and reaps orphans.
chroot=$(command -v chroot)
env -i PATH=/bin "$chroot" . "$@"
exit
