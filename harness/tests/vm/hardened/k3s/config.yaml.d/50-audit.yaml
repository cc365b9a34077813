kube-apiserver-arg+:
  - 'audit-log-path=/var/log/it''s "$HOME" #1 %i \ ü.log'
