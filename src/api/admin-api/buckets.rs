//! Export and import of bucket configuration in MinIO's archive format, with one folder per bucket.

pub(crate) mod bulk_jobs;
pub(crate) mod quota;
pub(crate) mod remote_targets;

use std::collections::BTreeMap;

use admin_types::buckets::{
    BucketImportReport, BucketImportResult, BucketQuota, SettingImportResult,
};
use auth::{Action, Identity, Policy, Resource};
use cluster_state::{Bucket, BucketSetting, Command, Versioning};
use iam::{
    bucket_encryption, map_kms_error, set_encryption_command, set_versioning_command,
    versioning_document,
};
use s3_types::{
    Element, Encryption, ErrorCode, S3Error, TagSet, TagTarget, encryption_configuration,
    lifecycle_configuration, object_lock_configuration, parse_encryption, parse_lifecycle,
    parse_object_lock, parse_tagging, parse_versioning,
};
use serde_json::json;
use types::{BucketId, BucketName};

use crate::archive::{Files, pack, unpack};
use crate::context::AdminContext;
use crate::response::{AdminResponse, json_response, map_propose_error, zip_response};
use crate::unsupported;

// File names in a bucket's folder.
const POLICY: &str = "policy.json";
const ENCRYPTION: &str = "bucket-encryption.xml";
const TAGS: &str = "tagging.xml";
const VERSIONING: &str = "versioning.xml";
const OBJECT_LOCK: &str = "object-lock.xml";
const LIFECYCLE: &str = "lifecycle.xml";
const QUOTA: &str = "quota.json";
const CORS: &str = "cors.xml";
const WEBSITE: &str = "website.xml";
const PUBLIC_ACCESS_BLOCK: &str = "public-access-block.xml";
const OWNERSHIP: &str = "ownership-controls.xml";
const ACL: &str = "acl.xml";
const NOTIFICATION: &str = "notification.xml";
const REPLICATION: &str = "replication.xml";
const REMOTE_TARGETS: &str = "bucket-targets.json";
/// Every file that MinIO or Sarsen exports, with its key in the import report.
const REPORT_KEYS: [(&str, &str); 15] = [
    (POLICY, "policy"),
    (TAGS, "tagging"),
    (VERSIONING, "versioning"),
    (OBJECT_LOCK, "olock"),
    (ENCRYPTION, "sse"),
    (LIFECYCLE, "lifecycle"),
    (NOTIFICATION, "notification"),
    (QUOTA, "quota"),
    (CORS, "cors"),
    (WEBSITE, "website"),
    (PUBLIC_ACCESS_BLOCK, "publicAccessBlock"),
    (OWNERSHIP, "ownershipControls"),
    (ACL, "acl"),
    (REPLICATION, "replication"),
    (REMOTE_TARGETS, "remoteTargets"),
];
const REPLICATION_SKIPPED_MESSAGE: &str = "Importing replication rules is not supported, because \
    archives lack the credentials of their targets. Add the rules with `replicate add`.";
const LIFECYCLE_SKIPPED_MESSAGE: &str = "The rules were skipped, because they could delete objects \
    permanently without the archive's versioning and object lock. Correct those, and import again.";

/// Exports the configuration of one bucket, or of all.
pub(crate) fn export(only: Option<&str>, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let buckets = &ctx.state.buckets;
    if only.is_some_and(|name| !buckets.contains_key(name)) {
        return Err(ErrorCode::NoSuchBucket.into());
    }
    let selected = buckets
        .iter()
        .filter(|(name, _)| only.is_none_or(|only| only == *name));
    let mut files = Files::new();
    for (name, bucket) in selected {
        let settings = config_files(bucket)?.into_iter();
        files.extend(settings.map(|(file, text)| (format!("{name}/{file}"), text.into_bytes())));
    }
    Ok(zip_response(pack(files)?))
}

fn config_files(bucket: &Bucket) -> Result<Vec<(&'static str, String)>, S3Error> {
    let versioning =
        (bucket.versioning != Versioning::Off).then(|| (VERSIONING, versioning_document(bucket)));
    let cors = bucket
        .cors
        .as_ref()
        .map(|rules| (CORS, s3_types::cors_configuration(rules)));
    let block = bucket.public_access_block.map(|block| {
        (
            PUBLIC_ACCESS_BLOCK,
            s3_types::public_access_block_configuration(block),
        )
    });
    let ownership = bucket
        .ownership
        .map(|ownership| (OWNERSHIP, s3_types::ownership_controls(ownership)));
    let acl = (bucket.public_acl && bucket.has_acls())
        .then(|| (ACL, s3_types::access_control_policy(true)));
    let tags = TagSet::new(bucket.tags.clone(), TagTarget::Bucket)?;
    let tags = (!tags.is_empty()).then(|| (TAGS, s3_types::tagging(&tags)));
    let policy = bucket.policy.clone().map(|policy| (POLICY, policy));
    let encryption =
        bucket_encryption(bucket).map(|config| (ENCRYPTION, encryption_configuration(&config)));
    let quota = BucketQuota::from_limits(bucket.quota, bucket.object_quota)
        .map(|quota| (QUOTA, json!(quota).to_string()));
    let lock = bucket
        .object_lock
        .map(|config| (OBJECT_LOCK, object_lock_configuration(config)));
    let rules = bucket.lifecycle.as_ref();
    let lifecycle = rules.map(|rules| (LIFECYCLE, lifecycle_configuration(rules)));
    let rules = bucket.notification.as_ref();
    let events = rules.map(|rules| (NOTIFICATION, s3_types::notification_configuration(rules)));
    let website = bucket.website.as_ref();
    let website = website.map(|website| (WEBSITE, s3_types::website_configuration(website)));
    let replication = replication_document(bucket).map(|text| (REPLICATION, text));
    let all = [
        replication,
        events,
        versioning,
        lock,
        cors,
        block,
        ownership,
        acl,
        tags,
        policy,
        encryption,
        lifecycle,
        quota,
        website,
    ];
    Ok(all.into_iter().flatten().collect())
}

fn replication_document(bucket: &Bucket) -> Option<String> {
    let rules = &bucket.replication.as_ref()?.rules;
    (!rules.is_empty())
        .then(|| s3_types::replication_configuration(rules.iter().map(|active| &active.rule)))
}

/// Succeeds only if the bucket already has the archive's replication rules.
fn check_replication_unchanged(name: &str, file: &[u8], ctx: &AdminContext) -> Result<(), S3Error> {
    match ctx.state.buckets.get(name).and_then(replication_document) {
        Some(current) if current.as_bytes() == file => Ok(()),
        _ => Err(unsupported::feature_error(REPLICATION_SKIPPED_MESSAGE)),
    }
}

/// Imports bucket configuration, creates missing buckets, and reports the result of each setting.
pub(crate) async fn import(
    only: Option<&str>,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let mut report: BTreeMap<String, BucketImportResult> = BTreeMap::new();
    let mut ids: BTreeMap<String, BucketId> = BTreeMap::new();
    // Lifecycle rules come last: until versioning is enabled, they delete permanently. The ACL
    // follows the ownership that enables it.
    let mut files: Vec<_> = unpack(&ctx.body)?.into_iter().collect();
    files.sort_by_key(|(path, _)| (path.ends_with(LIFECYCLE), path.ends_with(ACL)));
    for (path, file) in files {
        let Some((name, setting)) = path.split_once('/') else {
            continue;
        };
        if only.is_some_and(|only| only != name) {
            continue;
        }
        if !report.contains_key(name) {
            let created = ensure_bucket(name, ctx).await;
            ids.extend(created.iter().map(|id| (name.to_owned(), *id)));
            let bucket = report.entry(name.to_owned()).or_default();
            if let Err(error) = created {
                bucket.error = error.message.to_string();
            }
        }
        if is_placeholder(setting, &file) {
            continue;
        }
        let known = REPORT_KEYS.iter().find(|(file, _)| *file == setting);
        let setting_name = known.map_or(path.as_str(), |(_, name)| name);
        if let Some((bucket, id)) = report.get_mut(name).zip(ids.get(name)) {
            let result = if setting == LIFECYCLE && lacks_protection(bucket) {
                SettingImportResult {
                    is_set: false,
                    error: LIFECYCLE_SKIPPED_MESSAGE.to_owned(),
                }
            } else {
                import_and_report(name, *id, setting, &file, ctx).await
            };
            bucket.settings.insert(setting_name.to_owned(), result);
        }
    }
    // Leaseholders apply these settings.
    let enforced: Vec<_> = report
        .values_mut()
        .flat_map(|bucket| &mut bucket.settings)
        .filter(|(name, setting)| {
            matches!(
                name.as_str(),
                "versioning" | "olock" | "lifecycle" | "notification"
            ) && setting.is_set
        })
        .collect();
    if !enforced.is_empty()
        && let Err(reason) = ctx.deployment.sync_leaseholders().await
    {
        for (_, setting) in enforced {
            setting.error.clone_from(&reason);
        }
    }
    report.values_mut().for_each(summarize_errors);
    json_response(&BucketImportReport { buckets: report })
}

/// Imports one setting, and returns its entry in the report.
async fn import_and_report(
    name: &str,
    id: BucketId,
    setting: &str,
    file: &[u8],
    ctx: &AdminContext,
) -> SettingImportResult {
    let (is_set, error) = match import_setting(name, id, setting, file, ctx).await {
        Ok(()) => (
            true,
            missing_key_warning(setting, file, ctx)
                .await
                .unwrap_or_default(),
        ),
        // Keeping too many versions can be corrected later; keeping none cannot.
        Err(error) if setting == VERSIONING && has_exclusions(file) => {
            let enabled = s3_types::versioning_configuration(Some(s3_types::Versioning::Enabled));
            match import_setting(name, id, setting, enabled.as_bytes(), ctx).await {
                Ok(()) => (
                    true,
                    format!(
                        "Versioning is enabled without exclusions. {}",
                        error.message
                    ),
                ),
                Err(error) => (false, error.message.to_string()),
            }
        }
        Err(error) => (false, error.message.to_string()),
    };
    SettingImportResult { is_set, error }
}

/// Returns whether the import of a bucket's versioning or object lock has failed.
fn lacks_protection(bucket: &BucketImportResult) -> bool {
    let mut settings = bucket.settings.iter();
    settings.any(|(name, result)| matches!(name.as_str(), "versioning" | "olock") && !result.is_set)
}

/// Repeats the errors of a bucket's settings as the bucket's error, which `mc` prints.
fn summarize_errors(bucket: &mut BucketImportResult) {
    let errors: Vec<String> = bucket
        .settings
        .iter()
        .filter(|(_, result)| !result.error.is_empty())
        .map(|(name, result)| format!("{name}: {}", result.error))
        .collect();
    if !errors.is_empty() {
        bucket.error = errors.join(" ");
    }
}

/// Returns whether an archive entry is a directory, or an empty setting that MinIO always exports.
fn is_placeholder(setting: &str, file: &[u8]) -> bool {
    let root = match setting {
        NOTIFICATION => "NotificationConfiguration",
        // MinIO writes XML, despite the file's name.
        REMOTE_TARGETS => "BucketTargets",
        _ => return setting.is_empty(),
    };
    let parsed = Element::parse(file, root, usize::MAX);
    file.is_empty() || parsed.is_ok_and(|targets| targets.children.is_empty())
}

/// Returns whether a configuration enables versioning except for some prefixes or for folders.
fn has_exclusions(versioning: &[u8]) -> bool {
    Element::parse(versioning, "VersioningConfiguration", usize::MAX).is_ok_and(|root| {
        root.required_child("Status")
            .and_then(Element::trimmed_text)
            == Ok("Enabled")
            && root
                .children
                .iter()
                .any(|child| child.name.starts_with("Exclude"))
    })
}

/// Returns a warning if an imported encryption setting names an unavailable master key.
///
/// The setting is kept, so that no object is written without the intended key.
async fn missing_key_warning(setting: &str, file: &[u8], ctx: &AdminContext) -> Option<String> {
    let config = (setting == ENCRYPTION).then(|| parse_encryption(file));
    let Encryption::SseKms { key: Some(key), .. } = config?.ok()?.into_encryption() else {
        return None;
    };
    let error = ctx.keyring.probe(&key).await.err()?;
    let reason = map_kms_error(error).message;
    Some(format!(
        "Uploads fail until the key {key} is available. {reason}"
    ))
}

/// Creates a bucket unless it exists, and returns its ID.
async fn ensure_bucket(name: &str, ctx: &AdminContext) -> Result<BucketId, S3Error> {
    BucketName::parse(name).map_err(|_| ErrorCode::InvalidBucketName)?;
    if let Some(bucket) = ctx.state.buckets.get(name) {
        return Ok(bucket.id());
    }
    check_not_denied(Action::CreateBucket, name, ctx)?;
    crate::context::read_only::check_not_standby(ctx)?;
    let principal = ctx.requester.principal(&ctx.state);
    let created = ctx
        .cluster_state
        .create_bucket(principal, name.to_owned(), false);
    let (id, _) = created.await.map_err(|error| map_propose_error(&error))?;
    Ok(id)
}

/// Fails if the caller is explicitly denied the action that an imported setting stands for.
fn check_not_denied(action: Action, name: &str, ctx: &AdminContext) -> Result<(), S3Error> {
    let bucket = BucketName::parse(name).map_err(|_| ErrorCode::InvalidBucketName)?;
    let requester = &ctx.requester;
    let resource = Resource::Bucket(bucket);
    let mut policies = requester.policy_set(&ctx.state, &resource)?;
    // Bucket policies apply neither to admin actions nor to root.
    if action == Action::SetBucketQuota || matches!(requester.identity(), Identity::Root(_)) {
        policies.bucket = None;
    }
    requester.check_not_denied_by(
        &policies,
        action,
        &resource,
        &auth::ConditionValues::default(),
    )
}

/// Enables versioning, whose file may come later, and returns the command that enables object lock.
async fn prepare_object_lock(
    name: &str,
    id: BucketId,
    file: &[u8],
    ctx: &AdminContext,
) -> Result<Command, S3Error> {
    let config = parse_object_lock(file)?;
    let guardrails = ctx.requester.guardrails().for_changes(&ctx.state);
    guardrails.check_default_retention(config)?;
    let setting = BucketSetting::ObjectLock(config);
    check_not_denied(Action::PutBucketVersioning, name, ctx)?;
    let enable = Command::SetVersioning {
        name: name.to_owned(),
        versioning: Versioning::Enabled,
    };
    ctx.propose(enable.for_bucket(name, id)).await?;
    let name = name.to_owned();
    Ok(Command::SetBucketSetting { name, setting })
}

/// Parses notification rules, whose targets must have been configured before the import.
fn notification_setting(
    name: &str,
    file: &[u8],
    ctx: &AdminContext,
) -> Result<BucketSetting, S3Error> {
    let rules = s3_types::parse_notification(file)?;
    let bucket = ctx.state.buckets.get(name);
    let current = bucket.map(Bucket::notification_rules).unwrap_or_default();
    ctx.notifier.check_rules(name, &rules, current)?;
    Ok(BucketSetting::notification(rules))
}

/// Parses a bucket's ACL. A public one requires that ACLs are enabled and not blocked.
fn acl_setting(name: &str, file: &[u8], ctx: &AdminContext) -> Result<BucketSetting, S3Error> {
    let is_public = s3_types::parse_acl(file)?;
    if is_public {
        ctx.requester
            .guardrails()
            .check_public_acl(ctx.state.buckets.get(name))?;
        let imported = ctx.cluster_state.view();
        if !imported.buckets.get(name).is_some_and(Bucket::has_acls) {
            return Err(ErrorCode::AccessControlListNotSupported.into());
        }
    }
    Ok(BucketSetting::PublicAcl(is_public))
}

async fn import_setting(
    name: &str,
    id: BucketId,
    setting: &str,
    file: &[u8],
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let unknown = || unsupported::feature_error(unsupported::BUCKET_SETTING_MESSAGE);
    let action = match setting {
        REPLICATION => return check_replication_unchanged(name, file, ctx),
        POLICY => Action::PutBucketPolicy,
        ENCRYPTION => Action::PutEncryptionConfiguration,
        TAGS => Action::PutBucketTagging,
        LIFECYCLE => Action::PutLifecycleConfiguration,
        NOTIFICATION => Action::PutBucketNotification,
        VERSIONING => Action::PutBucketVersioning,
        OBJECT_LOCK => Action::PutBucketObjectLockConfiguration,
        QUOTA => Action::SetBucketQuota,
        CORS => Action::PutBucketCORS,
        WEBSITE => Action::PutBucketWebsite,
        PUBLIC_ACCESS_BLOCK => Action::PutBucketPublicAccessBlock,
        OWNERSHIP => Action::PutBucketOwnershipControls,
        ACL => Action::PutBucketAcl,
        _ => return Err(unknown()),
    };
    check_not_denied(action, name, ctx)?;
    let bucket = name.to_owned();
    let set = |setting| Command::SetBucketSetting {
        name: name.to_owned(),
        setting,
    };
    let command = match setting {
        POLICY if file.len() > Policy::LEN_MAX => return Err(ErrorCode::PolicyTooLarge.into()),
        POLICY => {
            let text = String::from_utf8_lossy(file).into_owned();
            let owner = BucketName::parse(name).map_err(|_| ErrorCode::InvalidBucketName)?;
            let malformed = |error: auth::MalformedPolicy| {
                S3Error::new(ErrorCode::MalformedPolicy, error.to_string())
            };
            Policy::validate_for_bucket(&text, &owner).map_err(malformed)?;
            let guardrails = ctx.requester.guardrails().for_changes(&ctx.state);
            guardrails.check_bucket_policy(&ctx.state, &owner, &text)?;
            let policy = Some(text);
            Command::SetBucketPolicy {
                name: bucket,
                policy,
            }
        }
        ENCRYPTION => set_encryption_command(bucket, Some(parse_encryption(file)?)),
        TAGS => {
            let tags = parse_tagging(file, TagTarget::Bucket)?.pairs().to_vec();
            Command::SetBucketTags { name: bucket, tags }
        }
        LIFECYCLE => {
            let rules = parse_lifecycle(file)?;
            // The same import may have enabled object lock.
            let state = ctx.cluster_state.view();
            if state
                .buckets
                .get(name)
                .is_some_and(|bucket| bucket.object_lock.is_some())
            {
                s3_types::check_lifecycle_for_lock(&rules)?;
            }
            set(BucketSetting::Lifecycle(Some(rules)))
        }
        NOTIFICATION => set(notification_setting(name, file, ctx)?),
        VERSIONING => {
            let (versioning, exclusions) = parse_versioning(file)?;
            set_versioning_command(bucket, versioning, exclusions)
        }
        WEBSITE => set(BucketSetting::Website(Some(
            s3_types::parse_website(file)?.into(),
        ))),
        CORS => set(BucketSetting::Cors(Some(
            s3_types::parse_cors(file)?.into(),
        ))),
        PUBLIC_ACCESS_BLOCK => set(BucketSetting::PublicAccessBlock(Some(
            s3_types::parse_public_access_block(file)?,
        ))),
        OWNERSHIP => {
            let ownership = s3_types::parse_ownership_controls(file)?;
            if ownership.enables_acls() {
                check_not_denied(Action::PutBucketPolicy, name, ctx)?;
            }
            set(BucketSetting::Ownership(Some(ownership)))
        }
        ACL => set(acl_setting(name, file, ctx)?),
        OBJECT_LOCK => prepare_object_lock(name, id, file, ctx).await?,
        QUOTA => quota::to_command(bucket, &quota::parse(file)?),
        _ => return Err(unknown()),
    };
    ctx.propose(command.for_bucket(name, id)).await
}
