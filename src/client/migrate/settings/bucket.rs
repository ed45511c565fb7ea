//! Reads and writes the settings of buckets.

use std::collections::{BTreeMap, BTreeSet};

use admin_types::buckets::BucketQuota;
use admin_types::routes::{ExportBuckets, GetQuota, SetQuota};
use auth::{Policy, Statements, normalize_policy};
use bucket_settings::{
    Destination, Documents, SettingKind, Update, block_public_access, deny_all_bucket_policy,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use http::Method;
use s3_client::{ApiRequest, Error, S3Client, ServerKind, child_text};
use s3_types::{Document, Element, Encryption, EventFilter, EventName, S3Error, TagSet, TagTarget};
use serde_json::{Value, json};
use types::BucketName;

use super::identity::unpack;
use super::{Action, Change, Entry, Setting, Settings, Snapshot, Timing, is_rejection};
use crate::context::Context;
use crate::history::History;
use crate::report::FindingKind;
use crate::state::State;

/// How many buckets are read concurrently.
const CONCURRENT_READS: usize = 16;
/// The settings that a move replaces on the source. A quota of one byte stops the writes of
/// forgotten clients, and the move's deletions must not reach applications as events.
const SUSPENDED: [SettingKind; 2] = [SettingKind::Quota, SettingKind::Notification];
/// How many of the versions that lifecycle rules would expire are named.
const DUE_VERSIONS_NAMED_MAX: usize = 10;

/// Sarsen neither applies default retention to imported versions nor sends events for them.
pub(super) fn timing(kind: SettingKind) -> Timing {
    match kind {
        SettingKind::Quota | SettingKind::Lifecycle => Timing::Paused,
        SettingKind::Encryption | SettingKind::Notification => Timing::Late,
        _ => Timing::Early,
    }
}

fn request(method: Method, bucket: &str, kind: SettingKind) -> ApiRequest {
    ApiRequest::new(method, bucket, "").query(kind.row().name, "")
}

/// Returns a setting's document, or `""` if it is not set.
async fn fetch(client: &S3Client, bucket: &str, kind: SettingKind) -> Result<String, Error> {
    let response = if kind == SettingKind::Quota {
        let request = GetQuota {
            bucket: bucket.to_owned(),
            with_usage: false,
        };
        client.call(request).response().await
    } else {
        client.send(&request(Method::GET, bucket, kind)).await
    };
    let text = match response {
        Err(error)
            if matches!(error.status(), Some(404 | 501)) && error.code() != "NoSuchBucket" =>
        {
            return Ok(String::new());
        }
        response => String::from_utf8(response?.body.into()).ok(),
    };
    let text = text.filter(|text| !text.is_empty());
    text.ok_or_else(|| Error::InvalidResponse(format!("{}/{bucket}", client.name())))
}

/// Returns the stored settings of a bucket. Sarsen's export has them as they were at one instant,
/// and without the server's defaults and blocks, which its S3 API applies.
async fn fetch_all(
    client: &S3Client,
    server: ServerKind,
    bucket: &str,
) -> Result<Documents, Error> {
    let mut documents = Documents::new();
    if server != ServerKind::Sarsen {
        for &kind in SettingKind::ALL
            .iter()
            .filter(|kind| **kind != SettingKind::Acl)
        {
            documents.insert(kind, fetch(client, bucket, kind).await?);
        }
        return Ok(documents);
    }
    let request = ExportBuckets {
        bucket: Some(bucket.to_owned()),
    };
    let archive = client.call(request).await?;
    let invalid = |_| Error::InvalidResponse(format!("{}/{bucket}", client.name()));
    for (path, file) in unpack(&archive).map_err(invalid)? {
        let kind = path.rsplit('/').next().and_then(SettingKind::from_file);
        documents.extend(kind.map(|kind| (kind, String::from_utf8_lossy(&file).into_owned())));
    }
    Ok(documents)
}

/// Returns the settings of `buckets`. On the target, a missing bucket has none.
pub(super) async fn read(
    client: &S3Client,
    server: ServerKind,
    buckets: &BTreeSet<String>,
    is_source: bool,
) -> Result<BTreeMap<String, Documents>, Error> {
    let read = |bucket: String| async move {
        match fetch_all(client, server, &bucket).await {
            Err(error) if !is_source && error.code() == "NoSuchBucket" => {
                Ok((bucket, Documents::new()))
            }
            documents => documents.map(|documents| (bucket, documents)),
        }
    };
    let all = stream::iter(buckets.clone()).map(read);
    all.buffered(CONCURRENT_READS).try_collect().await
}

pub(super) fn entries(
    buckets: BTreeMap<String, Documents>,
    arns: &[String],
) -> BTreeMap<Setting, Entry> {
    let mut entries = BTreeMap::new();
    for (bucket, documents) in buckets {
        for (kind, document) in documents {
            let entry = to_entry(kind, &bucket, &document, arns);
            entries.extend(entry.map(|entry| (Setting::Bucket(bucket.clone(), kind), entry)));
        }
    }
    entries
}

/// A source's block of public access to all of its buckets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeploymentBlock {
    /// The target lacks it, so each bucket needs a block of its own.
    SourceOnly,
    Both,
}

/// Returns the entries that give the target no more access than the source's settings do.
pub(super) fn source_entries(
    context: &Context,
    mut buckets: BTreeMap<String, Documents>,
    block: Option<DeploymentBlock>,
) -> BTreeMap<Setting, Entry> {
    let is_enforced = block == Some(DeploymentBlock::Both);
    for (name, documents) in buckets.iter_mut().filter(|_| block.is_some()) {
        documents.remove(&SettingKind::Acl);
        if let Some(name) = BucketName::parse(name).ok().filter(|_| !is_enforced) {
            block_public_access(&name, documents);
        }
    }
    let mut entries = entries(buckets, &context.target_arns);
    // MinIO applies a bucket policy only to anonymous callers, who have no access without it.
    for (setting, entry) in &mut entries {
        if let (Setting::Bucket(name, SettingKind::Policy), Some(obstacle)) =
            (setting, &entry.obstacle)
            && context.source_kind == ServerKind::Sarsen
            && Statements::of(&entry.document).has_deny()
            && let Some(closed) = to_entry(
                SettingKind::Policy,
                name,
                &deny_all_bucket_policy(name),
                &[],
            )
        {
            let obstacle = Some(format!(
                "{obstacle}. Until then, the bucket denies everything"
            ));
            *entry = Entry { obstacle, ..closed };
        }
    }
    entries
}

/// Parses a document as Sarsen would. Returns `None` if it stands for an unset value.
pub(super) fn to_entry(
    kind: SettingKind,
    bucket: &str,
    document: &str,
    arns: &[String],
) -> Option<Entry> {
    let body = document.as_bytes();
    let parsed = match kind {
        _ if document.is_empty() => Ok(None),
        SettingKind::Notification => parse_notification(body, arns),
        SettingKind::Policy => parse_policy(bucket, document).map(Some),
        // MinIO returns an empty configuration once the rules are removed.
        SettingKind::Replication => Ok(document.contains("<Rule>").then(|| {
            Entry::unsupported(
                "servers do not reveal the credentials of their replication targets. Add the rules \
                 again with `replicate add`",
            )
        })),
        SettingKind::Versioning if !document.contains("<Status>") => Ok(None),
        SettingKind::Quota => {
            let quota =
                bucket_settings::Setting::Quota(serde_json::from_slice(body).unwrap_or_default());
            Ok(quota.render().map(Entry::new))
        }
        _ => parse(kind, bucket, document).map(|setting| setting.render().map(Entry::new)),
    };
    parsed.unwrap_or_else(|error| {
        let document = document.to_owned();
        Some(Entry {
            document,
            ..Entry::unsupported(error.message)
        })
    })
}

fn parse(
    kind: SettingKind,
    bucket: &str,
    document: &str,
) -> Result<bucket_settings::Setting, S3Error> {
    let bucket =
        BucketName::parse(bucket).map_err(|error| S3Error::invalid_request(error.to_string()))?;
    let mut setting = kind.parse(&bucket, document.as_bytes())?;
    if let bucket_settings::Setting::Tags(tags) = &mut setting {
        let mut pairs = tags.pairs().to_vec();
        pairs.sort();
        *tags = TagSet::new(pairs, TagTarget::Bucket)?;
    }
    Ok(setting)
}

/// Keeps the original text, because the normal form may exceed the size limit.
fn parse_policy(bucket: &str, document: &str) -> Result<Entry, S3Error> {
    let standard = auth::standardize_policy(document);
    let document = standard.as_deref().unwrap_or(document);
    let mut policy: Value = serde_json::from_str(document).unwrap_or_default();
    let document = match document.len() {
        0..=Policy::LEN_MAX => document.to_owned(),
        _ => policy.to_string(),
    };
    parse(SettingKind::Policy, bucket, &document)?;
    normalize_policy(&mut policy);
    Ok(Entry {
        document,
        ..Entry::new(policy.to_string())
    })
}

/// Plans the changes of each bucket, and records in `state` which values they may leave.
pub(super) fn plan(
    context: &Context,
    changes: &[Change<'_>],
    settings: &Settings,
    state: &mut State,
) -> BTreeMap<String, Update> {
    let mut wanted = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (setting, entry) in changes {
        if let Setting::Bucket(name, kind) = setting {
            let document = entry.map(|entry| entry.document.clone());
            wanted.entry(name).or_default().insert(*kind, document);
        }
    }
    let mut updates = BTreeMap::new();
    for (name, wanted) in wanted {
        let Ok(bucket) = BucketName::parse(name) else {
            continue;
        };
        let setting = |kind| Setting::Bucket(name.clone(), kind);
        let action = |kind| {
            let entry = settings.source.0.get(&setting(kind));
            let entry = entry.filter(|entry| entry.canonical.is_some());
            settings.decide(&setting(kind), entry, state, context.options.own_data)
        };
        let policy_action = action(SettingKind::Policy);
        // The target's own policy is not for a pass to restrict.
        let is_own = |kind| {
            kind == SettingKind::Policy && !matches!(policy_action, Action::None | Action::Change)
        };
        let current = SettingKind::ACCESS
            .into_iter()
            .filter(|kind| !is_own(*kind));
        let current = current.filter_map(|kind| {
            Some((
                kind,
                settings.target.0.get(&setting(kind))?.document.clone(),
            ))
        });
        let is_missing = |kind: &SettingKind| {
            let source = settings.source.0.get(&setting(*kind));
            let differs = |entry: &Entry| {
                entry.obstacle.is_some()
                    || entry.canonical.as_deref() != settings.target.value(&setting(*kind))
            };
            !wanted.contains_key(kind) && source.is_some_and(differs)
        };
        let protection = [SettingKind::Versioning, SettingKind::ObjectLock];
        let mut unmet = Vec::from_iter(protection.into_iter().filter(is_missing));
        unmet.extend(matches!(policy_action, Action::Withhold(_)).then_some(SettingKind::Policy));
        let mut update = Update::new(bucket, current.collect(), wanted);
        unmet.into_iter().for_each(|kind| update.set_unmet(kind));
        for (kind, document) in update
            .stand_ins()
            .into_iter()
            .filter(|(kind, _)| !is_own(*kind))
        {
            let entry = document.and_then(|document| to_entry(kind, name, &document, &[]));
            let value = entry.and_then(|entry| entry.canonical);
            for value in [value.as_deref(), settings.target.value(&setting(kind))] {
                state.allow(setting(kind).to_string(), value);
            }
        }
        updates.insert(name.clone(), update);
    }
    updates
}

pub(super) fn report_rejections(context: &Context, bucket: &str, update: Update) {
    for (kind, result) in update.into_results() {
        if let Err(reason) = result {
            let setting = Setting::Bucket(bucket.to_owned(), kind);
            context
                .reporter
                .report(FindingKind::Failure, setting, reason);
        }
    }
}

impl Destination for Context {
    type Error = Error;

    async fn store(
        &self,
        bucket: &BucketName,
        kind: SettingKind,
        document: Option<&str>,
    ) -> Result<Result<(), String>, Error> {
        match write(&self.target, bucket.as_str(), kind, document).await {
            // Only the outcome for an access setting must be certain.
            Err(error @ Error::Api(_)) if is_rejection(&error) || !kind.decides_access() => {
                Ok(Err(error.to_string()))
            }
            result => result.map(Ok),
        }
    }
}

async fn write(
    client: &S3Client,
    bucket: &str,
    kind: SettingKind,
    document: Option<&str>,
) -> Result<(), Error> {
    // Versioning and object lock cannot be removed, and a DELETE would fail with a vague error.
    if document.is_none() && kind.removal().is_none() {
        return Ok(());
    }
    let Some(document) = document
        .map(str::to_owned)
        .or_else(|| kind.empty_document())
    else {
        let request = request(Method::DELETE, bucket, kind);
        return client.send(&request).await.map(drop);
    };
    if kind == SettingKind::Quota {
        let mut quota: BucketQuota = serde_json::from_str(&document).unwrap_or_default();
        // Without the field, the bucket would keep its object limit.
        quota.objects.get_or_insert(0);
        let bucket = bucket.to_owned();
        return client.call_with(SetQuota { bucket }, &quota).await;
    }
    let request = request(Method::PUT, bucket, kind).body(document);
    client.send(&request.with_content_md5()).await.map(drop)
}

pub(super) fn enabled_versioning() -> Entry {
    Entry::new(s3_types::versioning_configuration(Some(
        s3_types::Versioning::Enabled,
    )))
}

/// Records the [`SUSPENDED`] settings of a bucket on the source, then replaces them.
pub(crate) async fn suspend_source(
    context: &Context,
    state: &mut State,
    bucket: &str,
) -> Result<(), Error> {
    for kind in SUSPENDED {
        let document = fetch(&context.source, bucket, kind).await?;
        state
            .history_mut(bucket)
            .suspended
            .entry(kind.row().name.to_owned())
            .or_insert(document);
    }
    let history = state.history_mut(bucket);
    history
        .moved_ms
        .get_or_insert(history.listed_ms.max(s3_client::now().as_millis()));
    state.save(context).await?;
    let quota = json!(BucketQuota::new(Some(1))).to_string();
    write(&context.source, bucket, SettingKind::Quota, Some(&quota)).await?;
    write(&context.source, bucket, SettingKind::Notification, None).await
}

/// Undoes [`suspend_source`], if it was called.
pub(crate) async fn resume_source(
    context: &Context,
    state: &mut State,
    bucket: &str,
) -> Result<(), Error> {
    for kind in SUSPENDED {
        if let Some(document) = state.history_mut(bucket).suspended.remove(kind.row().name) {
            let document = to_entry(kind, bucket, &document, &[]).map(|_| document.as_str());
            write(&context.source, bucket, kind, document).await?;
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
        if let Some(document) = history.suspended.get(kind.row().name) {
            let setting = Setting::Bucket(bucket.to_owned(), kind);
            source.0.remove(&setting);
            source
                .0
                .extend(to_entry(kind, bucket, document, arns).map(|entry| (setting, entry)));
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

/// Returns whether lifecycle `rules` have an element that selects other versions on MinIO.
pub(super) fn has_disputed_rule(rules: &Entry) -> bool {
    let Ok(rules) = s3_types::parse_lifecycle(rules.document.as_bytes()) else {
        return true;
    };
    let mut rules = rules.iter();
    rules.any(|rule| rule.filter.has_size_bound() || rule.purge_deleted_days.is_some())
}

/// Returns the name of the master key in an encryption setting.
pub(super) fn master_key(entry: &Entry) -> Option<String> {
    let config = s3_types::parse_encryption(entry.document.as_bytes()).ok()?;
    match config.into_encryption() {
        Encryption::SseKms { key, .. } => key,
        Encryption::SseS3 => None,
    }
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
