id: NO-VXLAN
kind: look-alike
name: the kernel lacks vxlan (or wireguard)
summary: flannel (or another CNI plugin) could not create its interface, because the kernel has no module for it.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: overlay-not-supported
    meaning: fatal_unless_recovered
    says: the kernel cannot create the overlay's interface
    anchors: ["eration not supported", "Module vxlan not found", "Module wireguard not found", "Module geneve not found"]
    pattern: '([Ff]lannel|[Vv][Xx][Ll][Aa][Nn]|[Gg]eneve|[Ww]ire[Gg]uard|[Rr]egistering network|setup network)\b.*[Oo]peration not supported|Module (vxlan|wireguard|geneve) not found'
    unless: 'grep|echo |ethtool|offload|[Uu]nmount'
    examples:
      - 'time="2023-07-20T05:29:41Z" level=fatal msg="flannel exited: operation not supported"'
      - 'E0816 09:27:54.402647       1 main.go:330] Error registering network: operation not supported'
      - 'modprobe: FATAL: Module vxlan not found in directory /lib/modules/5.13.0-1008-raspi'
    not_examples:
      - 'ethtool: flannel.1: Operation not supported'
rules:
  - name: no interface for the overlay
    all: [[overlay-not-supported]]
    unless_recovered_by: [node-ready, vm-test-passed]
    confidence: high
    because: the kernel refused to create the overlay's interface because the module is missing
explains: [NOT-READY-YET, OVERLAY-DEAD, API-SERVICE-503, FM-1]
looks_like: [FM-4]
remedy:
  - "run `modprobe vxlan` (or wireguard); if the module is missing, install it (Ubuntu on Raspberry Pi: linux-modules-extra-raspi) or a kernel with CONFIG_VXLAN, and reboot"
  - if the nodes share a layer-2 network, use `--flannel-backend=host-gw`, which does not need the module
remedy_if:
  - sign: overlay-not-supported
    pattern: '[Ww]ire[Gg]uard'
    name: "the kernel lacks wireguard"
    remedy:
      - "run `modprobe wireguard`; if the module is missing, install it or a kernel with CONFIG_WIREGUARD (5.6 or later), or use another backend (`--flannel-backend=vxlan`)"
  - sign: overlay-not-supported
    pattern: '[Gg]eneve'
    name: "the kernel lacks geneve"
    remedy:
      - "run `modprobe geneve`; if the module is missing, install it or a kernel with CONFIG_GENEVE, or configure the CNI plugin for VXLAN"
prevention:
  - the guest image's kernel has vxlan as a module
references:
  - https://github.com/k3s-io/k3s/issues/8015
