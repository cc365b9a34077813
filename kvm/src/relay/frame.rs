//! Reads the header of an Ethernet frame. Frames come from guests, so nothing about them is assumed.

use std::net::IpAddr;

/// Destination, source and type.
const HEADER_BYTES: usize = 14;
/// An 802.1Q tag.
const TAG_BYTES: usize = 4;
/// The longest frame that `vde_switch` carries whole: a header, a tag and 1500 bytes.
pub(super) const LONGEST_BYTES: usize = HEADER_BYTES + TAG_BYTES + 1500;
/// The shortest frame of Ethernet, without its checksum.
const SHORTEST_BYTES: usize = 60;

const TAGGED: u16 = 0x8100;
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const ARP: u16 = 0x0806;
const RARP: u16 = 0x8035;
/// The type of IEEE 802.3's slow protocols, of which LACP is one.
pub(super) const SLOW_PROTOCOLS: u16 = 0x8809;
const TCP: u8 = 6;
const UDP: u8 = 17;
const ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;

pub(super) type Address = [u8; 6];

/// A frame with a whole header, and no longer than a switch carries.
#[derive(Debug, Clone, Copy)]
pub(super) struct Frame<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) vlan: Option<u16>,
    ethertype: u16,
    /// What follows the header and the tag.
    pub(super) payload: &'a [u8],
}

impl<'a> Frame<'a> {
    pub(super) fn read(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len() > LONGEST_BYTES {
            return None;
        }
        let (vlan, ethertype, payload) = match bytes.get(12..)? {
            [0x81, 0x00, a, b, c, d, payload @ ..] => (Some(u16::from_be_bytes([a & 0x0f, *b])), [*c, *d], payload),
            [0x81, 0x00, ..] => return None,
            [a, b, payload @ ..] => (None, [*a, *b], payload),
            _ => return None,
        };
        Some(Self { bytes, vlan, ethertype: u16::from_be_bytes(ethertype), payload })
    }

    pub(super) fn source(&self) -> Address {
        let bytes = self.bytes;
        [bytes[6], bytes[7], bytes[8], bytes[9], bytes[10], bytes[11]]
    }

    /// Whether it is a broadcast or a multicast.
    pub(super) fn is_for_group(&self) -> bool {
        self.bytes[0] & 1 == 1
    }

    /// Whether it belongs to the negotiation between a bond and its switch, which ends at the other end of the cable.
    pub(super) fn is_lacp(&self) -> bool {
        self.ethertype == SLOW_PROTOCOLS && self.vlan.is_none()
    }

    /// Whether a machine with these addresses has no use for it: it asks for another address, or is meant for switches.
    pub(super) fn is_overheard_by(&self, own: &[IpAddr]) -> bool {
        self.ethertype == RARP || self.asks_for().is_some_and(|asked| !own.contains(&asked))
    }

    /// The address that it asks for, if it is an ARP request (RFC 826) or a neighbour solicitation (RFC 4861).
    fn asks_for(&self) -> Option<IpAddr> {
        let packet = self.payload;
        match self.ethertype {
            ARP if packet.get(6..8)? == [0, 1] => <[u8; 4]>::try_from(packet.get(24..28)?).ok().map(IpAddr::from),
            IPV6 if *packet.get(6)? == ICMPV6 && *packet.get(40)? == NEIGHBOUR_SOLICITATION => {
                <[u8; 16]>::try_from(packet.get(48..64)?).ok().map(IpAddr::from)
            }
            _ => None,
        }
    }

    /// A number that is the same for all frames of a flow: a hash of its IP addresses and ports, or else of its MACs.
    pub(super) fn flow(&self) -> u64 {
        let (addresses, ports) = self.ip_flow().unwrap_or((&self.bytes[..12], &[]));
        let mut hash = 0_u64;
        for part in [addresses, ports] {
            for byte in part {
                hash = hash.wrapping_mul(257).wrapping_add(*byte as u64);
            }
        }
        mix(hash)
    }

    /// The addresses of an IP packet, and its ports. All fragments of a packet count as having none.
    fn ip_flow(&self) -> Option<(&'a [u8], &'a [u8])> {
        let packet = self.payload;
        let (addresses, protocol, header_bytes) = match self.ethertype {
            IPV4 if packet.len() >= 20 => {
                let is_fragment = packet[6] & 0x3f != 0 || packet[7] != 0;
                (&packet[12..20], if is_fragment { 0 } else { packet[9] }, usize::from(packet[0] & 0x0f) * 4)
            }
            IPV6 if packet.len() >= 40 => (&packet[8..40], packet[6], 40),
            _ => return None,
        };
        let ports = if matches!(protocol, TCP | UDP) { packet.get(header_bytes..header_bytes + 4) } else { None };
        Some((addresses, ports.unwrap_or_default()))
    }
}

/// Makes every bit of the result depend on every bit of `number`, as the SplitMix64 generator does.
pub(super) fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// A broadcast that shows switches where an address is, and that hosts ignore: a reverse ARP request (RFC 903).
pub(super) fn announcement(address: Address, vlan: Option<u16>) -> Vec<u8> {
    let mut frame = [[0xff; 6], address].concat();
    frame.extend(vlan.into_iter().flat_map(|vlan| [TAGGED, vlan]).chain([RARP]).flat_map(u16::to_be_bytes));
    // Ethernet, IPv4, the lengths of their addresses, and the operation.
    frame.extend([0, 1, 8, 0, 6, 4, 0, 3]);
    frame.extend([&address[..], &[0; 4], &address[..]].concat());
    frame.resize(SHORTEST_BYTES, 0);
    frame
}
