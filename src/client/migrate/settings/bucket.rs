//! Reads and writes the settings of buckets.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use admin_types::buckets::BucketQuota;
use auth::Policy;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use s3_client::{AdminRequest, ApiRequest, Error, S3Client, child_text};
use s3_types::{Document, Element, Encryption, EventFilter, EventName, S3Error, TagSet, TagTarget};
use serde_json::{Value, json};
use types::BucketName;
use zip::ZipArchive;

use super::{Change, Entry, Setting, Settings, Snapshot, Timing, normalize_policy};
use crate::context::Context;
use crate::history::History;
use crate::report::FindingKind;
use crate::state::State;

/// How many settings are read concurrently.
const CONCURRENT_READS: usize = 16;
/// The settings that a move replaces on the source. A quota of one byte stops the writes of
/// forgotten clients, and the move's deletions must not reach applications as events.
const SUSPENDED: [BucketSetting; 2] = [BucketSetting::Quota, BucketSetting::Notification];
/// How many of the versions that lifecycle rules would expire are named.
const DUE_VERSIONS_NAMED_MAX: usize = 10;

/// The settings of a bucket, in the order in which they are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BucketSetting {
    Versioning,
    ObjectLock,
    Policy,
    PublicAccessBlock,
    Ownership,
    Tags,
    Cors,
    Website,
    Encryption,
    Quota,
    Notification,
    Lifecycle,
    Replication,
}

impl BucketSetting {
    pub(super) const ALL: [Self; 13] = [
        Self::Versioning,
        Self::ObjectLock,
        Self::Policy,
        Self::PublicAccessBlock,
        Self::Ownership,
        Self::Tags,
        Self::Cors,
        Self::Website,
        Self::Encryption,
        Self::Quota,
        Self::Notification,
        Self::Lifecycle,
        Self::Replication,
    ];

    /// Returns the name in reports, which is also the S3 subresource.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Versioning => "versioning",
            Self::ObjectLock => "object-lock",
            Self::Policy => "policy",
            Self::PublicAccessBlock => "publicAccessBlock",
            Self::Ownership => "ownershipControls",
            Self::Tags => "tagging",
            Self::Cors => "cors",
            Self::Website => "website",
            Self::Encryption => "encryption",
            Self::Quota => "quota",
            Self::Notification => "notification",
            Self::Lifecycle => "lifecycle",
            Self::Replication => "replication",
        }
    }

    /// Sarsen neither applies default retention to imported versions nor sends events for them.
    pub(super) fn timing(self) -> Timing {
        match self {
            Self::Quota | Self::Lifecycle => Timing::Paused,
            Self::Encryption | Self::Notification => Timing::Late,
            _ => Timing::Early,
        }
    }

    fn request(self, method: Method, bucket: &str) -> ApiRequest {
        ApiRequest::new(method, bucket, "").query(self.label(), "")
    }

    /// Returns the setting's document, or `""` if it is not set.
    async fn fetch(self, client: &S3Client, bucket: &str) -> Result<String, Error> {
        let body = match self {
            Self::Quota => {
                AdminRequest::new(client, Method::GET, "get-bucket-quota")
                    .query("bucket", bucket)
                    .read_bytes()
                    .await
            }
            _ => client
                .send(&self.request(Method::GET, bucket))
                .await
                .map(|response| response.body),
        };
        let text = match body {
            Err(error) if matches!(error.status(), Some(404 | 501)) => return Ok(String::new()),
            body => String::from_utf8(body?.into())
                .ok()
                .filter(|text| !text.is_empty()),
        };
        text.ok_or_else(|| Error::InvalidResponse(format!("{}/{bucket}", client.name())))
    }

    fn to_entry(self, bucket: &str, document: &str, arns: &[String]) -> Option<Entry> {
        if document.is_empty() {
            return None;
        }
        self.parse(bucket, document.as_bytes(), arns)
            .unwrap_or_else(|error| Some(Entry::unsupported(error.message)))
    }

    /// Parses a document as Sarsen would. Returns `None` if it stands for an unset value.
    fn parse(self, bucket: &str, body: &[u8], arns: &[String]) -> Result<Option<Entry>, S3Error> {
        let document = match self {
            Self::Versioning => {
                let root = Element::parse(body, "VersioningConfiguration", usize::MAX)?;
                if child_text(&root, "Status").is_empty() {
                    return Ok(None);
                }
                let (status, exclusions) = s3_types::parse_versioning(body)?;
                s3_types::versioning_configuration_with_exclusions(Some(status), &exclusions)
            }
            Self::ObjectLock => {
                s3_types::object_lock_configuration(s3_types::parse_object_lock(body)?)
            }
            Self::Policy => parse_policy(bucket, body).map_err(S3Error::invalid_request)?,
            Self::PublicAccessBlock => s3_types::public_access_block_configuration(
                s3_types::parse_public_access_block(body)?,
            ),
            Self::Ownership => {
                s3_types::ownership_controls(s3_types::parse_ownership_controls(body)?)
            }
            Self::Tags => {
                let mut tags = s3_types::parse_tagging(body, TagTarget::Bucket)?
                    .pairs()
                    .to_vec();
                if tags.is_empty() {
                    return Ok(None);
                }
                tags.sort();
                s3_types::tagging(&TagSet::new(tags, TagTarget::Bucket)?)
            }
            Self::Cors => s3_types::cors_configuration(&s3_types::parse_cors(body)?),
            Self::Website => s3_types::website_configuration(&s3_types::parse_website(body)?),
            Self::Encryption => {
                s3_types::encryption_configuration(&s3_types::parse_encryption(body)?)
            }
            Self::Quota => {
                let quota: BucketQuota = serde_json::from_slice(body).unwrap_or_default();
                let quota = BucketQuota::from_limits(quota.size_limit(), quota.object_limit());
                return Ok(quota.map(|quota| Entry::new(json!(quota).to_string())));
            }
            Self::Notification => return parse_notification(body, arns),
            Self::Lifecycle => s3_types::lifecycle_configuration(&s3_types::parse_lifecycle(body)?),
            // MinIO returns an empty configuration once the rules are removed.
            Self::Replication if !body.windows(6).any(|window| window == b"<Rule>") => {
                return Ok(None);
            }
            Self::Replication => {
                let obstacle = "servers do not reveal the credentials of their replication \
                                targets. Add the rules again with `replicate add`";
                return Ok(Some(Entry::unsupported(obstacle)));
            }
        };
        Ok(Some(Entry::new(document)))
    }
}

/// Returns the settings that `buckets` have. A missing bucket has none.
pub(super) async fn read(
    client: &S3Client,
    buckets: &BTreeSet<String>,
    arns: &[String],
) -> Result<BTreeMap<Setting, Entry>, Error> {
    let read = |(bucket, kind): (String, BucketSetting)| async move {
        let entry = kind.to_entry(&bucket, &kind.fetch(client, &bucket).await?, arns);
        if kind == BucketSetting::Encryption
            && entry.is_some()
            && !has_own_encryption(client, &bucket).await?
        {
            return Ok(None);
        }
        Ok::<_, Error>(entry.map(|entry| (Setting::Bucket(bucket, kind), entry)))
    };
    let mut settings = Vec::new();
    for bucket in buckets {
        settings.extend(BucketSetting::ALL.map(|kind| (bucket.clone(), kind)));
    }
    let entries = stream::iter(settings).map(read).buffered(CONCURRENT_READS);
    let entries: Vec<_> = entries.try_collect().await?;
    Ok(entries.into_iter().flatten().collect())
}

/// Returns whether a bucket has an encryption setting. For one without, GetBucketEncryption on
/// Sarsen returns the server's default, as on AWS.
async fn has_own_encryption(client: &S3Client, bucket: &str) -> Result<bool, Error> {
    let request = AdminRequest::new(client, Method::GET, "export-bucket-metadata");
    let archive = request.query("bucket", bucket).read_bytes().await?;
    let invalid = |_| Error::InvalidResponse(format!("{}/{bucket}", client.name()));
    let archive = ZipArchive::new(Cursor::new(archive)).map_err(invalid)?;
    let file = format!("{bucket}/bucket-encryption.xml");
    Ok(archive.index_for_name(&file).is_some())
}

/// Applies the changes to bucket settings, and reports those that the target rejects.
pub(super) async fn apply(
    context: &Context,
    changes: &[Change<'_>],
    settings: &Settings,
) -> Result<(), Error> {
    let mut applied = BTreeSet::new();
    for (setting, entry) in changes {
        let Setting::Bucket(bucket, kind) = setting else {
            continue;
        };
        let carried_over = |kind| {
            let setting = Setting::Bucket(bucket.clone(), kind);
            let source = settings.source.0.get(&setting);
            let is_equal = |entry: &Entry| {
                entry.obstacle.is_none()
                    && entry.canonical.as_deref() == settings.target.value(&setting)
            };
            applied.contains(&setting) || source.is_none_or(is_equal)
        };
        let is_protected = [BucketSetting::Versioning, BucketSetting::ObjectLock].map(carried_over);
        if *kind == BucketSetting::Lifecycle && entry.is_some() && is_protected != [true; 2] {
            let message = "was not applied: without the source's versioning and object lock, the \
                           rules could delete objects permanently";
            context
                .reporter
                .report(FindingKind::Failure, setting, message);
            continue;
        }
        match write(&context.target, bucket, *kind, *entry).await {
            Ok(()) => drop(applied.insert((*setting).clone())),
            Err(error @ Error::Api(_)) => {
                context
                    .reporter
                    .report(FindingKind::Failure, setting, error)
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn write(
    client: &S3Client,
    bucket: &str,
    kind: BucketSetting,
    entry: Option<&Entry>,
) -> Result<(), Error> {
    let document = match (entry, kind) {
        (Some(entry), _) => entry.document.clone(),
        (None, BucketSetting::Quota) => json!(BucketQuota::new(None)).to_string(),
        (None, BucketSetting::Notification) => Document::new(NOTIFICATION_ROOT).finish(),
        (None, BucketSetting::Versioning | BucketSetting::ObjectLock) => {
            // Neither can be removed. Without this case, DELETE would fail with a vague error.
            return Ok(());
        }
        (None, _) => {
            return client
                .send(&kind.request(Method::DELETE, bucket))
                .await
                .map(drop);
        }
    };
    if kind == BucketSetting::Quota {
        let mut quota: BucketQuota = serde_json::from_str(&document).unwrap_or_default();
        // Without the field, the bucket would keep its object limit.
        quota.objects.get_or_insert(0);
        let request = AdminRequest::new(client, Method::PUT, "set-bucket-quota");
        return request.query("bucket", bucket).json(&quota).send().await;
    }
    let request = kind.request(Method::PUT, bucket).body(document);
    client.send(&request.with_content_md5()).await.map(drop)
}

pub(super) fn enabled_versioning() -> Option<Entry> {
    let document = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    BucketSetting::Versioning.to_entry("", document, &[])
}

/// Records the [`SUSPENDED`] settings of a bucket on the source, then replaces them.
pub(crate) async fn suspend_source(
    context: &Context,
    state: &mut State,
    bucket: &str,
) -> Result<(), Error> {
    for kind in SUSPENDED {
        let document = kind.fetch(&context.source, bucket).await?;
        state
            .history_mut(bucket)
            .suspended
            .entry(kind.label().to_owned())
            .or_insert(document);
    }
    let history = state.history_mut(bucket);
    history
        .moved_ms
        .get_or_insert(history.listed_ms.max(s3_client::now().as_millis()));
    state.save(context).await?;
    let quota = Entry::new(json!(BucketQuota::new(Some(1))).to_string());
    write(&context.source, bucket, BucketSetting::Quota, Some(&quota)).await?;
    write(&context.source, bucket, BucketSetting::Notification, None).await
}

/// Undoes [`suspend_source`], if it was called.
pub(crate) async fn resume_source(
    context: &Context,
    state: &mut State,
    bucket: &str,
) -> Result<(), Error> {
    for kind in SUSPENDED {
        if let Some(document) = state.history_mut(bucket).suspended.remove(kind.label()) {
            let entry = kind
                .to_entry(bucket, &document, &[])
                .map(|_| Entry::new(document));
            write(&context.source, bucket, kind, entry.as_ref()).await?;
        }
    }
    state.save(context).await
}

/// Puts the values from before [`suspend_source`] into a snapshot of the source.
pub(super) fn restore_suspended(
    source: &mut Snapshot,
    bucket: &str,
    history: &History,
    arns: &[String],
) {
    for kind in SUSPENDED {
        if let Some(document) = history.suspended.get(kind.label()) {
            let setting = Setting::Bucket(bucket.to_owned(), kind);
            source.0.remove(&setting);
            source.0.extend(
                kind.to_entry(bucket, document, arns)
                    .map(|entry| (setting, entry)),
            );
        }
    }
}

/// Reports the target's versions that lifecycle `rules` would expire now. Returns whether there
/// are any.
pub(super) async fn report_due_versions(
    context: &Context,
    bucket: &str,
    rules: &Entry,
) -> Result<bool, Error> {
    let report = match context
        .target
        .dry_run_lifecycle(bucket, &rules.document)
        .await
    {
        Err(error) if error.code() == "NoSuchBucket" => return Ok(false),
        report => report?,
    };
    let expires = |action: &str| !matches!(action, "abort-upload" | "remove-delete-marker");
    let count: u64 = report
        .totals
        .iter()
        .filter(|(action, _)| expires(action))
        .map(|(_, total)| total.count)
        .sum();
    for example in report
        .examples
        .iter()
        .filter(|example| expires(&example.action))
        .take(DUE_VERSIONS_NAMED_MAX)
    {
        let message = format_args!(
            "is one of {count} versions that the lifecycle rules would expire (rule `{}`)",
            example.rule
        );
        context.reporter.report_version(
            FindingKind::Warning,
            bucket,
            &example.key,
            example.version_id.as_deref(),
            message,
        );
    }
    Ok(count > 0)
}

/// Returns the name of the master key in an encryption setting.
pub(super) fn master_key(entry: &Entry) -> Option<String> {
    let config = s3_types::parse_encryption(entry.document.as_bytes()).ok()?;
    match config.into_encryption() {
        Encryption::SseKms { key, .. } => key,
        Encryption::SseS3 => None,
    }
}

fn parse_policy(bucket: &str, body: &[u8]) -> Result<String, String> {
    let mut policy: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    normalize_policy(&mut policy);
    let bucket = BucketName::parse(bucket).map_err(|error| error.to_string())?;
    let text = policy.to_string();
    Policy::validate_for_bucket(&text, &bucket).map_err(|error| error.to_string())?;
    Ok(text)
}

const NOTIFICATION_ROOT: &str = "NotificationConfiguration";

/// Keeps the rules whose notification target is among `arns`. Rules are compared without their
/// order, their IDs, which servers may generate, and the regions in their ARNs.
fn parse_notification(body: &[u8], arns: &[String]) -> Result<Option<Entry>, S3Error> {
    let without_region = |arn: &str| arn.splitn(5, ':').last().unwrap_or_default().to_owned();
    let root = Element::parse(body, NOTIFICATION_ROOT, usize::MAX)?;
    let mut document = Document::new(NOTIFICATION_ROOT);
    let mut rules = BTreeSet::new();
    let mut obstacles = BTreeSet::new();
    for rule in &root.children {
        let queue = child_text(rule, "Queue");
        let Some(arn) = arns
            .iter()
            .find(|arn| without_region(arn).eq_ignore_ascii_case(&without_region(queue)))
        else {
            obstacles.insert(format!(
                "the target has no notification target {queue}. Configure it first"
            ));
            continue;
        };
        let events = rule.children.iter().filter(|child| child.name == "Event");
        let events = events
            .map(Element::trimmed_text)
            .collect::<Result<Vec<_>, _>>()?;
        let (events, unsupported): (BTreeSet<_>, BTreeSet<_>) = events
            .into_iter()
            .partition(|event| is_supported_event(event));
        obstacles.extend(
            unsupported
                .iter()
                .map(|event| format!("the event {event} is not supported")),
        );
        if events.is_empty() {
            continue;
        }
        let filter = rule
            .child("Filter")?
            .into_iter()
            .flat_map(|filter| &filter.children);
        let filter: BTreeMap<_, _> = (filter.flat_map(|key| &key.children))
            .map(|rule| {
                (
                    child_text(rule, "Name").to_ascii_lowercase(),
                    child_text(rule, "Value"),
                )
            })
            .filter(|(_, value)| !value.is_empty())
            .collect();
        document.element("QueueConfiguration", |xml| {
            xml.optional(
                "Id",
                Some(child_text(rule, "Id")).filter(|id| !id.is_empty()),
            );
            xml.text("Queue", arn);
            events.iter().for_each(|event| xml.text("Event", event));
            if !filter.is_empty() {
                xml.element("Filter", |xml| {
                    xml.element("S3Key", |xml| write_filter(xml, &filter))
                });
            }
        });
        rules.insert(json!([arn, events, filter]).to_string());
    }
    Ok((!root.children.is_empty()).then(|| Entry {
        document: document.finish(),
        canonical: (!rules.is_empty()).then(|| json!(rules).to_string()),
        obstacle: (!obstacles.is_empty()).then(|| Vec::from_iter(obstacles).join("; ")),
    }))
}

fn is_supported_event(pattern: &str) -> bool {
    let filter = EventFilter {
        events: vec![pattern.to_owned()],
        ..EventFilter::default()
    };
    EventName::ALL.iter().any(|name| filter.matches(*name, ""))
}

fn write_filter(document: &mut Document, filter: &BTreeMap<String, &str>) {
    for (name, value) in filter {
        document.element("FilterRule", |xml| {
            xml.text("Name", name);
            xml.text("Value", value);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_rules_are_compared_by_content() {
        let parse = |rules: &[&str]| {
            let rules = rules
                .iter()
                .map(|rule| format!("<QueueConfiguration>{rule}</QueueConfiguration>"));
            let body = format!(
                "<{NOTIFICATION_ROOT}>{}</{NOTIFICATION_ROOT}>",
                String::from_iter(rules)
            );
            parse_notification(
                body.as_bytes(),
                &["arn:minio:sqs:eu:one:webhook".to_owned()],
            )
            .unwrap()
        };
        let minio = "<Id></Id><Filter><S3Key><FilterRule><Name>prefix</Name><Value></Value>\
                     </FilterRule></S3Key></Filter><Event>s3:ObjectRemoved:*</Event><Event>s3:ObjectCreated:*</Event>\
                     <Queue>arn:minio:sqs::one:webhook</Queue>";
        let sarsen = "<Id>7</Id><Queue>arn:minio:sqs:eu:one:webhook</Queue><Event>s3:ObjectCreated:*</Event>\
                      <Event>s3:ObjectRemoved:*</Event>";
        let unknown = "<Queue>arn:minio:sqs::two:kafka</Queue><Event>s3:ObjectCreated:*</Event>";
        let source = parse(&[unknown, minio]).unwrap();
        let target = parse(&[sarsen]).unwrap();
        assert!(source.canonical.is_some() && source.canonical == target.canonical);
        assert!(source.obstacle.unwrap().contains("two:kafka"));
        assert!(source.document.contains("sqs:eu:one") && !source.document.contains("kafka"));
        assert!(parse(&[]).is_none());
        let tiering = format!("{sarsen}<Event>s3:IntelligentTiering</Event>");
        let partial = parse(&[&tiering]).unwrap();
        assert_eq!(partial.canonical, target.canonical);
        assert!(partial.obstacle.unwrap().contains("s3:IntelligentTiering"));
    }
}
