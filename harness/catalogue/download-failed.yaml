id: DOWNLOAD-FAILED
kind: look-alike
name: k3s (RKE2) could not be downloaded
summary: >-
  The installer failed to download k3s (RKE2): the release server is down or rate-limiting, the version does not exist, or
  the checksum is wrong (often because a proxy returned a web page).
class: artifact
attribution: environment
worst_effect: k3s-exits
signs:
  - name: install-download-failed
    meaning: fatal_unless_recovered
    says: the installer could not download a file
    anchors: [" was not found", "ownload failed", "ailed to download", "HTTP Error ", "Status code: ", "rl error (", "equest failed", "curl: (", "wget: "]
    pattern: '\[ERROR\] +(Download failed|release \S+ was not found)|\[(ERROR|FATAL)\] +[Ff]ailed to download|(HTTP Error [45][0-9][0-9]|Status code: [45][0-9][0-9]|Request failed|curl: \([0-9]+\)|wget: |[Ff]ailed to download).*(github\.com/(k3s-io|rancher)/|get\.(k3s|rke2)\.io|update\.(k3s|rke2)\.io|rpm\.rancher\.io|k3s-io/k3s/releases|rancher/rke2/releases|rancher-mirror)'
    unless: 'echo |grep|cacerts|:6443'
    examples:
      - '[ERROR]  Download failed'
      - 'curl: (6) Could not resolve host: get.k3s.io'
      - 'fatal: [node]: FAILED! => {"changed": false, "dest": "/usr/local/bin/k3s", "msg": "Request failed", "response": "HTTP Error 404: Not Found", "status_code": 404, "url": "https://github.com/k3s-io/k3s/releases/download/v1.31.99/k3s"}'
    not_examples:
      - 'curl: (7) Failed to connect to 192.168.200.1 port 6443 after 3066 ms: No route to host'
  - name: install-downloading
    meaning: neutral
    says: the installer started a download
    anchors: ["[INFO]  Downloading", "Finding release for channel", "get.k3s.io", "get.rke2.io", "k3s/releases/download", "rke2/releases/download"]
    pattern: '\[INFO\] +(Downloading|[Ff]inding release for channel|downloading)|get\.(k3s|rke2)\.io|(k3s|rke2)/releases/download/v'
    examples: ['[INFO]  Downloading hash https://github.com/k3s-io/k3s/releases/download/v1.31.4+k3s1/sha256sum-amd64.txt']
  - name: transfer-failed
    meaning: symptom
    says: an HTTP transfer failed
    anchors: ["curl: (", "requested URL returned error", "unable to resolve host address", "server returned error: HTTP", "onnection timed out"]
    pattern: 'curl: \((6|7|16|18|22|28|35|52|55|56|60|92)\)|requested URL returned error: [45][0-9][0-9]|wget: (unable to resolve host address|server returned error|can.t connect)'
    unless: 'port (6443|9345|2379|2380)\b|:(6443|9345)\b'
    examples:
      - 'curl: (22) The requested URL returned error: 404'
      - 'curl: (28) Operation timed out after 300000 milliseconds with 12582912 out of 70451200 bytes received'
  - name: page-for-binary
    meaning: fatal
    says: the downloaded k3s (RKE2) binary is a web page
    anchors: ["syntax error near unexpected token", ": Not: not found", "Not: command not found", "not in gzip format", "NoSuchKey"]
    pattern: '(k3s|rke2)\S*: (line )?[0-9]+: (Not: (command )?not found|syntax error near unexpected token)|(k3s|rke2).*not in gzip format'
    examples: ['/usr/local/bin/k3s: line 1: syntax error near unexpected token `<''', '/usr/local/bin/k3s: 1: Not: not found']
  - name: install-done
    meaning: recovery
    says: the installer continued
    anchors: ["[INFO]  Installing k3s to", "[INFO]  systemd: ", "erifying binary download", "unpacking tarball file", "nstallation complete"]
    pattern: '\[INFO\] +(Installing k3s to|Verifying binary download|systemd: |unpacking tarball file|Skipping binary downloaded)'
    examples: ['[INFO]  Installing k3s to /usr/local/bin/k3s']
rules:
  - name: reported by the installer
    all: [[install-download-failed]]
    unless_recovered_by: &installed [install-done, k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: high
    because: the installer reports which download failed
  - name: the transfer failed
    all: [[install-downloading], [transfer-failed]]
    ordered: true
    within_s: 1200
    unless_recovered_by: *installed
    confidence: medium
    because: a transfer failed after the installer started its download
  - name: checksum differs
    all: [[download-differs]]
    unless_recovered_by: *installed
    confidence: high
    because: the installer compared the download with the release's checksum
  - name: a page instead of a binary
    all: [[page-for-binary]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    confidence: medium
    because: the shell tried to run the binary as a script, and it starts like a web page or an error message
explains: [NOT-READY-YET, EXEC-MISSING]
looks_like: [FM-7]
remedy:
  - "fetch the URL manually on the same machine (`curl -vL URL`) and look for DNS or proxy errors, 403 or 429 (rate limit), or 404 (no such version or channel)"
  - "pin a version instead of a channel with INSTALL_K3S_VERSION (RKE2: INSTALL_RKE2_VERSION) to save a request, and cache the file in CI by version, architecture and checksum"
  - "without internet access, copy the binary to the machine and set INSTALL_K3S_SKIP_DOWNLOAD=true (RKE2: unpack its tarball and set INSTALL_RKE2_ARTIFACT_PATH)"
remedy_if:
  - sign: download-differs
    remedy: &damaged
      - "look at the file with `file` and `ls -l`: a web page comes from a proxy or a wrong URL (download with `curl -f`), a short file from a broken transfer or a full disk; remove it from any cache"
  - sign: page-for-binary
    remedy: *damaged
  - sign: install-download-failed
    pattern: '(Error|error:|code:) 404|was not found'
    remedy: &no_such_release
      - "check that this version and architecture exist in the project's releases; a version looks like v1.31.4+k3s1"
  - sign: transfer-failed
    pattern: '(Error|error:|code:) 404|was not found'
    remedy: *no_such_release
  - sign: install-download-failed
    pattern: 'resolve host( address)?\W+(?P<host>[\w.-]*\w)'
    remedy:
      - "{host} does not resolve on this machine: check /etc/resolv.conf and the proxy settings"
      - "without internet access, copy the binary to the machine and set INSTALL_K3S_SKIP_DOWNLOAD=true (RKE2: unpack its tarball and set INSTALL_RKE2_ARTIFACT_PATH)"
prevention:
  - downloads are retried, verified by sha256, and cached by content, version and architecture; guests download nothing
references:
  - https://github.com/k3s-io/k3s/issues/9585
