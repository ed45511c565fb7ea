//! The model's state: drives, leaseholders, readers, messages in flight, the cluster state and the
//! client history.

use std::hash::{Hash, Hasher};

use crate::linearizability::Linearization;
use crate::record::{Record, Records, present};

pub(crate) const DRIVES: usize = 5;
pub(crate) const OPS: usize = 4;
/// Maximum number of reads in a run.
pub(crate) const READERS: usize = 2;

/// Whether a drive responds, and whether its responses count as votes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub(crate) enum Mode {
    #[default]
    Voting,
    Rebuilding,
    Blank,
    /// Does not hold the slot.
    Spare,
    /// Copies the records of another drive, and accepts no requests.
    Learner,
    /// Permanently lost.
    Failed,
}

/// A drive's part in the current move.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) enum Role {
    #[default]
    None,
    Source,
    Target,
}

/// The last Raft entry of the current move.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) enum MovePhase {
    #[default]
    Copying,
    /// The source no longer serves, and copies its last changes.
    Vacated,
    /// The source was declared lost, although it may be running.
    Sealing,
    Admitted,
}

/// What the cluster state knows of the data that a drive's position may have lost.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Past {
    /// The index of the drive's last admission.
    pub(crate) admitted: u8,
    /// The index at which the position was taken from a lost source.
    pub(crate) moved: u8,
    /// The last admission of that source, unless it has failed.
    pub(crate) source: Option<u8>,
    pub(crate) is_merged: bool,
}

impl Past {
    /// Packs the value into 14 bits.
    fn bits(self) -> u32 {
        let source = self.source.map_or(0, |admitted| admitted + 1);
        u32::from(self.admitted) << 10
            | u32::from(self.moved) << 6
            | u32::from(source) << 1
            | u32::from(self.is_merged)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Drive {
    pub(crate) fence: u8,
    /// All records from lower epochs count as committed.
    pub(crate) floor: u8,
    pub(crate) mode: Mode,
    /// Bit mask of the versions of the row that contain the drive.
    pub(crate) rows: u8,
    /// The drive rejects reads that use an older version of the row.
    pub(crate) row: u8,
    pub(crate) role: Role,
    /// Drives with the same number, other than 0, store the same shard.
    pub(crate) shard: u8,
    pub(crate) past: Past,
    pub(crate) records: Records,
}

impl Drive {
    pub(crate) fn responds(&self) -> bool {
        matches!(self.mode, Mode::Voting | Mode::Rebuilding)
    }

    pub(crate) fn holds_data(&self) -> bool {
        self.responds() || self.mode == Mode::Learner
    }
}

/// The responses to one read: bit masks of the responding and the rebuilding drives, and their
/// records.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Responses {
    pub(crate) received: u8,
    pub(crate) rebuilding: u8,
    /// The version of the row that an unfenced read uses.
    pub(crate) row: u8,
    pub(crate) records: [Records; DRIVES],
    /// The past of each rebuilding drive, if the reader is a leaseholder that knows it.
    pub(crate) pasts: [Option<Past>; DRIVES],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) enum Phase {
    #[default]
    Idle,
    /// Used only by `Mutant::FenceThenRead`.
    Fencing,
    Recovering,
    Recommitting,
    Ready,
}

/// A process that acts as the leaseholder, possibly with a superseded lease.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct Node {
    pub(crate) grant: u8,
    pub(crate) fence: u8,
    /// The version of the row that the process knows.
    pub(crate) row: u8,
    pub(crate) phase: Phase,
    /// Whether the recovery read requests all versions.
    pub(crate) reads_all_versions: bool,
    pub(crate) responses: Responses,
    /// The decided versions, newest first.
    pub(crate) versions: Records,
    pub(crate) sequence: u8,
    /// Bit mask of the issued counters that are not known to be on W drives.
    pub(crate) uncommitted: u8,
    /// A newer grant, which waits for the end of the commit in flight.
    pub(crate) pending_grant: u8,
    /// The version of the row at that grant.
    pub(crate) pending_row: u8,
    /// Bit mask of the counters that the commit in flight had before it was re-encoded.
    pub(crate) replaced: u8,
    /// The commit in flight.
    pub(crate) in_flight: Record,
    pub(crate) acks: u8,
    /// Bit mask of the operations that were pending when the last recovery read started.
    pub(crate) covered_ops: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum MessageKind {
    Commit,
    /// Marks this record as committed.
    Mark,
    /// Marks all records of the epoch up to this one as committed.
    Watermark,
    /// Marks all records of older epochs as committed.
    Floor,
    /// Removes these records.
    Discard,
}

/// A message that some drives have not received yet, and may never.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Message {
    pub(crate) kind: MessageKind,
    pub(crate) node: u8,
    pub(crate) fence: u8,
    pub(crate) record: Record,
    /// Further records to discard.
    pub(crate) extra_records: [Record; 3],
    /// Bit mask of the drives that have not received the message.
    pub(crate) remaining: u8,
}

impl Message {
    fn key(&self) -> (MessageKind, u8, u8, Record, [Record; 3]) {
        (
            self.kind,
            self.node,
            self.fence,
            self.record,
            self.extra_records,
        )
    }
}

/// The status of a client operation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) enum Progress {
    #[default]
    Idle,
    Invoked,
    Completed,
    /// The client stopped waiting. The operation may still take effect.
    TimedOut,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub(crate) struct ClusterState {
    pub(crate) index: u8,
    pub(crate) grants: u8,
    pub(crate) leaseholder: u8,
    pub(crate) membership: u8,
    pub(crate) wiped: u8,
    pub(crate) crashes: u8,
    pub(crate) failures: u8,
    pub(crate) moves: u8,
    pub(crate) move_phase: MovePhase,
    /// The current version of the row, and the one before a position was last vacated. Odd
    /// versions have a vacant position.
    pub(crate) row: u8,
    pub(crate) sealing_row: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct State {
    pub(crate) drives: [Drive; DRIVES],
    pub(crate) rebuild: Responses,
    pub(crate) nodes: [Node; 2],
    pub(crate) readers: [Responses; READERS],
    pub(crate) messages: Vec<Message>,
    pub(crate) ops: [Progress; OPS],
    /// How many times each operation has started a commit.
    pub(crate) starts: [u8; OPS],
    pub(crate) cluster_state: ClusterState,
    pub(crate) linearizations: Vec<Linearization>,
    /// The newest record acknowledged to a client.
    pub(crate) acked: Record,
}

impl State {
    /// Returns the drives in a version of the row.
    pub(crate) fn members_of(&self, row: u8) -> impl Iterator<Item = usize> + '_ {
        (0..DRIVES).filter(move |drive| self.drives[*drive].rows & 1 << row != 0)
    }

    /// Returns the bit mask of the drives to which a leaseholder sends its requests.
    pub(crate) fn recipients(&self, node_index: usize) -> u8 {
        let members = self.members_of(self.nodes[node_index].row);
        members.fold(0, |mask, drive| mask | 1 << drive)
    }

    /// Queues a message, merging it with an identical one in flight.
    pub(crate) fn send(&mut self, message: Message) {
        match self
            .messages
            .iter_mut()
            .find(|other| other.key() == message.key())
        {
            Some(other) => other.remaining |= message.remaining,
            None => self.messages.push(message),
        }
    }

    /// Returns a 64-bit hash that identifies the state.
    pub(crate) fn fingerprint(&self) -> u64 {
        let mut hasher = FoldHasher(0x9E37_79B9_7F4A_7C15);
        self.hash(&mut hasher);
        hasher.finish()
    }

    /// Sorts the drives so that symmetric states become equal.
    ///
    /// With `prune`, also drops messages that can no longer have an effect. That is unsound if a
    /// drive's fence can decrease.
    pub(crate) fn canonical(mut self, drives: usize, prune: bool) -> Self {
        if prune {
            self.prune_messages();
        }
        self.messages.retain(|message| message.remaining != 0);
        self.messages.sort_unstable_by_key(Message::key);
        let mut signatures: [([u32; 40], usize); DRIVES] = [([u32::MAX; 40], 0); DRIVES];
        for (drive, entry) in signatures.iter_mut().enumerate().take(drives) {
            *entry = (self.signature(drive), drive);
        }
        signatures[..drives].sort_unstable();
        let permutation: Vec<usize> = signatures[..drives]
            .iter()
            .map(|(_, drive)| *drive)
            .collect();
        if permutation.is_sorted() {
            self
        } else {
            self.permuted(&permutation)
        }
    }

    fn prune_messages(&mut self) {
        let Self {
            drives,
            nodes,
            messages,
            ..
        } = self;
        for message in messages {
            for (index, drive) in drives.iter().enumerate() {
                let is_noop = match message.kind {
                    MessageKind::Mark | MessageKind::Watermark => {
                        let newer = |record: Record| {
                            record.is_marked() && record.seq() >= message.record.seq()
                        };
                        present(&drive.records).any(newer)
                    }
                    MessageKind::Floor => drive.floor >= message.record.epoch(),
                    MessageKind::Commit => {
                        let node = &nodes[usize::from(message.node)];
                        let waits =
                            node.fence == message.fence && node.in_flight.same_as(message.record);
                        let held =
                            |record: Record| record.same_as(message.record) && record.has_shard();
                        drive.fence > message.fence
                            || (!waits
                                && drive.fence == message.fence
                                && present(&drive.records).any(held))
                    }
                    MessageKind::Discard => drive.fence > message.fence,
                };
                if is_noop && drive.mode != Mode::Blank || drive.mode == Mode::Failed {
                    message.remaining &= !(1 << index);
                }
            }
        }
    }

    fn signature(&self, drive: usize) -> [u32; 40] {
        let bit = |mask: u8| u32::from(mask >> drive & 1);
        let drive_state = &self.drives[drive];
        let mut words = [0u32; 40];
        let mut index = 0;
        let mut put = |word: u32| {
            words[index] = word;
            index += 1;
        };
        put(u32::from(drive_state.floor) << 16
            | u32::from(drive_state.fence) << 8
            | drive_state.mode as u32);
        let Drive {
            rows,
            row,
            role,
            shard,
            ..
        } = *drive_state;
        put(u32::from_be_bytes([rows, row, role as u8, shard]));
        put(drive_state.past.bits());
        drive_state
            .records
            .iter()
            .for_each(|record| put(record.bits()));
        let nodes = self.nodes.iter().map(|node| &node.responses);
        for responses in nodes.chain(&self.readers).chain([&self.rebuild]) {
            let past = responses.pasts[drive].map_or(0, |past| past.bits() + 1);
            put(past << 2 | bit(responses.received) << 1 | bit(responses.rebuilding));
            responses.records[drive]
                .iter()
                .for_each(|record| put(record.bits()));
        }
        put(bit(self.nodes[0].acks) << 1 | bit(self.nodes[1].acks));
        let messages = self.messages.iter().enumerate();
        put(messages.fold(0, |mask, (index, message)| {
            mask | bit(message.remaining) << (index & 31)
        }));
        words
    }

    /// Returns the state with drive `permutation[i]` moved to index `i`.
    fn permuted(&self, permutation: &[usize]) -> Self {
        let mask = |old: u8| -> u8 {
            let bits = permutation
                .iter()
                .enumerate()
                .filter(|(_, drive)| old >> **drive & 1 != 0);
            bits.fold(0, |mask, (new_index, _)| mask | 1 << new_index)
        };
        let permute = |old: &Responses| {
            let mut new = Responses {
                received: mask(old.received),
                rebuilding: mask(old.rebuilding),
                ..*old
            };
            for (new_index, drive) in permutation.iter().enumerate() {
                new.records[new_index] = old.records[*drive];
                new.pasts[new_index] = old.pasts[*drive];
            }
            new
        };
        let mut new = self.clone();
        for (new_index, drive) in permutation.iter().enumerate() {
            new.drives[new_index] = self.drives[*drive];
        }
        for (node, old) in new.nodes.iter_mut().zip(&self.nodes) {
            node.responses = permute(&old.responses);
            node.acks = mask(old.acks);
        }
        for (reader, old) in new.readers.iter_mut().zip(&self.readers) {
            *reader = permute(old);
        }
        new.rebuild = permute(&self.rebuild);
        for message in &mut new.messages {
            message.remaining = mask(message.remaining);
        }
        new
    }
}

/// A fast 64-bit hasher for sequences of small integers.
struct FoldHasher(u64);

impl FoldHasher {
    fn mix(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * 0xA076_1D64_78BD_642F;
        let [high, low] = [(product >> 64) as u64, product as u64];
        let salt = word.rotate_left(29).wrapping_mul(0xE703_7ED1_A0B4_28DB);
        self.0 = (high ^ low ^ salt)
            .rotate_left(23)
            .wrapping_mul(0x9FB2_1C65_1E98_DF25);
    }
}

impl Hasher for FoldHasher {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 31)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word));
        }
        self.mix(bytes.len() as u64);
    }

    fn write_u8(&mut self, number: u8) {
        self.mix(u64::from(number));
    }

    fn write_u32(&mut self, number: u32) {
        self.mix(u64::from(number));
    }

    fn write_usize(&mut self, number: usize) {
        self.mix(number as u64);
    }
}
