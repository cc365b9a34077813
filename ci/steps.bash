# shellcheck shell=bash
# Sourced by ci/test: runs steps in the foreground or the background, and reports their times, failures and skips.

# A step that exits with this code is skipped. The last line of its output is the reason.
readonly SKIPPED=77

logs=$(mktemp -d)
declare -A running=()
rows=() failed=() skips=() forbidden=()

heading() { printf '\n== %s (%s s)\n' "$1" "$SECONDS"; }

# skip NEED REASON WHAT…: records what was not run. With CI=true, that fails unless .config/allowed-skips has NEED.
skip() {
    skips+=("$1: $2" "${@:3}")
    if [ "${CI:-}" = true ] && ! grep --quiet --line-regexp --fixed-strings -- "$1" .config/allowed-skips; then
        forbidden+=("$1")
    fi
}

# record NAME STATUS SECONDS [NOTE]
record() {
    local result=ok
    if [ "$2" != 0 ]; then result=FAILED; fi
    if [ "$2" = "$SKIPPED" ] && [ -s "$logs/$1" ]; then
        result=skipped
        skip "$1" "$(tail -n 1 "$logs/$1")"
    fi
    [ $result != FAILED ] || failed+=("$1")
    rows+=("$(printf '%-12s %3d:%02d  %s%s' "$1" $(($3 / 60)) $(($3 % 60)) $result "${4:-}")")
}

# step NAME COMMAND…: runs a step. A failure is recorded, and the script continues. `set -e` is off in a function that is run this way.
step() {
    local began=$SECONDS status=0
    heading "$1"
    "${@:2}" || status=$?
    record "$1" $status $((SECONDS - began))
}

# begin NAME COMMAND…: starts a step in the background, in a process group of its own, so that all of it can be ended.
begin() {
    set -m
    (
        began=$SECONDS seconds_file=$logs/$1.seconds
        trap 'echo $((SECONDS - began)) > "$seconds_file"' EXIT
        "${@:2}"
    ) < /dev/null > "$logs/$1" 2>&1 &
    running[$1]=$!
    set +m
}

# finish NAME…: waits for those of these steps that were started, and shows their output.
finish() {
    local name status
    for name; do
        [ -n "${running[$name]:-}" ] || continue
        heading "$name"
        status=0
        wait "${running[$name]}" || status=$?
        unset 'running[$name]'
        cat "$logs/$name"
        record "$name" $status "$(cat "$logs/$name.seconds" 2> /dev/null || echo 0)" ", in the background"
    done
}

# require NAME…: exits if one of these steps has failed.
require() {
    local name
    for name; do [[ " ${failed[*]} " != *" $name "* ]] || exit 1; done
}

# note_test_times JUNIT-FILE
note_test_times() {
    [ ! -e "$1" ] || sed -nE 's/.*<testcase name="([^"]*)" classname="([^"]*)".* time="([0-9]+).*/\3 \2 \1/p' "$1" >> "$logs/tests"
}

# note_failed_tests JUNIT-FILE: keeps the name of each failed test, and the first lines of its panic.
note_failed_tests() {
    [ -e "$1" ] || return 0
    awk -F '"' '
        /<testcase / { name = $4 " " $2 }
        /<failure / { print "  " name; left = 6 }
        /^stack backtrace:/ { left = 0 }
        left > 0 { print "      " $0; left-- }
        /<failure .*\/>$/ || /<\/failure>/ { left = 0 }
    ' "$1" | sed -E '
        s|<failure type="([^"]*)"/>|\1|
        s|</?failure[^>]*>||g
        s/^ {6,}/      /
        s/&lt;/</g; s/&gt;/>/g; s/&quot;/"/g; s/&apos;/'\''/g; s/&amp;/\&/g
    ' >> "$logs/failures"
}

# close STATUS: ends what still runs, prints the closing lines, and returns the exit code.
close() {
    local status=$1 name
    for name in "${!running[@]}"; do
        kill -- "-${running[$name]}" 2> /dev/null || true
        wait "${running[$name]}" || true
        heading "$name, stopped"
        cat "$logs/$name"
    done
    heading "where the time went"
    printf '%s\n' "${rows[@]}"
    printf '%-12s %3d:%02d\n' total $((SECONDS / 60)) $((SECONDS % 60))
    if [ -s "$logs/tests" ]; then
        printf '\nslowest tests:\n'
        sort --numeric-sort --reverse "$logs/tests" | awk 'NR <= 10 { printf "%5d s  %s %s\n", $1, $2, $3 }'
    fi
    if [ -s "$logs/failures" ]; then
        printf '\nfailed tests:\n'
        cut --characters=-300 "$logs/failures"
    fi
    rm -rf "$logs"
    echo
    if [ ${#skips[@]} -gt 0 ]; then
        echo "skipped on this host:"
        printf '  %s\n' "${skips[@]}"
    fi
    [ ${#forbidden[@]} = 0 ] || echo "ci/test: CI=true, and .config/allowed-skips does not allow skipping: ${forbidden[*]}"
    [ ${#failed[@]} = 0 ] || echo "ci/test: failed: ${failed[*]}"
    if [ $((${#failed[@]} + ${#forbidden[@]})) -gt 0 ]; then return $((status ? status : 1)); fi
    if [ "$status" = 0 ]; then echo "ci/test: passed${skips[0]:+, with the skips above}"; else echo "ci/test: stopped early"; fi
    return "$status"
}
