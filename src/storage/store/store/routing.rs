//! Selects the erasure set for an operation while slots may relocate between pools (decision 0010).
//!
//! A positive read result is valid whichever set it comes from. A negative result is valid only if
//! this process's pool map was current.
//!
//! Relocating a slot involves a new grant, and the drives of the source set learn its fence before
//! any key is created in or moved to the target. A rejected fence thus reveals a stale map.

use std::sync::Arc;
use std::time::Duration;

use drive::{Fence, RecordKey};
use futures_util::future::{BoxFuture, try_join_all};
use placement::Location;
use quorum::{ProtocolRule, is_rule_disabled};
use tokio::time::timeout;
use types::{BucketId, ObjectKey, Slot};

use crate::error::{Cause, Error};
use crate::list::KeyLocator;
use crate::pools::{KeyPools, LeasePin, SlotPool};
use crate::record::location::KeyLocation;
use crate::relocation::{KeyRelocation, is_pinned_by_upload};
use crate::set::ErasureSet;
use crate::set::fences::{FENCE_CONCURRENCY, confirm_fence};
use crate::set::key_locks::{KeyGuard, LockPriority};
use crate::set::leaseholder::{FENCED, NOT_LEASEHOLDER};
use crate::set::pool::{Pool, PoolPart};
use crate::store::Store;

const NO_SET: Error = Error::Unavailable(Cause::NoSuchSet);

/// How many times a lookup is attempted while the pool map changes.
const MAX_ATTEMPTS: usize = 20;
/// How long a listing waits to catch up with the cluster state, which may lack a Raft majority.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const POOL_MAP_UNSTABLE: Error = Error::Unavailable(Cause::RelocationInProgress);
const MISSING_POOL: Error = Error::Unavailable(Cause::PoolNotConfigured);

/// Allows this process to change a key whose slot is not relocating.
pub(crate) struct LocalWritePermit {
    _pin: Option<LeasePin>,
}

/// Allows this process to change a key in the set that owns it.
pub(crate) struct KeyWritePermit {
    pub(crate) set: Arc<ErasureSet>,
    _pins: Vec<LeasePin>,
    _guard: Option<KeyGuard>,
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

    /// Returns the pool with this number in the deployment.
    pub(crate) fn pool(&self, id: impl Into<usize>) -> Result<&Arc<Pool>, Error> {
        let id = id.into();
        self.pools
            .iter()
            .find(|pool| usize::from(pool.id) == id)
            .ok_or(NO_SET)
    }

    /// Returns the pools that can contain data.
    pub(crate) fn pools_in_use(&self) -> Vec<Arc<Pool>> {
        let map = self.pool_map.snapshot();
        self.pools
            .iter()
            .filter(|pool| map.is_used(pool.id))
            .cloned()
            .collect()
    }

    /// Returns each of them with the slots that may have keys there.
    pub(crate) fn parts_in_use(&self) -> Vec<PoolPart> {
        let map = self.pool_map.snapshot();
        let used = self.pools.iter().filter(|pool| map.is_used(pool.id));
        used.map(|pool| pool.part(map.slots_in(pool.id))).collect()
    }

    /// Returns one of [`Self::partition_ids`].
    pub(crate) fn partition(&self, id: usize) -> Result<PoolPart, Error> {
        Ok(self.pool(id >> 16)?.partition(id & 0xffff))
    }

    /// Returns the sets that may contain a key, in lookup order. The second is the target of a
    /// relocation.
    pub(crate) fn candidate_sets(
        &self,
        location: &placement::Location,
    ) -> Result<(Arc<ErasureSet>, Option<Arc<ErasureSet>>), Error> {
        let set = |number: usize| {
            self.pools
                .get(number)
                .map(|pool| pool.set(location.slot))
                .ok_or(NO_SET)
        };
        match self.pool_map.key_pools(location.slot).ok_or(NO_SET)? {
            KeyPools::Stable(owner) => Ok((set(owner)?, None)),
            KeyPools::Relocating { source, target } => Ok((set(source)?, Some(set(target)?))),
        }
    }

    /// Returns the set that probably owns a key. During a relocation, the leaseholder makes the
    /// final choice.
    pub(crate) async fn probable_set(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<Arc<ErasureSet>, Error> {
        let (source, target) = self.candidate_sets(&location)?;
        let Some(target) = target else {
            return Ok(source);
        };
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        let is_in_source = Box::pin(async {
            if source.listed_current(&loc).await?.is_some() {
                return Ok::<_, Error>(true);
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

    /// Returns a permit if this process holds the slot, and the slot belongs to the pool of `set`
    /// and is not relocating.
    pub(crate) fn try_local_write(
        &self,
        set: &Arc<ErasureSet>,
        slot: Slot,
    ) -> Option<LocalWritePermit> {
        if self.pool_map.is_single() {
            return set
                .leaseholder
                .holds(slot)
                .then_some(LocalWritePermit { _pin: None });
        }
        let pin = LeasePin::new(set, slot).ok()?;
        let owner = SlotPool {
            pool: set.id,
            relocating_from: None,
        };
        // A new pool assignment is applied before its grant, and the pin keeps that grant from
        // taking effect.
        (self.pool_map.slot_pool(slot) == owner).then_some(LocalWritePermit { _pin: Some(pin) })
    }

    /// Determines the set that owns a key and returns a permit to change it. This process must be
    /// the leaseholder.
    pub(crate) async fn acquire_write_permit(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<KeyWritePermit, Error> {
        let (set, target) = self.candidate_sets(&location)?;
        let Some(target) = target else {
            let permit = self
                .try_local_write(&set, location.slot)
                .ok_or(NOT_LEASEHOLDER)?;
            return Ok(KeyWritePermit {
                set,
                _pins: permit._pin.into_iter().collect(),
                _guard: None,
            });
        };
        let relocation = KeyRelocation {
            source: set,
            target,
            bucket,
            key: key.clone(),
            location,
        };
        Box::pin(async {
            let (guard, pins) = self.lock_relocation(&relocation).await?;
            let set = relocation.resolve_owner().await?;
            Ok(KeyWritePermit {
                set: Arc::clone(set),
                _pins: pins,
                _guard: Some(guard),
            })
        })
        .await
    }

    /// Locks a relocating key and pins the lease in both sets.
    pub(crate) async fn lock_relocation(
        &self,
        relocation: &KeyRelocation,
    ) -> Result<(KeyGuard, Vec<LeasePin>), Error> {
        let source = &relocation.source;
        let target = &relocation.target;
        let slot = relocation.location.slot;
        let guard = self
            .relocation_locks
            .lock(&relocation.key_location().record_key, LockPriority::Client)
            .await?;
        let pins = vec![LeasePin::new(source, slot)?, LeasePin::new(target, slot)?];
        let owner = SlotPool {
            pool: target.id,
            relocating_from: Some(source.id),
        };
        if self.pool_map.slot_pool(slot) == owner {
            Ok((guard, pins))
        } else {
            Err(NOT_LEASEHOLDER)
        }
    }

    /// Returns the locator for a listing of `bucket`.
    pub(crate) fn key_locator(&self, bucket: BucketId) -> KeyLocator {
        let deployment = self.deployment;
        let pools = self.pool_map.is_relocating().then(|| self.pools.clone());
        let relocation_sets = pools.map(|pools| {
            let map = self.pool_map.snapshot();
            Arc::new(move |key: &ObjectKey| {
                let location = placement::locate(deployment, bucket, key);
                match map.key_pools(location.slot)? {
                    KeyPools::Relocating { source, target } => {
                        Some([pools.get(source)?, pools.get(target)?].map(Arc::clone))
                    }
                    KeyPools::Stable(_) => None,
                }
            }) as Arc<crate::list::RelocationSetsFn>
        });
        KeyLocator {
            slot_of: Arc::new(move |key| placement::locate(deployment, bucket, key).slot),
            relocation_sets,
        }
    }

    /// Runs `lookup` on the sets that may contain a key. Returns a not-found error only after
    /// confirming that the pool map was current.
    pub(crate) async fn lookup_across_pools<T, F>(
        &self,
        location: &Location,
        lookup: impl Fn(Arc<ErasureSet>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        // The configured pools never change while a process runs.
        if self.pool_map.is_single() {
            let (set, _) = self.candidate_sets(location)?;
            return lookup(set).await;
        }
        let mut raised = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let map = self.pool_map.snapshot();
            let (source, target) = self.candidate_sets(location)?;
            let mut fences = Vec::new();
            let mut absent = POOL_MAP_UNSTABLE;
            for set in std::iter::once(source).chain(target) {
                let fence = set.leaseholder.latest_fence(location.slot);
                absent = match lookup(Arc::clone(&set)).await {
                    Err(
                        error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::NoSuchUpload),
                    ) => error,
                    found => return found,
                };
                fences.push((set, fence));
            }
            // Until the fences are raised, the previous leaseholder of a reversed relocation can
            // move the key the other way between the two lookups.
            let current: Vec<Fence> = fences.iter().map(|(_, fence)| *fence).collect();
            let is_one_way = fences.len() == 1
                || current == raised
                || is_rule_disabled(ProtocolRule::LookupAfterFencing);
            match self.confirm_fences(&fences).await {
                Ok(()) if is_one_way && self.pool_map.is_current(&map) => return Err(absent),
                Ok(()) => raised = current,
                Err(FENCED) => drop(self.services.transport.catch_up().await),
                Err(error) => return Err(error),
            }
        }
        Err(POOL_MAP_UNSTABLE)
    }

    /// Runs `list` on all pools in use, and retries if the pool map was stale.
    pub(crate) async fn list_across_pools<T, F>(
        &self,
        list: impl Fn(Vec<PoolPart>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..MAX_ATTEMPTS {
            let map = self.pool_map.snapshot();
            if !map.has_all_pools() {
                return Err(MISSING_POOL);
            }
            let page = list(self.parts_in_use()).await;
            match self.confirm_pool_map().await {
                Ok(()) if self.pool_map.is_current(&map) => return page,
                Ok(()) | Err(FENCED) => {}
                Err(error) => return Err(error),
            }
        }
        Err(POOL_MAP_UNSTABLE)
    }

    /// Confirms the pool map by catching up with the cluster state or, failing that, by checking
    /// each slot's fence on the drives.
    async fn confirm_pool_map(&self) -> Result<(), Error> {
        if self.pool_map.is_single()
            || timeout(CATCH_UP_TIMEOUT, self.services.transport.catch_up()).await == Ok(true)
        {
            return Ok(());
        }
        let mut fences = Vec::new();
        for slot in (0..Slot::COUNT).map(Slot::new) {
            let owner = self.pool_map.slot_pool(slot);
            let pools = self
                .pools
                .iter()
                .filter(|pool| pool.id == owner.pool || Some(pool.id) == owner.relocating_from);
            fences.extend(pools.map(|pool| (pool.set(slot), pool.leaseholder.latest_fence(slot))));
        }
        self.confirm_fences(&fences).await
    }

    async fn confirm_fences(&self, fences: &[(Arc<ErasureSet>, Fence)]) -> Result<(), Error> {
        if self.pool_map.is_single() || self.services.transport.is_standalone() {
            return Ok(());
        }
        for batch in fences.chunks(FENCE_CONCURRENCY) {
            try_join_all(batch.iter().map(|(set, fence)| confirm_fence(set, *fence))).await?;
        }
        Ok(())
    }
}
