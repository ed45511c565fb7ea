//! What a store needs from the rest of its node.

use std::sync::Arc;

use crypto::VersionMac;
use drive::UploadPool;
use types::NodeId;

use crate::counters::HealObserver;
use crate::protocol::queue::QueueRules;
use crate::protocol::transport::ForwardTransport;
use crate::set::bucket_state::{BucketStateSource, ClusterClock};
use crate::set::lifecycle_source::LifecycleSource;

/// The default of [`StoreServices::history_window_len`].
pub const HISTORY_WINDOW_LEN: usize = 256;

/// The default of [`StoreServices::queue_window_len`].
pub const QUEUE_WINDOW_LEN: usize = 32 << 10;

/// The dependencies of a store. They apply from its first request on, and never change.
///
/// There are no defaults outside tests, so that object lock or the queue cannot be left out.
pub struct StoreServices {
    /// Reaches the leaseholders of other slots.
    pub transport: Arc<dyn ForwardTransport>,
    /// The buffers in which uploads are encoded. The local drives should share them.
    pub upload_pool: UploadPool,
    /// The bytes that uncommitted inline objects above [`crate::INLINE_MAX`] may occupy. Further
    /// ones get shard files.
    pub inline_memory: u64,
    /// A key with at least this many records on a drive is listed and healed in windows of that
    /// length. Only tests deviate from [`HISTORY_WINDOW_LEN`].
    pub history_window_len: usize,
    /// The node whose drives lookups prefer, if any.
    pub local_node: Option<NodeId>,
    /// Authenticates encrypted versions. Only tests run without it.
    pub version_mac: Option<VersionMac>,
    /// Consulted by the leaseholder before it sequences a change to an object.
    pub bucket_state: Arc<dyn BucketStateSource>,
    /// The time against which retention and lifecycle rules are evaluated.
    pub clock: Arc<dyn ClusterClock>,
    /// The lifecycle rules.
    pub lifecycle: Arc<dyn LifecycleSource>,
    /// Select the queue entries of each change. If empty, heal and namespace moves ignore the queue.
    pub queue_rules: Vec<Arc<dyn QueueRules>>,
    /// How many pending queue entries a lone owner has in memory for one target. Only tests deviate
    /// from [`QUEUE_WINDOW_LEN`].
    pub queue_window_len: usize,
    /// Receives each finished heal attempt.
    pub heal_observer: HealObserver,
}
