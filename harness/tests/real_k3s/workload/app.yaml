apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data: {hostname: app}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: app}}
    spec:
      # Avoids the need for a network plugin, which a k3s built from source may lack.
      hostNetwork: true
      terminationGracePeriodSeconds: 1
      volumes: [{name: pages, configMap: {name: app}}]
      containers:
        - name: app
          image: docker.io/library/box:1
          imagePullPolicy: Never
          args: [httpd, -f, -p, "8080", -h, /pages]
          volumeMounts: [{name: pages, mountPath: /pages}]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
