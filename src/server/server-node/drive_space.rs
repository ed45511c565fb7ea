//! Tells the store how much space the drives have, so that a change of width does not fill them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use store::DriveSpace;
use tokio::time::sleep;

use crate::drives::sharing::{SpaceShare, space_shares};
use crate::local_node::LocalNode;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Passes the gossiped sizes to the store. It runs at all times, so that they are known before the
/// first key moves. Never returns.
pub fn run(node: Arc<LocalNode>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            report(&node);
            sleep(REPORT_INTERVAL).await;
        }
    })
}

fn report(node: &LocalNode) {
    let shares = space_shares(&node.drive_reports()).into_iter();
    let drives =
        shares.map(|(drive, SpaceShare { total, free, .. })| (drive, DriveSpace { total, free }));
    let state = node.cluster_state.view();
    let nodes = BTreeSet::from_iter(state.layout.present_drives().map(|(_, entry)| entry.node));
    node.store.relocator().report_space(drives, nodes.len());
}
