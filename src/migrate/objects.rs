//! Walks the listings of a bucket on both deployments, and hands each differing key to a worker.

mod diff;
mod hidden;
mod resolve;
mod transfer;

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use s3_client::{Error, ListedVersion, S3Client, VersionLister};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use types::Timestamp;

use self::diff::{Delta, NANOS_PER_MILLI, diff};
use self::hidden::PatternBuilder;
use self::transfer::KeyPair;
use crate::context::{Context, Mode, OwnData};
use crate::report::{FindingKind, Phase};

/// How many versions of a listing are read ahead, unless one key has more.
const READ_AHEAD_VERSIONS: usize = 1000;
/// The page size for listing a single key.
const KEY_PAGE_LEN: u32 = 100;
/// How many hidden keys of a bucket are migrated.
const HIDDEN_KEYS_MAX: usize = 100_000;
/// How many of the target's own versions are named per bucket.
const OWN_VERSIONS_NAMED_MAX: u64 = 10;
/// Up to this many removals from a bucket are plausible, whatever its size.
const PLAUSIBLE_REMOVALS: u64 = 100;

/// All versions of one key, newest first.
type Versions = Vec<ListedVersion>;

/// What the scan found in a bucket.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of versions on the source.
    source_versions: u64,
    /// The number of versions on the target.
    target_versions: u64,
    /// The number of versions to copy or update.
    writes: u64,
    /// The number of versions that were deleted from the source since they were copied.
    removals: u64,
    /// How many more versions the copy may remove.
    removal_budget: u64,
    /// Whether something differs that a copy does not change.
    has_obstacles: bool,
    /// Whether a migration has written to the target's bucket.
    pub(crate) has_imports: bool,
    /// Whether the verification found versions missing, or could not finish.
    pub(crate) is_incomplete: bool,
    /// The number of versions that the target's own clients wrote.
    pub(crate) own_versions: u64,
    /// The master keys of the SSE-KMS versions to copy.
    pub(crate) master_keys: BTreeSet<String>,
    hidden_keys: BTreeSet<String>,
    /// Why the search for hidden keys is incomplete.
    hidden_search_error: Option<String>,
}

/// A bucket of the source, and what is known about its counterpart.
pub(crate) struct Bucket {
    pub(crate) context: Arc<Context>,
    pub(crate) name: String,
    /// Whether the target had the bucket at the time of the scan.
    pub(crate) existed: bool,
    /// Whether the imported versions on the target come from this source.
    pub(crate) is_owned: bool,
    pub(crate) is_versioned: bool,
    /// Whether lifecycle rules on the target may have created delete markers.
    pub(crate) has_lifecycle: bool,
    pub(crate) tally: Mutex<Tally>,
}

impl Bucket {
    /// Returns whether the scan found something to copy, update or remove.
    pub(crate) fn has_work(&self) -> bool {
        let tally = self.tally.lock();
        tally.writes + tally.removals > 0
    }

    /// Returns whether the scan found no difference, so that it serves as the verification.
    pub(crate) fn is_verified(&self) -> bool {
        !self.has_work() && !self.tally.lock().has_obstacles && !self.context.options.verifies_bytes
    }

    /// Compares the bucket on both deployments, and treats each difference as `phase` requires.
    ///
    /// # Errors
    ///
    /// Fails if a listing fails or a deployment stops responding. Other errors are reported.
    pub(crate) async fn walk(self: Arc<Self>, phase: Phase) -> Result<(), Error> {
        let mut walk = Walk {
            bucket: Arc::clone(&self),
            phase,
            tasks: JoinSet::new(),
        };
        walk.merge_listings().await?;
        walk.finish().await?;
        let hidden_keys = self.tally.lock().hidden_keys.clone();
        for key in hidden_keys {
            let bucket = Arc::clone(&self);
            walk.spawn(async move { bucket.resolve_hidden(phase, &key).await })
                .await?;
        }
        walk.finish().await?;
        if phase == Phase::Scan {
            self.conclude_scan();
        }
        Ok(())
    }

    /// Decides how many versions the copy may remove, and reports what the scan had to leave open.
    fn conclude_scan(&self) {
        let (mut tally, options) = (self.tally.lock(), &self.context.options);
        let plausible = match tally.source_versions {
            0 => 0,
            _ => PLAUSIBLE_REMOVALS.max(tally.target_versions / 2),
        };
        let (reporter, removals) = (&self.context.reporter, tally.removals);
        let subject = format!("bucket {}", self.name);
        tally.removal_budget = match options.own_data {
            OwnData::Overwrite => u64::MAX,
            OwnData::Refuse if removals > plausible => {
                let message = format!(
                    "{removals} of its {} versions were deleted from the source. They are kept in \
                     case that was a mistake; --overwrite removes them",
                    tally.target_versions
                );
                reporter.report(FindingKind::Difference, &subject, message);
                0
            }
            OwnData::Refuse => plausible,
            OwnData::Keep => 0,
        };
        if options.mode == Mode::Check {
            reporter.count(|it| it.versions_removed += removals.min(tally.removal_budget));
        }
        if options.own_data == OwnData::Keep && tally.own_versions > 0 {
            let message = format!("the target's own versions are kept: {}", tally.own_versions);
            reporter.report(FindingKind::Warning, &subject, message);
        }
        if let Some(error) = &tally.hidden_search_error {
            let message = format!(
                "may have keys such as `a/b` below an object `a`, which MinIO does not list. They \
                 are not copied, because the search for them failed: {error}. To accept \
                 that, add --skip-hidden-keys"
            );
            reporter.report(FindingKind::Difference, &subject, message);
        }
    }

    async fn find_hidden_keys(&self, pattern: &str) {
        if self.tally.lock().hidden_search_error.is_some() {
            return;
        }
        let found = hidden::find_below(&self.context.source, &self.name, pattern).await;
        let mut tally = self.tally.lock();
        match found {
            Ok(keys) if tally.hidden_keys.len() + keys.len() > HIDDEN_KEYS_MAX => {
                tally.hidden_search_error = Some(format!("there are over {HIDDEN_KEYS_MAX}"));
            }
            Ok(keys) => tally.hidden_keys.extend(keys),
            Err(error) => tally.hidden_search_error = Some(format!("below `{pattern}`: {error}")),
        }
    }

    /// Lists the versions of one key.
    async fn list_key(&self, client: &Arc<S3Client>, key: &str) -> Result<Versions, Error> {
        let lister = VersionLister::new(Arc::clone(client), &self.name, key).with_metadata();
        match lister.with_page_len(KEY_PAGE_LEN).next_key().await {
            Err(error) if error.code() == "NoSuchBucket" && !self.existed => Ok(Vec::new()),
            versions => Ok(versions?.filter(|it| it[0].key == key).unwrap_or_default()),
        }
    }

    /// Handles a key that the listing of the source may have omitted.
    async fn resolve_hidden(&self, phase: Phase, key: &str) -> Result<(), Error> {
        let mut source = self.list_key(&self.context.source, key).await?;
        let mut target = self.list_key(&self.context.target, key).await?;
        if source.is_empty() {
            if self.is_versioned {
                let message = "is stored below another object, so MinIO does not list it. Only its \
                               current version is copied. For the others, remove all versions of \
                               that object from the source, and migrate again";
                self.report_obstacle(phase, (key, None), message);
            }
            let pair = KeyPair::new(&self.context, &self.name, key);
            let current = match pair.source.describe(None).await {
                Ok(current) => current,
                Err(error) if error.is_not_found() => return Ok(()),
                Err(error) => return self.handle_error(phase, (key, None), error).await,
            };
            target.retain(|version| version.id == current.id);
            // HEAD has whole seconds. A copy from before the key was hidden has the exact time.
            let modified = Timestamp::from_millis(current.modified_nanos / NANOS_PER_MILLI);
            let exact = target.first().map(|copy| copy.modified);
            source.push(ListedVersion {
                key: key.to_owned(),
                modified: exact
                    .filter(|it| it.as_secs() == modified.as_secs())
                    .unwrap_or(modified),
                id: current.id,
                etag: current.etag,
                size: current.size,
                attributes: Some(current.attributes),
                ..ListedVersion::default()
            });
        }
        self.resolve_key(phase, key, self.diff(phase, &source, &target))
            .await
    }

    fn diff(&self, phase: Phase, source: &[ListedVersion], target: &[ListedVersion]) -> Vec<Delta> {
        let compares_data = phase == Phase::Verify && self.context.options.verifies_bytes;
        diff(source, target, compares_data)
    }
}

/// One traversal of a bucket. Dropping it cancels its workers.
struct Walk {
    bucket: Arc<Bucket>,
    phase: Phase,
    tasks: JoinSet<Result<(), Error>>,
}

impl Walk {
    async fn merge_listings(&mut self) -> Result<(), Error> {
        let (bucket, phase) = (Arc::clone(&self.bucket), self.phase);
        let (context, is_scan) = (&bucket.context, phase == Phase::Scan);
        let mut source = Listing::start(Some(&context.source), &bucket.name).await?;
        let target = Some(&context.target).filter(|_| bucket.existed || !is_scan);
        let mut target = Listing::start(target, &bucket.name).await?;
        let finds_hidden_keys =
            is_scan && context.options.finds_hidden_keys && !context.source_is_sarsen;
        let (mut patterns, mut highest) = (PatternBuilder::default(), String::new());
        loop {
            let order = match (source.key(), target.key()) {
                (Some(source), Some(target)) => source.cmp(target),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            let versions = source.take_if(order.is_le()).await?;
            let mut copies = target.take_if(order.is_ge()).await?;
            let key = versions
                .iter()
                .chain(&copies)
                .next()
                .map(|it| it.key.clone());
            let key = key.unwrap_or_default();
            if key < highest {
                // The source listed the key too late to be matched.
                copies = bucket.list_key(&context.target, &key).await?;
            } else {
                highest.clone_from(&key);
            }
            context
                .reporter
                .count(|it| it.listed += versions.len() as u64);
            if is_scan {
                let mut tally = bucket.tally.lock();
                tally.source_versions += versions.len() as u64;
                tally.target_versions += copies.len() as u64;
                tally.has_imports |= copies.iter().any(|it| it.is_imported);
            }
            if finds_hidden_keys && !versions.is_empty() {
                self.search(patterns.push(Some(&key))).await?;
            }
            let deltas = bucket.diff(phase, &versions, &copies);
            if !deltas.is_empty() {
                let bucket = Arc::clone(&bucket);
                self.spawn(async move { bucket.resolve_key(phase, &key, deltas).await })
                    .await?;
            }
        }
        self.search(patterns.push(None)).await
    }

    async fn search(&mut self, patterns: Vec<String>) -> Result<(), Error> {
        for pattern in patterns {
            let bucket = Arc::clone(&self.bucket);
            let search = async move {
                bucket.find_hidden_keys(&pattern).await;
                Ok(())
            };
            self.spawn(search).await?;
        }
        Ok(())
    }

    /// Waits for a free worker and starts `task`. Fails if an earlier task has.
    async fn spawn(
        &mut self,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> Result<(), Error> {
        let permit = Arc::clone(&self.bucket.context.workers)
            .acquire_owned()
            .await;
        while let Some(result) = self.tasks.try_join_next() {
            result.map_err(|error| Error::Source(error.into()))??;
        }
        self.tasks.spawn(async move {
            let _permit = permit;
            task.await
        });
        Ok(())
    }

    /// Waits for all tasks.
    async fn finish(&mut self) -> Result<(), Error> {
        while let Some(result) = self.tasks.join_next().await {
            result.map_err(|error| Error::Source(error.into()))??;
        }
        Ok(())
    }
}

/// The next key of a listing, and its share of the read-ahead.
type ListedKey = (
    Result<Option<Versions>, Error>,
    Option<OwnedSemaphorePermit>,
);

/// A listing that is read ahead by a task of its own.
struct Listing {
    head: Option<Versions>,
    /// Yields `Ok(None)` at the end, so that a failed task cannot be taken for it.
    keys: mpsc::Receiver<ListedKey>,
}

impl Listing {
    /// Starts listing a bucket. Without a client, the listing is empty.
    async fn start(client: Option<&Arc<S3Client>>, bucket: &str) -> Result<Self, Error> {
        let (sender, keys) = mpsc::channel(READ_AHEAD_VERSIONS);
        let mut listing = Self { head: None, keys };
        let Some(client) = client else {
            return Ok(listing);
        };
        let mut lister = VersionLister::new(Arc::clone(client), bucket, "").with_metadata();
        let budget = Arc::new(Semaphore::new(READ_AHEAD_VERSIONS));
        tokio::spawn(async move {
            loop {
                let next = lister.next_key().await;
                let is_last = !matches!(next, Ok(Some(_)));
                let len = next
                    .iter()
                    .flatten()
                    .map(Vec::len)
                    .sum::<usize>()
                    .min(READ_AHEAD_VERSIONS);
                let permit = Arc::clone(&budget).acquire_many_owned(len as u32).await;
                if sender.send((next, permit.ok())).await.is_err() || is_last {
                    return;
                }
            }
        });
        listing.take_if(true).await?;
        Ok(listing)
    }

    fn key(&self) -> Option<&str> {
        Some(&self.head.as_ref()?.first()?.key)
    }

    /// Returns the current key's versions and advances if `condition` holds, or else no versions.
    async fn take_if(&mut self, condition: bool) -> Result<Versions, Error> {
        if !condition {
            return Ok(Vec::new());
        }
        let stopped = || Error::Source(std::io::Error::other("the listing has stopped"));
        let next = self.keys.recv().await.ok_or_else(stopped)?.0?;
        Ok(std::mem::replace(&mut self.head, next).unwrap_or_default())
    }
}
