apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      nodeName: agent-1
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: "busybox:1.37", command: [httpd, -f, -p, "8000"]}]
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {type: NodePort, selector: {app: app}, ports: [{port: 8000, nodePort: 30080}]}
