//! Tells the durable queue which drives are nearly full.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use server_host::space::is_nearly_full;
use tokio::time::sleep;

use crate::local_node::LocalNode;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the nearly full drives of all nodes to the queue. Runs forever.
pub fn report_nearly_full_drives(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let reports = node.drive_reports().into_iter();
            let reports = reports
                .filter(|drive| drive.state == "full" || is_nearly_full(drive.free, drive.total));
            let mut drives = BTreeSet::from_iter(reports.map(|drive| drive.number));
            // Entries are part of the index. Other nodes do not report their metadata directories.
            for handle in node.topology.local_handles() {
                let stats = handle
                    .local()
                    .map(|drive| drive.stats())
                    .unwrap_or_default();
                if is_nearly_full(stats.metadata_free, stats.metadata_total) {
                    drives.insert(handle.number());
                }
            }
            node.store.queue().set_nearly_full_drives(drives);
            sleep(CHECK_INTERVAL).await;
        }
    })
}
