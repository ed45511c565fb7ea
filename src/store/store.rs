//! [`Store`]: the erasure sets of all pools, and the entry points for object operations.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crypto::{Envelope, VersionMac};
use drive::{MetaWrite, RecordKey, Status, VersionSelector, WatermarkUpdate};
use futures_util::future::{BoxFuture, join_all};
use tokio::time::Instant;
use types::{BucketId, DeploymentId, Epoch, ObjectKey, SequenceNumber, Slot, VersionId};

use crate::active_writes::{ActiveWrites, BucketWriteGuard};
use crate::buffers::BufferPool;
use crate::commit::BackgroundCommitter;
use crate::counters::Counters;
use crate::delete::{DeleteOutput, DeleteParams};
use crate::error::{Error, WriteError};
use crate::forward::UNEXPECTED_MESSAGE;
use crate::get::StoredVersion;
use crate::heal::{HealDepth, HealMode, KeyHealReport, heal};
use crate::heal_queue::QueuedHeal;
use crate::heal_scan::HealScan;
use crate::key_locks::KeyLocks;
use crate::list::{ListPage, ListRequest, list};
use crate::location::{KeyLocation, locate_record};
use crate::md5::Md5Pool;
use crate::messages::{ForwardedResponse, KeyOp, StagedVersion};
use crate::metadata_update::MetadataUpdate;
use crate::pools::{Pools, SlotPool};
use crate::preconditions::Preconditions;
use crate::put::{Body, PutOutput, PutParams, WriteParams};
use crate::scan_coverage::ScanCoverage;
use crate::set::{ErasureSet, SetConfig, SharedResources};
use crate::transport::ForwardTransport;
use crate::versions::{VersionsPage, VersionsRequest, list_versions};

/// How long heal waits before it retries a key whose leaseholder was unreachable.
const HEAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often commit watermarks are sent to the drives.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(100);

/// The object store of a node.
pub struct Store {
    pub(crate) deployment: DeploymentId,
    /// All erasure sets, grouped by pool.
    pub(crate) sets: Vec<Arc<ErasureSet>>,
    pub(crate) pools: Pools,
    /// Serialises changes to a key with its migration to another pool.
    pub(crate) migration_locks: KeyLocks,
    pub(crate) active_writes: Arc<ActiveWrites>,
    pub(crate) transport: Arc<dyn ForwardTransport>,
    /// The results of this process's heal scans.
    pub(crate) scan_coverage: Arc<ScanCoverage>,
    counters: Arc<Counters>,
}

impl Store {
    /// Creates a store on `sets`, which must be grouped by pool.
    ///
    /// All keys map to the first pool until [`Self::set_slot_pools`] is called.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime. Background tasks finish commits and send commit watermarks
    /// until the store is dropped.
    pub fn new(
        deployment: DeploymentId,
        sets: Vec<SetConfig>,
        transport: Arc<dyn ForwardTransport>,
    ) -> Self {
        let counters = Arc::new(Counters::default());
        let shared = SharedResources {
            buffers: BufferPool::new(),
            md5: Arc::new(Md5Pool::new()),
            counters: Arc::clone(&counters),
            transport: Arc::clone(&transport),
        };
        let mut sets_per_pool: BTreeMap<u16, usize> = BTreeMap::new();
        let start = |(number, config): (usize, SetConfig)| {
            // The channel needs no bound: it only carries pending commits, and no commit starts
            // while too few drives are healthy (rule 4).
            let (background_commits, incoming) = tokio::sync::mpsc::unbounded_channel();
            let index_in_pool = sets_per_pool.entry(config.pool).or_default();
            let global_id = (usize::from(config.pool) << 16) | *index_in_pool;
            *index_in_pool += 1;
            let numbers = (number, global_id);
            let set = Arc::new(ErasureSet::new(
                numbers,
                config,
                &shared,
                background_commits,
            ));
            tokio::spawn(BackgroundCommitter::new(incoming));
            tokio::spawn(run_watermark_loop(Arc::downgrade(&set)));
            set
        };
        let sets: Vec<_> = sets.into_iter().enumerate().map(start).collect();
        Self {
            deployment,
            pools: Pools::new(&sets),
            migration_locks: KeyLocks::new(),
            sets,
            active_writes: Arc::default(),
            transport,
            scan_coverage: Arc::default(),
            counters,
        }
    }

    /// Enables authentication of encrypted versions. Call it once, before the first request.
    pub fn set_version_mac(&self, version_mac: VersionMac) {
        let version_mac = Arc::new(version_mac);
        for set in &self.sets {
            set.version_mac.get_or_init(|| Arc::clone(&version_mac));
        }
    }

    /// Sets the owning pool of each slot.
    ///
    /// Call it before any key is stored in that pool, and before applying the lease grants that
    /// accompany a change.
    pub fn set_slot_pools(&self, slot_pools: &[SlotPool]) {
        if !self.pools.set_slot_pools(slot_pools) {
            return;
        }
        let from = |slot: &Slot| self.pools.slot_pool(*slot).migrating_from;
        let slots = || (0..Slot::COUNT).map(Slot::new);
        for set in &self.sets {
            *set.outgoing_slots.write() = slots()
                .filter(|slot| from(slot) == Some(set.pool))
                .collect();
            *set.migrating_slots.write() = slots().filter(|slot| from(slot).is_some()).collect();
        }
    }

    /// Applies a lease grant to this process.
    ///
    /// A grant is ignored unless it is newer than all known grants of the slot, so replaying the
    /// leases in the cluster state is safe.
    pub fn grant(&self, slot: Slot, epoch: Epoch) {
        for set in &self.sets {
            set.leaseholder.grant(slot, epoch);
        }
    }

    /// Records that another process was granted the slot at `epoch`, and releases any older local
    /// lease.
    pub fn observe_remote_grant(&self, slot: Slot, epoch: Epoch) {
        for set in &self.sets {
            set.leaseholder.observe_remote_grant(slot, epoch);
        }
    }

    /// Returns the deployment ID.
    pub fn deployment(&self) -> DeploymentId {
        self.deployment
    }

    /// Returns whether this process holds the slot's lease, according to its local state.
    ///
    /// If the cluster state assigns the slot to this process but this returns `false`, the lease
    /// was rejected by a drive or released, and a new grant is needed.
    pub fn holds_lease(&self, slot: Slot) -> bool {
        self.sets.iter().all(|set| set.leaseholder.holds(slot))
    }

    /// Returns the store's counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the number of keys that are queued for heal or being healed.
    pub fn heal_queue_len(&self) -> usize {
        self.sets.iter().map(|set| set.heal_queue.len()).sum()
    }

    /// Returns whether heal work is pending, a drive is offline or a slot is unverified, regardless
    /// of the result of the last heal scan.
    pub fn is_degraded(&self) -> bool {
        let is_degraded =
            |set: &Arc<ErasureSet>| set.heal_queue.has_pending_work() || set.offline_count() > 0;
        self.pools.sets_in_use(&self.sets).iter().any(is_degraded) || !self.all_slots_verified()
    }

    /// Returns whether a heal scan has found every slot healthy since it was granted to this
    /// process.
    ///
    /// Until then, keys that the previous leaseholder had queued for heal or was committing may be
    /// degraded.
    pub fn all_slots_verified(&self) -> bool {
        let used = self.pools.sets_in_use(&self.sets);
        used.iter().all(|set| set.leaseholder.all_slots_verified())
    }

    /// Returns whether a pool can contain data. Pending and decommissioned pools do not affect
    /// cluster health.
    pub fn is_pool_in_use(&self, pool: u16) -> bool {
        self.pools.snapshot().is_used(pool)
    }

    /// Sets the erasure geometries of new objects for all sets of a pool.
    pub fn set_classes(&self, pool: u16, classes: placement::StorageClasses) {
        for set in &self.sets {
            if set.pool == pool {
                *set.classes.write() = classes;
            }
        }
    }

    /// Returns the erasure geometries of new objects in a pool.
    pub fn classes(&self, pool: u16) -> Option<placement::StorageClasses> {
        let set = self.sets.iter().find(|set| set.pool == pool)?;
        Some(*set.classes.read())
    }

    /// Returns whether every set in use has enough healthy drives for a write.
    pub fn is_writable(&self) -> bool {
        let accepts_writes =
            |set: &Arc<ErasureSet>| set.can_write_objects(types::StorageClass::Standard);
        self.pools.snapshot().has_all_pools()
            && self
                .pools
                .sets_in_use(&self.sets)
                .iter()
                .all(accepts_writes)
    }

    /// Returns an object's location and its probable set. During a migration, the leaseholder makes
    /// the final choice.
    pub(crate) async fn locate_object(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
    ) -> Result<(KeyLocation, &Arc<ErasureSet>), Error> {
        let location = placement::locate(self.deployment, bucket, key);
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        Ok((loc, self.probable_set(bucket, key, location).await?))
    }

    /// Registers a write to a bucket, so that bucket deletion waits for it.
    ///
    /// The caller must then check that the bucket still exists, and keep the guard until the write
    /// has finished.
    pub fn start_bucket_write(&self, bucket: BucketId) -> BucketWriteGuard {
        self.active_writes.start(bucket)
    }

    /// Checks a write's preconditions early, to avoid receiving a body that would be rejected.
    ///
    /// The result is advisory: the write checks them again under the key's lock.
    ///
    /// # Errors
    ///
    /// Those of [`Preconditions::check`], or [`Error::Unavailable`] without a read quorum.
    pub fn check_preconditions<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        preconditions: &'a Preconditions,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if *preconditions == Preconditions::Unconditional {
                return Ok(());
            }
            let location = placement::locate(self.deployment, bucket, key);
            let loc = &KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            let current = self.lookup_across_pools(&location, |set| async move {
                let found = set.read_version(loc, VersionSelector::Latest).await?;
                found.map(|(header, _)| header).ok_or(Error::NoSuchKey)
            });
            match current.await {
                Ok(header) => preconditions.check(Some(&header)),
                Err(Error::NoSuchKey) => preconditions.check(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Writes an object (S3 `PutObject`). It is durable on a write quorum when this returns.
    ///
    /// # Errors
    ///
    /// - The body's own error, or [`Error::BodyLength`].
    /// - Those of [`Preconditions::check`].
    /// - [`Error::Full`] or [`Error::Unavailable`] if too few drives accept the write. It may still
    ///   take effect.
    pub async fn put<B: Body>(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        put: &PutParams,
        body: &mut B,
    ) -> Result<PutOutput, WriteError<B::Error>> {
        let (loc, set) = self.locate_object(bucket, key).await?;
        let (content, metadata) = set.stage_body(&loc, put.size, put.class, body).await?;
        let change = WriteParams {
            versioning: put.versioning,
            preconditions: &put.preconditions,
            etag: content.etag,
            class: put.class,
            now: body.finished_at().unwrap_or(put.now),
            metadata: &metadata,
        };
        if let Some(_permit) = self.try_local_write(set, loc.slot) {
            let result = set.commit_version(&loc, &change, &content).await;
            if set.is_final_result(loc.slot, &result) {
                return Ok(result?);
            }
        }
        let op = KeyOp::Put(StagedVersion::new(&change, &content));
        Ok(self.dispatch(set, &loc, op).await?.into_put_output()?)
    }

    /// Looks up a version of an object, or the current one if `version` is `None`.
    ///
    /// # Errors
    ///
    /// - [`Error::NoSuchKey`] or [`Error::NoSuchVersion`] if it does not exist.
    /// - [`Error::DeleteMarker`] if it is a delete marker.
    /// - [`Error::Damaged`] if its metadata is corrupt.
    /// - [`Error::Unavailable`] if too few drives respond.
    pub fn find<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: Option<VersionId>,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        Box::pin(async move {
            let location = placement::locate(self.deployment, bucket, key);
            let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
            self.lookup_across_pools(&location, |set| set.find(&loc, version))
                .await
        })
    }

    /// Deletes an object or one version of it (S3 `DeleteObject`). Deleting a missing one succeeds.
    ///
    /// # Errors
    ///
    /// Those of [`Preconditions::check`], or [`Error::Unavailable`] without a quorum.
    pub fn delete<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        delete: &'a DeleteParams,
    ) -> BoxFuture<'a, Result<DeleteOutput, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            if let Some(_permit) = self.try_local_write(set, loc.slot) {
                let result = set.delete(&loc, delete).await;
                if set.is_final_result(loc.slot, &result) {
                    return result;
                }
            }
            match self
                .dispatch(set, &loc, KeyOp::Delete(delete.clone()))
                .await?
            {
                ForwardedResponse::Deleted(deleted) => Ok(deleted),
                _ => Err(UNEXPECTED_MESSAGE),
            }
        })
    }

    /// Replaces the tags of `version`, or of the current version, and returns its version ID.
    ///
    /// # Errors
    ///
    /// Those of [`Self::find`], or [`Error::Full`].
    pub fn set_tags<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: Option<VersionId>,
        tags: Vec<(String, String)>,
    ) -> BoxFuture<'a, Result<VersionId, Error>> {
        Box::pin(async move {
            self.update_metadata(bucket, key, version, MetadataUpdate::Tags(tags))
                .await
        })
    }

    /// Replaces the envelope of a version without rewriting its data.
    ///
    /// # Errors
    ///
    /// [`Error::PreconditionFailed`] if its envelope is not `old`; otherwise as [`Self::set_tags`].
    pub fn rewrap<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        version: VersionId,
        old: &'a Envelope,
        new: &'a Envelope,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.update_metadata(
                bucket,
                key,
                Some(version),
                MetadataUpdate::envelope(old, new),
            )
            .await
            .map(drop)
        })
    }

    /// Like [`Self::rewrap`], for an open multipart upload. The completed object gets the new
    /// envelope.
    pub fn rewrap_upload<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        upload: SequenceNumber,
        old: &'a Envelope,
        new: &'a Envelope,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (upload_loc, set) = self.locate_upload(bucket, key, upload).await?;
            let op = KeyOp::UpdateMetadata(None, MetadataUpdate::envelope(old, new));
            self.dispatch(set, &upload_loc.upload, op).await.map(drop)
        })
    }

    async fn update_metadata(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        version: Option<VersionId>,
        update: MetadataUpdate,
    ) -> Result<VersionId, Error> {
        let (loc, set) = self.locate_object(bucket, key).await?;
        if let Some(_permit) = self.try_local_write(set, loc.slot) {
            let result = set.update_metadata(&loc, version, &update).await;
            if set.is_final_result(loc.slot, &result) {
                return result;
            }
        }
        match self
            .dispatch(set, &loc, KeyOp::UpdateMetadata(version, update))
            .await?
        {
            ForwardedResponse::Version(version) => Ok(version),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Returns a page of current objects (S3 `ListObjects`).
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if any set lacks a read quorum.
    pub fn list<'a>(&'a self, request: &'a ListRequest) -> BoxFuture<'a, Result<ListPage, Error>> {
        Box::pin(async move {
            self.list_across_pools(|sets| async move {
                list(&sets, &self.key_locator(request.bucket), request).await
            })
            .await
        })
    }

    /// Returns a page of versions and delete markers (S3 `ListObjectVersions`).
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if any set lacks a read quorum.
    pub fn list_versions<'a>(
        &'a self,
        request: &'a VersionsRequest,
    ) -> BoxFuture<'a, Result<VersionsPage, Error>> {
        Box::pin(async move {
            self.list_across_pools(|sets| async move {
                list_versions(&sets, &self.key_locator(request.keys.bucket), request).await
            })
            .await
        })
    }

    /// Heals all versions of one object.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the leaseholder or a read quorum is unreachable, or if heal
    /// yielded to a client.
    pub fn heal<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<KeyHealReport, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            heal_on_leaseholder(set, &loc, depth, HealMode::Repair).await
        })
    }

    /// Reports what [`Self::heal`] would find, without repairing it.
    pub fn heal_dry_run<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<KeyHealReport, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            heal_on_leaseholder(set, &loc, depth, HealMode::DryRun).await
        })
    }

    /// Waits until a key is queued for heal.
    pub fn wait_for_heal_work(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let has_work = |set: &Arc<ErasureSet>| {
                set.heal_queue.has_queued() || set.under_replicated.any_urgent()
            };
            while !self.sets.iter().any(has_work) {
                let notifications = self
                    .sets
                    .iter()
                    .map(|set| Box::pin(set.heal_queue.notified()));
                futures_util::future::select_all(notifications).await;
            }
        })
    }

    /// Heals the next queued key, or returns `None` if the queue is empty. A key that cannot be
    /// fully healed now is left to a heal scan.
    pub fn heal_next(&self) -> BoxFuture<'_, Option<Result<KeyHealReport, Error>>> {
        Box::pin(async move {
            for set in &self.sets {
                if let Some((record_key, slot)) = set.under_replicated.take_urgent() {
                    return Some(heal_queued(set, &record_key, slot, HealDepth::Records).await);
                }
            }
            for set in &self.sets {
                while let Some((hint, depth)) = set.heal_queue.pop() {
                    let QueuedHeal {
                        record_key, slot, ..
                    } = &hint;
                    // An offline drive cannot receive its missing record until it returns.
                    if depth == HealDepth::Records && set.offline_count() > 0 {
                        set.heal_queue.request_scan();
                        continue;
                    }
                    let report = heal_queued(set, record_key, *slot, depth).await;
                    let is_remote = !set.leaseholder.holds(*slot);
                    if is_remote && depth == HealDepth::Shards {
                        set.record_remote_heal_result(record_key, &report);
                    }
                    match &report {
                        Ok(report) if report.clean => {}
                        Err(error) if is_remote && *error != Error::Damaged => {
                            // Requeue it, because the local heal scan skips the slots of other
                            // nodes.
                            tokio::time::sleep(HEAL_RETRY_DELAY).await;
                            set.heal_queue.push(record_key, *slot, depth);
                        }
                        _ => set.heal_queue.request_scan(),
                    }
                    return Some(report);
                }
            }
            None
        })
    }

    /// Returns whether a heal scan is needed, and clears explicit requests for one.
    ///
    /// A scan is also needed after a lease grant and for as long as a drive is rebuilding.
    pub fn take_heal_scan_due(&self) -> bool {
        let due = self
            .sets
            .iter()
            .filter(|set| set.heal_queue.take_scan_request());
        let used = self.pools.sets_in_use(&self.sets);
        let due = due.count() > 0 || used.iter().any(|set| set.leaseholder.is_heal_scan_due());
        let mut drives = self.sets.iter().flat_map(|set| &set.drives);
        due || drives.any(|drive| drive.status() == Status::Rebuilding)
    }

    /// Returns the number of offline drives.
    pub fn offline_drive_count(&self) -> usize {
        self.sets.iter().map(|set| set.offline_count()).sum()
    }

    /// Returns the keys whose locks clients hold or await on this process, with the age of each
    /// lock.
    pub fn locked_keys(&self) -> Vec<(BucketId, ObjectKey, Duration)> {
        let locked = self
            .sets
            .iter()
            .flat_map(|set| set.leaseholder.client_locks());
        let key = |(record_key, since): (Arc<RecordKey>, Instant)| {
            let (bucket, key, _) = locate_record(self.deployment, &record_key)?;
            Some((bucket, key, since.elapsed()))
        };
        locked.filter_map(key).collect()
    }

    /// Returns the wrapping sum of the log positions of all drives. While it is unchanged, nothing
    /// was written.
    pub fn log_position_sum(&self) -> u64 {
        let drives = self.sets.iter().flat_map(|set| &set.drives);
        let positions = drives.map(|drive| drive.log_positions().0);
        positions.fold(0, u64::wrapping_add)
    }

    /// Stores a small value on the drives for use after a restart. This is best effort, so the
    /// value may be lost.
    pub fn save_checkpoint(&self, name: &'static str, value: Vec<u8>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let write = MetaWrite {
                key: Bytes::from_static(name.as_bytes()),
                value: Some(value.into()),
            };
            // The remaining space of a full drive is reserved for essential data.
            let drives = self.sets.iter().flat_map(|set| &set.drives);
            let drives = drives.filter(|drive| drive.status() != Status::Full);
            let replies = drives.map(|drive| drive.meta_write(vec![write.clone()]));
            for error in join_all(replies).await.into_iter().filter_map(Result::err) {
                tracing::debug!(name, %error, "failed to save checkpoint on drive");
            }
        })
    }

    /// Returns the checkpoint with this name from the first drive that has one.
    pub fn load_checkpoint(&self, name: &'static str) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let values = self.load_checkpoint_copies(name).await;
            values.first().map(|value| value.to_vec())
        })
    }

    /// Returns the checkpoint with this name from every local drive that has one.
    pub(crate) async fn load_checkpoint_copies(&self, name: &'static str) -> Vec<Bytes> {
        let mut values = Vec::new();
        for drive in self.sets.iter().flat_map(|set| &set.drives) {
            let found = drive.meta_scan(Bytes::from_static(name.as_bytes())).await;
            let first = found.ok().and_then(|found| found.into_iter().next());
            values.extend(first.map(|(_, value)| value));
        }
        values
    }

    /// Sends pending commit watermarks to the drives.
    ///
    /// Call it before the drives close: a record that is not marked committed needs a write quorum
    /// of drives to be read.
    pub fn flush_watermarks(&self) {
        self.sets.iter().for_each(|set| send_watermarks(set));
    }

    /// Creates a scan that heals every key in the slots that this process holds.
    ///
    /// With [`HealDepth::Shards`] it is a scrub. It resumes from the `position` of an earlier scan,
    /// if one is given.
    pub fn heal_scan(&self, depth: HealDepth, position: Option<&[u8]>) -> HealScan {
        let used = self.pools.sets_in_use(&self.sets);
        let needed = used.iter().map(|set| set.number).collect();
        HealScan::new(
            self.deployment,
            (&self.sets, needed),
            &self.scan_coverage,
            depth,
            position,
        )
    }
}

/// Heals a key locally, or forwards the request to the slot's leaseholder.
async fn heal_on_leaseholder(
    set: &Arc<ErasureSet>,
    loc: &KeyLocation,
    depth: HealDepth,
    mode: HealMode,
) -> Result<KeyHealReport, Error> {
    if set.leaseholder.holds(loc.slot) {
        let result = heal(set, &loc.record_key, loc.slot, depth, mode).await;
        if set.is_final_result(loc.slot, &result) {
            return result;
        }
    }
    let op = match mode {
        HealMode::Repair => KeyOp::Heal(depth),
        HealMode::DryRun => KeyOp::HealDryRun(depth),
    };
    match set.dispatch(loc, op).await? {
        ForwardedResponse::Healed(report) => Ok(report),
        _ => Err(UNEXPECTED_MESSAGE),
    }
}

/// Heals a locally queued key on its current leaseholder and updates the under-replicated list.
async fn heal_queued(
    set: &Arc<ErasureSet>,
    record_key: &Arc<RecordKey>,
    slot: Slot,
    depth: HealDepth,
) -> Result<KeyHealReport, Error> {
    let loc = KeyLocation::without_rotation(Arc::clone(record_key), slot);
    let heal = heal_on_leaseholder(set, &loc, depth, HealMode::Repair);
    set.under_replicated
        .track_heal((record_key, set.len()), heal)
        .await
}

/// Sends commit watermarks periodically until the set is dropped.
async fn run_watermark_loop(set: std::sync::Weak<ErasureSet>) {
    let mut ticks = tokio::time::interval(WATERMARK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(set) = set.upgrade() else { return };
        send_watermarks(&set);
    }
}

/// Sends the commit watermarks that have advanced since the last call to all drives.
fn send_watermarks(set: &ErasureSet) {
    let watermarks = set.leaseholder.take_watermarks();
    if watermarks.is_empty() {
        return;
    }
    let settles = WatermarkUpdate {
        watermarks,
        floors: Vec::new(),
        peer_positions: set.log_positions(),
    };
    for drive in &set.drives {
        drive.mark_committed(settles.clone());
    }
}
