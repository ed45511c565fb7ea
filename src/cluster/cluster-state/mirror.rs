//! Mirrors encrypted Raft records over a node's drives.
//!
//! A write is durable once a majority of the drives has it. Opening reads a majority and takes the
//! copy of each record with the highest sequence number.

mod catch_up;
mod chunks;
mod members;
mod pair;
mod position;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
pub(crate) use catch_up::{into_batches, repair_drives};
pub(crate) use chunks::{SNAPSHOT, write_snapshot};
use drive::{Drive, MetaWrite, Status};
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
pub use members::MirrorMembers;
pub(crate) use position::PositionRecorder;
pub use position::{PositionStore, RaftPosition};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::mirror::catch_up::{INCOMPLETE_KEY, Update, is_incomplete, update_drive};
use crate::mirror::chunks::ChunkSet;
use crate::mirror::members::{MEMBERS_RECORD, StoredMembers};
use crate::mirror::pair::{HISTORY_RECORD, Pair};
use crate::raft::check_record;
use crate::record_cipher::StateCipher;

const PREFIX: &[u8] = b"raft/";
/// How long to wait for a drive to discard a corrupt part of its index.
const CORRUPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between scans during that wait.
const CORRUPTION_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long a write waits for the other drives once a majority has it. It is short, so that a hung
/// drive cannot cost a leader its leadership.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// Delay before a write is retried that too few drives accepted.
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Sequence numbers skipped on opening, so that new writes supersede any that reached only drives
/// which are offline now.
const SEQUENCE_GAP: u64 = 1 << 28;

/// The first record written after opening. Once a majority has it, the next opening starts above
/// every sequence number of this run, even one that reached only a single drive.
///
/// It holds the *lineage* ID, which changes whenever the node starts without an intact copy. A
/// drive that was offline then keeps records of the old lineage, whose sequence numbers cannot be
/// compared with the new ones.
const LINEAGE_RECORD: &str = "lineage";

/// A key and its encrypted value, as a drive stores them.
pub(crate) type RawRecord = (Bytes, Bytes);

/// Scans a prefix on all drives.
///
/// A drive that reports corruption is retried instead of treated as offline: it discards the
/// corrupt part, starts rebuilding, and then returns its remaining records.
pub(crate) async fn scan_all(
    drives: &[Arc<dyn Drive>],
    prefix: &[u8],
) -> Vec<Result<Vec<RawRecord>, drive::Error>> {
    scan_within(drives, prefix, CORRUPTION_TIMEOUT).await
}

async fn scan_within(
    drives: &[Arc<dyn Drive>],
    prefix: &[u8],
    wait: Duration,
) -> Vec<Result<Vec<RawRecord>, drive::Error>> {
    let deadline = Instant::now() + wait;
    let scan = async |drive: &Arc<dyn Drive>| loop {
        match drive.meta_scan(Bytes::copy_from_slice(prefix)).await {
            Err(drive::Error::Corrupt(_)) if Instant::now() < deadline => {
                sleep(CORRUPTION_RETRY_DELAY).await
            }
            scan => return scan,
        }
    };
    join_all(drives.iter().map(scan)).await
}

/// Whether the state can be fetched from peers if the local copy is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerFallback {
    /// There are no peers, so an incomplete copy is an error.
    None,
    /// An operator accepts the local copy even if it lacks acknowledged writes.
    AcceptStale,
    /// An incomplete copy is discarded and fetched from the peers.
    Available,
    /// The local copy is discarded even if it looks complete, because it may be outdated.
    Required,
}

/// A change of one record.
pub(crate) struct RecordChange {
    /// The name, after the common prefix.
    pub(crate) name: String,
    /// The content, or `None` to remove the record. A removal leaves no tombstone, so an offline
    /// drive may bring the record back.
    pub(crate) content: Option<Vec<u8>>,
}

/// Whether a drive can return its copy of the cluster state.
pub fn can_read_records(drive: &dyn Drive) -> BoxFuture<'static, bool> {
    let scan = drive.meta_scan(Bytes::from_static(PREFIX));
    Box::pin(async move { scan.await.is_ok() })
}

/// Reads the records without repairing them. Half of the drives suffice if they are intact,
/// because they overlap every majority that acknowledged a write, and if they have reached the
/// `recorded` sequence number.
pub(crate) async fn read_only_records(
    drives: &[Arc<dyn Drive>],
    cipher: &StateCipher,
    recorded: u64,
) -> Result<Records, Error> {
    let drives = &mut drives.to_vec();
    let stored = StoredMembers::load(drives, cipher).await;
    Pair::load(drives, cipher, &mut PeerFallback::None).await?;
    let copies = DriveCopies::read(drives, cipher, drives.len().div_ceil(2)).await?;
    if !copies.has_read_quorum(drives, stored.missing) {
        return Err(Error::TooFewDrives);
    }
    if copies.sequence() < recorded {
        return Err(Error::Outdated);
    }
    let mut records = raft_records(&copies.newest);
    if let Some(chunks) = ChunkSet::load(drives, cipher, &copies.newest).await? {
        records.insert(SNAPSHOT.to_owned(), chunks.content.into());
    }
    Ok(records)
}

/// A key-value store that is replicated over the local drives.
pub(crate) struct Mirror {
    members: MirrorMembers,
    pair: Pair,
    drives: Vec<Arc<dyn Drive>>,
    pub(crate) cipher: StateCipher,
    sequence: u64,
    /// Whether a majority of the drives has recorded where this run's sequence numbers start.
    is_sequence_reserved: bool,
    /// See [`LINEAGE_RECORD`].
    lineage: Vec<u8>,
    /// All durable records. Any number of replaced drives can be refilled from this copy.
    newest: NewestRecords,
    /// The snapshot, if its record in `newest` is a manifest.
    chunks: Option<ChunkSet>,
    /// Whether a write is retried until enough drives are online.
    waits_for_drives: bool,
    /// Whether a write is currently waiting for drives.
    pub(crate) lacks_drives: Arc<AtomicBool>,
    pub(crate) position: PositionRecorder,
}

/// The sequence number and plaintext of the newest copy of each record, by storage key.
type NewestRecords = BTreeMap<Bytes, (u64, Vec<u8>)>;

type DriveFilter<'a> = dyn Fn(&dyn Drive) -> bool + Sync + 'a;

/// Records by name.
pub(crate) type Records = BTreeMap<String, Vec<u8>>;

/// The copies of the records on all drives.
struct DriveCopies {
    /// The scan result of each drive.
    scans: Vec<Result<Vec<RawRecord>, drive::Error>>,
    /// For each drive, whether its records may belong to an old lineage.
    outdated: Vec<bool>,
    newest: NewestRecords,
}

fn record_key(name: &str) -> Bytes {
    Bytes::from([PREFIX, name.as_bytes()].concat())
}

fn read_lineage(scan: &[RawRecord], cipher: &StateCipher) -> Option<Vec<u8>> {
    let key = record_key(LINEAGE_RECORD);
    let (_, record) = scan.iter().find(|(name, _)| *name == key)?;
    Some(cipher.decrypt(&key, record)?.1)
}

/// Returns for each drive whether its lineage may be an old one. The current lineage was written to
/// a majority; if that does not identify it, all lineages count as old.
fn find_outdated(lineages: &[Option<Vec<u8>>]) -> Vec<bool> {
    let mut possible: BTreeSet<&Vec<u8>> = lineages.iter().flatten().collect();
    if possible.len() > 1 {
        let conflicting = |lineage: &Vec<u8>| {
            lineages
                .iter()
                .flatten()
                .filter(|other| *other != lineage)
                .count()
        };
        possible.retain(|lineage| 2 * conflicting(lineage) < lineages.len());
    }
    let is_outdated = |lineage: &Vec<u8>| possible.len() != 1 || !possible.contains(lineage);
    lineages
        .iter()
        .map(|lineage| lineage.as_ref().is_some_and(is_outdated))
        .collect()
}

impl DriveCopies {
    /// Reads all copies. Fails if fewer than `quorum` drives respond, or if a record is too new.
    async fn read(
        drives: &[Arc<dyn Drive>],
        cipher: &StateCipher,
        quorum: usize,
    ) -> Result<Self, Error> {
        let scans = scan_all(drives, PREFIX).await;
        let responded = scans.iter().filter(|scan| scan.is_ok()).count();
        if responded < quorum {
            return Err(Error::TooFewDrives);
        }
        let mut newest = NewestRecords::new();
        let mut seen = 0;
        let mut decrypted = 0;
        let lineage = |scan: &Result<Vec<RawRecord>, _>| read_lineage(scan.as_ref().ok()?, cipher);
        let lineages: Vec<_> = scans.iter().map(lineage).collect();
        let outdated = find_outdated(&lineages);
        // If the current lineage is ambiguous, the records are read only to show that there is
        // something to discard.
        let is_ambiguous = lineages
            .iter()
            .zip(&outdated)
            .all(|(lineage, outdated)| *outdated || lineage.is_none());
        let counted = scans
            .iter()
            .zip(&outdated)
            .filter(|(_, outdated)| is_ambiguous || !**outdated);
        let records = counted.flat_map(|(scan, _)| scan.iter().flatten());
        for (name, record) in records.filter(|(name, _)| name != INCOMPLETE_KEY) {
            seen += 1;
            let Some((sequence, content)) = cipher.decrypt(name, record) else {
                continue;
            };
            decrypted += 1;
            if newest.get(name).is_none_or(|(known, _)| *known < sequence) {
                newest.insert(name.clone(), (sequence, content));
            }
        }
        if seen > 0 && decrypted == 0 {
            return Err(Error::WrongSecret);
        }
        for (key, (_, content)) in &newest {
            check_record(&record_name(key), content)?;
        }
        Ok(Self {
            scans,
            outdated,
            newest,
        })
    }

    /// Returns the sequence number of the newest record.
    fn sequence(&self) -> u64 {
        let sequences = self.newest.values().map(|(sequence, _)| *sequence);
        sequences.max().unwrap_or(0)
    }

    /// Whether no acknowledged record can be missing. The intact drives that responded must overlap
    /// every majority. A rebuilding drive is not intact, since it may have lost records.
    fn has_read_quorum(&self, drives: &[Arc<dyn Drive>], missing: usize) -> bool {
        let is_complete = |drive: &Arc<dyn Drive>| drive.status() != Status::Rebuilding;
        let replies = drives.iter().zip(&self.scans).zip(&self.outdated);
        let intact = replies.filter(|((drive, scan), outdated)| {
            scan.as_ref().is_ok_and(|scan| !is_incomplete(scan))
                && is_complete(drive)
                && !**outdated
        });
        self.scans.iter().flatten().all(Vec::is_empty)
            || intact.count() >= (drives.len() + missing).div_ceil(2)
    }

    /// Derives a lineage ID from the responding drives and the sequence number, a combination that
    /// no earlier lineage started with.
    fn new_lineage(&self, drives: &[Arc<dyn Drive>], sequence: u64) -> Vec<u8> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&sequence.to_be_bytes());
        for (drive, _) in drives
            .iter()
            .zip(&self.scans)
            .filter(|(_, scan)| scan.is_ok())
        {
            hasher.update(&drive.identity().drive.to_bytes());
        }
        hasher.finalize().as_bytes().to_vec()
    }

    /// Removes every record.
    async fn discard(
        &mut self,
        drives: &[Arc<dyn Drive>],
        cipher: &StateCipher,
    ) -> Result<(), Error> {
        self.newest.clear();
        for (drive, scan) in drives.iter().zip(&mut self.scans) {
            let Ok(scan) = scan else { continue };
            let removed = update_drive(drive.as_ref(), scan, &self.newest, cipher, Update::Replace);
            removed.await.map_err(|_| Error::TooFewDrives)?;
            scan.clear();
        }
        Ok(())
    }
}

fn record_name(key: &[u8]) -> String {
    String::from_utf8_lossy(key.get(PREFIX.len()..).unwrap_or_default()).into_owned()
}

fn raft_records(newest: &NewestRecords) -> Records {
    let records = newest.iter();
    let records = records.map(|(key, (_, content))| (record_name(key), content.clone()));
    records
        .filter(|(name, _)| {
            ![LINEAGE_RECORD, HISTORY_RECORD, MEMBERS_RECORD].contains(&name.as_str())
        })
        .collect()
}

/// The result of reading a node's drives, before anything is written to them.
pub(crate) struct MirrorScan {
    stored: StoredMembers,
    pair: Pair,
    drives: Vec<Arc<dyn Drive>>,
    cipher: StateCipher,
    copies: DriveCopies,
    chunks: Option<ChunkSet>,
    /// Whether no record and no chunk can be missing.
    is_intact: bool,
    /// Whether the local copy is unusable and must be fetched from peers.
    must_discard: bool,
    /// The sequence number of the recorded [`RaftPosition`].
    recorded: u64,
}

impl MirrorScan {
    /// Reads all copies. `fallback` decides what happens if too few drives are intact, or if they
    /// have not reached the `recorded` sequence number.
    pub(crate) async fn read(
        mut drives: Vec<Arc<dyn Drive>>,
        cipher: StateCipher,
        mut fallback: PeerFallback,
        recorded: u64,
    ) -> Result<Self, Error> {
        let stored = StoredMembers::load(&mut drives, &cipher).await;
        let pair = Pair::load(&mut drives, &cipher, &mut fallback).await?;
        let copies = DriveCopies::read(&drives, &cipher, drives.len() / 2 + 1).await?;
        let mut is_intact = copies.has_read_quorum(&drives, stored.missing);
        if is_intact && copies.sequence() < recorded {
            if fallback == PeerFallback::None {
                return Err(Error::Outdated);
            }
            is_intact = false;
        }
        let mut must_discard = match (is_intact, fallback) {
            (true, PeerFallback::None | PeerFallback::Available)
            | (_, PeerFallback::AcceptStale) => false,
            (false, PeerFallback::None) => return Err(Error::TooFewDrives),
            (false, PeerFallback::Available) | (_, PeerFallback::Required) => true,
        };
        let mut chunks = None;
        if !must_discard {
            match ChunkSet::load(&drives, &cipher, &copies.newest).await {
                Err(error @ Error::MissingRecord(_)) if fallback == PeerFallback::Available => {
                    tracing::error!(%error, "cluster state snapshot is damaged; fetching it from other nodes");
                    is_intact = false;
                    must_discard = true;
                }
                loaded => chunks = loaded?,
            }
        }
        Ok(Self {
            pair,
            stored,
            drives,
            cipher,
            copies,
            chunks,
            is_intact,
            must_discard,
            recorded,
        })
    }

    /// Discards a copy that is on one of two drives, if no position proves it to be the newer one.
    pub(crate) fn discard_if_unproven(&mut self) {
        if self.recorded == 0 && self.pair.excluded.is_some() {
            self.is_intact = false;
            self.must_discard = true;
            self.chunks = None;
        }
    }

    /// Returns the records that [`open`](Self::open) will discard.
    pub(crate) fn records_to_discard(&self) -> Records {
        if self.must_discard {
            raft_records(&self.copies.newest)
        } else {
            Records::new()
        }
    }

    /// Opens the mirror, and repairs stale or corrupt copies.
    pub(crate) async fn open(self) -> Result<(Mirror, Records), Error> {
        let drives = self.drives;
        let mut copies = self.copies;
        let sequence = copies
            .sequence()
            .max(self.recorded)
            .max(self.stored.sequence)
            + SEQUENCE_GAP;
        // Keep the lineage of an intact copy even if it is discarded. Absent drives may return and
        // form a majority, which would outvote a new lineage.
        let lineage = match copies.newest.get(&record_key(LINEAGE_RECORD)) {
            Some((_, lineage)) if self.is_intact => lineage.clone(),
            Some(_) | None => copies.new_lineage(&drives, sequence),
        };
        if self.must_discard {
            tracing::warn!(
                "local copy of the cluster state may be incomplete; fetching it from other nodes"
            );
            copies.discard(&drives, &self.cipher).await?;
        }
        let chunks = self.chunks;
        let mut pair = self.pair;
        pair.needs_space = chunks.is_some();
        let mirror = Mirror {
            members: self.stored.members,
            pair,
            drives,
            cipher: self.cipher,
            sequence,
            is_sequence_reserved: sequence == SEQUENCE_GAP,
            lineage,
            newest: copies.newest,
            chunks,
            waits_for_drives: false,
            position: PositionRecorder::default(),
            lacks_drives: Arc::default(),
        };
        // A drive that cannot be updated stays in the minority until it is reopened.
        for (drive, scan) in mirror.drives.iter().zip(copies.scans) {
            if let Ok(scan) = scan {
                mirror.recover_drive(drive.as_ref(), &scan).await;
            }
        }
        let records = raft_records(&mirror.newest);
        Ok((mirror, records))
    }
}

impl Mirror {
    /// Returns an empty mirror on which every write fails.
    pub(crate) fn without_drives(cipher: StateCipher) -> Self {
        Self {
            members: MirrorMembers::default(),
            pair: Pair::default(),
            drives: Vec::new(),
            cipher,
            sequence: 0,
            is_sequence_reserved: false,
            lineage: Vec::new(),
            newest: NewestRecords::new(),
            chunks: None,
            waits_for_drives: false,
            position: PositionRecorder::default(),
            lacks_drives: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Opens the mirror of a node that cannot fall back on peers.
    #[cfg(test)]
    pub(crate) async fn open(
        drives: Vec<Arc<dyn Drive>>,
        cipher: StateCipher,
    ) -> Result<(Self, Records), Error> {
        let scan = MirrorScan::read(drives, cipher, PeerFallback::None, 0).await?;
        scan.open().await
    }

    /// Removes every record, readable or not, and returns an empty mirror.
    pub(crate) async fn clear(
        mut drives: Vec<Arc<dyn Drive>>,
        cipher: StateCipher,
    ) -> Result<Self, Error> {
        let stored = StoredMembers::load(&mut drives, &cipher).await;
        let scans = scan_all(&drives, PREFIX).await;
        if scans.iter().filter(|scan| scan.is_ok()).count() <= drives.len() / 2 {
            return Err(Error::TooFewDrives);
        }
        let outdated = Vec::new();
        let newest = BTreeMap::new();
        let mut copies = DriveCopies {
            scans,
            outdated,
            newest,
        };
        copies.discard(&drives, &cipher).await?;
        let scan = MirrorScan::read(drives, cipher, PeerFallback::None, 0).await?;
        let (mirror, _) = MirrorScan { stored, ..scan }.open().await?;
        Ok(mirror)
    }

    /// Sets whether a write is retried until enough drives accept it, since a failed write stops
    /// Raft permanently. To its peers, the node appears paused meanwhile.
    pub(crate) fn wait_for_drives(&mut self, enabled: bool) {
        self.waits_for_drives = enabled;
    }

    /// Raises the sequence number above all those used before `generation`.
    pub(crate) fn advance_to_generation(&mut self, generation: u16) {
        self.sequence = self.sequence.max(u64::from(generation) << 48);
    }

    /// Returns the names of the records in a range.
    pub(crate) fn names_in(&self, names: RangeInclusive<&str>) -> Vec<String> {
        let keys = record_key(names.start())..=record_key(names.end());
        self.newest
            .range(keys)
            .map(|(key, _)| record_name(key))
            .collect()
    }

    /// Writes records, all or nothing on each drive. Durable on a majority on return.
    pub(crate) async fn write(&mut self, changes: &[RecordChange]) -> Result<(), Error> {
        let history = self.update_pair().await;
        self.write_to(changes, history, &|_| true).await
    }

    /// Writes to the drives that `is_target` selects. The others count as failed.
    async fn write_to(
        &mut self,
        changes: &[RecordChange],
        history: Option<RecordChange>,
        is_target: &DriveFilter<'_>,
    ) -> Result<(), Error> {
        let name = LINEAGE_RECORD.to_owned();
        let content = Some(self.lineage.clone());
        let lineage_record = RecordChange { name, content };
        if !self.is_sequence_reserved {
            // This also supersedes a change of the members that reached only a minority.
            let members = self.members.to_record();
            let records = Vec::from_iter(members.iter().chain([&lineage_record]));
            self.write_once(&records, &|_| true).await?;
            self.is_sequence_reserved = true;
        }
        let is_first = !self.newest.contains_key(&record_key(LINEAGE_RECORD));
        let changes = changes.iter().chain(&history);
        let changes: Vec<&RecordChange> =
            changes.chain(is_first.then_some(&lineage_record)).collect();
        self.write_once(&changes, is_target).await
    }

    async fn write_once(
        &mut self,
        changes: &[&RecordChange],
        is_target: &DriveFilter<'_>,
    ) -> Result<(), Error> {
        self.sequence += 1;
        let mut writes = Vec::with_capacity(changes.len());
        for change in changes {
            let key = record_key(&change.name);
            debug_assert!(
                self.newest
                    .get(&key)
                    .is_none_or(|(stored, _)| *stored < self.sequence),
                "write does not supersede the stored Raft record"
            );
            let encrypt = |content: &Vec<u8>| self.cipher.encrypt(&key, self.sequence, content);
            let value = change.content.as_ref().map(encrypt).transpose()?;
            let value = value.map(Bytes::from);
            writes.push(MetaWrite { key, value });
        }
        let targets = self.drives.iter().filter(|drive| is_target(drive.as_ref()));
        let mut replies: FuturesUnordered<_> = targets
            .map(|drive| drive.meta_write(writes.clone()))
            .collect();
        let mut done = 0;
        while done <= self.drives.len() / 2 {
            let reply = replies.next().await.ok_or(Error::TooFewDrives)?;
            done += usize::from(reply.is_ok());
        }
        for (write, change) in writes.iter().zip(changes) {
            match change.content.clone() {
                Some(content) => self
                    .newest
                    .insert(write.key.clone(), (self.sequence, content)),
                None => self.newest.remove(&write.key),
            };
        }
        if changes.iter().any(|change| change.content.is_some()) {
            self.position.advance(self.sequence);
        }
        // A start with only the drives that lack this write must be refused.
        let pair = &mut self.pair;
        pair.is_position_due |= changes.iter().any(|change| change.name == HISTORY_RECORD);
        if pair.is_position_due && !self.position.flush().await && pair.excluded.is_some() {
            return Err(Error::TooFewDrives);
        }
        pair.is_position_due = false;
        let mut stragglers = Box::pin(async move { while replies.next().await.is_some() {} });
        if timeout(STRAGGLER_TIMEOUT, &mut stragglers).await.is_err() {
            // Finishing in the background is safe: each drive keeps its requests in order and
            // counts its own timeouts.
            tokio::spawn(stragglers);
        }
        Ok(())
    }
}

/// Writes to a shared mirror, releasing the lock between retries. See [`Mirror::wait_for_drives`].
pub(crate) async fn write(mirror: &Mutex<Mirror>, changes: &[RecordChange]) -> Result<(), Error> {
    let mut logged = false;
    loop {
        let mut guard = mirror.lock().await;
        let written = guard.write(changes).await;
        let waits = matches!(written, Err(Error::TooFewDrives)) && guard.waits_for_drives;
        guard.lacks_drives.store(waits, Ordering::Relaxed);
        if !waits {
            if logged && written.is_ok() {
                tracing::warn!("this node can store Raft records again");
            }
            return written;
        }
        drop(guard);
        if !logged {
            tracing::error!(
                "this node cannot store Raft records until a majority of its drives is writable"
            );
            logged = true;
        }
        sleep(WRITE_RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use drive::{Fault, MemoryDrive};

    use super::*;
    use crate::secret::ClusterSecret;

    /// Sequence numbers must keep increasing after the records are discarded.
    #[tokio::test]
    async fn returning_drive_does_not_restore_discarded_records() {
        let memory_drive = |drive_index| Arc::new(MemoryDrive::at(drive_index));
        let memory_drives: Vec<Arc<MemoryDrive>> = (0..4).map(memory_drive).collect();
        let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
        let open = async |fallback| {
            let drives = memory_drives
                .iter()
                .map(|drive| Arc::clone(drive) as _)
                .collect();
            let cipher = cipher.clone();
            let scan = MirrorScan::read(drives, cipher, fallback, 0).await.unwrap();
            scan.open().await.unwrap()
        };
        let vote = |content: &str| {
            let name = "vote".to_owned();
            let content = Some(content.into());
            vec![RecordChange { name, content }]
        };
        let (mut mirror, _) = open(PeerFallback::Available).await;
        for _ in 0..3 {
            mirror.write(&vote("old")).await.unwrap();
        }
        memory_drives[3].inject_fault(Fault::Offline);
        for replaced in &memory_drives[..2] {
            replaced.wipe();
            replaced.inject_fault(Fault::Rebuilding);
        }
        let (mut mirror, records) = open(PeerFallback::Available).await;
        assert!(records.is_empty(), "an incomplete copy must be discarded");
        mirror.write(&vote("new")).await.unwrap();
        memory_drives[3].clear_fault(Fault::Offline);
        memory_drives[..2]
            .iter()
            .for_each(|memory_drive| memory_drive.clear_fault(Fault::Rebuilding));
        let (_, records) = open(PeerFallback::Available).await;
        assert_eq!(records["vote"], b"new");
        let (_, records) = open(PeerFallback::Required).await;
        assert!(records.is_empty(), "removed drives may hold a newer vote");
    }

    /// Records of an old lineage must be ignored, even if their sequence numbers are higher or the
    /// new lineage lacks them.
    #[tokio::test]
    async fn returning_drive_is_ignored_after_all_others_were_replaced() {
        let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
        let open = async |memory_drives: &[MemoryDrive]| {
            let drives = memory_drives
                .iter()
                .map(|memory_drive| Arc::new(memory_drive.clone()) as _);
            Mirror::open(drives.collect(), cipher.clone())
                .await
                .unwrap()
        };
        let change = |name: &str, content: &str| RecordChange {
            name: name.to_owned(),
            content: Some(content.into()),
        };
        let mut memory_drives = [0, 1, 2].map(MemoryDrive::at);
        for _ in 0..3 {
            let old = [change("vote", "old"), change("committed", "old")];
            open(&memory_drives).await.0.write(&old).await.unwrap();
        }
        memory_drives[2].inject_fault(Fault::Offline);
        memory_drives[0] = MemoryDrive::at(0);
        memory_drives[1] = MemoryDrive::at(1);
        let new = [change("vote", "new")];
        open(&memory_drives).await.0.write(&new).await.unwrap();
        memory_drives[2].clear_fault(Fault::Offline);
        let expected = Records::from([("vote".to_owned(), b"new".to_vec())]);
        assert_eq!(open(&memory_drives).await.1, expected);
        memory_drives[0].inject_fault(Fault::Offline);
        assert_eq!(
            open(&memory_drives).await.1,
            expected,
            "the returning drive must have been repaired"
        );
    }

    #[tokio::test]
    async fn returning_majority_does_not_outvote_current_drives() {
        let cipher = StateCipher::new(&ClusterSecret::generate().unwrap());
        let memory_drives = [0, 1, 2, 3, 4, 5].map(MemoryDrive::at);
        let mut seen = Vec::new();
        for (count, fallback) in [
            (6, PeerFallback::Available),
            (2, PeerFallback::Required),
            (6, PeerFallback::Available),
        ] {
            let drives = memory_drives[..count]
                .iter()
                .map(|drive| Arc::new(drive.clone()) as _);
            let scan = MirrorScan::read(drives.collect(), cipher.clone(), fallback, 0).await;
            let (mut mirror, records) = scan.unwrap().open().await.unwrap();
            seen.push(records.get("vote").cloned());
            let name = "vote".to_owned();
            let content = Some(count.to_string().into());
            mirror
                .write(&[RecordChange { name, content }])
                .await
                .unwrap();
        }
        assert_eq!(seen, [None, None, Some(b"2".to_vec())]);
    }
}
