//! The options of a pass, and the two deployments that it connects.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use admin_types::kms::MasterKeyStatus;
use admin_types::update::UpdateStatus;
use http::Method;
use s3_client::{AdminRequest, ApiRequest, Error, S3Client, array_items, child_text, str_field};
use serde_json::Value;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use crate::report::Reporter;
use crate::state::{STATE_BUCKET, State};

/// The format level from which a deployment stores foreign versions.
const FORMAT_LEVEL_MIN: u8 = 4;

/// How long a pass waits for a deployment that has stopped responding.
const RESTART_TIME_MAX: Duration = Duration::from_secs(90);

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
    /// Whether [`OwnData::Overwrite`] may be used on a target that no pass has written to.
    pub is_forced: bool,
    /// The buckets to migrate; all if empty.
    pub buckets: BTreeSet<String>,
    /// Whether the verification also compares the data of every version.
    pub verifies_bytes: bool,
    /// Whether to search MinIO's drives for the keys that it omits from listings.
    pub finds_hidden_keys: bool,
    /// How many keys are processed concurrently.
    pub workers: NonZeroUsize,
}

/// What all tasks of a pass share.
pub(crate) struct Context {
    pub(crate) source: Arc<S3Client>,
    pub(crate) target: Arc<S3Client>,
    pub(crate) options: Options,
    pub(crate) reporter: Arc<Reporter>,
    /// The source's deployment ID.
    pub(crate) source_id: String,
    pub(crate) source_is_sarsen: bool,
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
    /// [`Error::Config`] if they are identical or swapped, or the target cannot store the versions.
    pub(crate) async fn connect(
        (source, target): (Arc<S3Client>, Arc<S3Client>),
        options: Options,
        reporter: Arc<Reporter>,
    ) -> Result<Self, Error> {
        let info = |client| AdminRequest::new(client, Method::GET, "info").read_json::<Value>();
        let (source_info, target_info) = tokio::try_join!(info(&source), info(&target))?;
        let [source_id, target_id] =
            [&source_info, &target_info].map(|it| str_field(it, "deploymentID"));
        let (old, new) = (source.name(), target.name());
        if source_id.is_empty() {
            return Err(Error::InvalidResponse(old.to_owned()));
        }
        if source_id == target_id {
            return Err(Error::Config(format!(
                "`{old}` and `{new}` are the same deployment: check `alias list`"
            )));
        }
        check_target(&target).await?;
        if options.own_data != OwnData::Keep && State::exists(&source, target_id).await? {
            return Err(Error::Config(format!(
                "`{new}` was migrated to `{old}`, so the arguments seem to be swapped. To copy \
                 back, add --merge"
            )));
        }
        let is_unconfirmed = options.own_data == OwnData::Overwrite && !options.is_forced;
        if is_unconfirmed
            && options.mode != Mode::Check
            && !State::exists(&target, source_id).await?
        {
            return Err(Error::Config(format!(
                "`{new}` has no record of a migration from `{old}`, so --overwrite could delete \
                 unrelated data. Preview it with --check, then add --force"
            )));
        }
        let arns = array_items(&target_info["sqsARN"]).filter_map(Value::as_str);
        Ok(Self {
            source_id: source_id.to_owned(),
            source_is_sarsen: source_info.get("faultTolerance").is_some(),
            target_arns: arns.map(str::to_owned).collect(),
            workers: Arc::new(Semaphore::new(options.workers.get())),
            source,
            target,
            options,
            reporter,
        })
    }

    /// Returns the buckets of a deployment that the options select.
    pub(crate) async fn list_buckets(&self, client: &S3Client) -> Result<BTreeSet<String>, Error> {
        let response = client.send(&ApiRequest::service(Method::GET, "")).await?;
        let document = response.parse_xml("ListAllMyBucketsResult")?;
        let lists = document.children.iter().filter(|it| it.name == "Buckets");
        let names = lists.flat_map(|list| &list.children);
        let names = names.map(|bucket| child_text(bucket, "Name").to_owned());
        let selected = &self.options.buckets;
        let is_selected = |name: &String| selected.is_empty() || selected.contains(name);
        Ok(names
            .filter(|name| name != STATE_BUCKET && is_selected(name))
            .collect())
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
        let request = AdminRequest::kms(&self.target, Method::GET, "key/status");
        match request
            .query("key-id", name)
            .read_json::<MasterKeyStatus>()
            .await
        {
            Ok(status) => status.encryption_error.or(status.decryption_error),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// Fails unless `target` is a Sarsen deployment that stores foreign versions.
async fn check_target(target: &S3Client) -> Result<(), Error> {
    let name = target.name();
    let request = AdminRequest::new(target, Method::GET, "update/status");
    match request.read_document::<UpdateStatus>().await {
        Ok((status, _)) if status.format_level >= FORMAT_LEVEL_MIN => Ok(()),
        Ok(_) => Err(Error::Config(format!(
            "`{name}` is below format level {FORMAT_LEVEL_MIN}: update it, then run `admin update \
             finalize {name}`"
        ))),
        Err(error) if matches!(error.status(), Some(400 | 404 | 405 | 426 | 501)) => {
            Err(Error::Config(format!(
                "`{name}` is not a Sarsen deployment: give the source first, then the target"
            )))
        }
        Err(error) => Err(error),
    }
}
