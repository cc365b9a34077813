#!/usr/bin/perl
# Measures the path between two guests, for `ci/bench relay`. It needs only Debian's perl-base.
#
#   path.pl            serves on port 7000
#   path.pl ADDRESS    prints the TCP throughput to that server in bytes per second, and the median round trip in seconds
use strict;
use warnings;
use IO::Socket::INET;
use Socket qw(IPPROTO_TCP TCP_NODELAY);

my ($port, $round_trips, $seconds, $chunk) = (7000, 501, 2, 1 << 18);

# clock_gettime(CLOCK_MONOTONIC) on x86-64.
sub now {
    my $time = "\0" x 16;
    syscall(228, 1, $time) == 0 or die "failed to read the clock: $!";
    my ($whole, $nanoseconds) = unpack 'q2', $time;
    return $whole + $nanoseconds / 1e9;
}

my $bytes;
if (!@ARGV) {
    my $server = IO::Socket::INET->new(LocalPort => $port, Listen => 4, ReuseAddr => 1) or die "failed to listen: $@";
    while (my $client = $server->accept) {
        $client->setsockopt(IPPROTO_TCP, TCP_NODELAY, 1);
        sysread($client, $bytes, 1) and syswrite($client, $bytes) for 1 .. $round_trips;
        1 while sysread $client, $bytes, $chunk;
    }
    exit;
}

my $server = IO::Socket::INET->new("$ARGV[0]:$port") or die "failed to connect: $@";
$server->setsockopt(IPPROTO_TCP, TCP_NODELAY, 1);
my @times;
for (1 .. $round_trips) {
    my $asked = now();
    syswrite($server, 'x') and sysread($server, $bytes, 1) or die "no answer: $!";
    push @times, now() - $asked;
}
my ($block, $sent, $began) = ("\0" x $chunk, 0, now());
$sent += syswrite($server, $block) // die "failed to send: $!" while now() - $began < $seconds;
# The server closes the connection when it has read everything.
$server->shutdown(1);
sysread $server, $bytes, 1;
printf "%.0f %.6f\n", $sent / (now() - $began), (sort { $a <=> $b } @times)[$round_trips / 2];
