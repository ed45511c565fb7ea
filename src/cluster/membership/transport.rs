//! chitchat's transport, on top of a [`GossipOutbox`] and an [`Inbox`].
//!
//! chitchat identifies nodes by socket address, so each node has a synthetic address that encodes
//! its ID.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use parking_lot::{Mutex, RwLock};
use tokio::sync::mpsc;
use tracing::debug;
use types::NodeId;

use crate::pacing::Pacer;
use crate::validator::GossipValidator;

/// Maximum size of an incoming message, in bytes.
const MESSAGE_LEN_MAX: usize = 64 << 10;
/// Maximum number of queued messages. Further ones are dropped, like UDP datagrams.
const INBOX_MESSAGES_MAX: usize = 256;
/// The prefix of all synthetic addresses: `fd00::/64`.
const ADDRESS_PREFIX: u128 = 0xfd00 << 112;
const PORT: u16 = 1;

/// The nodes of the cluster. Gossip from or about any other node is ignored.
pub(crate) type KnownNodes = Arc<RwLock<BTreeSet<NodeId>>>;

/// Best-effort delivery of gossip messages. It must drop a message instead of blocking.
pub trait GossipOutbox: Send + Sync + 'static {
    /// Sends a message, which the other node passes to
    /// [`Membership::receive`](crate::Membership::receive).
    fn send(&self, to: NodeId, message: Bytes);
}

/// Returns the synthetic address of a node.
pub(crate) fn node_address(node: NodeId) -> SocketAddr {
    let bits = ADDRESS_PREFIX | u128::from(node.as_u64());
    SocketAddr::new(Ipv6Addr::from_bits(bits).into(), PORT)
}

/// Returns the node that a synthetic address encodes.
pub(crate) fn node_from_address(address: SocketAddr) -> Option<NodeId> {
    let IpAddr::V6(ip) = address.ip() else {
        return None;
    };
    let node = u64::try_from(ip.to_bits() ^ ADDRESS_PREFIX).ok()?;
    (address.port() == PORT).then_some(NodeId::new(node))
}

/// Validates incoming messages and queues them for chitchat.
pub(crate) struct Inbox {
    cluster: String,
    nodes: KnownNodes,
    validator: Arc<GossipValidator>,
    messages: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    rejected: AtomicU64,
}

impl Inbox {
    /// Creates an inbox, and the transport that reads from it and writes to `sender`.
    pub(crate) fn new(
        cluster: String,
        nodes: KnownNodes,
        validator: Arc<GossipValidator>,
        sender: Arc<dyn GossipOutbox>,
        pacer: Pacer,
    ) -> (Self, GossipTransport) {
        let (messages, incoming) = mpsc::channel(INBOX_MESSAGES_MAX);
        let socket = GossipSocket {
            nodes: Arc::clone(&nodes),
            sender,
            pacer,
            incoming,
        };
        let inbox = Self {
            cluster,
            nodes,
            validator,
            messages,
            rejected: AtomicU64::new(0),
        };
        (inbox, GossipTransport(Mutex::new(Some(socket))))
    }

    /// Queues a message, or counts it as rejected.
    pub(crate) fn receive(&self, from: NodeId, message: &[u8]) {
        if let Err(reason) = self.try_receive(from, message) {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            debug!(%from, len = message.len(), reason, "rejected gossip message");
        }
    }

    /// Returns the number of messages that were rejected in whole or in part.
    pub(crate) fn rejection_count(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    fn try_receive(&self, from: NodeId, message: &[u8]) -> Result<(), &'static str> {
        if !self.nodes.read().contains(&from) {
            return Err("unknown sender");
        }
        if message.len() > MESSAGE_LEN_MAX {
            return Err("too long");
        }
        let sanitized = self
            .validator
            .sanitize(message)
            .ok_or("failed validation")?;
        let mut rest = sanitized.as_slice();
        let decoded = ChitchatMessage::deserialize(&mut rest).map_err(|_| "malformed message")?;
        if !rest.is_empty() {
            return Err("trailing bytes");
        }
        if matches!(&decoded, ChitchatMessage::Syn { cluster_id, .. } if *cluster_id != self.cluster)
        {
            return Err("wrong cluster ID");
        }
        // Dropping a message is harmless, because later rounds repeat its content.
        let _ = self.messages.try_send((node_address(from), decoded));
        if sanitized.len() < message.len() {
            Err("too many processes")
        } else {
            Ok(())
        }
    }
}

/// A transport with one socket, which is opened once.
pub(crate) struct GossipTransport(Mutex<Option<GossipSocket>>);

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.0.lock().take();
        let socket = socket.ok_or_else(|| anyhow::anyhow!("the socket is open already"))?;
        Ok(Box::new(socket))
    }
}

/// The socket through which chitchat sends and receives.
struct GossipSocket {
    nodes: KnownNodes,
    sender: Arc<dyn GossipOutbox>,
    pacer: Pacer,
    incoming: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if let Some(to) = node_from_address(to).filter(|to| self.nodes.read().contains(to))
            && self
                .pacer
                .admit(to, &message, self.nodes.read().len().saturating_sub(1))
        {
            let mut bytes = Vec::with_capacity(message.serialized_len());
            message.serialize(&mut bytes);
            self.sender.send(to, bytes.into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let message = self.incoming.recv().await;
        message.ok_or_else(|| anyhow::anyhow!("the gossip inbox is closed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn synthetic_addresses_round_trip() {
        assert_eq!(node_address(NodeId::new(0x12)).to_string(), "[fd00::12]:1");
        for number in [1, 77, u64::MAX] {
            assert_eq!(
                node_from_address(node_address(NodeId::new(number))),
                Some(NodeId::new(number))
            );
        }
        for other in [
            "[fd01::1]:1",
            "[fd00::1]:2",
            "[fd00:0:0:1::1]:1",
            "10.0.0.1:1",
        ] {
            assert_eq!(node_from_address(other.parse().unwrap()), None, "{other}");
        }
    }
}
