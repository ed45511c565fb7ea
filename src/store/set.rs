//! One erasure set: its drives, and how they are asked.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use drive::{Drive, Register, RowAnswer, Rows, RowsRequest, Status, Want};
use erasure::Codec;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use placement::Classes;
use quorum::{Ballot, Places, Rule, Shard, Sighting, left_out};
use seal::Binder;
use tokio::time::Instant;
use types::{DeploymentId, Epoch, Geometry, Head, Kind, NodeId, Slot};

use crate::ahead::Room;
use crate::buffers::BufferPool;
use crate::commit::Collector;
use crate::counters::Counters;
use crate::data_ids::DataIds;
use crate::error::{Cause, Error};
use crate::fragile::Fragile;
use crate::hints::Hints;
use crate::holder::{FENCED, Holder, Lease};
use crate::holders::Holders;
use crate::laggards::Laggards;
use crate::lost::strip_substitute;
use crate::md5::Md5Lanes;
use crate::sample::Search;
use crate::shards::state_of;
use crate::slots::Slots;
use crate::terms::Terms;
use crate::unhealed::Unhealed;
use crate::write_set::{Exclusions, group_by_node};

/// Another drive is asked when those asked so far leave this much silence.
pub(crate) const HEDGE_AFTER: Duration = Duration::from_millis(80);

/// What a set is made of.
pub struct SetConfig {
    /// The deployment.
    pub deployment: DeploymentId,
    /// The pool that it belongs to. Pools are numbered from 0, and may differ in everything.
    pub pool: u16,
    /// The drives, by place. One that is missing is a drive that is offline.
    pub drives: Vec<Arc<dyn Drive>>,
    /// The node of each drive, in the same order. May be empty if all are on one node.
    pub nodes: Vec<NodeId>,
    /// The code of `STANDARD` objects.
    pub standard: Geometry,
    /// The code of `REDUCED_REDUNDANCY` objects.
    pub reduced: Geometry,
    /// The set's membership index.
    pub membership: Epoch,
}

/// One erasure set.
pub(crate) struct ErasureSet {
    pub(crate) deployment: DeploymentId,
    pub(crate) pool: u16,
    /// Its number among the sets of all pools.
    pub(crate) number: usize,
    /// Its number in other processes' words: the pool, and the set within it. They may know other pools.
    pub(crate) abroad: usize,
    pub(crate) drives: Vec<Arc<dyn Drive>>,
    /// The drives, grouped by node.
    pub(crate) nodes: Vec<Places>,
    pub(crate) exclusions: Exclusions,
    /// The code that it began with. What goes by this holds for any other, too, or is a guess at what is fastest.
    pub(crate) standard: Geometry,
    /// The codes of new objects.
    pub(crate) classes: parking_lot::RwLock<Classes>,
    pub(crate) holder: Holder,
    pub(crate) buffers: BufferPool,
    pub(crate) md5: Arc<Md5Lanes>,
    pub(crate) data_ids: DataIds,
    pub(crate) hints: Hints,
    pub(crate) fragile: Fragile,
    pub(crate) unhealed: Unhealed,
    /// When each key first failed to move to another pool because of damage.
    pub(crate) unmovable_since: parking_lot::Mutex<HashMap<Arc<Register>, Instant>>,
    pub(crate) search: Search,
    pub(crate) laggards: Laggards,
    /// For heals that write shard files again, and for those that verify them: neither waits for the other.
    pub(crate) mending: Room,
    pub(crate) verifying: Room,
    pub(crate) counters: Arc<Counters>,
    pub(crate) collector: Collector,
    pub(crate) binder: OnceLock<Arc<Binder>>,
    pub(crate) terms: OnceLock<Arc<dyn Terms>>,
    /// The way to the holders of other slots.
    pub(crate) holders: Arc<dyn Holders>,
    /// The slots on the move whose old home this is.
    pub(crate) leaving: parking_lot::RwLock<Slots>,
    /// All slots on the move.
    pub(crate) moving: parking_lot::RwLock<Slots>,
    /// Bodies that are being read and sent.
    pub(crate) sending: AtomicUsize,
    /// The highest log position that each drive acknowledged.
    positions: Vec<AtomicU64>,
    codecs: parking_lot::Mutex<Vec<Codec>>,
}

/// What all sets share.
pub(crate) struct Shared {
    pub(crate) buffers: BufferPool,
    pub(crate) md5: Arc<Md5Lanes>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) holders: Arc<dyn Holders>,
}

/// What the answer of a drive is worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voice {
    /// A vote.
    Votes,
    /// No vote: it joins.
    Joins,
}

/// What the drives said so far.
pub(crate) struct Asked {
    /// As votes.
    pub(crate) ballot: Ballot,
    /// In full, by place.
    pub(crate) rows: Vec<Option<Rows>>,
    /// Whether a drive failed because of a damaged record.
    pub(crate) saw_corruption: bool,
}

impl Asked {
    /// Nobody said anything.
    pub(crate) fn nothing(drives: usize) -> Self {
        Self {
            ballot: Ballot::new(drives),
            rows: vec![None; drives],
            saw_corruption: false,
        }
    }

    /// Returns the drives that responded with their records.
    pub(crate) fn readable(&self) -> Places {
        let has_rows = |place: &usize| self.rows.get(*place).is_some_and(Option::is_some);
        self.ballot.answered().iter().filter(has_rows).collect()
    }

    /// What a drive answered of one row, in a history of any length.
    pub(crate) fn copy(&self, place: usize, head: &Head) -> Option<&RowAnswer> {
        let rows = self.rows.get(place)?.as_ref()?;
        let newer = |it: &RowAnswer| (it.head.born, it.head.order) > (head.born, head.order);
        let found = rows.get(rows.partition_point(newer));
        found.filter(|answer| answer.head == *head)
    }
}

impl ErasureSet {
    pub(crate) fn new(
        (number, abroad): (usize, usize),
        config: SetConfig,
        shared: &Shared,
        collector: Collector,
    ) -> Self {
        let positions = config
            .drives
            .iter()
            .map(|drive| AtomicU64::new(drive.positions().0));
        let set = Self {
            positions: positions.collect(),
            leaving: parking_lot::RwLock::default(),
            moving: parking_lot::RwLock::default(),
            sending: AtomicUsize::new(0),
            buffers: shared.buffers.clone(),
            md5: Arc::clone(&shared.md5),
            counters: Arc::clone(&shared.counters),
            data_ids: DataIds::default(),
            hints: Hints::default(),
            fragile: Fragile::default(),
            unhealed: Unhealed::default(),
            unmovable_since: parking_lot::Mutex::default(),
            search: Search::default(),
            laggards: Laggards::new(config.drives.len()),
            mending: Room::new(),
            verifying: Room::new(),
            collector,
            binder: OnceLock::new(),
            terms: OnceLock::new(),
            holders: Arc::clone(&shared.holders),
            deployment: config.deployment,
            pool: config.pool,
            number,
            abroad,
            standard: config.standard,
            classes: parking_lot::RwLock::new(Classes {
                standard: config.standard,
                reduced: config.reduced,
            }),
            holder: Holder::new(config.membership),
            codecs: parking_lot::Mutex::new(Vec::new()),
            nodes: group_by_node(&config.nodes),
            exclusions: Exclusions::default(),
            drives: config.drives,
        };
        set.remember_peers();
        set
    }

    /// Asks for a recount that looks for every shard file, and not for a sample.
    pub(crate) fn look_for_files(&self) {
        self.search.ask();
        self.hints.give_up();
    }

    /// How many drives the set has.
    pub(crate) fn len(&self) -> usize {
        self.drives.len()
    }

    /// How many drives take new bytes.
    pub(crate) fn writable(&self) -> usize {
        self.takers(Kind::Object).len()
    }

    /// The drives that take a row: a full one takes what makes room.
    pub(crate) fn takers(&self, kind: Kind) -> Places {
        let takes = |drive: &Arc<dyn Drive>| match drive.status() {
            Status::Online | Status::Joining => true,
            Status::Full => kind != Kind::Object,
            Status::ReadOnly | Status::Offline(_) => false,
        };
        let drives = self.drives.iter().enumerate();
        drives
            .filter_map(|(place, drive)| takes(drive).then_some(place))
            .collect()
    }

    /// Why too few drives take a row.
    pub(crate) fn refusal(&self, kind: Kind) -> Error {
        let full = |drive: &Arc<dyn Drive>| drive.status() == Status::Full;
        if kind == Kind::Object && self.drives.iter().any(full) {
            Error::Full
        } else {
            Error::Unavailable(Cause::TooFewWritableDrives)
        }
    }

    /// How many drives answer nothing.
    pub(crate) fn away(&self) -> usize {
        (0..self.len()).filter(|place| self.is_away(*place)).count()
    }

    /// Whether the drive at a place answers nothing.
    pub(crate) fn is_away(&self, place: usize) -> bool {
        let status = self.drives.get(place).map(|drive| drive.status());
        matches!(status, Some(Status::Offline(_)))
    }

    /// The codec of a geometry.
    pub(crate) fn codec(&self, geometry: Geometry) -> Codec {
        let mut codecs = self.codecs.lock();
        if let Some(codec) = codecs.iter().find(|codec| codec.geometry() == geometry) {
            return codec.clone();
        }
        let codec = Codec::new(geometry);
        codecs.push(codec.clone());
        codec
    }

    /// A drive refused the lease. The same one under a higher fence, if a drive took a seat since; else
    /// somebody else holds the slot. Which of both, the ledger knows.
    pub(crate) async fn refused(&self, lease: Lease) -> Option<Lease> {
        self.holders.catch_up().await;
        self.holder.refused(lease)
    }

    /// Notes what a drive acknowledged.
    pub(crate) fn acknowledged(&self, place: usize, position: u64) {
        if let Some(known) = self.positions.get(place) {
            known.fetch_max(position, Ordering::Relaxed);
        }
    }

    /// Notes what the drives remember of each other: the one that remembers may be the next to go.
    pub(crate) fn remember_peers(&self) {
        for (place, position) in self.drives.iter().flat_map(|drive| drive.positions().1) {
            self.acknowledged(usize::from(place), position);
        }
    }

    /// What is known of every drive's log, by place.
    pub(crate) fn positions(&self) -> Vec<(u8, u64)> {
        let known = self
            .positions
            .iter()
            .map(|known| known.load(Ordering::Relaxed));
        known
            .enumerate()
            .filter_map(|(place, at)| Some((u8::try_from(place).ok()?, at)))
            .collect()
    }

    /// Asks drives for rows, `first` of them at once and in the order of `places`, then one more
    /// whenever one fails, stalls, or all have answered and `decide` still wants more.
    pub(crate) async fn ask<T>(
        &self,
        request: &RowsRequest,
        places: &[usize],
        first: usize,
        mut decide: impl FnMut(&Asked) -> Option<T>,
    ) -> Result<(T, Asked), Error> {
        let mut asked = Asked::nothing(self.len());
        let mut order = places.to_vec();
        self.laggards.put_last(&mut order);
        let mut waiting = order.iter().copied();
        let mut running = FuturesUnordered::new();
        // Those that had been asked when the first more was.
        let mut hedged = Places::NONE;
        let ask_one = |place| self.ask_one(request, place);
        running.extend(waiting.by_ref().take(first).map(ask_one));
        loop {
            let next = if waiting.len() == 0 {
                running.next().await
            } else {
                match tokio::time::timeout(HEDGE_AFTER, running.next()).await {
                    Ok(next) => next,
                    Err(_) => {
                        if hedged.is_empty() {
                            let due = order.len() - waiting.len();
                            hedged = order.iter().take(due).copied().collect();
                        }
                        running.extend(waiting.by_ref().take(1).map(ask_one));
                        continue;
                    }
                }
            };
            match next {
                Some((place, voice, Ok(rows))) => {
                    self.count(request, &mut asked, (place, voice), rows);
                }
                Some((_, _, Err(drive::Error::Fenced { .. }))) => return Err(FENCED),
                Some((place, _, Err(error))) => {
                    tracing::debug!(place, %error, "drive did not answer");
                    if matches!(error, drive::Error::Corrupt(_)) {
                        asked.saw_corruption = true;
                        self.met_damage(&request.register, request.slot);
                    }
                    match left_out(Rule::SilenceIsNoAnswer) {
                        true => asked.ballot.voted(place, Vec::new()),
                        false => asked.ballot.failed(place),
                    }
                    running.extend(waiting.by_ref().take(1).map(ask_one));
                }
                None => return Err(Error::Unavailable(Cause::ReadQuorum)),
            }
            if let Some(decided) = decide(&asked) {
                self.laggards.note(hedged.and(asked.ballot.pending()));
                return Ok((decided, asked));
            }
            if running.is_empty() {
                // A recent write may need every drive to prove its commit: avoid a round trip each.
                let more = match order.len() - waiting.len() > first {
                    true => waiting.len(),
                    false => 1,
                };
                running.extend(waiting.by_ref().take(more).map(ask_one));
            }
        }
    }

    /// Asks one drive, and notes what its answer is worth at that time.
    async fn ask_one(
        &self,
        request: &RowsRequest,
        place: usize,
    ) -> (usize, Voice, Result<Rows, drive::Error>) {
        let voice = self.voice(place);
        let rows = match self.drives.get(place) {
            Some(drive) => drive.rows(request.clone()).await,
            None => Err(drive::Error::Missing),
        };
        (place, voice, rows)
    }

    /// The copies of a row, as drives answer: all are asked at once, so that none holds up the
    /// rest. A drive without one says whether that is sure.
    pub(crate) fn copies(
        &self,
        register: &Arc<Register>,
        slot: Slot,
        head: &Head,
    ) -> impl Stream<Item = (usize, Result<RowAnswer, Shard>)> + Unpin + Send {
        let (head, want) = (*head, Want::Exact(head.born, head.order));
        let ask = |(place, drive): (usize, &Arc<dyn Drive>)| {
            let reply = drive.rows(RowsRequest {
                raise: None,
                slot,
                register: Arc::clone(register),
                want,
            });
            async move { (place, reply.await) }
        };
        let replies: FuturesUnordered<_> = self.drives.iter().enumerate().map(ask).collect();
        replies.map(move |(place, reply)| {
            let rows = reply.map_err(|error| state_of(&error));
            let copy = |rows: Rows| rows.into_iter().find(|answer| answer.head == head);
            (
                place,
                rows.and_then(|rows| copy(rows).map(strip_substitute).ok_or(Shard::Bad)),
            )
        })
    }

    /// What an answer would be worth that is asked for now. A seat that is empty may be taken before it
    /// is asked, by a drive that joins.
    pub(crate) fn voice(&self, place: usize) -> Voice {
        match self.drives.get(place).map(|drive| drive.status()) {
            Some(Status::Joining | Status::Offline(_)) => Voice::Joins,
            _ => Voice::Votes,
        }
    }

    /// Whether an answer is a vote, by what it was worth when it was asked for, too: a drive that was rebuilt
    /// since may have given it before.
    pub(crate) fn is_vote(&self, place: usize, asked: Voice) -> bool {
        let drive = self.drives.get(place);
        asked == Voice::Votes && drive.is_some_and(|drive| drive.status() != Status::Joining)
    }

    /// Counts one answer. What the holder knows to be settled is settled at any epoch.
    pub(crate) fn count(
        &self,
        request: &RowsRequest,
        asked: &mut Asked,
        (place, voice): (usize, Voice),
        rows: Rows,
    ) {
        let sightings = self.sightings(request.slot, &rows);
        match self.is_vote(place, voice) {
            true => asked.ballot.voted(place, sightings),
            false => asked.ballot.joining(place, sightings),
        }
        if let Some(slot) = asked.rows.get_mut(place) {
            *slot = Some(rows.into_iter().map(strip_substitute).collect());
        }
    }

    /// Rows as the commit rules see them.
    pub(crate) fn sightings(&self, slot: types::Slot, rows: &Rows) -> Vec<Sighting> {
        let sighting = |answer: &drive::RowAnswer| Sighting {
            head: answer.head,
            settled: answer.settled || self.holder.knows_settled(slot, answer.head.order),
        };
        rows.iter().map(sighting).collect()
    }
}
