# Functions that stop k3s and remove its state. Few programs are started, since each is expensive on an emulated CPU.
# shellcheck shell=sh disable=SC2086 # the lists are split into words, and the patterns are expanded

seen() {
  case $state in
    active|activating|reloading|deactivating) job=running ;;
    failed) failed="$failed $id" ;;
  esac
  [ -z "$job" ] || { echo "was-running $id"; running="$running $id"; }
  id='' state='' job=''
}

# stop_units UNIT…: the guest may still be booting. A unit that has yet to start has a job, which stopping the unit cancels.
stop_units() {
  running='' failed='' id='' state='' job=''
  while read -r line; do
    case $line in
      Id=*) id=${line#*=} ;;
      ActiveState=*) state=${line#*=} ;;
      Job=*) job=${line#*=} ;;
      "") [ -z "$id" ] || seen ;;
    esac
  done <<END
$(systemctl show --property=Id,ActiveState,Job "$@" 2>/dev/null)

END
  [ -z "$running" ] || systemctl stop $running
  [ -z "$running$failed" ] || systemctl reset-failed $running $failed 2>/dev/null
}

# each FUNCTION: calls it with the id and the name of each process of k3s.
each() {
  for comm in /proc/[0-9]*/comm; do
    read -r name <"$comm" 2>/dev/null || continue
    case $name in k3s|k3s-*|containerd|containerd-shim*|etcd) pid=${comm#/proc/}; "$1" "${pid%/comm}" "$name" ;; esac
  done
}
end() { kill -9 "$1" 2>/dev/null && echo "killed $2"; }

# On a busy machine, a process that was killed needs a moment to exit. It has no `exe` from then on, even as a zombie.
alive() {
  tries=50
  while [ -e "/proc/$1/exe" ]; do
    tries=$((tries - 1))
    [ $tries -gt 0 ] || { echo "alive $1 $2"; return; }
    sleep 0.1
  done
}

exists() { [ -e "$1" ] || [ -L "$1" ]; }

# remove PATTERN…: prints the patterns, not the names that they match in the guest.
remove() {
  for pattern; do
    if exists $pattern; then rm -rf $pattern && echo "removed $pattern"; fi
    if exists $pattern; then echo "left $pattern"; fi
  done
}
