id: VM-NO-ANSWER
kind: look-alike
name: a VM never responded
summary: >-
  A VM was started but did not become reachable in time: it did not boot, got no address, did not respond over SSH, or did not
  finish cloud-init. The VM's console log shows the reason.
class: timing
attribution: environment
worst_effect: machine-fails
signs:
  - name: vm-wait-timed-out
    meaning: fatal_unless_recovered
    says: the tool that started the VM timed out waiting for it
    anchors: ["waiting for the machine to boot", "invalid state while waiting", "wait_for timeout", "waiting for initialization to complete", "timed out waiting for response", "waiting for instance launch", "Timeout connecting to", "did not receive an event with the", "Cluster failed starting machines", "failed to bring up machines", "failed to start: ssh", "imed out waiting for SSH", "imeout waiting for SSH", "retries waiting for SSH", "retrieve IP address of domain", "return IP after", "Login timeout expired", "timeout - last error", "uest agent is not responding", "waiting for cloud-init", "ssh: rejected: connect failed", "waiting for the VM", "waiting for VM", "ogin timed out waiting for"]
    pattern: 'Timed out while waiting for the machine to boot|entered an invalid state while waiting for it|The specified wait_for timeout \([0-9]+ seconds\) was exceeded|timed out waiting for (initialization to complete|response)|Timed out waiting for instance launch|ssh connection failed: .Timeout connecting to|did not receive an event with the .{1,3}running|Cluster failed starting machines|failed to bring up machines|failed to start: ssh .*(timeout|timed out|limit exceeded|refused|no route|handshake failed)|[Tt]imed? ?out waiting for (SSH|cloud-init)\b|retries waiting for SSH|retrieve IP address of domain|didn.t return IP after|Login timeout expired|timeout - last error: (dial tcp|SSH|ssh)|[Gg]uest agent is not responding|[Tt]imed out (while )?waiting for (the )?VM\b.{0,60}(boot|start|SSH|ssh|network|IP|come up|ready|connect|answer|respond)|waiting for cloud-init.*(timed out|timeout)'
    unless: 'retryable|[Rr]etrying in|grep|echo '
    examples:
      - 'Timed out while waiting for the machine to boot. This means that'
      - 'timed out waiting for initialization to complete'
      - 'k3s-1: timed out waiting for response'
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="did not receive an event with the \"running\" status"'
      - '        harness.go:1130: Cluster failed starting machines: machine "6798" failed to start: ssh journalctl failed: ssh: handshake failed: EOF'
      - 'Build ''qemu.k3s'' errored after 10 minutes 2 seconds: Timeout waiting for SSH.'
      - "Error: couldn't retrieve IP address of domain.Please check following:"
      - 'timeout - last error: dial tcp 192.168.122.14:22: connect: no route to host'
    not_examples:
      - ' INFO retryable: Retryable exception raised: #<Fog::Errors::TimeoutError: The specified wait_for timeout (2 seconds) was exceeded>'
  - name: vm-unreachable-for-ansible
    meaning: fatal_unless_recovered
    says: Ansible could not reach a machine
    anchors: ["onnect to the host via ssh", "hen waiting for "]
    pattern: 'Failed to connect to the host via ssh: .*(timed out|[Nn]o route to host|[Cc]onnection refused|closed by)|Timeout when waiting for \S+:22\b'
    examples:
      - 'fatal: [k3s-2]: UNREACHABLE! => {"changed": false, "msg": "Failed to connect to the host via ssh: ssh: connect to host 10.91.4.12 port 22: Connection timed out", "unreachable": true}'
      - 'fatal: [k3s-2]: FAILED! => {"changed": false, "elapsed": 301, "msg": "Timeout when waiting for 10.91.4.12:22"}'
  - name: ssh-no-answer
    meaning: symptom
    says: SSH to a machine failed repeatedly
    anchors: ["ssh: connect to host"]
    pattern: 'ssh: connect to host \S+ port [0-9]+: ([Cc]onnection timed out|[Nn]o route to host|[Cc]onnection refused|Operation timed out)'
    counts: {at_least: 3, within_s: 3600}
    examples: ['ssh: connect to host 192.168.122.14 port 22: No route to host']
  - name: ci-job-failed
    meaning: neutral
    says: the CI system reports that the job failed
    anchors: ["ERROR: Job failed", "inished: FAILURE", "cript returned exit code", "rocess completed with exit code"]
    pattern: 'ERROR: Job failed|Finished: FAILURE|script returned exit code [1-9]|Process completed with exit code [1-9]'
    examples: ['ERROR: Job failed: exit code 1', 'Finished: FAILURE']
  - name: boot-stopped
    meaning: fatal_unless_recovered
    says: the boot stopped before the system was up
    anchors: ["n emergency mode", "o emergency mode", "dracut-initqueue", "Gave up waiting for root", "Dropping to a shell", "No bootable device", "not a bootable disk", "imed out waiting for device"]
    pattern: 'You are in emergency mode|Welcome to emergency mode|dracut-initqueue\S* .*(timeout - starting timeout scripts|Could not boot)|Gave up waiting for root (file system )?device|does not exist\. +Dropping to a shell|No bootable device|not a bootable disk|[Tt]imed out waiting for device'
    examples:
      - 'You are in emergency mode. After logging in, type "journalctl -xb" to view'
      - 'dracut-initqueue[412]: Warning: dracut-initqueue timeout - starting timeout scripts'
      - 'Gave up waiting for root file system device.  Common problems:'
      - 'Timed out waiting for device dev-disk-by\x2dlabel-data.device - /dev/disk/by-label/data.'
  - name: cloud-init-failed
    meaning: fatal_unless_recovered
    says: cloud-init did not complete
    anchors: ["No instance datasource found", "no datasource found", "iving up on md after", "cloud-final.service", "cloud-init.service", "cloud-config.service", "status: error"]
    pattern: 'No instance datasource found|no datasource found|[Gg]iving up on md after|cloud-(final|init|config)\.service: (Failed with result|[Ss]tart operation timed out|Main process exited, code=(exited|killed), status=[1-9])|^status: error$'
    examples:
      - 'cloud-init[611]: Can not apply stage final, no datasource found! Likely bad things to come!'
      - "cloud-final.service: Failed with result 'exit-code'."
      - 'status: error'
  - name: vm-answered
    meaning: recovery
    says: the VM eventually became reachable
    anchors: ["Machine booted and ready", "Launched: ", "READY. Run ", "SSH command responded", "Connected to SSH", "boot-finished"]
    pattern: 'Machine booted and ready|^Launched: \S|READY\. Run .limactl|Connected to SSH!'
    examples: ['==> server1: Machine booted and ready!', 'Launched: k3s-1']
rules:
  - name: wait timed out
    shows: symptom
    possibilities: [VM-NO-ANSWER, BOOT-STALLED, NO-LEASE]
    all: [[vm-wait-timed-out]]
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the tool gave up waiting for the VM, and there is no sign that it ever responded
  - name: boot stopped
    all: [[boot-stopped]]
    unless_recovered_by: [guest-booted, vm-answered, k3s-says-up, node-ready, vm-test-passed]
    confidence: medium
    because: the guest's console shows where the boot stopped
  - name: cloud-init failed
    all: [[cloud-init-failed]]
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: medium
    because: cloud-init, which sets the VM up, did not complete
  - name: SSH never connected
    shows: symptom
    possibilities: [VM-NO-ANSWER, BOOT-STALLED, NO-LEASE]
    all: [[ssh-no-answer], [ci-job-failed]]
    ordered: true
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: low
    because: several SSH connections to a machine failed before the job did, and the evidence shows no other cause
  - name: not reached by ansible
    shows: symptom
    possibilities: [VM-NO-ANSWER, FIREWALL, NO-LEASE]
    all: [[vm-unreachable-for-ansible]]
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, node-registered, vm-test-passed]
    last_resort: true
    confidence: medium
    because: no SSH connection to the machine was established, and the evidence shows no earlier failure
explains: [NOT-READY-YET]
looks_like: [FM-4, FM-5]
check: "the VM's console shows a login prompt or a boot that is still going on; then check its address, its SSH server and the time allowed"
remedy:
  - "read the VM's console (`virsh console NAME`, `multipass exec NAME -- cloud-init status --long`, Lima's serial.log, kola's console.txt) to see whether the kernel, the network or cloud-init got stuck"
  - "check whether it is just slow: booting takes ten times as long without KVM, so raise the tool's timeout (vagrant: config.vm.boot_timeout, multipass: --timeout)"
  - "if it has no address, check the bridge's DHCP server (`virsh net-dhcp-leases default`); for cloud-init, check `cloud-init status --long` and /var/log/cloud-init-output.log; unresponsive package mirrors are the most common cause"
remedy_if:
  - sign: boot-stopped
    name: "a VM's boot stopped"
    remedy:
      - "read the console above this line: check that root= and /etc/fstab name devices that this VM has, and that the initramfs has the driver for its disk"
  - sign: cloud-init-failed
    pattern: 'datasource|on md after'
    remedy:
      - "check that the VM has its seed disk (labelled cidata) or can reach its metadata service"
  - sign: cloud-init-failed
    remedy:
      - "run `cloud-init status --long` in the VM, and read /var/log/cloud-init-output.log; unresponsive package mirrors are the most common cause"
prevention:
  - every wait for a guest ends if its QEMU dies or its console prints a fatal line, and its timeout scales with the measured speed of the machine
  - guests need neither cloud-init nor a package mirror; their seed is a disk
references:
  - https://github.com/canonical/multipass/issues/1039
  - https://github.com/coreos/fedora-coreos-tracker/issues/994
