#!/bin/bash
# Runs recipes/power-safe/prepare-k3s on damaged files. `recipe/tests.rs` runs this in a new mount namespace.
set -euo pipefail
prepare=$(dirname "$0")/../recipes/power-safe/prepare-k3s
mount -t tmpfs none /var/lib
mount -t tmpfs none /etc
data=/var/lib/rancher/k3s

# create FILE…: each is empty.
create() {
    mkdir -p "${@%/*}"
    touch "$@"
}

# unpack DIGIT: prints the folder of a new version.
unpack() {
    local folder
    folder=$data/data/$(printf "%064d" "$1")
    mkdir -p "$folder/bin"
    echo "a whole program" > "$folder/bin/k3s"
    (cd "$folder/bin" && sha256sum k3s > .sha256sums)
    echo "$folder"
}

# On a new machine, it creates only the password.
[ -z "$("$prepare" 2>&1)" ]
password=$(cat /etc/rancher/node/password)
[[ $password =~ ^[0-9a-f]{32}$ ]]
[ "$(stat -c %a /etc/rancher/node/password)" = 600 ]

damaged=("$data"/server/{token,cred/passwd,tls/client-ca.crt,tls/etcd/peer-ca.key} "$data/agent/serving-kubelet.key" /var/lib/cni/results/pod)
on_purpose=("$data"/server/{tls/dynamic-cert-regenerate,manifests/traefik.yaml.skip,db/reset-flag} "$data/agent/images/.cache.json"
    "$data/storage/volume/file" /var/lib/cni/networks/cbr0/lock)
create "${damaged[@]}" "${on_purpose[@]}"
echo key > "$data/server/tls/client-ca.key"

whole=$(unpack 1)
truncated=$(unpack 2)
truncate -s 3 "$truncated/bin/k3s"
without_digests=$(unpack 3)
: > "$without_digests/bin/.sha256sums"
ln -s "$truncated" "$data/data/current"
mkdir "$data/data/cni"

"$prepare"

for path in "${damaged[@]}" "$truncated" "$without_digests"; do
    [ ! -e "$path" ] || { echo "expected $path to be removed" && exit 1; }
done
for path in "${on_purpose[@]}" "$data/server/tls/client-ca.key" "$whole/bin/k3s" "$whole/verified" "$data/data/cni"; do
    [ -e "$path" ] || { echo "expected $path to exist" && exit 1; }
done
[ "$(cat /etc/rancher/node/password)" = "$password" ]
