#!/bin/sh
# The CNI plugin `flannel`, which k3s's network configuration names and Debian does not package. It connects a pod to the
# subnet that flannel has leased for this node, and leaves the work to the plugins `bridge` and `host-local`.
# See https://www.cni.dev/docs/spec/.
set -eu
lease=/run/flannel/subnet.env
# DEL must release a pod's address after a reboot too, when there is no lease. So ADD keeps its configuration on disk.
kept=/var/lib/cni/flannel/${CNI_CONTAINERID:-}-${CNI_IFNAME:-}
request=$(cat)

# fail CODE MESSAGE
fail() {
    printf '{"cniVersion": "1.0.0", "code": %d, "msg": "%s"}\n' "$1" "$2"
    exit 1
}

# The request's `delegate` and `ipam` override the defaults.
configuration() {
    printf '%s' "$request" | jq --compact-output --rawfile lease "$lease" '
        ([$lease | capture("FLANNEL_(?<key>\\w+)=(?<value>.*)"; "g")] | from_entries) as $lease
        # The lease names a subnet by its first host, 10.42.1.1/24, and host-local by the address before that.
        | [("", "IPV6_") as $family
            | $lease[$family + "SUBNET"] // empty
            | capture("(?<start>.*)(?<digit>[0-9])/(?<prefix>.*)")
            | {subnet: "\(.start)\(.digit | tonumber - 1)/\(.prefix)", gw: (.start + .digit),
               dst: ($lease[$family + "NETWORK"] | split(","))}] as $families
        | {type: "bridge", isGateway: true, mtu: ($lease.MTU | tonumber), ipMasq: ($lease.IPMASQ != "true")}
        + .delegate
        + {cniVersion, name, runtimeConfig}
        + {ipam: ({type: "host-local"} + .ipam + {
            ranges: [$families[] | [{subnet}]],
            routes: (.ipam.routes + [$families[] | {dst: .dst[], gw}])})}'
}

# Runs the plugin that the kept configuration names.
delegate() {
    plugin=$(jq --raw-output .type "$kept") || fail 6 "failed to read $kept"
    plugin=$(PATH=$CNI_PATH command -v "$plugin") || fail 7 "failed to find plugin $plugin in $CNI_PATH"
    printf '%s' "$request" | jq --slurpfile kept "$kept" '$kept[0] + ({prevResult} | del(.[] | nulls))' | "$plugin"
}

case ${CNI_COMMAND:-} in
    ADD)
        [ -s "$lease" ] || fail 11 "failed to read $lease: flannel has not written it yet"
        text=$(configuration) || fail 7 "invalid network configuration, or invalid $lease"
        # A power cut must not leave half a file, with which every DEL would fail.
        { mkdir -p "${kept%/*}" && printf '%s\n' "$text" > "$kept.new" && sync "$kept.new" && mv "$kept.new" "$kept"; } ||
            fail 5 "failed to write $kept"
        delegate
        ;;
    CHECK)
        [ -e "$kept" ] || fail 3 "unknown container"
        delegate
        ;;
    DEL)
        [ -e "$kept" ] || exit 0
        delegate
        rm -f "$kept"
        ;;
    VERSION) echo '{"cniVersion": "1.0.0", "supportedVersions": ["0.3.0", "0.3.1", "0.4.0", "1.0.0"]}' ;;
    *) fail 4 "expected ADD, CHECK, DEL or VERSION in CNI_COMMAND" ;;
esac
