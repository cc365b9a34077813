# Two variants that are built to one file name overwrite each other, and a node boots what was meant for another. Here node-2
# gets node-1's seed, the disk with a node's name, keys and files.
#
# Phase `identify` compares every node with the plan, and cannot be turned off. Its refusal is the expected result.
name: fm-3
description: "FM-3: a node boots with what was built for another node"
profile: simple
nodes:
  - name: node-1
    role: helper
    vcpus: 1
    memory_mib: 512
    files: [{path: /etc/variant, content: node-1}]
  - name: node-2
    role: helper
    vcpus: 1
    memory_mib: 512
    files: [{path: /etc/variant, content: node-2}]
    seed_of: node-1
expect: {outcome: failure, phase: identify, mode: FM-3}
