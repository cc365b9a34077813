id: NAME-RESOLUTION
kind: look-alike
name: the server's name does not resolve
summary: The joining node was given a server name that it cannot resolve.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: join-no-name
    meaning: fatal_unless_recovered
    says: the server's name does not resolve
    anchors: ["no such host", "server misbehaving", "Temporary failure in name resolution", "dial tcp: lookup"]
    pattern: '(failed to get CA certs|CA cert validation failed|/cacerts|(:|port )(6443|9345)\b).*(no such host|server misbehaving|dial tcp: lookup \S+.*(i/o timeout|refused)|Temporary failure in name resolution)'
    examples: ['level=fatal msg="starting kubernetes: preparing server: failed to get CA certs: Get \"https://server-1:6443/cacerts\": dial tcp: lookup server-1 on 127.0.0.53:53: no such host"']
rules:
  - name: unknown name
    all: [[join-no-name]]
    unless_recovered_by: [k3s-up, node-ready, node-registered]
    confidence: high
    because: the name did not resolve, so no connection was attempted
explains: [NOT-READY-YET]
looks_like: [FM-4]
check: "`getent hosts NAME` on the node finds no address"
remedy:
  - use the server's IP address, or add the name to /etc/hosts on every node
remedy_if:
  - sign: join-no-name
    pattern: 'lookup (?P<host>[\w.-]+)'
    remedy:
      - "check `getent hosts {host}` on the joining node; add {host} to DNS or to /etc/hosts on every node, or use the server's IP address"
