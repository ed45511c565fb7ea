//! Reading while slots may move between pools (decision 0010). What is found is true wherever it is; that something is
//! not there counts only if this process knew where to look.
//!
//! To move a slot is to grant it anew, and before a key is made or moved elsewhere that grant is known to the drives of
//! the set where it was: they refuse an older one.

use std::sync::Arc;
use std::time::Duration;

use drive::Fence;
use futures_util::future::try_join_all;
use placement::Location;
use tokio::time::timeout;
use types::Slot;

use crate::error::{Cause, Error};
use crate::holder::FENCED;
use crate::seats::{RAISED_MAX, raise};
use crate::set::{Asked, ErasureSet};
use crate::store::Store;

/// How often something is looked for while slots move.
const LOOKS_MAX: usize = 20;
/// How long a list waits for a ledger that may have no majority.
const LEDGER_WAIT: Duration = Duration::from_millis(500);
const MOVES: Error = Error::Unavailable(Cause::MigrationInProgress);
const LEFT_OUT: Error = Error::Unavailable(Cause::PoolNotConfigured);

/// Fails with [`FENCED`] if a read quorum knows of a newer grant.
async fn confirm(set: &Arc<ErasureSet>, fence: Fence) -> Result<(), Error> {
    let needed = set.standard.read_quorum();
    let places: Vec<usize> = (0..set.len()).collect();
    let heard = |asked: &Asked| (asked.ballot.voters().len() >= needed).then_some(());
    set.ask(&raise(fence), &places, needed, heard)
        .await
        .map(drop)
}

impl Store {
    /// Looks for something of a key in the sets where that can be.
    pub(crate) async fn anywhere<'a, T, F>(
        &'a self,
        location: &Location,
        look: impl Fn(&'a Arc<ErasureSet>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        // A process has the pools with which it started.
        if self.pools.is_one() {
            let (set, _) = self.sets_of(location)?;
            return look(set).await;
        }
        let mut raised = Vec::new();
        for _ in 0..LOOKS_MAX {
            let map = self.pools.map();
            let (old, new) = self.sets_of(location)?;
            let (mut fences, mut absent) = (Vec::new(), MOVES);
            for set in std::iter::once(old).chain(new) {
                let fence = set.holder.newest(location.slot);
                absent = match look(set).await {
                    Err(
                        error @ (Error::NoSuchKey | Error::NoSuchVersion | Error::NoSuchUpload),
                    ) => error,
                    found => return found,
                };
                fences.push((set, fence));
            }
            // Until its fences are raised, a slot that turned back may have a mover who goes the other way, between the two looks.
            let these: Vec<Fence> = fences.iter().map(|(_, fence)| *fence).collect();
            let is_one_way = new.is_none() || these == raised;
            match self.confirm_all(&fences).await {
                Ok(()) if is_one_way && self.pools.is_still(&map) => return Err(absent),
                Ok(()) => raised = these,
                Err(FENCED) => drop(self.holders.catch_up().await),
                Err(error) => return Err(error),
            }
        }
        Err(MOVES)
    }

    /// Lists the sets where anything can be.
    pub(crate) async fn everywhere<T, F>(
        &self,
        list: impl Fn(Vec<Arc<ErasureSet>>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        for _ in 0..LOOKS_MAX {
            let map = self.pools.map();
            if !map.is_whole() {
                return Err(LEFT_OUT);
            }
            let page = list(self.pools.used(&self.sets)).await;
            match self.confirm_homes().await {
                Ok(()) if self.pools.is_still(&map) => return page,
                Ok(()) | Err(FENCED) => {}
                Err(error) => return Err(error),
            }
        }
        Err(MOVES)
    }

    /// One question to the ledger, or without an answer one for each slot to the drives.
    async fn confirm_homes(&self) -> Result<(), Error> {
        if self.pools.is_one() || timeout(LEDGER_WAIT, self.holders.catch_up()).await == Ok(true) {
            return Ok(());
        }
        let mut fences = Vec::new();
        for slot in (0..Slot::COUNT).map(Slot::new) {
            let home = self.pools.home(slot);
            let sets = self
                .sets
                .iter()
                .filter(|set| set.pool == home.pool || Some(set.pool) == home.from);
            fences.extend(sets.map(|set| (set, set.holder.newest(slot))));
        }
        self.confirm_all(&fences).await
    }

    async fn confirm_all(&self, fences: &[(&Arc<ErasureSet>, Fence)]) -> Result<(), Error> {
        if self.pools.is_one() || self.holders.are_none() {
            return Ok(());
        }
        for some in fences.chunks(RAISED_MAX) {
            try_join_all(some.iter().map(|(set, fence)| confirm(set, *fence))).await?;
        }
        Ok(())
    }
}
