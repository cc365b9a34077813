# Has each file system commit its metadata, as its timer or any fsync might at this moment. New files stay empty.
# shellcheck shell=sh disable=SC2154 # kernel_timers.rs sets the variable
devices=
while read -r device folder type options _; do
    case "$type $options" in ext[234]\ rw* | xfs\ rw* | btrfs\ rw* | f2fs\ rw*) ;; *) continue ;; esac
    case " $devices " in *" $device "*) continue ;; esac
    case $folder in /run/* | *\\*) continue ;; esac
    [ -d "$folder" ] || continue
    devices="$devices $device"
    # A sync commits the journal only if that has a change to this folder.
    touch -c "$folder" && $sync_one "$folder" || exit
    # Without a journal, names and inodes wait in the cache of the device, and the content of files does not.
    journal=
    read -r journal 2>/dev/null <"/sys/fs/ext4/${device##*/}/journal_task"
    if [ -b "$device" ] && { [ "$type" = ext2 ] || [ "$journal" = "<none>" ]; }; then
        $sync_one "$device" || exit
    fi
done </proc/mounts
