//! Selects the drives that a write waits for (decision 0032).
//!
//! On many layouts a write needs every drive of its write set. A drive that stalls or keeps failing
//! is therefore excluded from new write sets for a while, and new objects get more parity instead.

use std::time::Duration;

use quorum::{DriveMask, WritePolicy};
use tokio::time::Instant;
use types::{DataLocation, Geometry, RecordHeader, RecordKind, StorageClass, WriteSet};

use crate::error::Error;
use crate::set::ErasureSet;
use crate::set::rows::Row;

/// How long status changes of remote drives may take to arrive.
const DRIVE_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
const DRIVE_STATUS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a required drive may lag behind the others before it is excluded.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a drive stays excluded after it last stalled or failed.
const EXCLUSION_TTL: Duration = Duration::from_secs(10);

impl ErasureSet {
    /// Returns the geometry of a storage class with all drives healthy.
    pub(super) fn configured_geometry(&self, class: StorageClass) -> Geometry {
        let classes = self.classes.read();
        match class {
            StorageClass::Standard => classes.standard,
            StorageClass::Reduced => classes.reduced,
        }
    }

    /// Returns the quorum rules of a storage class, and the drives that a new write may wait for.
    ///
    /// The quorum covers the loss of the largest kind of domain that the writable drives allow.
    /// Exclusions are ignored if a write would be impossible or less durable with them.
    fn write_plan<'a>(&self, row: &'a Row, class: StorageClass) -> (WritePolicy<'a>, DriveMask) {
        let class = self.configured_geometry(class);
        let writable = self.writable_drives(RecordKind::Object);
        let mut wide = row
            .wide_domains
            .iter()
            .map(|nodes| WritePolicy { class, nodes });
        let policy = wide
            .find(|policy| policy.can_write_safely(writable))
            .unwrap_or(WritePolicy {
                class,
                nodes: &row.nodes,
            });
        let responsive = writable.without(self.excluded_drives());
        if responsive == writable || policy.can_write_safely(responsive) {
            (policy, responsive)
        } else {
            (policy, writable)
        }
    }

    /// Returns the drives that are excluded from new write sets.
    pub(crate) fn excluded_drives(&self) -> DriveMask {
        self.row().select(|_, member| member.slowness.is_excluded())
    }

    /// Starts or prolongs the exclusion of these drives.
    pub(crate) fn extend_exclusions(&self, drives: DriveMask) {
        for drive_index in drives.iter() {
            self.drives[drive_index]
                .member()
                .slowness
                .exclude_for(EXCLUSION_TTL);
        }
    }

    /// Returns the drives that are expected to store this record promptly.
    pub(crate) fn healthy_for(&self, header: &RecordHeader) -> DriveMask {
        if header.adds_shards() {
            self.write_plan(&self.row(), header.class).1
        } else {
            self.writable_drives(header.kind)
        }
    }

    /// Returns the geometry for a new object of this class; parity grows while drives are offline.
    pub(crate) fn geometry(&self, class: StorageClass) -> Geometry {
        let row = self.row();
        let (policy, healthy) = self.write_plan(&row, class);
        policy.geometry(healthy)
    }

    /// Returns whether enough drives are healthy to commit a new object.
    pub(crate) fn can_write_objects(&self, class: StorageClass) -> bool {
        let row = self.row();
        let (policy, healthy) = self.write_plan(&row, class);
        policy.can_write(healthy)
    }

    /// Returns how many shards of this geometry a commit needs now.
    pub(crate) fn shard_quorum(&self, geometry: Geometry, class: StorageClass) -> usize {
        let row = self.row();
        let (policy, healthy) = self.write_plan(&row, class);
        policy.quorum(geometry, healthy)
    }

    /// Returns whether too few drives are healthy for this geometry, but enough for another.
    pub(crate) fn needs_reencoding(&self, geometry: Geometry, class: StorageClass) -> bool {
        let row = self.row();
        let (policy, healthy) = self.write_plan(&row, class);
        healthy.len() < policy.quorum(geometry, healthy) && policy.can_write(healthy)
    }

    /// Returns the record with the write set that it would get now, and the healthy drives.
    pub(crate) fn assign_write_set(
        &self,
        header: &RecordHeader,
        ready: DriveMask,
    ) -> (RecordHeader, DriveMask) {
        let (write_set, healthy) = if header.adds_shards() {
            let row = self.row();
            let (policy, healthy) = self.write_plan(&row, header.class);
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
        let row = self.row();
        let (policy, healthy) = self.write_plan(&row, class);
        let drives = drives.intersection(healthy);
        if !policy.can_write_safely(healthy.without(drives)) {
            return;
        }
        for drive_index in drives.without(self.excluded_drives()).iter() {
            tracing::warn!(
                drive = self.endpoint(drive_index),
                "drive is slow or failing; new objects get more parity until it recovers"
            );
        }
        self.extend_exclusions(drives);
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
