id: CONFIG-MISMATCH
kind: look-alike
name: servers are configured differently
summary: This server's critical settings differ from those of the first server.
class: configuration
attribution: configuration
worst_effect: k3s-exits
signs:
  - name: critical-mismatch
    meaning: fatal
    says: critical settings differ between servers
    anchors: ["critical configuration value mismatch", "critical configuration mismatched"]
    pattern: 'critical configuration (value )?mismatch'
    examples: ['level=fatal msg="starting kubernetes: preparing server: failed to validate server configuration: critical configuration value mismatch between servers"']
rules:
  - name: mismatch
    all: [[critical-mismatch]]
    unless_recovered_by: [k3s-says-up, node-ready, node-registered, vm-test-passed]
    ends_wait: at-once
    confidence: high
    because: k3s compared the settings and refused to join
explains: [NOT-READY-YET]
looks_like: [FM-3]
remedy:
  - give all servers the same cluster CIDR, service CIDR, cluster DNS and disabled components
