//! Finds the lowest parity of the stored objects and parts.
//!
//! The usage counters have the parity of the objects, but lag behind the writes and omit the parts of
//! open uploads. Each node therefore reads the parts on its own drives after a count, and adds every
//! commit that has reached a drive since that count.

use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, KeySpace, Qualify, RecordKey, Scan, Unqualify, VersionSelector};
use futures_util::future::BoxFuture;
use node_drives::committed_parities::parity_of;
use node_drives::drive_handle::is_online;
use support::tick;
use tokio::time::{Instant, sleep};
use types::{BucketId, Epoch};

use crate::local_node::{LocalNode, PartsReading};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after reading the parts is at least this multiple of the time that it took.
const PAUSE_PER_READ_TIME: u32 = 50;
const PARTS_PER_PAGE: usize = 1000;

impl LocalNode {
    /// Returns the lowest known parity, and whether it covers everything on this node's drives.
    pub(crate) fn stored_parity(&self) -> (Option<usize>, bool) {
        let reading = *self.stored_parity.0.lock();
        let parities = [self.uncounted_parity(reading), self.counted_parity()];
        (parities.into_iter().flatten().min(), reading.is_some())
    }

    fn counted_parity(&self) -> Option<usize> {
        Some(self.usage.borrow().lowest_parity? as usize)
    }

    /// Returns the lowest parity of the parts, and of the commits since they were read.
    fn uncounted_parity(&self, reading: Option<PartsReading>) -> Option<usize> {
        let until = reading.map(|reading| reading.counted_until);
        let handles = self.topology.handles();
        let recent = handles.filter_map(|handle| handle.committed.lowest_after(until));
        recent
            .chain(reading.and_then(|reading| reading.lowest))
            .min()
    }

    /// Returns the lowest parity of the parts of these buckets on the local drives.
    async fn read_parts(&self, buckets: &[u64]) -> Result<Option<usize>, drive::Error> {
        let namespaces = {
            let layout = &self.cluster_state.view().layout;
            let previous = layout.previous.as_ref().map(|previous| previous.namespace);
            Vec::from_iter(previous.into_iter().chain([layout.namespace]))
        };
        let mut drives = Vec::new();
        for handle in self
            .topology
            .local_handles()
            .filter(|handle| is_online(handle))
        {
            drives.extend(namespaces.iter().map(|id| (Arc::clone(handle), *id)));
        }
        let mut lowest = None;
        for (drive, namespace) in &drives {
            for bucket in buckets {
                let prefix = RecordKey::prefix(BucketId::from_u64(*bucket), KeySpace::Parts, "");
                let mut next = Some(prefix.clone());
                while let Some(start) = next {
                    let scan = Scan {
                        start,
                        prefix: prefix.clone(),
                        delimiter: None,
                        selector: VersionSelector::All,
                        max_records: PARTS_PER_PAGE,
                        membership: Epoch::default(),
                    };
                    let page = drive.scan(scan.qualify(*namespace)?).await?;
                    let headers = page.records.iter().map(|record| &record.header);
                    lowest = headers.filter_map(parity_of).chain(lowest).min();
                    next = page.unqualify(*namespace).next;
                }
            }
        }
        Ok(lowest)
    }

    /// Returns the end of the latest count and its buckets with parts, if reading those is the first
    /// reading, or could raise the lowest parity.
    fn due_reading(&self) -> Option<(Instant, Vec<u64>)> {
        let reading = *self.stored_parity.0.lock();
        let standard = self.store.classes().standard.parity();
        let counted = self.counted_parity().unwrap_or(standard).min(standard);
        let is_limiting = |parity| parity < counted;
        let after = match reading {
            None => {
                let handles = self.topology.local_handles();
                handles.map(|handle| handle.committed.since).min()
            }
            Some(last) if self.uncounted_parity(reading).is_some_and(is_limiting) => {
                Some(last.counted_until)
            }
            Some(_) => return None,
        };
        let usage = self.usage.borrow();
        let until = usage.until.filter(|until| Some(*until) > after)?;
        Some((until, usage.parts.keys().copied().collect()))
    }
}

/// Reads the parts after the first count, and again while that can raise the lowest parity. Never
/// returns.
pub fn track_stored_parity(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let started = Instant::now();
            if let Some((counted_until, buckets)) = node.due_reading() {
                match node.read_parts(&buckets).await {
                    Ok(lowest) => {
                        *node.stored_parity.0.lock() = Some(PartsReading {
                            counted_until,
                            lowest,
                        });
                    }
                    Err(error) => {
                        tracing::debug!(%error, "failed to read the parts of uploads; will retry");
                        sleep(POLL_INTERVAL).await;
                        continue;
                    }
                }
                sleep(started.elapsed() * PAUSE_PER_READ_TIME).await;
            }
            tick(POLL_INTERVAL).await;
        }
    })
}
