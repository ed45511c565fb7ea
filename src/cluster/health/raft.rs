//! The failures that the Raft quorum tolerates.

use std::collections::BTreeMap;

use admin_types::info::Tolerance;
use types::NodeId;

use crate::cluster::{Cluster, DriveState};
use crate::set::domains_within;

/// The drives on which a voter stores the Raft log.
#[derive(Default)]
struct LogDrives {
    all: usize,
    writable: usize,
    domains: [u32; 3],
}

/// Raft needs a majority of its voters, and each voter needs a majority of its own drives. In a
/// cluster, one of two drives suffices. Returns `None` if there is no quorum.
pub(crate) fn tolerance(cluster: &Cluster) -> Option<Tolerance> {
    let mut by_voter = BTreeMap::<NodeId, LogDrives>::new();
    for &drive in &cluster.raft_drives {
        let node = cluster.rows.node_of(drive);
        let report = cluster.reports.get(&node);
        if cluster.voters.contains(&node) && report.is_some_and(|report| !report.lacks_raft_log) {
            let log = by_voter.entry(node).or_default();
            let state = cluster.drive(drive);
            log.all += 1;
            log.writable +=
                usize::from(!matches!(state, DriveState::Offline | DriveState::ReadOnly));
            log.domains = cluster.rows.domains_of(drive);
        }
    }
    let failures_to_stop = |log: &LogDrives| match log.all {
        2 if cluster.voters.len() > 1 => log.writable,
        all => log.writable.saturating_sub(all / 2),
    };
    let mut working = Vec::from_iter(by_voter.values().filter(|log| failures_to_stop(log) > 0));
    working.sort_by_key(|log| failures_to_stop(log));
    let nodes = working.len().checked_sub(cluster.voters.len() / 2 + 1)?;
    let [racks, zones] = [1, 2].map(|level| {
        let mut sizes = BTreeMap::<u32, usize>::new();
        for log in &working {
            *sizes.entry(log.domains[level]).or_default() += 1;
        }
        Some(domains_within(nodes, sizes.into_values()))
    });
    let weakest = working.into_iter().take(nodes + 1);
    Some(Tolerance {
        drives: weakest.map(failures_to_stop).sum::<usize>() - 1,
        nodes,
        racks,
        zones,
    })
}
