//! IP networks in CIDR notation.

use std::net::IpAddr;

use ipnet::IpNet;

/// Networks that are not routed on the internet (RFC 6890).
const PRIVATE_NETWORKS: [&str; 7] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "::1",
    "fc00::/7",
];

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

    /// Returns whether the networks together hold more internet addresses than one /8 of IPv4 or
    /// one /32 of IPv6, which AWS considers public. Private networks do not count.
    pub(super) fn are_broad(networks: &[Self]) -> bool {
        let mut networks: Vec<IpNet> = networks
            .iter()
            .map(|network| network.to_canonical())
            .collect();
        for private in PRIVATE_NETWORKS.into_iter().filter_map(Self::parse) {
            networks.retain(|network| !private.0.contains(network));
        }
        networks.sort_unstable_by_key(|network| (network.network(), network.prefix_len()));
        networks.dedup_by(|later, earlier| earlier.contains(&*later));
        let count_addresses = |bits: u8| {
            let family = networks
                .iter()
                .filter(|network| network.max_prefix_len() == bits);
            let sizes =
                family.map(|network| 2_u128.saturating_pow((bits - network.prefix_len()).into()));
            sizes.fold(0, u128::saturating_add)
        };
        count_addresses(32) > 1 << 24 || count_addresses(128) > 1 << 96
    }

    /// Converts an IPv4-mapped network to IPv4.
    fn to_canonical(self) -> IpNet {
        let len = self.0.prefix_len().checked_sub(96);
        match (self.0.addr().to_canonical(), len) {
            (address @ IpAddr::V4(_), Some(len)) => IpNet::new(address, len).unwrap_or(self.0),
            _ => self.0,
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
