id: SWAP-ON
kind: look-alike
name: swap is in use
summary: By default, the kubelet refuses to run on a machine with swap enabled.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: swap-refused
    meaning: fatal_unless_recovered
    says: the kubelet refuses to run with swap enabled
    anchors: ["unning with swap on is not supported", "[ERROR Swap]", "swap is enabled; production", "please disable swap"]
    pattern: '[Rr]unning with swap on is not supported|\[ERROR Swap\]|please disable swap'
    unless: 'WARNING Swap|grep|echo '
    examples:
      - 'E1121 09:02:14.117245   8810 run.go:72] "command failed" err="failed to run Kubelet: running with swap on is not supported, please disable swap or set --fail-swap-on flag to false"'
      - '	[ERROR Swap]: running with swap on is not supported. Please disable swap'
    not_examples:
      - '	[WARNING Swap]: running with swap on is not supported. Please disable swap'
rules:
  - name: refused
    all: [[swap-refused]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the kubelet reports this and exits on every start
explains: [NOT-READY-YET]
remedy:
  - "run `swapoff -a`, and remove the entry from /etc/fstab (systemd: mask the .swap unit; zram: remove zram-generator) so that swap stays off after a reboot"
  - "to keep swap, set failSwapOn: false in the kubelet's configuration (kubelet-arg fail-swap-on=false, the default in recent versions)"
prevention:
  - the guest image has no swap
references:
  - https://kubernetes.io/docs/concepts/cluster-administration/swap-memory-management/
