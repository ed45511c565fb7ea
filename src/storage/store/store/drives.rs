//! Admits, reattaches and inspects drives, and stores checkpoints on them.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    Drive, DriveRecord, InlineFrames, MetaWrite, RecordKey, RecordsRequest, Status, VersionSelector,
};
use futures_util::future::{BoxFuture, join_all};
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
    /// The index of the set among all sets, and the drive index.
    pub drive: (usize, usize),
    /// A description of each record, without object data, or the drive's error.
    pub records: Result<Vec<String>, String>,
}

impl Store {
    /// Returns the number of offline drives.
    pub fn offline_drive_count(&self) -> usize {
        self.sets.iter().map(|set| set.offline_count()).sum()
    }

    /// Returns the number of drives that are offline or rebuilding.
    pub fn non_voting_drive_count(&self) -> usize {
        let sets = self.sets.iter();
        sets.map(|set| set.len() - set.voting_drives().len()).sum()
    }

    /// Returns the ID of each erasure set: `pool << 16 | index in the pool`.
    pub fn set_ids(&self) -> Vec<usize> {
        self.sets.iter().map(|set| set.global_id).collect()
    }

    /// Like [`Self::set_ids`], without the sets of pools that cannot contain data.
    pub fn used_set_ids(&self) -> Vec<usize> {
        let used = self.pools.sets_in_use(&self.sets);
        used.iter().map(|set| set.global_id).collect()
    }

    /// Makes listings fail instead of presuming an undecidable record, for `delay` after a set lost
    /// or regained its majority of online drives (decision 0053).
    pub fn delay_presumed_listings(&self, delay: Duration) {
        for set in &self.sets {
            set.presumption_delay.set(delay);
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
            let drives = self.sets.iter().flat_map(|set| &set.drives);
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
            for drive in self.sets.iter().flat_map(|set| &set.drives) {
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
        self.sets.iter().for_each(|set| send_watermarks(set));
    }

    /// Applies a drive admission, whose Raft entry is the set's new membership index.
    ///
    /// An empty or damaged drive is rebuilt under this index before it counts toward quorum (commit
    /// rule 10, drive admission). All earlier grants must already have been applied with
    /// [`Store::grant`] and [`Store::observe_remote_grant`].
    pub fn admit_drive(&self, pool: u16, set: u16, membership: Epoch) {
        let set = self.pools.set_index(pool, set);
        if let Some(set) = set.and_then(|set| self.sets.get(set)) {
            set.leaseholder.admit(membership);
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
    pub fn known_log_position(&self, set: usize, drive_index: usize) -> u64 {
        let Some(set) = self.sets.get(set) else {
            return 0;
        };
        set.merge_peer_log_positions();
        let known = set.log_positions().into_iter();
        let known = known.filter(|(index, _)| usize::from(*index) == drive_index);
        known.map(|(_, position)| position).max().unwrap_or(0)
    }

    /// Handles the return of an offline drive by requesting a heal scan for the writes that it
    /// missed.
    pub fn on_drive_reattached(&self, set: usize, drive_index: usize) {
        if let Some(set) = self.sets.get(set) {
            let drive = set.drives.get(drive_index);
            set.record_log_position(
                drive_index,
                drive.map_or(0, |drive| drive.log_positions().0),
            );
            set.merge_peer_log_positions();
            // Even after a short outage, heal queue entries from that time may have been dropped.
            set.heal_queue.request_scan();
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
                let drives = set.drives.iter().enumerate();
                drives
                    .map(move |(drive_index, drive)| ((set.number, drive_index), Arc::clone(drive)))
            });
            let queries = queries.map(|(position, drive)| {
                let request = RecordsRequest {
                    raise_fence: None,
                    slot: loc.slot,
                    record_key: Arc::clone(&loc.record_key),
                    selector: VersionSelector::All,
                    frames: InlineFrames::All,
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
