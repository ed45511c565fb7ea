//! Operator-requested healing, which runs immediately and without throttling.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use store::{Error, HealDepth, KeyHealReport, ListedVersion, Store};
use types::{BucketId, ObjectKey, RecordHeader};

use crate::version_pages::VersionPages;

/// Number of keys healed concurrently, so that their commits share the drives' group commits.
const BATCH_SIZE: usize = 16;

/// A key, its newest version, and the result of healing it.
pub type KeyHealResult = (ObjectKey, RecordHeader, Result<KeyHealReport, Error>);

/// Heals all keys under a prefix. Incomplete uploads are left to the heal scan.
pub struct HealJob<'a> {
    store: &'a Store,
    bucket: BucketId,
    depth: HealDepth,
    dry_run: bool,
    pages: VersionPages<'a>,
    /// The keys of the last page that are still to be healed.
    pending: Vec<(ObjectKey, RecordHeader)>,
    last_key: Option<Arc<str>>,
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
            pending: Vec::new(),
            last_key: None,
        }
    }

    /// Sets whether the job only reports damage instead of repairing it.
    #[must_use]
    pub fn with_dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Heals the next batch of keys, or returns `None` when finished.
    ///
    /// # Errors
    ///
    /// Fails if the bucket cannot be listed. Errors for individual keys are part of the result.
    pub fn heal_batch(&mut self) -> BoxFuture<'_, Result<Option<Vec<KeyHealResult>>, Error>> {
        Box::pin(async move {
            while self.pending.is_empty() {
                let Some(page) = self.pages.next_page().await? else {
                    return Ok(None);
                };
                for entry in page {
                    if let ListedVersion::Version { key, header, .. } = entry
                        && self.last_key.as_ref() != Some(&key)
                    {
                        self.pending.push((ObjectKey::parse(&key)?, header));
                        self.last_key = Some(key);
                    }
                }
            }
            let batch = self.pending.drain(..self.pending.len().min(BATCH_SIZE));
            let (store, bucket, depth, dry_run) =
                (self.store, self.bucket, self.depth, self.dry_run);
            let heal = |(key, header): (ObjectKey, RecordHeader)| async move {
                let result = match dry_run {
                    true => store.healer().dry_run(bucket, &key, depth).await,
                    false => store.healer().heal(bucket, &key, depth).await,
                };
                (key, header, result)
            };
            let batch: Vec<_> = batch.map(heal).collect();
            Ok(Some(join_all(batch).await))
        })
    }
}
