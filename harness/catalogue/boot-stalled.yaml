id: BOOT-STALLED
kind: look-alike
name: a machine's boot stalled
summary: >-
  The firmware, the boot loader or the early system stopped and waits for someone to type on the console. The machine
  will not come up by itself.
class: artifact
attribution: product
worst_effect: machine-fails
deliberate_cause: never
# A run also watches the console of a user's image for these signs. Their `says` is the reason in its error.
signs:
  - name: secure-boot-refused
    meaning: fatal_unless_recovered
    says: Secure Boot refused the boot loader or the kernel
    anchors: ["BdsDxe: failed to ", "Verification failed: ", "bad shim signature", "has invalid signature", "Error loading ", "Error Status: ", "SBAT", "Secure Boot Violation", "ailed to load image", "ailed to start image", "StartImage failed", "hash is not allowed"]
    pattern: 'BdsDxe: failed to (load|start) .*: (Access Denied|Security Violation)|(Error Status|[Ff]ailed to (load|start) image|StartImage failed|Error loading kernel image): (Access [Dd]enied|Security (Policy )?[Vv]iolation)|SBAT (self-check|data) failed|Secure Boot Violation|image.s hash is not allowed|Verification failed: \((0x1A|15)\) |error: .*(bad shim signature|vmlinuz\S* has invalid signature)|Error loading \\\S+: (Access [Dd]enied|Security [Vv]iolation)'
    examples:
      - 'BdsDxe: failed to load Boot0002 "UEFI Misc Device" from PciRoot(0x0)/Pci(0x2,0x0): Access Denied'
      - 'Verification failed: (0x1A) Security Violation'
      - 'error: bad shim signature.'
      - 'Error loading \EFI\Linux\node.efi: Access denied'
    not_examples:
      - 'BdsDxe: failed to load Boot0001 "UEFI QEMU DVD-ROM QM00005 " from PciRoot(0x0)/Pci(0x1F,0x2)/Sata(0x2,0xFFFF,0x0): Not Found'
  - name: firmware-crashed
    meaning: fatal_unless_recovered
    says: the firmware or the boot loader crashed
    anchors: [" Exception Type - ", "Synchronous Exception at", "Synchronous exception at", "Synchronous Abort", "ASSERT ", "ASSERT_EFI_ERROR"]
    pattern: '!!!! (X64|IA32|RISCV64) Exception Type - |Synchronous [Ee]xception at 0x|Synchronous Abort\W+handler|^ASSERT (\[\w+\] )?\S+\.c\([0-9]+\): |^ASSERT_EFI_ERROR \(Status'
    examples:
      - '!!!! X64 Exception Type - 0D(#GP - General Protection)  CPU Apic ID - 00000000 !!!!'
      - 'Synchronous Exception at 0x000000005C31A4F0'
      - '"Synchronous Abort" handler, esr 0x96000004'
      - 'ASSERT [VariableRuntimeDxe] /build/edk2/Variable.c(212): Size != 0'
    not_examples: ['ASSERT failed in test_join']
  - name: no-bootable-device
    meaning: fatal_unless_recovered
    says: the firmware found no bootable device
    anchors: ["No bootable device", "No bootable option or device", "BdsDxe: starting Boot", "No more bootdevs"]
    pattern: 'No bootable device\.|BdsDxe: No bootable option or device was found|BdsDxe: starting Boot[0-9A-F]{4} .{1,2}UiApp|^No more bootdevs'
    examples:
      - 'No bootable device.'
      - 'BdsDxe: No bootable option or device was found.'
      - 'BdsDxe: starting Boot0000 "UiApp" from Fv(7CB8BDC9-F8EB-4F34-AAEA-3EE4AF6516A1)/FvFile(462CAA21-7614-4503-836E-8AB6F4662331)'
    not_examples:
      - 'BdsDxe: starting Boot0001 "UEFI Misc Device" from PciRoot(0x0)/Pci(0x2,0x0)'
  - name: firmware-tries-network
    meaning: neutral
    says: the firmware found no bootable disk, and tries the network
    anchors: ["Start PXE over IPv", "Start HTTP Boot over IPv"]
    pattern: 'Start (PXE|HTTP Boot) over IPv[46]'
    examples: ['>>Start PXE over IPv4.']
  - name: uefi-shell
    meaning: fatal_unless_recovered
    says: the firmware found no bootable device, and started the UEFI shell
    anchors: ["Shell"]
    pattern: '(^|continue\.)Shell> *$'
    examples: ['Shell> ', 'Press ESC in 1 seconds to skip startup.nsh or any other key to continue.Shell> ']
    not_examples: ['Shell> bootx64.efi', 'UEFI Interactive Shell v2.2']
  - name: boot-loader-prompt
    meaning: fatal_unless_recovered
    says: the boot loader stopped at its prompt
    anchors: ["grub", "U-Boot", "Failed to boot both", "Minimal BASH-like"]
    pattern: '(^|[ .])grub( rescue)?> *$|^U-Boot> *$|Failed to boot both default and fallback entries|Minimal BASH-like line editing is supported'
    examples:
      - 'grub> '
      - 'grub rescue> '
      - 'U-Boot> '
      - 'Failed to boot both default and fallback entries.'
      - '   Minimal BASH-like line editing is supported. For the first word, TAB'
    not_examples: ['grub> boot', 'Generating grub configuration file ...', 'U-Boot 2023.01 (Jan 01 2026 - 00:00:00 +0000)']
  - name: initramfs-shell
    meaning: fatal_unless_recovered
    says: the initramfs could not start the system, and opened a shell
    anchors: ["(initramfs)", "Entering emergency mode", "error occurred in stage 1"]
    pattern: '^\(initramfs\)( |$)|Entering emergency mode\. Exit the shell|An error occurred in stage 1 of the boot process'
    examples:
      - '(initramfs) '
      - 'Entering emergency mode. Exit the shell to continue.'
      - 'An error occurred in stage 1 of the boot process, which must mount the'
  - name: emergency-shell
    meaning: neutral
    says: systemd stopped in emergency or rescue mode
    anchors: ["You are in ", "Welcome to emergency mode", "Cannot open access to console"]
    pattern: 'You are in (emergency|rescue) mode|Welcome to emergency mode|Cannot open access to console, the root account is locked'
    examples:
      - 'You are in emergency mode. After logging in, type "journalctl -xb" to view'
      - 'Cannot open access to console, the root account is locked.'
  - name: boot-asks
    meaning: neutral
    says: the system waits for an answer on its console
    anchors: ["Press any key to proceed", "Please unlock disk", "Please enter passphrase for disk"]
    pattern: '-- Press any key to proceed --|Please unlock disk \S+|Please enter passphrase for disk'
    examples: ['-- Press any key to proceed --', 'Please unlock disk vda3_crypt: ']
  - name: boot-continued
    meaning: recovery
    says: the boot continued
    anchors: ["BdsDxe: starting Boot", "Booting ", "Falling back to ", "EFI stub: ", "Linux version ", "Starting kernel", " login:"]
    pattern: 'BdsDxe: starting Boot|^ *Booting (from |[`''])|^ *Falling back to [`'']|EFI stub: |Linux version [0-9]|^Starting kernel|^\S+ login:( |$)'
    unless: 'UiApp|EFI Internal Shell'
    examples:
      - 'BdsDxe: starting Boot0002 "UEFI Misc Device 2" from PciRoot(0x0)/Pci(0x3,0x0)'
      - "  Booting `Debian GNU/Linux'"
      - 'node login: '
    not_examples:
      - 'BdsDxe: starting Boot0003 "EFI Internal Shell" from Fv(7CB8BDC9-F8EB-4F34-AAEA-3EE4AF6516A1)'
  - name: run-saw-stall
    meaning: fatal
    says: the harness saw the boot stall
    effect: machine-fails
    sources: [harness]
    anchors: ["the boot stalled: "]
    pattern: 'the boot stalled: '
    examples: ['the boot stalled: the boot loader stopped at its prompt']
rules:
  - name: seen by the harness
    all: [[run-saw-stall]]
    confidence: high
    because: the machine's console shows where the boot stopped, and it did not continue
  - name: stopped before the system started
    all: [[secure-boot-refused, firmware-crashed, no-bootable-device, uefi-shell, boot-loader-prompt, initramfs-shell]]
    unless_recovered_by: [boot-continued, guest-booted, vm-answered, k3s-says-up, node-ready, vm-test-passed]
    confidence: high
    because: the machine's console shows where the boot stopped, and nothing shows that it continued
explains: [VM-NO-ANSWER, NOT-READY-YET, RUNNER-LOST, NET-VLAN, NO-LEASE, NO-KVM]
looks_like: [GUEST-PANIC]
check: "the machine's console ends at a prompt or an error"
remedy:
  - read the last lines of the machine's console; the error is usually just above the prompt
remedy_if:
  - sign: secure-boot-refused
    pattern: '(?P<first>Access|Security) (?P<second>[Dd]enied|[Vv]iolation)'
    name: "Secure Boot stopped a machine's boot: \"{first} {second}\""
    remedy: &secure_boot
      - "sign the boot loader and the kernel with a key that the firmware trusts, or boot without Secure Boot"
  - sign: secure-boot-refused
    name: "Secure Boot stopped a machine's boot"
    remedy: *secure_boot
  - sign: firmware-crashed
    name: "a machine's firmware or boot loader crashed"
    summary: "The machine crashed before its kernel started, and will not come up by itself. Waits for it can only time out."
    remedy:
      - "try another build of the firmware (OVMF, AAVMF, U-Boot), with a fresh variable store from the same build"
      - "if it began with a new image, the boot loader may be at fault: the dump after the line names the module that crashed"
  - sign: no-bootable-device
    name: a machine's firmware found no bootable device
    remedy: &firmware
      - check that the firmware (UEFI or BIOS) is the one that the disk was built for
      - 'a UEFI disk needs a boot loader at the default path of its EFI system partition, such as EFI/BOOT/BOOTX64.EFI or BOOTAA64.EFI'
  - sign: uefi-shell
    remedy: *firmware
  - sign: boot-loader-prompt
    remedy:
      - check that the boot loader finds its configuration and the kernel on this disk
  - sign: initramfs-shell
    remedy:
      - check root= on the kernel command line, and that the initramfs has the driver for the disk (virtio_blk under QEMU)
  - sign: emergency-shell
    remedy:
      - look for a failed mount above the prompt; /etc/fstab may name a device that this machine does not have
      - "if it names /dev/sda or /dev/nvme0n1, attach the disk that way: `bus` in a scenario's `image`"
  - sign: boot-asks
    remedy:
      - build the image so that it boots without questions; systemd.firstboot=off disables those of systemd-firstboot
prevention:
  - the console of a node that boots from its own disk is watched, and a stall ends the wait within seconds
