apiVersion: v1
kind: ConfigMap
metadata: {name: canary}
data: {text: 1-will-rot}
