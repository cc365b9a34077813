#!/bin/bash
# Calls the plugin `flannel` as a container runtime does, with k3s's network configuration and Debian's other plugins.
# `recipe_tests.rs` runs this in new network and mount namespaces, with CNI_PATH set.
set -euo pipefail
PATH=$CNI_PATH:$PATH:/usr/sbin:/sbin
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mkdir /run/flannel
plugins=(
    '{"type": "flannel", "delegate": {"hairpinMode": true, "forceAddress": true, "isDefaultGateway": true}}'
    '{"type": "portmap", "capabilities": {"portMappings": true}}'
    '{"type": "bandwidth", "capabilities": {"bandwidth": true}}'
)

# call COMMAND POD PLUGIN [PREVIOUS-RESULT]
call() {
    jq --arg version "$version" --argjson result "${4:-null}" \
        '. + {name: "cbr0", cniVersion: $version, prevResult: $result} | del(.[] | nulls)' <<< "$3" |
        CNI_COMMAND=$1 CNI_CONTAINERID=$2 CNI_NETNS=/run/netns/$2 CNI_IFNAME=eth0 "$(jq --raw-output .type <<< "$3")"
}

# add POD: sets `result`.
add() {
    ip netns add "$1"
    result=null
    for plugin in "${plugins[@]}"; do result=$(call ADD "$1" "$plugin" "$result"); done
}

# has TEXT COMMAND…
has() { [[ $("${@:2}") == *"$1"* ]]; }

# fails_with TEXT COMMAND…
fails_with() {
    local output
    if output=$("${@:2}"); then return 1; fi
    has "$1" jq --raw-output '"\(.code): \(.msg)"' <<< "$output"
}

set -x
flannel=${plugins[0]} version=1.0.0
has '"1.0.0"' jq .supportedVersions <<< "$(call VERSION none "$flannel")"
fails_with '4: expected ADD' call OTHER none "$flannel"
fails_with '11: failed to read /run/flannel/subnet.env' call ADD early "$flannel"
call DEL early "$flannel"
echo nonsense > /run/flannel/subnet.env
fails_with '7: invalid' call ADD early "$flannel"

# Older releases of k3s ask for this version.
version=0.3.1
printf 'FLANNEL_%s\n' NETWORK=10.42.0.0/16 SUBNET=10.42.1.129/25 MTU=1450 IPMASQ=true > /run/flannel/subnet.env
add one
has 10.42.1.130/25 ip -n one address show eth0
has 'mtu 1450' ip -n one link show eth0
has 'default via 10.42.1.129' ip -n one route
has '10.42.0.0/16 via 10.42.1.129' ip -n one route
has 10.42.1.129/25 ip address show cni0
has 'hairpin on' ip -details link show master cni0

version=1.0.0
printf 'FLANNEL_IPV6_%s\n' NETWORK=fd00:42::/56 SUBNET=fd00:42:0:1::1/64 >> /run/flannel/subnet.env
add two
has fd00:42:0:1::2/64 ip -n two address show eth0
has 'fd00:42::/56 via fd00:42:0:1::1' ip -n two -6 route
# Only the other pod can refuse the connection.
has 'Connection refused' ip netns exec two bash -c 'exec 2>&1; LC_ALL=C; : < /dev/tcp/10.42.1.130/80'
call CHECK two "$flannel" "$result"
ip -n two address flush eth0
fails_with 10.42.1.131 call CHECK two "$flannel" "$result"
call DEL two "$flannel" "$result"
[[ $(ip -n two link) != *eth0* ]]
call DEL two "$flannel"
fails_with '3: unknown container' call CHECK two "$flannel" "$result"

# After a reboot, the lease and the pod's namespace are gone.
rm /run/flannel/subnet.env
ip netns delete one
[ -e /var/lib/cni/networks/cbr0/10.42.1.130 ]
call DEL one "$flannel"
[ -z "$(find /var/lib/cni -name '10.*' -o -name 'fd00*' -o -name '*-eth0*')" ]
