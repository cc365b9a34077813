description: nodes reach each other on every VLAN, nothing crosses from one to another, and pods reach pods
steps:
  - name: every node sends back what it gets
    on: all
    run: |
      socat TCP6-LISTEN:7007,ipv6only=0,fork,reuseaddr PIPE >/dev/null 2>&1 &
      socat UDP6-RECVFROM:7007,ipv6only=0,fork PIPE >/dev/null 2>&1 &
      # Linux answers for its IPv4 addresses on every link; from now on only on the one that has the address.
      sysctl -n net.ipv4.conf.all.arp_ignore >/run/arp_ignore
      sysctl -qw net.ipv4.conf.all.arp_ignore=1
  - name: nodes reach each other on every VLAN, by TCP, UDP and full-size frames
    on: all
    within: 30s
    run: |
      for ip in $HARNESS_ADDRESSES; do
        for protocol in tcp udp; do
          exec 3<>/dev/$protocol/$ip/7007
          echo "$HARNESS_NODE to $ip by $protocol" >&3
          timeout 10 head -n 1 <&3 | grep "$HARNESS_NODE"
        done
        case $ip in *:*) size=1452 ;; *) size=1472 ;; esac   # what IPv6's longer header leaves
        busybox ping -q -c 1 -W 5 -s $size $ip
      done
  - name: nothing crosses from one VLAN to another
    on: all
    run: |
      link_to() { ip route get $1 | grep -o 'dev [^ ]*' | cut -c 5-; }
      # Whether an address answers on a link within some seconds.
      answers() {
        case $1 in
          *:*)
            # A route that only what is bound to the link goes by.
            ip route replace $1 dev $2 table 7007
            ip -6 rule add oif $2 lookup 7007
            busybox ping -q -c 1 -W $3 -I $2 $1 && answered=0 || answered=1
            ip -6 rule del oif $2 lookup 7007
            ip route del $1 dev $2 table 7007
            return $answered
            ;;
          *) busybox arping -q -f -w $3 -I $2 $1 ;;
        esac
      }
      links=$(for ip in $HARNESS_ADDRESSES; do link_to $ip; done | sort -u | sed /^lo$/d)
      for ip in $HARNESS_ADDRESSES; do
        right=$(link_to $ip)
        [ $right != lo ] || continue   # this node's own address
        for link in $links; do
          if [ $link = $right ]; then
            answers $ip $link 10
          elif answers $ip $link 3; then
            echo "$ip answers on $link, too"
            exit 1
          fi
        done
      done
  - name: pods that run
    # Those of jobs may end at any moment.
    run: >-
      k3s kubectl get pods -A --field-selector status.phase=Running,spec.restartPolicy=Always
      -o jsonpath='{.items[*].status.podIPs[*].ip}'
    save_as: PODS
  - name: pods reach pods
    on: all
    run: |
      for pod in $(ip netns list | grep -o '^cni-[^ ]*'); do
        # Pods that are being started or ended are left out.
        own=$(ip netns exec $pod ip -o address) || continue
        grep -qwF "$(printf '%s\n' $PODS)" <<<"$own" || continue
        for ip in $PODS; do ip netns exec $pod busybox ping -q -c 1 -W 5 $ip; done
      done
  - name: nodes are as before
    on: all
    run: pkill -f :7007 || true; sysctl -qw net.ipv4.conf.all.arp_ignore=$(cat /run/arp_ignore)
    always: true
