# `ci/real-k3s flags` compares the harness's table of flags with the help of the k3s under test.
name: flags
description: the harness knows every flag of this k3s, and the settings that it has got wrong before work
profile: simple
k3s_config:
  etcd-snapshot-dir: /srv/snapshots
  helm-controller-arg: [default-job-image=rancher/klipper-helm:none]
  write-kubeconfig-name: edge
k3s_args: [--etcd-s3-secret-key=s3cret-of-the-site]
nodes:
  - {name: server-1, role: server}
before_k3s:
  - {run: k3s server --help, save_as: SERVER_HELP}
  - {run: k3s agent --help, save_as: AGENT_HELP}
  - host: ./compare-flags
  - run: mkdir /srv/snapshots
steps:
  - k3s: snapshot
  - name: k3s publishes no secret
    run: |
      annotations=$(k3s kubectl get node server-1 -o jsonpath='{.metadata.annotations}')
      [[ $annotations = *K3S_ARGS* && $annotations != *of-the-site* ]]
