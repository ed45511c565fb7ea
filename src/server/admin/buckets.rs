//! The quota of a bucket, and the export and import of bucket settings in MinIO's archive format,
//! which has one folder per bucket.

mod bulk_jobs;
mod lifecycle_preview;
mod prefix_usage;
mod tag_quotas;
mod tenants;
mod usage;

use std::collections::BTreeMap;

use admin_types::buckets::{
    BucketImportReport, BucketImportResult, BucketQuota, QuotaUsage, SettingImportResult,
};
use admin_types::routes;
use auth::Action;
use bucket_settings::{Destination, Setting, SettingKind, Update, block_public_access};
use cluster_state::{Bucket, Subject};
use iam::{
    BucketEditor, SettingRoute, bucket_document, bucket_documents, map_kms_error, map_propose_error,
};
use s3_types::{Element, Encryption, ErrorCode, S3Error, Versioning};
use types::{BucketId, BucketName};

use crate::archive::{Files, pack, unpack};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::response::{AdminResponse, to_json, zip_response};
use crate::unsupported;

/// The file in which MinIO exports the remote targets.
const REMOTE_TARGETS: &str = "bucket-targets.json";
/// An empty file which marks a bucket that only `limits block_public_access` keeps private.
const DEPLOYMENT_BLOCK: &str = "block-public-access";

impl Handler for routes::GetQuota {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    /// The usage is optional, because its cost grows with the number of buckets.
    async fn handle(self, ctx: &AdminContext) -> Result<BucketQuota, S3Error> {
        ctx.report_revision(Subject::Bucket(&self.bucket));
        let bucket = ctx
            .state
            .buckets
            .get(&self.bucket)
            .ok_or(ErrorCode::NoSuchBucket)?;
        let mut quota = BucketQuota::new(bucket.quota);
        quota.objects = Some(bucket.object_quota.unwrap_or(0));
        if self.with_usage
            && let Some(snapshot) = ctx.admin.usage().await
        {
            quota.used = snapshot
                .buckets()
                .get(&bucket.id())
                .map(|usage| QuotaUsage {
                    size: usage.charged.bytes,
                    objects: usage.charged.objects,
                });
        }
        Ok(quota)
    }
}

impl Handler for routes::SetQuota {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.bucket;
        let quota = Setting::Quota(bucket_settings::parse_quota(&ctx.body)?);
        let bucket = ctx.state.buckets.get(&name);
        let (bucket, name) = bucket
            .zip(BucketName::parse(&name).ok())
            .ok_or(ErrorCode::NoSuchBucket)?;
        store(&name, bucket, quota, SettingRoute::Direct, ctx).await
    }
}

async fn store(
    name: &BucketName,
    bucket: &Bucket,
    setting: Setting,
    route: SettingRoute,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let editor = BucketEditor {
        requester: &ctx.requester,
        state: &ctx.state,
        route,
        name,
        bucket,
        keyring: &ctx.keyring,
        check_rules: &|rules| {
            let current = bucket.notification_rules();
            let notifier = &ctx.admin.node.sources.notifier;
            notifier.check_rules(name.as_str(), rules, current)
        },
    };
    for command in editor.prepare(setting).await? {
        ctx.propose(command).await?;
    }
    Ok(())
}

impl Handler for routes::ExportBuckets {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(self.bucket.as_deref().unwrap_or_default());
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let only = self.bucket.as_deref();
        let buckets = &ctx.state.buckets;
        if only.is_some_and(|name| !buckets.contains_key(name)) {
            return Err(ErrorCode::NoSuchBucket.into());
        }
        let selected = buckets
            .iter()
            .filter(|(name, _)| only.is_none_or(|only| only == *name));
        let is_blocked = ctx.requester.guardrails().blocks_public_access;
        let mut files = Files::new();
        for (name, bucket) in selected {
            let documents = bucket_documents(bucket);
            let needs_block = |name| block_public_access(&name, &mut documents.clone());
            if is_blocked && BucketName::parse(name).is_ok_and(needs_block) {
                files.insert(format!("{name}/{DEPLOYMENT_BLOCK}"), Vec::new());
            }
            for (kind, document) in documents {
                files.insert(format!("{name}/{}", kind.row().file), document.into_bytes());
            }
        }
        if only.is_none() && !ctx.state.tag_quotas.is_empty() {
            files.insert(tag_quotas::FILE.to_owned(), to_json(&ctx.state.tag_quotas)?);
        }
        Ok(zip_response(pack(files)?))
    }
}

impl Handler for routes::ImportBuckets {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(self.bucket.as_deref().unwrap_or_default());
    }

    /// Imports bucket configuration, creates missing buckets, and reports the result of each
    /// setting.
    async fn handle(self, ctx: &AdminContext) -> Result<BucketImportReport, S3Error> {
        let only = self.bucket.as_deref();
        let mut folders = BTreeMap::<String, Files>::new();
        let mut files = unpack(&ctx.body)?;
        let tag_quotas = files.remove(tag_quotas::FILE).filter(|_| only.is_none());
        for (path, file) in files {
            if let Some((name, setting)) = path.split_once('/')
                && only.is_none_or(|only| only == name)
            {
                let folder = folders.entry(name.to_owned()).or_default();
                folder
                    .extend((!is_placeholder(setting, &file)).then(|| (setting.to_owned(), file)));
            }
        }
        let mut buckets = BTreeMap::new();
        for (name, files) in folders {
            let mut result = BucketImportResult::default();
            if let Err(error) = import_bucket(&name, files, &mut result.settings, ctx).await {
                result.error = error.message.to_string();
            }
            buckets.insert(name, result);
        }
        if let Some(file) = tag_quotas
            && let Err(error) = tag_quotas::import(&file, ctx).await
        {
            // No bucket can have this name.
            let result = buckets.entry("(tag quotas)".to_owned()).or_default();
            result.error = error.message.to_string();
        }
        let needs_sync = |key: &str| {
            let mut kinds = SettingKind::ALL.iter();
            kinds.any(|kind| kind.is_applied_by_leaseholders() && kind.row().report_key == key)
        };
        let settings = buckets.values_mut().flat_map(|bucket| &mut bucket.settings);
        let unsynced =
            Vec::from_iter(settings.filter(|(key, result)| result.is_set && needs_sync(key)));
        if !unsynced.is_empty()
            && let Err(reason) = ctx.admin.sync_leaseholders().await
        {
            for (_, result) in unsynced {
                result.error.clone_from(&reason);
            }
        }
        buckets.values_mut().for_each(summarize_errors);
        Ok(BucketImportReport { buckets })
    }
}

/// Stores the settings of an import in the bucket with this ID.
struct Importer<'a> {
    id: BucketId,
    ctx: &'a AdminContext,
}

impl Importer<'_> {
    fn bucket(&self) -> Result<Bucket, S3Error> {
        let state = self.ctx.cluster_state.view();
        let (_, bucket) = state
            .buckets
            .by_id(self.id)
            .ok_or(ErrorCode::NoSuchBucket)?;
        Ok(bucket.clone())
    }
}

impl Destination for Importer<'_> {
    type Error = S3Error;

    async fn store(
        &self,
        name: &BucketName,
        kind: SettingKind,
        document: Option<&str>,
    ) -> Result<Result<(), String>, S3Error> {
        let bucket = self.bucket()?;
        if kind == SettingKind::Replication && bucket_document(&bucket, kind).as_deref() == document
        {
            return Ok(Ok(()));
        }
        let setting = match document {
            Some(text) => kind.parse(name, text.as_bytes()),
            None => kind.removal().ok_or(ErrorCode::InternalError.into()),
        };
        let result = match setting {
            Ok(setting) => store(name, &bucket, setting, SettingRoute::Import, self.ctx).await,
            Err(error) => Err(error),
        };
        match result {
            Err(error) if error.code == ErrorCode::ServiceUnavailable => Err(error),
            result => Ok(result.map_err(|error| error.message.to_string())),
        }
    }
}

/// Imports the files of one folder, and adds their results to `report`.
async fn import_bucket(
    folder: &str,
    mut files: Files,
    report: &mut BTreeMap<String, SettingImportResult>,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let name = BucketName::parse(folder).map_err(|_| ErrorCode::InvalidBucketName)?;
    let id = ensure_bucket(&name, ctx).await?;
    let importer = Importer { id, ctx };
    let was_blocked = files.remove(DEPLOYMENT_BLOCK).is_some();
    let mut documents = BTreeMap::new();
    for (file, content) in files {
        let Some(kind) = SettingKind::from_file(&file) else {
            let key = match file.as_str() {
                REMOTE_TARGETS => "remoteTargets".to_owned(),
                _ => format!("{folder}/{file}"),
            };
            let error = unsupported::BUCKET_SETTING_MESSAGE.to_owned();
            let is_set = false;
            report.insert(key, SettingImportResult { is_set, error });
            continue;
        };
        documents.insert(kind, String::from_utf8_lossy(&content).into_owned());
    }
    if was_blocked {
        block_public_access(&name, &mut documents);
    }
    let mut warnings = BTreeMap::new();
    let parse = |kind: SettingKind| Some(kind.parse(&name, documents.get(&kind)?.as_bytes()));
    if let Some(Ok(Setting::Encryption(Some(config)))) = parse(SettingKind::Encryption)
        && let Encryption::SseKms { key: Some(key), .. } = config.into_encryption()
        && let Err(error) = ctx.keyring.probe(&key).await
    {
        let reason = map_kms_error(error).message;
        let warning = format!("Uploads fail until the key {key} is available. {reason}");
        warnings.insert(SettingKind::Encryption, warning);
    }
    let enables_versioning = match parse(SettingKind::Versioning) {
        // Keeping too many versions can be corrected later; keeping none cannot.
        Some(Err(error)) if has_exclusions(&documents[&SettingKind::Versioning]) => {
            let warning = format!(
                "Versioning is enabled without exclusions. {}",
                error.message
            );
            warnings.insert(SettingKind::Versioning, warning);
            true
        }
        Some(_) => false,
        None => matches!(parse(SettingKind::ObjectLock), Some(Ok(_))),
    };
    if enables_versioning {
        let enabled = s3_types::versioning_configuration(Some(Versioning::Enabled));
        documents.insert(SettingKind::Versioning, enabled);
    }
    let wanted = documents.into_iter().map(|(kind, text)| (kind, Some(text)));
    let current = bucket_documents(&importer.bucket()?);
    let mut update = Update::new(name, current, wanted.collect());
    let finished = update.finish(&importer).await;
    for (kind, result) in update.into_results() {
        let is_set = result.is_ok();
        let error = result.err().or(warnings.remove(&kind)).unwrap_or_default();
        let key = kind.row().report_key.to_owned();
        report.insert(key, SettingImportResult { is_set, error });
    }
    finished
}

/// Adds the errors of a bucket's settings to the bucket's error, which `mc` prints.
fn summarize_errors(bucket: &mut BucketImportResult) {
    let failed = bucket.settings.iter();
    let failed = failed.filter(|(_, result)| !result.error.is_empty());
    let mut errors = Vec::from_iter(failed.map(|(key, result)| format!("{key}: {}", result.error)));
    errors.extend(Some(bucket.error.clone()).filter(|error| !error.is_empty()));
    bucket.error = errors.join(" ");
}

/// Returns whether an archive entry is a directory, or an empty setting that MinIO always exports.
fn is_placeholder(setting: &str, file: &[u8]) -> bool {
    let root = match setting {
        _ if setting == SettingKind::Notification.row().file => "NotificationConfiguration",
        // MinIO writes XML, despite the file's name.
        REMOTE_TARGETS => "BucketTargets",
        _ => return setting.is_empty(),
    };
    let parsed = Element::parse(file, root, usize::MAX);
    file.is_empty() || parsed.is_ok_and(|targets| targets.children.is_empty())
}

/// Returns whether a configuration enables versioning except for some prefixes or for folders.
fn has_exclusions(versioning: &str) -> bool {
    let parsed = Element::parse(versioning.as_bytes(), "VersioningConfiguration", usize::MAX);
    parsed.is_ok_and(|root| {
        let status = root.required_child("Status");
        let mut children = root.children.iter();
        status.and_then(Element::trimmed_text) == Ok("Enabled")
            && children.any(|child| child.name.starts_with("Exclude"))
    })
}

/// Creates a bucket unless it exists, and returns its ID.
async fn ensure_bucket(name: &BucketName, ctx: &AdminContext) -> Result<BucketId, S3Error> {
    if let Some(bucket) = ctx.state.buckets.get(name.as_str()) {
        return Ok(bucket.id());
    }
    iam::check_import_not_denied(&ctx.requester, &ctx.state, Action::CreateBucket, name)?;
    if name.as_str() == admin_types::buckets::MIGRATION_BUCKET {
        ctx.authorize(Action::ImportIAM)?;
    }
    crate::context::read_only::check_not_standby(ctx)?;
    let principal = ctx.requester.principal(&ctx.state);
    let created = ctx
        .cluster_state
        .create_bucket(principal, name.to_string(), false);
    let (id, _) = created.await.map_err(|error| map_propose_error(&error))?;
    Ok(id)
}
