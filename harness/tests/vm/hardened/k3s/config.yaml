token: of-another-site
node-external-ip: 203.0.113.7
protect-kernel-defaults: true
etcd-s3-secret-key: 'madeUp$Secret "99"'
kube-apiserver-arg:
  - audit-policy-file=/etc/rancher/k3s/audit.yaml
  - audit-log-path=/var/log/replaced.log
