//! Which pools a node has a part in, as its drives keep it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use drive::{Drive, MetaWrite};

use crate::discovery::Topology;

/// The name under which drives keep which pools this node has.
const POOLS_KEY: &str = "pools";

/// The record that maps the number of each listed pool to its arguments, in JSON.
const PATTERNS_KEY: &str = "patterns";

/// Returns the arguments that named each pool at the last start. Empty for earlier builds.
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

/// The pools that this node had a part in, as any of its drives tells.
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

/// Whether this node was started with more pools before: their drives may know more of the ledger than the others.
pub(crate) async fn has_fewer_pools(topology: &Topology) -> bool {
    let pools: BTreeSet<u16> = topology
        .local_handles()
        .map(|handle| handle.identity().pool)
        .collect();
    !stored_pools(topology).await.is_subset(&pools)
}

/// Has this node's drives keep which pools it has a part in: of one that is known, blank directories are
/// lost drives. Done before anything is stored there.
pub(crate) async fn persist_pools(topology: &Topology) -> Result<(), drive::Error> {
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
    let patterns = topology.sets.iter().map(|set| (set.id.0, &set.pattern));
    let patterns: BTreeMap<u16, &String> = patterns.collect();
    let patterns = MetaWrite {
        key: Bytes::from_static(PATTERNS_KEY.as_bytes()),
        value: serde_json::to_vec(&patterns).ok().map(Bytes::from),
    };
    let (mut stored, mut failed) = (0, Ok(()));
    for drive in topology.open_drives() {
        let known = drive.meta_scan(name.clone()).await.unwrap_or_default();
        // Where there was only ever one pool nothing needs to be kept.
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
}
