id: API-SERVICE-503
kind: look-alike
name: an aggregated API returns 503
summary: >-
  An aggregated API (usually metrics.k8s.io) is unavailable, so anything that needs full API discovery hangs or fails:
  namespace deletion, helm, kubectl. Find out why its pod is not serving.
class: timing
attribution: product
worst_effect: pods-fail
phases: [settle, verify]
signs:
  - name: api-list-incomplete
    meaning: fatal_unless_recovered
    at_startup: true
    says: API discovery is incomplete because an aggregated API is unavailable
    anchors: ["complete list of server APIs", "api discovery: ", "(ServiceUnavailable)", "etrics API not available"]
    pattern: '\(ServiceUnavailable\).*\((get|list) \S+\.\S+\.k8s\.io\)|[Mm]etrics API not available|unable to retrieve the complete list of server APIs'
    unless: 'grep|echo |(resource_quota_controller|garbagecollector)\.go:'
    examples:
      - 'Error from server (ServiceUnavailable): the server is currently unable to handle the request (get nodes.metrics.k8s.io)'
      - 'error: Metrics API not available'
      - 'error: unable to retrieve the complete list of server APIs: metrics.k8s.io/v1beta1: the server is currently unable to handle the request'
  - name: api-list-stays-incomplete
    meaning: fatal_unless_recovered
    says: the cluster's controllers could not discover an aggregated API for minutes
    anchors: ["complete list of server APIs"]
    pattern: '(resource_quota_controller|garbagecollector)\.go:.*unable to retrieve the complete list of server APIs'
    counts: {at_least: 2, within_s: 900, lasting_s: 180}
  - name: aggregated-api-unavailable
    meaning: symptom
    at_startup: true
    says: an aggregated API is unavailable
    anchors: ["FailedDiscoveryCheck", "MissingEndpoints", "ResponseCode: 503", "ouldn't get resource list for", "missing response from https", "ServiceNotFound)"]
    pattern: '\((FailedDiscoveryCheck|MissingEndpoints|ServiceNotFound)\)|Reason: +(FailedDiscoveryCheck|MissingEndpoints)|loading OpenAPI spec.*ResponseCode: 503|retrieve openAPI spec, http error: ResponseCode: 503|[Cc]ouldn.t get resource list for|failing or missing response from https'
    counts: {at_least: 2, within_s: 1800}
    unless: 'grep|echo |exited: '
    examples:
      - 'v1beta1.metrics.k8s.io   kube-system/metrics-server   False (FailedDiscoveryCheck)   12m'
      - 'E0905 14:47:55.129404       1 controller.go:116] loading OpenAPI spec for "v1beta1.metrics.k8s.io" failed with: failed to retrieve openAPI spec, http error: ResponseCode: 503, Body: service unavailable'
  - name: scrape-failed
    meaning: neutral
    says: metrics-server could not read a node's metrics
    anchors: ["Failed to scrape node"]
    pattern: 'Failed to scrape node.*(no route to host|i/o timeout|deadline exceeded|x509: )'
    examples: ['E0410 08:00:25.100000       1 scraper.go:149] "Failed to scrape node" err="dial tcp 10.0.0.12:10250: connect: no route to host" node="w1"']
  - name: scrapes-keep-failing
    meaning: fatal_unless_recovered
    at_startup: true
    says: metrics-server could not reach a node's kubelet
    anchors: ["Failed to scrape node"]
    pattern: 'Failed to scrape node.*(no route to host|i/o timeout|deadline exceeded|x509: )'
  - name: aggregated-api-back
    meaning: recovery
    says: the aggregated API is available
    anchors: ["metrics-server   True", "successfully rolled out", "metrics.k8s.io condition met", "metrics-server condition met", "CPU(cores)"]
    pattern: 'metrics-server +True|metrics-server\W+successfully rolled out|(metrics\.k8s\.io|metrics-server) condition met|^NAME +CPU\(cores\)'
    examples: ['v1beta1.metrics.k8s.io   kube-system/metrics-server   True   12m']
rules:
  - name: API discovery incomplete
    shows: symptom
    possibilities: [API-SERVICE-503, OVERLAY-DEAD, FIREWALL]
    all: [[api-list-incomplete, api-list-stays-incomplete]]
    unless_recovered_by: [aggregated-api-back, pods-run, k3s-says-up, vm-test-passed]
    last_resort: true
    confidence: medium
    because: API discovery failed because of an aggregated API
  - name: no metrics of a node
    shows: symptom
    possibilities: [FIREWALL, API-SERVICE-503]
    all: [[scrapes-keep-failing]]
    unless_recovered_by: [aggregated-api-back, vm-test-passed]
    last_resort: true
    confidence: low
    because: metrics-server could not read a kubelet, and it is unavailable until it has read one
  - name: API unavailable, then a failure
    shows: symptom
    possibilities: [API-SERVICE-503, OVERLAY-DEAD, FIREWALL]
    all: [[aggregated-api-unavailable], [ci-job-failed, vm-test-failed, other-fatal]]
    ordered: true
    within_s: 120
    none: [{sign: aggregated-api-back, scope: lab}]
    unless_recovered_by: [aggregated-api-back, pods-run, k3s-says-up, node-ready, vm-test-passed]
    last_resort: true
    confidence: low
    because: an aggregated API was unavailable shortly before the failure; every cluster logs these lines in its first minutes
explains: []
looks_like: [FM-1]
check: "the pod behind the API that `kubectl get apiservice | grep False` names is not running; then read its log"
remedy_if:
  - sign: scrape-failed
    pattern: 'x509: '
    remedy:
      - "metrics-server rejects a kubelet's certificate: have the cluster's CA sign the kubelets' serving certificates, or in a test cluster pass it `--kubelet-insecure-tls`"
  - sign: scrape-failed
    pattern: '(?P<address>[0-9]+(\.[0-9]+){3}):(?P<port>[0-9]+)'
    remedy:
      - "metrics-server cannot reach the kubelet at {address}:{port}: check that this node is up, and that its firewall admits the pod network and the other nodes; `kubectl -n kube-system logs -l k8s-app=metrics-server` shows whether other nodes are affected"
remedy:
  - "run `kubectl get apiservice | grep False`, then describe the backing pod and read its logs (`kubectl -n kube-system get pods -l k8s-app=metrics-server -o wide`)"
  - "if the pod is running but the server cannot reach it, check the overlay network (UDP 8472) and port 10250 between the nodes"
  - "if you do not need it, disable it with `--disable=metrics-server` (RKE2: `disable: rke2-metrics-server`) or delete the orphaned APIService"
prevention:
  - no phase waits for an aggregated API; only a node's own condition determines whether it is up
references:
  - https://github.com/k3s-io/k3s/issues/5344
