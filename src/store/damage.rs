//! Finds, lists and resolves lost and undecidable versions (decision 0033).

use std::collections::BTreeSet;
use std::sync::Arc;

use drive::{Register, RowsRequest, Space, Want};
use futures_util::future::BoxFuture;
use types::{BucketId, Head, Kind, ObjectKey, Timestamp};

use crate::decide::{Decided, UNDECIDABLE, Voices, decide_presuming};
use crate::errand::{Errand, Outcome, Work};
use crate::error::{Cause, Error};
use crate::get::Found;
use crate::heal::Depth;
use crate::inline::Whose;
use crate::place::{Spot, home};
use crate::properties::Properties;
use crate::rewrite::find_row;
use crate::set::{Asked, ErasureSet};
use crate::store::Store;
use crate::travel::ODD;
use crate::wire::{fields, pack, unpack, variants};

/// Most keys that one call of [`Store::suspect_keys`] returns.
const SUSPECT_PAGE_LEN: usize = 64;

/// Why a version cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// Too few good shards remain, even if all offline drives return.
    Lost,
    /// An interrupted write whose outcome depends on offline drives.
    Undecidable,
}

/// A version that cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DamagedVersion {
    /// Its newest record.
    pub head: Head,
    /// Why it cannot be read.
    pub kind: DamageKind,
    /// The content that it overwrote, or else the next older version. `None` if that is unreadable.
    pub previous: Option<Head>,
}

/// An operator's decision about a damaged version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolution {
    /// The damaged record.
    pub damaged: Head,
    /// [`DamagedVersion::previous`] to revert, or `None` to delete the version.
    pub revert_to: Option<Head>,
    /// Wall-clock time of the decision.
    pub now: Timestamp,
}

variants!(DamageKind { Lost = 1, Undecidable = 2 });
fields!(DamagedVersion {
    head,
    kind,
    previous
});
fields!(Resolution {
    damaged,
    revert_to,
    now
});

/// Keys in index order: by bucket ID, then by name.
type KeyPage = Vec<(BucketId, ObjectKey)>;

impl Store {
    /// Returns the next keys that heal could not repair, on any live node. Empty at the end.
    ///
    /// The page starts after the key `after` of `bucket`, and continues into later buckets.
    pub fn suspect_keys(
        &self,
        bucket: BucketId,
        after: &str,
    ) -> BoxFuture<'_, Result<KeyPage, Error>> {
        let mut start = Register::prefix(bucket, Space::Objects, after);
        start.push(1);
        Box::pin(async move {
            let mut registers = BTreeSet::from_iter(self.local_suspects(&start));
            let request = pack(&Errand::Suspects(start.into()));
            for response in self.holders.send_all(request).await {
                let response = response.ok().and_then(|bytes| unpack(bytes).ok());
                let Some(Ok::<_, Error>(Outcome::Suspects(remote))) = response else {
                    return Err(Error::Unavailable(Cause::DamageReportMissing));
                };
                registers.extend(remote);
            }
            let keys = registers.iter().filter_map(|it| home(self.deployment, it));
            let keys = keys.map(|(bucket, key, _)| (bucket, key));
            Ok(keys.take(SUSPECT_PAGE_LEN).collect())
        })
    }

    pub(crate) fn local_suspects(&self, start: &[u8]) -> Vec<Arc<Register>> {
        let sets = self.sets.iter();
        let all = sets.flat_map(|set| set.unhealed.objects_from(start, SUSPECT_PAGE_LEN));
        let sorted: BTreeSet<_> = all.map(Arc::new).collect();
        sorted.into_iter().take(SUSPECT_PAGE_LEN).collect()
    }

    /// Reads the metadata of the record that a listing showed, even if it is undecidable.
    pub fn find_listed<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        head: Head,
    ) -> BoxFuture<'a, Result<Found, Error>> {
        Box::pin(async move {
            let (Spot { register, slot, .. }, set) = self.object(bucket, key).await?;
            let row = find_row(set, &register, slot, &head).await?;
            let properties = Properties::decode(&row.tail).map_err(|_| Error::Damaged)?;
            Ok(Found::of(set, &Whose { register, slot }, head, properties))
        })
    }

    /// Examines a key and returns its damaged versions, newest first.
    pub fn damaged_versions<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: Depth,
    ) -> BoxFuture<'a, Result<Vec<DamagedVersion>, Error>> {
        Box::pin(async move {
            let (spot, set) = self.object(bucket, key).await?;
            set.damaged_versions(&spot, depth).await
        })
    }

    /// Reverts or deletes a version that [`Self::damaged_versions`] returned.
    ///
    /// # Errors
    ///
    /// [`Error::PreconditionFailed`] if the version has changed since.
    pub fn resolve_damage<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (spot, set) = self.object(bucket, key).await?;
            let work = Work::Resolve(Box::new(resolution));
            self.send(set, &spot, work).await.map(drop)
        })
    }
}

impl ErasureSet {
    pub(crate) async fn damaged_versions(
        self: &Arc<Self>,
        spot: &Spot,
        depth: Depth,
    ) -> Result<Vec<DamagedVersion>, Error> {
        match self.send(spot, Work::FindDamage(depth)).await? {
            Outcome::Damage(versions) => Ok(versions),
            _ => Err(ODD),
        }
    }

    /// Supersedes a damaged record, by the record that it replaced or by a tombstone.
    pub(crate) async fn resolve_damage(
        self: &Arc<Self>,
        spot: &Spot,
        resolution: &Resolution,
    ) -> Result<(), Error> {
        let (register, damaged) = (&spot.register, &resolution.damaged);
        let pass = self.holder.enter(register).await?;
        let Decided {
            lease,
            history,
            asked,
        } = decide_presuming(self, &pass, register, spot.slot, Want::All, Voices::Quorum).await?;
        if !history.versions.iter().any(|it| it.head == *damaged) {
            return Err(Error::PreconditionFailed);
        }
        if let Some(replaced) = resolution
            .revert_to
            .filter(|it| it.version == damaged.version)
        {
            let parcel = self.as_it_is(spot, &replaced, &asked, true).await?;
            self.commit(pass, lease, parcel).await?;
        } else {
            let tombstone = self.tombstone(damaged, resolution.now);
            self.put_row(spot, pass, lease, tombstone, &Properties::default())
                .await?;
        }
        Ok(())
    }

    /// Returns the current version as a listing shows it, even if it is undecidable.
    pub(crate) async fn listed_current(
        self: &Arc<Self>,
        spot: &Spot,
    ) -> Result<Option<Head>, Error> {
        if self.has_majority() {
            match self.look(spot, Want::Latest).await {
                Err(UNDECIDABLE) => {}
                found => return Ok(found?.map(|(head, _)| head)),
            }
        }
        Ok(self.presumed_versions(spot).await?.first().copied())
    }

    /// Returns all versions as a listing shows them, including undecidable ones.
    pub(crate) async fn listed_versions(self: &Arc<Self>, spot: &Spot) -> Result<Vec<Head>, Error> {
        if self.has_majority() {
            match self.versions(spot).await {
                Err(UNDECIDABLE) => {}
                versions => return versions,
            }
        }
        self.presumed_versions(spot).await
    }

    /// Whether enough drives are online for a leaseholder to complete a record.
    fn has_majority(&self) -> bool {
        self.len() - self.away() > self.len() / 2
    }

    async fn presumed_versions(&self, spot: &Spot) -> Result<Vec<Head>, Error> {
        let request = RowsRequest {
            raise: None,
            slot: spot.slot,
            register: Arc::clone(&spot.register),
            want: Want::All,
        };
        let places: Vec<usize> = (0..self.len()).collect();
        let presume = |asked: &Asked| match asked.ballot.pending().is_empty() {
            true => quorum::presumed_listing(&asked.ballot),
            false => None,
        };
        let (history, _) = self.ask(&request, &places, self.len(), presume).await?;
        self.counters.count_presumed_listing();
        let heads = history.versions.iter().map(|version| version.head);
        Ok(heads.filter(|head| head.kind != Kind::Tombstone).collect())
    }
}
