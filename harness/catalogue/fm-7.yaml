id: FM-7
kind: failure
name: download cache architecture collision
summary: >-
  A binary for a different CPU architecture was run. A download cache that stores x86_64 and arm64 files under the same name
  returns the wrong one.
class: artifact
attribution: harness
worst_effect: machine-fails
phases: [image, boot, identify, sanitize, primary, join, settle, verify]
signs:
  - name: unit-exec-format
    meaning: fatal
    says: systemd cannot execute the unit's binary because its format is wrong
    anchors: ["Exec format error"]
    pattern: '(Failed to execute( command)?|Failed at step EXEC spawning|Unable to locate executable) ?[''"]?(?P<thing>/[^\s:'']+)?.*: Exec format error'
    # The kubelet quotes what a pod's hook printed.
    unless: 'Failed to execute PostStartHook'
    unless_thing: '\.(sh|py|pl|rb)$'
    examples:
      - 'k3s-server.service: Failed to execute /usr/local/bin/k3s: Exec format error'
      - 'Failed at step EXEC spawning /usr/bin/kube-apiserver: Exec format error'
      - 'k3s.service: Failed at step EXEC spawning /usr/local/bin/k3s: Exec format error'
    not_examples:
      - 'backup.service: Failed to execute /opt/backup.sh: Exec format error'
      - 'E1121 02:44:00.101010     811 kuberuntime_container.go:334] "Failed to execute PostStartHook" err="command ''/app/init'' exited with 1: /app/helper: Exec format error" pod="default/app" containerName="main"'
  - name: exec-format
    meaning: fatal_unless_recovered
    says: a binary's format is wrong for this machine
    anchors: ["xec format error", "Invalid ELF image for this architecture"]
    # The file is the last name before the reason; the name of the calling script does not matter.
    pattern: '(?P<thing>[^\s:"'']+)[''"]?: (cannot execute( binary file)?: )?([Ee]xec format error|Invalid ELF image for this architecture)'
    # A step quotes the output of the user's pod, whose program is no download of the lab. It may be empty after a power cut.
    unless: 'could not insert|^(grep|echo) |[Mm]ount|container \S+ last printed: |/data/[0-9a-f]+/bin/\S+ failed: '
    unless_thing: '\.(sh|py|pl|rb|ko|ko\.[xg]z)$|^(modprobe|insmod|kmod)$'
    examples:
      - '-bash: /usr/local/bin/k3s: cannot execute binary file: Exec format error'
      - 'exec /bin/sh: exec format error'
      - 'fork/exec /usr/local/bin/kubectl: exec format error'
      - '/home/runner/work/_temp/5b0c1d2e.sh: line 1: /opt/k3s: cannot execute binary file: Exec format error'
      - './ci/modules/test.sh: line 3: ./bin/k3s: cannot execute: Exec format error'
      - '/usr/bin/qemu-aarch64-static: /lib/ld-linux-aarch64.so.1: Invalid ELF image for this architecture'
    not_examples:
      - "modprobe: ERROR: could not insert 'br_netfilter': Exec format error"
      - '/entrypoint.sh: exec format error'
      - 'container web last printed: exec /bin/httpd: exec format error'
      - 'insmod: ERROR: could not load module x.ko: Exec format error'
  - name: exec-format-process
    meaning: fatal_unless_recovered
    says: a container's program has the wrong format for this machine
    anchors: ["xec format error"]
    pattern: 'exec user process caused:? \W{0,2}exec format error'
    unless: 'container \S+ last printed: '
    examples:
      - 'standard_init_linux.go:211: exec user process caused "exec format error"'
      - 'standard_init_linux.go:228: exec user process caused: exec format error'
  - name: exec-format-python
    meaning: fatal_unless_recovered
    says: Python tried to run a binary that has the wrong format for this machine
    anchors: ["Exec format error"]
    pattern: 'OSError: \[Errno 8\] Exec format error(: ?[''"](?P<thing>[^''"]+))?'
    unless_thing: '\.(sh|py|pl|rb)$'
    examples:
      - "OSError: [Errno 8] Exec format error: '/opt/lab/k3s'"
      - 'OSError: [Errno 8] Exec format error'
    not_examples: ["OSError: [Errno 8] Exec format error: './run.sh'"]
  - name: script-exec-format
    meaning: symptom
    says: a script could not be executed because it or its interpreter has the wrong format
    anchors: ["xec format error"]
    pattern: '[Ee]xec \S+\.(sh|py|pl|rb)\b.*exec format error'
    examples: ['exec /entrypoint.sh: exec format error']
  - name: elf-machine
    meaning: fatal
    says: a binary is built for a different architecture
    anchors: ["ELF machine", "elf machine", "ELF: machine", "wrong architecture", "wrong ELF", " is built for "]
    pattern: '(ELF|elf):? machine\b.*\b(aarch64|arm64|x86[_-]64|amd64|arm|riscv64)\b.*\b(expected|wanted|instead|not|but)\b|is built for .+, the guests of this host are|wrong (CPU )?architecture|wrong ELF (class|machine)'
    unless: 'dlopen|cannot open shared object'
    examples:
      - '/usr/local/bin/k3s: ELF machine is aarch64, expected x86_64'
      - '/cache/k3s-v1.31 is built for aarch64, the guests of this host are x86_64'
      - '/cache/k3s-v1.31 has the wrong architecture: expected x86_64, found aarch64'
  - name: foreign-loader
    meaning: fatal_unless_recovered
    says: a foreign binary ran under user-mode emulation and found no loader
    anchors: ["Could not open", "failed to open elf at"]
    pattern: '(qemu-(x86_64|aarch64|arm|i386)(-static)?: Could not open|rosetta error: failed to open elf at) .?/lib(32|64)?/ld-'
    examples: ["qemu-x86_64-static: Could not open '/lib64/ld-linux-x86-64.so.2': No such file or directory"]
  - name: platform-differs
    meaning: contributing
    says: an image's platform differs from the host's
    anchors: ["does not match the detected host platform", "does not match the expected platform"]
    pattern: 'platform \(?\S+\)? does not match the (detected host|expected) platform'
    examples: ["WARNING: The requested image's platform (linux/amd64) does not match the detected host platform (linux/arm64/v8) and no specific platform was requested"]
  - name: unit-203
    meaning: symptom
    says: systemd could not execute a unit's binary
    sources: [systemd]
    anchors: ["status=203/EXEC"]
    pattern: '(ain process exited|code=exited).*status=203/EXEC'
    examples: ['k3s.service: Main process exited, code=exited, status=203/EXEC']
  - name: not-a-binary
    meaning: symptom
    says: the file is a web page or text, not a binary
    anchors: ["syntax error near unexpected token", "NoSuchKey", "Not: not found", "!DOCTYPE"]
    pattern: 'syntax error near unexpected token .?(<|newline)|<Error><Code>|Not: not found|<!DOCTYPE'
    examples: ["/usr/local/bin/kubectl: line 1: syntax error near unexpected token `<'"]
rules:
  - name: unit binary for another architecture
    all: [[unit-exec-format]]
    none: &not_a_binary
      - {sign: not-a-binary, when: any, within_s: 60}
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    ends_wait: at-once
    confidence: high
    because: the kernel rejected the unit's binary, and will do so on every restart
  - name: binary for another architecture
    all: [[exec-format, exec-format-process, exec-format-python]]
    none: *not_a_binary
    # A program in a container can fail this way while its node is Ready.
    unless_recovered_by: [k3s-says-up, node-registered, vm-test-passed]
    confidence: medium
    because: the kernel rejected a binary's format, which is typical of a file for a different architecture
  - name: script interpreter for another architecture
    all: [[script-exec-format], [platform-differs]]
    confidence: medium
    because: the image is for a different platform, and the kernel rejected its script's interpreter
  - name: checked
    all: [[elf-machine]]
    measured: true
    ends_wait: at-once
    confidence: high
    because: the architecture in the file's ELF header differs from the guest's
  - name: emulated without a loader
    all: [[foreign-loader]]
    confidence: medium
    because: a binary for another architecture was started under user-mode emulation
explains: [NOT-READY-YET, EXEC-MISSING, FM-4]
remedy:
  - "compare `file /usr/local/bin/k3s` with `uname -m`"
  - remove the cached download and fetch it again; include the architecture and version in the cache key and file name
remedy_if:
  - sign: unit-exec-format
    pattern: '(?P<path>\.?/[\w./+-]+)\W?: (cannot execute[a-z ]*: )?[Ee]xec format'
    remedy: &compare
      - "compare `file {path}` with `uname -m`"
      - "remove the cached download and fetch it again; include the architecture and version in the cache key and file name"
  - sign: exec-format
    pattern: '(^|\s)exec /\S+: exec format'
    remedy: &platform
      - "compare the image's platform (`docker image inspect`) with `uname -m`, and pull or build it for that platform"
      - "on a node, `k3s crictl inspecti IMAGE` shows the image's platform"
  - sign: exec-format
    pattern: '(?P<path>\.?/[\w./+-]+)\W?: (cannot execute[a-z ]*: )?[Ee]xec format'
    remedy: *compare
  - sign: exec-format-process
    remedy: *platform
  - sign: script-exec-format
    remedy: *platform
remedy_in_run:
  - "with a recipe, run `harness image gc --unused-days 0`, then retry (this also removes unnamed frozen labs)"
  - "with your own disk image, set `arch` to its architecture or build it for the node's, and include the architecture in your build's cache keys"
prevention:
  - every cache key and file name includes the architecture and version
  - the ELF architecture of every guest binary is checked before it is added to an image
  - the sha256 of every download is checked
references:
  - https://github.com/k3s-io/k3s/issues/2419
