id: TLS-TRUST
kind: look-alike
name: certificate not trusted
summary: >-
  A certificate was rejected: it does not cover this address, is not currently valid, or was signed by another cluster's CA.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: join-x509
    meaning: fatal_unless_recovered
    says: the server's certificate was rejected
    anchors: ["x509: "]
    pattern: '(level=(fatal|error)|^(FATA|ERRO)\[|failed to get CA certs|CA cert validation failed|failed to validate connection|curl: \().*x509: '
    examples:
      - 'ERRO[0236] Failed to validate connection to cluster at https://10.0.0.1:6443: CA cert validation failed: Get "https://127.0.0.1:6444/cacerts": tls: failed to verify certificate: x509: cannot validate certificate for 127.0.0.1 because it doesn''t contain any IP SANs'
  - name: registry-ca-set
    meaning: neutral
    says: a CA file is configured for a registry
    anchors: ["ca_file"]
    pattern: '^\W*ca_file\W* *[:=] *\S'
    examples: ['      ca_file: /etc/ssl/site-ca.pem']
rules:
  - name: refused certificate
    all: [[join-x509]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: medium
    because: the connection was established and the certificate was rejected, so neither the network nor timing is the cause
explains: [NOT-READY-YET]
looks_like: [FM-4]
remedy:
  - read the reason after `x509:`; for a missing address add `--tls-san`, for "not yet valid" fix the clock, and for "unknown authority" use this cluster's token
remedy_if:
  - sign: join-x509
    pattern: '(valid for .*, not|validate certificate for) (?P<host>[\w.:-]*\w)'
    remedy:
      - "the certificate does not cover {host}: add `--tls-san {host}` on the servers and restart them, or connect to an address that it covers"
  - sign: registry-ca-set
    remedy:
      - "a `ca_file` is set, but it applies only to the host and port that it stands under in `configs` of /etc/rancher/k3s/registries.yaml: compare that key with the address in the error, which for a mirror is its endpoint, then restart k3s"
  - sign: join-x509
    pattern: '(/v2/|[Pp]ull).*unknown authority'
    remedy:
      - "give the node the registry's CA: `ca_file` in /etc/rancher/k3s/registries.yaml, or the system's trust store; a proxy that inspects TLS has its own CA"
  - sign: join-x509
    pattern: 'unknown authority'
    remedy:
      - "the certificate comes from another CA: use this cluster's token or kubeconfig, remove certificates left from an earlier cluster, and check that no proxy or load balancer terminates TLS on the way"
