# Needs a real kubelet: checks that pods run before and after steps disrupt k3s. `ci/real-k3s workload` runs it.
name: workload
description: a workload keeps running, or recovers, when k3s is disrupted
profile: simple
image: debian-k3s
# The node has no internet access, so its pods run an image built from its own busybox.
k3s_config: {pause-image: docker.io/library/box:1}
nodes:
  - {name: server-1, role: server}
before_k3s:
  - name: build a busybox image for k3s to import
    run: |
      cd $(mktemp -d)
      install -D /usr/bin/busybox root/bin/busybox
      tar -C root -cf layer.tar .
      layer=$(sha256sum layer.tar | cut -d ' ' -f 1)
      echo '{"architecture": "amd64", "os": "linux", "config": {"Entrypoint": ["busybox"], "Cmd": ["sleep", "1000000000"],
             "Env": ["PATH=/bin"]}, "rootfs": {"type": "layers", "diff_ids": ["sha256:'$layer'"]}}' > config.json
      echo '[{"Config": "config.json", "RepoTags": ["docker.io/library/box:1"], "Layers": ["layer.tar"]}]' > manifest.json
      mkdir -p /var/lib/rancher/k3s/agent/images
      tar -cf /var/lib/rancher/k3s/agent/images/box.tar layer.tar config.json manifest.json
steps:
  - apply: app.yaml
  - wait: deployment/app
    for: Available
  - name: the app answers
    run: curl -fsS http://localhost:8080/hostname
    expect: {output: app}
  - k3s: snapshot
    save_as: GOOD
  - k3s: restart
  - wait: cluster
  - name: its container was not restarted
    run: k3s kubectl get pods -l app=app -o jsonpath='{.items[*].status.containerStatuses[*].restartCount}'
    expect: {output: "0"}
  - delete: app.yaml
  - k3s: restore
    from: $GOOD
  - wait: deployment/app
    for: Available
  - node: reboot
    on: server-1
  - wait: deployment/app
    for: Available
  - name: the app answers again
    run: curl -fsS http://localhost:8080/hostname
    within: 1m
