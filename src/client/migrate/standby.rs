//! Makes the buckets, bucket settings and identities of a standby site equal to its primary's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use admin_types::iam_archive::{REVOCATIONS, archive_path};
use admin_types::kms::MasterKeyInfo;
use admin_types::routes::{
    CreateMasterKey, GetStandbyStatus, ListMasterKeys, ListTagQuotas, SetSettings, SetTagQuota,
};
use admin_types::tenants::TagQuota;
use bucket_settings::{Destination, Documents, SettingKind, deny_all_bucket_policy};
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use s3_client::{ApiRequest, Error, S3Client, ServerKind, VersionLister};
use serde_json::Value;
use types::BucketName;

use crate::context::{Context, Options, OwnData};
use crate::report::{FindingKind, Reporter};
use crate::settings::{Settings, Stage, blocks_public_access, import_files, is_rejection};
use crate::site::SiteInfo;
use crate::state::{State, create_bucket};

/// How often, and at which interval, the standby is asked whether it has applied a server setting.
const SETTING_CHECKS_MAX: usize = 20;
const SETTING_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Settings of a primary site, all of one instant.
#[derive(Default)]
pub struct PrimarySettings {
    /// The files of an IAM export, if the identities are to be copied.
    pub identities: Option<BTreeMap<String, Vec<u8>>>,
    /// The name of root in that export.
    pub root_user: String,
    /// The settings of the buckets that are to be copied.
    pub buckets: BTreeMap<String, Documents>,
    /// The buckets that were deleted, and that the standby may still have.
    pub deleted_buckets: Vec<String>,
    /// Whether `limits block_public_access` is on.
    pub blocks_public_access: bool,
}

/// What a step has left different on the standby. It fails only if a site is unavailable.
type Exceptions<'a> = BoxFuture<'a, Result<Vec<String>, Error>>;

/// Copies settings from a primary to its standby, one step at a time. It copies no versions.
pub struct SettingsCopier {
    context: Context,
    exceptions: Arc<Mutex<Vec<String>>>,
}

impl SettingsCopier {
    /// Identifies the standby. Both clients need root's rights.
    ///
    /// # Errors
    ///
    /// Fails if the standby does not respond.
    pub async fn connect(
        primary: Arc<S3Client>,
        standby: Arc<S3Client>,
        standby_root: String,
    ) -> Result<Self, Error> {
        let exceptions = Arc::new(Mutex::new(Vec::new()));
        let found = Arc::clone(&exceptions);
        let reporter = Reporter::new(move |finding| {
            if matches!(finding.kind, FindingKind::Failure | FindingKind::Difference) {
                found
                    .lock()
                    .push(format!("{}: {}", finding.subject, finding.message));
            }
        });
        let options = Options {
            own_data: OwnData::Overwrite,
            trusts_admins: true,
            ..Options::default()
        };
        // The primary only lists master keys, so `api root_access=off` does not stop the copy.
        let info = SiteInfo::fetch(&standby).await?;
        let (kind, reporter) = (ServerKind::Sarsen, Arc::new(reporter));
        let mut context = Context::new(primary, ("", kind), standby, &info, options, reporter);
        context.target_root = standby_root;
        Ok(Self {
            context,
            exceptions,
        })
    }

    /// Creates a bucket unless it exists.
    pub fn create_bucket<'a>(&'a self, name: &'a str) -> Exceptions<'a> {
        self.step(
            format!("bucket {name}"),
            create_bucket(&self.context.target, name, false),
        )
    }

    /// Replaces the identities and the settings of buckets. Returns the exceptions by bucket, and
    /// those of the identities under the empty name.
    ///
    /// # Errors
    ///
    /// Fails if the standby is unavailable, or keeps granting more than the primary.
    pub fn copy(
        &self,
        primary: PrimarySettings,
    ) -> BoxFuture<'_, Result<BTreeMap<String, Vec<String>>, Error>> {
        Box::pin(async move {
            let context = &self.context;
            for name in &primary.deleted_buckets {
                self.close_bucket(name).await?;
            }
            let names = BTreeSet::from_iter(primary.buckets.keys().cloned());
            let mut state = State::default();
            let mut settings = Settings::read_standby(context, primary).await?;
            settings.withhold_unsafe_grants(context, &state);
            settings
                .apply(context, &mut state, Stage::AfterCopy)
                .await?;
            settings.report_differences(context, &state);
            let mut exceptions = BTreeMap::<_, Vec<_>>::new();
            for text in std::mem::take(&mut *self.exceptions.lock()) {
                let subject = text.split(": ").next().unwrap_or_default();
                let bucket = subject.rsplit_once(" of bucket ").map(|(_, name)| name);
                let bucket = bucket
                    .filter(|name| names.contains(*name))
                    .unwrap_or_default();
                exceptions.entry(bucket.to_owned()).or_default().push(text);
            }
            Ok(exceptions)
        })
    }

    /// Denies all access to these buckets, which the primary lacks, if the standby is a replaced
    /// primary. Their policies would apply again as soon as it serves clients.
    ///
    /// # Errors
    ///
    /// Fails unless the standby confirms it.
    pub fn close_if_replaced<'a>(
        &'a self,
        names: &'a [String],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if names.is_empty() {
                return Ok(());
            }
            let status = self.context.target.call(GetStandbyStatus).await?;
            if status.replaced.is_some() {
                for name in names {
                    self.close_bucket(name).await?;
                }
            }
            Ok(())
        })
    }

    /// Denies all access to a bucket that the primary has deleted, because removing it takes time.
    async fn close_bucket(&self, name: &str) -> Result<(), Error> {
        let Ok(bucket) = BucketName::parse(name) else {
            return Ok(());
        };
        let policy = deny_all_bucket_policy(name);
        let stored = self
            .context
            .store(&bucket, SettingKind::Policy, Some(&policy))
            .await?;
        match stored {
            Err(reason) if self.has_versions(name).await? => Err(Error::Config(format!(
                "the standby rejects the policy that closes the deleted bucket {name}: {reason}"
            ))),
            _ => Ok(()),
        }
    }

    /// Ends the sessions that the standby has issued, given a list of the primary's revocations.
    ///
    /// # Errors
    ///
    /// Fails unless the standby confirms it.
    pub fn revoke_sessions(&self, revocations: Value) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let files = [(archive_path(REVOCATIONS), revocations)].into();
            if import_files(&self.context, &files).await? {
                return Ok(());
            }
            let reasons = std::mem::take(&mut *self.exceptions.lock()).join("; ");
            Err(Error::Config(format!(
                "the standby does not revoke sessions: {reasons}"
            )))
        })
    }

    /// Sets `limits block_public_access` on the standby. Returns whether that has changed it.
    ///
    /// # Errors
    ///
    /// Fails if the standby is unavailable. A variable there can keep the setting from changing.
    pub fn block_public_access(&self, is_on: bool) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let standby = &*self.context.target;
            if blocks_public_access(standby).await? == is_on {
                return Ok(false);
            }
            let line = format!(
                "limits block_public_access={}",
                if is_on { "on" } else { "off" }
            );
            match standby.call_with(SetSettings::default(), &line).await {
                Err(error) if is_rejection(&error) => return Ok(false),
                result => result?,
            }
            for _ in 0..SETTING_CHECKS_MAX {
                if blocks_public_access(standby).await? == is_on {
                    break;
                }
                tokio::time::sleep(SETTING_CHECK_INTERVAL).await;
            }
            Ok(true)
        })
    }

    /// Makes the standby's tag quotas equal to `wanted`.
    pub fn copy_tag_quotas(&self, mut wanted: BTreeMap<String, TagQuota>) -> Exceptions<'_> {
        self.step("tag quotas".to_owned(), async move {
            let standby = &self.context.target;
            let is_unsupported =
                |error: &Error| is_rejection(error) || error.code() == "NotImplemented";
            let current = match standby.call(ListTagQuotas).await {
                // A standby of an earlier release has none.
                Err(error) if wanted.is_empty() && is_unsupported(&error) => Vec::new(),
                current => current?,
            };
            for status in current {
                if *wanted.entry(status.tag.clone()).or_default() == status.quota {
                    wanted.remove(&status.tag);
                }
            }
            for (tag, quota) in wanted {
                standby.call_with(SetTagQuota { tag }, &quota).await?;
            }
            Ok(())
        })
    }

    /// Creates a master key for each name that the primary has. No key material is copied.
    pub fn create_master_keys(&self) -> Exceptions<'_> {
        self.step("master keys".to_owned(), async move {
            let Context { source, target, .. } = &self.context;
            let pattern = "*".to_owned();
            // Not every key server lists its keys. A missing one then fails its versions.
            let keys = match source.call(ListMasterKeys { pattern }).document().await {
                Err(Error::Api(_)) => Vec::new(),
                keys => keys?.0,
            };
            for MasterKeyInfo { name, .. } in keys {
                let key = Some(name.clone());
                // The standby records the name, and never creates it a second time.
                if let Err(error) = target.call(CreateMasterKey { key }).await
                    && self.context.probe_master_key(&name).await.is_some()
                {
                    self.context.reporter.report(
                        FindingKind::Failure,
                        format_args!("master key {name}"),
                        error,
                    );
                }
            }
            Ok(())
        })
    }

    /// Removes a bucket that a client has emptied and deleted on the primary. The deletions of its
    /// last versions may not have arrived.
    pub fn remove_bucket<'a>(&'a self, name: &'a str) -> Exceptions<'a> {
        self.step(format!("deleted bucket {name}"), async move {
            let context = &self.context;
            let lister = VersionLister::new(Arc::clone(&context.target), name, "");
            let next = |mut lister: VersionLister| async {
                Ok(lister.next_key().await?.map(|versions| (versions, lister)))
            };
            let emptied = stream::try_unfold(lister, next).try_for_each_concurrent(
                context.options.workers.get(),
                |versions| async move {
                    for version in &versions {
                        context.pair(name, &version.key).remove(version).await?;
                    }
                    Ok::<_, Error>(())
                },
            );
            match emptied.await {
                Err(error) if error.code() == "NoSuchBucket" => return Ok(()),
                result => result?,
            }
            context
                .target
                .send_delete(&ApiRequest::new(Method::DELETE, name, ""))
                .await
                .map(drop)
        })
    }

    /// Returns the names of the standby's buckets.
    ///
    /// # Errors
    ///
    /// Fails if the standby does not respond.
    pub async fn list_buckets(&self) -> Result<BTreeSet<String>, Error> {
        self.context.list_buckets(&self.context.target).await
    }

    /// Returns whether the standby has versions in a bucket.
    ///
    /// # Errors
    ///
    /// Fails if the bucket exists, but cannot be listed.
    pub async fn has_versions(&self, name: &str) -> Result<bool, Error> {
        let lister = VersionLister::new(Arc::clone(&self.context.target), name, "");
        match lister.with_page_len(1).next().await {
            Err(error) if error.code() == "NoSuchBucket" => Ok(false),
            version => Ok(version?.is_some()),
        }
    }

    fn step<'a>(
        &'a self,
        subject: String,
        step: impl Future<Output = Result<(), Error>> + Send + 'a,
    ) -> Exceptions<'a> {
        Box::pin(async move {
            let result = step.await;
            let mut exceptions = std::mem::take(&mut *self.exceptions.lock());
            match result {
                Err(error) if is_rejection(&error) => {
                    exceptions.push(format!("{subject}: {error}"))
                }
                result => result?,
            }
            Ok(exceptions)
        })
    }
}
