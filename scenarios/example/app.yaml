# A web server with one page, which every node serves on port 30080.
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data:
  index.html: |
    hello
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  # With a single pod, requests to any other node have to cross the network.
  replicas: 1
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app}
    spec:
      containers:
        - name: web
          image: busybox:1.37
          # As a container's first process, httpd would ignore SIGTERM, and delay its node's shutdown.
          command: [sh, -c, "trap exit TERM; httpd -f -p 8080 -h /var/www & wait"]
          readinessProbe:
            httpGet: {path: /, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - {name: pages, mountPath: /var/www}
      volumes:
        - name: pages
          configMap: {name: app}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec:
  type: NodePort
  selector: {app: app}
  ports:
    - {port: 80, targetPort: 8080, nodePort: 30080}
