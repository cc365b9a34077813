id: EXEC-MISSING
kind: look-alike
name: the binary is missing or not executable
summary: systemd could not start the unit because its binary is missing, is not executable, or needs an interpreter that is missing.
class: artifact
attribution: harness
worst_effect: k3s-exits
signs:
  - name: exec-missing
    meaning: fatal
    says: a binary is missing or not executable
    anchors: ["Failed to execute", "Failed at step EXEC", "Failed to locate executable", "Unable to locate executable", "executable file not found"]
    pattern: '(k3s|rke2|etcd|kube)\S*.*(Failed to execute|Failed at step EXEC|(Failed|Unable) to locate executable).*(No such file or directory|Permission denied)|(Failed to execute|Failed at step EXEC|(Failed|Unable) to locate executable).*(k3s|rke2|etcd|kube).*(No such file or directory|Permission denied)|exec: .*(k3s|rke2).*executable file not found'
    # The kubelet reports a command that is missing in a pod's image, whatever that command is called, and quotes what a pod's hook printed.
    unless: '\.go:[0-9]+\] .*(OCI runtime (create|exec) failed|Failed to execute PostStartHook)'
    examples:
      - 'k3s.service: Failed to execute /usr/local/bin/k3s: No such file or directory'
      - 'k3s-agent.service: Unable to locate executable ''/usr/local/bin/k3s'': No such file or directory'
      - 'k3s.service: Failed at step EXEC spawning /usr/local/bin/k3s: Permission denied'
      - 'time="2024-06-05T13:09:45+03:00" level=fatal msg="exec: \"k3s-server\": executable file not found in $PATH"'
    not_examples:
      - 'E1121 02:44:00.101010     811 kuberuntime_container.go:334] "Failed to execute PostStartHook" err="command ''/app/init'' exited with 1: /etc/app.conf: No such file or directory" pod="default/app" containerName="main"'
      - 'E1121 02:44:00.101010     811 log.go:32] "StartContainer from runtime service failed" err="rpc error: code = Unknown desc = failed to create containerd task: failed to create shim task: OCI runtime create failed: runc create failed: unable to start container process: exec: \"k3s-backup\": executable file not found in $PATH"'
      - 'E1121 02:44:00.101010     811 log.go:32] "ExecSync cmd from runtime service failed" err="rpc error: code = Unknown desc = failed to exec in container: OCI runtime exec failed: exec failed: unable to start container process: exec: \"check-k3s\": executable file not found in $PATH"'
rules:
  - name: cannot be executed
    all: [[exec-missing]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    ends_wait: at-once
    confidence: high
    because: the line gives the file and the reason, which is not the file's format
explains: [NOT-READY-YET]
looks_like: [FM-7]
remedy:
  - inspect the file in the image (`ls -l`, SELinux context, `ldd`), then the recipe that installed it
remedy_if:
  - sign: exec-missing
    pattern: 'exec: \W*(?P<program>k3s-[a-z-]+)\W+executable file not found'
    name: k3s cannot run a program that it has unpacked
    summary: k3s started, but failed to run {program}, which it unpacks into its data folder.
    remedy:
      - "check that the data folder is not mounted noexec (`findmnt -T /var/lib/rancher/k3s/data`), and that {program} is in its `data/current/bin`"
  - sign: exec-missing
    pattern: '(execute|spawning|executable) ''?(?P<path>/[\w./-]+).*Permission denied'
    remedy:
      - "check the mode and SELinux context of {path} (`ls -lZ`, `restorecon`), and that its file system is not mounted noexec"
  - sign: exec-missing
    pattern: '(execute|spawning|executable) ''?(?P<path>/[\w./-]+)'
    remedy:
      - "check that {path} is installed; if it exists, its interpreter or loader is missing (`file {path}`)"
