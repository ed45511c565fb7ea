//! A minimal drive that implements the protocol's requirements, unless a mutant breaks one.

use crate::config::{Config, Mutant};
use crate::record::{Record, Records, pack_records, present};
use crate::state::{Drive, Message, MessageKind};

/// Whether a drive accepted a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DriveResult {
    Accepted,
    Rejected,
}

impl Drive {
    /// Rejects a lower fence and stores a higher one (rule 2).
    pub(crate) fn raise_fence(&mut self, fence: u8, config: &Config) -> DriveResult {
        if self.fence > fence && !config.has(Mutant::NoFence) {
            return DriveResult::Rejected;
        }
        if !config.has(Mutant::FenceNotStored) {
            self.fence = self.fence.max(fence);
        }
        DriveResult::Accepted
    }

    pub(crate) fn receive(&mut self, message: &Message, config: &Config) -> DriveResult {
        let fenced = matches!(message.kind, MessageKind::Commit | MessageKind::Discard);
        if fenced && self.raise_fence(message.fence, config) == DriveResult::Rejected {
            return DriveResult::Rejected;
        }
        let record = message.record;
        match message.kind {
            MessageKind::Commit => return self.commit(record, config),
            MessageKind::Mark => self.mark_committed(|stored| stored.same_as(record), config),
            MessageKind::Watermark => {
                let covered = |stored: Record| {
                    stored.epoch() == record.epoch() && stored.seq() <= record.seq()
                };
                self.mark_committed(covered, config);
            }
            MessageKind::Floor => {
                self.floor = self.floor.max(record.epoch());
                self.mark_committed(|stored| stored.epoch() < record.epoch(), config);
            }

            MessageKind::Discard => {
                let is_discarded = |stored: Record| {
                    stored.same_as(record)
                        || message
                            .extra_records
                            .iter()
                            .any(|extra| stored.same_as(*extra))
                };
                self.retain(|stored| !is_discarded(stored));
            }
        }
        DriveResult::Accepted
    }

    /// Returns whether the record fits into the model's fixed-size drive. If not, its delivery is
    /// delayed.
    pub(crate) fn has_capacity(&self, record: Record) -> bool {
        present(&self.records).count() < self.records.len()
            || present(&self.records).any(|stored| stored.same_as(record))
    }

    /// Adds a record and keeps older ones (rule 6). Rejects a known sequence number with different
    /// data.
    pub(crate) fn commit(&mut self, record: Record, config: &Config) -> DriveResult {
        let is_known = |stored: &&mut Record| stored.is_some() && stored.seq() == record.seq();
        if let Some(stored) = self.records.iter_mut().find(is_known) {
            if !stored.same_as(record) {
                return DriveResult::Rejected;
            }
            if record.has_shard() {
                *stored = record.with_mark(stored.is_marked());
            }
            return DriveResult::Accepted;
        }
        let supersedes = |stored: Record| stored.is_marked() && stored.seq() > record.seq();
        if !config.versioned && present(&self.records).any(supersedes) {
            return DriveResult::Accepted;
        }
        if config.has(Mutant::DropOlder) {
            self.retain(|stored| stored.seq() > record.seq());
        }
        let updated = present(&self.records)
            .chain([record.with_mark(record.epoch() < self.floor)])
            .collect();
        self.records = pack_records(updated);
        DriveResult::Accepted
    }

    /// Marks the matching records as committed, and drops those that the newest one supersedes.
    pub(crate) fn mark_committed(&mut self, covered: impl Fn(Record) -> bool, config: &Config) {
        for record in &mut self.records {
            if record.is_some() && covered(*record) {
                *record = record.with_mark(true);
            }
        }
        let newest = present(&self.records)
            .filter(|record| record.is_marked())
            .map(Record::seq)
            .max();
        if let (Some(newest), false) = (newest, config.versioned) {
            self.retain(|stored| stored.seq() >= newest);
        }
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(Record) -> bool) {
        self.records = pack_records(
            present(&self.records)
                .filter(|record| keep(*record))
                .collect(),
        );
    }

    /// Returns the response to a read of the current version: all records down to the first version
    /// whose newest record is marked and live.
    pub(crate) fn current(&self, is_live: impl Fn(Record) -> bool) -> Records {
        let mut response: Vec<Record> = Vec::new();
        let mut last: Option<Record> = None;
        for record in present(&self.records) {
            if let Some(newest) = last.filter(|newest| newest.created_seq() != record.created_seq())
            {
                if newest.is_marked() && is_live(newest) {
                    break;
                }
                last = None;
            }
            last = last.or(Some(record));
            response.push(record);
        }
        pack_records(response)
    }
}
