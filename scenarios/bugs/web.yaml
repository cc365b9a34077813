# A web server on agent-1, for the scenarios in this folder. Like many first processes of containers, it ignores SIGTERM.
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: agent-1
  containers:
    - name: web
      image: busybox:1.36 # k3s's own pods use another version, so the node has to pull this one
      command: [httpd, -f, -p, "8080", -h, /]
      readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  clusterIP: 10.43.0.80
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
