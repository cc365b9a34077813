# Makes the kernel look for expired data every 100 ms, but keep data for as long as it could before. The timer cannot be
# changed at the end of a recording, because that writes everything back.
# With the order `synced-only`, the kernel never looks.
# shellcheck shell=sh disable=SC2154 # kernel_timers.rs sets the variable

# Each file system is noted with the option that undoes the change. The harness's own disk is below /run.
devices=
mounts=$(cat /proc/mounts) || exit
echo "$mounts" | while read -r device folder type options _; do
    case " $devices " in *" $device "*) continue ;; esac
    case "$folder $options," in /run/* | *\\* | *\ ro,* | *,sync,*) continue ;; esac
    case "$order $type" in
        program\ ext[234] | program\ xfs | program\ btrfs | program\ f2fs | program\ vfat) change=sync undo=async ;;
        synced-only\ ext[34] | synced-only\ btrfs)
            seconds=0
            case $options in *commit=*) seconds=${options#*commit=} ;; esac
            change=commit=86400 undo=commit=${seconds%%,*}
            ;;
        *) continue ;;
    esac
    devices="$devices $device"
    mount -o "remount,$options,$change" "$device" "$folder" && echo "$folder $undo" >>/run/harness-mounts || exit
done || exit

# At each look, the kernel also writes back a disk that exceeds its share of the dirty memory. An idle disk has no share.
set --
for disk in /sys/block/*; do
    case ${disk##*/} in loop* | nbd* | ram* | sr* | zram*) continue ;; esac
    [ "$(cat "$disk/ro")" = 1 ] || set -- "$@" "$disk/bdi/min_ratio"
done
if ! grep -qv '^0$' "$@" /dev/null; then
    echo "$@" >/run/harness-shares || exit
    for share; do
        echo $((90 / $#)) >"$share" || exit
    done
fi

cd /proc/sys/vm || exit
read -r background <dirty_background_ratio && read -r limit <dirty_ratio || exit
if [ "$background $limit" = "10 20" ]; then
    touch /run/harness-ratios && echo 60 >dirty_ratio && echo 50 >dirty_background_ratio || exit
fi

read -r expiry <dirty_expire_centisecs && read -r interval <dirty_writeback_centisecs || exit
echo "$expiry $interval" >/run/harness-timers || exit
if [ "$order" = synced-only ]; then
    echo 0 >dirty_writeback_centisecs || exit
elif [ "$interval" != 0 ]; then
    echo $((expiry + interval)) >dirty_expire_centisecs && echo 10 >dirty_writeback_centisecs || exit
fi
sync
