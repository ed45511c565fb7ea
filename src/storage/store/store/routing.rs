//! Selects the erasure set for an operation while slots may relocate between namespaces
//! (`docs/internals/layout.md`).
//!
//! A positive read result is valid whichever set it comes from, unless it is a current version that
//! [`may_be_superseded`]. A negative result is valid only if this process's namespace map was current.
//!
//! Relocating a slot involves a new grant, and the drives of the source set learn its fence before
//! any key is created in or moved to the target. A rejected fence thus reveals a stale map. A process
//! that knows of only one namespace needs no such check, because the drives reject its reads.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fence, KeySpace, RecordKey};
use futures_util::future::{BoxFuture, try_join_all};
use placement::Location;
use quorum::{KeyOwner, ProtocolRule, is_rule_disabled};
use tokio::sync::OwnedRwLockReadGuard;
use tokio::time::timeout;
use types::{BucketId, NamespaceId, ObjectKey, RecordHeader, Slot};

use crate::error::{Cause, Error};
use crate::list::KeyLocator;
use crate::namespaces::{LeasePin, NamespaceMap};
use crate::protocol::messages::KeyOp;
use crate::protocol::partition::PartitionId;
use crate::record::appended::{may_be_superseded, supersedes};
use crate::record::location::KeyLocation;
use crate::relocation::appends::{RelocationLock, Route};
use crate::relocation::{KeyRelocation, is_pinned_by_upload};
use crate::set::ErasureSet;
use crate::set::fences::{FENCE_CONCURRENCY, confirm_fence};
use crate::set::key_locks::LockPriority;
use crate::set::leaseholder::{FENCED, NOT_LEASEHOLDER};
use crate::set::namespace::{Namespace, Partition};
use crate::store::Store;

const NO_SET: Error = Error::Unavailable(Cause::NoSuchSet);

/// How many times a lookup is attempted while the namespace map changes.
const MAX_ATTEMPTS: usize = 20;
/// How long a listing waits to catch up with the cluster state, which may lack a Raft majority.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const NAMESPACE_MAP_UNSTABLE: Error = Error::Unavailable(Cause::RelocationInProgress);

/// Allows this process to change a key in the set that owns it.
pub(crate) struct KeyWritePermit {
    pub(crate) set: Arc<ErasureSet>,
    _pin: Option<LeasePin>,
    _lock: Option<RelocationLock>,
    _route: Option<OwnedRwLockReadGuard<Route>>,
}

impl KeyWritePermit {
    fn new(set: &Arc<ErasureSet>) -> Self {
        Self {
            set: Arc::clone(set),
            _pin: None,
            _lock: None,
            _route: None,
        }
    }
}

impl Store {
    /// Returns an object's location and its probable set. During a relocation, the leaseholder makes
    /// the final choice.
    pub(crate) async fn locate_object(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
    ) -> Result<(KeyLocation, Arc<ErasureSet>), Error> {
        let location = placement::locate(self.deployment, bucket, key);
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        Ok((loc, self.probable_set(bucket, key, location).await?))
    }

    /// Waits until all committed grants and admissions are applied, and returns `false` on timeout.
    /// See [`ForwardTransport::catch_up`](crate::ForwardTransport::catch_up).
    pub fn catch_up(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.services.transport.catch_up().await })
    }

    /// Returns the namespace with this number in the deployment.
    pub(crate) fn namespace(&self, id: NamespaceId) -> Result<Arc<Namespace>, Error> {
        self.namespaces.snapshot().get(id).cloned().ok_or(NO_SET)
    }

    /// Returns the namespaces that can contain data.
    pub(crate) fn namespaces_in_use(&self) -> Vec<Arc<Namespace>> {
        self.parts_in_use()
            .into_iter()
            .map(|part| part.namespace)
            .collect()
    }

    /// Returns each of them with the slots that may have keys there.
    pub(crate) fn parts_in_use(&self) -> Vec<Partition> {
        let map = self.namespaces.snapshot();
        let parts = map
            .iter()
            .map(|namespace| namespace.part(map.slots_in(namespace.id)));
        parts.filter(|part| !part.slots.is_empty()).collect()
    }

    /// Returns one of [`Self::partition_ids`].
    pub(crate) fn partition(&self, id: PartitionId) -> Result<Partition, Error> {
        Ok(self.namespace(id.namespace)?.partition(id.index))
    }

    /// See [`NamespaceMap::sets`].
    pub(crate) fn candidate_sets(
        &self,
        location: &Location,
    ) -> (Arc<ErasureSet>, Option<Arc<ErasureSet>>) {
        self.namespaces.snapshot().sets(location.slot)
    }

    /// Returns the set that probably owns a key. During a relocation, the leaseholder makes the
    /// final choice.
    pub(crate) async fn probable_set(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<Arc<ErasureSet>, Error> {
        let (source, target) = self.candidate_sets(&location);
        let Some(target) = target else {
            return Ok(source);
        };
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        let is_in_source = Box::pin(async {
            if let Some(current) = source.listed_current(&loc).await? {
                if !may_be_superseded(&current) {
                    return Ok::<_, Error>(true);
                }
                // The deletion of a history starts with a record that is newer than its copy.
                let is_leaving = |other: RecordHeader| {
                    supersedes(&other, &current)
                        || other.created_seq == current.created_seq && other.seq < current.seq
                };
                return Ok(!target.listed_current(&loc).await?.is_some_and(is_leaving));
            }
            // Mirror the leaseholder's choice, because it rejects shards that were staged in the
            // other set.
            Ok(
                is_pinned_by_upload(&source, &target, bucket, key, loc.slot).await?
                    && target.listed_current(&loc).await?.is_none(),
            )
        });
        Ok(if is_in_source.await? { source } else { target })
    }

    /// Pins the lease if this process holds the slot, and the slot belongs to the namespace of `set`
    /// and is not relocating.
    pub(crate) fn try_local_write(&self, set: &Arc<ErasureSet>, slot: Slot) -> Option<LeasePin> {
        let pin = LeasePin::new(set, slot).ok()?;
        // A new map is applied before its grant, and the pin keeps that grant from taking effect.
        let map = self.namespaces.snapshot();
        (map.owner.id == set.id && map.source(slot).is_none()).then_some(pin)
    }

    /// Determines the set that owns an object or upload, and returns a permit to apply `op` to it. This
    /// process must be the leaseholder.
    pub(crate) async fn acquire_write_permit(
        &self,
        record_key: &RecordKey,
        (bucket, key, location): (BucketId, ObjectKey, Location),
        op: &KeyOp,
    ) -> Result<KeyWritePermit, Error> {
        let (set, target) = self.candidate_sets(&location);
        let Some(target) = target else {
            let pin = self.try_local_write(&set, location.slot);
            return Ok(KeyWritePermit {
                _pin: Some(pin.ok_or(NOT_LEASEHOLDER)?),
                ..KeyWritePermit::new(&set)
            });
        };
        let relocation = &KeyRelocation {
            source: set,
            target,
            bucket,
            key,
            location,
        };
        Box::pin(async {
            let mut permit = self.try_permit(relocation, record_key, op).await?;
            if permit.is_none() {
                // The relocation job may be paused, or far from this key.
                self.relocator().move_key(relocation).await;
                permit = self.try_permit(relocation, record_key, op).await?;
            }
            let permit = permit.ok_or(Error::Unavailable(Cause::RelocationInProgress))?;
            if permit.set.id == relocation.source.id {
                permit.set.leaseholder.permit_source_change(location.slot)?;
            }
            Ok(permit)
        })
        .await
    }

    /// Returns `None` for the completion of an upload that an interrupted or reversed move has
    /// separated from the versions of its key.
    async fn try_permit(
        &self,
        relocation: &KeyRelocation,
        record_key: &RecordKey,
        op: &KeyOp,
    ) -> Result<Option<KeyWritePermit>, Error> {
        let lock = tokio::select! {
            biased;
            route = self.relocator_state.routes.wait_for(record_key), if op.only_adds_version() => {
                let permit = KeyWritePermit::new(&route.set);
                return Ok(Some(KeyWritePermit { _route: Some(route), ..permit }));
            }
            lock = self.lock_relocation(relocation) => lock?,
        };
        let is_upload = record_key.space() == KeySpace::Uploads;
        let set = match (record_key.upload_id().filter(|_| is_upload), op) {
            (None, _) | (_, KeyOp::FindCompletedUpload(..)) => {
                relocation.resolve_owner(None).await?
            }
            (Some(id), KeyOp::CompleteUpload(_)) => {
                let set = relocation.resolve_upload_owner(id).await?;
                let set = set.ok_or(Error::NoSuchUpload)?;
                let side = if set.is_same(&relocation.source) {
                    KeyOwner::Source
                } else {
                    KeyOwner::Target
                };
                if !relocation.resolve_owner(Some(side)).await?.is_same(set) {
                    return Ok(None);
                }
                set
            }
            (Some(id), _) => {
                let set = relocation.resolve_upload_owner(id).await?;
                set.unwrap_or(&relocation.target)
            }
        };
        Ok(Some(KeyWritePermit {
            _lock: Some(lock),
            ..KeyWritePermit::new(set)
        }))
    }

    /// Locks a relocating key, with its uploads, and pins the lease in both sets.
    pub(crate) async fn lock_relocation(
        &self,
        relocation: &KeyRelocation,
    ) -> Result<RelocationLock, Error> {
        let source = &relocation.source;
        let target = &relocation.target;
        let slot = relocation.location.slot;
        let guard = self
            .relocation_locks
            .lock(&relocation.key_location().record_key, LockPriority::Client)
            .await?;
        let pins = [LeasePin::new(source, slot)?, LeasePin::new(target, slot)?];
        let map = self.namespaces.snapshot();
        if map.owner.id == target.id
            && map
                .source(slot)
                .is_some_and(|current| current.id == source.id)
        {
            Ok(RelocationLock {
                _guard: guard,
                _pins: Arc::new(pins),
            })
        } else {
            Err(NOT_LEASEHOLDER)
        }
    }

    /// Returns the locator for a listing of `bucket`.
    pub(crate) fn key_locator(&self, bucket: BucketId) -> KeyLocator {
        let deployment = self.deployment;
        let map = self.namespaces.snapshot();
        let relocation_sets = (!map.relocating.is_empty()).then(|| {
            Arc::new(move |key: &ObjectKey| {
                let slot = placement::locate(deployment, bucket, key).slot;
                Some([map.source(slot)?, &map.owner].map(Arc::clone))
            }) as Arc<crate::list::RelocationSetsFn>
        });
        KeyLocator {
            slot_of: Arc::new(move |key| placement::locate(deployment, bucket, key).slot),
            relocation_sets,
        }
    }

    /// Runs `lookup` on the sets that may contain a key. Returns a not-found error only after
    /// confirming that the namespace map was current.
    pub(crate) async fn lookup_across_namespaces<T, F>(
        &self,
        location: &Location,
        lookup: impl Fn(Arc<ErasureSet>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        self.lookup_current(location, |_| None, lookup).await
    }

    /// Like [`Self::lookup_across_namespaces`]. If `as_current` returns a header, the lookup is for
    /// the current version, which the other set may have superseded.
    pub(crate) async fn lookup_current<T, F>(
        &self,
        location: &Location,
        as_current: impl Fn(&T) -> Option<RecordHeader>,
        lookup: impl Fn(Arc<ErasureSet>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut raised = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let map = self.namespaces.snapshot();
            let (source, target) = map.sets(location.slot);
            if map.other.is_none() {
                match lookup(source).await {
                    Err(_) if !self.namespaces.is_current(&map) => continue,
                    result => return result,
                }
            }
            let mut fences = Vec::new();
            let mut absent = NAMESPACE_MAP_UNSTABLE;
            let mut unconfirmed = None;
            for set in std::iter::once(source).chain(target) {
                let fence = set.leaseholder.latest_fence(location.slot);
                match lookup(Arc::clone(&set)).await {
                    Err(
                        error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::NoSuchUpload),
                    ) => absent = error,
                    Err(error) => return Err(error),
                    Ok(found) => {
                        let header = as_current(&found);
                        if let Some((first, earlier)) = unconfirmed.take() {
                            let is_newer = header.is_some_and(|other| supersedes(&other, &earlier));
                            return Ok(if is_newer { found } else { first });
                        }
                        match header.filter(|header| fences.is_empty() && may_be_superseded(header))
                        {
                            Some(header) => unconfirmed = Some((found, header)),
                            None => return Ok(found),
                        }
                    }
                }
                fences.push((set, fence));
            }
            // Until the fences are raised, the previous leaseholder of a reversed relocation can
            // move the key the other way between the two lookups.
            let current: Vec<Fence> = fences.iter().map(|(_, fence)| *fence).collect();
            let is_one_way = fences.len() == 1
                || current == raised
                || is_rule_disabled(ProtocolRule::LookupAfterFencing);
            match self.confirm_fences(&fences).await {
                Ok(()) if is_one_way && self.namespaces.is_current(&map) => {
                    return unconfirmed.map(|(found, _)| found).ok_or(absent);
                }
                Ok(()) => raised = current,
                Err(FENCED) => drop(self.services.transport.catch_up().await),
                Err(error) => return Err(error),
            }
        }
        Err(NAMESPACE_MAP_UNSTABLE)
    }

    /// Runs `list` on all namespaces in use, and retries if the namespace map was stale.
    pub(crate) async fn list_across_namespaces<T, F>(
        &self,
        list: impl Fn(Vec<Partition>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..MAX_ATTEMPTS {
            let map = self.namespaces.snapshot();

            let page = list(self.parts_in_use()).await;
            match self.confirm_namespace_map(&map).await {
                Ok(()) if self.namespaces.is_current(&map) => return page,
                Ok(()) | Err(FENCED) => {}
                Err(error) => return Err(error),
            }
        }
        Err(NAMESPACE_MAP_UNSTABLE)
    }

    /// Confirms the namespace map by catching up with the cluster state or, failing that, by checking
    /// each slot's fence on the drives.
    async fn confirm_namespace_map(&self, map: &NamespaceMap) -> Result<(), Error> {
        if map.other.is_none()
            || timeout(CATCH_UP_TIMEOUT, self.services.transport.catch_up()).await == Ok(true)
        {
            return Ok(());
        }
        let mut fences = Vec::new();
        for slot in Slot::all() {
            let namespaces = map.source(slot).into_iter().chain([&map.owner]);
            fences.extend(namespaces.map(|namespace| {
                (
                    namespace.set(slot),
                    namespace.leaseholder.latest_fence(slot),
                )
            }));
        }
        self.confirm_fences(&fences).await
    }

    async fn confirm_fences(&self, fences: &[(Arc<ErasureSet>, Fence)]) -> Result<(), Error> {
        if self.services.transport.is_standalone() {
            return Ok(());
        }
        for batch in fences.chunks(FENCE_CONCURRENCY) {
            try_join_all(batch.iter().map(|(set, fence)| confirm_fence(set, *fence))).await?;
        }
        Ok(())
    }
}
