//! Walks the listings of a bucket on both deployments, and hands each differing key to a worker.

pub(crate) mod compare;
mod diff;
pub(crate) mod hidden;
mod listing;
mod release;
mod removal;
mod resolve;
pub(crate) mod transfer;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;
use s3_client::{Error, ListedVersion, S3Client, ServerKind};
use tokio::task::JoinSet;
use types::Timestamp;

use self::diff::{Delta, NANOS_PER_MILLI};
use self::hidden::PatternBuilder;
use self::listing::{KeyVersions, MergedListing, Versions, list_key};
use self::release::batch_share;
use crate::context::{Context, Mode, OwnData};
use crate::history::{History, Hold, fingerprint};
use crate::report::{FindingKind, Phase};

/// How many hidden keys of a bucket are migrated.
const HIDDEN_KEYS_MAX: usize = 100_000;
/// How many versions that a final pass could not copy are recorded per bucket.
const UNCOPIED_MAX: usize = 10_000;
/// How many of the target's own versions are named per bucket.
const OWN_VERSIONS_NAMED_MAX: u64 = 10;
/// How often a move lists a bucket. A client could keep writing empty objects to it.
const MOVE_ROUNDS_MAX: usize = 16;

/// What the scan found in a bucket.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of versions on the source.
    source_versions: u64,
    /// The number of versions on the target.
    target_versions: u64,
    /// The number of versions to copy or update.
    pub(crate) writes: u64,
    /// The number of versions that were deleted from the source since they were copied.
    pub(crate) removals: u64,
    /// The number of versions that the copy has set out to remove.
    removed: u64,
    /// Why it removes no more.
    hold: Option<Hold>,
    /// Whether the source's drives have an object that it cannot read.
    pub(crate) is_damaged: bool,
    /// The latest modification time that was listed on the source, in Unix milliseconds.
    pub(crate) listed_ms: u64,
    /// The latest modification time that the copied settings cover: that of the scan, or the start
    /// of the bucket's move.
    scanned_ms: u64,
    /// The number of keys that a lock keeps on the source after a move, and their size in bytes.
    locked: (u64, u64),
    /// Whether something differs that a copy does not change.
    pub(crate) has_obstacles: bool,
    /// Whether a migration has written to the target's bucket.
    pub(crate) has_imports: bool,
    /// Whether the verification found versions missing, or could not finish.
    pub(crate) is_incomplete: bool,
    /// Whether the target would publish the versions, so that the pass leaves them out.
    pub(crate) is_exposed: bool,
    /// See [`History::uncopied`].
    pub(crate) uncopied: BTreeSet<u64>,
    /// Whether the target may lack other versions too.
    pub(crate) has_unknown_gaps: bool,
    /// The modification time in Unix seconds, and the fingerprint, of each hidden version.
    pub(crate) hidden_versions: BTreeSet<(u64, u64)>,
    /// The number of versions that the target's own clients wrote.
    pub(crate) own_versions: u64,
    /// The master keys of the SSE-KMS versions to copy.
    pub(crate) master_keys: BTreeSet<String>,
    /// Whether a listed key has a backslash.
    has_backslashes: bool,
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
    /// The record of earlier passes.
    pub(crate) history: History,
    /// Whether lifecycle rules on the target may have created delete markers.
    pub(crate) has_lifecycle: bool,
    pub(crate) tally: Mutex<Tally>,
}

impl Bucket {
    /// Returns whether the scan found something to copy, update or remove.
    pub(crate) fn has_work(&self) -> bool {
        let tally = self.tally.lock();
        tally.writes + tally.removals > 0 || self.context.options.moves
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
        if self.tally.lock().is_exposed {
            return Ok(());
        }
        let mut walk = Walk {
            bucket: Arc::clone(&self),
            phase,
            tasks: JoinSet::new(),
            batch_left: 0,
        };
        // The move of a key reveals those that MinIO has hidden below it.
        let freed = || self.context.reporter.progress().versions_freed;
        let mut freed_before = None;
        for _ in 0..MOVE_ROUNDS_MAX {
            if freed_before.replace(freed()) == Some(freed()) {
                break;
            }
            walk.merge_listings().await?;
            walk.finish().await?;
        }
        let hidden_keys = self.tally.lock().hidden_keys.clone();
        for key in hidden_keys {
            let bucket = Arc::clone(&self);
            walk.spawn(async move { bucket.resolve_hidden(phase, &key).await })
                .await?;
        }
        walk.finish().await?;
        if phase == Phase::Scan {
            self.conclude_scan().await?;
        }
        Ok(())
    }

    /// Decides whether the copy removes versions, and reports what the scan had to leave open.
    async fn conclude_scan(&self) -> Result<(), Error> {
        let options = &self.context.options;
        let removals = self.tally.lock().removals;
        if removals > 0
            && self.allows_removals(removals, self.context.source_condition().await?)
            && options.mode == Mode::Check
        {
            self.context
                .reporter
                .count(|progress| progress.versions_removed += removals);
        }
        let tally = self.tally.lock();
        if let (keys @ 1.., bytes) = tally.locked {
            let message = format!(
                "{keys} locked keys ({bytes} bytes) are copied, but also stay on the source"
            );
            self.report_bucket(FindingKind::Warning, message);
        }
        if options.own_data == OwnData::Keep && tally.own_versions > 0 {
            let message = format!("the target's own versions are kept: {}", tally.own_versions);
            self.report_bucket(FindingKind::Warning, message);
        }
        if let Some(error) = &tally.hidden_search_error {
            let message = format!(
                "may have keys such as `a/b` below an object `a`, which MinIO does not list. They \
                 are not copied, because the search for them failed: {error}. To accept \
                 that, add --skip-hidden-keys"
            );
            self.report_bucket(FindingKind::Difference, message);
        }
        Ok(())
    }

    /// Notes that a later pass must copy a version, or all versions of a key, if the target lacks it.
    fn note_uncopied(&self, phase: Phase, key: &str, id: Option<&str>) {
        let mut tally = self.tally.lock();
        match phase {
            Phase::Verify if tally.uncopied.len() < UNCOPIED_MAX => {
                tally.uncopied.insert(fingerprint(key, id));
            }
            Phase::Verify => tally.has_unknown_gaps = true,
            _ => {}
        }
    }

    fn report_bucket(&self, kind: FindingKind, message: impl Display) {
        self.context
            .reporter
            .report(kind, format_args!("bucket {}", self.name), message);
    }

    /// Counts a listed key.
    fn count_key(
        &self,
        phase: Phase,
        KeyVersions {
            key,
            source,
            target,
        }: &KeyVersions,
    ) {
        let moves = self.context.options.moves;
        self.context
            .reporter
            .count(|progress| progress.listed += source.len() as u64);
        if moves && phase == Phase::Verify {
            self.report_leftover(key, source);
        }
        let mut tally = self.tally.lock();
        tally.listed_ms = source
            .iter()
            .map(|version| version.modified.as_millis())
            .fold(tally.listed_ms, u64::max);
        if phase != Phase::Scan {
            return;
        }
        tally.scanned_ms = tally.listed_ms;
        tally.source_versions += source.len() as u64;
        tally.target_versions += target.len() as u64;
        tally.has_imports |= target.iter().any(|copy| copy.is_imported);
        if moves && self.is_locked(source) {
            tally.locked.0 += 1;
            tally.locked.1 += source.iter().map(|version| version.size).sum::<u64>();
        }
    }

    /// Lets the copy include versions up to `time`. The caller must read the settings afterwards.
    pub(crate) fn admit_versions_until(&self, time: Timestamp) {
        let mut tally = self.tally.lock();
        tally.scanned_ms = tally.scanned_ms.max(time.as_millis());
    }

    /// Returns whether one of `versions` may be newer than the copied settings. The next pass
    /// copies it, because the target may lack a restriction that it was written under.
    fn has_later_version(&self, versions: &[ListedVersion]) -> bool {
        let scanned_ms = self.tally.lock().scanned_ms;
        versions
            .iter()
            .any(|version| version.modified.as_millis() > scanned_ms)
    }

    async fn find_hidden_keys(&self, pattern: &str) {
        if self.tally.lock().hidden_search_error.is_some() {
            return;
        }
        let has_backslashes = self.tally.lock().has_backslashes;
        let found =
            hidden::find_below(&self.context.source, &self.name, pattern, has_backslashes).await;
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
        match list_key(client, &self.name, key).await {
            Err(error) if error.code() == "NoSuchBucket" && !self.existed => Ok(Vec::new()),
            versions => versions,
        }
    }

    /// Handles a key that the listing of the source may have omitted.
    async fn resolve_hidden(&self, phase: Phase, key: &str) -> Result<(), Error> {
        let mut source = self.list_key(&self.context.source, key).await?;
        let mut target = self.list_key(&self.context.target, key).await?;
        if source.is_empty() {
            let current = match self.describe_hidden(key, &target).await {
                Ok(Some(current)) => current,
                Ok(None) => return Ok(()),
                Err(error) => return self.handle_error(phase, (key, None), error).await,
            };
            if self.is_versioned {
                let message = "is stored below another object, so MinIO does not list it. Only its \
                               current version is copied. For the others, start Sarsen on MinIO's \
                               drives, or remove all versions of the object above it from the \
                               source, and migrate again";
                self.report_obstacle(phase, (key, None), message);
                self.note_uncopied(phase, key, None);
            }
            target.retain(|version| version.id == current.id);
            let hidden = (
                current.modified.as_secs(),
                fingerprint(key, Some(&current.id)),
            );
            self.tally.lock().hidden_versions.insert(hidden);
            source.push(current);
        }
        if phase == Phase::Scan {
            for version in &source {
                self.admit_versions_until(version.modified);
            }
        } else if phase == Phase::Copy && self.has_later_version(&source) {
            return Ok(());
        }
        self.resolve_key(phase, key, self.diff(phase, &source, &target))
            .await
    }

    /// Returns the current version of a key that the source does not list.
    async fn describe_hidden(
        &self,
        key: &str,
        copies: &[ListedVersion],
    ) -> Result<Option<ListedVersion>, Error> {
        let mut version = match self
            .context
            .source
            .key(&self.name, key)
            .describe(None)
            .await
        {
            Ok(current) => ListedVersion {
                modified: Timestamp::from_millis(current.modified_nanos / NANOS_PER_MILLI),
                id: current.id,
                etag: current.etag,
                size: current.size,
                attributes: Some(current.attributes),
                ..ListedVersion::default()
            },
            Err(Error::Api(error)) if !error.marker_id.is_empty() => ListedVersion {
                id: error.marker_id,
                is_delete_marker: true,
                ..ListedVersion::default()
            },
            Err(error) if error.is_not_found() => return Ok(None),
            Err(error) => return Err(error),
        };
        key.clone_into(&mut version.key);
        // HEAD has whole seconds, and no time for a marker. The version must follow earlier copies.
        let is_copy = |copy: &&ListedVersion| {
            copy.id == version.id
                && (version.is_delete_marker || copy.etag == version.etag)
                && copy.modified >= version.modified
        };
        let latest_ms = copies
            .iter()
            .find(|copy| copy.is_imported)
            .map_or(0, |copy| copy.modified.as_millis());
        version.modified = match copies.iter().find(is_copy) {
            Some(copy) => copy.modified,
            None => version.modified.max(Timestamp::from_millis(latest_ms + 1)),
        };
        Ok(Some(version))
    }

    fn diff(&self, phase: Phase, source: &[ListedVersion], target: &[ListedVersion]) -> Vec<Delta> {
        let compares_data = phase == Phase::Verify && self.context.options.verifies_bytes;
        self.context.copier.diff(source, target, compares_data)
    }
}

/// One traversal of a bucket. Dropping it cancels its workers.
struct Walk {
    bucket: Arc<Bucket>,
    phase: Phase,
    tasks: JoinSet<Result<(), Error>>,
    /// How many more bytes the current batch of a move may copy.
    batch_left: u64,
}

impl Walk {
    async fn merge_listings(&mut self) -> Result<(), Error> {
        let bucket = Arc::clone(&self.bucket);
        let phase = self.phase;
        let context = &bucket.context;
        let is_scan = phase == Phase::Scan;
        let target = (bucket.existed || !is_scan).then_some((&context.target, &*bucket.name));
        let mut listing = MergedListing::start((&context.source, &bucket.name), target, "").await?;
        let finds_hidden_keys = is_scan
            && context.options.finds_hidden_keys
            && !context.options.source_is_stopped
            && context.source_kind == ServerKind::Minio;
        let mut patterns = PatternBuilder::default();
        while let Some(listed) = listing.next().await? {
            bucket.count_key(phase, &listed);
            let KeyVersions {
                key,
                source,
                target,
            } = listed;
            if finds_hidden_keys && !source.is_empty() {
                self.search(patterns.push(Some(&key))).await?;
                bucket.tally.lock().has_backslashes |= key.contains('\\');
            }
            if phase == Phase::Copy && bucket.has_later_version(&source) {
                continue;
            }
            let deltas = bucket.diff(phase, &source, &target);
            let moves = context.options.moves && phase == Phase::Copy && !source.is_empty();
            if moves
                && deltas
                    .iter()
                    .any(|delta| matches!(delta, Delta::Missing { .. }))
            {
                self.add_to_batch(batch_share(&source)).await?;
            } else if !moves && deltas.is_empty() {
                continue;
            }
            let bucket = Arc::clone(&bucket);
            self.spawn(async move {
                bucket.resolve_key(phase, &key, deltas).await?;
                if moves {
                    bucket.release_key(&key, &source).await?;
                }
                Ok(())
            })
            .await?;
        }
        self.search(patterns.push(None)).await
    }

    /// Finishes the current batch if it has no room for `len` more bytes. A larger key moves alone.
    async fn add_to_batch(&mut self, len: u64) -> Result<(), Error> {
        if len > self.batch_left {
            self.finish().await?;
            self.batch_left = self.bucket.context.next_batch_len().await?;
        }
        self.batch_left = self.batch_left.saturating_sub(len);
        Ok(())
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
