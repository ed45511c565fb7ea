//! Estimates the size of each slot, for planning moves.

use futures_util::future::BoxFuture;
use layout::Layout;
use node_drives::topology::Topology;
use proto::Convert;
use proto::admin::{DriveUsageRequest, UsageDrive};
use types::{DriveNumber, SlotMask};

use super::collector::{live_peers, query_nodes};
use super::groups::ServedSlots;
use crate::node_admin_client::NodeAdminClient;

/// No drive of a slot's row reported its size.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the size of slot {0} is unknown because its drives are offline, rebuilding or counting their \
     usage; retry when one of them is available"
)]
pub struct UnknownSlotUsage(u16);

/// Estimates the bytes that one position of each slot takes on its drive, in the current namespace.
/// Works on any node. The last few seconds of writes may be missing.
///
/// # Errors
///
/// [`UnknownSlotUsage`] if no voting drive of some row responds.
pub fn bytes_per_position<'a>(
    admin_client: &'a NodeAdminClient,
    topology: &'a Topology,
    layout: &'a Layout,
) -> BoxFuture<'a, Result<Vec<u64>, UnknownSlotUsage>> {
    Box::pin(async move {
        let request = DriveUsageRequest {
            stored_bytes_namespace: Some(layout.namespace.as_u16().into()),
            ..DriveUsageRequest::default()
        };
        let responses =
            query_nodes(topology, admin_client, live_peers(admin_client), request).await;
        let drives = Vec::from_iter(responses.into_values().flat_map(|response| response.drives));
        median_by_slot(layout, &drives)
    })
}

fn median_by_slot(layout: &Layout, drives: &[UsageDrive]) -> Result<Vec<u64>, UnknownSlotUsage> {
    let served = ServedSlots::new(layout);
    let slots_of = |drive: &UsageDrive| {
        let number = DriveNumber::from_proto(drive.number);
        number
            .map(|number| served.get(layout.namespace, number))
            .unwrap_or_default()
    };
    let drives = Vec::from_iter(drives.iter().map(|drive| (slots_of(drive), drive)));
    let medians = SlotMask::all().iter().map(|slot| {
        let members = drives.iter().filter(|(slots, _)| slots.contains(slot));
        let sizes = members.filter_map(|(_, drive)| drive.stored_bytes.get(slot.index()));
        let mut sizes = Vec::from_iter(sizes.copied());
        sizes.sort_unstable();
        sizes
            .get(sizes.len() / 2)
            .copied()
            .ok_or(UnknownSlotUsage(slot.number()))
    });
    medians.collect()
}

#[cfg(test)]
mod tests {
    use types::{NamespaceId, NodeId};

    use super::*;

    #[test]
    fn slot_size_is_median_of_its_row_and_ignores_leftovers() {
        let mut layout = Layout::new(3, 1, (0..6).map(NodeId::new));
        layout.namespace = NamespaceId::new(2);
        let drives = [(0, 99), (1, 0), (2, 10), (3, 20)].map(|(number, bytes)| UsageDrive {
            number,
            stored_bytes: vec![bytes; 1024],
        });
        assert_eq!(median_by_slot(&layout, &drives), Ok([10, 20].repeat(512)));
        assert_eq!(
            median_by_slot(&layout, &drives[..3]),
            Err(UnknownSlotUsage(1))
        );
    }
}
