//! Limits the memory and the unfinished files of a namespace's repairs.

use std::sync::Arc;

use drive::UploadPool;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const MIB: u64 = 1 << 20;
/// The least memory per partition in bytes, which repairs keep however busy uploads are.
const MEMORY_MIN: u64 = 32 * MIB;
/// The most memory per partition in bytes.
const MEMORY_MAX: u64 = 144 * MIB;
/// How many large extents share that memory. The disks read one while another is decoded.
const LARGE_EXTENTS: u64 = 2;
/// Bounds on one read or write in bytes. At the upper one, a hard disk seeks a sixth of the time.
const TRANSFER_LEN_MIN: u64 = MIB;
const TRANSFER_LEN_MAX: u64 = 8 * MIB;
/// The extents per partition that may be between their start and the sync of their files. This is
/// several sync groups of a drive, so that one is written while another is synced.
pub(crate) const OPEN_EXTENTS: usize = 64;

/// The resources of the repairs of one namespace.
///
/// Repairs use more than [`MEMORY_MIN`] only as far as uploads leave their own memory unused.
pub(crate) struct RepairBudget {
    upload_pool: UploadPool,
    /// The memory per partition in bytes while there are no uploads.
    idle_memory: u64,
    /// One permit per byte of that.
    memory: Arc<Semaphore>,
    /// Held by the one repair that waits for `memory`, so that it sees the uploads' current use.
    turn: Mutex<()>,
    extents: Semaphore,
}

/// How the shard files of one extent are read and written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Transfers {
    /// The most bytes per read. Two reads of a source are in memory at a time.
    pub(crate) read_len: usize,
    /// The most bytes per write.
    pub(crate) write_len: usize,
}

impl RepairBudget {
    pub(crate) fn new(upload_pool: UploadPool, partitions: usize) -> Self {
        let idle_memory = (upload_pool.capacity() / 2).clamp(MEMORY_MIN, MEMORY_MAX);
        Self {
            upload_pool,
            idle_memory,
            memory: Arc::new(Semaphore::new(to_usize(idle_memory) * partitions)),
            turn: Mutex::default(),
            extents: Semaphore::new(OPEN_EXTENTS * partitions),
        }
    }

    /// Waits until another extent may start its files.
    pub(crate) async fn admit_extent(&self) -> Option<SemaphorePermit<'_>> {
        self.extents.acquire().await.ok()
    }

    /// Waits for the memory to transfer `files` shard files of `file_len` bytes, in reads of at most
    /// `read_len_max` bytes.
    pub(crate) async fn reserve(
        &self,
        files: usize,
        file_len: u64,
        read_len_max: u64,
    ) -> (Transfers, Option<OwnedSemaphorePermit>) {
        let _turn = self.turn.lock().await;
        let unused = self.idle_memory.saturating_sub(self.upload_pool.used());
        let memory = unused.max(MEMORY_MIN);
        let per_file = memory / LARGE_EXTENTS / files.max(1) as u64;
        let read_len_max = read_len_max.min(TRANSFER_LEN_MAX);
        let read_len = if file_len <= per_file.min(read_len_max) {
            file_len
        } else {
            (per_file / 2).max(TRANSFER_LEN_MIN).min(read_len_max)
        };
        let buffered = file_len.min(2 * read_len);
        // While less memory is available, each byte costs more permits.
        let permits = (buffered * files as u64).min(memory) * self.idle_memory / memory;
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.memory).acquire_many_owned(permits).await;
        let transfers = Transfers {
            read_len: to_usize(read_len),
            write_len: to_usize(buffered.min(TRANSFER_LEN_MAX)),
        };
        (transfers, permit.ok())
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Returns how many extents with 13 files proceed at once, and the MiB of their reads and writes.
    fn capacity(budget: &RepairBudget, file_mib: u64, read_mib_max: u64) -> (usize, usize, usize) {
        let reserve = || budget.reserve(13, file_mib * MIB, read_mib_max * MIB);
        let held = Vec::from_iter(std::iter::from_fn(|| reserve().now_or_never()));
        let (transfers, _) = &held[0];
        (
            held.len(),
            transfers.read_len >> 20,
            transfers.write_len >> 20,
        )
    }

    #[test]
    fn transfers_are_as_long_as_memory_for_two_extents_allows() {
        let budget = RepairBudget::new(UploadPool::new(1024 * MIB), 1);
        assert_eq!(capacity(&budget, 1, 99), (11, 1, 1));
        assert_eq!(capacity(&budget, 5, 99), (2, 5, 5));
        assert_eq!(capacity(&budget, 5, 2), (2, 2, 4));
        assert_eq!(capacity(&budget, 400, 99), (2, 2, 5));
        let small = RepairBudget::new(UploadPool::new(0), 1);
        assert_eq!(capacity(&small, 400, 99), (1, 1, 2));
    }

    #[tokio::test]
    async fn memory_shrinks_to_its_minimum_while_uploads_use_theirs() {
        let pool = UploadPool::new(288 * MIB);
        let budget = RepairBudget::new(pool.clone(), 1);
        let _upload = pool.acquire(200 << 20).await.unwrap();
        assert_eq!(capacity(&budget, 1, 99), (2, 1, 1));
        assert_eq!(capacity(&budget, 5, 99), (1, 1, 2));
    }
}
