//! DNS resolution with `--resolve` overrides.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use tokio::net::lookup_host;
use tower::Service;

/// A `HOST[:PORT]` and the address it resolves to.
pub type HostOverride = (String, IpAddr);

/// Parses `HOST[:PORT]=IP`.
pub fn parse_override(text: &str) -> Result<HostOverride, String> {
    let parse = || {
        let (host, address) = text.split_once('=')?;
        Some((host.to_ascii_lowercase(), address.parse().ok()?))
    };
    parse().ok_or_else(|| "expected HOST[:PORT]=IP, such as minio.local:9000=10.10.75.1".to_owned())
}

/// Resolves the host names of one server, all of which use the same port.
#[derive(Clone)]
pub(crate) struct Resolver {
    pub(crate) overrides: Vec<HostOverride>,
    pub(crate) port: u16,
    pub(crate) block_link_local: bool,
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let name = name.as_str().to_ascii_lowercase();
        let port = self.port;
        let matches_host =
            |(host, _): &&HostOverride| *host == name || *host == format!("{name}:{port}");
        let overridden = self
            .overrides
            .iter()
            .find(matches_host)
            .map(|(_, address)| *address);
        let block_link_local = self.block_link_local;
        Box::pin(async move {
            let addresses: Vec<_> = match overridden {
                Some(address) => vec![(address, port).into()],
                None if block_link_local => http_client::resolve(&name, port).await?,
                None => lookup_host((name, port)).await?.collect(),
            };
            Ok(addresses.into_iter())
        })
    }
}

/// Returns whether `HOST` or `HOST:PORT` names this machine.
pub fn is_loopback(endpoint: &str) -> bool {
    endpoint
        .parse::<http::uri::Authority>()
        .is_ok_and(|authority| {
            let host = authority.host().trim_matches(['[', ']']);
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_counts_as_loopback() {
        let endpoints = [
            "localhost",
            "127.0.0.2:9000",
            "[::1]:1",
            "10.0.0.1",
            "localhost.example.org",
        ];
        assert_eq!(endpoints.map(is_loopback), [true, true, true, false, false]);
    }
}
