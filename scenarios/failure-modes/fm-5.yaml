# A guest with two vCPUs on a host with one core. Each vCPU waits for the other, and everything in the guest is late. That
# seldom fails a run by itself, so the expected result is a pass whose verdict names FM-5, with the ratio.
name: fm-5
description: "FM-5: more vCPUs than the host has cores; passes with a warning"
profile: simple
host_cores: 1 # however many this machine has
nodes:
  - {name: node-1, role: helper, vcpus: 2, memory_mib: 512}
steps:
  - {name: the run has one core, host: test "$(nproc)" = 1}
  - {name: the guest has two vCPUs, run: test "$(nproc)" = 2, on: node-1}
expect: {outcome: pass, mode: FM-5}
