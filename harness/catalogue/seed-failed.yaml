id: SEED-FAILED
kind: look-alike
name: the node's seed was not applied
summary: The guest halted before systemd started because its seed could not be unpacked; it has no identity and no network.
class: artifact
attribution: harness
worst_effect: machine-fails
deliberate_cause: never
signs:
  - name: seed-failed
    meaning: fatal
    says: the guest rejected its seed
    anchors: ["harness-seed: "]
    pattern: 'harness-seed: FAILED'
    examples: ['harness-seed: FAILED no disk with serial seed']
rules:
  - name: seed refused
    all: [[seed-failed]]
    ends_wait: at-once
    confidence: high
    because: the guest's init program reported the error and halted
looks_like: [FM-3]
remedy:
  - read the reason after FAILED; the seed disk is in the node's folder within the run
