id: NO-NETFILTER
kind: look-alike
name: the kernel lacks netfilter modules
summary: >-
  This kernel lacks a netfilter module (ip_tables, nf_conntrack, br_netfilter, a match or a set), so no rules can be created
  for services and pods. Often the modules package is missing, or the kernel was updated without a reboot.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: netfilter-missing
    meaning: fatal_unless_recovered
    says: the kernel lacks the requested netfilter table, match or set
    anchors: ["initialize iptables table", "initialize ip6tables table", "unable to initialize table", "Failed to initialize nft", "etch rule set generation id", "nf_conntrack_max: no such file", "missing kernel module?", "Cannot open session to kernel", "bridge-nf-call-iptables does not exist", "load match ", "find match ", "check br_netfilter", "load target ", "nf_tables): RULE_APPEND failed", "nf_tables): CHAIN_ADD failed"]
    pattern: 'can.t initialize ip6?tables table .*(does not exist|No such file|insmod)|unable to initialize table|Failed to initialize nft: Protocol not supported|[Ff]etch rule set generation id|nf_conntrack_max: no such file|(match|target|[Ee]xtension) .*missing kernel module\?|ipset.*Cannot open session to kernel|bridge-nf-call-iptables does not exist|Failed to check br_netfilter|Couldn.t find match \W|Couldn.t load (match|target) .*No such file|nf_tables\): (RULE_APPEND|CHAIN_ADD) failed \((No such file|Operation not supported)'
    unless: 'grep|echo |[Pp]ermission denied|\(ignored\)'
    examples:
      - "iptables v1.8.11 (legacy): can't initialize iptables table `nat': Table does not exist (do you need to insmod?)"
      - 'E1121 02:43:13.118840      12 server.go:134] "Error running ProxyServer" err="open /proc/sys/net/netfilter/nf_conntrack_max: no such file or directory"'
      - 'iptables/1.8.7 Failed to initialize nft: Protocol not supported'
      - 'Warning: Extension comment revision 0 not supported, missing kernel module?'
      - '[ERROR FileContent--proc-sys-net-bridge-bridge-nf-call-iptables]: /proc/sys/net/bridge/bridge-nf-call-iptables does not exist'
    not_examples:
      - "iptables v1.8.7 (legacy): can't initialize iptables table `nat': Permission denied (you must be root)"
  - name: netfilter-module-not-found
    meaning: symptom
    says: modprobe could not find a netfilter module
    anchors: ["not found in directory /lib/modules"]
    pattern: 'Module (ip6?_?tables|ip6?table_\w+|nf_\w+|nft?_\w+|br_netfilter|ip_set\w*|ip_vs\w*|xt_\w+) not found in directory'
    examples: ['modprobe: FATAL: Module ip_tables not found in directory /lib/modules/6.12.0-55.el10.aarch64']
rules:
  - name: table, match or set missing
    all: [[netfilter-missing]]
    unless_recovered_by: [node-ready, vm-test-passed]
    confidence: medium
    because: the program requested a netfilter table, match or set that the kernel does not have
  - name: module not found
    shows: symptom
    all: [[netfilter-module-not-found], [other-fatal, k3s-exit, unit-gave-up, ci-job-failed, vm-test-failed]]
    ordered: true
    within_s: 900
    # This is harmless if the module is built into the kernel.
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: low
    because: modprobe could not find the module, and a failure followed; the same message appears if the module is built in
explains: [NOT-READY-YET, OVERLAY-DEAD, API-SERVICE-503, FM-1]
looks_like: [FM-4]
check: "`modprobe -a nf_conntrack br_netfilter xt_conntrack` fails, or /lib/modules has no folder for `uname -r`"
remedy:
  - "compare `uname -r` with `ls /lib/modules`, and reboot if the kernel was updated; install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL 8 to 10: kernel-modules-extra)"
  - "run `modprobe -a br_netfilter nf_conntrack ip_tables iptable_nat` as root on the node; if the node is a container, run it on the host and mount /lib/modules into the container"
  - if the kernel has only nf_tables (RHEL 10), use a k3s (RKE2) or kube-proxy with the nft variant of iptables, not the legacy one
remedy_if:
  - sign: netfilter-missing
    pattern: 'Module (?P<module>\w+) not found'
    remedy: &not_installed
      - "install the package that has the module {module} for the running kernel (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra), or reboot if `ls /lib/modules` no longer has `uname -r`"
      - "then run `modprobe {module}`; if the node is a container, run it on the host"
  - sign: netfilter-missing
    pattern: '(Extension |(load|find) (match|target) \W{1,2})(?P<name>\w+)'
    remedy:
      - "the iptables extension {name} needs its module, usually xt_{name}: run `modprobe xt_{name}` on the node, or on the host if the node is a container"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
  - sign: netfilter-missing
    pattern: 'initialize (?P<family>ip6?table)s table \W{1,2}(?P<table>\w+)'
    remedy:
      - "load the module for this table on the node, or on the host if the node is a container: `modprobe {family}_{table}`"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
      - "if the kernel has only nf_tables (RHEL 10), use the nft variant of iptables, not the legacy one"
  - sign: netfilter-missing
    pattern: 'bridge-nf-call|br_netfilter'
    remedy:
      - "load br_netfilter on the node, or on the host if the node is a container: `modprobe br_netfilter`, and list it in /etc/modules-load.d"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
  - sign: netfilter-missing
    pattern: 'nf_conntrack_max'
    remedy:
      - "load nf_conntrack on the node, or on the host if the node is a container: `modprobe nf_conntrack`, and list it in /etc/modules-load.d"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
  - sign: netfilter-missing
    pattern: 'ipset'
    remedy:
      - "load ip_set on the node, or on the host if the node is a container: `modprobe ip_set`, and list it in /etc/modules-load.d"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
  - sign: netfilter-missing
    pattern: 'initialize nft|rule set generation id'
    remedy:
      - "load nf_tables on the node, or on the host if the node is a container: `modprobe nf_tables`, and list it in /etc/modules-load.d"
      - "if it is not found, compare `uname -r` with `ls /lib/modules`: reboot if the kernel was updated, or install the modules package (Ubuntu: linux-modules-extra-$(uname -r), RHEL: kernel-modules-extra)"
  - sign: netfilter-module-not-found
    pattern: 'Module (?P<module>\w+) not found'
    remedy: *not_installed
prevention:
  - the guest image's kernel has these modules, and its k3s units load br_netfilter and overlay before k3s starts
references:
  - https://github.com/k3s-io/k3s/issues/8750
