# Prints the units that run k3s, and how an active one is set up. Changes nothing. adopt.rs sets $flags and $data, and
# guest::answers::installed parses the output.
# shellcheck shell=sh disable=SC2154,SC2086,SC2046 # the lists are split into words
set -f

# Splits command lines, assignments and the top-level keys of YAML into words. A key becomes a flag.
words() { sed -E -e '/^[[:space:]]*#/d' -e 's/^"?([a-z-]+)"?:/--\1 /' | tr "\"'=;\\\\" '     '; }

for unit in $(systemctl list-units --all --plain --no-legend --type=service 'k3s*' | cut -d ' ' -f 1); do
  show "$unit" || continue
  pid=$(systemctl show --value --property=MainPID "$unit")
  # k3s hides the arguments of its process. They are in the unit, or in one of its variables.
  arguments=$({
    systemctl show --value --property=Environment,ExecStart "$unit"
    cat $variables </dev/null
    tr '\0' ' ' <"/proc/$pid/cmdline"
  } 2>/dev/null | words)
  before='' role='' binary='' config=/etc/rancher/k3s/config.yaml
  for word in $arguments; do
    case /$before:$word in
      */k3s:server | */k3s:agent) role=$word binary=${binary:-$(command -v "$before")} ;;
      /--config:/* | /-c:/*.y*ml | /K3S_CONFIG_FILE:/*) config=$word ;;
    esac
    before=$word
  done
  [ -n "$role" ] || continue
  echo "unit $unit $active $role ${binary:-k3s}"
  [ "$active" = active ] || continue
  "${binary:-k3s}" --version | { read -r line; echo "version $line"; }

  folder=$data endpoint='' before=''
  for word in $(for file in "$config" $(set +f; echo "$config".d/*.y*ml); do cat "$file"; echo; done 2>/dev/null | words) $arguments; do
    case $before in -d | K3S_DATA_DIR) before=--data-dir ;; K3S_DATASTORE_ENDPOINT) before=--datastore-endpoint ;; esac
    case $before:$word in
      --data-dir:/*) folder=${word%/} ;;
      --datastore-endpoint:*://*) endpoint=${word%%://*} ;;
      --disable-*:false) ;;
      --disable-*) case " $flags " in *" ${before#--} "*) echo "flag ${before#--} true" ;; esac ;;
      --*:[/0-9]*) case " $flags " in *" ${before#--} "*) echo "flag ${before#--} $word" ;; esac ;;
    esac
    before=$word
  done
  [ "$folder" = "$data" ] || echo "flag data-dir $folder"
  [ $role = server ] || continue
  if [ -n "$endpoint" ]; then
    echo "datastore $endpoint"
  elif [ -e "$folder/server/db/state.db" ]; then
    echo datastore sqlite
  else
    echo datastore etcd
  fi
  sha256sum <"$folder/server/tls/server-ca.crt" | { read -r digest _ && echo "authority $digest"; }
done
exit 0
