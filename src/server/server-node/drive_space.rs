//! Tells the store how much space the drives have, so that neither a change of width nor the
//! durable queue fills them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use membership::NodeDriveStatus;
use node_drives::sharing::{SpaceShare, space_shares};
use server_host::space::is_nearly_full;
use store::DriveSpace;
use support::tick;

use crate::local_node::LocalNode;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the gossiped sizes to the store. It runs at all times, so that they are known before the
/// first key moves. Never returns.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let reports = node.drive_reports();
            report_to_relocator(&node, &reports);
            report_to_queue(&node, &reports);
            tick(REPORT_INTERVAL).await;
        }
    })
}

/// Drives that share a file system each get a part, because the copies to them add up.
fn report_to_relocator(node: &LocalNode, reports: &[NodeDriveStatus]) {
    let shares = space_shares(reports).into_iter();
    let drives =
        shares.map(|(drive, SpaceShare { total, free, .. })| (drive, DriveSpace { total, free }));
    let state = node.cluster_state.view();
    let nodes = BTreeSet::from_iter(state.layout.present_drives().map(|(_, entry)| entry.node));
    node.store.relocator().report_space(drives, nodes.len());
}

/// The queue leaves one reserve on each file system, however many drives share it.
fn report_to_queue(node: &LocalNode, reports: &[NodeDriveStatus]) {
    let reports = reports
        .iter()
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
}
