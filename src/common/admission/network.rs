//! Groups client addresses for limits.

use std::net::IpAddr;

/// Returns the address under which a client is counted: its IPv4 address, or its IPv6 /64.
///
/// One IPv6 host usually controls a whole /64.
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address @ IpAddr::V4(_) => address,
    }
}
