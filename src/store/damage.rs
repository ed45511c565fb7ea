//! Finds, lists and resolves lost and undecidable versions (decision 0033).

use std::collections::BTreeSet;
use std::sync::Arc;

use drive::{KeySpace, RecordKey, RecordsRequest, VersionSelector};
use futures_util::future::BoxFuture;
use types::{BucketId, ObjectKey, RecordHeader, RecordKind, Timestamp};

use crate::error::{Cause, Error};
use crate::forward::UNEXPECTED_MESSAGE;
use crate::get::StoredVersion;
use crate::heal::HealDepth;
use crate::inline::KeyRef;
use crate::location::{KeyLocation, locate_record};
use crate::messages::{ForwardedRequest, ForwardedResponse, KeyOp};
use crate::metadata::ObjectMetadata;
use crate::recovery::{RecoveredKey, UNDECIDABLE, WaitFor, recover_key_presuming};
use crate::rewrite::fetch_record;
use crate::set::{DriveResponses, ErasureSet};
use crate::store::Store;
use crate::wire::{decode_message, encode_message, fields, variants};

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
    pub header: RecordHeader,
    /// Why it cannot be read.
    pub kind: DamageKind,
    /// The content that it overwrote, or else the next older version. `None` if that is unreadable.
    pub previous: Option<RecordHeader>,
}

/// An operator's decision about a damaged version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resolution {
    /// The damaged record.
    pub damaged: RecordHeader,
    /// [`DamagedVersion::previous`] to revert, or `None` to delete the version.
    pub revert_to: Option<RecordHeader>,
    /// Wall-clock time of the decision.
    pub now: Timestamp,
}

variants!(DamageKind { Lost = 1, Undecidable = 2 });
fields!(DamagedVersion {
    header,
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
        let mut start = RecordKey::prefix(bucket, KeySpace::Objects, after);
        start.push(1);
        Box::pin(async move {
            let mut record_keys = BTreeSet::from_iter(self.local_suspects(&start));
            let request = encode_message(&ForwardedRequest::ListSuspects(start.into()));
            for response in self.transport.broadcast(request).await {
                let response = response.ok().and_then(|bytes| decode_message(bytes).ok());
                let Some(Ok::<_, Error>(ForwardedResponse::Suspects(remote))) = response else {
                    return Err(Error::Unavailable(Cause::DamageReportMissing));
                };
                record_keys.extend(remote);
            }
            let keys = record_keys
                .iter()
                .filter_map(|it| locate_record(self.deployment, it));
            let keys = keys.map(|(bucket, key, _)| (bucket, key));
            Ok(keys.take(SUSPECT_PAGE_LEN).collect())
        })
    }

    pub(crate) fn local_suspects(&self, start: &[u8]) -> Vec<Arc<RecordKey>> {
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
        header: RecordHeader,
    ) -> BoxFuture<'a, Result<StoredVersion, Error>> {
        Box::pin(async move {
            let (
                KeyLocation {
                    record_key, slot, ..
                },
                set,
            ) = self.locate_object(bucket, key).await?;
            let record = fetch_record(set, &record_key, slot, &header).await?;
            let metadata = ObjectMetadata::decode(&record.metadata).map_err(|_| Error::Damaged)?;
            Ok(StoredVersion::new(
                set,
                &KeyRef { record_key, slot },
                header,
                metadata,
            ))
        })
    }

    /// Examines a key and returns its damaged versions, newest first.
    pub fn damaged_versions<'a>(
        &'a self,
        bucket: BucketId,
        key: &'a ObjectKey,
        depth: HealDepth,
    ) -> BoxFuture<'a, Result<Vec<DamagedVersion>, Error>> {
        Box::pin(async move {
            let (loc, set) = self.locate_object(bucket, key).await?;
            set.damaged_versions(&loc, depth).await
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
            let (loc, set) = self.locate_object(bucket, key).await?;
            let op = KeyOp::ResolveDamage(Box::new(resolution));
            self.dispatch(set, &loc, op).await.map(drop)
        })
    }
}

impl ErasureSet {
    pub(crate) async fn damaged_versions(
        self: &Arc<Self>,
        loc: &KeyLocation,
        depth: HealDepth,
    ) -> Result<Vec<DamagedVersion>, Error> {
        match self.dispatch(loc, KeyOp::FindDamage(depth)).await? {
            ForwardedResponse::Damage(versions) => Ok(versions),
            _ => Err(UNEXPECTED_MESSAGE),
        }
    }

    /// Supersedes a damaged record, by the record that it replaced or by a tombstone.
    pub(crate) async fn resolve_damage(
        self: &Arc<Self>,
        loc: &KeyLocation,
        resolution: &Resolution,
    ) -> Result<(), Error> {
        let (record_key, damaged) = (&loc.record_key, &resolution.damaged);
        let guard = self.leaseholder.lock(record_key).await?;
        let RecoveredKey {
            lease,
            history,
            responses,
        } = recover_key_presuming(
            self,
            &guard,
            record_key,
            loc.slot,
            VersionSelector::All,
            WaitFor::Quorum,
        )
        .await?;
        if !history.versions.iter().any(|it| it.header == *damaged) {
            return Err(Error::PreconditionFailed);
        }
        if let Some(replaced) = resolution
            .revert_to
            .filter(|it| it.version == damaged.version)
        {
            let payload = self
                .prepare_recommit(loc, &replaced, &responses, true)
                .await?;
            self.commit(guard, lease, payload).await?;
        } else {
            let tombstone = self.tombstone_header(damaged, resolution.now);
            self.commit_shardless(loc, guard, lease, tombstone, &ObjectMetadata::default())
                .await?;
        }
        Ok(())
    }

    /// Returns the current version as a listing shows it, even if it is undecidable.
    pub(crate) async fn listed_current(
        self: &Arc<Self>,
        loc: &KeyLocation,
    ) -> Result<Option<RecordHeader>, Error> {
        if self.has_majority() {
            match self.read_version(loc, VersionSelector::Latest).await {
                Err(UNDECIDABLE) => {}
                found => return Ok(found?.map(|(header, _)| header)),
            }
        }
        Ok(self.presumed_versions(loc).await?.first().copied())
    }

    /// Returns all versions as a listing shows them, including undecidable ones.
    pub(crate) async fn listed_versions(
        self: &Arc<Self>,
        loc: &KeyLocation,
    ) -> Result<Vec<RecordHeader>, Error> {
        if self.has_majority() {
            match self.read_history(loc).await {
                Err(UNDECIDABLE) => {}
                versions => return versions,
            }
        }
        self.presumed_versions(loc).await
    }

    /// Whether enough drives are online for a leaseholder to complete a record.
    fn has_majority(&self) -> bool {
        self.len() - self.offline_count() > self.len() / 2
    }

    async fn presumed_versions(&self, loc: &KeyLocation) -> Result<Vec<RecordHeader>, Error> {
        let request = RecordsRequest {
            raise_fence: None,
            slot: loc.slot,
            record_key: Arc::clone(&loc.record_key),
            selector: VersionSelector::All,
        };
        let drive_indices: Vec<usize> = (0..self.len()).collect();
        let presume = |responses: &DriveResponses| match responses.votes.pending().is_empty() {
            true => quorum::presumed_listing(&responses.votes),
            false => None,
        };
        let (history, _) = self
            .query_drives(&request, &drive_indices, self.len(), presume)
            .await?;
        self.counters.count_presumed_listing();
        let headers = history.versions.iter().map(|version| version.header);
        Ok(headers
            .filter(|header| header.kind != RecordKind::Tombstone)
            .collect())
    }
}
