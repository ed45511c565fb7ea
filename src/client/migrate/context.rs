//! The options of a pass, and the two deployments that it connects.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use admin_types::routes::ProbeMasterKey;
use http::Method;
use parking_lot::Mutex;
use s3_client::{ApiRequest, Error, S3Client, ServerKind};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::history::Condition;
use crate::objects::transfer::{Copier, KeyPair};
use crate::report::Reporter;
use crate::site::SiteInfo;
use crate::state::STATE_BUCKET;

/// How long a pass waits for a deployment that has stopped responding.
const RESTART_TIME_MAX: Duration = Duration::from_secs(90);
/// How long a check of the source's drives serves for further removals.
const CONDITION_TTL: Duration = Duration::from_secs(1);

/// What a pass does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Changes nothing, and reports what would not carry over.
    Check,
    /// Copies while the source is in use. Settings that act on data stay off, and the result is not
    /// verified.
    Presync,
    /// Copies, verifies and applies all settings.
    Complete,
}

/// How a pass treats what the target's own clients and administrators wrote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnData {
    /// Changes nothing if they wrote to a bucket that the source also has.
    Refuse,
    /// Keeps it, and removes nothing.
    Keep,
    /// Makes the source's buckets and all identities equal to those of the source.
    Overwrite,
}

/// The options of a pass.
#[derive(Debug, Clone)]
pub struct Options {
    /// What the pass does.
    pub mode: Mode,
    /// How it treats the target's own data.
    pub own_data: OwnData,
    /// Whether [`OwnData::Overwrite`] may be used on a target that no pass has written to, and
    /// removals are made although the source is degraded.
    pub is_forced: bool,
    /// Whether the operator confirms that what the source no longer has was deleted on purpose.
    pub removes: bool,
    /// Whether each key is deleted from the source once its copy has been read back.
    pub moves: bool,
    /// Whether lifecycle rules are applied although they expire versions at once.
    pub applies_due_rules: bool,
    /// Whether versions are copied without the tags, ETags and metadata that the target rejects.
    pub accepts_differences: bool,
    /// Whether policies from MinIO also get the actions that it implied. Later passes keep doing so.
    pub add_implied_actions: bool,
    /// Whether users, groups, policies and access keys are copied.
    pub copies_identities: bool,
    /// Whether administrative rights are copied to a target that has identities of its own.
    pub trusts_admins: bool,
    /// The buckets to migrate; all if empty.
    pub buckets: BTreeSet<String>,
    /// Whether the verification also compares the data of every version.
    pub verifies_bytes: bool,
    /// Whether to search MinIO's drives for the keys that it omits from listings.
    pub finds_hidden_keys: bool,
    /// Whether data that does not match its ETag or checksum on the source is copied with a warning.
    /// Otherwise its copy fails.
    pub copies_mismatched_data: bool,
    /// Whether the source reads the drives of a stopped MinIO. It then hides no keys, replicates no
    /// deletions and enforces no locks.
    pub source_is_stopped: bool,
    /// Whether [`OwnData::Keep`] removes the copied settings that the source has since removed.
    pub follows_revocations: bool,
    /// How many keys are processed concurrently.
    pub workers: NonZeroUsize,
    /// An earlier secret key of either alias, which may have encrypted the record of the migration.
    pub previous_secret: Option<auth::SecretKey>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            mode: Mode::Complete,
            own_data: OwnData::Refuse,
            is_forced: false,
            removes: false,
            moves: false,
            applies_due_rules: false,
            accepts_differences: false,
            add_implied_actions: false,
            copies_identities: true,
            trusts_admins: false,
            buckets: BTreeSet::new(),
            verifies_bytes: false,
            finds_hidden_keys: true,
            copies_mismatched_data: true,
            source_is_stopped: false,
            follows_revocations: false,
            workers: NonZeroUsize::MIN.saturating_add(31),
            previous_secret: None,
        }
    }
}

impl Options {
    pub(crate) fn confirms_removals(&self) -> bool {
        self.removes || self.own_data == OwnData::Overwrite
    }
}

/// The drives that the source should have, and the latest check of them.
#[derive(Default)]
pub(crate) struct DriveWatch {
    pub(crate) known: BTreeSet<String>,
    checked: Option<(Instant, Condition)>,
}

/// What all tasks of a pass share.
pub(crate) struct Context {
    pub(crate) source: Arc<S3Client>,
    pub(crate) target: Arc<S3Client>,
    pub(crate) options: Options,
    pub(crate) reporter: Arc<Reporter>,
    /// The source's deployment ID.
    pub(crate) source_id: String,
    pub(crate) source_kind: ServerKind,
    pub(crate) source_drives: tokio::sync::Mutex<DriveWatch>,
    pub(crate) target_id: String,
    /// The name of the target's root user.
    pub(crate) target_root: String,
    pub(crate) copier: Copier,
    /// The ETag of the record as this pass last read or wrote it. Empty if there was none.
    pub(crate) record_etag: Mutex<String>,
    /// The ARNs of the target's notification targets.
    pub(crate) target_arns: Vec<String>,
    /// One permit per worker.
    pub(crate) workers: Arc<Semaphore>,
}

impl Context {
    /// Identifies both deployments.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if they are identical, or the target cannot store the versions.
    pub(crate) async fn connect(
        source: Arc<S3Client>,
        target: Arc<S3Client>,
        options: Options,
        reporter: Arc<Reporter>,
    ) -> Result<Self, Error> {
        let (source_info, target_info) =
            tokio::try_join!(SiteInfo::fetch(&source), SiteInfo::fetch(&target))?;
        let source_id = source_info.id();
        let target_id = target_info.id();
        let old = source.name();
        let new = target.name();
        if source_id == target_id {
            return Err(Error::Config(format!(
                "`{old}` and `{new}` are the same deployment: check `alias list`"
            )));
        }
        if source_info.kind() != ServerKind::Sarsen && target_info.kind() != ServerKind::Sarsen {
            return Err(Error::Config(format!(
                "neither `{old}` nor `{new}` is a Sarsen deployment"
            )));
        }
        let source_site = (source_id, source_info.kind());
        Ok(Self::new(
            source,
            source_site,
            target,
            &target_info,
            options,
            reporter,
        ))
    }

    /// Creates the context for a source with this deployment ID and kind.
    pub(crate) fn new(
        source: Arc<S3Client>,
        (source_id, source_kind): (&str, ServerKind),
        target: Arc<S3Client>,
        target_info: &SiteInfo,
        options: Options,
        reporter: Arc<Reporter>,
    ) -> Self {
        let mut copier = Copier::new(Arc::clone(&reporter), target_info.kind());
        copier.overrides_changes |= options.own_data == OwnData::Overwrite;
        copier.accepts_differences = options.accepts_differences;
        copier.copies_mismatched_data = options.copies_mismatched_data;
        Self {
            source_id: source_id.to_owned(),
            source_kind,
            source_drives: Default::default(),
            target_id: target_info.id().to_owned(),
            target_root: target.access_key().to_owned(),
            target_arns: target_info.arns(),
            copier,
            record_etag: Mutex::default(),
            workers: Arc::new(Semaphore::new(options.workers.get())),
            source,
            target,
            options,
            reporter,
        }
    }

    /// Returns the buckets of a deployment that the options select.
    pub(crate) async fn list_buckets(&self, client: &S3Client) -> Result<BTreeSet<String>, Error> {
        let names = client
            .list_buckets()
            .await?
            .into_iter()
            .map(|(name, _)| name);
        let selected = &self.options.buckets;
        let is_selected = |name: &String| selected.is_empty() || selected.contains(name);
        Ok(names
            .filter(|name| name != STATE_BUCKET && is_selected(name))
            .collect())
    }

    pub(crate) fn pair<'a>(&'a self, bucket: &'a str, key: &'a str) -> KeyPair<'a> {
        KeyPair {
            copier: &self.copier,
            source: self.source.key(bucket, key),
            target: self.target.key(bucket, key),
        }
    }

    /// Returns the worst condition that the source has been in during this pass.
    pub(crate) async fn source_condition(&self) -> Result<Condition, Error> {
        let mut watch = self.source_drives.lock().await;
        let worst = match watch.checked {
            Some((time, condition)) if time.elapsed() < CONDITION_TTL => return Ok(condition),
            checked => checked.map_or(Condition::Healthy, |(_, condition)| condition),
        };
        let info = SiteInfo::fetch(&self.source).await?;
        if info.id() != self.source_id {
            return Err(Error::Config(format!(
                "`{}` has become another deployment",
                self.source.name()
            )));
        }
        let drives = info.identify_drives(&self.source).await?;
        let condition = if info.is_degraded() {
            Condition::Degraded
        } else if watch.known.is_subset(&drives) {
            Condition::Healthy
        } else {
            Condition::NewDrives
        };
        // A pass over some buckets does not confirm that the others have lost nothing.
        if self.options.confirms_removals()
            && self.options.buckets.is_empty()
            && !info.is_degraded()
        {
            watch.known.clear();
        }
        watch.known.extend(drives);
        watch.checked = Some((Instant::now(), worst.max(condition)));
        Ok(worst.max(condition))
    }

    /// Fails if either deployment has stopped responding.
    pub(crate) async fn check_reachable(&self) -> Result<(), Error> {
        let request = ApiRequest::service(Method::GET, "");
        let probe = || async {
            tokio::try_join!(
                self.source.send_once(&request),
                self.target.send_once(&request)
            )
        };
        let started = Instant::now();
        loop {
            match probe().await {
                Err(error) if error.is_retryable() && started.elapsed() < RESTART_TIME_MAX => {
                    sleep(Duration::from_secs(1)).await
                }
                result => return result.map(drop),
            }
        }
    }

    /// Returns why the target cannot encrypt with a master key, or `None` if it can.
    pub(crate) async fn probe_master_key(&self, name: &str) -> Option<String> {
        let key = Some(name.to_owned());
        match self.target.call(ProbeMasterKey { key }).await {
            Ok(status) => status.encryption_error.or(status.decryption_error),
            Err(error) => Some(error.to_string()),
        }
    }
}
