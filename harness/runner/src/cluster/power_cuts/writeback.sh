# Makes the kernel keep unsynced data $factor times as long, until the next boot. Each change writes back what is dirty,
# so it is made only once.
# shellcheck shell=sh disable=SC2154 # prepare.rs sets the variable
[ ! -e /run/harness-writeback ] || exit 0
: >/run/harness-writeback
for setting in /proc/sys/vm/dirty_expire_centisecs /proc/sys/vm/dirty_writeback_centisecs; do
    echo $(($(cat $setting) * factor)) >$setting || exit
done

# ext4 commits its journal by its own timer. The harness's disk, below /run, keeps its short one.
devices=
grep ' ext4 rw' /proc/mounts | while read -r device folder _ options _; do
    case " $devices " in *" $device "*) continue ;; esac
    devices="$devices $device"
    case $folder in /run/* | *\\*) continue ;; esac
    seconds=5
    case $options in *commit=*) seconds=${options#*commit=} ;; esac
    mount -o "remount,commit=$((${seconds%%,*} * factor))" "$folder" || exit
done
