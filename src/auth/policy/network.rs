//! IP networks in CIDR notation.

use std::net::IpAddr;

use ipnet::IpNet;

/// A network, such as `203.0.113.0/24`, or one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Parses an IP address with an optional prefix length. Returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        // `IpNet::from_str` rejects prefix lengths such as `008`, which stored policies may contain.
        let network = match text.split_once('/') {
            Some((address, len)) => IpNet::new(address.parse().ok()?, len.parse().ok()?).ok()?,
            None => text.parse::<IpAddr>().ok()?.into(),
        };
        Some(Self(network.trunc()))
    }

    /// Returns whether the network is wider than /8 for IPv4 or /32 for IPv6, which AWS considers
    /// public.
    pub(super) fn is_broad(&self) -> bool {
        match self.0 {
            IpNet::V4(network) => network.prefix_len() < 8,
            IpNet::V6(network) if network.addr().to_ipv4_mapped().is_some() => {
                network.prefix_len() < 96 + 8
            }
            IpNet::V6(network) => network.prefix_len() < 32,
        }
    }

    /// Returns whether the network contains `address`. An IPv6 network wider than the IPv4-mapped
    /// range, such as `::/0`, contains no IPv4 addresses.
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.0, address.to_canonical()) {
            (IpNet::V6(network), IpAddr::V4(address)) => {
                network.prefix_len() >= 96 && network.contains(&address.to_ipv6_mapped())
            }
            (network, address) => network.contains(&address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contains_addresses_with_matching_prefix() {
        for (network, inside, outside) in [
            ("203.0.113.0/24", "203.0.113.9", "203.0.114.9"),
            ("203.0.113.9/24", "::ffff:203.0.113.0", "::1"),
            ("203.0.113.9", "203.0.113.9", "203.0.113.8"),
            ("0.0.0.0/0", "1.2.3.4", "2001:db8::1"),
            ("::ffff:203.0.113.0/120", "203.0.113.9", "203.0.114.9"),
            ("10.0.0.0/008", "10.1.2.3", "11.0.0.0"),
            ("::/0", "2001:db8::1", "1.2.3.4"),
            ("2001:db8::/32", "2001:db8:1::1", "2001:db9::1"),
        ] {
            let contains = |address: &str| {
                let network = Network::parse(network).unwrap();
                network.contains(address.parse().unwrap())
            };
            assert!(contains(inside) && !contains(outside), "{network}");
        }
        for invalid in [
            "",
            "1.2.3",
            "1.2.3.4/33",
            "::/129",
            "1.2.3.4/-1",
            "a/8",
            "/8",
        ] {
            assert_eq!(Network::parse(invalid), None, "{invalid}");
        }
    }
}
