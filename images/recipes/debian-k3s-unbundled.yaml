# For a k3s that does not bundle its programs (built from source without the `data` archive, or packaged by a distribution):
# containerd, runc and the CNI plugins come from Debian, and k3s finds them on its PATH. A released k3s needs none of this.
name: debian-k3s-unbundled
extends: debian-k3s

packages:
  - containerd
  - containernetworking-plugins
  - jq # for the plugin `flannel`
  - runc

files:
  - path: /usr/lib/cni/flannel
    source: flannel-cni.sh
    mode: "0755"
  # k3s looks for `containerd` and for the CNI plugin `host-local` on its PATH; Debian keeps the plugins in /usr/lib/cni.
  - path: /etc/systemd/system/k3s-server.service.d/20-unbundled.conf
    content: |
      [Service]
      Environment=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/cni
  - path: /etc/systemd/system/k3s-agent.service.d/20-unbundled.conf
    content: |
      [Service]
      Environment=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/cni

units:
  mask:
    # k3s starts its own containerd.
    - containerd.service
