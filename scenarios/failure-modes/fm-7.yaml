# A cache that has one name for the downloads of all architectures returns the k3s for arm64. Here it gets into the machine
# unchecked, after boot. The kernel refuses to execute it, and no restart can help.
name: fm-7
description: "FM-7: k3s is a program for another architecture, and cannot be executed"
profile: simple
nodes:
  - {name: server-1, role: server, vcpus: 1, arch: amd64}
before_k3s:
  - name: replace k3s with a program for aarch64
    # A complete static program of three instructions: exit(0).
    run: |
      base64 --decode >/usr/local/bin/k3s <<END
      f0VMRgIBAQAAAAAAAAAAAAIAtwABAAAAeABAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAAAAEAAOAABAAAAAAAAAAEA
      AAAFAAAAAAAAAAAAAAAAAEAAAAAAAAAAQAAAAAAAhAAAAAAAAACEAAAAAAAAAAAAAQAAAAAAAACA0qgLgNIBAADU
      END
expect: {outcome: failure, phase: primary, mode: FM-7}
