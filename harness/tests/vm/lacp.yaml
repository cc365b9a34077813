name: lacp
description: an 802.3ad bond uses both members, and survives the loss of one
profile: lacp-vlans
debian_defaults: false
nodes:
  - {name: left, role: helper, vcpus: 1, memory_mib: 512}
  - {name: right, role: helper, vcpus: 1, memory_mib: 512}
files:
  # uses PEER MEMBER…: waits until Linux has aggregated exactly these members. Then checks that many connections are all
  # answered, and that exactly these members have carried them, in both directions.
  - path: /usr/local/bin/uses
    mode: "0755"
    content: |
      #!/usr/bin/perl
      use IO::Socket::INET;
      my ($peer, @expected) = @ARGV;
      my @members = qw(eth1 eth2);
      sub value { open my $file, '<', "/sys/class/net/$_[0]" or die "$_[0]: $!"; chomp(my $line = <$file>); $line }
      sub is_aggregated {
        my $member = "$_[0]/bonding_slave";
        value("$member/mii_status") eq 'up' && value("$member/ad_aggregator_id") eq value('bond0/bonding/ad_aggregator')
          && value("$member/ad_actor_oper_port_state") == 63 && value("$member/ad_partner_oper_port_state") == 63
      }
      select undef, undef, undef, 0.1 until "@{[grep { is_aggregated($_) } @members]}" eq "@expected";
      value('bond0/bonding/ad_partner_mac') eq '02:00:00:00:00:01' or die 'the bond has no partner';
      my %before = map { $_ => value($_) } map { ("$_/statistics/tx_packets", "$_/statistics/rx_packets") } @members;
      for (1 .. 200) {
        IO::Socket::INET->new(PeerAddr => "$peer:9", Timeout => 20);
        $!{ECONNREFUSED} or die "connection $_: $@";
      }
      for my $counter ('tx_packets', 'rx_packets') {
        my %frames = map { $_ => value("$_/statistics/$counter") - $before{"$_/statistics/$counter"} } @members;
        print "$counter: @frames{@members}\n";
        "@{[grep { $frames{$_} > 50 } @members]}" eq "@expected" or die "expected traffic on @expected";
      }
steps:
  - &both {run: uses right eth1 eth2, on: left, timeout: 60s}
  - {run: uses left eth1 eth2, on: right, timeout: 60s}
  - name: no carrier
    unplug: eth1
    on: left
    during: [&second {run: uses right eth2, on: left, timeout: 60s}]
  - *both
  - name: no LACP
    drop: eth1
    only: lacp
    on: left
    during: [*second, {run: grep -x 1 /sys/class/net/eth1/carrier, on: left}]
  - *both
  - name: no switch
    switch: off
    on: access-a
    during: [{run: uses left eth2, on: right, timeout: 60s}, *second]
  - *both
  # The switches give up on a guest that is silent for three seconds.
  - node: pause
    on: left
    during: [{host: sleep 4}]
  - *both
