//! Connects the internal bucket to the node's store, keys and drive reports.

use std::sync::Arc;

use internal_bucket::InternalBucket;
use kms::Keyring;
use layout::Layout;
use membership::NodeDriveStatus;
use server_host::space::is_nearly_full;

use crate::drive_readings::all_drives;
use crate::startup::StartedNode;

/// Creates this node's handle of the internal bucket. Performs no I/O.
pub fn open_internal_bucket(started: &StartedNode, keyring: &Arc<Keyring>) -> Arc<InternalBucket> {
    let topology = Arc::clone(&started.topology);
    let admin_client = started.admin_client.clone();
    let cluster_state = Arc::clone(&started.cluster_state);
    let has_space = Box::new(move |bytes: u64| {
        let drives = all_drives(&topology, &admin_client);
        leaves_reserve(bytes, &drives, &cluster_state.view().layout)
    });
    let bucket = InternalBucket::new(&started.store, &started.cluster_state, keyring, has_space);
    Arc::new(bucket)
}

/// Returns whether each drive of a row could take `bytes`, and keep half of the space that queues
/// leave to objects. The other half lets records continue after the warning about a full drive.
fn leaves_reserve(bytes: u64, drives: &[NodeDriveStatus], layout: &Layout) -> bool {
    let is_short = |drive: &&NodeDriveStatus| {
        let left = drive.free.saturating_sub(bytes);
        drive.state == "full" || is_nearly_full(left.saturating_mul(2), drive.total)
    };
    let is_in_a_row = |drive: &NodeDriveStatus| {
        let mut rows = layout.rows.iter();
        rows.any(|row| row.drives.contains(&drive.number))
    };
    !drives.iter().filter(is_short).any(is_in_a_row)
}

#[cfg(test)]
mod tests {
    use types::{DriveNumber, NodeId};

    use super::*;

    #[test]
    fn write_must_leave_a_twentieth_of_each_drive_in_use() {
        let layout = Layout::new(4, 2, [NodeId::new(1); 4]);
        let fits = |number, state: &str, free, total| {
            let drive = NodeDriveStatus {
                number: DriveNumber::new(number),
                state: state.to_owned(),
                free,
                total,
                ..NodeDriveStatus::default()
            };
            leaves_reserve(10, &[drive], &layout)
        };
        assert!(fits(3, "online", 60, 1000));
        assert!(!fits(3, "online", 59, 1000));
        assert!(!fits(3, "full", 900, 1000), "it may lack inodes");
        assert!(fits(3, "offline", 0, 0));
        assert!(fits(4, "full", 0, 1000), "no row has this drive");
    }
}
