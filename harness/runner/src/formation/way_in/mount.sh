# Mounts the harness's disk, which has the serial $disk_serial, at $disk. scripts.rs sets the variables; $root is empty,
# except in tests.
# shellcheck shell=sh disable=SC2154
export PATH root disk serial
# With these options, a power cut loses at most the last second.
options=nodelalloc,commit=1
for found in "$root"/sys/block/*/serial; do
  [ ! -e "$disk/access" ] || break
  name=''; read -r name <"$found"
  [ "$name" = "$disk_serial" ] || continue
  device=${found%/*}; device=/dev/${device##*/}
  mkdir -p "$disk"
  # Under SELinux, every domain may read files of this type. runcon keeps mount out of its own domain, which may not do this.
  { [ -e "$root/sys/fs/selinux/enforce" ] &&
    runcon "$(id -Z)" mount -t ext4 -o "$options,context=system_u:object_r:usr_t:s0" "$device" "$disk"; } ||
    mount -t ext4 -o "$options" "$device" "$disk"
done
if [ ! -e "$disk/access" ]; then
  (echo "harness-access: FAILED the harness's disk cannot be mounted; the kernel needs ext4 and virtio_blk" | tee "$serial" >&2)
  exit 1
fi
