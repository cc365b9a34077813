//! Decides which of the guests' frames reach the user-mode network. It does no I/O.
//!
//! The decision is made on the address in each packet, so it does not matter what a name has resolved to.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use kvm::UserNetworkSpec;
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    ETHERNET_HEADER_LEN, EthernetFrame, EthernetProtocol, IPV4_HEADER_LEN, Icmpv4DstUnreachable, Icmpv4Message,
    Icmpv4Packet, IpProtocol, Ipv4Packet, Ipv4Repr,
};

pub(super) const DNS_PORT: u16 = 53;

const fn range(octets: [u8; 4], prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(octets[0], octets[1], octets[2], octets[3]), prefix)
}

/// "This network", loopback, multicast, and the reserved addresses with broadcast (RFC 6890). No option opens them.
const NEVER: [Ipv4Net; 3] = [range([0; 4], 8), range([127, 0, 0, 0], 8), range([224, 0, 0, 0], 3)];
/// Addresses at which clouds serve credentials: link-local ones, Azure's, Alibaba's, and those of Oracle's older cloud.
/// Like this host's own addresses, they are opened only one by one.
const SENSITIVE: [Ipv4Net; 4] = [
    range([169, 254, 0, 0], 16),
    range([168, 63, 129, 16], 32),
    range([100, 100, 100, 200], 32),
    range([192, 0, 0, 0], 24),
];
/// The ranges of private networks (RFC 1918), of carriers and VPNs (RFC 6598), and of benchmarks (RFC 2544).
const PRIVATE: [Ipv4Net; 5] = [
    range([10, 0, 0, 0], 8),
    range([172, 16, 0, 0], 12),
    range([192, 168, 0, 0], 16),
    range([100, 64, 0, 0], 10),
    range([198, 18, 0, 0], 15),
];

/// An address or a range that guests may reach although it is not public.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AllowedRange(Ipv4Net);

impl FromStr for AllowedRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.parse().or_else(|_| text.parse::<Ipv4Addr>().map(Ipv4Net::from));
        let range = parsed.map_err(|_| "expected an IPv4 address or range, such as 10.1.2.3 or 10.1.0.0/16")?;
        if NEVER.iter().any(|never| never.contains(&range)) {
            return Err("nodes cannot reach loopback or multicast addresses; name another address of this machine");
        }
        Ok(Self(range.trunc()))
    }
}

impl fmt::Display for AllowedRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What happens to a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// It is not for the gateway, or is malformed.
    Ignore,
    /// The user-mode network answers it itself: ARP, or a ping of its own addresses.
    Local,
    /// It leaves the lab.
    Forward,
    /// Guests may not reach this address.
    Refuse(Ipv4Addr),
}

pub(super) struct Filter {
    pub(super) spec: UserNetworkSpec,
    pub(super) allowed: Vec<AllowedRange>,
    /// The addresses of this host's interfaces.
    pub(super) own: Vec<Ipv4Addr>,
}

/// The IPv4 packet in a frame, if it has one whose lengths are consistent.
pub(super) fn packet_in(frame: &[u8]) -> Option<Ipv4Packet<&[u8]>> {
    let frame = EthernetFrame::new_checked(frame).ok().filter(|frame| frame.ethertype() == EthernetProtocol::Ipv4)?;
    let packet = Ipv4Packet::new_checked(frame.payload()).ok()?;
    (packet.version() == 4 && usize::from(packet.header_len()) >= IPV4_HEADER_LEN).then_some(packet)
}

impl Filter {
    pub(super) fn decide(&self, frame: &[u8]) -> Decision {
        let Ok(ethernet) = EthernetFrame::new_checked(frame) else { return Decision::Ignore };
        if ethernet.ethertype() == EthernetProtocol::Arp {
            return Decision::Local;
        }
        let UserNetworkSpec { gateway, dns, .. } = self.spec;
        // A switch also floods frames between nodes to this port.
        let is_for_us =
            [gateway, dns].iter().any(|own| UserNetworkSpec::mac_of(*own).octets() == ethernet.dst_addr().0);
        let Some(packet) = packet_in(frame).filter(|_| is_for_us) else { return Decision::Ignore };
        let (to, is_whole) = (packet.dst_addr(), !packet.more_frags() && packet.frag_offset() == 0);
        // TCP and UDP have the destination port at the same place.
        let is_query = to == dns && is_whole && packet.payload().get(2..4) == Some(&DNS_PORT.to_be_bytes());
        match packet.next_header() {
            IpProtocol::Icmp if to == gateway || to == dns => Decision::Local,
            IpProtocol::Tcp | IpProtocol::Udp if is_query => Decision::Forward,
            _ if self.permits(to) => Decision::Forward,
            _ => Decision::Refuse(to),
        }
    }

    fn permits(&self, to: Ipv4Addr) -> bool {
        let is_in = |ranges: &[Ipv4Net]| ranges.iter().any(|range| range.contains(&to));
        let UserNetworkSpec { network, prefix, gateway, dns } = self.spec;
        // The user-mode network takes addresses of the lab's own subnet for this host's loopback.
        let is_in_lab = to == gateway || to == dns || is_in(Ipv4Net::new(network, prefix).ok().as_slice());
        if is_in_lab || is_in(&NEVER) {
            false
        } else if is_in(&SENSITIVE) || self.own.contains(&to) {
            self.allowed.contains(&AllowedRange(to.into()))
        } else {
            !is_in(&PRIVATE) || self.allowed.iter().any(|range| range.0.contains(&to))
        }
    }
}

/// The ICMP error that answers a refused frame, so that its sender does not wait for a timeout. As RFC 1812 requires,
/// later fragments and ICMP errors get none.
pub(super) fn refusal(frame: &[u8], gateway: Ipv4Addr) -> Option<Vec<u8>> {
    const ICMP_HEADER_LEN: usize = 8;
    let packet = packet_in(frame).filter(|packet| packet.frag_offset() == 0)?;
    if packet.next_header() == IpProtocol::Icmp && packet.payload().first() != Some(&Icmpv4Message::EchoRequest.into())
    {
        return None;
    }
    let quoted = &frame[ETHERNET_HEADER_LEN..][..usize::from(packet.header_len()) + packet.payload().len().min(8)];
    let payload_len = ICMP_HEADER_LEN + quoted.len();
    let mut reply = vec![0; ETHERNET_HEADER_LEN + IPV4_HEADER_LEN + payload_len];
    let (request, mut ethernet) = (EthernetFrame::new_unchecked(frame), EthernetFrame::new_unchecked(&mut reply));
    ethernet.set_src_addr(request.dst_addr());
    ethernet.set_dst_addr(request.src_addr());
    ethernet.set_ethertype(EthernetProtocol::Ipv4);
    let mut ip = Ipv4Packet::new_unchecked(ethernet.payload_mut());
    Ipv4Repr {
        src_addr: gateway,
        dst_addr: packet.src_addr(),
        next_header: IpProtocol::Icmp,
        payload_len,
        hop_limit: 64,
    }
    .emit(&mut ip, &ChecksumCapabilities::default());
    ip.payload_mut()[ICMP_HEADER_LEN..].copy_from_slice(quoted);
    let mut icmp = Icmpv4Packet::new_unchecked(ip.payload_mut());
    icmp.set_msg_type(Icmpv4Message::DstUnreachable);
    icmp.set_msg_code(Icmpv4DstUnreachable::CommProhibited.into());
    icmp.fill_checksum();
    Some(reply)
}
