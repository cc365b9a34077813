# Starts and kills the attempts of a probe, as the lines of its input say. The harness keeps the time, so this needs
# no clock and no sleep. At the end of the input, it removes all that belongs to the probe.
#
# Arguments: the file with the script's variables, the script's file, the command that runs it, and how many bytes of
# output to report. The script's variables are exported here, so ours have a prefix.
# shellcheck shell=sh disable=SC2016,SC1090
# shellcheck shell=sh
harness_variables=$1 harness_script=$2 harness_command=$3 harness_bytes=$4 harness_slots=
harness_folder=$harness_variables.d

# Arguments: the slot, the file for the output, the command, the number of bytes.
harness_attempt='
(eval "$3") >"$2" 2>&1
set -- "$1" "$2" "$?" "$4"
[ "$3" = 0 ] || tail -c "$4" "$2" | while IFS= read -r line || [ -n "$line" ]; do
    printf "output %s %s\n" "$1" "$line"
done
: >"$2"
echo "exited $1 $3"'

# Each attempt gets a process group, so that it can be killed with all that it has started. Other shells than bash
# need a terminal to create one.
if [ -n "${BASH_VERSION:-}" ]; then
    set -m
    harness_start() { eval "$harness_attempt" & }
elif command -v setsid >/dev/null; then
    harness_start() { setsid /bin/sh -c "$harness_attempt" sh "$@" & }
else
    rm -f "$harness_variables" "$harness_script"
    echo 'a probe needs bash or setsid' >&2
    exit 127
fi

harness_kill() {
    eval "harness_pid=\${harness_pid_$1:-}; harness_pid_$1="
    [ -n "$harness_pid" ] || return 0
    # The process may not have created its group yet.
    kill -KILL "$harness_pid"
    kill -KILL "-$harness_pid"
    wait "$harness_pid"
}

harness_remove() {
    for harness_slot in $harness_slots; do harness_kill "$harness_slot"; done
    rm -rf "$harness_folder" "$harness_variables" "$harness_script"
}
trap harness_remove EXIT
trap exit HUP PIPE TERM

# A reboot may have removed the files. The harness then writes them again, and starts another shell.
[ -e "$harness_variables" ] || exit
mkdir -m 700 "$harness_folder" || exit
. "$harness_variables"
cd /root 2>/dev/null || :
exec 2>/dev/null

export HARNESS_WRITE
while read -r harness_verb harness_slot HARNESS_WRITE harness_limit; do
    if [ "$harness_verb" = end ]; then
        harness_kill "$harness_slot"
        continue
    fi
    # The fourth field counts the threads that want a CPU, including this shell: see proc_loadavg(5).
    if [ -n "$harness_limit" ] && read -r _ _ _ harness_load _ </proc/loadavg &&
        [ "${harness_load%/*}" -gt "$harness_limit" ]; then
        echo busy
        continue
    fi
    case " $harness_slots " in *" $harness_slot "*) ;; *) harness_slots="$harness_slots $harness_slot" ;; esac
    echo "started $harness_slot"
    harness_start "$harness_slot" "$harness_folder/$harness_slot" "$harness_command" "$harness_bytes" </dev/null
    eval "harness_pid_$harness_slot=\$!"
done
