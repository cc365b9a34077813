# Prints the units that may run k3s: for each its name, its state, its variables and its command line, each followed by
# NUL. Changes nothing. guest::answers::installed parses the output.
# shellcheck shell=sh disable=SC2154,SC2086 # show.sh sets the variables, and the list of files is split into words
for unit in $(systemctl list-units --all --plain --no-legend --type=service 'k3s*' | cut -d ' ' -f 1); do
  show "$unit" || continue
  printf '%s\0%s\0' "$unit" "$active"
  systemctl show --value --property=Environment "$unit"
  for file in $variables; do tr -d '\0' <"$file"; echo; done
  printf '\0'
  systemctl show --value --property=ExecStart "$unit"
  # k3s hides its arguments there, but not its role.
  tr '\0' ' ' <"/proc/$(systemctl show --value --property=MainPID "$unit")/cmdline"
  printf '\0'
done 2>/dev/null
exit 0
