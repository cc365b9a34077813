# shellcheck shell=sh disable=SC2015

# noticed FOLDER STATE: starts no program. An interface that the guest has disabled has no link to notice. A bond learns
# of a change only at its next check, and then replaces its active member. One that does not check never learns of it.
noticed() {
  read -r flags <"$1/flags" || return 1
  [ $((flags & 1)) = 1 ] || return 0
  read -r link <"$1/operstate" && [ "$link" = "$2" ] || return 1
  [ -d "$1/bonding_slave" ] || return 0
  read -r mii <"$1/master/bonding/miimon" && read -r arp <"$1/master/bonding/arp_interval" &&
    [ "$mii$arp" = 00 ] && return 0
  read -r link <"$1/bonding_slave/mii_status" && [ "$link" = "$2" ] || return 1
  read -r active <"$1/master/bonding/active_slave"
  [ "$2" = up ] || [ "$active" != "${1##*/}" ]
} 2>/dev/null

# report FOLDER: prints the carrier, which a disabled interface lacks, and how often it has changed.
report() {
  read -r carrier <"$1/carrier" || carrier=-
  read -r changes <"$1/carrier_changes" && echo "$carrier $changes" || echo missing
} 2>/dev/null
