id: TOKEN-REJECTED
kind: look-alike
name: join token rejected
summary: The server responded but rejected the joining node's token, or sent data that the token cannot decrypt.
class: configuration
attribution: configuration
worst_effect: k3s-exits
deliberate_cause: any-node
signs:
  - name: token-rejected
    meaning: fatal_unless_recovered
    says: the server rejected the token
    anchors: ["token is not valid", "failed to validate token", "failed to normalize token", "failed to normalize server token", "message authentication failed", "not authorized", "server-bootstrap: 401", "CA hash does not match"]
    # Since 2025, "failed to validate token" precedes every error of a joining node's first contact, so only what follows it counts.
    pattern: 'server-bootstrap: 401 Unauthorized|token CA hash does not match|token is not valid|failed to validate token: (.*: )?(401\b|Unauthorized|not authorized|invalid token)|failed to normalize token|(level=fatal|^FATA\[|Shutdown request received).*failed to normalize server token|bootstrap.*message authentication failed|(retrieve configuration from server|failed to bootstrap cluster data|preparing server): not authorized'
    # The request for the CA certificates carries no token. "Not valid yet" is about a pod's token, after a clock has jumped.
    unless: 'failed to validate token: (failed to get CA certs|CA cert validation failed)|token is not valid yet'
    examples:
      - 'time="2024-02-02T08:45:29Z" level=fatal msg="starting kubernetes: preparing server: failed to validate token: https://10.0.0.1:6443/v1-k3s/server-bootstrap: 401 Unauthorized"'
      - 'level=fatal msg="starting kubernetes: preparing server: https://10.0.0.1:6443/v1-k3s/server-bootstrap: 401 Unauthorized"'
      - 'level=fatal msg="starting kubernetes: preparing server: token CA hash does not match the Cluster CA certificate hash: 1 != 2"'
      - 'level=error msg="token is not valid: https://127.0.0.1:6444/apis: 401 Unauthorized"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: not authorized"'
      - 'level=fatal msg="starting kubernetes: preparing server: not authorized"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: token CA hash does not match the Cluster CA certificate hash: 1 != 2"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: invalid token CA hash length"'
      - 'level=info msg="Waiting to retrieve agent configuration; server is not ready: failed to retrieve configuration from server: not authorized"'
      - 'time="2026-11-21T02:44:00Z" level=fatal msg="starting kubernetes: preparing server: failed to normalize server token; must be in format K10<CA-HASH>::<USERNAME>:<PASSWORD> or <PASSWORD>"'
    not_examples:
      # A running server refuses a malformed token for `k3s token rotate`.
      - 'level=error msg="Sending HTTP/1.1 500 response to 127.0.0.1:41234: failed to normalize server token; must be in format K10<CA-HASH>::<USERNAME>:<PASSWORD> or <PASSWORD>"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: failed to get CA certs: Get \"https://10.0.0.1:6443/cacerts\": dial tcp 10.0.0.1:6443: connect: connection refused"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: CA cert validation failed: Get \"https://10.0.0.1:6443/cacerts\": net/http: TLS handshake timeout"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: failed to get CA certs: https://10.0.0.1:6443/cacerts: 401 Unauthorized"'
      - 'level=fatal msg="Error: preparing server: failed to bootstrap cluster data: failed to check if bootstrap data has been initialized: failed to validate token: only https:// URLs are supported, invalid scheme: http://10.0.0.1:6443"'
      # k3s goes on after these two.
      - 'level=warning msg="Skipping cluster configuration validation: not authorized"'
      - 'level=warning msg="Unable to reconcile with remote datastore: not authorized"'
      - 'E1121 02:44:00.101010     611 authentication.go:75] "Unable to authenticate the request" err="[invalid bearer token, service account token is not valid yet]"'
rules:
  - name: rejected token
    all: [[token-rejected]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    ends_wait: after-allowance
    allowance_s: 60
    confidence: high
    because: the server reports that the token is wrong
explains: [NOT-READY-YET]
looks_like: [FM-2]
remedy:
  - give the joining node the token from /var/lib/rancher/k3s/server/token on the first server
remedy_if:
  - sign: token-rejected
    pattern: 'normalize|hash length'
    remedy:
      - "the token is malformed or empty: copy /var/lib/rancher/k3s/server/token from the first server in full, without quotes or line breaks"
