id: GUEST-PANIC
kind: look-alike
name: the guest's kernel panicked
summary: A guest's kernel panicked, so nothing that depends on this node can continue.
class: state
attribution: product
deliberate_cause: never
signs:
  - name: kernel-panic
    meaning: fatal
    says: the guest's kernel panicked
    anchors: ["Kernel panic - not syncing"]
    pattern: 'Kernel panic - not syncing'
    examples: ['Kernel panic - not syncing: VFS: Unable to mount root fs on unknown-block(0,0)']
  - name: qmp-guest-panicked
    meaning: fatal
    says: the guest reported to QEMU that its kernel panicked
    sources: [qemu]
    anchors: ["QMP GUEST_PANICKED"]
    pattern: '^QMP GUEST_PANICKED\b'
    examples: ['QMP GUEST_PANICKED {"action":"pause"}']
  - name: guest-booted
    meaning: recovery
    says: the guest booted
    anchors: ["Reached target Multi-User", "Reached target multi-user", "Reached target graphical", "Reached target Graphical"]
    pattern: 'Reached target ([Mm]ulti-[Uu]ser|[Gg]raphical)'
    examples: ['Reached target Multi-User System.', 'Reached target multi-user.target - Multi-User System.']
rules:
  - name: panicked
    all: [[kernel-panic]]
    ends_wait: at-once
    confidence: high
    because: the kernel reported the panic
  - name: panicked, reported by QEMU
    all: [[qmp-guest-panicked]]
    ends_wait: at-once
    confidence: high
    because: the guest's kernel notified QEMU through the pvpanic device, which works even if the console is silent
explains: [FM-1, FM-4, NOT-READY-YET]
remedy:
  - read the lines before the panic in this node's console log
