# A web server for the scenarios in this folder. Each of three nodes has one pod, and serves only that one on port 30080.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}
      containers:
        - name: web
          image: busybox:1.37
          # As a container's first process, httpd would ignore SIGTERM, and delay its node's shutdown.
          command: [sh, -c, "trap exit TERM; echo hello >/tmp/index.html; httpd -f -p 8080 -h /tmp & wait"]
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 5
            timeoutSeconds: 5
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: NodePort
  externalTrafficPolicy: Local
  selector: {app: web}
  ports:
    - {port: 80, targetPort: 8080, nodePort: 30080}
