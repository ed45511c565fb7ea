//! A size-limited cache of verified index blocks, for point reads.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::encryption::RunId;

const SHARDS: usize = 8;

type BlockId = (RunId, u64);

/// The block cache for all runs of a drive. It uses CLOCK eviction: a block that was read since the
/// hand last passed stays for another round.
pub(crate) struct BlockCache {
    shards: [Mutex<Shard>; SHARDS],
}

#[derive(Default)]
struct Shard {
    max_bytes: usize,
    bytes: usize,
    slot_by_id: HashMap<BlockId, usize>,
    slots: Vec<Slot>,
    harness: usize,
}

struct Slot {
    id: BlockId,
    block: Arc<[u8]>,
    referenced: bool,
}

impl BlockCache {
    /// Creates a cache for at most `max_bytes` of block data.
    pub(crate) fn new(max_bytes: usize) -> Self {
        let shard = || {
            Mutex::new(Shard {
                max_bytes: max_bytes / SHARDS,
                ..Shard::default()
            })
        };
        Self {
            shards: std::array::from_fn(|_| shard()),
        }
    }

    /// Returns the block if it is cached.
    pub(super) fn get(&self, run: RunId, block: u64) -> Option<Arc<[u8]>> {
        let mut shard = self.shard(block).lock();
        let index = *shard.slot_by_id.get(&(run, block))?;
        let slot = shard.slots.get_mut(index)?;
        slot.referenced = true;
        Some(Arc::clone(&slot.block))
    }

    /// Inserts a verified block, evicting others if necessary.
    pub(super) fn insert(&self, run: RunId, block: u64, bytes: &Arc<[u8]>) {
        self.shard(block).lock().insert((run, block), bytes);
    }

    fn shard(&self, block: u64) -> &Mutex<Shard> {
        &self.shards[usize::try_from(block).unwrap_or(0) % SHARDS]
    }
}

impl Shard {
    fn insert(&mut self, id: BlockId, block: &Arc<[u8]>) {
        if block.len() > self.max_bytes || self.slot_by_id.contains_key(&id) {
            return;
        }
        while self.bytes + block.len() > self.max_bytes && !self.slots.is_empty() {
            self.evict_one();
        }
        self.bytes += block.len();
        self.slot_by_id.insert(id, self.slots.len());
        self.slots.push(Slot {
            id,
            block: Arc::clone(block),
            referenced: false,
        });
    }

    fn evict_one(&mut self) {
        loop {
            self.harness = if self.harness >= self.slots.len() {
                0
            } else {
                self.harness
            };
            let slot = &mut self.slots[self.harness];
            if !std::mem::take(&mut slot.referenced) {
                break;
            }
            self.harness += 1;
        }
        let evicted = self.slots.swap_remove(self.harness);
        self.bytes -= evicted.block.len();
        self.slot_by_id.remove(&evicted.id);
        if let Some(moved) = self.slots.get(self.harness) {
            self.slot_by_id.insert(moved.id, self.harness);
        }
        self.harness += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn respects_size_limit_and_keeps_referenced_blocks() {
        let cache = BlockCache::new(SHARDS * 1000);
        let block = |byte: u8| -> Arc<[u8]> { vec![byte; 100].into() };
        for number in 0..400u64 {
            cache.insert(
                RunId(1),
                number,
                &block(u8::try_from(number % 256).unwrap()),
            );
            assert!(
                cache
                    .get(RunId(1), 3)
                    .is_some_and(|found| number < 3 || found[0] == 3)
                    || number < 3
            );
            let bytes: usize = cache.shards.iter().map(|shard| shard.lock().bytes).sum();
            assert!(bytes <= SHARDS * 1000);
        }
        assert!(cache.get(RunId(2), 3).is_none(), "another run's block");
        for number in 0..400u64 {
            if let Some(found) = cache.get(RunId(1), number) {
                assert_eq!(u64::from(found[0]), number % 256);
            }
        }
        cache.insert(RunId(1), 1000, &vec![0; 1001].into());
        assert!(cache.get(RunId(1), 1000).is_none(), "larger than a shard");
    }
}
