//! Admits, reattaches and inspects drives, and stores checkpoints on them.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use drive::{
    CopyRecord, Drive, DriveRecord, InlineFrames, RecordKey, RecordsRequest, Status,
    VersionSelector,
};
use futures_util::future::{BoxFuture, join_all};

use types::{BucketId, DriveNumber, Epoch, NamespaceId, ObjectKey};

use crate::commit::send_watermarks;
use crate::protocol::partition::PartitionId;
use crate::set::rows::Holder;

use crate::record::location::KeyLocation;
use crate::record::metadata::ObjectMetadata;
use crate::set::fences::raise_drive_fences;
use crate::store::Store;

/// One drive's records of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriveInspection {
    /// The number of the drive. It can appear twice during a change of width.
    pub drive: DriveNumber,
    /// A description of each record, without object data, or the drive's error.
    pub records: Result<Vec<String>, String>,
}

impl Store {
    /// Returns the number of offline drives that hold a position.
    pub fn offline_drive_count(&self) -> usize {
        self.count_holders(|holder| holder.member.is_offline())
    }

    /// Returns the number of drives with a position that is offline or rebuilding.
    pub fn non_voting_drive_count(&self) -> usize {
        self.count_holders(|holder| !holder.is_voting())
    }

    /// Counts the distinct drives with a position that satisfy `predicate`.
    fn count_holders(&self, predicate: impl Fn(&&Holder) -> bool) -> usize {
        let tables = Vec::from_iter(
            self.namespaces
                .all()
                .iter()
                .map(|namespace| namespace.rows.table()),
        );
        let holders = tables
            .iter()
            .flat_map(|table| table.holders())
            .filter(predicate);
        BTreeSet::from_iter(holders.map(|holder| holder.member.number)).len()
    }

    /// Returns the ID of each partition of a namespace.
    pub fn partition_ids(&self, namespace: NamespaceId) -> Vec<PartitionId> {
        self.namespace(namespace)
            .iter()
            .flat_map(|namespace| namespace.partition_ids())
            .collect()
    }

    /// Returns the [`Self::partition_ids`] of all namespaces that can contain data.
    pub fn used_partition_ids(&self) -> Vec<PartitionId> {
        self.namespaces_in_use()
            .iter()
            .flat_map(|namespace| namespace.partition_ids())
            .collect()
    }

    /// Returns the number of slots in which a drive holds a position.
    pub fn slots_on_drive(&self, number: DriveNumber) -> usize {
        let parts = self.parts_in_use().into_iter();
        let own = parts.filter_map(|part| {
            Some(
                part.slots.and(
                    part.namespace
                        .rows
                        .table()
                        .drives
                        .get(number.index())?
                        .slots,
                ),
            )
        });
        own.reduce(types::SlotMask::or)
            .map_or(0, |slots| slots.len())
    }

    /// Supplies a drive that was added at runtime. Repeated calls have no effect.
    pub fn attach_drive(&self, number: DriveNumber, drive: Arc<dyn Drive>) {
        self.shared.drives.get(number).attach(drive);
    }

    /// Returns a local drive in the only form in which other nodes may use it. It rejects requests
    /// from outdated rows, and records changes during a move (commit rule 12, moves).
    pub fn export_drive(&self, number: DriveNumber) -> Arc<dyn Drive> {
        self.shared.drives.get(number)
    }

    /// Makes listings fail instead of presuming an undecidable record, for `delay` after a row lost
    /// or regained its majority of online drives.
    pub fn delay_presumed_listings(&self, delay: Duration) {
        for namespace in &self.namespaces.all() {
            namespace.presumption_delay.set(delay);
        }
    }

    /// Stores a small value on the drives for use after a restart. Returns whether any drive
    /// stored it. The others keep an older value.
    pub fn save_checkpoint<'a>(&'a self, name: &'a str, value: Vec<u8>) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let (record, value) = (CopyRecord(name.as_bytes()), Bytes::from(value));
            // The remaining space of a full drive is reserved for essential data.
            let drives = self.shared.drives.all();
            let drives = drives.iter().filter(|drive| drive.status() != Status::Full);
            let replies = drives.map(|drive| record.write(&**drive, value.clone()));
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
            for drive in self.shared.drives.all() {
                let found = CopyRecord(name.as_bytes()).read(&*drive).await;
                values.extend(found.ok().flatten());
            }
            values
        })
    }

    /// Sends pending commit watermarks to the drives.
    ///
    /// Call it before the drives close: a record that is not marked committed needs a write quorum
    /// of drives to be read.
    pub fn flush_watermarks(&self) {
        self.namespaces
            .all()
            .iter()
            .for_each(|namespace| send_watermarks(namespace));
    }

    /// Applies a drive admission, whose Raft entry is the new membership index of the drive's rows.
    ///
    /// An empty or damaged drive is rebuilt under this index before it counts toward quorum (commit
    /// rule 10, drive admission). All earlier grants and layouts must already have been applied.
    pub fn admit_drive(&self, drive: DriveNumber, membership: Epoch) {
        let admission = layout::Admission {
            epoch: membership,
            in_quorum: false,
        };
        self.shared.drives.get(drive).set_admission(admission);
        for namespace in self.namespaces.all() {
            if let Some(holder) = namespace.rows.table().drives.get(drive.index()) {
                holder
                    .slots
                    .iter()
                    .for_each(|slot| namespace.leaseholder.admit(slot, membership));
            }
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
    pub fn fence_admitted_drive(
        &self,
        drive: Arc<dyn Drive>,
        membership: Epoch,
    ) -> BoxFuture<'_, Result<(), drive::Error>> {
        Box::pin(async move {
            for namespace in self.namespaces.all() {
                raise_drive_fences(drive.as_ref(), namespace.id, membership).await?;
            }
            Ok(())
        })
    }

    /// Returns the highest log position that a drive is known to have reached. A drive that returns
    /// with a lower one has lost acknowledged writes.
    pub fn known_log_position(&self, drive: DriveNumber) -> u64 {
        let drive = self.shared.drives.get(drive);
        self.shared.drives.merge_peer_log_positions();
        drive.known_log_position()
    }

    /// Handles the return of an offline drive by requesting a heal scan for the writes that it
    /// missed.
    pub fn on_drive_reattached(&self, drive: DriveNumber) {
        let drive = self.shared.drives.get(drive);
        drive.record_log_position(drive.log_positions().0);
        self.shared.drives.merge_peer_log_positions();
        // Even after a short outage, heal queue entries from that time may have been dropped.
        for namespace in self.namespaces.all() {
            namespace.heal_queue.request_scan();
        }
    }

    /// Returns every drive's records of a key, without recovering or healing anything.
    pub fn inspect<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
    ) -> BoxFuture<'a, Vec<DriveInspection>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let (set, target) = self.candidate_sets(&location);
            let queries = [Some(set), target].into_iter().flatten().flat_map(|set| {
                Vec::from_iter(
                    set.drives
                        .iter()
                        .map(|drive| (drive.member().number, drive.clone())),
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
            join_all(queries).await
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
