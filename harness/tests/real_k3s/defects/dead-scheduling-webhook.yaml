# No pod outside kube-system gets a node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: dead-scheduling}
webhooks:
  - name: dead.example.com
    clientConfig: {url: "https://127.0.0.1:9"}
    rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [pods/binding]}]
    namespaceSelector:
      matchExpressions: [{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system]}]
    admissionReviewVersions: [v1]
    sideEffects: None
