//! Selects the drives that a write waits for (decision 0032).
//!
//! On many layouts a write needs every drive of its write set. A drive that stalls or keeps failing
//! is therefore excluded from new write sets for a while, and new objects get more parity instead.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::RwLock;
use quorum::{DriveMask, WritePolicy};
use tokio::time::Instant;
use types::{DataLocation, Geometry, NodeId, RecordHeader, RecordKind, StorageClass, WriteSet};

use crate::error::Error;
use crate::set::ErasureSet;

/// How long status changes of remote drives may take to arrive.
const DRIVE_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const DRIVE_STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a required drive may lag behind the others before it is excluded.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a drive stays excluded after it last stalled or failed.
const EXCLUSION_TTL: Duration = Duration::from_secs(10);

/// The drives that are excluded from new write sets, with the time at which each exclusion ends.
#[derive(Default)]
pub(crate) struct Exclusions(RwLock<BTreeMap<usize, Instant>>);

impl Exclusions {
    /// Returns the drives that are excluded now.
    pub(crate) fn current(&self) -> DriveMask {
        let expiries = self.0.read();
        let current = expiries.iter().filter(|(_, end)| **end > Instant::now());
        current.map(|(drive_index, _)| *drive_index).collect()
    }

    /// Starts or prolongs the exclusion of these drives.
    pub(crate) fn extend(&self, drives: DriveMask) {
        let end = Instant::now() + EXCLUSION_TTL;
        let expiries = drives.iter().map(|drive_index| (drive_index, end));
        self.0.write().extend(expiries);
    }
}

/// Groups a set's drives by node, given the node of each drive.
pub(crate) fn group_by_node(nodes: &[NodeId]) -> Vec<DriveMask> {
    let mut groups: BTreeMap<NodeId, DriveMask> = BTreeMap::new();
    for (drive_index, node) in nodes.iter().enumerate() {
        groups.entry(*node).or_default().insert(drive_index);
    }
    groups.into_values().collect()
}

impl ErasureSet {
    /// Returns the quorum rules of a storage class, and the drives that a new write may wait for.
    ///
    /// Exclusions are ignored if a write would be impossible or less durable with them.
    fn write_plan(&self, class: StorageClass) -> (WritePolicy<'_>, DriveMask) {
        let classes = *self.classes.read();
        let policy = WritePolicy {
            class: match class {
                StorageClass::Standard => classes.standard,
                StorageClass::Reduced => classes.reduced,
            },
            nodes: &self.nodes,
        };
        let writable = self.writable_drives(RecordKind::Object);
        let responsive = writable.without(self.exclusions.current());
        if responsive == writable || policy.can_write_safely(responsive) {
            (policy, responsive)
        } else {
            (policy, writable)
        }
    }

    /// Returns the drives that are expected to store this record promptly.
    pub(crate) fn healthy_for(&self, header: &RecordHeader) -> DriveMask {
        if header.adds_shards() {
            self.write_plan(header.class).1
        } else {
            self.writable_drives(header.kind)
        }
    }

    /// Returns the geometry for a new object of this class; parity grows while drives are offline.
    pub(crate) fn geometry(&self, class: StorageClass) -> Geometry {
        let (policy, healthy) = self.write_plan(class);
        policy.geometry(healthy)
    }

    /// Returns whether enough drives are healthy to commit a new object.
    pub(crate) fn can_write_objects(&self, class: StorageClass) -> bool {
        let (policy, healthy) = self.write_plan(class);
        policy.can_write(healthy)
    }

    /// Returns how many shards of this geometry a commit needs now.
    pub(crate) fn shard_quorum(&self, geometry: Geometry, class: StorageClass) -> usize {
        let (policy, healthy) = self.write_plan(class);
        policy.quorum(geometry, healthy)
    }

    /// Returns whether too few drives are healthy for this geometry, but enough for another.
    pub(crate) fn needs_reencoding(&self, geometry: Geometry, class: StorageClass) -> bool {
        let (policy, healthy) = self.write_plan(class);
        healthy.len() < policy.quorum(geometry, healthy) && policy.can_write(healthy)
    }

    /// Returns the record with the write set that it would get now, and the healthy drives.
    pub(crate) fn assign_write_set(
        &self,
        header: &RecordHeader,
        ready: DriveMask,
    ) -> (RecordHeader, DriveMask) {
        let (write_set, healthy) = if header.adds_shards() {
            let (policy, healthy) = self.write_plan(header.class);
            (policy.write_set(header.geometry, healthy, ready), healthy)
        } else if header.location == DataLocation::File {
            (header.write_set, self.writable_drives(header.kind))
        } else {
            (WriteSet::Any, self.writable_drives(header.kind))
        };
        (
            RecordHeader {
                write_set,
                ..*header
            },
            healthy,
        )
    }

    /// Excludes drives from new write sets, if writes are equally durable without them.
    pub(crate) fn exclude(&self, drives: DriveMask, class: StorageClass) {
        let (policy, healthy) = self.write_plan(class);
        let drives = drives.intersection(healthy);
        if !policy.can_write_safely(healthy.without(drives)) {
            return;
        }
        for drive_index in drives.without(self.exclusions.current()).iter() {
            tracing::warn!(
                drive = self.endpoint(drive_index),
                "drive is slow or failing; new objects get more parity until it recovers"
            );
        }
        self.exclusions.extend(drives);
    }

    /// Waits briefly while too few drives accept new objects, because the return of a drive may not
    /// have been reported yet.
    pub(crate) async fn wait_for_writable_drives(&self, class: StorageClass) {
        self.poll_drive_status(class, || self.can_write_objects(class))
            .await;
    }

    /// Waits briefly for `condition`, unless no change of drive status could satisfy it.
    pub(crate) async fn poll_drive_status(
        &self,
        class: StorageClass,
        condition: impl Fn() -> bool,
    ) {
        let deadline = Instant::now() + DRIVE_STATUS_TIMEOUT;
        let may_succeed = || self.can_write_objects(class) || self.drives_may_return();
        while !condition() && may_succeed() && Instant::now() < deadline {
            tokio::time::sleep(DRIVE_STATUS_POLL_INTERVAL).await;
        }
    }

    /// Returns whether writes may become possible because offline drives return.
    fn drives_may_return(&self) -> bool {
        self.offline_count() > 0 && self.write_error(RecordKind::Object) != Error::Full
    }
}
