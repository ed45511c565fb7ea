//! Keys whose slot is on the move from one pool to another (decision 0010).
//!
//! Such a key has two sets and lives in one of them: in the old one as long as that has anything living
//! of it. Before its holder changes it, one of both is made the only one that has, or will ever show,
//! anything of the key. To move it is such a change, too: copies of all versions first, and nothing is
//! taken away before all of them are there. So whatever a crash leaves, the set that has more is right.

use std::cmp::Reverse;
use std::sync::Arc;

use drive::{Register, Scan, Space, Want};
use quorum::Listing;
use types::{BucketId, Head, Kind, ObjectKey, Order, Slot, Timestamp, VersionId};

use crate::decide::{Decided, UNDECIDABLE, Voices, decide_presuming};
use crate::error::{Cause, Error};
use crate::gates::{For, Pass};
use crate::holder::NOT_MINE;
use crate::list::{Current, Finder};
use crate::place::Spot;
use crate::pools::{Bound, Home, Site};
use crate::properties::Properties;
use crate::scan::SetScan;
use crate::set::ErasureSet;
use crate::store::Store;

const NO_SET: Error = Error::Unavailable(Cause::NoSuchSet);

/// The right to change a key here and now, in a set that its slot does not leave.
pub(crate) struct Stay {
    _bound: Option<Bound>,
}

/// The right to change a key in the set that it is in.
pub(crate) struct Turn {
    pub(crate) set: Arc<ErasureSet>,
    _bound: Vec<Bound>,
    _pass: Option<Pass>,
}

/// A key and its two sets.
#[derive(Clone)]
pub(crate) struct Crossing {
    pub(crate) old: Arc<ErasureSet>,
    pub(crate) new: Arc<ErasureSet>,
    pub(crate) bucket: BucketId,
    pub(crate) key: ObjectKey,
    pub(crate) location: placement::Location,
}

impl Store {
    /// The sets in which a key may be, in the order in which to look: the second one only while its slot
    /// is on the move.
    pub(crate) fn sets_of(
        &self,
        location: &placement::Location,
    ) -> Result<(&Arc<ErasureSet>, Option<&Arc<ErasureSet>>), Error> {
        let set = |number: usize| self.sets.get(number).ok_or(NO_SET);
        match self.pools.site(location).ok_or(NO_SET)? {
            Site::Settled(home) => Ok((set(home)?, None)),
            Site::Moving { old, new } => Ok((set(old)?, Some(set(new)?))),
        }
    }

    /// The set that a key is in, as far as can be told without its holder.
    pub(crate) async fn dwelling(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<&Arc<ErasureSet>, Error> {
        let (old, new) = self.sets_of(&location)?;
        let Some(new) = new else {
            return Ok(old);
        };
        let spot = Spot::new(Register::object(bucket, key), &location, 0);
        let lives = Box::pin(async {
            if old.listed_current(&spot).await?.is_some() {
                return Ok::<_, Error>(true);
            }
            // As the holder will choose: bytes that are staged in the other set are refused.
            Ok(is_kept_by_upload(old, new, bucket, key, spot.slot).await?
                && new.listed_current(&spot).await?.is_none())
        });
        Ok(if lives.await? { old } else { new })
    }

    /// The right to change a key in this set, if it is there by the lease that this process has, and stays.
    pub(crate) fn stay(&self, set: &Arc<ErasureSet>, slot: Slot) -> Option<Stay> {
        if self.pools.is_one() {
            return set.holder.holds(slot).then_some(Stay { _bound: None });
        }
        let bound = Bound::new(set, slot).ok()?;
        let home = Home {
            pool: set.pool,
            from: None,
        };
        // A change of homes is told before the grant that comes with it, and that one waits for this.
        (self.pools.home(slot) == home).then_some(Stay {
            _bound: Some(bound),
        })
    }

    /// The right to change a key wherever it is, by the lease that this process has.
    pub(crate) async fn turn(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        location: placement::Location,
    ) -> Result<Turn, Error> {
        let (set, new) = self.sets_of(&location)?;
        let Some(new) = new else {
            let stay = self.stay(set, location.slot).ok_or(NOT_MINE)?;
            return Ok(Turn {
                set: Arc::clone(set),
                _bound: stay._bound.into_iter().collect(),
                _pass: None,
            });
        };
        let crossing = Crossing {
            old: Arc::clone(set),
            new: Arc::clone(new),
            bucket,
            key: key.clone(),
            location,
        };
        Box::pin(async {
            let (pass, bound) = self.enter_crossing(&crossing).await?;
            let set = crossing.settle().await?;
            Ok(Turn {
                set: Arc::clone(set),
                _bound: bound,
                _pass: Some(pass),
            })
        })
        .await
    }

    /// The right to change or move a key whose slot is on the move.
    pub(crate) async fn enter_crossing(
        &self,
        crossing: &Crossing,
    ) -> Result<(Pass, Vec<Bound>), Error> {
        let (old, new, slot) = (&crossing.old, &crossing.new, crossing.location.slot);
        let pass = self
            .turns
            .enter(&crossing.spot().register, For::Client)
            .await?;
        let bound = vec![Bound::new(old, slot)?, Bound::new(new, slot)?];
        let home = Home {
            pool: new.pool,
            from: Some(old.pool),
        };
        match self.pools.home(slot) == home {
            true => Ok((pass, bound)),
            false => Err(NOT_MINE),
        }
    }

    /// How lists find the keys of a bucket of which the scans do not tell.
    pub(crate) fn finder(&self, bucket: BucketId) -> Finder {
        let deployment = self.deployment;
        let sets = self.pools.any_moves().then(|| self.sets.clone());
        let homes_of = sets.map(|sets| {
            let map = self.pools.map();
            Arc::new(move |key: &ObjectKey| {
                let location = placement::locate(deployment, bucket, key);
                match map.site(&location)? {
                    Site::Moving { old, new } => {
                        Some([sets.get(old)?, sets.get(new)?].map(Arc::clone))
                    }
                    Site::Settled(_) => None,
                }
            }) as Arc<crate::list::HomesOf>
        });
        Finder {
            slot_of: Arc::new(move |key| placement::locate(deployment, bucket, key).slot),
            homes_of,
        }
    }
}

/// Whether the newest open upload to a key is in its old home. A begin that was cut off may show at any time, also after
/// the key went on in the other set: but whatever was begun there since is newer.
async fn is_kept_by_upload(
    old: &Arc<ErasureSet>,
    new: &Arc<ErasureSet>,
    bucket: BucketId,
    key: &ObjectKey,
    slot: Slot,
) -> Result<bool, Error> {
    let in_old = newest_upload(old, bucket, key, slot).await?;
    Ok(in_old.is_some() && in_old > newest_upload(new, bucket, key, slot).await?)
}

/// The id of the newest upload to the key that is open in a set.
pub(crate) async fn newest_upload(
    set: &Arc<ErasureSet>,
    bucket: BucketId,
    key: &ObjectKey,
    slot: Slot,
) -> Result<Option<Order>, Error> {
    let mut prefix = Register::prefix(bucket, Space::Uploads, key.as_str());
    prefix.push(0);
    let scan = Scan {
        start: prefix.clone(),
        prefix,
        delimiter: None,
        want: Want::Latest,
        rows_max: 100,
    };
    let mut scan = SetScan::begin(set, scan).await?;
    let mut newest: Option<Order> = None;
    while let Some(entry) = scan.next::<Current>().await? {
        let open = match entry.listing {
            Listing::Show(head) => Some(head),
            Listing::Hide => None,
            Listing::Ask => {
                let register = Register::from_bytes(&entry.register).ok_or(Error::Damaged)?;
                let spot = Spot::bare(Arc::new(register), slot);
                set.look(&spot, Want::Latest).await?.map(|(head, _)| head)
            }
        };
        newest = newest.max(open.map(|head| head.born));
    }
    Ok(newest)
}

/// One of a key's two sets, and what it says of the key under the fence of its holder.
pub(crate) struct Side<'a> {
    pub(crate) set: &'a Arc<ErasureSet>,
    spot: &'a Spot,
    pub(crate) pass: Pass,
    pub(crate) decided: Decided,
    /// Whether all drives were heard: what none of them has will never be anywhere.
    pub(crate) sure: bool,
}

impl Crossing {
    pub(crate) fn spot(&self) -> Spot {
        Spot::new(Register::object(self.bucket, &self.key), &self.location, 0)
    }

    /// Makes one of both sets the only one that has anything of the key, now or later, and says which.
    async fn settle(&self) -> Result<&Arc<ErasureSet>, Error> {
        let spot = self.spot();
        let (old, new) = self.hear(&spot).await?;
        self.choose(&old, &new).await
    }

    /// Hears both sets. From then on no older holder can change the key in either of them, and what is
    /// ordered in one is newer than what was ordered in the other.
    pub(crate) async fn hear<'a>(&'a self, spot: &'a Spot) -> Result<(Side<'a>, Side<'a>), Error> {
        let old = Side::hear(&self.old, spot).await?;
        let new = Side::hear(&self.new, spot).await?;
        old.follow(&new)?;
        new.follow(&old)?;
        Ok((old, new))
    }

    pub(crate) async fn choose(
        &self,
        old: &Side<'_>,
        new: &Side<'_>,
    ) -> Result<&Arc<ErasureSet>, Error> {
        let (in_old, in_new) = (old.living(), new.living());
        let same =
            |one: &Head, other: &Head| (one.version, one.born) == (other.version, other.born);
        let has = |head: &Head| in_old.iter().any(|other| same(head, other));
        let born = old.born().max(new.born());
        // If the slot has turned back, its old home may hide a copy that an earlier lease began.
        let mut copied = new.known();
        copied.retain(|head| !in_new.is_empty() && head.born.epoch != old.decided.lease.epoch);
        let stays = match (in_old.is_empty(), in_new.is_empty()) {
            (true, false) => {
                old.shut(&copied, None).await?;
                new.follow(old)?;
                return Ok(&self.new);
            }
            // If the old home lacks something it was being emptied.
            (false, _) => in_new.iter().all(has),
            (true, true) => {
                let (key, slot) = (&self.key, self.location.slot);
                is_kept_by_upload(&self.old, &self.new, self.bucket, key, slot).await?
            }
        };
        let (kept, dropped) = if stays {
            (old, &in_new)
        } else {
            (new, &in_old)
        };
        if !kept.decided.history.presumed.is_empty() && !dropped.is_empty() {
            // The other set may hold the only readable copy.
            return Err(UNDECIDABLE);
        }
        if stays {
            // With all copies made, a mover may have begun to take the versions away.
            if in_new.len() == in_old.len() {
                old.keep(&in_old).await?;
            }
            // Only an upload keeps the key here: no write that was cut off may show, and draw it away.
            if in_old.is_empty() && !new.sure {
                old.bar(old.born()).await?;
                new.follow(old)?;
                new.bar(new.born()).await?;
            }
            new.follow(old)?;
            new.shut(&old.known(), None).await?;
            old.follow(new)?;
            return Ok(&self.old);
        }
        old.shut(&copied, Some(born)).await?;
        new.follow(old)?;
        Ok(&self.new)
    }
}

impl<'a> Side<'a> {
    async fn hear(set: &'a Arc<ErasureSet>, spot: &'a Spot) -> Result<Self, Error> {
        let pass = set.holder.enter(&spot.register).await?;
        let (register, slot, all) = (&spot.register, spot.slot, Want::All);
        let heard = decide_presuming(set, &pass, register, slot, all, Voices::AllSoon).await;
        let (decided, sure) = match heard {
            Ok(decided) => (decided, true),
            Err(_) => (
                decide_presuming(set, &pass, register, slot, all, Voices::Quorum).await?,
                false,
            ),
        };
        Ok(Self {
            set,
            spot,
            pass,
            decided,
            sure,
        })
    }

    /// The versions that it knows, the newest first, with those that are gone.
    fn known(&self) -> Vec<Head> {
        let versions = self.decided.history.versions.iter();
        versions.map(|version| version.head).collect()
    }

    /// Those that are not gone.
    pub(crate) fn living(&self) -> Vec<Head> {
        let mut known = self.known();
        known.retain(|head| head.kind != Kind::Tombstone);
        known
    }

    /// The newest birth that it knows.
    pub(crate) fn born(&self) -> Order {
        let births = self.known().into_iter().map(|head| head.born);
        births
            .chain(self.decided.history.prev())
            .max()
            .unwrap_or(Order::ZERO)
    }

    /// Goes on behind what the other side has ordered. Each set counts for itself, and a bar names births of both: it
    /// would vouch for a row that was cut off here, if that had the order of a birth there.
    pub(crate) fn follow(&self, other: &Side<'_>) -> Result<(), Error> {
        let last = other.set.holder.last(other.decided.lease)?;
        self.set.holder.skip(self.decided.lease, last);
        Ok(())
    }

    /// Sees to it that no tombstone on drives that were not heard will ever take these versions away.
    async fn keep(&self, versions: &[Head]) -> Result<(), Error> {
        let (asked, lease) = (&self.decided.asked, self.decided.lease);
        for head in versions.iter().filter(|_| !self.sure) {
            let parcel = self.set.as_it_is(self.spot, head, asked, true).await?;
            self.set.commit(self.pass.clone(), lease, parcel).await?;
        }
        Ok(())
    }

    /// Sees to it that nothing of the key will ever show here. Of what drives that were not heard may have,
    /// the versions among `known` are taken away, and whatever was born since `born` is shut out.
    pub(crate) async fn shut(&self, known: &[Head], born: Option<Order>) -> Result<(), Error> {
        let hidden = if self.sure { &[] } else { known };
        // In one order: if this is cut off, a hidden version must not be left without those that are newer.
        let mut versions = [hidden, &self.living()].concat();
        versions.sort_by_key(|head| Reverse(head.born));
        self.take_away(&versions).await?;
        match born {
            Some(born) => self.bar(born).await,
            None => Ok(()),
        }
    }

    /// Shuts out whatever was born since then, unless all drives say that nothing was.
    pub(crate) async fn bar(&self, born: Order) -> Result<(), Error> {
        if !self.sure {
            // Named by its birth, a version shuts out all that were born between its predecessor and itself.
            let (version, none) = (VersionId::Born(Order::ZERO), Order::ZERO);
            let (kind, now) = (Kind::Tombstone, Timestamp::from_millis(0));
            self.put(self.set.bare(kind, version, none, born, now))
                .await?;
        }
        Ok(())
    }

    /// Takes versions away, the oldest first: what is current stays so to the end.
    pub(crate) async fn take_away(&self, versions: &[Head]) -> Result<(), Error> {
        for head in versions.iter().rev() {
            self.put(self.set.tombstone(head, head.modified)).await?;
        }
        Ok(())
    }

    async fn put(&self, head: Head) -> Result<(), Error> {
        let (pass, lease) = (self.pass.clone(), self.decided.lease);
        let nothing = Properties::default();
        let put = self.set.put_row(self.spot, pass, lease, head, &nothing);
        put.await.map(drop)
    }
}
