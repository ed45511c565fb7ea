//! One pass over the keys of some slots, which heals them in the order of their records on disk.
//!
//! One node reads the indexes of their drives, and forwards each key to its
//! leaseholder. The index is in key order, which is random on disk, so keys are collected in batches
//! and sorted by their log position on one drive. The other drives received the same writes in
//! about the same order.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, RecordKey};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorum::DriveMask;
use tokio::time::Instant;
use types::{DataLocation, DriveId, DriveNumber, RecordHeader, Slot};

use crate::error::Error;
use crate::heal::forward::heal_tracked;
use crate::list::union_scan::{KeyReplicas, UnionScan};
use crate::protocol::heal::{HealDepth, KeyHealReport};
use crate::set::namespace::Partition;

/// The most keys that one step compares or heals.
const STEP_KEYS_MAX: usize = 4096;
/// The keys that the first step heals. The number doubles with each step.
const FIRST_STEP_KEYS: usize = 16;
/// A step starts no further heal after this time.
const STEP_TIME: Duration = Duration::from_millis(500);
/// The same for the rebuild of large shard files. The disks are partly idle for half a second
/// whenever a step starts and ends.
const LARGE_REBUILD_STEP_TIME: Duration = Duration::from_secs(8);
/// A batch may use this fraction of the upload pool's size, which follows the node's memory.
const BATCH_MEMORY_DIVISOR: u64 = 16;
/// The memory of a pending key in bytes, apart from its name.
const KEY_OVERHEAD: usize = 96;
/// A batch ends after this many keys even if few need healing, so that the checkpoint advances.
const BATCH_VISITS_MAX: u64 = 1 << 20;
/// The total weight of concurrent heals. Small objects share group commits, whereas many large ones
/// would interleave their reads.
const WEIGHT_IN_FLIGHT_MAX: u64 = 64;
/// A key weighs one unit per this many bytes, up to [`KEY_WEIGHT_MAX`].
const BYTES_PER_WEIGHT: u64 = 256 << 10;
const KEY_WEIGHT_MAX: u64 = 16;
/// The same for a rebuild of shard files, whose reads the repair budget limits. A drive needs many
/// such files at once to share their syncs.
const REBUILT_BYTES_PER_WEIGHT: u64 = 32 << 20;
/// From this size in bytes on, a rebuild takes longer for an object's files than for its record.
const LARGE_OBJECT_MIN: u64 = 4 << 20;

/// A range of index keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct KeyRange {
    pub(super) start: Vec<u8>,
    /// Exclusive. `None` is the end of the index.
    pub(super) end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Returns the smallest range that contains both.
    pub(super) fn hull(self, other: Self) -> Self {
        Self {
            start: self.start.min(other.start),
            end: self.end.zip(other.end).map(|(one, other)| one.max(other)),
        }
    }
}

/// Where a pass continues after a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PassPosition {
    /// The index key at which the current batch starts.
    start: Vec<u8>,
    /// `None` until that batch has been read.
    batch: Option<BatchPosition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct BatchPosition {
    /// The index key at which the next batch starts.
    end: Vec<u8>,
    /// The drive whose log positions order the batch.
    source: DriveId,
    /// The log position at which to resume. Records never move to a lower position.
    next: u64,
}

impl PassPosition {
    /// Returns the keys that the pass may have visited before this position, if any.
    pub(super) fn visited(&self) -> Option<KeyRange> {
        let end = self.batch.as_ref().map_or(&self.start, |batch| &batch.end);
        (!end.is_empty()).then(|| KeyRange {
            start: Vec::new(),
            end: Some(end.clone()),
        })
    }

    /// Returns `start length (2) ‖ start [‖ source (16) ‖ next (8) ‖ end]`, big endian.
    pub(super) fn encode(&self) -> Vec<u8> {
        let start_len = u16::try_from(self.start.len()).unwrap_or(u16::MAX);
        let mut bytes = [&start_len.to_be_bytes(), self.start.as_slice()].concat();
        if let Some(batch) = &self.batch {
            bytes.extend(batch.source.to_bytes());
            bytes.extend(batch.next.to_be_bytes());
            bytes.extend(&batch.end);
        }
        bytes
    }

    /// Reverses [`Self::encode`]. A malformed position is the start.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        let decode_batch = |bytes: &[u8]| {
            let (source, rest) = bytes.split_first_chunk()?;
            let (next, end) = rest.split_first_chunk()?;
            Some(BatchPosition {
                end: end.to_vec(),
                source: DriveId::from_bytes(*source),
                next: u64::from_be_bytes(*next),
            })
        };
        let decode = || {
            let (start_len, rest) = bytes.split_first_chunk()?;
            let (start, rest) = rest.split_at_checked(u16::from_be_bytes(*start_len).into())?;
            Some(Self {
                start: start.to_vec(),
                batch: decode_batch(rest),
            })
        };
        decode().unwrap_or_default()
    }
}

/// A key that waits to be healed.
pub(super) struct PendingKey {
    pub(super) record_key: Arc<RecordKey>,
    pub(super) slot: Slot,
    disk_position: u64,
    weight: u64,
    /// How long after its start a step may still take this key.
    step_time: Duration,
}

impl PendingKey {
    /// Returns the range that contains only this key.
    pub(super) fn range(&self) -> KeyRange {
        let start = self.record_key.as_bytes();
        KeyRange {
            start: start.to_vec(),
            end: Some([start, &[0]].concat()),
        }
    }
}

/// How the drives responded while a batch was read.
pub(super) struct BatchReport {
    pub(super) range: KeyRange,
    pub(super) slots: BTreeMap<Slot, SlotReport>,
    /// The number of keys that need no healing.
    pub(super) healthy_keys: u64,
}

/// How the positions of one slot responded while a batch was read.
pub(super) struct SlotReport {
    /// The drives that responded throughout. Empty if a record key was malformed.
    pub(super) responsive: DriveMask,
    /// Those of them that had no corrupt range.
    pub(super) fully_scanned: DriveMask,
    /// Those of these that counted toward the read quorum throughout.
    pub(super) voters: DriveMask,
}

/// Which keys a pass heals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PassKind {
    /// All keys, with all of their shards.
    Scrub,
    /// The keys on which the drives differ.
    Rebuild,
    /// Those, and all multipart objects, whose records do not show that a part is lost.
    RebuildFindingLosses,
}

/// What one step of a pass has done.
pub(super) enum PassStep {
    /// It has read a part of a batch.
    Reading,
    /// It has read the rest of a batch.
    BatchRead(BatchReport),
    /// It has tried to heal these keys.
    Healed(Vec<(PendingKey, Result<KeyHealReport, Error>)>),
    /// No key was left.
    Finished,
}

/// A batch that is being read.
struct BatchReader {
    union: UnionScan,
    source: DriveId,
    /// The voting positions of each slot when the batch started.
    voters: Vec<DriveMask>,
    keys: Vec<PendingKey>,
    bytes: usize,
    healthy_keys: u64,
    has_malformed_key: bool,
}

/// A pass over a range of keys.
pub(super) struct KeyPass {
    part: Partition,
    kind: PassKind,
    position: PassPosition,
    /// The exclusive end of the pass.
    end: Option<Vec<u8>>,
    reader: Option<BatchReader>,
    /// The rest of the batch, by descending disk position.
    pending: Vec<PendingKey>,
    /// Whether the last batch has been read.
    is_read: bool,
    step_keys: usize,
}

impl KeyPass {
    /// Creates a pass from `position` to the end of the index.
    pub(super) fn new(part: Partition, kind: PassKind, position: PassPosition) -> Self {
        Self {
            part,
            kind,
            position,
            end: None,
            reader: None,
            pending: Vec::new(),
            is_read: false,
            step_keys: FIRST_STEP_KEYS,
        }
    }

    /// Replaces a finished pass by one over `keys` and then `range`.
    pub(super) fn repeat(&mut self, mut keys: Vec<PendingKey>, range: Option<KeyRange>) {
        keys.reverse();
        self.pending = keys;
        self.is_read = range.is_none();
        if let Some(KeyRange { start, end }) = range {
            self.position = PassPosition { start, batch: None };
            self.end = end;
        }
    }

    pub(super) fn position(&self) -> &PassPosition {
        &self.position
    }

    /// Returns the number of keys that wait to be healed.
    pub(super) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether the last batch has been read.
    pub(super) fn is_read(&self) -> bool {
        self.is_read
    }

    /// Returns whether the next step starts to read a batch.
    pub(super) fn is_between_batches(&self) -> bool {
        self.pending.is_empty() && self.reader.is_none() && !self.is_read
    }

    pub(super) async fn step(&mut self) -> PassStep {
        if !self.pending.is_empty() {
            return PassStep::Healed(self.heal_pending().await);
        }
        if self.is_read {
            return PassStep::Finished;
        }
        let mut reader = self.reader.take().unwrap_or_else(|| self.start_batch());
        // A resumed batch ends where it did before, because its position says nothing of later keys.
        let resumed_end = self.position.batch.as_ref().map(|batch| batch.end.clone());
        let limit = resumed_end.clone().or_else(|| self.end.clone());
        let memory = self.part.namespace.services.upload_pool.capacity() / BATCH_MEMORY_DIVISOR;
        for _ in 0..STEP_KEYS_MAX {
            let Some(replicas) = reader.union.next().await else {
                return self.finish_batch(reader, None, true);
            };
            if limit
                .as_ref()
                .is_some_and(|end| replicas.record_key >= *end)
            {
                return self.finish_batch(reader, limit, resumed_end.is_none());
            }
            self.add_key(&mut reader, &replicas);
            if reader.bytes as u64 >= memory || reader.healthy_keys >= BATCH_VISITS_MAX {
                let end = reader.union.position().to_vec();
                return self.finish_batch(reader, Some(end), false);
            }
        }
        self.reader = Some(reader);
        PassStep::Reading
    }

    fn start_batch(&self) -> BatchReader {
        let table = self.part.namespace.rows.table();
        // A position refers to one drive, even if another node continues the batch.
        let resumed = self.position.batch.as_ref().map(|batch| batch.source);
        let sources = table.holders().filter(|holder| {
            holder.member.is_voting()
                && !holder
                    .slots
                    .without(holder.arriving)
                    .and(self.part.slots)
                    .is_empty()
        });
        let source = sources.min_by_key(|holder| {
            (
                Some(holder.member.identity().drive) != resumed,
                !holder.is_local,
            )
        });
        let source = source.map_or_else(
            || self.part.namespace.member(DriveNumber::new(0)),
            |holder| Arc::clone(&holder.member),
        );
        BatchReader {
            voters: self.voters(),
            union: UnionScan::new(&self.part, self.position.start.clone())
                .with_positions_of(source.number),
            source: source.identity().drive,
            keys: Vec::new(),
            bytes: 0,
            healthy_keys: 0,
            has_malformed_key: false,
        }
    }

    /// Returns the voting positions of each slot.
    fn voters(&self) -> Vec<DriveMask> {
        let table = self.part.namespace.rows.table();
        let by_row = Vec::from_iter(table.rows.iter().map(|(row, _)| row.voters()));
        self.part
            .slots
            .iter()
            .map(|slot| by_row[table.row_index(slot)])
            .collect()
    }

    fn add_key(&self, reader: &mut BatchReader, replicas: &KeyReplicas) {
        let resumed = self.position.batch.as_ref();
        let is_done = |batch: &BatchPosition| {
            batch.source == reader.source
                && replicas
                    .slot
                    .is_some_and(|slot| reader.union.has_selected_positions(slot))
                && replicas.disk_position < batch.next
        };
        if resumed.is_some_and(is_done) {
            return;
        }
        let is_exempt = match self.kind {
            PassKind::Scrub => false,
            PassKind::Rebuild => true,
            PassKind::RebuildFindingLosses => replicas
                .headers()
                .all(|header| header.location != DataLocation::Parts),
        };
        if is_exempt && replicas.is_consistent() {
            // They were counted when a resumed batch was first read.
            reader.healthy_keys += u64::from(resumed.is_none());
            return;
        }
        let record_key = RecordKey::from_bytes(&replicas.record_key);
        let Some((record_key, slot)) = record_key.zip(replicas.slot) else {
            reader.has_malformed_key = true;
            return;
        };
        let rebuilds_files = |header: &RecordHeader| {
            self.kind != PassKind::Scrub && header.location != DataLocation::Inline
        };
        let weigh = |header: &RecordHeader| {
            let weight = header.size / BYTES_PER_WEIGHT;
            if rebuilds_files(header) {
                weight.min((header.size / REBUILT_BYTES_PER_WEIGHT).max(2))
            } else {
                weight
            }
        };
        let weight = replicas.headers().map(weigh).max().unwrap_or(0);
        let is_large =
            |header: &RecordHeader| rebuilds_files(header) && header.size >= LARGE_OBJECT_MIN;
        let step_time = if replicas.headers().any(is_large) {
            LARGE_REBUILD_STEP_TIME
        } else {
            STEP_TIME
        };
        reader.bytes += replicas.record_key.len() + KEY_OVERHEAD;
        reader.keys.push(PendingKey {
            record_key: Arc::new(record_key),
            slot,
            disk_position: replicas.disk_position,
            weight: weight.clamp(1, KEY_WEIGHT_MAX),
            step_time,
        });
    }

    /// Sorts a batch that extends to `end`, or to the end of the index.
    fn finish_batch(
        &mut self,
        reader: BatchReader,
        end: Option<Vec<u8>>,
        is_last: bool,
    ) -> PassStep {
        let voters = self
            .voters()
            .into_iter()
            .zip(&reader.voters)
            .map(|(after, before)| after.intersection(*before));
        let slots = self.part.slots.iter().zip(voters).map(|(slot, voters)| {
            let responsive = if reader.has_malformed_key {
                DriveMask::NONE
            } else {
                reader.union.responsive_drives(slot)
            };
            let fully_scanned = responsive.intersection(reader.union.fully_scanned_drives(slot));
            let voters = voters.intersection(fully_scanned);
            (
                slot,
                SlotReport {
                    responsive,
                    fully_scanned,
                    voters,
                },
            )
        });
        let report = BatchReport {
            range: KeyRange {
                start: self.position.start.clone(),
                end: end.clone().or_else(|| self.end.clone()),
            },
            slots: slots.collect(),
            healthy_keys: reader.healthy_keys,
        };
        self.pending = reader.keys;
        self.pending.reverse();
        self.pending.sort_by_key(|key| Reverse(key.disk_position));
        self.is_read = is_last;
        self.position.batch = Some(BatchPosition {
            end: end.unwrap_or_else(|| reader.union.position().to_vec()),
            source: reader.source,
            next: 0,
        });
        self.advance_position();
        PassStep::BatchRead(report)
    }

    fn advance_position(&mut self) {
        match (self.pending.last(), &mut self.position.batch) {
            (Some(key), Some(batch)) => batch.next = key.disk_position,
            (None, batch @ Some(_)) => {
                self.position.start = batch.take().map(|batch| batch.end).unwrap_or_default();
            }
            (_, None) => {}
        }
    }

    /// Heals the next keys. A heal starts as soon as another has ended, so a slow key delays only
    /// the end of the step.
    async fn heal_pending(&mut self) -> Vec<(PendingKey, Result<KeyHealReport, Error>)> {
        let started = Instant::now();
        let namespace = &self.part.namespace;
        let depth = if self.kind == PassKind::Scrub {
            HealDepth::Shards
        } else {
            HealDepth::Records
        };
        let mut running = FuturesUnordered::new();
        let mut weight = 0;
        let mut results = Vec::new();
        loop {
            while results.len() + running.len() < self.step_keys
                && let Some(key) = self.pending.pop_if(|key| {
                    weight + key.weight <= WEIGHT_IN_FLIGHT_MAX && started.elapsed() < key.step_time
                })
            {
                weight += key.weight;
                running.push(async move {
                    let set = namespace.set(key.slot);
                    let report = heal_tracked(&set, &key.record_key, key.slot, depth).await;
                    (key, report)
                });
            }
            let Some(result) = running.next().await else {
                break;
            };
            weight -= result.0.weight;
            results.push(result);
        }
        drop(running);
        self.step_keys = (2 * self.step_keys).min(STEP_KEYS_MAX);
        self.advance_position();
        results
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &str, end: Option<&str>) -> KeyRange {
        KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        }
    }

    #[test]
    fn hull_extends_to_the_end_of_the_index_if_either_range_does() {
        let hull = range("b", Some("c")).hull(range("e", Some("f")));
        assert_eq!(hull, range("b", Some("f")));
        assert_eq!(hull.hull(range("d", None)), range("b", None));
    }

    #[test]
    fn position_survives_encoding_and_covers_its_batch() {
        let mut position = PassPosition::default();
        assert_eq!(position.visited(), None);
        position.start = b"b".into();
        assert_eq!(position.visited(), Some(range("", Some("b"))));
        assert_eq!(PassPosition::decode(&position.encode()), position);
        position.batch = Some(BatchPosition {
            end: b"d".into(),
            source: DriveId::from_bytes([3; 16]),
            next: 1 << 40,
        });
        assert_eq!(position.visited(), Some(range("", Some("d"))));
        assert_eq!(PassPosition::decode(&position.encode()), position);
        assert_eq!(PassPosition::decode(&[0, 9, 1]), PassPosition::default());
    }
}
