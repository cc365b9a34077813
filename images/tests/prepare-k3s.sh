#!/bin/bash
# Tests recipes/power-safe/prepare-k3s. `recipe/tests.rs` runs this in a new mount namespace.
#
#   prepare-k3s.sh gnu|busybox     runs each `test_` function on empty folders, with that shell and those programs
#
# BUSYBOX names another BusyBox than the host's.
set -euo pipefail
script=$(realpath "$(dirname "$0")/../recipes/power-safe/prepare-k3s")
data=/var/lib/rancher/k3s
server=$data/server
member=$server/db/etcd/member
templates=$data/agent/etc/containerd
node=/etc/rancher/node
config=/etc/rancher/k3s/config.yaml
tools=/var/lib/tools

# ── Helpers

die() {
    echo "$*" >&2
    exit 1
}

# put FILE [CONTENT]
put() {
    mkdir -p "${1%/*}"
    printf '%b' "${2:-}" > "$1"
}

# fake PROGRAM CODE
fake() {
    rm -f "$tools/$1"
    put "$tools/$1" "#!/bin/sh\n$2\n"
    chmod +x "$tools/$1"
}

new_machine() {
    mount -t tmpfs none /var/lib
    mkdir $tools
    if [ "$flavour" = busybox ]; then
        cp "${BUSYBOX:-$(command -v busybox)}" $tools/busybox
        $tools/busybox --install -s $tools
    else
        for program in sh awk cat cut grep head ln mkdir mv readlink rm sed sha256sum sort sync tail touch tr wc; do
            ln -s "$(realpath "$(command -v $program)")" $tools/$program
        done
    fi
    # Debian finds its awk through /etc.
    mount -t tmpfs none /etc
}

run() { PATH=$tools $tools/sh "$script" "$@" 2>&1; }
prepare() { output=$(run "$@") || die "expected success, found: $output"; }

# refuses MESSAGE ARGUMENT…
refuses() {
    if output=$(run "${@:2}"); then die "expected an error, found: $output"; fi
    [[ $output == *"error: "*"$1"* ]] || die "expected an error with '$1', found: $output"
}

exists() { for path; do [ -e "$path" ] || die "expected $path to exist"; done; }
gone() { for path; do [ ! -e "$path" ] || die "expected $path to be gone"; done; }
matches() { [[ $(< "$1") =~ $2 ]] || die "expected $1 to match $2, found: $(< "$1")"; }
checksums() { find -L "$@" -type f -exec sha256sum {} + | sort; }

# keeps_everything COMMAND…: no file of k3s is changed, moved or removed.
keeps_everything() {
    local before changed
    before=$(checksums $data)
    "$@"
    changed=$(comm -23 <(echo "$before") <(checksums $data))
    [ -z "$changed" ] || die "expected no change, found: $changed"
}

# etcd ENTRY…: a member with these strings in its log, between binary data.
etcd() {
    put $server/db/etcd/name server-1-0a1b2c3d
    put $member/snap/db '\0\0\0355\0332members\0meta\0'
    put $member/wal/0000000000000000-0000000000000000.wal "\04\0\0\0$(printf '\\0\\0377%s\\022' "$@")\0\0\0"
}
first_member='{"id":1,"peerURLs":["https://10.0.0.1:2380"],"name":"server-1-0a1b2c3d"}'
second_member='{"id":2,"peerURLs":["https://10.0.0.2:2380"],"isLearner":true}'

certificates() {
    for name in {client,server,request-header}-ca etcd/{server-ca,peer-ca,client,server-client} serving-kube-apiserver \
        client-{admin,supervisor,controller,scheduler,kube-apiserver,k3s-cloud-controller}; do
        put "$server/tls/$name.crt" "certificate of $name\n"
        put "$server/tls/$name.key" "key of $name\n"
    done
    for name in admin supervisor controller scheduler api-server cloud-controller; do
        put $server/cred/$name.kubeconfig "users:\n    client-key: /a.key\n"
    done
    put $server/cred/passwd 'secret,server,server,k3s:server\nsecret,node,node,k3s:agent\n'
    put $server/token 'K10abc::server:secret\n'
}

# unpack DIGIT: prints the folder of a new version.
unpack() {
    local folder
    folder=$data/data/$(printf "%064d" "$1")
    put "$folder/bin/k3s" "a whole program"
    put "$folder/bin/cni" "the plugins"
    ln -s cni "$folder/bin/bridge"
    ln -s cni "$folder/bin/flannel"
    (cd "$folder/bin" && sha256sum k3s cni > .sha256sums)
    echo "$folder"
}

# ── A first start

test_a_new_server_gets_its_secrets_once() {
    prepare server
    [ -z "$output" ]
    matches $node/password '^[0-9a-f]{32}$'
    matches $node/id '^[0-9a-f]{8}$'
    matches $server/cred/passwd '[0-9a-f]{32},server,server,k3s:server'
    [ "$(stat -c %a $node/password $server/cred/passwd | sort -u)" = 600 ]
    # k3s refuses a file that is newer than the datastore's.
    [ "$(stat -c %Y $server/cred/passwd)" -lt 1000000 ]
    local before
    before=$(checksums $data $node)
    prepare server
    [ "$(checksums $data $node)" = "$before" ]
}

test_a_configured_token_is_left_to_k3s() {
    prepare server --token=a
    K3S_TOKEN=a prepare server
    put /etc/rancher/k3s/config.yaml.d/site.yaml 'token-file: /a\n'
    prepare server
    gone $server
}

test_etcd_without_an_entry_begins_again() {
    certificates
    etcd
    prepare server
    gone $member
    exists $member.set-aside/wal $server/db/etcd/name
}

test_etcd_without_an_object_begins_again_and_keeps_the_files_of_the_user() {
    certificates
    local own=("$server"/manifests/{app.yaml,traefik.yaml.skip} "$data"/agent/images/{app.tar,.cache.json} "$data/storage/volume/file")
    for file in "${own[@]}"; do put "$file"; done
    local before
    before=$(checksums $server/{tls,cred,token})
    for _ in 1 2; do
        etcd "$first_member" /bootstrap/abc
        prepare server
        gone $member
    done
    exists "${own[@]}"
    [ "$(checksums $server/{tls,cred,token})" = "$before" ]
}

# ── What is never removed

test_a_node_that_was_ready_keeps_everything() {
    certificates
    put $server/tls/dynamic-cert-regenerate
    put $server/db/reset-flag
    # The power has failed before anything but the log was saved.
    etcd "$first_member" /bootstrap/abc /registry/minions/server-1
    keeps_everything prepare server
    # The log has been compacted.
    etcd
    put $member/snap/db '\0\0/registry/minions/server-1\0'
    keeps_everything prepare server
    # The API server has another prefix.
    etcd "$first_member" /own/namespaces/kube-system
    keeps_everything prepare server
}

test_sqlite_is_never_touched() {
    certificates
    put $server/db/state.db
    put $server/db/state.db-wal 'frames'
    keeps_everything prepare server
}

test_a_member_that_others_know_is_kept() {
    certificates
    etcd "$first_member" /bootstrap/abc "$second_member"
    keeps_everything prepare server
    etcd "$first_member" "$second_member"
    keeps_everything refuses "no bootstrap data" server
}

test_a_server_without_an_api_keeps_its_etcd() {
    certificates
    etcd "$first_member" /bootstrap/abc
    keeps_everything prepare server --disable-apiserver --disable-scheduler
    put $config 'disable-apiserver: true\n'
    keeps_everything prepare server
    prepare server --disable-apiserver=false
    gone $member
    etcd "$first_member"
    prepare server
    gone $member
}

test_a_wiped_datastore_is_not_taken_for_a_new_one() {
    certificates
    put $server/manifests/rolebindings.yaml
    etcd
    keeps_everything refuses "has run before" server
}

test_an_unreadable_datastore_is_kept() {
    certificates
    etcd
    mkdir $member/wal/1.wal
    keeps_everything refuses "failed to read" server
}

test_an_agent_keeps_its_identity_and_gets_no_server_folder() {
    put $node/password 'known\n'
    put $node/id 'abcd\n'
    put $data/agent/client-kubelet.key 'key\n'
    keeps_everything prepare agent
    matches $node/password '^known$'
    matches $node/id '^abcd$'
    gone $server
}

test_a_lost_token_is_an_error_and_changes_nothing() {
    certificates
    put $server/db/state.db '\0/bootstrap/abc\0'
    put $server/token
    put $server/cred/passwd
    put $server/tls/client-ca.key
    keeps_everything refuses "found no token" server
}

# ── Damaged files

test_files_without_content_are_removed() {
    certificates
    etcd /registry/minions/server-1
    local damaged=("$server"/{db/etcd/name,cred/ipsec.psk,tls/service.key} "$data/agent/serving-kubelet.key"
        /var/lib/cni/{results/pod,networks/cbr0/10.42.0.2})
    put /var/lib/cni/networks/cbr0/lock
    put $data/agent/client-kubelet.key '\nkey'
    for content in '' '\0\0\0'; do
        for file in "${damaged[@]}" $node/{id,password}; do put "$file" "$content"; done
        prepare server
        gone "${damaged[@]}"
        matches $node/id '^[0-9a-f]{8}$'
        matches $node/password '^[0-9a-f]{32}$'
    done
    exists $member /var/lib/cni/networks/cbr0/lock $data/agent/client-kubelet.key
}

test_an_empty_token_is_restored() {
    certificates
    put $server/token
    prepare server
    matches $server/token '^secret$'
}

test_k3s_is_made_to_write_a_lost_kubeconfig() {
    certificates
    put $server/cred/supervisor.kubeconfig
    put $server/cred/api-server.kubeconfig 'users:\n    client-key: '
    rm $server/cred/scheduler.kubeconfig
    prepare server
    gone $server/tls/client-{supervisor,kube-apiserver,scheduler}.crt
    exists $server/tls/client-{admin,controller,k3s-cloud-controller}.crt
}

test_certificates_go_with_their_key_or_authority() {
    certificates
    put $server/tls/client-admin.key
    prepare server
    gone $server/tls/client-admin.{crt,key}
    exists $server/tls/etcd/server-client.crt

    put $server/tls/etcd/server-ca.crt
    prepare server
    gone $server/tls/etcd/{server-ca,server-client,client}.crt
    exists $server/tls/etcd/{server-ca.key,peer-ca.crt} $server/tls/client-ca.{crt,key}
}

test_links_are_followed_and_kept() {
    mkdir -p /var/lib/disk $node
    certificates
    etcd
    put $server/tls/service.key
    mv $server /var/lib/disk
    ln -s /var/lib/disk/server $server
    ln -s ../../../var/lib/disk/password $node/password
    prepare server
    [[ -L $node/password && -L $server ]]
    matches /var/lib/disk/password '^[0-9a-f]{32}$'
    gone $member $server/tls/service.key

    ln -sf /var/lib/unmounted/password $node/password
    refuses "failed to write $node/password" server
    [ -L $node/password ]
}

test_programs_are_verified_and_their_plugins_linked() {
    local whole truncated without_checksums
    whole=$(unpack 1)
    truncated=$(unpack 2)
    without_checksums=$(unpack 3)
    truncate -s 3 "$truncated/bin/k3s"
    put "$without_checksums/bin/.sha256sums"
    ln -s "$whole" $data/data/current
    put $data/data/cni/flannel own
    ln -s "$truncated/bin/cni" $data/data/cni/cni
    prepare agent
    gone "$truncated" "$without_checksums"
    exists "$whole/verified"
    matches $data/data/cni/cni plugins
    matches $data/data/cni/bridge plugins
    matches $data/data/cni/flannel own
    keeps_everything prepare agent
}

# ── Settings

test_the_template_of_the_user_wins() {
    prepare agent
    matches $templates/config-v3.toml.tmpl 'sync_fs = true'
    put $templates/config.toml.tmpl own
    refuses "sync_fs = true" agent
    gone $templates/config-v3.toml.tmpl
    put $templates/config.toml.tmpl '  sync_fs = true\n'
    keeps_everything prepare agent
    put $templates/config-v3.toml.tmpl own
    keeps_everything refuses "config-v3.toml.tmpl" agent
}

test_a_k3s_that_ignores_the_template_is_an_error() {
    put $templates/config.toml '# File generated by k3s. DO NOT EDIT. Use config.toml.tmpl instead.\n'
    refuses "needs containerd 2" agent
}

test_the_data_dir_is_found() {
    K3S_DATA_DIR=/var/lib/a prepare agent
    put /etc/rancher/k3s/config.yaml 'data-dir: "/var/lib/b" # a comment\n'
    prepare agent
    put /etc/rancher/k3s/config.yaml.d/site.yaml 'data-dir: /var/lib/c\n'
    prepare agent
    prepare agent -d /var/lib/d
    fake systemctl "echo 'ExecStart={ path=/bin/k3s ; argv[]=/bin/k3s agent \$ARGS ; ignore_errors=no ; pid=0 }'"
    ARGS='--debug --data-dir "/var/lib/e"' prepare k3s.service
    fake systemctl "echo 'ExecStart={ path=/bin/k3s ; argv[]=/bin/k3s agent --data-dir=\${DISK}/f ; ignore_errors=no }'"
    DISK=/var/lib prepare k3s.service
    exists /var/lib/{a,b,c,d,e,f}/agent/etc/containerd/config-v3.toml.tmpl
    gone $data
}

test_every_form_of_a_configuration_file_is_read() {
    local text texts=(
        '  token: a\n  data-dir: /var/lib/a\n'
        '{"token":"a\\u0026b","node-label":["data-dir: b"],"data-dir":"/var/lib/a"}'
        '{\n  "data-dir": "/var/lib/a",\n  "tls-san": [\n    "a"\n  ],\n  "token": "a"\n}\n'
        '{server: https://a:6443, token: a, data-dir: /var/lib/a}  # a comment\n'
        '\0357\0273\0277---\r\ndata-dir: /var/lib/a\r\ntoken: >-\r\n  a\r\n'
        "'data-dir' : '/var/lib/a'\ntoken: a\nnode-label:\n- a\nnote: |\n  data-dir: /var/lib/b\n"
    )
    for text in "${texts[@]}"; do
        put $config.d/50-rancher.YAML "$text"
        prepare server
        exists /var/lib/a/agent
        gone /var/lib/a/server /var/lib/b $data
        rm -r /var/lib/a
    done
}

test_a_setting_that_is_in_doubt_is_an_error() {
    local text
    for text in 'data-dir:\n  /var/lib/a\n' 'a: &a /var/lib/a\ndata-dir: *a\n' '{"data-dir": "\\/var/lib/a"}' \
        'data-dir+: /var/lib/a\n' 'docker: !!bool true\n'; do
        put $config "$text"
        refuses "expected a plain value" server
    done
    for text in '<<: {data-dir: /var/lib/a}\n' '{"data-dir": "/var/lib/a"' '\0377\0376d\0:\0 \0/\0a\0'; do
        put $config "$text"
        refuses "failed to read the settings in $config" server
    done
    gone $data $node /var/lib/a
}

test_the_variable_for_the_configuration_wins_over_the_flag() {
    put /etc/a.yaml 'data-dir: /var/lib/a\n'
    put /etc/b.yaml 'data-dir: /var/lib/b\n'
    K3S_CONFIG_FILE=/etc/a.yaml prepare agent --config /etc/b.yaml
    exists /var/lib/a
    gone /var/lib/b
    prepare agent -c /etc/b.yaml
    exists /var/lib/b
}

# unit COMMAND: fakes a unit, whose command systemctl prints without its quotes.
unit() { fake systemctl "echo 'ExecStart={ path=${1%% *} ; argv[]=$1 ; ignore_errors=no }'"; }

test_a_shell_may_start_k3s_but_do_nothing_else() {
    put $config 'data-dir: /var/lib/a\n'
    unit '/bin/sh -c exec k3s server --token a'
    prepare k3s.service
    exists /var/lib/a/agent

    local code
    # shellcheck disable=SC2016 # the unit's shell would expand it
    for code in '. /etc/k3s.env && exec k3s server' 'exec k3s server $(cat /etc/k3s.flags)' 'K3S_DATA_DIR=/b k3s server'; do
        unit "/bin/sh -ec $code"
        refuses "failed to find k3s's settings" k3s.service
    done
    gone $data
}

test_images_are_protected_only_where_sync_fs_has_an_effect() {
    refuses "no effect with the snapshotter stargz" agent --snapshotter stargz
    refuses "another container runtime" agent --docker
    refuses "another container runtime" agent --container-runtime-endpoint unix:///run/crio/crio.sock
    gone $templates
    exists $node/password
    prepare agent --snapshotter=native --docker=false
    exists $templates
}

test_another_unit_is_refused() {
    fake systemctl "echo 'ExecStart={ path=/bin/k3s ; argv[]=/bin/k3s etcd-snapshot save ; ignore_errors=no }'"
    refuses "k3s-backup.service" k3s-backup.service
    gone $data $node
}

# ── The script's own failures. BusyBox's shell may run its built-in programs instead of the fakes.

gnu_test_a_failed_sync_or_a_missing_program_is_an_error() {
    certificates
    fake sync 'exit 1'
    refuses "failed to sync" --sync server
    unpack 1 > /dev/null
    rm $tools/sha256sum
    keeps_everything refuses sha256sum server
}

gnu_test_it_can_be_interrupted_before_each_change() {
    for program in mv rm; do
        fake $program "echo >> /var/lib/calls
            [ \$(wc -l < /var/lib/calls) != \$STOP ] || { kill -9 \$PPID; exit 1; }
            exec $(command -v $program) \"\$@\""
    done
    local stop expected found
    for ((stop = 0; ; stop++)); do
        rm -rf $data /var/lib/calls
        certificates
        rm $server/tls/{client-{supervisor,controller,scheduler,k*},serving-*,etcd/*}.*
        etcd "$first_member"
        for file in token tls/client-ca.key cred/admin.kubeconfig; do put $server/$file; done
        if (STOP=$stop run server) > /dev/null 2>&1 && [ $stop != 0 ]; then break; fi
        STOP=0 prepare server
        found=$(checksums $data)
        [ "$found" = "${expected:=$found}" ] || die "expected the same files after an interruption at change $stop"
    done
    [ $stop -gt 7 ]
}

flavour=$1
if [ $# = 2 ]; then
    trap 'echo "failed in line $LINENO" >&2' ERR
    set -E
    new_machine
    "$2"
else
    failed=
    for name in $(compgen -A function | grep -E "^(${flavour}_)?test_"); do
        unshare --mount bash "$0" "$flavour" "$name" || failed+=" $name"
    done
    [ -z "$failed" ] || die "failed:$failed"
fi
