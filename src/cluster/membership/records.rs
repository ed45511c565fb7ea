//! The heartbeats and values of all known processes, reconciled through digests and deltas.
//!
//! Only a process itself writes its values. A node that has a version of a process also has every
//! earlier value that is still current, so one number per process describes what it lacks. This is
//! Scuttlebutt (van Renesse et al., "Efficient Reconciliation and Flow Control for Anti-Entropy
//! Protocols", 2008).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;

use crate::wire::{PROCESSES_MAX, Process, Summary, Update, Value};

/// For how many rounds a process is gossiped after its last heartbeat. The limit keeps a crash loop
/// from filling the messages.
const GOSSIPED_ROUNDS: u64 = 300;
/// For how many rounds a process is kept after a peer last listed it. If it were dropped while
/// peers list it, it would return as a new process.
const KEPT_ROUNDS: u64 = 600;
/// By how many heartbeats a peer can be behind while no message is lost.
const USUAL_LAG_MAX: u64 = 4;

/// What is known about one process.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) heartbeat: u64,
    /// The highest version among the values.
    pub(crate) version: u64,
    values: BTreeMap<Arc<str>, Value>,
    /// The round in which the heartbeat last advanced.
    advanced_in: u64,
    /// The round in which a peer last listed the process.
    listed_in: u64,
}

impl Record {
    /// Returns the keys and values, sorted by key.
    pub(crate) fn key_values(&self) -> impl Iterator<Item = (&str, &str)> {
        let values = self.values.values();
        values.map(|value| (&*value.key, &*value.text))
    }

    fn insert(&mut self, value: Value) {
        self.version = value.version;
        self.values.insert(Arc::clone(&value.key), value);
    }
}

/// The records of this process, and of at most [`PROCESSES_MAX`] others.
pub(crate) struct Records {
    local_process: Process,
    local: Record,
    pub(crate) others: BTreeMap<Process, Record>,
    /// The highest heartbeat and version that peers have listed for this process.
    listed: (u64, u64),
    round: u64,
}

impl Records {
    pub(crate) fn new(local_process: Process) -> Self {
        Self {
            local_process,
            local: Record::default(),
            others: BTreeMap::new(),
            listed: (0, 0),
            round: 0,
        }
    }

    /// Advances the local heartbeat, and drops expired processes.
    ///
    /// It also overrides false gossip about this process, which no other can detect. A peer with
    /// too high a heartbeat or version would ignore the real ones until they caught up.
    pub(crate) fn start_round(&mut self) {
        self.round += 1;
        self.others
            .retain(|_, record| self.round - record.listed_in < KEPT_ROUNDS);
        let (heartbeat, version) = self.listed;
        let local = &mut self.local;
        if heartbeat > local.heartbeat || version > local.version {
            warn!(
                heartbeat,
                version, "peers report a state that this node never sent; overriding it"
            );
        }
        local.heartbeat = local.heartbeat.max(heartbeat) + 1;
        if version > local.version {
            local.version = version;
            for value in local.values.values_mut() {
                local.version += 1;
                value.version = local.version;
            }
        }
    }

    /// Sets a value of this process.
    pub(crate) fn set(&mut self, key: &str, text: &str) {
        let current = self.local.values.get(key);
        if current.is_none_or(|value| *value.text != *text) {
            self.local.insert(Value {
                key: key.into(),
                text: text.into(),
                version: self.local.version + 1,
            });
        }
    }

    fn gossiped(&self) -> impl Iterator<Item = (&Process, &Record)> {
        let others = self.others.iter();
        let others = others.filter(|(_, record)| self.round - record.advanced_in < GOSSIPED_ROUNDS);
        others.chain([(&self.local_process, &self.local)])
    }

    pub(crate) fn digest(&self) -> Vec<Summary> {
        let summary = |(process, record): (&Process, &Record)| Summary {
            process: *process,
            heartbeat: record.heartbeat,
            version: record.version,
        };
        self.gossiped().map(summary).collect()
    }

    /// Takes the heartbeats from a peer's digest. Returns whether all its processes had room.
    pub(crate) fn apply_digest(&mut self, digest: &[Summary]) -> bool {
        let mut all_fit = true;
        for summary in digest {
            if summary.process == self.local_process {
                self.listed.0 = self.listed.0.max(summary.heartbeat);
                self.listed.1 = self.listed.1.max(summary.version);
            } else if self.others.len() < PROCESSES_MAX
                || self.others.contains_key(&summary.process)
            {
                let record = self.others.entry(summary.process).or_default();
                record.listed_in = self.round;
                if summary.heartbeat > record.heartbeat {
                    record.heartbeat = summary.heartbeat;
                    record.advanced_in = self.round;
                }
            } else {
                all_fit = false;
            }
        }
        all_fit
    }

    /// Whether the sender of `digest` has missed several heartbeats that have arrived here.
    pub(crate) fn is_ahead_of(&self, digest: &[Summary]) -> bool {
        digest.iter().any(|summary| {
            let record = self.others.get(&summary.process);
            let record = record.or((summary.process == self.local_process).then_some(&self.local));
            record.is_some_and(|record| record.heartbeat > summary.heartbeat + USUAL_LAG_MAX)
        })
    }

    /// Returns what the sender of `digest` lacks. The process on which it is furthest behind comes
    /// first, so that full messages starve none.
    pub(crate) fn delta(&self, digest: &[Summary]) -> Vec<Update> {
        let version = |summary: &Summary| (summary.process, summary.version);
        let versions: BTreeMap<Process, u64> = digest.iter().map(version).collect();
        let update = |(process, record): (&Process, &Record)| {
            let after = versions.get(process).copied().unwrap_or(0);
            let newer = record.values.values().filter(|value| value.version > after);
            let mut values: Vec<Value> = newer.cloned().collect();
            values.sort_unstable_by_key(|value| value.version);
            (!values.is_empty()).then_some(Update {
                process: *process,
                after,
                values,
            })
        };
        let mut delta: Vec<Update> = self.gossiped().filter_map(update).collect();
        delta.sort_by_key(|update| {
            let last = update.values.last();
            Reverse(last.map(|value| value.version - update.after))
        });
        delta
    }

    /// Takes the values from a peer's delta, except where that would leave a gap.
    pub(crate) fn apply_delta(&mut self, delta: Vec<Update>) {
        for update in delta {
            if let Some(record) = self.others.get_mut(&update.process)
                && update.after <= record.version
            {
                for value in update.values {
                    if value.version > record.version {
                        record.insert(value);
                    }
                }
            }
        }
    }
}
