//! Blocks connections to link-local addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};

use http::Uri;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::net::{TcpStream, lookup_host};

/// A DNS resolver that omits link-local addresses.
pub(crate) struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        // `reqwest` replaces port 0 with the port of the URL.
        Box::pin(async move { Ok(Box::new(resolve(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}

/// Opens a TCP connection for a protocol other than HTTP, such as LDAP.
///
/// # Errors
///
/// Fails if the host cannot be resolved or reached, or has only link-local addresses.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect(resolve(host, port).await?.as_slice()).await
}

/// Returns whether a URL or `HOST:PORT` has a link-local address in standard notation.
///
/// This is for early validation of settings. Every connection is checked again.
pub fn is_link_local_endpoint(endpoint: &str) -> bool {
    let uri = endpoint.parse::<Uri>();
    uri.is_ok_and(|uri| uri.host().is_some_and(is_link_local_literal))
}

pub(crate) fn is_link_local_literal(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse();
    address.is_ok_and(is_link_local)
}

pub(crate) fn blocked_error() -> io::Error {
    io::Error::other("the host has no address that is allowed (link-local addresses are blocked)")
}

/// Returns the addresses of a host that are not link-local.
///
/// # Errors
///
/// Fails if the host cannot be resolved, or has only link-local addresses.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<_> = lookup_host((host, port)).await?.collect();
    addresses.retain(|address| !is_link_local(address.ip()));
    if addresses.is_empty() {
        Err(blocked_error())
    } else {
        Ok(addresses)
    }
}

fn is_link_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local(),
        // `fd00:ec2::254` is the EC2 instance metadata service.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || ip.segments() == [0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254]
        }
    }
}
