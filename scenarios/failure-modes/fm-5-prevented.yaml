# The host of fm-5. `vcpus: auto`, the default, gives a guest no more vCPUs than the host has cores, so there is nothing to
# warn of.
name: fm-5-prevented
description: "the same single core; `vcpus: auto` asks for no more"
profile: simple
host_cores: 1
nodes:
  - {name: node-1, role: helper, vcpus: auto, memory_mib: 512}
steps:
  - {name: the run has one core, host: test "$(nproc)" = 1}
  - {name: the guest has one vCPU, run: test "$(nproc)" = 1, on: node-1}
