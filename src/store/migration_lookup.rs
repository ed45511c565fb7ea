//! Reads and listings while slots may migrate between pools (decision 0010).
//!
//! A positive result is valid whichever set it comes from. A negative result is valid only if this
//! process's pool map was current.
//!
//! Migrating a slot involves a new grant, and the drives of the source set learn its fence before
//! any key is created in or moved to the target. A rejected fence thus reveals a stale map.

use std::sync::Arc;
use std::time::Duration;

use drive::Fence;
use futures_util::future::try_join_all;
use placement::Location;
use tokio::time::timeout;
use types::Slot;

use crate::admission::{FENCE_CONCURRENCY, fence_request};
use crate::error::{Cause, Error};
use crate::leaseholder::FENCED;
use crate::set::{DriveResponses, ErasureSet};
use crate::store::Store;

/// How many times a lookup is attempted while the pool map changes.
const MAX_ATTEMPTS: usize = 20;
/// How long a listing waits to catch up with the cluster state, which may lack a Raft majority.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const POOL_MAP_UNSTABLE: Error = Error::Unavailable(Cause::MigrationInProgress);
const MISSING_POOL: Error = Error::Unavailable(Cause::PoolNotConfigured);

/// Fails with [`FENCED`] if a read quorum knows of a newer grant.
async fn confirm_fence(set: &Arc<ErasureSet>, fence: Fence) -> Result<(), Error> {
    let needed = set.standard.read_quorum();
    let drive_indices: Vec<usize> = (0..set.len()).collect();
    let has_quorum =
        |responses: &DriveResponses| (responses.votes.voters().len() >= needed).then_some(());
    set.query_drives(&fence_request(fence), &drive_indices, needed, has_quorum)
        .await
        .map(drop)
}

impl Store {
    /// Runs `lookup` on the sets that may contain a key. Returns a not-found error only after
    /// confirming that the pool map was current.
    pub(crate) async fn lookup_across_pools<'a, T, F>(
        &'a self,
        location: &Location,
        lookup: impl Fn(&'a Arc<ErasureSet>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        // The configured pools never change while a process runs.
        if self.pools.is_single() {
            let (set, _) = self.candidate_sets(location)?;
            return lookup(set).await;
        }
        let mut raised = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let map = self.pools.snapshot();
            let (source, target) = self.candidate_sets(location)?;
            let (mut fences, mut absent) = (Vec::new(), POOL_MAP_UNSTABLE);
            for set in std::iter::once(source).chain(target) {
                let fence = set.leaseholder.latest_fence(location.slot);
                absent = match lookup(set).await {
                    Err(
                        error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::NoSuchUpload),
                    ) => error,
                    found => return found,
                };
                fences.push((set, fence));
            }
            // Until the fences are raised, the previous leaseholder of a reversed migration can
            // move the key the other way between the two lookups.
            let current: Vec<Fence> = fences.iter().map(|(_, fence)| *fence).collect();
            let is_one_way = target.is_none() || current == raised;
            match self.confirm_fences(&fences).await {
                Ok(()) if is_one_way && self.pools.is_current(&map) => return Err(absent),
                Ok(()) => raised = current,
                Err(FENCED) => drop(self.transport.catch_up().await),
                Err(error) => return Err(error),
            }
        }
        Err(POOL_MAP_UNSTABLE)
    }

    /// Runs `list` on all sets in use, and retries if the pool map was stale.
    pub(crate) async fn list_across_pools<T, F>(
        &self,
        list: impl Fn(Vec<Arc<ErasureSet>>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..MAX_ATTEMPTS {
            let map = self.pools.snapshot();
            if !map.has_all_pools() {
                return Err(MISSING_POOL);
            }
            let page = list(self.pools.sets_in_use(&self.sets)).await;
            match self.confirm_pool_map().await {
                Ok(()) if self.pools.is_current(&map) => return page,
                Ok(()) | Err(FENCED) => {}
                Err(error) => return Err(error),
            }
        }
        Err(POOL_MAP_UNSTABLE)
    }

    /// Confirms the pool map by catching up with the cluster state or, failing that, by checking
    /// each slot's fence on the drives.
    async fn confirm_pool_map(&self) -> Result<(), Error> {
        if self.pools.is_single()
            || timeout(CATCH_UP_TIMEOUT, self.transport.catch_up()).await == Ok(true)
        {
            return Ok(());
        }
        let mut fences = Vec::new();
        for slot in (0..Slot::COUNT).map(Slot::new) {
            let owner = self.pools.slot_pool(slot);
            let sets = self
                .sets
                .iter()
                .filter(|set| set.pool == owner.pool || Some(set.pool) == owner.migrating_from);
            fences.extend(sets.map(|set| (set, set.leaseholder.latest_fence(slot))));
        }
        self.confirm_fences(&fences).await
    }

    async fn confirm_fences(&self, fences: &[(&Arc<ErasureSet>, Fence)]) -> Result<(), Error> {
        if self.pools.is_single() || self.transport.is_standalone() {
            return Ok(());
        }
        for batch in fences.chunks(FENCE_CONCURRENCY) {
            try_join_all(batch.iter().map(|(set, fence)| confirm_fence(set, *fence))).await?;
        }
        Ok(())
    }
}
