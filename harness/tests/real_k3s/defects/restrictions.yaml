apiVersion: v1
kind: Namespace
metadata: {name: kube-system, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: Node
metadata: {name: agent-1}
spec: {unschedulable: true, taints: [{key: dedicated, effect: NoSchedule}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-dns, namespace: kube-system}
spec: {podSelector: {}, ingress: [{ports: [{port: 53, protocol: UDP}]}]}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: requires-limits, namespace: kube-system}
spec: {hard: {limits.cpu: "8", limits.memory: 8Gi}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: no-pods, namespace: default}
spec: {hard: {pods: "0"}}
