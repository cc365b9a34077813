//! The address families of a cluster: IPv4, IPv6 or both. If only one can be used, the first is chosen. Source: k3s
//! `pkg/cli/server/server.go`, `pkg/agent/run.go`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An address range of a cluster, for its pods or its services.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cidr {
    first: IpAddr,
    prefix: u8,
}

impl Cidr {
    /// Reads `10.42.0.0/16` or `fd00:42::/56`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (first, prefix) = text.split_once('/')?;
        let (first, prefix): (IpAddr, u8) = (first.parse().ok()?, prefix.parse().ok()?);
        let longest = if first.is_ipv4() { 32 } else { 128 };
        (prefix <= longest).then_some(Self { first, prefix })
    }

    /// The address at offset `number` in the range.
    pub(crate) fn address(self, number: u32) -> IpAddr {
        self.nth(u128::from(number))
    }

    fn nth(self, number: u128) -> IpAddr {
        match self.first {
            IpAddr::V4(first) => {
                Ipv4Addr::from_bits(first.to_bits().wrapping_add(u32::try_from(number).unwrap_or(0))).into()
            }
            IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits().wrapping_add(number)).into(),
        }
    }

    /// The per-node pod ranges, in kube-controller-manager's default size.
    pub(crate) fn node_ranges(self) -> impl Iterator<Item = Self> {
        let (prefix, width) = if self.first.is_ipv4() { (24, 32) } else { (64, 128) };
        let count = if self.prefix <= prefix { 1_u128 << (prefix - self.prefix) } else { 0 };
        (0..count).map(move |n| Self { first: self.nth(n << (width - prefix)), prefix })
    }

    pub(crate) fn is_ipv6(self) -> bool {
        self.first.is_ipv6()
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

/// The address by which a server's own components reach each other, in the family of the first service range.
pub(crate) fn loopback(services: &[Cidr]) -> IpAddr {
    if services.first().is_some_and(|first| first.is_ipv6()) {
        Ipv6Addr::LOCALHOST.into()
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}

/// Formats the address as the host part of a URL.
pub(crate) fn url_host(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    }
}

/// Joins values with `between`, as k3s writes lists.
pub(crate) fn joined<T: fmt::Display>(values: &[T], between: &str) -> String {
    values.iter().map(T::to_string).collect::<Vec<_>>().join(between)
}

/// The error message if pods, services and the node are not of the same families; `None` if they are.
pub(crate) fn mismatch(pods: &[Cidr], services: &[Cidr], node: &[IpAddr]) -> Option<String> {
    let has_both = |families: &[bool]| families.contains(&true) && families.contains(&false);
    let of = |cidrs: &[Cidr]| cidrs.iter().map(|cidr| cidr.is_ipv6()).collect::<Vec<_>>();
    let (of_pods, of_services) = (of(pods), of(services));
    let of_node: Vec<bool> = node.iter().map(IpAddr::is_ipv6).collect();
    let (what, other) = if of_pods.first() != of_services.first() || has_both(&of_pods) != has_both(&of_services) {
        ("service-cidr", joined(services, " "))
    } else if !has_both(&of_node) && (has_both(&of_pods) || of_pods.first() != of_node.first()) {
        ("node-ip", joined(node, " "))
    } else {
        return None;
    };
    let pods = joined(pods, " ");
    Some(format!(
        "cluster-cidr: [{pods}] and {what}: [{other}], must share the same IP version (IPv4, IPv6 or dual-stack)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidrs(text: &str) -> Vec<Cidr> {
        text.split(',').map(|text| Cidr::parse(text).unwrap()).collect()
    }

    #[test]
    fn addresses_and_node_ranges_start_at_the_first_address() {
        for (text, first, parts) in [
            ("10.42.0.0/16", "10.42.0.1", ["10.42.0.0/24", "10.42.1.0/24"]),
            ("fd00:42::/56", "fd00:42::1", ["fd00:42::/64", "fd00:42:0:1::/64"]),
        ] {
            let cidr = Cidr::parse(text).unwrap();
            assert_eq!(cidr.address(1).to_string(), first);
            assert_eq!(cidr.node_ranges().take(2).map(|part| part.to_string()).collect::<Vec<_>>(), parts);
        }
        assert_eq!(Cidr::parse("10.42.0.0/24").unwrap().node_ranges().count(), 1);
        assert_eq!(Cidr::parse("10.42.0.0/25").unwrap().node_ranges().count(), 0);
        for wrong in ["10.42.0.0", "10.42.0.0/33", "fd00::/129", "nonsense/8"] {
            assert_eq!(Cidr::parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn mismatched_families_are_rejected() {
        let check = |pods: &str, services: &str, node: &str| {
            let node: Vec<IpAddr> = node.split(',').map(|ip| ip.parse().unwrap()).collect();
            mismatch(&cidrs(pods), &cidrs(services), &node)
        };
        let (v4, v6) = (["10.42.0.0/16", "10.43.0.0/16", "10.0.0.1"], ["fd00:42::/56", "fd00:43::/112", "fd00::1"]);
        let both = |n: usize| format!("{},{}", v4[n], v6[n]);
        assert_eq!(check(v4[0], v4[1], v4[2]), None);
        assert_eq!(check(v6[0], v6[1], v6[2]), None);
        assert_eq!(check(&both(0), &both(1), &both(2)), None);
        assert_eq!(check(v6[0], v6[1], &both(2)), None);
        let refused = check(&both(0), v4[1], &both(2)).unwrap();
        assert!(
            refused.starts_with("cluster-cidr: [10.42.0.0/16 fd00:42::/56] and service-cidr: [10.43.0.0/16], must")
        );
        let refused = check(&both(0), &both(1), v4[2]).unwrap();
        assert!(refused.contains("] and node-ip: [10.0.0.1], must share the same IP version"), "{refused}");
        assert!(check(v4[0], v4[1], v6[2]).is_some());
    }
}
