//! Records on the drives which pools this node belongs to.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cluster_state::MirrorMembers;
use drive::{Drive, MetaWrite};
use futures_util::future::BoxFuture;

use crate::drives::discovery::Topology;

/// Metadata key of this node's pool numbers, as big-endian `u16` values.
const POOLS_KEY: &str = "pools";

/// Metadata key of a JSON map from pool numbers to their command-line drive arguments.
const PATTERNS_KEY: &str = "patterns";

/// Returns the arguments that named each pool at the last start.
pub(super) async fn stored_patterns(topology: &Topology) -> BTreeMap<u16, String> {
    let mut patterns = BTreeMap::new();
    for drive in topology.open_drives() {
        let stored = drive
            .meta_scan(Bytes::from_static(PATTERNS_KEY.as_bytes()))
            .await;
        for (_, text) in stored.unwrap_or_default() {
            patterns.append(&mut serde_json::from_slice(&text).unwrap_or_default());
        }
    }
    patterns
}

/// Returns the union of the pools recorded on the local drives.
pub(super) async fn stored_pools(topology: &Topology) -> BTreeSet<u16> {
    let mut known = BTreeSet::new();
    for drive in topology.open_drives() {
        let stored = drive
            .meta_scan(Bytes::from_static(POOLS_KEY.as_bytes()))
            .await;
        for (_, pools) in stored.unwrap_or_default() {
            let pools = pools.as_chunks().0.iter();
            known.extend(pools.map(|pool| u16::from_be_bytes(*pool)));
        }
    }
    known
}

/// Returns whether a previously configured pool is missing whose drives may hold newer cluster
/// state than the remaining ones.
pub(crate) fn has_fewer_pools(topology: &Topology) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let pools: BTreeSet<u16> = topology
            .local_handles()
            .map(|handle| handle.identity().pool)
            .collect();
        let missing = &stored_pools(topology).await - &pools;
        let members = MirrorMembers::read(&topology.drives(), &topology.secret).await;
        !missing.into_iter().all(|pool| members.has_left(pool))
    })
}

/// Records this node's pools, so that blank directories in them are later recognized as lost
/// drives. Must run before a new pool stores data.
///
/// # Errors
///
/// Returns the error of a drive that could not store the record.
pub(crate) fn persist_pools(topology: &Topology) -> BoxFuture<'_, Result<(), drive::Error>> {
    Box::pin(async move {
        let pools: BTreeSet<u16> = topology
            .local_handles()
            .map(|handle| handle.identity().pool)
            .collect();
        let name = Bytes::from_static(POOLS_KEY.as_bytes());
        let value: Vec<u8> = pools.iter().flat_map(|pool| pool.to_be_bytes()).collect();
        let value = Bytes::from(value);
        let write = MetaWrite {
            key: name.clone(),
            value: Some(value.clone()),
        };
        let patterns = topology.sets().iter().map(|set| (set.id.0, &set.pattern));
        let patterns: BTreeMap<u16, &String> = patterns.collect();
        let patterns = MetaWrite {
            key: Bytes::from_static(PATTERNS_KEY.as_bytes()),
            value: serde_json::to_vec(&patterns).ok().map(Bytes::from),
        };
        let mut stored = 0;
        let mut failed = Ok(());
        for drive in topology.open_drives() {
            let known = drive.meta_scan(name.clone()).await.unwrap_or_default();
            // A node that has only ever had one pool needs no record.
            if known.is_empty() && pools.len() < 2 {
                stored += 1;
                continue;
            }
            match drive
                .meta_write(vec![write.clone(), patterns.clone()])
                .await
            {
                Ok(()) => stored += 1,
                Err(_) if known == [(name.clone(), value.clone())] => stored += 1,
                Err(error) => failed = Err(error),
            }
        }
        if stored > 0 { Ok(()) } else { failed }
    })
}
