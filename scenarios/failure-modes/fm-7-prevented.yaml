# The program of fm-7, but it takes the way of every k3s, into the image. The harness reads its ELF header first, and refuses it
# before anything boots. That refusal is the expected result.
name: fm-7-prevented
description: "the same program; it is refused before it gets into an image"
profile: simple
foreign_k3s: true
nodes:
  - {name: server-1, role: server, vcpus: 1}
expect: {outcome: failure, phase: image, mode: FM-7}
