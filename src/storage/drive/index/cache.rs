//! A size-limited cache of verified index blocks, for point reads.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::encryption::RunId;

const SHARDS: usize = 8;
/// Filters and block tables do not shrink the cache below this many bytes.
const MIN_BLOCK_BYTES: usize = 1 << 20;
/// More bytes of blocks would only duplicate the page cache.
const MAX_BLOCK_BYTES: usize = 256 << 20;

type BlockId = (RunId, u64);

/// The block cache for all runs of a drive. It uses CLOCK eviction: a block that was read since the
/// hand last passed stays for another round.
pub(crate) struct BlockCache {
    shards: [Mutex<Shard>; SHARDS],
    budget: usize,
    /// Bytes of the filters and block tables of all open runs.
    resident: AtomicUsize,
}

#[derive(Default)]
struct Shard {
    bytes: usize,
    slot_by_id: HashMap<BlockId, usize>,
    slots: Vec<Slot>,
    hand: usize,
}

struct Slot {
    id: BlockId,
    block: Arc<[u8]>,
    referenced: bool,
}

impl BlockCache {
    /// Creates a cache that shares `budget` bytes with the filters and block tables of its runs.
    pub(crate) fn new(budget: usize) -> Self {
        Self {
            shards: Default::default(),
            budget,
            resident: AtomicUsize::new(0),
        }
    }

    /// Charges the filter and block table of a run to the budget, and evicts blocks to make space.
    pub(super) fn add_run(&self, bytes: usize) {
        self.resident.fetch_add(bytes, Ordering::Relaxed);
        for shard in &self.shards {
            shard.lock().shrink_to(self.shard_limit());
        }
    }

    /// Reverts [`Self::add_run`], and evicts the run's blocks.
    pub(super) fn remove_run(&self, run: RunId, bytes: usize) {
        self.resident.fetch_sub(bytes, Ordering::Relaxed);
        for shard in &self.shards {
            let mut shard = shard.lock();
            for index in (0..shard.slots.len()).rev() {
                if shard.slots[index].id.0 == run {
                    shard.remove(index);
                }
            }
        }
    }

    fn shard_limit(&self) -> usize {
        let free = self
            .budget
            .saturating_sub(self.resident.load(Ordering::Relaxed));
        free.clamp(MIN_BLOCK_BYTES.min(self.budget), MAX_BLOCK_BYTES) / SHARDS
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
        self.shard(block)
            .lock()
            .insert((run, block), bytes, self.shard_limit());
    }

    fn shard(&self, block: u64) -> &Mutex<Shard> {
        &self.shards[usize::try_from(block).unwrap_or(0) % SHARDS]
    }
}

impl Shard {
    fn insert(&mut self, id: BlockId, block: &Arc<[u8]>, max_bytes: usize) {
        if block.len() > max_bytes || self.slot_by_id.contains_key(&id) {
            return;
        }
        self.shrink_to(max_bytes - block.len());
        self.bytes += block.len();
        self.slot_by_id.insert(id, self.slots.len());
        self.slots.push(Slot {
            id,
            block: Arc::clone(block),
            referenced: false,
        });
    }

    fn shrink_to(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            self.evict_one();
        }
    }

    fn evict_one(&mut self) {
        loop {
            self.hand = if self.hand >= self.slots.len() {
                0
            } else {
                self.hand
            };
            let slot = &mut self.slots[self.hand];
            if !std::mem::take(&mut slot.referenced) {
                break;
            }
            self.hand += 1;
        }
        self.remove(self.hand);
        self.hand += 1;
    }

    fn remove(&mut self, index: usize) {
        let evicted = self.slots.swap_remove(index);
        self.bytes -= evicted.block.len();
        self.slot_by_id.remove(&evicted.id);
        if let Some(moved) = self.slots.get(index) {
            self.slot_by_id.insert(moved.id, index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_displace_blocks_down_to_minimum() {
        let cache = BlockCache::new(4 << 20);
        let block: Arc<[u8]> = vec![0; 16 << 10].into();
        let fill = || (0..1000).for_each(|number| cache.insert(RunId(1), number, &block));
        let bytes = || {
            cache
                .shards
                .iter()
                .map(|shard| shard.lock().bytes)
                .sum::<usize>()
        };
        fill();
        cache.add_run(1 << 20);
        assert_eq!(bytes(), 3 << 20);
        cache.add_run(9 << 20);
        fill();
        assert_eq!(bytes(), MIN_BLOCK_BYTES);
        cache.remove_run(RunId(2), 9 << 20);
        fill();
        assert_eq!(bytes(), 3 << 20);
        cache.remove_run(RunId(1), 1 << 20);
        assert_eq!(bytes(), 0);
    }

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
