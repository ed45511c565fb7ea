//! Registers with a shard that was found bad, and is not known to be good again: the hints that no recount can replace.
//!
//! A recount reads no shard, and would find them whole: it reads those that are listed here, until they are
//! good or gone. The drives of the node that knows of them keep the list, and that node tells whoever holds their slots. So
//! neither a restart nor another holder makes a store healed that was known not to be (decision 0018).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use drive::{KeySpace, RecordKey};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use types::Slot;

use crate::error::Error;
use crate::heal::{HealDepth, KeyHealReport};
use crate::location::locate_record;
use crate::set::ErasureSet;
use crate::store::Store;

/// Each recount reads them all. Those that find no room are left to the next read, or scrub.
const MAX_UNHEALED_KEYS: usize = 10_000;
/// Under which name the drives keep some, each as `set (4) ‖ length (2) ‖ register`, big endian; and up to how many bytes.
const CHECKPOINT_NAME: &str = "store/unhealed";
const MAX_CHECKPOINT_LEN: usize = 32 << 10;

/// Why a register is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnhealedState {
    /// A read met a bad shard, and heal has not heard all drives since.
    Suspected,
    /// Heal could not make it whole.
    Unrepaired,
}

/// A bounded list of registers.
#[derive(Default)]
pub(crate) struct UnhealedKeys(Mutex<BTreeMap<Box<[u8]>, UnhealedState>>);

impl UnhealedKeys {
    /// Notes what heal has left, if need be in place of one that was only met, or else of any. Says whether that is new.
    fn mark_unrepaired(&self, record_key: &RecordKey) -> bool {
        let mut entries = self.0.lock();
        if entries.len() == MAX_UNHEALED_KEYS && !entries.contains_key(record_key.as_bytes()) {
            let evicted = entries
                .extract_if(.., |_, state| *state == UnhealedState::Suspected)
                .next();
            evicted.or_else(|| entries.pop_first());
        }
        entries.insert(record_key.as_bytes().into(), UnhealedState::Unrepaired)
            != Some(UnhealedState::Unrepaired)
    }

    fn mark_suspected(&self, record_key: &RecordKey) {
        let mut entries = self.0.lock();
        if entries.len() < MAX_UNHEALED_KEYS {
            let name = record_key.as_bytes().into();
            entries.entry(name).or_insert(UnhealedState::Suspected);
        }
    }

    fn remove(&self, record_key: &RecordKey) {
        self.0.lock().remove(record_key.as_bytes());
    }

    /// Of a register's bytes, as a scan gives them.
    pub(crate) fn get(&self, record_key: &[u8]) -> Option<UnhealedState> {
        self.0.lock().get(record_key).copied()
    }

    /// Whether heal has examined the register and could not repair it.
    pub(crate) fn is_unrepaired(&self, record_key: &RecordKey) -> bool {
        self.get(record_key.as_bytes()) == Some(UnhealedState::Unrepaired)
    }

    /// Returns up to `limit` unrepaired objects, starting at an index key.
    pub(crate) fn objects_from(&self, start: &[u8], limit: usize) -> Vec<RecordKey> {
        let entries = self.0.lock();
        entries
            .range(Box::<[u8]>::from(start)..)
            .filter(|(_, reason)| **reason == UnhealedState::Unrepaired)
            .filter_map(|(name, _)| RecordKey::from_bytes(name))
            .filter(|record_key| record_key.space() == KeySpace::Objects)
            .take(limit)
            .collect()
    }

    fn keys(&self) -> Vec<Box<[u8]>> {
        self.0.lock().keys().cloned().collect()
    }
}

impl ErasureSet {
    /// A read has met a bad shard or row: it is counted, healed soon, and not forgotten until then.
    pub(crate) fn report_corruption(&self, record_key: &Arc<RecordKey>, slot: Slot) {
        self.counters.count_bad_shard();
        self.unhealed.mark_suspected(record_key);
        self.heal_queue.push(record_key, slot, HealDepth::Shards);
    }

    /// Sees to it that no recount passes by what the holder's heal has left undone though its rows agree.
    pub(crate) fn record_heal_result(
        &self,
        record_key: &RecordKey,
        report: &Result<KeyHealReport, Error>,
    ) {
        match report {
            Ok(report) if report.clean => self.unhealed.remove(record_key),
            Ok(report) if self.only_offline_drives_stale(report) => {}
            _ if self.unhealed.mark_unrepaired(record_key) => self.heal_queue.request_scan(),
            _ => {}
        }
    }

    /// Another holder was asked to read the shards of a register. It remembers what it found, but not of a drive that is away.
    pub(crate) fn record_remote_heal_result(
        &self,
        record_key: &RecordKey,
        report: &Result<KeyHealReport, Error>,
    ) {
        let is_handed_over = match report {
            Ok(report) => self.offline_count() == 0 || !self.only_offline_drives_stale(report),
            Err(error) => *error == Error::Damaged,
        };
        if is_handed_over {
            self.unhealed.remove(record_key);
        }
    }

    /// Of a drive that is away nothing is known, be it good or bad.
    fn only_offline_drives_stale(&self, report: &KeyHealReport) -> bool {
        !report.is_damaged() && report.stale.len() <= self.offline_count()
    }
}

impl Store {
    /// Takes up what an earlier process could not heal, by all drives: one that was away has an older list. Says what is
    /// kept, for [`Store::keep_unhealed`].
    pub fn load_unhealed(&self) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(async move {
            let lists: BTreeSet<_> = self
                .load_checkpoint_copies(CHECKPOINT_NAME)
                .await
                .into_iter()
                .collect();
            for list in &lists {
                let mut rest = list.as_ref();
                while let Some((number, record_key)) = decode_entry(&mut rest) {
                    if let Some(set) = self.sets.iter().find(|set| set.global_id == number) {
                        set.unhealed.mark_unrepaired(&record_key);
                    }
                }
            }
            lists.into_iter().flatten().collect()
        })
    }

    /// Has the drives keep what is not healed now, unless that is `kept` already.
    pub fn save_unhealed<'a>(&'a self, checkpoint: &'a mut Vec<u8>) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let lists = self.sets.iter().map(|set| (set.global_id, &set.unhealed));
            let current = encode_checkpoint(&lists.collect::<Vec<_>>());
            if current != *checkpoint {
                self.save_checkpoint(CHECKPOINT_NAME, current.clone()).await;
                *checkpoint = current;
            }
        })
    }

    /// Makes hints of what is not healed in the slots of others, which a recount here passes by: heal tells their holders.
    /// Not while a drive is away, whose return makes a recount due.
    pub fn queue_remote_unhealed(&self) {
        for set in self.sets.iter().filter(|set| set.offline_count() == 0) {
            let names = set.unhealed.keys();
            for record_key in names.iter().filter_map(|name| RecordKey::from_bytes(name)) {
                let slot = locate_record(self.deployment, &record_key)
                    .map(|(_, _, location)| location.slot);
                if let Some(slot) = slot.filter(|slot| !set.leaseholder.holds(*slot)) {
                    set.heal_queue
                        .push(&Arc::new(record_key), slot, HealDepth::Shards);
                }
            }
        }
    }
}

/// As much of the lists of these sets as is kept. What heal has left goes first: a failing drive has many shards that reads
/// meet, and they must not take the place of a loss.
fn encode_checkpoint(lists: &[(usize, &UnhealedKeys)]) -> Vec<u8> {
    let mut checkpoint = Vec::new();
    for wanted in [UnhealedState::Unrepaired, UnhealedState::Suspected] {
        for (number, list) in lists {
            for (record_key, _) in list.0.lock().iter().filter(|(_, state)| **state == wanted) {
                let lengths = u32::try_from(*number)
                    .ok()
                    .zip(u16::try_from(record_key.len()).ok());
                let Some((number, len)) = lengths.filter(|_| checkpoint.len() < MAX_CHECKPOINT_LEN)
                else {
                    return checkpoint;
                };
                checkpoint
                    .extend([&number.to_be_bytes()[..], &len.to_be_bytes(), record_key].concat());
            }
        }
    }
    checkpoint
}

fn decode_entry(bytes: &mut &[u8]) -> Option<(usize, RecordKey)> {
    let (number, rest) = bytes.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (record_key, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    *bytes = rest;
    let number = usize::try_from(u32::from_be_bytes(*number)).ok()?;
    Some((number, RecordKey::from_bytes(record_key)?))
}

#[cfg(test)]
mod tests {
    use types::{BucketId, ObjectKey};

    use super::{
        MAX_UNHEALED_KEYS, RecordKey, UnhealedKeys, UnhealedState, decode_entry, encode_checkpoint,
    };

    fn record_key(key: &str) -> RecordKey {
        RecordKey::object(BucketId::from_u64(1), &ObjectKey::parse(key).unwrap())
    }

    fn full_list() -> UnhealedKeys {
        let list = UnhealedKeys::default();
        list.mark_unrepaired(&record_key("a"));
        (0..MAX_UNHEALED_KEYS)
            .for_each(|number| list.mark_suspected(&record_key(&format!("m{number}"))));
        list
    }

    #[test]
    fn unrepaired_key_evicts_suspected_key() {
        let list = full_list();
        assert!(list.mark_unrepaired(&record_key("z")));
        assert_eq!(list.keys().len(), MAX_UNHEALED_KEYS);
        for key in ["a", "z"] {
            assert_eq!(
                list.get(record_key(key).as_bytes()),
                Some(UnhealedState::Unrepaired)
            );
        }
    }

    #[test]
    fn checkpoint_stores_unrepaired_keys_of_all_sets_first() {
        let (first, second) = (full_list(), full_list());
        second.mark_unrepaired(&record_key("z"));
        let checkpoint = encode_checkpoint(&[(0, &first), (1, &second)]);
        let mut rest = checkpoint.as_slice();
        for (number, key) in [(0, "a"), (1, "a"), (1, "z"), (0, "m0")] {
            assert_eq!(decode_entry(&mut rest), Some((number, record_key(key))));
        }
    }
}
