description: every node is rebooted and recovers on its own
steps:
  - node: reboot
    on: all
  - wait: cluster
