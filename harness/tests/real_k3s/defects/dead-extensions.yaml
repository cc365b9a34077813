# What an operator leaves behind if only its pods are removed.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: dead-operator}
webhooks:
  - name: dead.example.com
    clientConfig: {url: "https://127.0.0.1:9"}
    rules:
      - {operations: [CREATE], apiGroups: [apps], apiVersions: [v1], resources: [daemonsets]}
      - {operations: [CONNECT], apiGroups: [""], apiVersions: [v1], resources: [pods/portforward]}
    admissionReviewVersions: [v1]
    sideEffects: None
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.dead.example.com}
spec:
  group: dead.example.com
  version: v1
  groupPriorityMinimum: 100
  versionPriority: 100
  service: {namespace: default, name: dead}
