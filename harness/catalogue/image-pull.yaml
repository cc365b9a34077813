id: IMAGE-PULL
kind: look-alike
name: images cannot be pulled
summary: >-
  A node failed to pull a container image: the registry is rate-limiting, its name does not resolve, it is unreachable (as in
  an air-gapped lab), or the image does not exist. Without the pause image, no pod can start.
class: configuration
attribution: environment
worst_effect: pods-fail
signs:
  - name: pull-rate-limited
    meaning: fatal_unless_recovered
    says: the registry is rate-limiting pulls
    anchors: ["oomanyrequests", "pull rate limit", "429 Too Many Requests"]
    pattern: 'toomanyrequests|TOOMANYREQUESTS|pull rate limit|([Pp]ull|[Ii]mage|manifests|blobs|registry|reference).*429 Too Many Requests'
    unless: 'grep|echo '
    examples:
      - 'Error response from daemon: toomanyrequests: You have reached your pull rate limit. You may increase the limit by authenticating'
      - 'failed to copy: httpReadSeeker: failed open: unexpected status code https://registry-1.docker.io/v2/rancher/klipper-lb/manifests/sha256:1: 429 Too Many Requests - Server message: toomanyrequests'
  - name: pull-unreachable
    meaning: fatal_unless_recovered
    says: the registry is unreachable
    anchors: ["ull image", "ull and unpack image", "sandbox image", "resolve reference", "/v2/", "ull runtime image", "pinging container registry", "pulling image", "initializing source docker"]
    pattern: '([Pp]ull(ing)? (and unpack |runtime )?(image|\S+/\S+)|sandbox image|resolve reference|https?://\S+/v2/|pinging container registry|initializing source docker).*(no such host|server misbehaving|Temporary failure in name resolution|i/o timeout|[Cc]onnection refused|connection timed out|[Nn]o route to host|[Nn]etwork is unreachable|TLS handshake timeout|context deadline exceeded|Client\.Timeout|request canceled|connection reset by peer)'
    unless: 'no space left|grep|echo |x509'
    examples:
      - 'E1121 05:43:12.907891    988 kuberuntime_manager.go:790] "CreatePodSandbox for pod failed" err="rpc error: code = Unknown desc = failed to get sandbox image \"rancher/mirrored-pause:3.6\": failed to pull image \"rancher/mirrored-pause:3.6\": dial tcp: lookup registry-1.docker.io: no such host"'
      - 'Error response from daemon: Get "https://registry-1.docker.io/v2/": net/http: request canceled while waiting for connection (Client.Timeout exceeded while awaiting headers)'
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="failed to pull runtime image index.docker.io/rancher/rke2-runtime:v1.31.4-rke2r1: dial tcp 34.226.69.105:443: connect: no route to host"'
  - name: pull-refused
    meaning: fatal_unless_recovered
    says: the registry has no such image, or denies access to it
    anchors: ["pull access denied", "anifest unknown", ": not found", "epository does not exist", "unauthorized: ", "no basic auth credentials", "403 Forbidden", "o match for platform in manifest", "no matching manifest"]
    pattern: 'pull access denied|(pull|[Ii]mage|manifest|reference|source docker).*(manifest unknown|MANIFEST_UNKNOWN|repository does not exist|unauthorized: |no basic auth credentials|403 Forbidden|no match for platform in manifest|no matching manifest)|([Ff]ailed to (pull|resolve)|rror response from daemon: manifest).*: not found'
    unless: 'grep|echo '
    examples:
      - 'docker: Error response from daemon: pull access denied for lab/agent, repository does not exist or may require ''docker login'': denied'
      - 'Error response from daemon: manifest for rancher/k3s:v1.99.0-k3s1 not found: manifest unknown: manifest unknown'
      - 'failed to pull and unpack image "registry.lab:5000/app:dev": failed to resolve reference "registry.lab:5000/app:dev": registry.lab:5000/app:dev: not found'
  - name: pull-failing
    meaning: fatal_unless_recovered
    says: a pod's image cannot be pulled
    anchors: ["ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "ailed to pull image", "ailed to pull and unpack image", "ailed to get sandbox image", "ailed to pull runtime image", "ailed to load runtime image", "ack-off pulling image"]
    pattern: 'ErrImagePull|ImagePullBackOff|ErrImageNeverPull|[Ff]ailed to pull (runtime |and unpack )?image|[Ff]ailed to get sandbox image|[Bb]ack-off pulling image|(level=(error|fatal)|FATA\[).*failed to load runtime image'
    unless: 'no space left|grep|echo '
    examples:
      - 'coredns-7b98449c4-abcde                  0/1     ImagePullBackOff   0          4m'
      - '  Warning  Failed     12s   kubelet            Failed to pull image "rancher/klipper-helm:v0.9.3": rpc error'
      - 'ERROR: Job failed: failed to pull image "registry.lab/ci:1" with specified policies [always]'
  - name: pull-got-a-page
    meaning: neutral
    says: a registry or mirror answered with a web page
    anchors: ["text/html", "for beginning of value"]
    pattern: '([Pp]ull|[Ii]mage|manifest|media ?type|/v2/).*(text/html|invalid character .<.)'
    examples: ['failed to pull and unpack image "docker.io/library/busybox:1": unexpected media type text/html for sha256:51c0de: not found']
  - name: image-pulled
    meaning: recovery
    says: an image was eventually pulled
    anchors: ["uccessfully pulled image", "already present on machine", "returns image reference", "ownloaded newer image", "mage is up to date"]
    pattern: '[Ss]uccessfully pulled image|already present on machine|PullImage .*returns image reference|[Dd]ownloaded newer image|[Ii]mage is up to date'
    examples:
      - '  Normal   Pulled     5s    kubelet            Successfully pulled image "rancher/klipper-helm:v0.9.3" in 2.1s'
      - 'time="2026-11-21T02:44:00Z" level=info msg="PullImage \"rancher/mirrored-pause:3.6\" returns image reference \"sha256:6270bb605e12\""'
  - name: pods-run
    meaning: recovery
    says: pods are running
    anchors: ["1/1     Running", "2/2     Running", "pod/", "successfully rolled out"]
    pattern: '\b(1/1|2/2) +Running\b|pod/\S+ condition met|successfully rolled out'
    examples: ['kube-system   coredns-5c8d7f6b44-lm2qx   1/1     Running   0          2m', 'pod/coredns-1 condition met']
rules:
  - name: rate limited
    all: [[pull-rate-limited]]
    # The kubelet retries a pull, so one that still matters fails again in the next boot.
    unless_recovered_by: &pulled [image-pulled, pods-run, journal-starts, vm-test-passed]
    confidence: medium
    because: the registry reported too many pulls from this address or account
  - name: registry not reached
    all: [[pull-unreachable]]
    unless_recovered_by: *pulled
    confidence: medium
    because: the node could not reach the registry; the line shows whether DNS, routing or the response was the problem
  - name: refused by the registry
    all: [[pull-refused]]
    unless_recovered_by: *pulled
    confidence: medium
    because: the registry responded but did not serve the image
  - name: not pulled
    shows: symptom
    all: [[pull-failing]]
    unless_recovered_by: *pulled
    last_resort: true
    confidence: medium
    because: an image could not be pulled, and there is no sign that a later pull succeeded
explains: [NOT-READY-YET, API-SERVICE-503, RUNNER-LOST]
looks_like: [FM-1]
check: "`k3s crictl pull IMAGE` fails on the node; its error shows whether the name, the login or the network is at fault"
remedy:
  - "run `k3s crictl pull IMAGE` on the node (RKE2: /var/lib/rancher/rke2/bin/crictl); the error shows whether the problem is a rate limit, DNS, routing or credentials"
  - "without internet access, preload the images: copy the release's airgap tarball to /var/lib/rancher/k3s/agent/images/"
  - "to avoid a rate limit, log in or use a mirror (/etc/rancher/k3s/registries.yaml); in GitLab, use the dependency proxy"
remedy_if:
  - sign: pull-got-a-page
    remedy:
      - "a registry, mirror or proxy answered with a web page instead of an image: check the endpoints in /etc/rancher/k3s/registries.yaml with `curl -i ENDPOINT/v2/`; a wrong path or a login page does this"
  - sign: pull-rate-limited
    remedy:
      - "log in to the registry or use a mirror (/etc/rancher/k3s/registries.yaml; in CI `docker login`, or GitLab's dependency proxy), or preload the images"
  - sign: pull-unreachable
    pattern: 'lookup (?P<host>[\w.-]+)'
    remedy:
      - "{host} does not resolve on the node: check `getent hosts {host}` and /etc/resolv.conf there"
      - "without internet access, preload the images: copy the release's airgap tarball to /var/lib/rancher/k3s/agent/images/, or set a mirror in /etc/rancher/k3s/registries.yaml"
  - sign: pull-unreachable
    pattern: 'https://(?P<host>[\w.:-]+)/v2/'
    remedy:
      - "try `curl -v https://{host}/v2/` on the node, and check its default route, proxy settings and firewall"
      - "without internet access, preload the images: copy the release's airgap tarball to /var/lib/rancher/k3s/agent/images/, or set a mirror in /etc/rancher/k3s/registries.yaml"
  - sign: pull-unreachable
    remedy:
      - "run `k3s crictl pull IMAGE` on the node, and check its default route, proxy settings and firewall"
      - "without internet access, preload the images: copy the release's airgap tarball to /var/lib/rancher/k3s/agent/images/, or set a mirror in /etc/rancher/k3s/registries.yaml"
  - sign: pull-refused
    pattern: 'no match for platform|no matching manifest'
    remedy:
      - "the image has no variant for this node's architecture: use a tag that has one, or build it for that platform"
  - sign: pull-refused
    pattern: '(image \\*"|denied for |manifest for )(?P<image>[\w./:@-]*\w)'
    remedy:
      - "check the name and tag of {image}, and that it was pushed; a private image needs credentials (imagePullSecrets, /etc/rancher/k3s/registries.yaml, or `docker login`)"
  - sign: pull-refused
    remedy:
      - "check the image's name and tag, and that it was pushed; a private image needs credentials (imagePullSecrets, /etc/rancher/k3s/registries.yaml, or `docker login`)"
prevention:
  - guests have no internet access; for real k3s, the release's airgap images are verified by sha256 and added to the image at build time
references:
  - https://docs.k3s.io/installation/airgap
  - https://docs.docker.com/docker-hub/usage/
