id: LIBRARY-MISSING
kind: look-alike
name: a shared library is missing
summary: >-
  A dynamically linked program needs a library that is missing or too old, so it cannot start.
class: artifact
attribution: product
worst_effect: machine-fails
signs:
  - name: library-missing
    meaning: fatal
    says: a shared library that the program needs is missing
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
  - name: library missing
    all: [[library-missing]]
    unless_recovered_by: [k3s-up, node-ready, vm-test-passed]
    confidence: high
    because: the loader reports the library and the program that needs it
explains: [EXEC-MISSING, NOT-READY-YET, FM-1]
looks_like: [EXEC-MISSING, FM-7]
remedy:
  - "run `ldd PROGRAM` on the machine to list the missing libraries and install their packages, or use a statically linked program such as an official k3s release"
  - "a missing library version means that the program was built on a newer system than it runs on: build it on the older one"
remedy_if:
  - sign: library-missing
    pattern: 'version .(?P<version>[\w.]+). not found'
    remedy:
      - "the program needs {version}, so it was built on a newer system than it runs on: build it on the older one or link it statically, or upgrade the machine"
  - sign: library-missing
    pattern: 'shared librar(ies:|y) (?P<library>[\w.+-]+\.so[\w.]*)'
    remedy:
      - "install the package that has {library} (`apt-file search {library}`, `dnf provides '*/{library}'`); `ldd PROGRAM` lists any others, and an official k3s release needs none"
remedy_in_run:
  - "add the packages to the image in your own recipe (`extends:` and `packages:`), and select it with `harness run --image NAME`"
prevention:
  - loader errors are collected as evidence and shown in the verdict
