id: API-SERVICE-503
kind: look-alike
name: an aggregated API answers 503
summary: >-
  An API that a pod serves for the API server (metrics.k8s.io mostly) is unavailable, and whatever needs the complete list of APIs waits or
  fails: a namespace that is deleted, helm, kubectl. Find out why the pod does not serve it.
class: timing
attribution: product
phases: [settle, verify]
signs:
  - name: api-list-incomplete
    meaning: fatal_unless_recovered
    says: the list of APIs is not complete, because one that a pod serves is not there
    anchors: ["complete list of server APIs", "api discovery: ", "(ServiceUnavailable)", "etrics API not available"]
    pattern: '\(ServiceUnavailable\).*\((get|list) \S+\.\S+\.k8s\.io\)|[Mm]etrics API not available|unable to retrieve the complete list of server APIs'
    unless: 'grep|echo '
    examples:
      - 'Error from server (ServiceUnavailable): the server is currently unable to handle the request (get nodes.metrics.k8s.io)'
      - 'error: Metrics API not available'
      - 'error: unable to retrieve the complete list of server APIs: metrics.k8s.io/v1beta1: the server is currently unable to handle the request'
  - name: aggregated-api-unavailable
    meaning: symptom
    says: an API that a pod serves is not available
    anchors: ["FailedDiscoveryCheck", "MissingEndpoints", "ResponseCode: 503", "ouldn't get resource list for", "missing response from https", "ServiceNotFound)"]
    pattern: '\((FailedDiscoveryCheck|MissingEndpoints|ServiceNotFound)\)|Reason: +(FailedDiscoveryCheck|MissingEndpoints)|loading OpenAPI spec.*ResponseCode: 503|retrieve openAPI spec, http error: ResponseCode: 503|[Cc]ouldn.t get resource list for|failing or missing response from https'
    counts: {at_least: 2, within_s: 1800}
    unless: 'grep|echo |exited: '
    examples:
      - 'v1beta1.metrics.k8s.io   kube-system/metrics-server   False (FailedDiscoveryCheck)   12m'
      - 'E0905 14:47:55.129404       1 controller.go:116] loading OpenAPI spec for "v1beta1.metrics.k8s.io" failed with: failed to retrieve openAPI spec, http error: ResponseCode: 503, Body: service unavailable'
  - name: aggregated-api-back
    meaning: recovery
    says: the API that a pod serves is available
    anchors: ["kube-system/metrics-server   True", "metrics.k8s.io resource manager", "rate Limited Requeue: nothing"]
    pattern: 'kube-system/metrics-server +True'
    examples: ['v1beta1.metrics.k8s.io   kube-system/metrics-server   True   12m']
rules:
  - name: list of APIs not complete
    all: [[api-list-incomplete]]
    unless_recovered_by: [aggregated-api-back, pods-run, k3s-says-up, vm-test-passed]
    last_resort: true
    confidence: medium
    because: a request for all APIs failed over one that a pod serves
  - name: an API not available, and something failed
    all: [[aggregated-api-unavailable], [ci-job-failed, vm-test-failed, other-fatal, k3s-exit]]
    ordered: true
    within_s: 1800
    unless_recovered_by: [aggregated-api-back, pods-run, k3s-says-up, node-ready, vm-test-passed]
    last_resort: true
    confidence: low
    because: an API that a pod serves stayed unavailable, and something failed after it; every cluster prints these lines in its first minutes
explains: []
looks_like: [FM-1]
remedy:
  - "`kubectl get apiservice | grep False`, then the pod behind it: `kubectl -n kube-system get pods -l k8s-app=metrics-server -o wide`, describe, logs"
  - "a pod that runs and is not reached from the server: the overlay between the nodes (UDP 8472), or port 10250 between them"
  - "where nobody needs it: k3s `--disable=metrics-server`, RKE2 `disable: rke2-metrics-server`, or delete the APIService that nothing serves any more"
prevention:
  - no phase waits for an aggregated API; a node counts as up by its own condition
references:
  - https://github.com/k3s-io/k3s/issues/5344
