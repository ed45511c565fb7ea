//! The deployment as the handlers see it: this node, the status of all nodes, and calls to them.

pub(crate) mod calls;
pub(crate) mod public_buckets;
pub(crate) mod status;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use server_config::Config;
use server_node::local_node::LocalNode;
use server_node::streaming::stream_events;
use server_telemetry::stream_request::StreamRequest;
use tokio::sync::{Mutex, mpsc};

use crate::update::Updater;

/// The state that all admin requests to this node share.
pub struct ClusterAdmin {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) updater: Arc<Updater>,
    /// The startup configuration, without runtime settings.
    pub(crate) config: Config,
    started: Instant,
    pub(crate) public_buckets: Arc<Mutex<public_buckets::PublicBucketCache>>,
}

impl ClusterAdmin {
    /// Creates the state.
    pub fn new(config: &Config, node: &Arc<LocalNode>, updater: &Arc<Updater>) -> Self {
        Self {
            node: Arc::clone(node),
            updater: Arc::clone(updater),
            config: config.clone(),
            started: Instant::now(),
            public_buckets: Arc::default(),
        }
    }

    /// Streams events from all nodes as JSON lines, until the receiver is dropped or this node
    /// stops.
    pub fn subscribe(&self, filter: &StreamRequest) -> mpsc::Receiver<Bytes> {
        let node = &self.node;
        let peers = &node.admin_client;
        stream_events(
            filter,
            &node.sources,
            peers,
            &self.addresses(),
            &node.draining,
        )
    }

    /// Waits until all writes use the bucket configuration committed so far.
    pub(crate) async fn sync_leaseholders(&self) -> Result<(), String> {
        let result =
            maintenance::sync_leaseholders(&self.node.cluster_state, &self.node.store).await;
        result.map_err(|error| error.to_string())
    }
}
