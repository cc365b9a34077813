# own-cni.yaml, with bridge-cni.yaml and app.yaml beside it
name: own-cni
description: a cluster without flannel, on which a step installs another CNI
profile: simple
registries: [docker.io]
k3s_config:
  flannel-backend: none
  disable-network-policy: true
  cluster-cidr: 10.52.0.0/16
nodes:
  - {name: server-1, role: server}
steps:                                  # the node is not Ready yet
  - apply: bridge-cni.yaml
  - wait: cluster                       # now it has to be
  - apply: app.yaml
  - {wait: deployment/app, for: Available, within: 3m}
  - {run: "curl -fsS -m 5 http://$HARNESS_NODE:30080", within: 1m, expect: {output: hello}}
