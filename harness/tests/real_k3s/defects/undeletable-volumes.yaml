apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: undeletable-volumes}
webhooks:
  - name: dead.example.com
    clientConfig: {url: "https://127.0.0.1:9"}
    rules: [{operations: [DELETE], apiGroups: [""], apiVersions: [v1], resources: [persistentvolumes]}]
    admissionReviewVersions: [v1]
    sideEffects: None
