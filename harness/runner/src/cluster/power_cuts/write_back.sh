# Ends a recording: has each file system commit its metadata, as its timer soon would, and then write back its data.
# Between the two lie the states in which new files are still empty.
# shellcheck shell=sh disable=SC2154 # capture.rs sets the variable
devices=
while read -r device folder type options _; do
    case "$type $options" in ext[34]\ rw* | xfs\ rw* | btrfs\ rw* | f2fs\ rw*) ;; *) continue ;; esac
    case " $devices " in *" $device "*) continue ;; esac
    case $folder in /run/* | *\\*) continue ;; esac
    [ -d "$folder" ] || continue
    devices="$devices $device"
    # A sync commits the journal only if that has a change to this folder.
    touch -c "$folder" && $sync_one "$folder" || exit
done </proc/mounts
sync
