//! The object store: the sets of all pools, and the operations on objects.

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

/// How long heal waits after the holder of a register could not be reached.
const HEAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often drives are told what is settled.
const WATERMARK_INTERVAL: Duration = Duration::from_millis(100);

/// The object store of a node.
pub struct Store {
    pub(crate) deployment: DeploymentId,
    /// Pool by pool.
    pub(crate) sets: Vec<Arc<ErasureSet>>,
    pub(crate) pools: Pools,
    /// Who changes or moves a key whose slot is on the move.
    pub(crate) migration_locks: KeyLocks,
    pub(crate) active_writes: Arc<ActiveWrites>,
    pub(crate) transport: Arc<dyn ForwardTransport>,
    /// What the recounts of this process found.
    pub(crate) scan_coverage: Arc<ScanCoverage>,
    counters: Arc<Counters>,
}

impl Store {
    /// A store on these sets, pool by pool, and the way to those of other processes that share them. Must
    /// be called within a tokio runtime: it finishes commits and settles orders in tasks of its own, until
    /// it is dropped. Until it is told more ([`Self::set_homes`]), all keys are in the first pool.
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
            // Only commits in flight come here, and none begins while too few drives answer (rule 4).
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

    /// Has encrypted versions bound and checked from now on. Told once, before any request.
    pub fn set_version_mac(&self, version_mac: VersionMac) {
        let version_mac = Arc::new(version_mac);
        for set in &self.sets {
            set.version_mac.get_or_init(|| Arc::clone(&version_mac));
        }
    }

    /// Takes note of the home of each slot. It is told before any key lives there, and before the grants
    /// that come with a change of it.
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

    /// Takes up the lease on a slot. What is not newer than everything told of the slot before changes
    /// nothing: all of the ledger's leases may be told again.
    pub fn grant(&self, slot: Slot, epoch: Epoch) {
        for set in &self.sets {
            set.leaseholder.grant(slot, epoch);
        }
    }

    /// Another process holds a slot since then. An older lease of this one is given up.
    pub fn observe_remote_grant(&self, slot: Slot, epoch: Epoch) {
        for set in &self.sets {
            set.leaseholder.observe_remote_grant(slot, epoch);
        }
    }

    /// Which deployment this is.
    pub fn deployment(&self) -> DeploymentId {
        self.deployment
    }

    /// Whether this process holds a slot, as far as it knows. If the ledger says so and this does not, a
    /// drive refused the lease: it needs a new grant.
    pub fn holds_lease(&self, slot: Slot) -> bool {
        self.sets.iter().all(|set| set.leaseholder.holds(slot))
    }

    /// What was counted since the start.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// How many registers wait for heal, or are being healed.
    pub fn heal_queue_len(&self) -> usize {
        self.sets.iter().map(|set| set.heal_queue.len()).sum()
    }

    /// Whether something is known to be amiss, whatever the last recount said, or not known to be whole.
    pub fn is_degraded(&self) -> bool {
        let is_degraded =
            |set: &Arc<ErasureSet>| set.heal_queue.has_pending_work() || set.offline_count() > 0;
        self.pools.sets_in_use(&self.sets).iter().any(is_degraded) || !self.all_slots_verified()
    }

    /// Whether recounts found every slot whole that was granted to this process. What the holder before had
    /// noted for heal, or had in flight, may be amiss until then.
    pub fn all_slots_verified(&self) -> bool {
        let used = self.pools.sets_in_use(&self.sets);
        used.iter().all(|set| set.leaseholder.all_slots_verified())
    }

    /// Whether anything can be in a pool. One that has not begun or was emptied has no part in how all are.
    pub fn is_pool_in_use(&self, pool: u16) -> bool {
        self.pools.snapshot().is_used(pool)
    }

    /// New objects get these codes in all sets of a pool.
    pub fn set_classes(&self, pool: u16, classes: placement::StorageClasses) {
        for set in &self.sets {
            if set.pool == pool {
                *set.classes.write() = classes;
            }
        }
    }

    /// The codes of new objects in a pool.
    pub fn classes(&self, pool: u16) -> Option<placement::StorageClasses> {
        let set = self.sets.iter().find(|set| set.pool == pool)?;
        Some(*set.classes.read())
    }

    /// Whether every set that is used has enough drives to write.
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

    /// Where an object is, as far as can be told without its holder.
    pub(crate) async fn locate_object(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
    ) -> Result<(KeyLocation, &Arc<ErasureSet>), Error> {
        let location = placement::locate(self.deployment, bucket, key);
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        Ok((loc, self.probable_set(bucket, key, location).await?))
    }

    /// Announces a write into a bucket. The caller then looks whether the bucket still lives, and
    /// keeps the pass until its write is answered.
    pub fn start_bucket_write(&self, bucket: BucketId) -> BucketWriteGuard {
        self.active_writes.start(bucket)
    }

    /// Fails if what a write expects of the current version does not hold now. It is for the write
    /// itself to decide; this may spare somebody a body in vain.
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

    /// Writes an object.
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

    /// Finds the current version of an object, or a named one.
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

    /// Deletes an object, or one version of it.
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

    /// Replaces the tags of the current version, or of a named one. Says which it was.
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

    /// Replaces the envelope of a version. Fails with [`Error::PreconditionFailed`] if it has another one than `old`.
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

    /// The same for an upload that is open: the object that it becomes has the new envelope.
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

    /// Lists current objects.
    pub fn list<'a>(&'a self, request: &'a ListRequest) -> BoxFuture<'a, Result<ListPage, Error>> {
        Box::pin(async move {
            self.list_across_pools(|sets| async move {
                list(&sets, &self.key_locator(request.bucket), request).await
            })
            .await
        })
    }

    /// Lists versions and delete markers.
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

    /// Heals one object.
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

    /// Says what [`Self::heal`] would find, and mends nothing.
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

    /// Waits until reads or writes have noted something for heal.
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

    /// Heals one register that was noted; `None` if there is none. What cannot be made whole now
    /// is left to a recount.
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
                    // A drive that is away lacks a row, and will lack it until it is back.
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
                            // A recount here would not look at it.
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

    /// Whether something may be amiss that only a recount finds; forgets what was noted of it. A slot that
    /// was granted needs one, and a drive that joins until it votes.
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

    /// How many drives answer nothing.
    pub fn offline_drive_count(&self) -> usize {
        self.sets.iter().map(|set| set.offline_count()).sum()
    }

    /// The keys that clients change through this process, or wait to change, and for how long they have done so.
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

    /// How far the logs of all drives are, together: as long as it stays, nothing was written.
    pub fn log_position_sum(&self) -> u64 {
        let drives = self.sets.iter().flat_map(|set| &set.drives);
        let positions = drives.map(|drive| drive.log_positions().0);
        positions.fold(0, u64::wrapping_add)
    }

    /// Keeps a few bytes on the drives, for whoever starts next. Not for what must not be lost.
    pub fn save_checkpoint(&self, name: &'static str, value: Vec<u8>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let write = MetaWrite {
                key: Bytes::from_static(name.as_bytes()),
                value: Some(value.into()),
            };
            // What a full drive has left is for what must not be lost.
            let drives = self.sets.iter().flat_map(|set| &set.drives);
            let drives = drives.filter(|drive| drive.status() != Status::Full);
            let replies = drives.map(|drive| drive.meta_write(vec![write.clone()]));
            for error in join_all(replies).await.into_iter().filter_map(Result::err) {
                tracing::debug!(name, %error, "not kept on a drive");
            }
        })
    }

    /// What was kept last, as any drive tells.
    pub fn load_checkpoint(&self, name: &'static str) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let values = self.load_checkpoint_copies(name).await;
            values.first().map(|value| value.to_vec())
        })
    }

    /// What each drive of this node tells that has something of that name.
    pub(crate) async fn load_checkpoint_copies(&self, name: &'static str) -> Vec<Bytes> {
        let mut values = Vec::new();
        for drive in self.sets.iter().flat_map(|set| &set.drives) {
            let found = drive.meta_scan(Bytes::from_static(name.as_bytes())).await;
            let first = found.ok().and_then(|found| found.into_iter().next());
            values.extend(first.map(|(_, value)| value));
        }
        values
    }

    /// Tells drives what is settled, so that none forgets it when it closes: what is not settled
    /// needs a write quorum of drives to be read.
    pub fn flush_watermarks(&self) {
        self.sets.iter().for_each(|set| send_watermarks(set));
    }

    /// A walk over everything stored in the slots that this process holds, which heals what it finds: a
    /// recount with [`Depth::Rows`], a scrub with [`Depth::Shards`]. From the beginning, or from an
    /// earlier walk's position.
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

/// Has a register healed by the holder of its slot.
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

/// Heals a register that this process has noted, whoever holds its slot by now.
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

/// Tells drives what is settled, as long as the set lives.
async fn run_watermark_loop(set: std::sync::Weak<ErasureSet>) {
    let mut ticks = tokio::time::interval(WATERMARK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(set) = set.upgrade() else { return };
        send_watermarks(&set);
    }
}

/// Tells drives what became settled since they were last told.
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
