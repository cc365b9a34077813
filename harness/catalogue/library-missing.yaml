id: LIBRARY-MISSING
kind: look-alike
name: a program lacks a shared library
summary: >-
  A program is linked dynamically, and a library that it needs is not installed, or is older than it wants. It will not start before
  that has changed.
class: artifact
attribution: product
signs:
  - name: library-missing
    meaning: fatal
    says: a shared library that the program needs is not there
    anchors: ["error while loading shared libraries", "Error loading shared library", "not found (required by"]
    pattern: 'error while loading shared libraries: |^(.*\s)?Error loading shared library \S+: |version .\S+. not found \(required by '
    unless: 'grep|echo '
    examples:
      - '/usr/local/bin/k3s: error while loading shared libraries: libsqlite3.so.0: cannot open shared object file: No such file or directory'
      - 'Error loading shared library libseccomp.so.2: No such file or directory (needed by /usr/bin/runc)'
      - "k3s: /lib/x86_64-linux-gnu/libc.so.6: version `GLIBC_2.38' not found (required by k3s)"
    not_examples:
      - 'the page explains "Error loading shared library"'
rules:
  - name: not there
    all: [[library-missing]]
    unless_recovered_by: [k3s-up, node-ready, vm-test-passed]
    confidence: high
    because: the loader names the library and the program that asked for it
explains: [EXEC-MISSING, NOT-READY-YET, FM-1]
looks_like: [EXEC-MISSING, FM-7]
remedy:
  - "`ldd PROGRAM` on the machine lists what is not found; install the packages that have it, or use a statically linked program, as k3s's own releases are"
  - "a version that is not found means that the program was built on a newer system than it runs on: build it on the older one"
remedy_in_run:
  - "a recipe of your own adds the packages to the image: `extends:` and `packages:`; `harness run --image NAME` takes it"
prevention:
  - a line of the loader is evidence, and ends up in the verdict
