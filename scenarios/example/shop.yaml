# shop.yaml, with the folders shop and chart beside it
name: shop
description: a locally built image, installed by a Helm chart
profile: bonding-vlans
registries: [docker.io]
nodes:
  - {name: server-1, role: server}
  - {name: agent-1, role: agent, memory_mib: 1024}
steps:
  - name: build the image
    host: |
      podman build --tag localhost/shop:dev shop
      podman save localhost/shop:dev > shop.tar
  - images: shop.tar
  - host: helm upgrade --install shop ./chart --set image=localhost/shop:dev
  - {wait: deployment/shop, for: Available}
  - name: the shop answers
    run: curl -fsS -m 5 http://$HARNESS_NODE:30081
    on: all
    within: 1m
    expect: {output: the shop is open}
