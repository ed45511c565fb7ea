//! IP networks in CIDR notation.

use std::net::IpAddr;

/// A network, such as `203.0.113.0/24`, or one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: u128,
    mask: u128,
}

impl Network {
    /// Parses an IP address with an optional prefix length. Returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, len) = match text.split_once('/') {
            Some((address, len)) => (address, Some(len.parse::<u32>().ok()?)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let host = bits.checked_sub(len.unwrap_or(bits))?;
        let mask = u128::MAX.checked_shl(host).unwrap_or(0);
        Some(Self {
            address: to_ipv6_bits(address) & mask,
            mask,
        })
    }

    /// Returns whether the network contains `address`. An IPv6 network wider than the IPv4-mapped
    /// range, such as `::/0`, contains no IPv4 addresses.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_wide = self.mask.leading_ones() < 96;
        to_ipv6_bits(address) & self.mask == self.address && !(is_wide && address.is_ipv4())
    }
}

/// Returns the bits of an address, using the IPv4-mapped form for IPv4.
fn to_ipv6_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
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
