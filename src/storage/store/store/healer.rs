//! [`Healer`]: the entry points for heal, heal scans and damage reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use drive::{IndexRange, KeySpace, RecordKey};
use futures_util::future::{BoxFuture, select, select_all};
use layout::PositionState;
use proto::Convert;
use tokio::sync::{Mutex, MutexGuard};
use types::{BucketId, DriveNumber, NamespaceId, ObjectKey, SlotMask};

use crate::error::{Cause, Error};
use crate::heal::HealMode;
use crate::heal::damage::damaged_versions;
use crate::heal::forward::{heal_on_leaseholder, heal_tracked};
use crate::heal::rebuild::{Rebuild, verified_drives};
use crate::heal::redundancy::is_redundant;
use crate::heal::scan::HealScan;
use crate::heal::scrub::Scrub;
use crate::protocol::codec::decode_response;
use crate::protocol::heal::{DamagedVersion, HealDepth, KeyHealReport, Resolution, VerifiedDrive};
use crate::protocol::messages::{ForwardedRequest, ForwardedResponse, KeyOp};
use crate::protocol::partition::PartitionId;
use crate::record::location::locate_record;
use crate::set::heal_queue::QueuedHeal;
use crate::set::namespace::Namespace;
use crate::set::under_replicated::ReplicationState;
use crate::set::unhealed::{decode_entry, encode_checkpoint};
use crate::store::Store;

/// How long heal waits before it retries a key whose leaseholder was unreachable.
const HEAL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The maximum number of keys that one call of [`Healer::unhealed_keys`] returns.
const UNHEALED_PAGE_LEN: usize = 64;
/// The checkpoint that persists the unhealed keys. Each entry is
/// `namespace (4) ‖ length (2) ‖ record key`, big endian.
const UNHEALED_CHECKPOINT: &str = "store/unhealed";

/// Keys in index order: by bucket ID, then by name.
type KeyPage = Vec<(BucketId, ObjectKey)>;

/// The heal operations of a store. Created by [`Store::healer`].
#[derive(Clone, Copy)]
pub struct Healer<'a> {
    pub(crate) store: &'a Store,
}

/// Returns whether a tracked version is readable without the offline and the stopping drives.
fn survives(
    namespace: &Namespace,
    tracked: &ReplicationState,
    is_stopping: impl Fn(DriveNumber) -> bool,
) -> bool {
    tracked.is_readable_from(namespace.rows.row(tracked.slot).select(|state, member| {
        state != PositionState::Vacant && !member.is_offline() && !is_stopping(member.number)
    }))
}

impl<'a> Healer<'a> {
    /// Returns the number of keys that are queued for heal or being healed.
    pub fn queue_len(self) -> usize {
        self.store
            .namespaces
            .all()
            .iter()
            .map(|namespace| namespace.heal_queue.len())
            .sum()
    }

    /// Returns whether no drive is offline or rebuilding.
    pub fn has_all_drives(self) -> bool {
        let namespaces = self.store.namespaces_in_use();
        namespaces
            .iter()
            .all(|namespace| namespace.non_voting_drives() == 0)
    }

    /// Returns whether heal work is pending, a drive is offline or a slot is unverified, regardless
    /// of the result of the last heal scan.
    pub fn is_degraded(self) -> bool {
        let is_degraded = |namespace: &Arc<Namespace>| {
            namespace.heal_queue.has_pending_work() || namespace.offline_drives() > 0
        };
        self.store.namespaces_in_use().iter().any(is_degraded) || !self.all_slots_verified()
    }

    /// Returns whether a heal scan has found every slot healthy since it was granted to this
    /// process.
    ///
    /// Until then, keys that the previous leaseholder had queued for heal or was committing may be
    /// degraded.
    pub fn all_slots_verified(self) -> bool {
        let used = self.store.namespaces_in_use();
        used.iter()
            .all(|namespace| namespace.leaseholder.all_slots_verified())
    }

    /// Makes [`Self::all_slots_verified`] false until heal scans have found every slot healthy again.
    pub fn reverify_slots(self) {
        self.store
            .namespaces
            .all()
            .iter()
            .for_each(|namespace| namespace.leaseholder.clear_verified());
    }

    /// Heals all versions of one object.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] if the leaseholder or a read quorum is unreachable, or if heal
    /// yielded to a client.
    pub fn heal(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<KeyHealReport, Error>> {
        Box::pin(async move {
            let (loc, set) = self.store.locate_object(bucket, key).await?;
            heal_on_leaseholder(&set, &loc, depth, HealMode::Repair).await
        })
    }

    /// Reports what [`Self::heal`] would find, without repairing it.
    pub fn dry_run(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<KeyHealReport, Error>> {
        Box::pin(async move {
            let (loc, set) = self.store.locate_object(bucket, key).await?;
            heal_on_leaseholder(&set, &loc, depth, HealMode::DryRun).await
        })
    }

    /// Returns whether a drive can lose these ranges of its index: in each of its rows, all other
    /// drives count toward quorum and have a shard of every version in them. Heals those versions.
    pub fn is_redundant(self, drive: DriveNumber, ranges: &'a [IndexRange]) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            for namespace in self.store.namespaces.all() {
                if !is_redundant(&namespace, drive, ranges).await {
                    return false;
                }
            }
            true
        })
    }

    /// Waits until a key is queued for heal.
    pub fn wait_for_work(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let has_work = |namespace: &Arc<Namespace>| {
                namespace.heal_queue.has_queued() || namespace.under_replicated.any_urgent()
            };
            let namespaces = &self.store.namespaces;
            loop {
                let map = namespaces.snapshot();
                if map.iter().any(has_work) {
                    return;
                }
                let notifications = select_all(
                    map.iter()
                        .map(|namespace| Box::pin(namespace.heal_queue.notified())),
                );
                let changed = namespaces.wait_until(|current| !Arc::ptr_eq(current, &map));
                select(notifications, Box::pin(changed)).await;
            }
        })
    }

    /// Heals the next queued key, or returns `None` if the queue is empty. A key that cannot be
    /// fully healed now is left to a heal scan.
    pub fn heal_next(self) -> BoxFuture<'a, Option<Result<KeyHealReport, Error>>> {
        Box::pin(async move {
            for namespace in &self.store.namespaces.all() {
                if let Some((record_key, slot)) = namespace.under_replicated.take_urgent() {
                    return Some(
                        heal_tracked(&namespace.set(slot), &record_key, slot, HealDepth::Records)
                            .await,
                    );
                }
            }
            for namespace in &self.store.namespaces.all() {
                while let Some((hint, depth)) = namespace.heal_queue.pop() {
                    let QueuedHeal {
                        record_key, slot, ..
                    } = &hint;
                    // An offline drive cannot receive its missing record until it returns.
                    if depth == HealDepth::Records && namespace.set(*slot).offline_count() > 0 {
                        namespace.heal_queue.request_scan();
                        continue;
                    }
                    let grant_before = namespace.leaseholder.remote_grant(*slot);
                    let report =
                        heal_tracked(&namespace.set(*slot), record_key, *slot, depth).await;
                    let grant = namespace.leaseholder.remote_grant(*slot);
                    let is_remote = grant.is_some();
                    if is_remote && depth == HealDepth::Shards {
                        if grant == grant_before {
                            namespace
                                .set(*slot)
                                .record_remote_heal_result(record_key, &report);
                        } else {
                            // The heal may have run here, so that no other node lists the key.
                            namespace.heal_queue.push(record_key, *slot, depth);
                        }
                    }
                    match &report {
                        Ok(report) if report.clean => {}
                        Err(error) if is_remote && *error != Error::Damaged => {
                            // Requeue it, because the local heal scan skips the slots of other
                            // nodes.
                            tokio::time::sleep(HEAL_RETRY_DELAY).await;
                            namespace.heal_queue.push(record_key, *slot, depth);
                        }
                        _ => namespace.heal_queue.request_scan(),
                    }
                    return Some(report);
                }
            }
            None
        })
    }

    /// Returns whether a heal scan is needed, and clears explicit requests for one.
    ///
    /// A scan is also needed after a lease grant or a drive admission.
    pub fn take_scan_due(self) -> bool {
        let due = self.store.namespaces.all().into_iter().filter(|namespace| {
            namespace.heal_queue.take_scan_request() | namespace.under_replicated.take_eviction()
        });
        let used = self.store.namespaces_in_use();
        due.count() > 0
            || used
                .iter()
                .any(|namespace| namespace.leaseholder.is_heal_scan_due())
    }

    /// Creates a scan that compares every key in the slots that this process holds.
    ///
    /// A scan that resumes from the `position` of an earlier one repairs keys, but is never complete.
    pub fn scan(self, position: Option<&[u8]>) -> HealScan {
        let store = self.store;
        HealScan::new(
            store.deployment,
            store.namespaces_in_use(),
            &store.namespaces,
            &store.queue,
            position,
        )
    }

    /// Like [`Self::scan`], but omits the records that are known to be on all drives, and the drives
    /// that are being rebuilt.
    ///
    /// It visits every key of a slot for which another drive has no heal watermark (decision 0063).
    pub fn scan_changes(self, position: Option<&[u8]>) -> HealScan {
        self.scan(position).changes_only()
    }

    /// Creates a scrub of one of [`Store::partition_ids`]. It resumes from the `position` of an
    /// earlier scrub, if one is given.
    pub fn scrub(self, partition: PartitionId, position: Option<&[u8]>) -> Option<Scrub> {
        Some(Scrub::new(self.store.partition(partition).ok()?, position))
    }

    /// Returns the number of offline drives that hold a position in a namespace.
    pub fn offline_drives_in(self, namespace: NamespaceId) -> usize {
        self.store
            .namespace(namespace)
            .map_or(0, |namespace| namespace.offline_drives())
    }

    /// Returns whether this node has a position in the namespace whose rebuild is not complete.
    pub fn needs_rebuild(self, namespace: NamespaceId) -> bool {
        self.store
            .namespace(namespace)
            .is_ok_and(|namespace| !namespace.rebuild_status().1.is_empty())
    }

    /// Returns the number of slots in which this node has a rebuilding position.
    pub fn rebuilding_slots(self) -> usize {
        let namespaces = self.store.namespaces.all().into_iter();
        let positions = namespaces.flat_map(|namespace| namespace.rebuilding_positions());
        SlotMask::from_iter(positions.map(|position| position.slot)).len()
    }

    /// Creates the rebuild of those positions. It resumes from the `position` of an earlier rebuild,
    /// if one is given.
    pub fn rebuild(self, namespace: NamespaceId, position: Option<&[u8]>) -> Option<Rebuild> {
        Some(Rebuild::new(
            &self.store.namespace(namespace).ok()?,
            &self.store.queue,
            position,
        ))
    }

    /// Returns this node's drives whose rebuild is complete. They may count toward quorum (commit
    /// rule 10, drive admission).
    pub fn verified_drives(self) -> Vec<VerifiedDrive> {
        let map = self.store.namespaces.snapshot();
        let mut verified = verified_drives(&map.owner);
        if let Some(other) = map.other.as_deref().map(verified_drives) {
            verified.retain_mut(|result| {
                let same = other.iter().find(|other| other.drive == result.drive);
                same.inspect(|same| {
                    result.membership_epoch = result.membership_epoch.max(same.membership_epoch)
                })
                .is_some()
            });
        }
        verified
    }

    /// Returns the next keys that heal could not repair, on any live node. Empty at the end.
    ///
    /// The page starts after the key `after` of `bucket`, and continues into later buckets.
    pub fn unhealed_keys(
        self,
        bucket: BucketId,
        after: &str,
    ) -> BoxFuture<'a, Result<KeyPage, Error>> {
        let mut start = RecordKey::prefix(bucket, KeySpace::Objects, after);
        start.push(1);
        Box::pin(async move {
            let mut record_keys = BTreeSet::from_iter(self.local_unhealed_keys(&start));
            let request = ForwardedRequest::ListUnhealedKeys(start.into()).to_proto();
            for response in self.store.services.transport.broadcast(request).await {
                let response = response.ok().map(decode_response);
                let Some(Ok(ForwardedResponse::UnhealedKeys(remote))) = response else {
                    return Err(Error::Unavailable(Cause::DamageReportMissing));
                };
                record_keys.extend(remote);
            }
            let keys = record_keys
                .iter()
                .filter_map(|key| locate_record(self.store.deployment, key));
            let keys = keys.map(|(bucket, key, _)| (bucket, key));
            Ok(keys.take(UNHEALED_PAGE_LEN).collect())
        })
    }

    pub(crate) fn local_unhealed_keys(self, start: &[u8]) -> Vec<Arc<RecordKey>> {
        let namespaces = self.store.namespaces.all().into_iter();
        let all = namespaces
            .flat_map(|namespace| namespace.unhealed.objects_from(start, UNHEALED_PAGE_LEN));
        let sorted: BTreeSet<_> = all.map(Arc::new).collect();
        sorted.into_iter().take(UNHEALED_PAGE_LEN).collect()
    }

    /// Examines a key and returns its damaged versions, newest first.
    pub fn damaged_versions(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<Vec<DamagedVersion>, Error>> {
        Box::pin(async move {
            let (loc, set) = self.store.locate_object(bucket, key).await?;
            damaged_versions(&set, &loc, depth).await
        })
    }

    /// Reverts or deletes a version that [`Self::damaged_versions`] returned.
    ///
    /// # Errors
    ///
    /// - [`Error::PreconditionFailed`] if the version has changed since.
    /// - [`Error::ObjectLocked`] if this would remove a version that object lock protects.
    pub fn resolve_damage(
        self,
        bucket: BucketId,
        key: &'a ObjectKey,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (loc, set) = self.store.locate_object(bucket, key).await?;
            let op = KeyOp::ResolveDamage(Box::new(resolution));
            self.store.dispatch(&set, &loc, op).await.map(drop)
        })
    }

    /// Returns whether stopping some drives would make a version that this process committed
    /// unreadable, although heal could prevent that now. Prioritises the heal of such versions.
    ///
    /// `is_stopping` receives a drive number.
    pub fn depends_on_drives(self, is_stopping: impl Fn(DriveNumber) -> bool) -> bool {
        let depends = |namespace: &&Arc<Namespace>| {
            namespace.prioritize_heal(|state| !survives(namespace, state, &is_stopping))
        };
        self.store
            .namespaces_in_use()
            .iter()
            .filter(depends)
            .count()
            > 0
    }

    /// Like [`Self::depends_on_drives`], including the versions that heal cannot improve now.
    pub fn needs_drives(self, is_stopping: impl Fn(DriveNumber) -> bool) -> bool {
        let needs = |namespace: &Arc<Namespace>| {
            namespace.any_tracked(|state| !survives(namespace, state, &is_stopping))
        };
        self.depends_on_drives(&is_stopping) || self.store.namespaces_in_use().iter().any(needs)
    }

    /// Returns the most online drives of a row on which versions may lack shards without being
    /// tracked: those that were absent during the last heal scan, or whose list has overflowed.
    ///
    /// Returns `None` until a heal scan has ended under each lease of this process.
    pub fn unscanned_drives(self) -> Option<usize> {
        let used = self.store.namespaces_in_use();
        used.iter().try_fold(0, |most: usize, namespace| {
            Some(most.max(namespace.unscanned_drives()?))
        })
    }

    /// Returns whether any under-replicated version can be healed now, and prioritises it. A
    /// process should wait for these before it exits, because no other node tracks them.
    pub fn has_under_replicated(self) -> bool {
        self.depends_on_drives(|_| true)
    }

    /// Returns how many fewer drive failures the weakest version tolerates than a
    /// complete one, as far as this process's writes and heal scans have shown.
    pub fn missing_shards(self) -> usize {
        self.store
            .namespaces_in_use()
            .iter()
            .map(|namespace| namespace.missing_shards())
            .max()
            .unwrap_or(0)
    }

    /// Stops tracking under-replicated versions, once a scan has found all keys healthy. Other
    /// leaseholders may have healed some of them. Versions from the last minute stay tracked.
    pub fn clear_under_replicated(self) {
        self.store
            .namespaces
            .all()
            .iter()
            .for_each(|namespace| namespace.under_replicated.retain_recent());
    }

    /// Restores the list of unhealed keys from the local drives. Later calls have no effect.
    pub fn load_unhealed(self) -> BoxFuture<'a, ()> {
        Box::pin(async move { drop(self.lock_unhealed_checkpoint().await) })
    }

    /// Writes the list of unhealed keys to the local drives if it has changed.
    ///
    /// If the write fails on every drive, the next call retries it.
    pub fn save_unhealed(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut checkpoint = self.lock_unhealed_checkpoint().await;
            let namespaces = self.store.namespaces.all();
            let lists = namespaces
                .iter()
                .map(|namespace| (namespace.id.index(), &namespace.unhealed));
            let current = encode_checkpoint(&lists.collect::<Vec<_>>());
            if current != *checkpoint
                && self
                    .store
                    .save_checkpoint(UNHEALED_CHECKPOINT, current.clone())
                    .await
            {
                *checkpoint = current;
            }
        })
    }

    /// Locks the in-memory copy of the checkpoint, and loads it on first use.
    ///
    /// Loading first prevents a save during startup from overwriting the keys of the previous run.
    async fn lock_unhealed_checkpoint(self) -> MutexGuard<'a, Vec<u8>> {
        let load = || async { Mutex::new(self.merge_unhealed_copies().await) };
        let checkpoint = self.store.unhealed_checkpoint.get_or_init(load).await;
        checkpoint.lock().await
    }

    /// Marks every key in any local drive's checkpoint as unrepaired.
    ///
    /// All copies are read, because a drive that was offline has an outdated one. Returns the
    /// distinct copies concatenated, so that the next save rewrites them if they differ.
    async fn merge_unhealed_copies(self) -> Vec<u8> {
        let copies = self.store.load_checkpoint_copies(UNHEALED_CHECKPOINT).await;
        let lists = BTreeSet::from_iter(copies);
        for list in &lists {
            let mut rest = list.as_ref();
            while let Some((number, record_key)) = decode_entry(&mut rest) {
                if let Ok(id) = u16::try_from(number).map(NamespaceId::new)
                    && let Ok(namespace) = self.store.namespace(id)
                {
                    namespace.unhealed.mark_unrepaired(&record_key);
                }
            }
        }
        lists.into_iter().flatten().collect()
    }

    /// Queues the unhealed keys of other nodes' slots, so that heal reports them to their
    /// leaseholders. The local heal scan skips those slots.
    ///
    /// Sets with an offline drive are omitted. The drive's return triggers another heal scan.
    pub fn queue_remote_unhealed(self) {
        for namespace in &self.store.namespaces.all() {
            let names = namespace.unhealed.keys();
            for record_key in names.iter().filter_map(|name| RecordKey::from_bytes(name)) {
                let slot = locate_record(self.store.deployment, &record_key)
                    .map(|(_, _, location)| location.slot);
                if let Some(slot) = slot.filter(|slot| {
                    !namespace.leaseholder.holds(*slot) && namespace.set(*slot).offline_count() == 0
                }) {
                    namespace
                        .heal_queue
                        .push(&Arc::new(record_key), slot, HealDepth::Shards);
                }
            }
        }
    }

    /// Requests a heal scan that checks for every shard file. Used when a drive has lost
    /// shard files but kept its records.
    pub fn request_full_file_check(self) {
        for namespace in self.store.namespaces.all() {
            namespace.request_full_file_check();
        }
    }
}
