//! The connections to one peer that share one kind of traffic.
//!
//! One task encrypts a connection, so a node needs about as many of them as it has cores. Only the
//! first connection of a group is permanent and shows whether the peer is reachable.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::channel::{Channel, Connection, Endpoint, NotSent, TrafficClass};
use crate::on_demand::OnDemand;

/// Maximum size of a group. At about 1 GB/s each, that many connections exceed 100 Gbit/s.
const CHANNELS_MAX: usize = 16;
/// How long a request waits for an additional connection before it uses the first one.
const OPEN_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the size of each group of a node with this many worker threads and peers.
///
/// A node also serves the connections that its peers open, so one kind of traffic can use all
/// workers with half as many outgoing connections.
pub(crate) fn group_size(workers: usize, peers: usize) -> usize {
    workers.div_ceil(2 * peers.max(1)).clamp(1, CHANNELS_MAX)
}

/// A permanent channel, and additional ones that are open while they are used.
pub(crate) struct ChannelGroup {
    pub(crate) first: Channel,
    additional: Box<[OnDemand<Channel>]>,
    endpoint: Endpoint,
    class: TrafficClass,
}

impl ChannelGroup {
    /// Starts connecting the first of `size` channels.
    pub(crate) fn new(endpoint: Endpoint, class: TrafficClass, size: usize) -> Self {
        Self {
            first: Channel::new(endpoint.clone(), class),
            additional: (1..size).map(|_| OnDemand::default()).collect(),
            endpoint,
            class,
        }
    }

    pub(crate) fn size(&self) -> usize {
        1 + self.additional.len()
    }

    /// Returns the connection at `index`, modulo the size, or the first one if that cannot be
    /// opened. Fails only if the first channel does.
    pub(crate) fn connection(
        &self,
        index: usize,
    ) -> impl Future<Output = Result<Connection, NotSent>> + Send + use<> {
        let first = self.first.connection();
        let slot = (index % self.size()).checked_sub(1);
        let slot = slot.and_then(|index| self.additional.get(index));
        let open = || Channel::new(self.endpoint.clone(), self.class);
        let channel = slot
            .filter(|_| self.first.is_up())
            .map(|slot| slot.get(|_| true, open));
        async move {
            let first = first.await?;
            let Some(channel) = channel else {
                return Ok(first);
            };
            match timeout(OPEN_TIMEOUT, channel.connection()).await {
                Ok(Ok(connection)) => Ok(connection.keep_open(Arc::clone(&channel))),
                Ok(Err(_)) | Err(_) => Ok(first),
            }
        }
    }

    /// Closes the additional channels that are idle.
    ///
    /// While the peer is unreachable it releases all of them. They would otherwise still be backing
    /// off when the peer returns, and new sessions would settle on the first channel.
    pub(crate) fn release_idle(&self, now: Instant) {
        for slot in &self.additional {
            if self.first.is_up() {
                slot.release_if_idle(now);
            } else {
                slot.release();
            }
        }
    }
}

#[cfg(test)]
mod tests;
