//! Gossip's transport: messages leave by a [`Post`] and come in through an [`Inbox`].
//!
//! The protocol thinks in socket addresses. Each node has a made-up one, which only names it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::debug;
use types::NodeId;

use crate::validator::GossipValidator;

/// The longest message that is taken.
const MESSAGE_LEN_MAX: usize = 64 << 10;
/// Messages that wait for the protocol; more are dropped, as a network would.
const INBOX_MESSAGES_MAX: usize = 256;
/// The upper half of all made-up addresses: `fd00::/64`.
const ADDRESS_PREFIX: u128 = 0xfd00 << 112;
const PORT: u16 = 1;

/// Takes messages to other nodes, best effort. It never waits, and what it cannot send it drops.
pub trait GossipOutbox: Send + Sync + 'static {
    /// Sends a message, which the other node gives to [`Members::receive`](crate::Members::receive).
    fn send(&self, to: NodeId, message: Bytes);
}

/// The address that stands for a node.
pub(crate) fn node_address(node: NodeId) -> SocketAddr {
    let bits = ADDRESS_PREFIX | u128::from(node.as_u64());
    SocketAddr::new(Ipv6Addr::from_bits(bits).into(), PORT)
}

/// The node that an address stands for.
pub(crate) fn node_from_address(address: SocketAddr) -> Option<NodeId> {
    let IpAddr::V6(ip) = address.ip() else {
        return None;
    };
    let node = u64::try_from(ip.to_bits() ^ ADDRESS_PREFIX).ok()?;
    (address.port() == PORT).then_some(NodeId::new(node))
}

/// Where messages of other nodes come in. What is not fit for the protocol stops here.
pub(crate) struct Inbox {
    cluster: String,
    nodes: BTreeSet<NodeId>,
    validator: Arc<GossipValidator>,
    messages: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
    rejected: AtomicU64,
}

impl Inbox {
    /// An inbox, and the transport that empties it and sends by `post`.
    pub(crate) fn new(
        cluster: String,
        nodes: BTreeSet<NodeId>,
        validator: Arc<GossipValidator>,
        sender: Arc<dyn GossipOutbox>,
    ) -> (Self, GossipTransport) {
        let (messages, incoming) = mpsc::channel(INBOX_MESSAGES_MAX);
        let socket = GossipSocket {
            nodes: nodes.clone(),
            sender,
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

    /// Takes a message, or refuses and counts it.
    pub(crate) fn receive(&self, from: NodeId, message: &[u8]) {
        if let Err(reason) = self.try_receive(from, message) {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            debug!(%from, len = message.len(), reason, "gossip refused");
        }
    }

    /// How many messages were refused, whole or in part.
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    fn try_receive(&self, from: NodeId, message: &[u8]) -> Result<(), &'static str> {
        if !self.nodes.contains(&from) {
            return Err("from a stranger");
        }
        if message.len() > MESSAGE_LEN_MAX {
            return Err("too long");
        }
        let sanitized = self.validator.sanitize(message).ok_or("poisoned")?;
        let mut rest = sanitized.as_slice();
        let decoded = ChitchatMessage::deserialize(&mut rest).map_err(|_| "not gossip")?;
        if !rest.is_empty() {
            return Err("more than a message");
        }
        if matches!(&decoded, ChitchatMessage::Syn { cluster_id, .. } if *cluster_id != self.cluster)
        {
            return Err("of another cluster");
        }
        // A full inbox loses messages; gossip says it all again.
        let _ = self.messages.try_send((node_address(from), decoded));
        match sanitized.len() < message.len() {
            true => Err("of too many processes"),
            false => Ok(()),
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

/// The protocol's end of the wire.
struct GossipSocket {
    nodes: BTreeSet<NodeId>,
    sender: Arc<dyn GossipOutbox>,
    incoming: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
}

#[async_trait]
impl Socket for GossipSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        // A third of all messages, as long as no facts change: heartbeats go with the other two.
        if matches!(&message, ChitchatMessage::Ack { delta } if *delta == Default::default()) {
            return Ok(());
        }
        if let Some(to) = node_from_address(to).filter(|to| self.nodes.contains(to)) {
            let mut bytes = Vec::with_capacity(message.serialized_len());
            message.serialize(&mut bytes);
            self.sender.send(to, bytes.into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let message = self.incoming.recv().await;
        message.ok_or_else(|| anyhow::anyhow!("the inbox is gone"))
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
