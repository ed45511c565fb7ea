//! Heals the keys of one bucket for an operator, a batch at a time.

use futures_util::future::{BoxFuture, join_all};
use store::{Error, HealDepth, KeyHealReport, Store};
use types::{BucketId, ObjectKey, RecordHeader};

use crate::runner::Progress;
use crate::walk::Walk;
use crate::walk::versions::{KeyVersion, VersionCursor};

/// Number of keys healed concurrently, so that their commits share the drives' group commits.
const BATCH_SIZE: usize = 16;
/// A batch ends at this size of its objects, because other heal jobs and a pause wait for it.
const BATCH_BYTES: u64 = 64 << 20;

/// A key, its newest version, and the result of healing it.
pub type KeyHealResult = (String, RecordHeader, Result<KeyHealReport, Error>);

/// Heals all keys under a prefix. Incomplete uploads are left to the heal scan.
pub struct HealJob<'a> {
    store: &'a Store,
    bucket: BucketId,
    depth: HealDepth,
    dry_run: bool,
    walk: Walk<VersionCursor, KeyVersion>,
}

impl<'a> HealJob<'a> {
    /// Creates a job for the keys that follow `after`. Call [`Self::heal_batch`] repeatedly to run it.
    pub fn new(
        store: &'a Store,
        bucket: BucketId,
        prefix: &str,
        after: Option<&str>,
        depth: HealDepth,
    ) -> Self {
        Self {
            store,
            bucket,
            depth,
            dry_run: false,
            // Heal covers all versions of a key.
            walk: Walk::new(VersionCursor::new(bucket, prefix, after).newest_only()),
        }
    }

    /// Sets whether the job only reports damage instead of repairing it.
    #[must_use]
    pub fn with_dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Heals and counts the next batch of keys, or returns `None` when finished.
    ///
    /// # Errors
    ///
    /// Fails if the bucket cannot be listed. Errors for individual keys are part of the result.
    pub fn heal_batch<'b>(
        &'b mut self,
        progress: &'b Progress,
    ) -> BoxFuture<'b, Result<Option<Vec<KeyHealResult>>, Error>> {
        Box::pin(async move {
            if self.walk.is_finished() {
                return Ok(None);
            }
            let store = self.store;
            self.walk.read_page(|cursor| cursor.list(store)).await?;
            let mut batch = Vec::new();
            let mut bytes = 0;
            while batch.len() < BATCH_SIZE
                && bytes < BATCH_BYTES
                && let Some(version) = self.walk.pending.pop_front()
            {
                bytes += version.header.size;
                batch.push(version);
            }
            let job = &*self;
            let heals = Vec::from_iter(batch.into_iter().map(|version| async move {
                let result = job.heal(&version.key).await;
                (version.key.to_string(), version.header, result)
            }));
            let results = join_all(heals).await;
            self.walk.advance(progress);
            Ok(Some(results))
        })
    }

    async fn heal(&self, key: &str) -> Result<KeyHealReport, Error> {
        let (healer, key) = (self.store.healer(), ObjectKey::parse(key)?);
        if self.dry_run {
            healer.dry_run(self.bucket, &key, self.depth).await
        } else {
            healer.heal(self.bucket, &key, self.depth).await
        }
    }
}
