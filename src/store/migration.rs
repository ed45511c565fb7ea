//! Keys whose slot is on the move from one pool to another (decision 0010).
//!
//! Such a key has two sets and lives in one of them: in the old one as long as that has anything living
//! of it. Before its holder changes it, one of both is made the only one that has, or will ever show,
//! anything of the key. To move it is such a change, too: copies of all versions first, and nothing is
//! taken away before all of them are there. So whatever a crash leaves, the set that has more is right.

use std::cmp::Reverse;
use std::sync::Arc;

use drive::{KeySpace, RecordKey, Scan, VersionSelector};
use quorum::ListDecision;
use types::{
    BucketId, ObjectKey, RecordHeader, RecordKind, SequenceNumber, Slot, Timestamp, VersionId,
};

use crate::error::{Cause, Error};
use crate::key_locks::{KeyGuard, LockPriority};
use crate::leaseholder::NOT_LEASEHOLDER;
use crate::list::{CurrentView, KeyLocator};
use crate::location::KeyLocation;
use crate::metadata::ObjectMetadata;
use crate::pools::{KeySets, LeasePin, SlotPool};
use crate::recovery::{RecoveredKey, UNDECIDABLE, WaitFor, recover_key_presuming};
use crate::scan::SetScan;
use crate::set::ErasureSet;
use crate::store::Store;

const NO_SET: Error = Error::Unavailable(Cause::NoSuchSet);

/// The right to change a key here and now, in a set that its slot does not leave.
pub(crate) struct LocalWritePermit {
    _pin: Option<LeasePin>,
}

/// The right to change a key in the set that it is in.
pub(crate) struct KeyWritePermit {
    pub(crate) set: Arc<ErasureSet>,
    _pins: Vec<LeasePin>,
    _guard: Option<KeyGuard>,
}

/// A key and its two sets.
#[derive(Clone)]
pub(crate) struct KeyMigration {
    pub(crate) source: Arc<ErasureSet>,
    pub(crate) target: Arc<ErasureSet>,
    pub(crate) bucket: BucketId,
    pub(crate) key: ObjectKey,
    pub(crate) location: placement::Location,
}

impl Store {
    /// The sets in which a key may be, in the order in which to look: the second one only while its slot
    /// is on the move.
    pub(crate) fn candidate_sets(
        &self,
        location: &placement::Location,
    ) -> Result<(&Arc<ErasureSet>, Option<&Arc<ErasureSet>>), Error> {
        let set = |number: usize| self.sets.get(number).ok_or(NO_SET);
        match self.pools.key_sets(location).ok_or(NO_SET)? {
            KeySets::Stable(owner) => Ok((set(owner)?, None)),
            KeySets::Migrating { source, target } => Ok((set(source)?, Some(set(target)?))),
        }
    }

    /// The set that a key is in, as far as can be told without its holder.
    pub(crate) async fn probable_set(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<&Arc<ErasureSet>, Error> {
        let (source, target) = self.candidate_sets(&location)?;
        let Some(target) = target else {
            return Ok(source);
        };
        let loc = KeyLocation::new(RecordKey::object(bucket, key), &location, 0);
        let is_in_source = Box::pin(async {
            if source.listed_current(&loc).await?.is_some() {
                return Ok::<_, Error>(true);
            }
            // As the holder will choose: bytes that are staged in the other set are refused.
            Ok(
                is_pinned_by_upload(source, target, bucket, key, loc.slot).await?
                    && target.listed_current(&loc).await?.is_none(),
            )
        });
        Ok(if is_in_source.await? { source } else { target })
    }

    /// The right to change a key in this set, if it is there by the lease that this process has, and stays.
    pub(crate) fn try_local_write(
        &self,
        set: &Arc<ErasureSet>,
        slot: Slot,
    ) -> Option<LocalWritePermit> {
        if self.pools.is_single() {
            return set
                .leaseholder
                .holds(slot)
                .then_some(LocalWritePermit { _pin: None });
        }
        let pin = LeasePin::new(set, slot).ok()?;
        let owner = SlotPool {
            pool: set.pool,
            migrating_from: None,
        };
        // A change of homes is told before the grant that comes with it, and that one waits for this.
        (self.pools.slot_pool(slot) == owner).then_some(LocalWritePermit { _pin: Some(pin) })
    }

    /// The right to change a key wherever it is, by the lease that this process has.
    pub(crate) async fn acquire_write_permit(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<KeyWritePermit, Error> {
        let (set, target) = self.candidate_sets(&location)?;
        let Some(target) = target else {
            let permit = self
                .try_local_write(set, location.slot)
                .ok_or(NOT_LEASEHOLDER)?;
            return Ok(KeyWritePermit {
                set: Arc::clone(set),
                _pins: permit._pin.into_iter().collect(),
                _guard: None,
            });
        };
        let migration = KeyMigration {
            source: Arc::clone(set),
            target: Arc::clone(target),
            bucket,
            key: key.clone(),
            location,
        };
        Box::pin(async {
            let (guard, pins) = self.lock_migration(&migration).await?;
            let set = migration.resolve_owner().await?;
            Ok(KeyWritePermit {
                set: Arc::clone(set),
                _pins: pins,
                _guard: Some(guard),
            })
        })
        .await
    }

    /// The right to change or move a key whose slot is on the move.
    pub(crate) async fn lock_migration(
        &self,
        migration: &KeyMigration,
    ) -> Result<(KeyGuard, Vec<LeasePin>), Error> {
        let (source, target, slot) = (
            &migration.source,
            &migration.target,
            migration.location.slot,
        );
        let guard = self
            .migration_locks
            .lock(&migration.key_location().record_key, LockPriority::Client)
            .await?;
        let pins = vec![LeasePin::new(source, slot)?, LeasePin::new(target, slot)?];
        let owner = SlotPool {
            pool: target.pool,
            migrating_from: Some(source.pool),
        };
        match self.pools.slot_pool(slot) == owner {
            true => Ok((guard, pins)),
            false => Err(NOT_LEASEHOLDER),
        }
    }

    /// How lists find the keys of a bucket of which the scans do not tell.
    pub(crate) fn key_locator(&self, bucket: BucketId) -> KeyLocator {
        let deployment = self.deployment;
        let sets = self.pools.is_migrating().then(|| self.sets.clone());
        let migration_sets = sets.map(|sets| {
            let map = self.pools.snapshot();
            Arc::new(move |key: &ObjectKey| {
                let location = placement::locate(deployment, bucket, key);
                match map.key_sets(&location)? {
                    KeySets::Migrating { source, target } => {
                        Some([sets.get(source)?, sets.get(target)?].map(Arc::clone))
                    }
                    KeySets::Stable(_) => None,
                }
            }) as Arc<crate::list::MigrationSetsFn>
        });
        KeyLocator {
            slot_of: Arc::new(move |key| placement::locate(deployment, bucket, key).slot),
            migration_sets,
        }
    }
}

/// Whether the newest open upload to a key is in its old home. A begin that was cut off may show at any time, also after
/// the key went on in the other set: but whatever was begun there since is newer.
async fn is_pinned_by_upload(
    source: &Arc<ErasureSet>,
    target: &Arc<ErasureSet>,
    bucket: BucketId,
    key: &ObjectKey,
    slot: Slot,
) -> Result<bool, Error> {
    let in_source = newest_upload(source, bucket, key, slot).await?;
    Ok(in_source.is_some() && in_source > newest_upload(target, bucket, key, slot).await?)
}

/// The id of the newest upload to the key that is open in a set.
pub(crate) async fn newest_upload(
    set: &Arc<ErasureSet>,
    bucket: BucketId,
    key: &ObjectKey,
    slot: Slot,
) -> Result<Option<SequenceNumber>, Error> {
    let mut prefix = RecordKey::prefix(bucket, KeySpace::Uploads, key.as_str());
    prefix.push(0);
    let scan = Scan {
        start: prefix.clone(),
        prefix,
        delimiter: None,
        selector: VersionSelector::Latest,
        max_records: 100,
    };
    let mut scan = SetScan::start(set, scan).await?;
    let mut newest: Option<SequenceNumber> = None;
    while let Some(entry) = scan.next::<CurrentView>().await? {
        let open = match entry.listing {
            ListDecision::Include(header) => Some(header),
            ListDecision::Omit => None,
            ListDecision::Undecided => {
                let record_key = RecordKey::from_bytes(&entry.record_key).ok_or(Error::Damaged)?;
                let loc = KeyLocation::without_rotation(Arc::new(record_key), slot);
                set.read_version(&loc, VersionSelector::Latest)
                    .await?
                    .map(|(header, _)| header)
            }
        };
        newest = newest.max(open.map(|header| header.created_seq));
    }
    Ok(newest)
}

/// One of a key's two sets, and what it says of the key under the fence of its holder.
pub(crate) struct MigrationSide<'a> {
    pub(crate) set: &'a Arc<ErasureSet>,
    loc: &'a KeyLocation,
    pub(crate) guard: KeyGuard,
    pub(crate) recovered: RecoveredKey,
    /// Whether all drives were heard: what none of them has will never be anywhere.
    pub(crate) all_responded: bool,
}

impl KeyMigration {
    pub(crate) fn key_location(&self) -> KeyLocation {
        KeyLocation::new(RecordKey::object(self.bucket, &self.key), &self.location, 0)
    }

    /// Makes one of both sets the only one that has anything of the key, now or later, and says which.
    async fn resolve_owner(&self) -> Result<&Arc<ErasureSet>, Error> {
        let loc = self.key_location();
        let (source, target) = self.read_both(&loc).await?;
        self.choose_owner(&source, &target).await
    }

    /// Hears both sets. From then on no older holder can change the key in either of them, and what is
    /// ordered in one is newer than what was ordered in the other.
    pub(crate) async fn read_both<'a>(
        &'a self,
        loc: &'a KeyLocation,
    ) -> Result<(MigrationSide<'a>, MigrationSide<'a>), Error> {
        let source = MigrationSide::lock_and_read(&self.source, loc).await?;
        let target = MigrationSide::lock_and_read(&self.target, loc).await?;
        source.advance_past(&target)?;
        target.advance_past(&source)?;
        Ok((source, target))
    }

    pub(crate) async fn choose_owner(
        &self,
        source: &MigrationSide<'_>,
        target: &MigrationSide<'_>,
    ) -> Result<&Arc<ErasureSet>, Error> {
        let (in_source, in_target) = (source.live_versions(), target.live_versions());
        let same = |one: &RecordHeader, other: &RecordHeader| {
            (one.version, one.created_seq) == (other.version, other.created_seq)
        };
        let source_has = |header: &RecordHeader| in_source.iter().any(|other| same(header, other));
        let created_seq = source.max_created_seq().max(target.max_created_seq());
        // If the slot has turned back, its old home may hide a copy that an earlier lease began.
        let mut copied = target.all_versions();
        copied.retain(|header| {
            !in_target.is_empty() && header.created_seq.epoch != source.recovered.lease.epoch
        });
        let source_wins = match (in_source.is_empty(), in_target.is_empty()) {
            (true, false) => {
                source.purge(&copied, None).await?;
                target.advance_past(source)?;
                return Ok(&self.target);
            }
            // If the old home lacks something it was being emptied.
            (false, _) => in_target.iter().all(source_has),
            (true, true) => {
                let (key, slot) = (&self.key, self.location.slot);
                is_pinned_by_upload(&self.source, &self.target, self.bucket, key, slot).await?
            }
        };
        let (kept, dropped) = if source_wins {
            (source, &in_target)
        } else {
            (target, &in_source)
        };
        if !kept.recovered.history.presumed.is_empty() && !dropped.is_empty() {
            // The other set may hold the only readable copy.
            return Err(UNDECIDABLE);
        }
        if source_wins {
            // With all copies made, a mover may have begun to take the versions away.
            if in_target.len() == in_source.len() {
                source.recommit_versions(&in_source).await?;
            }
            // Only an upload keeps the key here: no write that was cut off may show, and draw it away.
            if in_source.is_empty() && !target.all_responded {
                source.write_barrier(source.max_created_seq()).await?;
                target.advance_past(source)?;
                target.write_barrier(target.max_created_seq()).await?;
            }
            target.advance_past(source)?;
            target.purge(&source.all_versions(), None).await?;
            source.advance_past(target)?;
            return Ok(&self.source);
        }
        source.purge(&copied, Some(created_seq)).await?;
        target.advance_past(source)?;
        Ok(&self.target)
    }
}

impl<'a> MigrationSide<'a> {
    async fn lock_and_read(set: &'a Arc<ErasureSet>, loc: &'a KeyLocation) -> Result<Self, Error> {
        let guard = set.leaseholder.lock(&loc.record_key).await?;
        let (record_key, slot, all) = (&loc.record_key, loc.slot, VersionSelector::All);
        let from_all =
            recover_key_presuming(set, &guard, record_key, slot, all, WaitFor::AllWithTimeout)
                .await;
        let (recovered, all_responded) = match from_all {
            Ok(recovered) => (recovered, true),
            Err(_) => (
                recover_key_presuming(set, &guard, record_key, slot, all, WaitFor::Quorum).await?,
                false,
            ),
        };
        Ok(Self {
            set,
            loc,
            guard,
            recovered,
            all_responded,
        })
    }

    /// The versions that it knows, the newest first, with those that are gone.
    fn all_versions(&self) -> Vec<RecordHeader> {
        let versions = self.recovered.history.versions.iter();
        versions.map(|version| version.header).collect()
    }

    /// Those that are not gone.
    pub(crate) fn live_versions(&self) -> Vec<RecordHeader> {
        let mut known = self.all_versions();
        known.retain(|header| header.kind != RecordKind::Tombstone);
        known
    }

    /// The newest birth that it knows.
    pub(crate) fn max_created_seq(&self) -> SequenceNumber {
        let created = self
            .all_versions()
            .into_iter()
            .map(|header| header.created_seq);
        created
            .chain(self.recovered.history.prev())
            .max()
            .unwrap_or(SequenceNumber::ZERO)
    }

    /// Goes on behind what the other side has ordered. Each set counts for itself, and a bar names births of both: it
    /// would vouch for a row that was cut off here, if that had the order of a birth there.
    pub(crate) fn advance_past(&self, other: &MigrationSide<'_>) -> Result<(), Error> {
        let last = other.set.leaseholder.last_seq(other.recovered.lease)?;
        self.set
            .leaseholder
            .advance_past(self.recovered.lease, last);
        Ok(())
    }

    /// Sees to it that no tombstone on drives that were not heard will ever take these versions away.
    async fn recommit_versions(&self, versions: &[RecordHeader]) -> Result<(), Error> {
        let (responses, lease) = (&self.recovered.responses, self.recovered.lease);
        for header in versions.iter().filter(|_| !self.all_responded) {
            let payload = self
                .set
                .prepare_recommit(self.loc, header, responses, true)
                .await?;
            self.set.commit(self.guard.clone(), lease, payload).await?;
        }
        Ok(())
    }

    /// Sees to it that nothing of the key will ever show here. Of what drives that were not heard may have,
    /// the versions among `known` are taken away, and whatever was born since `born` is shut out.
    pub(crate) async fn purge(
        &self,
        known: &[RecordHeader],
        created_seq: Option<SequenceNumber>,
    ) -> Result<(), Error> {
        let hidden = if self.all_responded { &[] } else { known };
        // In one order: if this is cut off, a hidden version must not be left without those that are newer.
        let mut versions = [hidden, &self.live_versions()].concat();
        versions.sort_by_key(|header| Reverse(header.created_seq));
        self.delete_versions(&versions).await?;
        match created_seq {
            Some(created_seq) => self.write_barrier(created_seq).await,
            None => Ok(()),
        }
    }

    /// Shuts out whatever was born since then, unless all drives say that nothing was.
    pub(crate) async fn write_barrier(&self, created_seq: SequenceNumber) -> Result<(), Error> {
        if !self.all_responded {
            // Named by its birth, a version shuts out all that were born between its predecessor and itself.
            let (version, zero) = (
                VersionId::Versioned(SequenceNumber::ZERO),
                SequenceNumber::ZERO,
            );
            let (kind, now) = (RecordKind::Tombstone, Timestamp::from_millis(0));
            self.commit(
                self.set
                    .shardless_header(kind, version, zero, created_seq, now),
            )
            .await?;
        }
        Ok(())
    }

    /// Takes versions away, the oldest first: what is current stays so to the end.
    pub(crate) async fn delete_versions(&self, versions: &[RecordHeader]) -> Result<(), Error> {
        for header in versions.iter().rev() {
            self.commit(self.set.tombstone_header(header, header.modified))
                .await?;
        }
        Ok(())
    }

    async fn commit(&self, header: RecordHeader) -> Result<(), Error> {
        let (guard, lease) = (self.guard.clone(), self.recovered.lease);
        let empty = ObjectMetadata::default();
        let put = self
            .set
            .commit_shardless(self.loc, guard, lease, header, &empty);
        put.await.map(drop)
    }
}
