description: defects of what apps need beyond the pod network. Those of one check are independent of each other
steps:
  - apply: app.yaml
  - {wait: deployment/app, for: Available}

  - on: agent-1
    run: |
      iptables -t raw -I PREROUTING -p tcp --dport 30000:32767 --syn -j DROP
      iptables -t raw -I PREROUTING -i cni0 -p tcp --dport 10250 -j DROP
      iptables -t raw -I OUTPUT -p tcp --dport 10010 -j DROP
  - on: server-1
    run: |
      iptables -t mangle -I OUTPUT -p tcp --dport 8080 -d 10.42.1.0/24 -m cgroup --path system.slice/k3s-server.service -j DROP
      k3s kubectl -n kube-system get cm local-path-config -o json | sed s/0777/0755/ | k3s kubectl replace -f -
  - wait: cluster
    within: 45s
    name: >-
      finds agent-1 does not answer server-1 on a node port and finds pods on agent-1 do not reach server-1 on network
      and finds an unprivileged pod cannot write to a new volume and finds `kubectl exec` fails for pods on agent-1
      and finds the API server does not reach pods on agent-1 and warns no longer accepts connections on node port 30080 of agent-1
  - {on: agent-1, run: iptables -t raw -F}
  - on: server-1
    run: |
      iptables -t mangle -F OUTPUT
      k3s kubectl -n kube-system get cm local-path-config -o json | sed s/0755/0777/ | k3s kubectl replace -f -

  - apply: dead-extensions.yaml
  - on: agent-1
    run: |
      sed -i '/hairpinMode/s/true/false/' /var/lib/rancher/k3s/agent/etc/cni/net.d/10-flannel.conflist
      iptables -t nat -I POSTROUTING -s 10.42.0.0/16 -o bond0.200 -p tcp --dport 30000:32767 -j ACCEPT
      iptables -t raw -I PREROUTING -p tcp --dport 29000:29999 -j DROP
  - {run: "k3s kubectl -n kube-system get pod -l app.kubernetes.io/name=traefik -o jsonpath='{.items[0].status.podIP}'", save_as: TRAEFIK}
  - {on: all, run: iptables -t raw -I PREROUTING -s $TRAEFIK -p tcp --dport 8080 -j DROP}
  - wait: cluster
    within: 45s
    name: >-
      finds pods on agent-1 do not reach themselves through a Service and finds agent-1 does not masquerade its pods
      and finds agent-1 does not answer server-1 on the host port and finds ServiceLB has not started its pods
      and finds does not reach a pod through a new Ingress and finds `kubectl port-forward` fails
      and finds the aggregated API v1.dead.example.com is not available
  - delete: dead-extensions.yaml
  - {on: all, run: iptables -t raw -F}
  - on: agent-1
    run: |
      sed -i '/hairpinMode/s/false/true/' /var/lib/rancher/k3s/agent/etc/cni/net.d/10-flannel.conflist
      iptables -t nat -D POSTROUTING -s 10.42.0.0/16 -o bond0.200 -p tcp --dport 30000:32767 -j ACCEPT

  - {on: agent-1, run: ip route add unreachable 10.43.0.0/16; iptables -t raw -I PREROUTING -i cni0 -d 10.43.0.1 --proto tcp --syn -j DROP}
  - {wait: cluster, within: 45s, name: finds agent-1 does not reach a Service whose pod is on and finds pods on agent-1 do not reach the Kubernetes API}
  - {on: agent-1, run: ip route delete unreachable 10.43.0.0/16; iptables -t raw -F}

  - {run: "k3s kubectl get pod -l app=app -o jsonpath='{.items[0].status.podIP}'", save_as: APP}
  - {on: agent-1, run: ip route add blackhole $APP; iptables -t raw -I OUTPUT -d 10.42.0.0/24 -p tcp --syn -j DROP}
  - {wait: cluster, within: 45s, name: finds agent-1 does not reach its pod default/app and finds agent-1 does not reach pods on server-1}
  - {on: agent-1, run: ip route delete blackhole $APP; iptables -t raw -F}

  - apply: undeletable-volumes.yaml
  - {on: agent-1, run: sysctl net.ipv4.ip_forward=0}
  - wait: cluster
    within: 90s
    name: finds starting the check's pod has turned it on and finds k3s has not removed the volume
  - delete: undeletable-volumes.yaml
  - delete: app.yaml
