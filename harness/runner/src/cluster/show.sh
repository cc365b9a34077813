# show UNIT: sets variables to the unit's properties. Fails if the machine has no unit of this name.
# shellcheck shell=sh disable=SC2034 # the scripts that begin with this one use the variables
show() {
  id='' load='' active='' job='' fragment='' drop_ins='' program='' variables=''
  while IFS='=' read -r key value; do
    case $key in
      Id) id=$value ;;
      LoadState) load=$value ;;
      ActiveState) active=$value ;;
      Job) job=$value ;;
      FragmentPath) fragment=$value ;;
      DropInPaths) drop_ins=$value ;;
      EnvironmentFile*) variables="$variables ${value%% *}" ;;
      ExecStart) program=${value#*path=}; program=${program%% *} ;;
    esac
  done <<END
$(systemctl show --property=Id,LoadState,ActiveState,Job,FragmentPath,DropInPaths,EnvironmentFiles,ExecStart "$1")
END
  case $active$job in active*|activating*|*[0-9]*) state=started ;; *) state=idle ;; esac
  [ "$load" = loaded ] && [ "$id" = "$1" ]
}

# mac_of FOLDER: sets $mac to the permanent address of the NIC with this folder in /sys. Fails for other links.
mac_of() {
  file=$1/bonding_slave/perm_hwaddr
  [ -e "$file" ] || file=$1/address
  [ -e "$1/device" ] && read -r mac <"$file"
}
