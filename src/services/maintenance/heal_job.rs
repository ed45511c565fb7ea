//! Heals the keys of one bucket for an operator, a batch at a time.

use std::collections::VecDeque;

use futures_util::future::{BoxFuture, join_all};
use store::{Error, HealDepth, KeyHealReport, Store};
use types::{BucketId, ObjectKey, RecordHeader};

use crate::version_pages::{KeyVersion, VersionPages};

/// Number of keys healed concurrently, so that their commits share the drives' group commits.
const BATCH_SIZE: usize = 16;
/// A batch ends at this size of its objects, because other heal jobs and a pause wait for it.
const BATCH_BYTES: u64 = 64 << 20;

/// A key, its newest version, and the result of healing it.
pub type KeyHealResult = (ObjectKey, RecordHeader, Result<KeyHealReport, Error>);

/// Heals all keys under a prefix. Incomplete uploads are left to the heal scan.
pub struct HealJob<'a> {
    store: &'a Store,
    bucket: BucketId,
    depth: HealDepth,
    dry_run: bool,
    pages: VersionPages<'a>,
    /// The rest of the last page.
    pending: VecDeque<KeyVersion>,
}

impl<'a> HealJob<'a> {
    /// Creates a job. Call [`Self::heal_batch`] repeatedly to run it.
    pub fn new(store: &'a Store, bucket: BucketId, prefix: &str, depth: HealDepth) -> Self {
        Self {
            store,
            bucket,
            depth,
            dry_run: false,
            pages: VersionPages::new(store, bucket, prefix),
            pending: VecDeque::new(),
        }
    }

    /// Sets whether the job only reports damage instead of repairing it.
    #[must_use]
    pub fn with_dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Skips the keys up to and including `key`.
    pub fn start_after(&mut self, key: &str) {
        self.pages.start_after(key);
    }

    /// Heals the next batch of keys, or returns `None` when finished.
    ///
    /// # Errors
    ///
    /// Fails if the bucket cannot be listed. Errors for individual keys are part of the result.
    pub fn heal_batch(&mut self) -> BoxFuture<'_, Result<Option<Vec<KeyHealResult>>, Error>> {
        Box::pin(async move {
            while self.pending.is_empty() {
                let Some(mut page) = self.pages.next_page().await? else {
                    return Ok(None);
                };
                // Heal covers all versions of a key.
                page.dedup_by(|next, newest| next.0 == newest.0);
                if let Some((key, _)) = page.last() {
                    self.pages.start_after(key);
                }
                self.pending = page.into();
            }
            let mut heals = Vec::new();
            let Self {
                store,
                bucket,
                depth,
                dry_run,
                ..
            } = *self;
            let mut bytes = 0;
            while heals.len() < BATCH_SIZE
                && bytes < BATCH_BYTES
                && let Some((key, header)) = self.pending.pop_front()
            {
                bytes += header.size;
                let key = ObjectKey::parse(&key)?;
                heals.push(async move {
                    let result = if dry_run {
                        store.healer().dry_run(bucket, &key, depth).await
                    } else {
                        store.healer().heal(bucket, &key, depth).await
                    };
                    (key, header, result)
                });
            }
            Ok(Some(join_all(heals).await))
        })
    }
}
