# The beginning of both scripts. $root is empty, except in tests.
# shellcheck shell=sh disable=SC2154,SC2034 # the scripts share their variables
export PATH
run=$root/run/harness

# Reports on the serial console, which the harness reads. In the subshell, it cannot become a controlling terminal.
say() {
  echo "harness-access: $*" >&2
  [ ! -c "$serial" ] || (echo "harness-access: $*" >"$serial") 2>/dev/null
}

fail() {
  say FAILED "$@"
  exit 1
}

find_server() {
  server=$(command -v sshd || command -v dropbear) || fail 'the image has no SSH server: found neither sshd nor dropbear'
}
