//! Counts the writes in progress per bucket, so that bucket deletion can wait for them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use types::BucketId;

/// The number of writes in progress, by bucket.
#[derive(Default)]
pub(crate) struct ActiveWrites(Mutex<HashMap<BucketId, usize>>);

impl ActiveWrites {
    pub(crate) fn start(self: &Arc<Self>, bucket: BucketId) -> BucketWriteGuard {
        *self.0.lock().entry(bucket).or_default() += 1;
        BucketWriteGuard {
            writes: Arc::clone(self),
            bucket,
        }
    }

    pub(crate) fn has_writes(&self, bucket: BucketId) -> bool {
        self.0.lock().contains_key(&bucket)
    }
}

/// Counts a write to a bucket as in progress until it is dropped.
pub struct BucketWriteGuard {
    writes: Arc<ActiveWrites>,
    bucket: BucketId,
}

impl BucketWriteGuard {
    pub(crate) fn bucket(&self) -> BucketId {
        self.bucket
    }
}

impl Drop for BucketWriteGuard {
    fn drop(&mut self) {
        let mut writes = self.writes.0.lock();
        if let Some(count) = writes.get_mut(&self.bucket) {
            *count -= 1;
            if *count == 0 {
                writes.remove(&self.bucket);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_removed_when_last_write_ends() {
        let (writes, bucket) = (Arc::new(ActiveWrites::default()), BucketId::from_u64(1));
        let (first, second) = (writes.start(bucket), writes.start(bucket));
        drop(first);
        assert!(writes.has_writes(bucket) && !writes.has_writes(BucketId::from_u64(2)));
        drop(second);
        assert!(!writes.has_writes(bucket));
    }
}
