//! Answers the admin requests that list what this node is doing.

use std::collections::BTreeMap;
use std::sync::Arc;

use admin_types::events::TargetStatus;
use auth::Session;
use futures_util::future::{BoxFuture, join_all};
use membership::Member;
use node_drives::drive_handle::{DriveHandle, is_online};
use server_host::metrics::{HostDriveMetrics, HostMetrics};
use server_host::{device_counters, host_metrics};

use crate::bucket_usage::UsageSnapshot;
use crate::local_node::LocalNode;

impl LocalNode {
    /// Returns the newest usage snapshot of any node. A former leader may have a newer one than the
    /// current leader.
    pub fn newest_usage(&self) -> BoxFuture<'_, UsageSnapshot> {
        Box::pin(async move {
            let mut newest = self.usage.borrow().clone();
            let admin_client = &self.admin_client;
            let fetch = |peer: Member| newest.fetch(admin_client, peer.node);
            let fetched = join_all(admin_client.live_peers().map(fetch)).await;
            for snapshot in fetched.into_iter().flatten() {
                if snapshot.is_newer_than(&newest) {
                    newest = snapshot;
                }
            }
            newest
        })
    }

    /// Returns the status of the notification targets on this node, after checking idle ones.
    pub fn event_targets(&self) -> BoxFuture<'_, Vec<TargetStatus>> {
        Box::pin(async move {
            self.sources.notifier.refresh_states().await;
            self.sources.notifier.status_with_rules(&self.store)
        })
    }

    /// Returns a page of this node's sessions, starting after an access key.
    pub fn sessions(&self, after: &str, only: Option<&str>) -> Vec<Session> {
        self.iam
            .sessions()
            .page(after, only, self.cluster_state.now())
    }

    /// Returns the metrics of the host, local drives and scans.
    pub fn host_metrics(&self) -> BoxFuture<'_, HostMetrics> {
        Box::pin(async move {
            let mut drives = BTreeMap::new();
            let handles: Vec<&Arc<DriveHandle>> = self
                .topology
                .local_handles()
                .filter(|handle| is_online(handle))
                .collect();
            for handle in handles {
                let io = device_counters(handle.path().to_owned())
                    .await
                    .unwrap_or_default();
                drives.insert(
                    handle.path().display().to_string(),
                    HostDriveMetrics {
                        since_ms: handle.attached_at_ms(),
                        io,
                    },
                );
            }
            let maintenance = &self.maintenance;
            let scan = self.scan_progress();
            HostMetrics {
                scrubs: maintenance.scrubs(),
                objects_scanned: maintenance.scanned_keys() + maintenance.scrubbed_keys(),
                heal_scan: (scan.scanned, scan.expected),
                drives,
                pings: self.admin_client.pings(),
                ..host_metrics()
            }
        })
    }
}
