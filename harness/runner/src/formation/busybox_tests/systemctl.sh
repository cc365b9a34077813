#!/bin/sh
# Stands in for systemctl. The properties of a unit are in /fake/units/UNIT, and all other calls go to /fake/calls.
mkdir -p /fake/units
verb='' is_value='' wanted='' units='' previous='' has_shown=''
for argument; do
    case $previous:$argument in
        -p:* | *:--property=*) wanted="$wanted,${argument#--property=}" ;;
        *:--value) is_value=1 ;;
        *:-*) ;;
        *) if [ -z "$verb" ]; then verb=$argument; else units="$units /fake/units/$argument"; fi ;;
    esac
    previous=$argument
done

show() {
    [ -z "$has_shown" ] || [ -n "$is_value" ] || echo
    has_shown=1
    while IFS='=' read -r key value; do
        case $wanted, in *",$key,"*) ;; *) continue ;; esac
        if [ -n "$is_value" ]; then echo "$value"; else echo "$key=$value"; fi
    done <"$1"
}

case $verb in show | cat | list-units | is-active) ;; *) echo "$*" >>/fake/calls; exit ;; esac
for unit in $units; do
    [ -e "$unit" ] || continue
    case $verb in
        show) show "$unit" ;;
        cat) cat "$(sed -n 's/^FragmentPath=//p' "$unit")" ;;
        list-units) echo "${unit##*/} loaded" ;;
        is-active) exec grep -q ^ActiveState=active "$unit" ;;
    esac
done
[ "$verb" != is-active ]
