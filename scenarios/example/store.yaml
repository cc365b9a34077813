# A web server that appends numbers to a file on a volume. Without the `sync`, durable.yaml finds lost writes.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: store}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 10Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: store}
spec:
  selector:
    matchLabels: {app: store}
  template:
    metadata:
      labels: {app: store}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: store}}]
      containers:
        - name: store
          image: busybox:1.37
          volumeMounts: [{name: data, mountPath: /data}]
          command:
            - sh
            - -ec
            - |
              mkdir -p /data/cgi-bin
              touch /data/numbers
              cat > /data/cgi-bin/add <<'END'
              #!/bin/sh -e
              echo "$QUERY_STRING" >> /data/numbers
              sync /data/numbers
              printf 'Content-Type: text/plain\r\n\r\n'
              END
              chmod +x /data/cgi-bin/add
              exec httpd -f -p 8080 -h /data
---
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  type: NodePort
  selector: {app: store}
  ports: [{port: 8080, nodePort: 30081}]
