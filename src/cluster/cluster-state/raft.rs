//! openraft's types, log and state machine over mirrored records.
//!
//! The log is compacted and kept in memory; every change of it is durable on a majority of drives
//! before it is acknowledged. A failed log write is fatal to Raft, which is right: what is on the
//! drives then is unknown until the next start reads it.

mod compaction;

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::io;
use std::iter::zip;
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub use compaction::SnapshotStats;
use drive::TooNew;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias;
use openraft::{BasicNode, LogIdOptionExt, OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use types::{DriveId, NodeId};

use crate::command::Command;
use crate::dedup::{ApplyResult, DedupTable};
use crate::error::Error;
use crate::format_level::check_entry;
use crate::member::MemberId;
use crate::mirror::{self, Mirror, RecordChange, Records, SNAPSHOT, into_batches};
use crate::raft::compaction::Schedule;
use crate::snapshot::{EncodedSnapshot, check_snapshot_record, decode, json_len};
use crate::state::State;
use crate::view::{StateImage, View};

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub(crate) TypeConfig:
        D = Command,
        R = ApplyResult,
        Node = BasicNode,
        NodeId = MemberId,
);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<MemberId, BasicNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, EncodedSnapshot>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

/// Returns the ID of the entry that the member `leader` appended at `index`.
pub(crate) fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    let node_id = MemberId(leader);
    LogId::new(LeaderId { term, node_id }, index)
}

/// openraft logs commands in this form. The contents are omitted because they can hold secrets.
impl fmt::Display for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("command")
    }
}

/// Record with the [`MemberId`]. A node that began as a single node has none, and uses its number.
const MEMBER_KEY: &str = "member";
const VOTE_KEY: &str = "vote";
const COMMITTED_KEY: &str = "committed";
const PURGED_KEY: &str = "purged";
/// Record with the index after the last entry. It invalidates truncated entries, which a drive that
/// was offline would otherwise bring back.
const END: &str = "end";
const ENTRY: &str = "log/";
/// Record with one byte: 1 while this node must not vote because a recovery has superseded its log.
const REJOINING_KEY: &str = "rejoining";
/// Empty record of a node that has seen an existing Raft group before it received a log.
const SEEN_CLUSTER_KEY: &str = "seen-cluster";

/// Bytes of entries that are sent at once.
const SEND_LEN: usize = 256 << 10;
/// Appends that may wait for the drives. A further one blocks Raft, which makes a leader yield.
const QUEUED_APPENDS_MAX: usize = 64;
/// How long the duration of a write counts toward the sync time.
const SYNC_TIME_TTL: Duration = Duration::from_secs(60);

fn entry_name(index: u64) -> String {
    format!("{ENTRY}{index:016x}")
}

fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(io::Error::other)
}

fn entry_len(entry: &Entry) -> usize {
    encode(entry).map_or(0, |json| json.len())
}

/// Returns the leading entries that fit in [`SEND_LEN`], and at least one.
fn take_message<'a>(entries: impl Iterator<Item = &'a Entry>) -> Vec<Entry> {
    let mut len = 0;
    let fits = |entry: &&Entry| {
        let is_first = len == 0;
        len += entry_len(entry);
        is_first || len <= SEND_LEN
    };
    entries.take_while(fits).cloned().collect()
}

fn put_record<T: Serialize>(name: &str, value: &T) -> io::Result<RecordChange> {
    Ok(RecordChange {
        name: name.to_owned(),
        content: Some(encode(value)?),
    })
}

#[derive(Default)]
struct Log {
    entries: BTreeMap<u64, Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    /// The moving average of the duration of writes, and the time of the last one.
    sync_time: Option<(Duration, Instant)>,
    is_saving_vote: bool,
}

/// Entries that are readable in memory, but not durable yet.
#[derive(Default)]
struct AppendQueue {
    /// The index and record of each entry.
    records: Vec<(u64, RecordChange)>,
    callbacks: Vec<IOFlushed<TypeConfig>>,
}

/// The first index that the durable snapshot does not cover, or `None` if installing a snapshot
/// failed.
type SnapshotEnd = watch::Sender<Option<u64>>;

/// The Raft log, held in memory and written through to the mirror.
///
/// Appends complete in the background, so that a slow sync does not delay heartbeats. Every other
/// write waits for them, which keeps all writes in order.
#[derive(Clone)]
pub(crate) struct LogStore {
    mirror: Arc<Mutex<Mirror>>,
    snapshot_end: SnapshotEnd,
    log: Arc<RwLock<Log>>,
    queue: Arc<parking_lot::Mutex<AppendQueue>>,
    /// Held while queued entries are written. After a failure, later entries would leave a gap.
    flush_result: Arc<Mutex<Result<(), String>>>,
    view: Arc<View>,
}

/// Fails if a decrypted record holds a log entry or snapshot that is too new.
pub(crate) fn check_record(name: &str, content: &[u8]) -> Result<(), TooNew> {
    if name == SNAPSHOT {
        return check_snapshot_record(content);
    }
    // Both commands that carry a level have this in their name. It saves decoding the log twice.
    let has_level = || str::from_utf8(content).is_ok_and(|json| json.contains("FormatLevel"));
    if name.starts_with(ENTRY)
        && has_level()
        && let Ok(entry) = serde_json::from_slice(content)
    {
        check_entry(&entry)?;
    }
    Ok(())
}

fn read_record<T: for<'a> Deserialize<'a>>(
    records: &Records,
    name: &'static str,
) -> Result<Option<T>, Error> {
    let read =
        |content: &Vec<u8>| serde_json::from_slice(content).map_err(|_| Error::MissingRecord(name));
    records.get(name).map(read).transpose()
}

/// Decodes the log from its records. A gap is treated as corruption.
fn read_log(records: &Records) -> Result<Log, Error> {
    let mut log = Log {
        vote: read_record(records, VOTE_KEY)?,
        committed: read_record(records, COMMITTED_KEY)?,
        purged: read_record(records, PURGED_KEY)?,
        ..Log::default()
    };
    let first = log.purged.map_or(0, |purged| purged.index + 1);
    let end = read_record(records, END)?.unwrap_or(u64::MAX);
    for (name, content) in records.range(ENTRY.to_owned()..) {
        if !name.starts_with(ENTRY) {
            break;
        }
        let entry: Entry =
            serde_json::from_slice(content).map_err(|_| Error::MissingRecord("a log entry"))?;
        if (first..end).contains(&entry.log_id.index) {
            log.entries.insert(entry.log_id.index, entry);
        }
    }
    let contiguous = log
        .entries
        .keys()
        .zip(first..)
        .all(|(index, expected)| *index == expected);
    let last = log
        .entries
        .keys()
        .next_back()
        .copied()
        .or(log.purged.map(|purged| purged.index));
    let has_all_committed = log
        .committed
        .is_none_or(|committed| last.is_some_and(|last| last >= committed.index));
    if contiguous && has_all_committed {
        Ok(log)
    } else {
        Err(Error::MissingRecord("a log entry"))
    }
}

impl LogStore {
    fn new(machine: &StateMachine, records: &Records) -> Result<Self, Error> {
        Ok(Self {
            mirror: Arc::clone(&machine.mirror),
            snapshot_end: machine.snapshot_end.clone(),
            log: Arc::new(RwLock::new(read_log(records)?)),
            queue: Arc::default(),
            flush_result: Arc::new(Mutex::new(Ok(()))),
            view: Arc::clone(&machine.view),
        })
    }

    /// Returns the ID of the last entry, even if it has been purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        let log = self.log.read();
        let last = log.entries.values().next_back().map(|entry| entry.log_id);
        last.or(log.purged)
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.log.read().vote
    }

    pub(crate) fn is_saving_vote(&self) -> bool {
        self.log.read().is_saving_vote
    }

    /// Returns the average duration of recent writes, or zero if there were none.
    pub(crate) fn sync_time(&self) -> Duration {
        match self.log.read().sync_time {
            Some((average, at)) if at.elapsed() < SYNC_TIME_TTL => average,
            _ => Duration::ZERO,
        }
    }

    /// Stores a vote even if it is lower than the stored one, which an interrupted recovery may
    /// have left.
    pub(crate) async fn replace_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.write().is_saving_vote = true;
        self.flush().await?;
        self.write(vec![put_record(VOTE_KEY, vote)?]).await?;
        let mut log = self.log.write();
        log.vote = Some(*vote);
        log.is_saving_vote = false;
        Ok(())
    }

    /// Makes all appended entries durable, and reports the result to Raft.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        let mut result = self.flush_result.lock().await;
        let queue = std::mem::take(&mut *self.queue.lock());
        if result.is_ok() {
            let written = self.write_entries(queue.records).await;
            *result = written.map_err(|error| error.to_string());
        }
        for callback in queue.callbacks {
            callback.io_completed(result.clone().map_err(io::Error::other));
        }
        result.clone().map_err(io::Error::other)
    }

    async fn write_entries(&self, records: Vec<(u64, RecordChange)>) -> io::Result<()> {
        let len = |(_, record): &(u64, RecordChange)| record.content.as_ref().map_or(0, Vec::len);
        for batch in into_batches(records, len) {
            let end = batch.last().map_or(0, |(index, _)| index + 1);
            let mut changes = Vec::from_iter(batch.into_iter().map(|(_, record)| record));
            changes.push(put_record(END, &end)?);
            // Other nodes can commit an entry before it is durable here.
            let committed = self.log.read().committed;
            if let Some(committed) = committed.filter(|committed| committed.index < end) {
                changes.push(put_record(COMMITTED_KEY, &committed)?);
            }
            self.write(changes).await?;
        }
        Ok(())
    }

    /// Returns one message's worth of the entries after `after`, up to `applied`. The result is
    /// empty if the log lacks the first of them.
    pub(crate) fn committed_after(&self, after: u64, applied: LogId) -> Vec<Entry> {
        let log = self.log.read();
        // Entries that an installed snapshot has superseded may never have been committed.
        let last = log.entries.get(&applied.index);
        if last.is_none_or(|last| last.log_id != applied) {
            return Vec::new();
        }
        let indexes = after.saturating_add(1)..=applied.index;
        take_message(indexes.map_while(|index| log.entries.get(&index)))
    }

    /// Removes entries from the drives, including those that a stale drive brought back.
    ///
    /// `marker` is written first, and invalidates the entries that a crash leaves behind.
    async fn remove(&self, indexes: RangeInclusive<u64>, marker: RecordChange) -> io::Result<()> {
        self.flush().await?;
        let first = entry_name(*indexes.start());
        let last = entry_name(*indexes.end());
        let names = self.mirror.lock().await.names_in(&*first..=&*last);
        let remove = |name| RecordChange {
            name,
            content: None,
        };
        let changes = std::iter::once(marker).chain(names.into_iter().map(remove));
        for batch in into_batches(changes, |_| 0) {
            self.write(batch).await?;
        }
        Ok(())
    }

    async fn write(&self, changes: Vec<RecordChange>) -> io::Result<()> {
        let started = Instant::now();
        let written = mirror::write(&self.mirror, &changes).await;
        let average = (self.sync_time() + started.elapsed()) / 2;
        self.log.write().sync_time = Some((average, Instant::now()));
        written.map_err(io::Error::other)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self
            .log
            .read()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.read().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.log.read();
        let entries = log.entries.range(start..end);
        Ok(take_message(entries.map(|(_, entry)| entry)))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_purged_log_id = self.log.read().purged;
        Ok(LogState {
            last_purged_log_id,
            last_log_id: self.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        debug_assert!(Some(*vote) >= self.log.read().vote, "stored vote decreases");
        self.replace_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        debug_assert!(
            committed >= self.log.read().committed,
            "committed log ID decreases"
        );
        // Persisted with the next append. Losing it only costs a replay.
        self.log.write().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.read().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.view
            .check_entries(&entries)
            .map_err(io::Error::other)?;
        let mut records = Vec::with_capacity(entries.len());
        for entry in &entries {
            let index = entry.log_id.index;
            records.push((index, put_record(&entry_name(index), entry)?));
        }
        let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.log.write().entries.extend(entries);
        let queued = {
            let mut queue = self.queue.lock();
            queue.records.extend(records);
            queue.callbacks.push(callback);
            queue.callbacks.len()
        };
        if queued == 1 {
            let store = self.clone();
            tokio::spawn(async move { store.flush().await });
        } else if queued > QUEUED_APPENDS_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let end = last.next_index();
        self.remove(end..=u64::MAX, put_record(END, &end)?).await?;
        self.log.write().entries.retain(|index, _| *index < end);
        Ok(())
    }

    async fn purge(&mut self, through: LogId) -> io::Result<()> {
        // openraft purges while the leader's snapshot is still being stored. Wait for it, or a
        // crash would lose both the entries and the snapshot.
        let mut snapshot_end = self.snapshot_end.subscribe();
        let snapshot_end = snapshot_end.wait_for(|end| end.is_none_or(|end| end > through.index));
        if !snapshot_end.await.is_ok_and(|end| end.is_some()) {
            return Err(io::Error::other(Error::MissingRecord("its snapshot")));
        }
        self.remove(0..=through.index, put_record(PURGED_KEY, &through)?)
            .await?;
        debug_assert!(
            self.snapshot_end
                .borrow()
                .is_none_or(|end| end > through.index),
            "log is purged beyond the durable snapshot"
        );
        let mut log = self.log.write();
        log.purged = Some(through);
        log.entries.retain(|index, _| *index > through.index);
        Ok(())
    }
}

/// The Raft state machine, which applies entries and publishes the view.
#[derive(Clone)]
pub(crate) struct StateMachine {
    mirror: Arc<Mutex<Mirror>>,
    image: Arc<RwLock<StateImage>>,
    pub(crate) view: Arc<View>,
    stored: Arc<RwLock<Option<EncodedSnapshot>>>,
    snapshot_end: SnapshotEnd,
    lacks_drives: Arc<AtomicBool>,
    schedule: watch::Sender<Schedule>,
    /// Held while the snapshot on the drives is replaced or repaired.
    snapshot_lock: Arc<Mutex<()>>,
    is_closed: Arc<AtomicBool>,
}

fn read_snapshot(mirror: &Mirror, records: &Records) -> Result<Option<EncodedSnapshot>, Error> {
    let inline = || {
        records
            .get(SNAPSHOT)
            .map(|record| Bytes::copy_from_slice(record))
    };
    let record = mirror.chunked_snapshot().or_else(inline);
    record.map(EncodedSnapshot::read).transpose()
}

impl StateMachine {
    fn new(mirror: Mirror, records: &Records) -> Result<Self, Error> {
        let missing = |_| Error::MissingRecord("its snapshot");
        let stored = read_snapshot(&mirror, records).map_err(missing)?;
        let mut image = StateImage::default();
        let mut schedule = Schedule::default();
        if let Some(stored) = &stored {
            image = decode(&stored.image).map_err(missing)?;
            schedule.stats.bytes = json_len(&stored.image);
        }
        let view = Arc::new(View::new(&image, mirror.cipher.clone()));
        Ok(Self {
            lacks_drives: Arc::clone(&mirror.lacks_drives),
            mirror: Arc::new(Mutex::new(mirror)),
            snapshot_end: SnapshotEnd::new(Some(image.last.next_index())),
            view,
            image: Arc::new(RwLock::new(image)),
            stored: Arc::new(RwLock::new(stored)),
            schedule: watch::Sender::new(schedule),
            snapshot_lock: Arc::default(),
            is_closed: Arc::default(),
        })
    }

    /// Whether Raft is blocked because too few drives accept its writes.
    pub(crate) fn lacks_drives(&self) -> bool {
        self.lacks_drives.load(Ordering::Relaxed)
    }

    /// See [`View::apply_fetched`].
    pub(crate) fn apply_fetched(&self, generation: u16, entries: &[Entry]) {
        self.view
            .apply_fetched(&self.image.read(), generation, entries);
    }

    /// Returns the last index that the view includes, and the state at that index.
    pub(crate) fn state(&self) -> (u64, State) {
        self.view.indexed_state(&self.image.read())
    }

    /// See [`View::adopt`].
    pub(crate) fn adopt(&self, image: StateImage) {
        self.view.adopt(&self.image.read(), image);
    }

    /// Returns the image that applying the rest of the log would produce.
    pub(crate) fn preview(&self, log: &LogStore) -> StateImage {
        let mut image = self.image.read().clone();
        let log = log.log.read();
        while let Some(entry) = log.entries.get(&image.last.next_index()) {
            image.apply(entry);
        }
        image
    }

    /// Returns the last locally applied entry, and the Raft membership at that entry.
    pub(crate) fn last_applied(&self) -> (Option<LogId>, Membership) {
        let image = self.image.read();
        (image.last, image.membership.membership().clone())
    }

    /// Replaces the state as if entry `last` had produced it, and stores a durable snapshot.
    pub(crate) async fn reset_to(
        &mut self,
        state: State,
        last: LogId,
        members: Membership,
    ) -> io::Result<()> {
        let image = StateImage {
            state,
            last: Some(last),
            membership: StoredMembership::new(Some(last), members),
            dedup: DedupTable::default(),
        };
        *self.image.write() = image;
        self.take_snapshot()
            .await
            .map(drop)
            .map_err(io::Error::other)
    }

    /// See [`Mirror::advance_to_generation`].
    pub(crate) async fn advance_to_generation(&self, generation: u16) {
        self.mirror.lock().await.advance_to_generation(generation);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Fails the writes that wait for drives. No snapshot is written after this returns.
    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.mirror.lock().await.wait_for_drives(false);
        drop(self.snapshot_lock.lock().await);
    }

    /// Durably records whether this node must catch up with a new generation before it votes.
    pub(crate) async fn save_rejoining(&self, is_rejoining: bool) -> Result<(), Error> {
        self.save_record(REJOINING_KEY, vec![u8::from(is_rejoining)])
            .await
    }

    /// Durably records that this empty node has seen an existing Raft group.
    pub(crate) async fn save_seen_cluster(&self) -> Result<(), Error> {
        self.save_record(SEEN_CLUSTER_KEY, Vec::new()).await
    }

    /// Generates and durably records the ID of a new installation.
    pub(crate) async fn create_member(&self, node: NodeId) -> Result<MemberId, Error> {
        let member = MemberId::generate(node)?;
        self.save_record(MEMBER_KEY, member.0.to_string().into())
            .await?;
        Ok(member)
    }

    async fn save_record(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        let record = RecordChange {
            name: name.to_owned(),
            content: Some(content),
        };
        mirror::write(&self.mirror, &[record]).await
    }

    /// Returns the committed membership, as of the last entry that the view includes.
    pub(crate) fn membership(&self) -> Membership {
        self.view.membership(&self.image.read())
    }

    /// Returns the voters of the last applied membership, and the index of its entry.
    pub(crate) fn applied_voters(&self) -> (crate::member::VoterSets, u64) {
        let stored = &self.image.read().membership;
        let index = stored.log_id().as_ref().map_or(0, |entry| entry.index);
        (stored.membership().get_joint_config().clone(), index)
    }

    /// Applies entries of the local log, and publishes the result.
    pub(crate) fn apply_entries(&self, entries: &[Entry]) -> Vec<ApplyResult> {
        let mut image = self.image.write();
        let mut results = Vec::new();
        for entry in entries {
            results.push(apply_checked(&mut image, entry));
            let len = entry_len(entry);
            self.schedule
                .send_modify(|schedule| schedule.record_entry(len));
        }
        let published = self.view.position();
        self.view.update_from_local(&image);
        debug_assert!(
            self.view.position() >= published,
            "view reverts to an older state"
        );
        results
    }

    /// Copies missing records to every drive that responds. Returns the drives with a complete
    /// copy.
    pub(crate) async fn repair_copies(&self) -> Result<Vec<DriveId>, Error> {
        let _exclusive = self.snapshot_lock.lock().await;
        Ok(mirror::repair_drives(&self.mirror).await)
    }

    pub(crate) async fn set_mirror_drives(
        &self,
        drives: Vec<Arc<dyn drive::Drive>>,
    ) -> Result<(), Error> {
        let _exclusive = self.snapshot_lock.lock().await;
        self.mirror.lock().await.set_members(drives).await
    }

    pub(crate) async fn abandon_mirror(
        &self,
        drives: Vec<Arc<dyn drive::Drive>>,
        local: Vec<Arc<dyn drive::Drive>>,
    ) -> Result<(), Error> {
        let _exclusive = self.snapshot_lock.lock().await;
        self.mirror.lock().await.abandon(drives, local).await
    }

    pub(crate) async fn refresh_mirror(&self) -> Result<(), Error> {
        self.mirror.lock().await.refresh_pair().await
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = EncodedSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        // Raft ignores a snapshot that is no newer than its last one, and keeps the log.
        let empty = |_| EncodedSnapshot::new(SnapshotMeta::default(), &[]);
        let stored = self.take_snapshot().await.or_else(empty);
        stored
            .map(EncodedSnapshot::into_snapshot)
            .map_err(io::Error::other)
    }
}

/// Applies an entry of the local log, with debug assertions on the state transition.
fn apply_checked(image: &mut StateImage, entry: &Entry) -> ApplyResult {
    let index = entry.log_id.index;
    let level = image.state.format_level;
    debug_assert!(
        index >= image.last.next_index(),
        "entry {index} does not advance the applied index"
    );
    let leases = cfg!(debug_assertions).then(|| image.state.leases.clone());
    let result = image.apply(entry);
    debug_assert!(
        zip(leases.iter().flatten(), &image.state.leases)
            .all(|(old, new)| new == old || new.grant_epoch > old.grant_epoch),
        "entry {index} changes a lease without raising its epoch"
    );
    debug_assert!(
        image.state.format_level >= level,
        "entry {index} lowers the format level"
    );
    result
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = EncodedSnapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let image = self.image.read();
        Ok((image.last, image.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let (entries, responders): (Vec<_>, Vec<_>) = entries.try_collect().await?;
        for (result, responder) in zip(self.apply_entries(&entries), responders) {
            if let Some(responder) = responder {
                responder.send(result);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta,
        snapshot: EncodedSnapshot,
    ) -> io::Result<()> {
        let installed = self.install(snapshot).await;
        if let Err(error) = &installed {
            self.view.report_too_new(error);
            self.snapshot_end.send_replace(None);
        }
        installed.map_err(io::Error::other)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot().map(EncodedSnapshot::into_snapshot))
    }
}

/// What the records show about a node's place in the Raft group.
#[derive(Default)]
pub(crate) struct Installation {
    member: Option<MemberId>,
    /// Whether the node has log entries or a snapshot.
    pub(crate) has_log: bool,
    /// Whether a recovery has superseded the log, and the node has not caught up since.
    pub(crate) is_rejoining: bool,
    /// Whether the node saw an existing Raft group while it was empty.
    pub(crate) has_seen_cluster: bool,
}

impl Installation {
    pub(crate) fn read(records: &Records) -> Result<Self, Error> {
        Ok(Self {
            member: read_record(records, MEMBER_KEY)?,
            has_log: records
                .keys()
                .any(|name| name == SNAPSHOT || name.starts_with(ENTRY)),
            is_rejoining: records
                .get(REJOINING_KEY)
                .is_some_and(|marker| *marker != [0]),
            has_seen_cluster: records.contains_key(SEEN_CLUSTER_KEY),
        })
    }

    /// Returns the member ID of `node`, or `None` if it needs a new one.
    pub(crate) fn member(&self, node: NodeId) -> Option<MemberId> {
        let member = self
            .member
            .or(self.has_log.then_some(MemberId(node.as_u64())));
        member.filter(|member| member.node() == node)
    }
}

/// Estimates how many bytes of JSON [`open`] decodes.
pub(crate) fn decoded_len(mirror: &Mirror, records: &Records) -> usize {
    let stored = read_snapshot(mirror, records).unwrap_or_default();
    records.values().map(Vec::len).sum::<usize>()
        + stored.map_or(0, |stored| json_len(&stored.image))
}

/// Opens log and state machine on the same records.
pub(crate) fn open(mirror: Mirror, records: &Records) -> Result<(LogStore, StateMachine), Error> {
    let machine = StateMachine::new(mirror, records)?;
    let log = LogStore::new(&machine, records)?;
    Ok((log, machine))
}

#[cfg(test)]
mod tests;
