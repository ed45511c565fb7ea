//! The searchable history of changes and denials (`docs/internals/audit-history.md`).
//!
//! A [`Recorder`] collects a node's records in memory. Its [`History`] seals them into segments,
//! which the node's manifest lists, and merges, expires, searches and verifies those of all nodes.
//!
//! # Invariants
//!
//! - A record is stored once a manifest lists its segment. Manifests change only by conditional
//!   writes, and segments never change.
//! - A record leaves memory only after it is stored, or else is counted as dropped.
//! - Each record belongs to a share. When memory or space runs out, the largest shares lose their
//!   oldest records.
//! - The records of one share on one node form a hash chain, which merging leaves unchanged.

mod block;
mod filter;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod manifest;
mod merge;
mod record;
mod recorder;
mod retention;
mod seal;
mod search;
mod segment;
mod status;
mod storage;
#[cfg(test)]
mod tests;
mod verify;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use support::tick;
use types::Timestamp;

pub use record::{Kind, Record};
pub use recorder::{Recorder, Settings};
pub use seal::Head;
pub use search::{Position, Query};
pub use status::{NodeReport, NodeReports};
pub use storage::{Edit, Error, Listed, MemoryStorage, Storage};

/// How often a node stores its records, if it has any.
const SEAL_INTERVAL: Duration = Duration::from_secs(2);

/// A node's access to the stored records of all nodes.
pub struct History {
    recorder: Arc<Recorder>,
    storage: Arc<dyn Storage>,
    /// Starts the names of this node's chains. It outlasts a change of the address.
    node_name: String,
    address: String,
    /// Held while this node appends to its chain.
    writer: tokio::sync::Mutex<seal::Writer>,
    progress: Mutex<seal::Progress>,
    /// The bytes that this node has added since it last applied the retention.
    added_bytes: AtomicU64,
}

impl History {
    /// Creates the handle of the node with this permanent name and current address. Performs no I/O.
    pub fn new(
        recorder: Arc<Recorder>,
        storage: Arc<dyn Storage>,
        node_name: String,
        address: String,
    ) -> Self {
        Self {
            recorder,
            storage,
            node_name,
            address,
            writer: Default::default(),
            progress: Mutex::default(),
            added_bytes: AtomicU64::new(0),
        }
    }

    /// Keeps storing this node's records, and applying the retention. Only the node for which
    /// `is_leader` holds does the latter without new records of its own.
    pub fn run<'a>(&'a self, is_leader: &'a (dyn Fn() -> bool + Sync)) -> BoxFuture<'a, ()> {
        let sealing = async move {
            loop {
                tokio::select! {
                    () = tick(SEAL_INTERVAL) => {}
                    () = self.recorder.wait_for_full_batch() => {}
                }
                if self.seal().await.is_err() {
                    tokio::time::sleep(SEAL_INTERVAL).await;
                }
            }
        };
        Box::pin(async move {
            tokio::join!(sealing, self.run_retention(is_leader));
        })
    }

    /// Returns the time before which records are no longer shown.
    fn cutoff_ms(&self) -> u64 {
        let retention = self.recorder.settings().retention;
        self.recorder.now_ms().saturating_sub(millis(retention))
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn format_time(time_ms: u64) -> String {
    s3_types::iso8601(Timestamp::from_millis(time_ms))
}

/// Runs compression or hashing outside the threads that serve requests.
async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(Error::unavailable)?
}
