//! Lists, reverts and deletes lost and undecidable object versions.

use admin_types::damage::{DamageEntry, DamageList, VersionSummary};
use http::Method;
use s3_types::{ErrorCode, Query, S3Error};
use types::{BucketId, ObjectKey, RecordHeader, RecordKind, VersionId};

use crate::context::AdminContext;
use crate::deployment::damage::DamagedVersion;
use crate::response::{AdminResponse, format_time, json_response};

/// A parsed request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DamageRequest {
    List(ListRequest),
    Revert(Target),
    Delete(Target),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ListRequest {
    bucket: Option<String>,
    prefix: String,
    marker: Option<(BucketId, String)>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target {
    bucket: String,
    key: ObjectKey,
    version: Option<VersionId>,
    force: bool,
}

impl DamageRequest {
    /// Returns `None` for other routes.
    pub(crate) fn parse(
        method: &Method,
        path: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        let value = |name| query.value(name).filter(|value| !value.is_empty());
        let target = || {
            Some(Target {
                bucket: value("bucket")?.to_owned(),
                key: ObjectKey::parse(value("key")?).ok()?,
                version: value("versionId").map(VersionId::parse).transpose().ok()?,
                force: value("force") == Some("true"),
            })
        };
        let target =
            || target().ok_or_else(|| invalid("Specify a valid bucket, key and version ID."));
        Ok(Some(match (method.as_str(), path) {
            ("GET", "damage/list") => Self::List(ListRequest {
                bucket: value("bucket").map(str::to_owned),
                prefix: value("prefix").unwrap_or_default().to_owned(),
                marker: value("marker").map(parse_marker).transpose()?,
            }),
            ("POST", "damage/revert") => Self::Revert(target()?),
            ("POST", "damage/delete") => Self::Delete(target()?),
            _ => return Ok(None),
        }))
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        match self {
            Self::List(request) => list(request, ctx).await,
            Self::Revert(target) => resolve(target, true, ctx).await,
            Self::Delete(target) => resolve(target, false, ctx).await,
        }
    }
}

fn parse_marker(marker: &str) -> Result<(BucketId, String), S3Error> {
    let parse =
        |(id, key): (&str, &str)| Some((BucketId::from_u64(id.parse().ok()?), key.to_owned()));
    marker
        .split_once('/')
        .and_then(parse)
        .ok_or_else(|| invalid("The marker is invalid."))
}

async fn list(request: ListRequest, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let only = request
        .bucket
        .map(|name| bucket_id(&name, ctx))
        .transpose()?;
    let start = (only.unwrap_or(BucketId::from_u64(0)), String::new());
    let (bucket, after) = request.marker.unwrap_or(start);
    let mut keys = ctx
        .deployment
        .unhealed_keys(bucket, after)
        .await
        .map_err(unavailable)?;
    keys.retain(|(bucket, _)| only.is_none_or(|only| only == *bucket));
    let next_marker = keys
        .last()
        .map(|(bucket, key)| format!("{}/{}", bucket.as_u64(), key.as_str()));
    keys.retain(|(_, key)| key.as_str().starts_with(&request.prefix));
    let mut versions = Vec::new();
    for (id, key) in keys {
        let Some((bucket, _)) = ctx.state.buckets.by_id(id) else {
            continue;
        };
        match ctx.deployment.damaged_versions(id, key.clone()).await {
            Ok(found) => versions.extend(found.iter().map(|it| describe(bucket, &key, it))),
            Err(error) => versions.push(DamageEntry {
                bucket: bucket.to_string(),
                key: key.as_str().to_owned(),
                state: "unknown".to_owned(),
                error: Some(error),
                ..DamageEntry::default()
            }),
        }
    }
    json_response(&DamageList {
        versions,
        next_marker,
    })
}

async fn resolve(
    target: Target,
    revert: bool,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let (bucket, key) = (bucket_id(&target.bucket, ctx)?, &target.key);
    let mut found = ctx
        .deployment
        .damaged_versions(bucket, key.clone())
        .await
        .map_err(unavailable)?;
    found.retain(|it| {
        target
            .version
            .is_none_or(|version| version == it.header.version)
    });
    let damaged = match found[..] {
        [damaged] => damaged,
        [] => return Err(invalid("No lost or undecidable version matches.")),
        _ => {
            return Err(invalid(
                "Several versions are damaged. Specify a version ID.",
            ));
        }
    };
    if damaged.is_undecidable && !target.force {
        return Err(invalid(
            "Offline drives may still restore this version. Bring them back or replace them, \
             or use --force to discard it.",
        ));
    }
    if revert && damaged.previous.is_none() {
        return Err(invalid(
            "There is no readable previous version. Upload the object again, or delete it.",
        ));
    }
    let revert_to = damaged.previous.filter(|_| revert);
    let resolved = ctx
        .deployment
        .resolve_damage(bucket, key.clone(), damaged.header, revert_to);
    resolved.await.map_err(unavailable)?;
    tracing::warn!(
        object = format!("{}/{}", target.bucket, key.as_str()),
        version = %damaged.header.version,
        action = if revert { "revert" } else { "delete" },
        access_key = ctx.access_key(),
        "discarded a damaged version"
    );
    json_response(&describe(&target.bucket, key, &damaged))
}

fn describe(bucket: &str, key: &ObjectKey, version: &DamagedVersion) -> DamageEntry {
    let summarize = |header: RecordHeader| VersionSummary {
        version_id: header.version.to_string(),
        size: header.size,
        last_modified: format_time(header.modified.as_millis()),
        is_delete_marker: header.kind == RecordKind::DeleteMarker,
    };
    let state = match version.is_undecidable {
        true => "undecidable",
        false => "lost",
    };
    DamageEntry {
        bucket: bucket.to_owned(),
        key: key.as_str().to_owned(),
        state: state.to_owned(),
        error: None,
        version: Some(summarize(version.header)),
        previous: Some(version.previous.map(summarize)),
    }
}

fn bucket_id(name: &str, ctx: &AdminContext) -> Result<BucketId, S3Error> {
    Ok(ctx
        .state
        .buckets
        .get(name)
        .ok_or(ErrorCode::NoSuchBucket)?
        .id())
}

fn invalid(message: &'static str) -> S3Error {
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, message)
}

fn unavailable(reason: String) -> S3Error {
    S3Error::new(ErrorCode::ServiceUnavailable, reason)
}
