# Writes back the rest, and restores what begin_recording.sh has changed. A reboot has done that already, and emptied /run.
# shellcheck shell=sh

sync
cd /proc/sys/vm || exit

if [ -e /run/harness-timers ]; then
    read -r expiry interval </run/harness-timers || exit
    echo "$expiry" >dirty_expire_centisecs && echo "$interval" >dirty_writeback_centisecs || exit
fi
if [ -e /run/harness-ratios ]; then
    echo 10 >dirty_background_ratio && echo 20 >dirty_ratio || exit
fi
if [ -e /run/harness-shares ]; then
    read -r shares </run/harness-shares || exit
    for share in $shares; do
        # The recorded steps may have removed the disk.
        [ ! -e "$share" ] || echo 0 >"$share" || exit
    done
fi
if [ -e /run/harness-mounts ]; then
    while read -r changed undo; do
        # The recorded steps may have unmounted it, or changed its other options.
        mounts=$(cat /proc/mounts) || exit
        echo "$mounts" | while read -r device folder _ options _; do
            [ "$folder" = "$changed" ] && [ "$device" != rootfs ] || continue
            mount -o "remount,$options,$undo" "$device" "$folder" || exit
        done || exit
    done </run/harness-mounts
fi
rm -f /run/harness-mounts /run/harness-timers /run/harness-ratios /run/harness-shares
