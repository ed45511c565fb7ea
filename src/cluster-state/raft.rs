//! openraft's types, log and state machine over mirrored records.
//!
//! The log is compacted and kept in memory; every change of it is durable on a majority of drives
//! before it is acknowledged. A failed log write is fatal to Raft, which is right: what is on the
//! drives then is unknown until the next start reads it.

#![expect(
    clippy::result_large_err,
    reason = "openraft's storage traits fix the error type"
)]

mod compaction;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::Cursor;
use std::iter::zip;
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use drive::TooNew;
use openraft::storage::{LogFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot};
use openraft::{
    AnyError, BasicNode, Entry, LogId, LogIdOptionExt, Membership, OptionalSend, RaftLogReader,
    RaftSnapshotBuilder, SnapshotMeta, StorageError, StorageIOError, StoredMembership, Vote,
};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use types::DriveId;

use crate::command::Command;
use crate::dedup::{ApplyResult, DedupTable};
use crate::error::Error;
use crate::format_level::check_entry;
use crate::mirror::{self, Mirror, RecordChange, Records, SNAPSHOT, into_batches};
use crate::raft::compaction::Schedule;
use crate::snapshot::{EncodedSnapshot, SnapshotData, check_snapshot_record, decode, json_len};
use crate::state::State;
use crate::view::{StateImage, View};

pub use compaction::SnapshotStats;

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub(crate) TypeConfig:
        D = Command,
        R = ApplyResult,
        Node = BasicNode,
        SnapshotData = SnapshotData,
);

type RaftStorageError = StorageError<u64>;

const VOTE_KEY: &str = "vote";
const COMMITTED_KEY: &str = "committed";
const PURGED_KEY: &str = "purged";
/// Record with the index after the last entry. It invalidates truncated entries, which a drive that
/// was offline would otherwise bring back.
const END: &str = "end";
const ENTRY: &str = "log/";
/// Record with one byte: 0 if this node may vote, and 1 while it is joining, that is, while it may
/// have lost its vote or acknowledged entries.
const JOIN_STATE: &str = "newcomer";
/// Value of that record for a joining node that has seen an existing Raft group.
const JOINING_EXISTING_CLUSTER: u8 = 2;

/// Bytes of entries that are sent at once. openraft allows one heartbeat interval per message.
const SEND_LEN: usize = 256 << 10;

fn entry_name(index: u64) -> String {
    format!("{ENTRY}{index:016x}")
}

fn write_failed(error: impl std::error::Error + 'static) -> RaftStorageError {
    StorageIOError::write(AnyError::error(error.to_string())).into()
}

fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, RaftStorageError> {
    serde_json::to_vec(value).map_err(write_failed)
}

fn entry_len(entry: &Entry<TypeConfig>) -> usize {
    encode(entry).map_or(0, |json| json.len())
}

/// Returns the leading entries that fit in [`SEND_LEN`], and at least one.
fn take_message<'a>(
    entries: impl Iterator<Item = &'a Entry<TypeConfig>>,
) -> Vec<Entry<TypeConfig>> {
    let mut len = 0;
    let fits = |entry: &&Entry<TypeConfig>| {
        let is_first = len == 0;
        len += entry_len(entry);
        is_first || len <= SEND_LEN
    };
    entries.take_while(fits).cloned().collect()
}

fn put_record<T: Serialize>(name: &str, value: &T) -> Result<RecordChange, RaftStorageError> {
    Ok(RecordChange {
        name: name.to_owned(),
        content: Some(encode(value)?),
    })
}

#[derive(Default)]
struct Log {
    entries: BTreeMap<u64, Entry<TypeConfig>>,
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
}

/// The first index that the durable snapshot does not cover, or `None` if installing a snapshot
/// failed.
type SnapshotEnd = watch::Sender<Option<u64>>;

/// The Raft log, held in memory and written through to the mirror.
#[derive(Clone)]
pub(crate) struct LogStore {
    mirror: Arc<Mutex<Mirror>>,
    snapshot_end: SnapshotEnd,
    log: Arc<RwLock<Log>>,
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

/// Decodes the log from its records. A gap is treated as corruption.
fn read_log(records: &Records) -> Result<Log, Error> {
    fn read_record<T: for<'a> Deserialize<'a>>(
        records: &Records,
        name: &'static str,
    ) -> Result<Option<T>, Error> {
        let read = |content: &Vec<u8>| {
            serde_json::from_slice(content).map_err(|_| Error::MissingRecord(name))
        };
        records.get(name).map(read).transpose()
    }
    let mut log = Log {
        entries: BTreeMap::new(),
        vote: read_record(records, VOTE_KEY)?,
        committed: read_record(records, COMMITTED_KEY)?,
        purged: read_record(records, PURGED_KEY)?,
    };
    let first = log.purged.map_or(0, |purged| purged.index + 1);
    let end = read_record(records, END)?.unwrap_or(u64::MAX);
    for (name, content) in records.range(ENTRY.to_owned()..) {
        if !name.starts_with(ENTRY) {
            break;
        }
        let entry: Entry<TypeConfig> =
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
            view: Arc::clone(&machine.view),
        })
    }

    /// Returns the ID of the last entry, even if it has been purged.
    pub(crate) fn last(&self) -> Option<LogId<u64>> {
        let log = self.log.read();
        let last = log.entries.values().next_back().map(|entry| entry.log_id);
        last.or(log.purged)
    }

    /// Returns the stored vote, unless it is the empty placeholder.
    pub(crate) fn vote(&self) -> Option<Vote<u64>> {
        self.log.read().vote.filter(|vote| *vote != Vote::default())
    }

    /// Stores a vote even if it is lower than the stored one, which an interrupted recovery may
    /// have left.
    pub(crate) async fn replace_vote(&mut self, vote: &Vote<u64>) -> Result<(), RaftStorageError> {
        self.write(vec![put_record(VOTE_KEY, vote)?]).await?;
        self.log.write().vote = Some(*vote);
        Ok(())
    }

    /// Stores an empty vote if there is none. Otherwise a drive that was offline when the records
    /// were discarded could bring back an old vote.
    pub(crate) async fn save_empty_vote(&mut self) -> Result<(), Error> {
        if self.log.read().vote.is_some() {
            return Ok(());
        }
        let saved = self.save_vote(&Vote::default()).await;
        saved.map_err(|error| Error::Raft(error.to_string()))
    }

    /// Returns one message's worth of the entries after `after`, up to `applied`. The result is
    /// empty if the log lacks the first of them.
    pub(crate) fn committed_after(
        &self,
        after: u64,
        applied: LogId<u64>,
    ) -> Vec<Entry<TypeConfig>> {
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
    async fn remove(
        &self,
        indexes: RangeInclusive<u64>,
        marker: RecordChange,
    ) -> Result<(), RaftStorageError> {
        let (first, last) = (entry_name(*indexes.start()), entry_name(*indexes.end()));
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

    async fn write(&self, changes: Vec<RecordChange>) -> Result<(), RaftStorageError> {
        let written = mirror::write(&self.mirror, &changes).await;
        written.map_err(write_failed)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<TypeConfig>>, RaftStorageError> {
        Ok(self
            .log
            .read()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry<TypeConfig>>, RaftStorageError> {
        let log = self.log.read();
        let entries = log.entries.range(start..end);
        Ok(take_message(entries.map(|(_, entry)| entry)))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, RaftStorageError> {
        Ok(LogState {
            last_purged_log_id: self.log.read().purged,
            last_log_id: self.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), RaftStorageError> {
        debug_assert!(Some(*vote) >= self.log.read().vote, "stored vote decreases");
        self.replace_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, RaftStorageError> {
        Ok(self.log.read().vote)
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<u64>>,
    ) -> Result<(), RaftStorageError> {
        debug_assert!(
            committed >= self.log.read().committed,
            "committed log ID decreases"
        );
        // Persisted with the next append. Losing it only costs a replay.
        self.log.write().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, RaftStorageError> {
        Ok(self.log.read().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<TypeConfig>,
    ) -> Result<(), RaftStorageError>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry<TypeConfig>> = entries.into_iter().collect();
        self.view.check_entries(&entries).map_err(write_failed)?;
        let mut records = Vec::with_capacity(entries.len());
        for entry in &entries {
            let index = entry.log_id.index;
            records.push((index, put_record(&entry_name(index), entry)?));
        }
        let len = |(_, record): &(u64, RecordChange)| record.content.as_ref().map_or(0, Vec::len);
        let committed = self.log.read().committed;
        let mut batches = into_batches(records, len).into_iter().peekable();
        while let Some(batch) = batches.next() {
            let end = batch.last().map_or(0, |(index, _)| index + 1);
            let mut changes: Vec<RecordChange> =
                batch.into_iter().map(|(_, record)| record).collect();
            changes.push(put_record(END, &end)?);
            if let Some(committed) = committed.filter(|_| batches.peek().is_none()) {
                changes.push(put_record(COMMITTED_KEY, &committed)?);
            }
            self.write(changes).await?;
        }
        let mut log = self.log.write();
        for entry in entries {
            log.entries.insert(entry.log_id.index, entry);
        }
        drop(log);
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), RaftStorageError> {
        self.remove(from.index..=u64::MAX, put_record(END, &from.index)?)
            .await?;
        self.log
            .write()
            .entries
            .retain(|index, _| *index < from.index);
        Ok(())
    }

    async fn purge(&mut self, through: LogId<u64>) -> Result<(), RaftStorageError> {
        // openraft purges while the leader's snapshot is still being stored. Wait for it, or a
        // crash would lose both the entries and the snapshot.
        let mut snapshot_end = self.snapshot_end.subscribe();
        let snapshot_end = snapshot_end.wait_for(|end| end.is_none_or(|end| end > through.index));
        if !snapshot_end.await.is_ok_and(|end| end.is_some()) {
            return Err(write_failed(Error::MissingRecord("its snapshot")));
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
    let inline = || records.get(SNAPSHOT).map(|it| Bytes::copy_from_slice(it));
    let record = mirror.chunked_snapshot().or_else(inline);
    record.map(EncodedSnapshot::read).transpose()
}

impl StateMachine {
    fn new(mirror: Mirror, records: &Records) -> Result<Self, Error> {
        let missing = |_| Error::MissingRecord("its snapshot");
        let stored = read_snapshot(&mirror, records).map_err(missing)?;
        let (mut image, mut schedule) = (StateImage::default(), Schedule::default());
        if let Some(stored) = &stored {
            image = decode(&stored.image).map_err(missing)?;
            schedule.stats.bytes = json_len(&stored.image);
        }
        Ok(Self {
            lacks_drives: Arc::clone(&mirror.lacks_drives),
            mirror: Arc::new(Mutex::new(mirror)),
            snapshot_end: SnapshotEnd::new(Some(image.last.next_index())),
            view: Arc::new(View::new(&image)),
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
    pub(crate) fn apply_fetched(&self, generation: u16, entries: &[Entry<TypeConfig>]) {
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
    pub(crate) fn last_applied(&self) -> (Option<LogId<u64>>, Membership<u64, BasicNode>) {
        let image = self.image.read();
        (image.last, image.membership.membership().clone())
    }

    /// Replaces the state as if entry `last` had produced it, and stores a durable snapshot.
    pub(crate) async fn reset_to(
        &mut self,
        state: State,
        last: LogId<u64>,
        members: Membership<u64, BasicNode>,
    ) -> Result<(), RaftStorageError> {
        let image = StateImage {
            state,
            last: Some(last),
            membership: StoredMembership::new(Some(last), members),
            dedup: DedupTable::default(),
        };
        *self.image.write() = image;
        self.take_snapshot().await.map(drop).map_err(write_failed)
    }

    /// See [`Mirror::advance_to_generation`].
    pub(crate) async fn advance_to_generation(&self, generation: u16) {
        self.mirror.lock().await.advance_to_generation(generation);
    }

    /// Fails the writes that wait for drives. No snapshot is written after this returns.
    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.mirror.lock().await.wait_for_drives(false);
        drop(self.snapshot_lock.lock().await);
    }

    /// Durably records whether this node must catch up before it votes.
    pub(crate) async fn save_joining(&self, is_joining: bool) -> Result<(), Error> {
        self.save_join_state(u8::from(is_joining)).await
    }

    /// Durably records that this joining node has seen an existing Raft group.
    pub(crate) async fn save_seen_cluster(&self) -> Result<(), Error> {
        self.save_join_state(JOINING_EXISTING_CLUSTER).await
    }

    async fn save_join_state(&self, join_state: u8) -> Result<(), Error> {
        let marker = RecordChange {
            name: JOIN_STATE.to_owned(),
            content: Some(vec![join_state]),
        };
        mirror::write(&self.mirror, &[marker]).await
    }

    /// Copies missing records to every drive that responds. Returns the drives with a complete
    /// copy.
    pub(crate) async fn repair_copies(&self) -> Result<Vec<DriveId>, Error> {
        let _exclusive = self.snapshot_lock.lock().await;
        Ok(mirror::repair_drives(&self.mirror).await)
    }

    pub(crate) async fn refresh_pools(&self) -> Result<(), Error> {
        self.mirror.lock().await.refresh_pools().await
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<TypeConfig>, RaftStorageError> {
        // Raft ignores a snapshot that is no newer than its last one, and keeps the log.
        let empty = |_| EncodedSnapshot::new(SnapshotMeta::default(), &[]);
        let stored = self.take_snapshot().await.or_else(empty);
        stored
            .map(EncodedSnapshot::into_snapshot)
            .map_err(write_failed)
    }
}

/// Applies an entry of the local log, with debug assertions on the state transition.
fn apply_checked(image: &mut StateImage, entry: &Entry<TypeConfig>) -> ApplyResult {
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
            .all(|(old, new)| new == old || new.epoch() > old.epoch()),
        "entry {index} changes a lease without raising its epoch"
    );
    debug_assert!(
        image.state.format_level >= level,
        "entry {index} lowers the format level"
    );
    result
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>), RaftStorageError> {
        let image = self.image.read();
        Ok((image.last, image.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ApplyResult>, RaftStorageError>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut image = self.image.write();
        let mut results = Vec::new();
        for entry in entries {
            results.push(apply_checked(&mut image, &entry));
            let len = entry_len(&entry);
            self.schedule.send_modify(|it| it.record_entry(len));
        }
        let published = self.view.position();
        self.view.update_from_local(&image);
        debug_assert!(
            self.view.position() >= published,
            "view reverts to an older state"
        );
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotData>, RaftStorageError> {
        Ok(Box::new(SnapshotData::Receiving(Cursor::default())))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<SnapshotData>,
    ) -> Result<(), RaftStorageError> {
        let installed = self.install(meta.clone(), snapshot.into_bytes()).await;
        if let Err(error) = &installed {
            self.view.report_too_new(error);
            self.snapshot_end.send_replace(None);
        }
        installed.map_err(write_failed)
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<Snapshot<TypeConfig>>, RaftStorageError> {
        Ok(self.snapshot().map(EncodedSnapshot::into_snapshot))
    }
}

/// Whether the node must catch up before it votes: it has no records, or lost them and has not
/// caught up since.
pub(crate) fn needs_join(records: &Records) -> bool {
    let is_marked = records.get(JOIN_STATE).is_some_and(|marker| *marker != [0]);
    is_marked || records.keys().all(|name| name == JOIN_STATE)
}

/// Whether the records are those of a joining node that has seen an existing Raft group.
pub(crate) fn knows_existing_cluster(records: &Records) -> bool {
    records
        .get(JOIN_STATE)
        .is_some_and(|marker| *marker == [JOINING_EXISTING_CLUSTER])
}

/// Estimates how many bytes of JSON [`open`] decodes.
pub(crate) fn decoded_len(mirror: &Mirror, records: &Records) -> usize {
    let stored = read_snapshot(mirror, records).unwrap_or_default();
    records.values().map(Vec::len).sum::<usize>() + stored.map_or(0, |it| json_len(&it.image))
}

/// Opens log and state machine on the same records.
pub(crate) fn open(mirror: Mirror, records: &Records) -> Result<(LogStore, StateMachine), Error> {
    let machine = StateMachine::new(mirror, records)?;
    let log = LogStore::new(&machine, records)?;
    Ok((log, machine))
}

#[cfg(test)]
mod tests;
