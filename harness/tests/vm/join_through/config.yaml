cluster-init: true
server: https://k3s.example.org:6443
token: of-another-site
node-ip: 172.16.0.11
data-dir: /srv/k3s
cluster-cidr: 10.52.0.0/16
service-cidr: 10.53.0.0/16
write-kubeconfig-mode: "0600"
disable:
  - servicelb
