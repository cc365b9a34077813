# The two variants of fm-3, which still have one image and one file name. The harness keeps them apart: the image has nothing
# of either node, and each variant goes into a seed that is identified by its content.
#
# `seed_of` is what bypasses this in fm-3. A node that does get the wrong seed cannot be repaired, only refused.
name: fm-3-prevented
description: "the same two variants under one file name; each node gets its own"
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
steps:
  - name: the nodes have the same image
    run: cat /etc/harness/image
    on: helpers
    save_as: IMAGE # fails unless all print the same
  - name: each node has its own variant
    run: grep -x "$HARNESS_NODE" /etc/variant
    on: helpers
