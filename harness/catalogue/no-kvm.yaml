id: NO-KVM
kind: look-alike
name: hardware virtualisation (nested KVM) is unavailable
summary: >-
  The VMs need KVM, which is unavailable: this machine is a VM without nested virtualisation, virtualisation is disabled in
  the firmware, /dev/kvm is not passed to the container, or this user lacks permission to open it.
class: configuration
attribution: environment
worst_effect: machine-fails
signs:
  - name: kvm-missing
    meaning: fatal_unless_recovered
    says: hardware virtualisation is unavailable
    anchors: ["ccess KVM kernel module", "support KVM extensions", "acceleration can NOT be used", "preferred machine for", "omain requires KVM", "dev/kvm", "devices.kubevirt.io/kvm", "VT-x is ", "AMD-V is ", "VERR_VMX", "VERR_SVM", "rror creating KVM object", "equires KVM", "kvm: no hardware support", "kvm: disabled by bios", "disabled by BIOS", "doesn't have VT-X", "insert 'kvm_", "requires hardware acceleration", "or hardware virtualization", "ested virtualization", "not support any virtualization", "domaintype=kvm", "virt type ", "KVM is not supported", "KVM support is not enabled", "ailed to initialize kvm", "ailed to initialize KVM", "nvalid accelerator kvm", "is not supported by hypervisor"]
    pattern: 'Could not access KVM kernel module|does not support KVM extensions|KVM acceleration can NOT be used|get preferred machine for \S+ type=kvm|[Dd]omain requires KVM|/dev/kvm\W.{0,60}(not present|[Nn]o such (file|device)|[Pp]ermission denied|does not exist|not found|is missing|not available)|(open|opening|access|find|stat) \W?/dev/kvm\W*: |[Ii]nsufficient devices\.kubevirt\.io/kvm|(VT-x|AMD-V) is (not available|disabled)|VERR_(VMX|SVM)_(NO|DISABLED|IN_)|[Ee]rror creating KVM object|CPU model \S+ requires KVM|kvm: (no hardware support|disabled by bios)|(VMX|SVM).{0,40}disabled by BIOS|doesn.t have VT-X|could not insert .kvm_(intel|amd)|emulation currently requires hardware acceleration|for hardware virtualization +: FAIL|does not support any virtualization options|domaintype=kvm|does not support virt type .?kvm|KVM is not supported by|KVM support is not enabled|failed to initialize (kvm|KVM)|invalid accelerator kvm|CPU mode .host-(passthrough|model).* is not supported by hypervisor|[Nn]ested virtualization (is )?(not (supported|enabled|available)|disabled)'
    unless: 'grep|echo |libguestfs: (warning|debug)'
    examples:
      - 'qemu-system-x86_64: Could not access KVM kernel module: No such file or directory'
      - 'INFO: Your CPU does not support KVM extensions'
      - 'Error saving the server: Call to virDomainDefineXML failed: invalid argument: could not get preferred machine for /usr/bin/qemu-system-x86_64 type=kvm'
      - "level=error msg=\"Starting the VirtualMachineInstance failed.\" reason=\"virError(Code=67, Domain=10, Message='unsupported configuration: Domain requires KVM, but it is not available. Check that virtualization is enabled in the host BIOS')\""
      - '0/2 nodes are available: 2 Insufficient devices.kubevirt.io/kvm. preemption: 0/2 nodes are available'
      - "command Launcher.Sync failed: hardware emulation device '/dev/kvm' not present"
      - 'VBoxManage: error: VT-x is not available (VERR_VMX_NO_VMX)'
      - 'Error creating KVM object: No such file or directory (os error 2)'
      - '  QEMU: Checking for hardware virtualization                                 : FAIL (Only emulated CPUs are available, performance will be significantly limited)'
      - 'invalid argument: could not find capabilities for domaintype=kvm'
      - "error: unsupported configuration: Emulator '/usr/bin/qemu-system-x86_64' does not support virt type 'kvm'"
      - "modprobe: ERROR: could not insert 'kvm_intel': Operation not supported"
      - 'qemu-system-x86_64: failed to initialize KVM: Permission denied'
    not_examples:
      - 'crw-rw---- 1 root kvm 10, 232 Nov 21 02:40 /dev/kvm'
  - name: kvm-busy
    meaning: contributing
    says: another hypervisor is using the processor's virtualisation extensions
    anchors: ["KVM_CREATE_VM", "nitialize KVM: Device or resource busy", "VERR_VMX_IN_VMX_ROOT_MODE", "VERR_SVM_IN_USE"]
    pattern: 'KVM_CREATE_VM\) failed: (16|-16|Device or resource busy)|initialize KVM: Device or resource busy|VERR_VMX_IN_VMX_ROOT_MODE|VERR_SVM_IN_USE'
    examples: ['ioctl(KVM_CREATE_VM) failed: 16 Device or resource busy']
  - name: emulation-instead
    meaning: neutral
    says: the guests are emulated instead
    anchors: ["seEmulation", "accelerator: tcg", "--accel tcg", "emulated (TCG)", "KVM is not usable"]
    pattern: 'useEmulation\W+true|accelerator: tcg|emulated \(TCG\)|accel(eration)?\W{1,4}tcg\W.{0,12}KVM is not usable'
    examples:
      - 'acceleration tcg: KVM is not usable: /dev/kvm cannot be opened: No such file or directory (os error 2); guests run 8.1x slower than the reference'
      - '{"event":{"host-measured":{"accel":"tcg","reason":"KVM is not usable: /dev/kvm cannot be opened: No such file or directory (os error 2)"}}}'
    not_examples:
      - 'error: using the acceleration kvm: KVM is not usable on this host: /dev/kvm cannot be opened: No such file or directory (os error 2)'
  # Not for runs of the harness, which extend their timeouts to match.
  - name: fell-back-to-emulation
    meaning: contributing
    says: the host fell back from KVM to emulation, which makes VMs about ten times slower
    anchors: ["ack to tcg", "ack to TCG", "emulation", "emulated", "sing TCG", "sing tcg", "ccelerator: ", "KVM acceleration", "KVM is not", "KVM not ", "kvm not ", "kvm is not", "without KVM", "without kvm", "ardware acceleration", "isabling KVM", "fall back to NEM"]
    pattern: '[Ff]all(ing|s)? ?back to \W?(tcg|TCG|(software |QEMU |qemu |CPU |full )?emulation)|Back to tcg accelerator|[Uu]sing (software emulation|TCG)|[Uu]s(e|ing) (detected |specified )?accelerator: \W?tcg|(KVM|kvm|[Hh]ardware (acceleration|virtuali[sz]ation))\b.{0,50}(not (available|found|usable|supported|accessible)|unavailable|missing).{0,60}(tcg|TCG|emulat|slow|using .qemu)|([Rr]unning|[Cc]ontinuing|[Ss]tarting) without (KVM|kvm|hardware acceleration)|Disabling Linux hardware acceleration|(not available|unavailable|not found).{0,20}[Dd]isabling KVM|Attempting fall back to NEM'
    unless: 'grep|echo |KVM is not usable|vhost-net'
    examples:
      - 'qemu-system-x86_64: falling back to tcg'
      - "WARNING  KVM acceleration not available, using 'qemu'"
      - "Hardware emulation device '/dev/kvm' not present. Using software emulation."
rules:
  - name: no KVM
    all: [[kvm-missing]]
    none: [{sign: emulation-instead, when: any}, {sign: fell-back-to-emulation, when: any}]
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, vm-test-passed]
    confidence: high
    because: the program needs hardware virtualisation, which is missing, in use or inaccessible
  - name: emulated, then timed out
    shows: symptom
    all: [[fell-back-to-emulation], [job-time-out]]
    ordered: true
    scope: lab
    unless_recovered_by: [runner-job-done, vm-test-passed]
    last_resort: true
    confidence: medium
    because: the VMs were emulated, and the job hit its time limit; the evidence shows no other cause
  - name: emulated, then never answered
    shows: symptom
    possibilities: [NO-KVM, BOOT-STALLED, NO-LEASE]
    all: [[fell-back-to-emulation], [vm-wait-timed-out]]
    ordered: true
    scope: lab
    none: [{sign: boot-stopped}, {sign: kernel-panic}, {sign: firmware-crashed}, {sign: secure-boot-refused}]
    unless_recovered_by: [vm-answered, k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the VM was emulated, and the tool gave up waiting for it; nothing shows that its boot had stopped
explains: [QEMU-FAILED, VM-NO-ANSWER, NOT-READY-YET, RUNNER-LOST]
looks_like: [FM-5]
check: "`ls -l /dev/kvm` and `kvm-ok` fail on the machine that starts the VMs, and the same job passes on one with KVM"
remedy_if:
  - sign: kvm-busy
    pattern: 'VERR_VMX_IN_VMX_ROOT_MODE|VERR_SVM_IN_USE'
    name: KVM keeps VirtualBox from starting VMs
    summary: "VirtualBox needs the processor's virtualisation extensions, which KVM is using."
    remedy:
      - "stop KVM's VMs and unload it (`modprobe -r kvm_intel kvm_amd`); from Linux 6.12 on, `kvm.enable_virt_at_load=0` on the kernel's command line keeps an idle KVM from taking them"
  - sign: kvm-busy
    remedy:
      - "another hypervisor on this machine is using the processor's virtualisation extensions: stop any VirtualBox or VMware VMs (`lsmod | grep -E 'vbox|vmmon'`), then retry"
  - sign: fell-back-to-emulation
    name: "VMs were emulated for lack of KVM, and a wait timed out"
    summary: "KVM was unavailable, so the VMs ran under emulation, about ten times slower than their time limits assume."
    remedy:
      - "make KVM available: check `ls -l /dev/kvm` and `kvm-ok` where the VMs start, and enable nested virtualisation or pass the device to the container; otherwise allow about ten times as long for each wait"
  - sign: kvm-missing
    pattern: '[Pp]ermission denied'
    remedy:
      - "/dev/kvm exists, but this user may not open it: join the group that `ls -l /dev/kvm` shows and log in again, or on a hosted runner add a udev rule with MODE=\"0666\""
remedy:
  - "run `ls -l /dev/kvm` and `kvm-ok` on the machine that starts the VMs; if it is itself a VM, enable nested virtualisation on its hypervisor (`cat /sys/module/kvm_intel/parameters/nested` there, GCE --enable-nested-virtualization, libvirt host-passthrough)"
  - "on arm64, the kernel must have been started at EL2, which few VMs offer: see `dmesg | grep -i kvm`, and use a physical machine"
  - 'in a container, pass the device through (Docker: `--device /dev/kvm`, GitLab runner: devices = ["/dev/kvm"]); if permission is denied, join the kvm group, or add a udev rule on hosted runners'
  - "without KVM, emulate the guests (about ten times slower): QEMU `-accel tcg`, libvirt `type='qemu'`, KubeVirt `useEmulation: true`"
prevention:
  - "KVM is tested, not just detected: unless a small guest runs in time, guests are emulated and all timeouts are extended; `harness doctor` shows the result"
references:
  - https://github.com/kubevirt/kubevirt/issues/10851
  - https://docs.kernel.org/virt/kvm/x86/running-nested-guests.html
