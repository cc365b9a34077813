# Debian 12 with what k3s needs from its host, and nothing that slows down booting on an emulated CPU. This tuning can hide
# bugs, so most of it is taken back unless a scenario has `debian_defaults: false`: see docs/guest-images.md.
#
# One image serves all nodes of a lab; per-node files are delivered in the seed. If your k3s build
# needs more, write a recipe with `extends: debian-k3s` and add packages and files there.
name: debian-k3s
suite: bookworm
disk_mib: 8192

packages:
  - busybox-static # for the initrd
  - ca-certificates
  - conntrack
  - curl
  - e2fsprogs
  - ethtool
  - iproute2
  - ipset
  - iptables
  - kmod
  - linux-image-cloud-{arch}
  - mount
  - openssh-server
  - procps
  - socat
  - systemd
  - systemd-sysv
  - udev

exclude:
  # Keep the folders: some packages create links in them.
  - /usr/share/man/*/?*
  - /usr/share/doc/*
  - /usr/share/info/*
  - /usr/share/locale/*
  - /usr/share/lintian/*
  - /usr/share/bash-completion/*
  - /usr/share/bug/*
  # The hardware database only provides readable names for PCI and USB devices.
  - /usr/lib/udev/hwdb.d/*
  - /lib/udev/hwdb.d/*
  # A link to the empty /etc/modules, which would make systemd-modules-load run at every boot.
  - /etc/modules-load.d/modules.conf
  # systemd runs its generators one by one at every boot. Keep only the one for fstab.
  - /usr/lib/systemd/system-generators/systemd-[!f]*
  - /lib/systemd/system-generators/systemd-[!f]*

binaries:
  k3s: /usr/local/bin/k3s

files:
  # ── SSH: key-only root login, only the seed's host key, no DNS or PAM
  - path: /etc/ssh/sshd_config
    content: |
      HostKey /etc/ssh/ssh_host_ed25519_key
      PermitRootLogin prohibit-password
      PasswordAuthentication no
      KbdInteractiveAuthentication no
      UsePAM no
      UseDNS no
      X11Forwarding no
      PrintMotd no
      PrintLastLog no
      # One connection of the harness carries many channels.
      MaxSessions 64
      MaxStartups 100:30:200
      LoginGraceTime 120
      ClientAliveInterval 0
      AllowTcpForwarding yes
      Subsystem sftp internal-sftp
  # Replaces Debian's unit, which waits for the network and DNS and runs sshd twice (`sshd -t` first). Here sshd starts
  # as early as possible and listens on all addresses, including later ones. With `-r`, it does not re-execute itself
  # for each connection, which saves a third of the login time in an emulated guest. OpenSSH 9.8 and later ignore that option.
  - path: /etc/systemd/system/ssh.service
    content: |
      [Unit]
      Description=OpenBSD Secure Shell server
      DefaultDependencies=no
      Conflicts=shutdown.target
      Before=shutdown.target

      [Service]
      Type=notify
      RuntimeDirectory=sshd
      RuntimeDirectoryMode=0755
      RuntimeDirectoryPreserve=yes
      ExecStart=/usr/sbin/sshd -D -r
      ExecReload=/bin/kill -HUP $MAINPID
      KillMode=process
      Restart=on-failure
      RestartSec=1

      [Install]
      WantedBy=sysinit.target multi-user.target
      Alias=sshd.service
  - path: /etc/motd
    content: ""

  # ── Journal: in memory, and without a rate limit (a crashing k3s writes thousands of lines in a millisecond). The oldest lines are dropped
  #    when it is full. Nothing is compressed: each line of k3s carries k3s's command line, which would be unpacked when the line is
  #    written and again when it is read.
  - path: /etc/systemd/journald.conf.d/10-harness.conf
    content: |
      [Journal]
      Storage=volatile
      RuntimeMaxUse=128M
      RateLimitIntervalSec=0
      RateLimitBurst=0
      Compress=no
      ForwardToSyslog=no
      ForwardToWall=no
      Audit=no

  # ── systemd: no delays at shutdown, no status lines on the console
  - path: /etc/systemd/system.conf.d/10-harness.conf
    content: |
      [Manager]
      ShowStatus=no
      DefaultTimeoutStopSec=20s
      DefaultTasksMax=infinity

  # ── Kernel settings for k3s and the kubelet. The units below load br_netfilter and overlay, as k3s's own units
  #    do. br_netfilter passes bridged frames to iptables by default. `protect-kernel-defaults` requires the last four.
  - path: /etc/sysctl.d/90-k3s.conf
    content: |
      net.ipv4.ip_forward = 1
      net.ipv6.conf.all.forwarding = 1
      net.ipv4.conf.all.rp_filter = 0
      net.ipv4.conf.default.rp_filter = 0
      fs.inotify.max_user_instances = 8192
      fs.inotify.max_user_watches = 524288
      vm.overcommit_memory = 1
      vm.panic_on_oom = 0
      kernel.panic_on_oops = 1
      kernel.panic = 10
  - path: /etc/fstab
    content: |
      # The root is mounted by the initrd; there is no swap, as kubelet wants it.
  - path: /etc/resolv.conf
    content: |
      nameserver 10.0.2.3
  - path: /etc/systemd/network/99-default.link
    content: |
      # No renaming and no new addresses: names and addresses come from the lab's own .link files, before this one.
      [Match]
      OriginalName=*
      [Link]
      NamePolicy=
      MACAddressPolicy=none

  # ── udev: trigger only network links and disks, not every device (each costs a worker, a pass over the rules and
  #    often an unused module)
  - path: /etc/systemd/system/systemd-udev-trigger.service.d/10-harness.conf
    content: |
      [Service]
      ExecStart=
      ExecStart=-udevadm trigger --type=devices --action=add --subsystem-match=net --subsystem-match=block

  # ── k3s: installed, not enabled; the harness writes /etc/default/k3s-* and starts them
  - path: /etc/systemd/system/k3s-server.service
    content: |
      [Unit]
      Description=k3s server
      Documentation=https://docs.k3s.io
      After=network.target

      [Service]
      Type=notify
      EnvironmentFile=-/etc/default/k3s-server
      ExecStartPre=-/sbin/modprobe -a br_netfilter overlay
      ExecStart=/usr/local/bin/k3s server $K3S_ARGS
      Delegate=yes
      KillMode=process
      Restart=always
      RestartSec=5
      TimeoutStartSec=0
      LimitNOFILE=1048576
      LimitNPROC=infinity
      LimitCORE=infinity
      TasksMax=infinity

      [Install]
      WantedBy=multi-user.target
  - path: /etc/systemd/system/k3s-agent.service
    content: |
      [Unit]
      Description=k3s agent
      Documentation=https://docs.k3s.io
      After=network.target

      [Service]
      Type=notify
      EnvironmentFile=-/etc/default/k3s-agent
      ExecStartPre=-/sbin/modprobe -a br_netfilter overlay
      ExecStart=/usr/local/bin/k3s agent $K3S_ARGS
      Delegate=yes
      KillMode=process
      Restart=always
      RestartSec=5
      TimeoutStartSec=0
      LimitNOFILE=1048576
      LimitNPROC=infinity
      LimitCORE=infinity
      TasksMax=infinity

      [Install]
      WantedBy=multi-user.target

units:
  enable:
    - ssh.service
    - systemd-networkd.service
  mask:
    # Units that wait for the network
    - systemd-networkd-wait-online.service
    - networking.service
    - systemd-network-generator.service
    # Debian's etcd: k3s has its own
    - etcd.service
    # Unused consoles and login sessions
    - getty.target
    - getty@tty1.service
    - serial-getty@ttyS0.service
    - console-getty.service
    - systemd-logind.service
    - systemd-user-sessions.service
    - systemd-ask-password-console.path
    - systemd-ask-password-wall.path
    - systemd-initctl.socket
    # Timers and maintenance, which a short-lived machine does not need
    - apt-daily.timer
    - apt-daily-upgrade.timer
    - dpkg-db-backup.timer
    - e2scrub_all.timer
    - e2scrub_reap.service
    - fstrim.timer
    - systemd-tmpfiles-clean.timer
    - systemd-pstore.service
    - systemd-update-utmp.service
    - systemd-update-utmp-runlevel.service
    # State that the seed sets or that a fresh boot does not need
    - systemd-firstboot.service
    - systemd-machine-id-commit.service
    - systemd-random-seed.service
    - systemd-sysusers.service
    - systemd-hwdb-update.service
    - systemd-journal-flush.service
    - systemd-journal-catalog-update.service
    - systemd-update-done.service
    - systemd-remount-fs.service
    - systemd-repart.service
    - systemd-pcrphase.service
    - systemd-pcrphase-sysinit.service
    - ldconfig.service
    # Device nodes for modules that are loaded on first use; the initrd creates the common ones
    - kmod-static-nodes.service
    - systemd-tmpfiles-setup-dev.service
    # Unused file systems and modules
    - dev-hugepages.mount
    - dev-mqueue.mount
    - sys-kernel-debug.mount
    - sys-kernel-tracing.mount
    - sys-kernel-config.mount
    - sys-fs-fuse-connections.mount
    - proc-sys-fs-binfmt_misc.automount
    - proc-sys-fs-binfmt_misc.mount
    - systemd-binfmt.service
    - modprobe@configfs.service
    - modprobe@dm_mod.service
    - modprobe@drm.service
    - modprobe@efi_pstore.service
    - modprobe@fuse.service
    - modprobe@loop.service
    - cryptsetup.target
    - integritysetup.target
    - veritysetup.target
    - remote-fs.target
