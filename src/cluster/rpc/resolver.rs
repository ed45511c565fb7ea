//! Resolves a peer's name, and falls back on its last addresses during a DNS outage.
//!
//! An outdated address is harmless, because mutual TLS verifies the node behind it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// How long a lookup may delay a connection to a known address.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The name resolution of one channel.
#[derive(Default)]
pub(crate) struct Resolver {
    known: Vec<SocketAddr>,
    /// A lookup outlives a connection attempt. If one name server is down, every lookup may take
    /// longer than an attempt.
    lookup: Option<BoxFuture<'static, io::Result<Vec<SocketAddr>>>>,
    /// Whether the last result was a fallback.
    pub(crate) is_failing: Arc<AtomicBool>,
}

impl Resolver {
    /// Returns the addresses of `host:port`. Fails only if no lookup has ever succeeded.
    pub(crate) async fn resolve(&mut self, address: &str) -> io::Result<&[SocketAddr]> {
        let address = address.to_owned();
        let lookup = self
            .lookup
            .get_or_insert_with(|| Box::pin(async { Ok(lookup_host(address).await?.collect()) }));
        let time_limit = if self.known.is_empty() {
            Duration::MAX
        } else {
            LOOKUP_TIMEOUT
        };
        let result = timeout(time_limit, lookup).await;
        self.is_failing
            .store(!matches!(result, Ok(Ok(_))), Ordering::Relaxed);
        if let Ok(result) = result {
            self.lookup = None;
            match result {
                Ok(addresses) => self.known = addresses,
                Err(error) if self.known.is_empty() => return Err(error),
                Err(error) => tracing::debug!(%error, "failed to resolve a peer's name"),
            }
        }
        Ok(&self.known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_or_hung_lookup_returns_the_last_addresses() {
        let mut resolver = Resolver::default();
        assert!(resolver.resolve("no port").await.is_err());
        let known = resolver.resolve("127.0.0.1:1").await.unwrap().to_vec();
        assert_eq!(resolver.resolve("no port").await.unwrap(), known);
        resolver.lookup = Some(Box::pin(std::future::pending()));
        assert_eq!(resolver.resolve("127.0.0.2:1").await.unwrap(), known);
        resolver.lookup = None;
        assert_ne!(resolver.resolve("127.0.0.2:1").await.unwrap(), known);
    }
}
