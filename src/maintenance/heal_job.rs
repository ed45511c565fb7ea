//! Healing what an operator names, now and as fast as the drives allow.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use store::{Error, HealDepth, KeyHealReport, ListedVersion, Store};
use types::{BucketId, ObjectKey, RecordHeader};

use crate::version_pages::VersionPages;

/// Keys that are healed side by side: their commits share the drives' batches.
const BATCH_SIZE: usize = 16;

/// What became of a key: its newest version, and what heal found.
pub type KeyHealResult = (ObjectKey, RecordHeader, Result<KeyHealReport, Error>);

/// Heals all keys of a bucket that begin so. What is left of uploads is for the recount.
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
    /// Nothing is healed yet.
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

    /// Only tells what there is to heal, if it is a dry run.
    #[must_use]
    pub fn with_dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    /// Heals some more keys. `None` at the end.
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
                    true => store.heal_dry_run(bucket, &key, depth).await,
                    false => store.heal(bucket, &key, depth).await,
                };
                (key, header, result)
            };
            let batch: Vec<_> = batch.map(heal).collect();
            Ok(Some(join_all(batch).await))
        })
    }
}
