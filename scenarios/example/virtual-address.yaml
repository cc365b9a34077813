# virtual-address.yaml, with keepalived.conf beside it
name: virtual-address
description: the API comes back at its virtual address when the server that holds it loses power
profile: bonding-vlans
image: debian-keepalived
join_through: 192.168.200.100
files:
  - {path: /etc/keepalived/keepalived.conf, from: keepalived.conf}
  # If keepalived 2.2.7 starts before its interface exists, it can stay a backup for ever, even with `dynamic_interfaces`.
  - path: /etc/systemd/system/keepalived.service.d/vlan.conf
    content: |
      [Unit]
      Requires=sys-subsystem-net-devices-bond0.200.device
      After=sys-subsystem-net-devices-bond0.200.device
nodes:
  - {name: server-1, role: server}
  - {name: server-2, role: server}
  - {name: server-3, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - {name: "save the files of k3s's first start, which it does not sync", run: sync, on: all}
  - name: find the server that holds the address
    host: |
      for node in $HARNESS_SERVERS; do
        if ssh -F "$HARNESS_SSH_CONFIG" $node 'ip -o address | grep -qF 192.168.200.100/'; then echo $node; fi
      done
    save_as: HOLDER
  - name: the API at the virtual address
    probe: |
      cd /var/lib/rancher/k3s/agent
      curl -fsS -m 10 -o /dev/null --cacert server-ca.crt --cert client-kubelet.crt --key client-kubelet.key \
        https://192.168.200.100:6443/api/v1/nodes/agent-1
    on: agent-1
    outage_max: 2m
    during: [{node: off, on: $HOLDER}]
  - {node: on, on: $HOLDER}
  - wait: cluster
