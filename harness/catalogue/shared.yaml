# Signs that several modes use. Never a verdict by itself.
id: SHARED
kind: shared
name: shared signs
summary: How programs report that they exited, started, were stopped deliberately, or are healthy.
class: state
attribution: product
signs:
  - name: k3s-exit
    meaning: fatal_unless_recovered
    says: the main process of the k3s (RKE2, etcd) unit exited
    effect: k3s-exits
    sources: [systemd]
    anchors: ["ain process exited"]
    pattern: '(k3s|rke2|etcd)[\w@.-]*\.service: [Mm]ain process exited, code=(exited|dumped), status=[0-9]+'
    unless: 'status=(0/|203/|143/|SUCCESS)'
    recovered_by: [k3s-up, node-ready]
    examples:
      - 'k3s-server.service: Main process exited, code=exited, status=1/FAILURE'
      - 'k3s.service: main process exited, code=exited, status=255/n/a'
      - 'rke2-server.service: Main process exited, code=exited, status=255/EXCEPTION'
    not_examples:
      - 'k3s.service: Main process exited, code=exited, status=203/EXEC'
      - 'nginx.service: Main process exited, code=exited, status=1/FAILURE'
  - name: k3s-killed
    meaning: fatal_unless_recovered
    says: the main process of the k3s (RKE2, etcd) unit was killed
    effect: k3s-exits
    sources: [systemd]
    anchors: ["ain process exited"]
    pattern: '(k3s|rke2|etcd)[\w@.-]*\.service: [Mm]ain process exited, code=(killed|dumped), status='
    unless: 'status=(15/|2/INT|INT\b|TERM\b)'
    recovered_by: [k3s-up, node-ready]
    examples:
      - 'k3s.service: Main process exited, code=killed, status=9/KILL'
      - 'k3s.service: Main process exited, code=dumped, status=4/ILL'
    not_examples: ['k3s.service: Main process exited, code=killed, status=15/TERM']
  - name: unit-gave-up
    meaning: fatal_unless_recovered
    says: systemd reports that the k3s (RKE2, etcd) unit failed
    sources: [systemd]
    anchors: ["tart operation timed out", "tart request repeated too quickly", "ailed with result 'timeout'", "ailed with result 'start-limit-hit'", "ailed with result 'protocol'", "ailed with result 'resources'", "ailed with result 'watchdog'"]
    pattern: '(k3s|rke2|etcd)[\w@.-]*\.service:? ([Ss]tart operation timed out|[Ss]tart request repeated too quickly|[Ff]ailed with result .(timeout|start-limit-hit|protocol|resources|watchdog))'
    recovered_by: [k3s-up, node-ready]
    examples:
      - 'k3s.service: start operation timed out. Terminating.'
      - "k3s-agent.service: Failed with result 'timeout'."
  - name: unit-not-executed
    meaning: fatal_unless_recovered
    says: systemd could not execute the k3s (RKE2, etcd) unit's binary
    effect: k3s-exits
    sources: [systemd]
    anchors: ["status=203/EXEC"]
    pattern: '(k3s|rke2|etcd)[\w@.-]*\.service: [Mm]ain process exited, code=exited, status=203/EXEC'
    recovered_by: [k3s-up]
    examples: ['k3s.service: Main process exited, code=exited, status=203/EXEC']
  - name: download-differs
    meaning: fatal_unless_recovered
    says: a download does not match its checksum
    anchors: ["sha256 does not match", ": FAILED"]
    pattern: '\[ERROR\] +Download sha256 does not match|^\S*(k3s|rke2)\S*: FAILED( open or read)?$'
    recovered_by: [k3s-up]
    examples: ['[ERROR]  Download sha256 does not match 11aa, got 22bb', 'k3s: FAILED']
    not_examples: ['smoke: k3s: FAILED', 'test_k3s: FAILED: 2']
  - name: k3s-exit-status
    meaning: fatal_unless_recovered
    says: systemctl shows that k3s (RKE2) exited
    effect: k3s-exits
    anchors: ["(code=exited, status="]
    pattern: 'ExecStart=/\S*/(k3s|rke2)\b.*\(code=exited, status=([1-9][0-9]*)/'
    unless: 'status=203/'
    examples:
      - '    Process: 164376 ExecStart=/usr/local/bin/k3s server (code=exited, status=1/FAILURE)'
    not_examples:
      - '    Process: 164374 ExecStartPre=/sbin/modprobe br_netfilter (code=exited, status=0/SUCCESS)'
  - name: k3s-exit-supervised
    meaning: fatal_unless_recovered
    says: k3s exited under another supervisor
    effect: k3s-exits
    anchors: ["k3s exited with", "rke2 exited with"]
    pattern: '(k3s|rke2) exited with:? (exit status|signal)'
    recovered_by: [k3s-up, node-ready]
    examples:
      - '2021/08/06 13:32:59 [FATAL] k3s exited with: exit status 255'
  - name: k3s-ends-itself
    meaning: fatal_unless_recovered
    says: k3s exited with a fatal error
    effect: k3s-exits
    # From 1.32.10 and 1.34.2 on, k3s logs this if one of its components fails. It then exits with status 0, of which systemd logs nothing.
    anchors: ["hutdown request received: "]
    pattern: 'Shutdown request received: \W*\w'
    # `k3s server --cluster-reset` ends like this when it has done its work.
    unless: 'cluster membership has been reset|grep|echo '
    recovered_by: [k3s-up, node-ready]
    examples:
      - 'time="2026-11-21T02:40:00Z" level=error msg="Shutdown request received: \"flannel exited: failed to find IPv4 address for interface eth1\""'
    not_examples:
      - 'time="2026-11-21T02:40:00Z" level=info msg="Shutdown request received"'
      - 'time="2026-11-21T02:40:00Z" level=error msg="Shutdown request received: \"Managed etcd cluster membership has been reset, restart without --cluster-reset flag now.\""'
  - name: other-fatal
    meaning: fatal_unless_recovered
    says: the program exited with a fatal error
    anchors: ["level=fatal", "FATA[", "level=panic", "hutdown request received: "]
    pattern: '(^|[ \]])level=(fatal|panic)\b|(^|\s)FATA\[[0-9T:.Z-]+\]|Shutdown request received: \W*\w'
    # k3d shows a node's output before it retries.
    unless: 'cluster membership has been reset|encountered fatal log|[Ll]eader ?election lost|etcdserver:|context (canceled|deadline exceeded)|[Tt]imeout|timed out|grep|echo '
    recovered_by: [k3s-up, node-ready]
    examples:
      - 'time="2024-02-02T08:45:29Z" level=fatal msg="failed to find memory cgroup (v2)"'
      - 'FATA[0000] starting kubernetes: preparing server: not found'
      - 'level=error msg="Shutdown request received: \"flannel exited: operation not supported\""'
    not_examples:
      - 'time="2019-07-25T08:04:42Z" level=fatal msg="leaderelection lost for k3s"'
  - name: k3s-waits
    meaning: fatal_unless_recovered
    says: k3s (RKE2) waited for minutes without making progress
    anchors: ["Waiting to retrieve ", "msg=Waiting for ", "Waiting for ", "pod not found, retrying", "Failed to check local etcd status", "Failed to test "]
    pattern: 'level=\w+ msg=\W{0,2}(Waiting (to retrieve|for) |[\w-]+ pod not found, retrying|Failed to (check local etcd status|test (data store|etcd) connection))'
    counts: {at_least: 3, within_s: 900, lasting_s: 300}
    recovered_by: [k3s-up, node-ready]
  - name: own-setting-retried
    meaning: fatal_unless_recovered
    says: k3s (RKE2) keeps retrying with a setting that it cannot use
    effect: k3s-waits
    anchors: ["server is not ready: yaml: ", "snapshotter cannot be enabled", "only https:// URLs are supported"]
    pattern: 'server is not ready: (yaml: |.* snapshotter cannot be enabled)|Failed to validate connection .*only https:// URLs are supported'
    counts: {at_least: 2, within_s: 300}
    recovered_by: [k3s-up, node-ready]
    examples: ['level=info msg="Waiting to retrieve agent configuration; server is not ready: yaml: line 1: did not find expected key"']
  - name: node-network-waits
    meaning: fatal_unless_recovered
    says: a kubelet waited for its pod network for minutes
    anchors: ["cni plugin not initialized", "cni config uninitialized", "no networks found in /etc/cni"]
    pattern: 'cni (plugin not initialized|config uninitialized)|no networks found in /etc/cni'
    counts: {at_least: 2, within_s: 1200, lasting_s: 300}
    recovered_by: [k3s-up, node-ready]
  - name: sandboxes-fail
    meaning: fatal_unless_recovered
    says: pod creation kept failing on a node for several minutes
    anchors: ["CreatePodSandbox for pod failed"]
    pattern: 'CreatePodSandbox for pod failed'
    counts: {at_least: 2, within_s: 1200, lasting_s: 300}
    recovered_by: [pods-run, node-ready]
  - name: go-panic
    meaning: fatal_unless_recovered
    says: a Go program panicked
    anchors: ["panic: "]
    pattern: '^panic: '
    recovered_by: [k3s-up, node-ready]
    examples: ['panic: runtime error: invalid memory address or nil pointer dereference']
    not_examples: ['the test said panic: nothing']
  - name: machine-fault
    meaning: symptom
    says: a machine's disk or memory failed
    anchors: ["I/O error, dev ", "Buffer I/O error on dev", "SIGBUS", "unexpected fault address", "EXT4-fs error", "XFS (", "emounting filesystem read-only", "critical medium error"]
    pattern: '(I/O|critical medium) error, dev (sd|hd|vd|xvd|nvme|mmcblk|dm-)|Buffer I/O error on dev(ice)? \W?(sd|hd|vd|xvd|nvme|mmcblk|dm-)|SIGBUS: bus error|status=7/BUS|unexpected fault address|EXT4-fs error \(device|XFS \(\S+\): .*I/O error|[Rr]emounting filesystem read-only'
    examples:
      - 'blk_update_request: I/O error, dev sda, sector 1320448 op 0x0:(READ) flags 0x80700 phys_seg 4 prio class 0'
      - '[signal SIGBUS: bus error code=0x2 addr=0x7f41c2a3e000 pc=0x1b2f4c1]'
    not_examples: ['blk_update_request: I/O error, dev fd0, sector 0 op 0x0:(READ) flags 0x0']
  - name: server-answers
    meaning: neutral
    says: a server's port 6443 answered
    anchors: ["pong", "BEGIN CERTIFICATE", "HTTP/1.1 401", "HTTP/2 401", "port [tcp", "(6443) open"]
    pattern: '^pong$|^-----BEGIN CERTIFICATE-----|^< ?HTTP/[0-9.]+ 401|[ :](6443|9345) (port \[tcp\S* succeeded|\(\S+\) open)'
    examples: [pong, '-----BEGIN CERTIFICATE-----', 'Connection to 10.1.0.2 6443 port [tcp/*] succeeded!']
  - name: guest-clock-off
    meaning: contributing
    says: a guest's clock differed from the host's, which makes certificates look expired or not yet valid
    sources: [harness]
    anchors: ["the guest's clock is "]
    pattern: "the guest's clock is [0-9.]+ s (behind|ahead of) the host's"
    examples: ["clock: server-2: the guest's clock is 3600.0 s behind the host's (to within 4 ms)"]
  - name: vm-test-failed
    meaning: fatal_unless_recovered
    says: the test failed
    anchors: ["failed with error", "action timed out after", "reached state", "is inactive and there are no pending jobs", "RequestedAssertionFailed"]
    pattern: '[Tt]est "[^"]*" failed with error|action timed out after [0-9.]+ seconds|unit "[^"]+" reached state "failed"|unit "[^"]+" is inactive and there are no pending jobs|RequestedAssertionFailed'
    recovered_by: [vm-test-passed]
    examples:
      - 'Test "Verify cluster" failed with error: "action timed out after 900.12 seconds"'
      - 'Exception: unit "k3s" is inactive and there are no pending jobs'
  - name: error-id
    meaning: symptom
    says: a k3s server logged the cause of an error that its client was only given an ID for
    anchors: [" error ID "]
    pattern: 'level=error msg="[\w-]+ error ID [0-9]+: '
    examples: ['time="2026-12-29T20:20:11Z" level=error msg="etcd-snapshot error ID 88617: failed to get etcd-snapshot-dir: stat /srv/snapshots: no such file or directory"']
    not_examples: ['time="2026-12-29T20:20:11Z" level=fatal msg="Error: see server log for details: Internal error occurred: etcd-snapshot error ID 88617"']
  - name: k3s-restart
    meaning: symptom
    says: systemd restarted k3s (RKE2)
    sources: [systemd]
    anchors: ["cheduled restart job", "scheduling restart"]
    pattern: '(k3s|rke2)[\w@.-]*\.service:? (Scheduled restart job|(Service )?\S+ time over, scheduling restart|Service RestartSec=\S+ expired, scheduling restart)'
    examples:
      - 'k3s.service: Scheduled restart job, restart counter is at 6.'
      - 'k3s.service: Service hold-off time over, scheduling restart.'
      - 'k3s-server.service: Service RestartSec=5s expired, scheduling restart.'
      - 'k3s.service holdoff time over, scheduling restart.'
  - name: startup-error
    meaning: neutral
    at_startup: true
    says: a component logged an error that a healthy start also causes
    anchors: ["Sending HTTP", "proxy error from", "runtime core not ready", "stale GroupVersion", "invalid capacity 0", "pleg has yet to be", "check may not have completed", "rror removing old endpoints", "get summary stats", "ResponseCode: 503", "get resource list for", "subnet.env: no such file", "the object has been modified", "cni plugin not initialized", "Failed to get the info of the filesystem"]
    pattern: 'proxy error from .* code 50[23]|Sending HTTP\S* 50[23] response|runtime core not ready|stale GroupVersion discovery|invalid capacity 0 on image|pleg has yet to be successful|status check may not have completed yet|Error removing old endpoints|failed to get summary stats|OpenAPI.*ResponseCode: 503|get resource list for metrics|subnet\.env: no such file|the object has been modified|cni plugin not initialized|Failed to get the info of the filesystem'
    examples:
      - 'level=error msg="Sending HTTP/1.1 502 response to 127.0.0.1:40112: dial tcp 10.42.0.4:10250: connect: connection refused"'
  - name: deliberate-stop
    meaning: deliberate
    says: k3s (RKE2, etcd) was stopped deliberately
    anchors: ["Stopping Lightweight", "Stopping k3s", "Stopping K3s", "Stopping Rancher", "Stopping rke2", "Stopping etcd", "signal; shutting down", "signal, shutting down", "Signal received: ", "econd shutdown signal received: "]
    pattern: 'Stopping (Lightweight Kubernetes|k3s|K3s|Rancher Kubernetes|rke2|etcd)|received (terminated |interrupt )?signal[;,] shutting down|msg="(Signal|Second shutdown signal) received: '
    # k3s also logs this when it shuts down because of an error.
    unless: 'Stopping etcd server\.\.\.'
    examples:
      - 'Stopping Lightweight Kubernetes...'
      - 'Stopping k3s-server.service - Lightweight Kubernetes...'
      - '{"level":"info","ts":"2026-11-21T02:50:00.000Z","caller":"osutil/interrupt_unix.go:64","msg":"received signal; shutting down","signal":"terminated"}'
      - '2026-11-21 02:50:00.000001 N | pkg/osutil: received terminated signal, shutting down...'
      - 'time="2026-11-21T02:50:00Z" level=debug msg="Signal received: terminated"'
    not_examples:
      - 'time="2026-11-21T02:50:00Z" level=error msg="Shutdown request received: \"kubelet exited: no such flag\""'
      - 'time="2026-11-21T02:50:00Z" level=info msg="Stopping etcd server..."'
      # k3s also logs this before its final error.
      - 'time="2026-11-21T02:50:00Z" level=info msg="Shutdown request received"'
  - name: system-going-down
    meaning: deliberate
    says: the machine was shut down
    anchors: ["Reached target Shutdown", "Reached target Power-Off", "Reached target Reboot", "Reached target System Shutdown", "Reached target System Power Off", "Reached target System Reboot", "Reached target shutdown.target", "systemd-shutdown"]
    pattern: 'Reached target (shutdown\.target|(System )?(Shutdown|Power-Off|Power Off|Reboot))|systemd-shutdown\[[0-9]+\]|Syncing filesystems and block devices'
    examples: ['Reached target System Shutdown.', 'Reached target shutdown.target - System Shutdown.']
  - name: k3s-starts
    meaning: neutral
    says: k3s is starting
    anchors: ["Starting k3s v", "Starting k3s agent v"]
    pattern: 'Starting k3s (agent )?v[0-9]'
    examples: ['level=info msg="Starting k3s v1.36.3+k3s1 (469d009f)"']
  - name: agent-starts
    meaning: neutral
    says: an agent is starting
    anchors: ["Starting k3s agent v"]
    pattern: 'Starting k3s agent v1\.(3[1-9]|[4-9][0-9])\.'
    examples: ['level=info msg="Starting k3s agent v1.36.3+k3s1 (469d009f)"']
    # Older versions had no release after September 2025, and do not wait for a heartbeat.
    not_examples: ['level=info msg="Starting k3s agent v1.30.2+k3s1 (aa4794b3)"']
  - name: runs-as-agent
    meaning: neutral
    says: the program that exited is an agent
    anchors: ["agent.service: Main process exited", "k3s agent - Run", "k3s agent [OPTIONS]"]
    pattern: '(k3s|rke2)-agent\.service: Main process exited|k3s agent (- Run node agent|\[OPTIONS\])'
    examples: ['k3s-agent.service: Main process exited, code=exited, status=1/FAILURE', '   k3s agent [OPTIONS]']
  - name: containerd-exits
    meaning: neutral
    says: containerd exited
    anchors: ["containerd exited: ", "Failed to run CRI service", "containerd.service: Main process exited"]
    pattern: 'containerd exited: |Failed to run CRI service|containerd\.service: Main process exited'
    recovered_by: [configuration-received, k3s-up, node-ready]
    examples: ['level=fatal msg="containerd exited: exit status 1"']
  - name: prewarm-connected
    meaning: neutral
    says: the harness connected from the node to its server
    sources: [harness]
    anchors: ["prewarm: connected to "]
    pattern: 'prewarm: connected to '
    examples: ['prewarm: connected to 192.168.200.1:6443: first tcp 4 ms, tls 39 ms; then tcp 1 ms, tls 30 ms']
  - name: configuration-received
    meaning: neutral
    says: k3s got further than it can without an answer from its server
    anchors: ["containerd is now running", "Waiting to retrieve kube-proxy configuration"]
    pattern: 'containerd is now running|Waiting to retrieve kube-proxy configuration'
    examples: ['time="2026-11-21T02:44:00Z" level=info msg="containerd is now running"']
  - name: flannel-runs
    meaning: neutral
    says: flannel has started
    anchors: ["Running flannel backend"]
    pattern: 'Running flannel backend'
    examples: ['level=info msg="Running flannel backend"']
  - name: journal-starts
    meaning: neutral
    says: the journal started, as it does in each boot
    anchors: ["Journal started"]
    pattern: 'Journal started$'
    examples: ['Journal started']
  - name: k3s-up
    meaning: recovery
    start: true
    says: k3s (RKE2) is up
    anchors: ["is up and running", "agent is up", "Started Lightweight", "Started k3s", "Started K3s", "Started rke2", "Started Rancher Kubernetes"]
    pattern: '(k3s|rke2|K3s|RKE2)( agent| server)? is up and running|Started (k3s|K3s|rke2|Lightweight Kubernetes|Rancher Kubernetes)'
    unless: 'Started k3s-\S*(reboot|cleanup|prune|upgrade)'
    examples:
      - 'time="2026-11-21T02:37:52Z" level=info msg="k3s is up and running"'
      - 'Started k3s.service - k3s.'
      - 'level=info msg="k3s agent is up and running"'
  - name: node-ready
    meaning: recovery
    ending: {of: cluster, scope: command, word: passed}
    says: a node became Ready
    anchors: ["NodeReady", "condition met"]
    pattern: 'NodeReady\b|node/\S+ condition met'
    unless: 'NodeNotReady'
    examples: ['node/server-1 condition met', 'Event(v1.ObjectReference{Kind:"Node", Name:"server-1"}): type: ''Normal'' reason: ''NodeReady'' Node server-1 status is now: NodeReady']
  - name: node-registered
    meaning: recovery
    says: a node registered with the API server
    anchors: ["uccessfully registered node"]
    pattern: 'Successfully registered node'
    examples: ['I1121 02:44:00.872970     532 kubelet_node_status.go:73] "Successfully registered node" node="agent-1"']
  - name: leader-elected
    meaning: recovery
    says: etcd elected a leader
    anchors: ["elected leader", "became leader at term"]
    pattern: 'raft\.node: [0-9a-f]+ elected leader [0-9a-f]+ at term|[0-9a-f]+ became leader at term'
    examples:
      - '2026-11-21 02:10:47.100000 I | raft: raft.node: 8e9e05c52164694d elected leader 8e9e05c52164694d at term 2'
      - '{"level":"info","ts":"2026-11-21T02:32:40.175Z","caller":"raft/raft.go:765","msg":"f1ddf87f74402320 became leader at term 2"}'
  - name: vm-test-passed
    meaning: recovery
    says: the test passed
    anchors: ["test script finished in", "finished: run the VM test script"]
    pattern: 'test script finished in|finished: run the VM test script'
    examples: ['test script finished in 210.84s']
# Advice for failures that no mode explains.
remedy_if:
  - sign: secure-boot-refused
    remedy:
      - sign the boot loader and the kernel with a key that the firmware trusts, or boot without Secure Boot
  - sign: fell-back-to-emulation
    remedy:
      - "if this is a timeout, make KVM available: check `ls -l /dev/kvm` and `kvm-ok` where the VMs start, and enable nested virtualisation or pass the device to the container; otherwise allow about ten times as long for each wait"
  - sign: handshake-stalled
    remedy:
      - "the connection opens and then stalls: unless the server is overloaded, compare the MTUs at both ends (`ip link`), and try `ping -M do -s 1472 OTHER`"
  - sign: other-fatal
    pattern: '(?P<path>/[\w./-]+): [Rr]ead-only file system'
    remedy:
      - "{path} is on a read-only file system: if the image is meant to be read-only there, mount a writable folder or configure another path; otherwise look in `dmesg` for the error that made it read-only"
  - sign: k3s-ends-itself
    pattern: 'containerd exited: '
    remedy:
      - "containerd logs its own error in /var/lib/rancher/k3s/agent/containerd/containerd.log; if you have a template for its configuration, check the config.toml that k3s has generated from it"
  - sign: own-setting-retried
    pattern: 'server is not ready: yaml: '
    remedy:
      - "correct this node's /etc/rancher/k3s/registries.yaml; the server is not at fault"
