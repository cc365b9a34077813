id: TOKEN-REJECTED
kind: look-alike
name: join token rejected
summary: The server responded but rejected the joiner's token, or sent data that the token cannot decrypt.
class: configuration
attribution: configuration
deliberate_cause: any-node
signs:
  - name: token-rejected
    meaning: fatal_unless_recovered
    says: the server rejected the token
    anchors: ["token is not valid", "failed to validate token", "failed to normalize token", "message authentication failed", "not authorized", "server-bootstrap: 401", "CA hash does not match"]
    pattern: 'server-bootstrap: 401 Unauthorized|token CA hash does not match|token is not valid|failed to validate token|failed to normalize token|bootstrap.*message authentication failed|retrieve configuration from server: not authorized'
    examples:
      - 'time="2024-02-02T08:45:29Z" level=fatal msg="starting kubernetes: preparing server: failed to validate token: https://10.0.0.1:6443/v1-k3s/server-bootstrap: 401 Unauthorized"'
      - 'level=fatal msg="starting kubernetes: preparing server: https://10.0.0.1:6443/v1-k3s/server-bootstrap: 401 Unauthorized"'
      - 'level=fatal msg="starting kubernetes: preparing server: token CA hash does not match the Cluster CA certificate hash: 1 != 2"'
      - 'level=error msg="token is not valid: https://127.0.0.1:6444/apis: 401 Unauthorized"'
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
  - give the joiner the token from /var/lib/rancher/k3s/server/token on the first server
