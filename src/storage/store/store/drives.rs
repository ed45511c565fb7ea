//! Admits, reattaches and inspects drives, and stores checkpoints on them.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Drive, DriveRecord, InlineFrames, MetaWrite, RecordKey, RecordsRequest, Status, VersionSelector,
};
use futures_util::future::{BoxFuture, join_all};
use layout::{Admission, Layout};
use types::{BucketId, Epoch, ObjectKey};

use crate::commit::send_watermarks;
use crate::error::Error;
use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::fences::raise_drive_fences;
use crate::store::Store;

/// One drive's records of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveInspection {
    /// The pool, and the number of the drive in it.
    pub drive: (u16, u16),
    /// A description of each record, without object data, or the drive's error.
    pub records: Result<Vec<String>, String>,
}

impl Store {
    /// Returns the number of offline drives that hold a position.
    pub fn offline_drive_count(&self) -> usize {
        self.pools.iter().map(|pool| pool.offline_drives()).sum()
    }

    /// Returns the number of drives with a position that is offline or rebuilding.
    pub fn non_voting_drive_count(&self) -> usize {
        self.pools.iter().map(|pool| pool.non_voting_drives()).sum()
    }

    /// Returns the numbers of this process's pools.
    pub fn pool_ids(&self) -> Vec<u16> {
        self.pools.iter().map(|pool| pool.id).collect()
    }

    /// Returns the ID of each partition: `pool << 16 | index in the pool`. A partition is a group of
    /// slots that one node scrubs or scans for lifecycle rules.
    pub fn partition_ids(&self) -> Vec<usize> {
        self.pools
            .iter()
            .flat_map(|pool| pool.partition_ids())
            .collect()
    }

    /// Like [`Self::partition_ids`], without the pools that cannot contain data.
    pub fn used_partition_ids(&self) -> Vec<usize> {
        self.pools_in_use()
            .iter()
            .flat_map(|pool| pool.partition_ids())
            .collect()
    }

    /// Returns the number of slots in which the drive at `(pool, set, index)` holds a position.
    pub fn slots_on_drive(&self, (pool, set, index): (u16, u16, u8)) -> usize {
        self.pool(pool).map_or(0, |pool| {
            let number = usize::from(set) * pool.width() + usize::from(index);
            pool.rows
                .table()
                .drives
                .get(number)
                .map_or(0, |holder| holder.slots.len())
        })
    }

    /// Supplies a drive that was added at runtime. Repeated calls have no effect.
    pub fn attach_drive(&self, pool: u16, number: u16, drive: Arc<dyn Drive>) {
        if let Ok(pool) = self.pool(pool) {
            pool.member(number).attach(drive);
        }
    }

    /// Returns a local drive in the only form in which other nodes may use it. It rejects requests
    /// from outdated rows, and records changes during a move (commit rule 12, moves).
    pub fn export_drive(&self, pool: u16, number: u16) -> Option<Arc<dyn Drive>> {
        Some(self.pool(pool).ok()?.member(number))
    }

    /// Applies the layouts of pools, each with the admissions of its drives.
    ///
    /// `apply_grants` must apply the leases of the same cluster state. It runs after requests have
    /// switched to the new rows, because a new lease must not reach the old ones. It runs before
    /// fences rise, because that would revive a lease that has ended.
    pub fn apply_layouts(
        &self,
        layouts: &[(u16, &Layout, Vec<Admission>)],
        apply_grants: impl FnOnce(),
    ) {
        let known = || {
            layouts.iter().filter_map(|(id, layout, admissions)| {
                Some((
                    self.pool(*id)
                        .ok()
                        .filter(|pool| pool.width() == usize::from(layout.width))?,
                    layout,
                    admissions,
                ))
            })
        };
        known().for_each(|(pool, layout, _)| pool.route_by(layout));
        apply_grants();
        for (pool, layout, admissions) in known() {
            for (slot, row) in layout.slots() {
                pool.leaseholder
                    .admit(slot, Epoch::from_u64(row.effective_fence(admissions)));
            }
            pool.gate.enforce(layout);
        }
    }

    /// Makes listings fail instead of presuming an undecidable record, for `delay` after a pool lost
    /// or regained its majority of online drives (decision 0053).
    pub fn delay_presumed_listings(&self, delay: Duration) {
        for pool in &self.pools {
            pool.presumption_delay.set(delay);
        }
    }

    /// Stores a small value on the drives for use after a restart. Returns whether any drive
    /// stored it. The others keep an older value.
    pub fn save_checkpoint<'a>(&'a self, name: &'a str, value: Vec<u8>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let write = MetaWrite {
                key: Bytes::copy_from_slice(name.as_bytes()),
                value: Some(value.into()),
            };
            // The remaining space of a full drive is reserved for essential data.
            let drives = self.pools.iter().flat_map(|pool| pool.members());
            let drives = drives.filter(|drive| drive.status() != Status::Full);
            let replies = drives.map(|drive| drive.meta_write(vec![write.clone()]));
            let results = join_all(replies).await;
            for error in results.iter().filter_map(|result| result.as_ref().err()) {
                tracing::debug!(name, %error, "failed to save checkpoint on drive");
            }
            results.iter().any(Result::is_ok)
        })
    }

    /// Returns the checkpoint with this name from every local drive that has one.
    pub fn load_checkpoint_copies<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Vec<Bytes>> {
        Box::pin(async move {
            let mut values = Vec::new();
            for drive in self.pools.iter().flat_map(|pool| pool.members()) {
                let found = drive
                    .meta_scan(Bytes::copy_from_slice(name.as_bytes()))
                    .await;
                let first = found.ok().and_then(|found| found.into_iter().next());
                values.extend(first.map(|(_, value)| value));
            }
            values
        })
    }

    /// Sends pending commit watermarks to the drives.
    ///
    /// Call it before the drives close: a record that is not marked committed needs a write quorum
    /// of drives to be read.
    pub fn flush_watermarks(&self) {
        self.pools.iter().for_each(|pool| send_watermarks(pool));
    }

    /// Applies a drive admission, whose Raft entry is the new membership index of the drive's rows.
    ///
    /// An empty or damaged drive is rebuilt under this index before it counts toward quorum (commit
    /// rule 10, drive admission). All earlier grants and layouts must already have been applied.
    pub fn admit_drive(&self, pool: u16, drive: u16, membership: Epoch) {
        if let Ok(pool) = self.pool(pool)
            && let Some(holder) = pool.rows.table().drives.get(usize::from(drive))
        {
            holder
                .slots
                .iter()
                .for_each(|slot| pool.leaseholder.admit(slot, membership));
        }
    }

    /// Raises all fences of a newly admitted drive to `membership`.
    ///
    /// Call it before the drive serves other requests, because messages from before the admission
    /// may still be in flight (commit rule 10, drive admission).
    ///
    /// # Errors
    ///
    /// The drive's error if a fence cannot be raised.
    pub fn fence_admitted_drive<'a>(
        &'a self,
        drive: &'a dyn Drive,
        membership: Epoch,
    ) -> BoxFuture<'a, Result<(), drive::Error>> {
        Box::pin(raise_drive_fences(drive, membership))
    }

    /// Returns the highest log position that a drive is known to have reached. A drive that returns
    /// with a lower one has lost acknowledged writes.
    pub fn known_log_position(&self, pool: u16, drive: u16) -> u64 {
        self.pool(pool).map_or(0, |pool| {
            let member = pool.member(drive);
            pool.merge_peer_log_positions();
            member.known_log_position()
        })
    }

    /// Handles the return of an offline drive by requesting a heal scan for the writes that it
    /// missed.
    pub fn on_drive_reattached(&self, pool: u16, drive: u16) {
        if let Ok(pool) = self.pool(pool) {
            let member = pool.member(drive);
            member.record_log_position(member.log_positions().0);
            pool.merge_peer_log_positions();
            // Even after a short outage, heal queue entries from that time may have been dropped.
            pool.heal_queue.request_scan();
        }
    }

    /// Returns every drive's records of a key, without recovering or healing anything.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if this node lacks the key's pool. Drive errors are part of the
    /// result.
    pub fn inspect<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Result<Vec<DriveInspection>, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let (set, target) = self.candidate_sets(&location)?;
            let queries = [Some(set), target].into_iter().flatten().flat_map(|set| {
                Vec::from_iter(
                    set.drives
                        .iter()
                        .map(|drive| ((set.id, drive.member().number), drive.clone())),
                )
            });
            let queries = queries.map(|(position, drive)| {
                let request = RecordsRequest {
                    raise_fence: None,
                    slot: loc.slot,
                    record_key: Arc::clone(&loc.record_key),
                    selector: VersionSelector::All,
                    frames: InlineFrames::All,
                    membership: Epoch::default(),
                };
                async move {
                    let records = drive.read_records(request).await;
                    let records = records.map(|records| records.iter().map(describe).collect());
                    DriveInspection {
                        drive: position,
                        records: records.map_err(|error| error.to_string()),
                    }
                }
            });
            Ok(join_all(queries).await)
        })
    }
}

fn describe(record: &DriveRecord) -> String {
    let status = if record.committed {
        "committed"
    } else {
        "not marked committed"
    };
    let mut text = format!("{status}\n{:#?}\n", record.header);
    // Writing to a string cannot fail.
    let _ = match &record.record {
        Some(full) => match ObjectMetadata::decode(&full.metadata) {
            Ok(metadata) => writeln!(text, "files: {:?}\n{metadata:#?}", full.files),
            Err(error) => writeln!(text, "{error}"),
        },
        None => writeln!(text, "the record's metadata is corrupt or was superseded"),
    };
    if let Some(inline) = &record.inline {
        let _ = writeln!(text, "inline frame: {} bytes", inline.len());
    }
    text
}
