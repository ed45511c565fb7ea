//! Making a register whole again: the holder's commit of the same order (commit rule 11), and
//! taking away what the rules let go (rules 6 and 8).
//!
//! Heal decides in the register's turn. To read and write shards may take minutes, so it gives the turn up when a client waits,
//! and goes on: its commits are of rows that were decided under the same lease, and to a drive they are messages that came
//! late. It discards only in turn, and believes a loss only in turn: a version that was replaced meanwhile lacks shards, too.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drive::{Discard, Fence, NO_SHARD, Register, RowAnswer, Rows, RowsRequest, Space, Want};
use futures_util::StreamExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorum::{
    Ballot, Decided, HealPlan, History, Places, Rule, Shard, Touch, first_touch_presuming, left_out,
};
use tokio::time::{Instant, timeout};
use types::{BucketId, Head, Kind, ObjectKey, Order, Placed, Slot, VersionId};

use crate::commit::commit_again;
use crate::counters::Visit;
use crate::damage::{DamageKind, DamagedVersion};
use crate::decide::{decide, lacks_shards};
use crate::error::{Cause, Error};
use crate::gates::{For, Pass};
use crate::holder::{FENCED, Lease};
use crate::inline::{self, Whose};
use crate::lost::RepairRound;
use crate::mend::{Mended, too_few_good};
use crate::properties::Extent;
use crate::rewrite::{extent_of, find_row, recommit, write_again};
use crate::set::{Asked, ErasureSet};
use crate::sweep::{NOT_ALL_RESPOND, sweep_stray};
use crate::unhealed::Listed;

/// So long a client waits for heal.
const GIVES_WAY_AFTER: Duration = Duration::from_millis(500);

/// How closely heal looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// Every drive has the row, and a file of its name.
    Rows,
    /// Every shard is read and verified.
    Shards,
}

/// What heal does about what it finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aim {
    Mend,
    /// No more than a read would: a dry run.
    Count,
}

/// What heal found of one register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Healed {
    /// Versions, tombstones among them, when last counted.
    pub rows: u64,
    /// Those of them that were on all drives, and good.
    pub whole: u64,
    /// Those of them with fewer good shards than needed, even if all offline drives return.
    pub lost: u64,
    /// Interrupted writes whose outcome depends on offline drives.
    pub undecidable: u64,
    /// Copies written again.
    pub repaired: u64,
    /// Tombstones collected from all drives.
    pub collected: u64,
    /// Void and replaced rows taken away, by drive.
    pub discarded: u64,
    /// The drives that were not known to hold every version at first.
    pub lacked: Places,
    /// The drives that are not known to hold every version, or what is left of it.
    pub lacking: Places,
    /// Whether every drive answered, every version is whole, and nothing that was never
    /// committed is left on any drive.
    pub clean: bool,
}

impl Healed {
    /// Whether a version is lost or undecidable.
    pub fn is_damaged(&self) -> bool {
        self.lost + self.undecidable > 0
    }

    pub(crate) fn add(&mut self, mended: &Mended) {
        self.repaired += mended.repaired;
        self.lacking = self.lacking.or(mended.lacking);
    }

    /// Nothing is known yet of a register on so many drives.
    fn unknown(drives: usize) -> Self {
        Self {
            rows: 0,
            whole: 0,
            lost: 0,
            undecidable: 0,
            repaired: 0,
            collected: 0,
            discarded: 0,
            lacked: Places::all(drives),
            lacking: Places::all(drives),
            clean: false,
        }
    }
}

/// Tombstones of one key that go in one entry of a drive's log, which has a longest length.
const COLLECTED_AT_ONCE: usize = 256;
/// Each round does one kind of thing; the last one only counts.
const ROUNDS_MAX: usize = 6;

/// A register that is looked at.
pub(crate) struct Patient<'a> {
    pub(crate) set: &'a Arc<ErasureSet>,
    pub(crate) whose: Whose,
    depth: Depth,
    pub(crate) aim: Aim,
    /// Whether a drive had one of its rows, and no file for it.
    lacked_file: AtomicBool,
    /// The damaged versions that the last round found.
    pub(crate) damaged: Mutex<Vec<DamagedVersion>>,
}

/// Looks at all of a register on all drives, writes again what some drive lacks, takes away what
/// may go, and counts again.
pub(crate) async fn heal(
    set: &Arc<ErasureSet>,
    register: &Arc<Register>,
    slot: Slot,
    depth: Depth,
    aim: Aim,
) -> Result<Healed, Error> {
    Ok(heal_and_report(set, register, slot, depth, aim).await?.0)
}

/// Like [`heal`], and also returns the damaged versions.
pub(crate) async fn heal_and_report(
    set: &Arc<ErasureSet>,
    register: &Arc<Register>,
    slot: Slot,
    depth: Depth,
    aim: Aim,
) -> Result<(Healed, Vec<DamagedVersion>), Error> {
    let whose = Whose {
        register: Arc::clone(register),
        slot,
    };
    let listed = set.unhealed.get(register.as_bytes());
    let is_known = listed == Some(Listed::Left);
    // What waits for a drive that is away is not read by each recount until then.
    let is_due = is_known || (listed.is_some() && set.away() == 0);
    let depth = if is_due { Depth::Shards } else { depth };
    let patient = Patient {
        set,
        whose,
        depth,
        aim,
        lacked_file: AtomicBool::new(false),
        damaged: Mutex::default(),
    };
    let began = Instant::now();
    let healed = patient.treat().await;
    let is_lost = healed.as_ref().is_ok_and(|healed| healed.lost > 0);
    let mut damaged = patient.damaged.into_inner();
    damaged.retain(|_| healed.is_ok());
    let lacked_file = patient.lacked_file.into_inner();
    if lacked_file && !is_known {
        // It may not be the only one.
        set.look_for_files();
    }
    if depth == Depth::Shards || !damaged.is_empty() || lacked_file {
        set.remember(register, &healed);
    }
    if is_lost {
        set.counters.lost();
    }
    for damage in &damaged {
        let (object, version) = (set.object_name(register), damage.head.version);
        match damage.kind {
            DamageKind::Lost => {
                tracing::error!(object, %version, "version is lost: too few good shards are left");
            }
            DamageKind::Undecidable => {
                tracing::warn!(object, %version, "version is undecidable while drives are offline");
            }
        }
    }
    set.counters.visit(&Visit {
        register,
        took: began.elapsed(),
        healed: &healed,
    });
    Ok((healed?, damaged))
}

/// What heal ends with that gave way before it knew how the register is.
const WANTED: Error = Error::Unavailable(Cause::HealPreempted);

/// Waits for something; `None` once a client has waited long enough.
async fn unless_wanted<T>(pass: &Pass, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    loop {
        match timeout(GIVES_WAY_AFTER, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if pass.is_wanted() => return None,
            Err(_) => {}
        }
    }
}

/// Does something to its end, and gives the turn up meanwhile if a client has waited long enough.
async fn giving_way<T>(pass: Pass, work: impl Future<Output = T>) -> (T, Option<Pass>) {
    let mut work = pin!(work);
    if let Some(done) = unless_wanted(&pass, &mut work).await {
        return (done, Some(pass));
    }
    drop(pass);
    (work.await, None)
}

/// How a round ended.
enum Round {
    Last,
    /// Something was done, or is in doubt. With the turn, unless that was given up.
    Again(Option<Pass>),
}

/// Whether a drive could read all that it holds of a register.
fn is_whole(rows: &Rows) -> bool {
    rows.iter().all(|answer| answer.row.is_some())
}

/// Whether every drive answered, and could.
fn is_all_read(asked: &Asked) -> bool {
    let mut answers = asked.rows.iter();
    answers.all(|rows| rows.as_ref().is_some_and(is_whole))
}

/// Whether a null version was replaced by a row of an older birth, and is still there. It may never have been committed, and
/// comes first in a drive's index: under a floor it would pass for the current one.
fn is_shadowed(ballot: &Ballot, history: &History) -> bool {
    let mut heads = history.versions.iter().map(|version| version.head);
    let null = heads.find(|head| head.version == VersionId::Null);
    let shadows =
        |row: &Head| null.is_some_and(|it| it.version == row.version && it.born < row.born);
    let mut places = ballot.answered().iter();
    places.any(|place| ballot.rows_of(place).iter().any(|row| shadows(&row.head)))
}

impl Patient<'_> {
    async fn treat(&self) -> Result<Healed, Error> {
        let mut healed = Healed::unknown(self.set.len());
        let (mut spoilt, mut lacked, mut turn) = (Vec::new(), None, None);
        let mut rounds = 0;
        while rounds < ROUNDS_MAX + spoilt.len() {
            rounds += 1;
            let pass = match turn.take() {
                Some(pass) => pass,
                None => {
                    let pass = self.enter().await?;
                    if let Some(swept) = self.sweep_if_stray(&pass).await? {
                        return Ok(swept);
                    }
                    pass
                }
            };
            let round = self.round(pass, &mut spoilt, &mut healed).await?;
            // Nothing is counted while a commit is finished.
            if healed.rows > 0 {
                healed.lacked = *lacked.get_or_insert(healed.lacking);
            }
            match round {
                Round::Last => return Ok(healed),
                Round::Again(kept) => turn = kept,
            }
        }
        turn.map(|_| healed).ok_or(WANTED)
    }

    fn object_name(&self) -> String {
        self.set.object_name(&self.whose.register)
    }

    async fn enter(&self) -> Result<Pass, Error> {
        let nobodys = || {
            let key = ObjectKey::parse("-").ok()?;
            Some(Arc::new(Register::object(BucketId::from_u64(0), &key)))
        };
        let aside = left_out(Rule::HealInTurn).then(nobodys).flatten();
        let entered = aside.as_ref().unwrap_or(&self.whose.register);
        self.set.holder.enter_for(entered, For::Heal).await
    }

    /// A part of an upload that is over is a leftover, and not to be healed.
    async fn sweep_if_stray(&self, pass: &Pass) -> Result<Option<Healed>, Error> {
        let Whose { register, slot } = &self.whose;
        let Some(upload) = register.upload_of_part() else {
            return Ok(None);
        };
        let decided = decide(self.set, pass, &Arc::new(upload), *slot, Want::Latest).await?;
        if decided.history.current().is_some() {
            return Ok(None);
        }
        let mut healed = Healed::unknown(self.set.len());
        match sweep_stray(self.set, register, *slot).await {
            Ok(swept) if swept.done => (healed.lacking, healed.clean) = (Places::NONE, !swept.kept),
            Ok(_) => {}
            // The part stays until every drive can report the records of its object. That must not
            // delay a rebuild: no drive needs a leftover part to vote.
            Err(Error::Damaged) => healed.lacking = Places::NONE,
            Err(error) if error == NOT_ALL_RESPOND => healed.lacking = Places::NONE,
            Err(error) => return Err(error),
        }
        Ok(Some(healed))
    }

    /// Looks, and does what is most urgent. `spoilt` are rows that cannot be finished.
    async fn round(
        &self,
        pass: Pass,
        spoilt: &mut Vec<Order>,
        healed: &mut Healed,
    ) -> Result<Round, Error> {
        let slot = self.whose.slot;
        let lease = self.set.holder.lease(slot)?;
        let mut asked = self.ask_all(&pass, lease).await?;
        let mut history = match first_touch_presuming(&asked.ballot, spoilt) {
            Touch::Decided(history) => history,
            Touch::Finish { head, holders } => {
                let register = &self.whose.register;
                match recommit(self.set, &pass, lease, register, &head, holders).await {
                    Err(error) if lacks_shards(&error) && !spoilt.contains(&head.order) => {
                        spoilt.push(head.order)
                    }
                    done => done?,
                }
                return Ok(Round::Again(Some(pass)));
            }
            Touch::Conflict(order) => {
                tracing::error!(
                    ?order,
                    object = self.object_name(),
                    "two holders share an epoch"
                );
                return Err(Error::Unavailable(Cause::ConflictingRecords));
            }
            Touch::Wait | Touch::Widen => return Err(Error::Unavailable(Cause::ReadQuorum)),
        };
        let told = asked.ballot.clone();
        self.leave_out_damaged(&mut asked);
        let round = RepairRound {
            lease,
            asked: &asked,
            votes: &told,
        };
        let repaired = giving_way(pass, self.repair(&round, &mut history, healed)).await;
        // What drives lack that are away, no other round brings them.
        let is_all = !healed.is_damaged() && healed.lacking.and(asked.ballot.answered()).is_empty();
        let pass = match repaired {
            (Ok(false), Some(pass)) if self.aim == Aim::Mend => pass,
            (Ok(false), pass) if pass.is_some() || healed.clean || is_all => {
                return Ok(Round::Last);
            }
            (Err(error), Some(_)) => return Err(error),
            (_, pass) => return Ok(Round::Again(pass)),
        };
        let discarded = unless_wanted(&pass, self.discard(lease, &told, &history, healed)).await;
        Ok(match discarded.ok_or(WANTED)? {
            true => Round::Again(Some(pass)),
            false => Round::Last,
        })
    }

    /// Takes out of the answers the rows of which a drive has no more than the head: it told that
    /// they were committed there, and lacks them all the same.
    fn leave_out_damaged(&self, asked: &mut Asked) {
        for (place, rows) in asked.rows.iter().enumerate() {
            let Some(rows) = rows.as_ref().filter(|rows| !is_whole(rows)) else {
                continue;
            };
            tracing::warn!(place, object = self.object_name(), "damaged row");
            let whole = rows.iter().filter(|answer| answer.row.is_some());
            let whole = whole.cloned().collect();
            let sightings = self.set.sightings(self.whose.slot, &whole);
            asked.ballot.joining(place, sightings);
        }
    }

    /// Raises and reads everything on every drive.
    async fn ask_all(&self, pass: &Pass, lease: Lease) -> Result<Asked, Error> {
        let set = self.set;
        let request = RowsRequest {
            raise: Some(lease.fence),
            slot: self.whose.slot,
            register: Arc::clone(&self.whose.register),
            want: Want::All,
        };
        let voices: Vec<_> = (0..set.len()).map(|place| set.voice(place)).collect();
        let answers = join_all(set.drives.iter().map(|drive| drive.rows(request.clone())));
        let answers = unless_wanted(pass, answers).await.ok_or(WANTED)?;
        let mut asked = Asked::nothing(set.len());
        let places = voices.into_iter().enumerate();
        for ((place, voice), answer) in places.zip(answers) {
            match answer {
                Ok(rows) => set.count(&request, &mut asked, (place, voice), rows),
                Err(drive::Error::Fenced { .. }) => {
                    set.refused(lease).await;
                    return Err(FENCED);
                }
                // It has nothing to read there: that is no vote, but it gets a copy again.
                Err(drive::Error::Corrupt(why)) => {
                    tracing::warn!(place, why, object = self.object_name(), "damaged row");
                    asked.ballot.joining(place, Vec::new());
                }
                Err(_) => asked.ballot.failed(place),
            }
        }
        Ok(asked)
    }

    /// Counts the versions, and writes again what some drive lacks of them. Each success counts
    /// for itself. Removes the versions from `history` whose older records must be retained.
    async fn repair(
        &self,
        round: &RepairRound<'_>,
        history: &mut History,
        healed: &mut Healed,
    ) -> Result<bool, Error> {
        let asked = round.asked;
        (healed.rows, healed.whole, healed.lost, healed.undecidable) = (0, 0, 0, 0);
        healed.lacking = Places::all(self.set.len()).without(asked.readable());
        let before = healed.repaired;
        *history = self.repair_versions(round, history, healed).await?;
        // A drive that joins does not vote with what was taken away while it was gone.
        let leftovers = quorum::discardable(&asked.ballot, history);
        let leftovers = leftovers.iter().map(|it| it.place);
        healed.lacking = healed.lacking.or(leftovers.collect());
        (before..healed.repaired).for_each(|_| self.set.counters.repair());
        healed.clean = is_all_read(asked) && healed.whole == healed.rows && history.void.is_empty();
        healed.clean &= !is_shadowed(&asked.ballot, history);
        healed.clean |= left_out(Rule::HealOnlyWhatWasSeen);
        Ok(healed.repaired > before)
    }

    /// Checks one record and its shards, and rewrites them on those `targets` that lack them.
    pub(crate) async fn repair_shards(
        &self,
        lease: Lease,
        asked: &Asked,
        version: &Decided,
        targets: Places,
    ) -> Result<Mended, Error> {
        let (head, mut mended) = (&version.head, Mended::default());
        if asked.ballot.holders(head).is_empty() && !version.is_tombstone() {
            // The metadata is damaged on every drive that responded.
            mended.lost = asked.ballot.answered().len() == self.set.len();
            mended.unavailable = !mended.lost;
            return Ok(mended);
        }
        if head.placed == Placed::Parts {
            return self.mend_parts(lease, asked, version, targets).await;
        }
        let shards = self.shards(head, asked).await?;
        match quorum::heal(&asked.ballot, version, &shards) {
            HealPlan::Whole => {
                mended.whole = true;
                self.set.holder.complete(self.whose.slot, head.order);
            }
            HealPlan::Repair { sources, stale } => {
                mended.lacking = stale.and(targets);
                if self.aim == Aim::Mend && !mended.lacking.is_empty() {
                    // A file whose row is gone is nothing that a drive lets a row refer to.
                    let places = (sources.without(stale), mended.lacking);
                    let (set, room) = (self.set, Some(&self.set.mending));
                    let parcel = write_again(set, &self.whose, head, places, room).await?;
                    mended.repaired = commit_again(set, lease, parcel).await;
                }
            }
            HealPlan::Unrecoverable { .. } => mended.lost = true,
            HealPlan::Wait { unknown } => {
                let bad = (0..shards.len()).filter(|at| shards.get(*at) == Some(&Shard::Bad));
                let damaged = asked.readable().without(asked.ballot.holders(head));
                mended.lacking = unknown.or(bad.collect()).or(damaged);
                mended.unavailable = !shards.is_empty() && too_few_good(&shards, head.geometry);
            }
        }
        Ok(mended)
    }

    /// Takes away collectable tombstones, then void and replaced rows.
    async fn discard(
        &self,
        lease: Lease,
        told: &Ballot,
        history: &History,
        healed: &mut Healed,
    ) -> bool {
        // The bytes of parts may live on in an object: who completes or aborts removes parts.
        // A list that looked too early in one home of a key needs to see that it left the other.
        let moves = self.set.moving.read().contains(self.whose.slot);
        if self.whose.register.space() != Space::Parts && !moves {
            let all: Vec<usize> = (0..self.set.len()).collect();
            let gone = quorum::collectable(told, &history.versions, lease.epoch);
            for some in gone.chunks(COLLECTED_AT_ONCE) {
                if self.discard_on(lease.fence, &all, &some.concat()).await < all.len() {
                    // What a drive keeps of them the next look finds void, or spreads and collects again.
                    healed.clean = false;
                    return false;
                }
                healed.collected += u64::try_from(some.len()).unwrap_or(0);
            }
            if !gone.is_empty() {
                return true;
            }
        }
        let mut discarded = 0;
        for it in quorum::discardable(told, history) {
            let done = self.discard_on(lease.fence, &[it.place], &it.rows).await;
            discarded += done * it.rows.len();
        }
        healed.discarded += u64::try_from(discarded).unwrap_or(0);
        discarded > 0
    }

    /// Discards rows on some drives, in one entry each. Says how many did.
    async fn discard_on(&self, fence: Fence, places: &[usize], rows: &[(Order, Order)]) -> usize {
        let discard = |place: &usize| {
            let reply = self.set.drives.get(*place).map(|drive| {
                drive.discard(Discard {
                    fence,
                    register: Arc::clone(&self.whose.register),
                    rows: rows.to_vec(),
                    keep: [].into(),
                })
            });
            async move {
                match reply {
                    Some(reply) => reply.await.is_ok(),
                    None => false,
                }
            }
        };
        let done = join_all(places.iter().map(discard)).await;
        done.into_iter().filter(|done| *done).count()
    }

    /// The state of a row's shards, by place; empty for rows without any.
    async fn shards(&self, head: &Head, asked: &Asked) -> Result<Vec<Shard>, Error> {
        if head.kind != Kind::Object || head.placed == Placed::Nowhere {
            return Ok(Vec::new());
        }
        let row = find_row(self.set, &self.whose.register, self.whose.slot, head).await?;
        let extent = extent_of(&row)?;
        if extent.placed == Placed::File {
            let shards = self.file_shards(&extent, asked).await;
            self.note_lacking_files(head, &extent, asked, &shards).await;
            return Ok(shards);
        }
        Ok(self.inline_shards(&extent, head, asked).await)
    }

    /// Tells files that are gone under their rows from those with a flipped bit, which comes alone.
    async fn note_lacking_files(&self, head: &Head, of: &Extent, asked: &Asked, shards: &[Shard]) {
        let had_file = |copy: &RowAnswer| copy.row.is_some() && copy.inline != Some(NO_SHARD);
        for (place, shard) in shards.iter().enumerate() {
            if *shard == Shard::Bad && asked.copy(place, head).is_some_and(had_file) {
                let files = self.set.shards(&self.whose.register, self.whose.slot, of);
                let is_gone = files.present(place).await == Shard::Bad;
                self.lacked_file.fetch_or(is_gone, Ordering::Relaxed);
            }
        }
    }

    /// The state of the shard files of an extent, by place.
    pub(crate) async fn file_shards(&self, extent: &Extent, asked: &Asked) -> Vec<Shard> {
        let whose = &self.whose;
        let mut shards = self.set.shards(&whose.register, whose.slot, extent);
        if self.depth == Depth::Shards {
            shards = shards.read_through(&self.set.verifying).await;
        }
        let shards = &shards;
        let state = |place: usize| async move {
            match (asked.ballot.answered().contains(place), self.depth) {
                (false, _) => Shard::Unknown,
                (true, Depth::Shards) => shards.verify(place).await,
                (true, Depth::Rows) => shards.present(place).await,
            }
        };
        join_all((0..self.set.len()).map(state)).await
    }

    /// The state of the frames of an inline row, by place. Those that did not come with a long history are asked for.
    async fn inline_shards(&self, extent: &Extent, head: &Head, asked: &Asked) -> Vec<Shard> {
        let judge = |place, frame| inline::state(self.set, extent, place, frame);
        let state = |place: usize| match asked.copy(place, head) {
            _ if !asked.ballot.answered().contains(place) => Some(Shard::Unknown),
            Some(copy) if copy.row.is_some() => Some(judge(place, Some(copy.inline.clone()?))),
            _ => Some(Shard::Bad),
        };
        let mut states: Vec<_> = (0..self.set.len()).map(state).collect();
        let mut copies = None;
        while states.contains(&None) {
            let ask = || self.set.copies(&self.whose.register, self.whose.slot, head);
            let Some((place, copy)) = copies.get_or_insert_with(ask).next().await else {
                break;
            };
            if let Some(state @ None) = states.get_mut(place) {
                *state = Some(copy.map_or_else(|state| state, |copy| judge(place, copy.inline)));
            }
        }
        let known = |state: Option<Shard>| state.unwrap_or(Shard::Unknown);
        states.into_iter().map(known).collect()
    }
}
