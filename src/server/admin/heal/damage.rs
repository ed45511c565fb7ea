//! Lists, reverts and deletes lost and undecidable object versions.

use admin_types::damage::{DamageEntry, DamageList, VersionSummary};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::{BucketSetting, Command, ReplicationChange};
use iam::map_propose_error;
use s3_types::{ErrorCode, S3Error};
use store::{DamageKind, DamagedVersion, HealDepth, Resolution};
use types::{BucketId, BucketName, ObjectKey, RecordHeader, RecordKind, VersionId};

use crate::cluster::ClusterAdmin;
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::response::format_time;

/// The damaged version to revert or delete.
struct DamageTarget {
    /// The bucket name.
    bucket: String,
    /// The object key.
    key: ObjectKey,
    /// May be `None` if only one version is damaged.
    version: Option<VersionId>,
    /// Whether to discard a version that offline drives may still restore.
    force: bool,
}

impl DamageTarget {
    fn parse(bucket: &str, key: &str, version: Option<&str>, force: bool) -> Result<Self, S3Error> {
        let target = || {
            Some(Self {
                bucket: Some(bucket).filter(|name| !name.is_empty())?.to_owned(),
                key: ObjectKey::parse(key).ok()?,
                version: version.map(VersionId::parse).transpose().ok()?,
                force,
            })
        };
        target().ok_or_else(|| invalid_argument("Specify a valid bucket, key and version ID."))
    }
}

impl Handler for routes::RevertDamage {
    fn validate(&self) -> Result<(), S3Error> {
        DamageTarget::parse(&self.bucket, &self.key, self.version.as_deref(), self.force).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<DamageEntry, S3Error> {
        let target =
            DamageTarget::parse(&self.bucket, &self.key, self.version.as_deref(), self.force)?;
        resolve(target, true, &ctx.admin, ctx).await
    }
}

impl Handler for routes::DeleteDamage {
    fn validate(&self) -> Result<(), S3Error> {
        DamageTarget::parse(&self.bucket, &self.key, self.version.as_deref(), self.force).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<DamageEntry, S3Error> {
        let target =
            DamageTarget::parse(&self.bucket, &self.key, self.version.as_deref(), self.force)?;
        resolve(target, false, &ctx.admin, ctx).await
    }
}

/// Parses the last key of the previous page.
fn parse_marker(marker: &str) -> Result<(BucketId, String), S3Error> {
    let parse =
        |(id, key): (&str, &str)| Some((BucketId::from_u64(id.parse().ok()?), key.to_owned()));
    marker
        .split_once('/')
        .and_then(parse)
        .ok_or_else(|| invalid_argument("The marker is invalid."))
}

impl Handler for routes::ListDamage {
    fn validate(&self) -> Result<(), S3Error> {
        self.marker
            .as_deref()
            .map(parse_marker)
            .transpose()
            .map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<DamageList, S3Error> {
        let admin = &ctx.admin;
        let marker = self.marker.as_deref().map(parse_marker).transpose()?;
        let only = self.bucket.map(|name| bucket_id(&name, ctx)).transpose()?;
        let start = (only.unwrap_or(BucketId::from_u64(0)), String::new());
        let (bucket, after) = marker.unwrap_or(start);
        let healer = admin.node.store.healer();
        let mut keys = healer
            .unhealed_keys(bucket, &after)
            .await
            .map_err(unavailable)?;
        keys.retain(|(bucket, _)| only.is_none_or(|only| only == *bucket));
        let next_marker = keys
            .last()
            .map(|(bucket, key)| format!("{}/{}", bucket.as_u64(), key.as_str()));
        keys.retain(|(_, key)| key.as_str().starts_with(&self.prefix));
        let mut versions = Vec::new();
        for (id, key) in keys {
            let Some(bucket) = ctx.state.buckets.name_of(id) else {
                continue;
            };
            match healer.damaged_versions(id, &key, HealDepth::Shards).await {
                Ok(found) => {
                    versions.extend(found.iter().map(|damaged| describe(bucket, &key, damaged)))
                }
                Err(error) => versions.push(DamageEntry {
                    bucket: bucket.to_string(),
                    key: key.as_str().to_owned(),
                    state: "unknown".to_owned(),
                    error: Some(describe_error(error)),
                    ..DamageEntry::default()
                }),
            }
        }
        Ok(DamageList {
            versions,
            next_marker,
        })
    }
}

async fn resolve(
    target: DamageTarget,
    revert: bool,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<DamageEntry, S3Error> {
    let bucket = bucket_id(&target.bucket, ctx)?;
    let key = &target.key;
    let healer = admin.node.store.healer();
    let mut found = healer
        .damaged_versions(bucket, key, HealDepth::Shards)
        .await
        .map_err(unavailable)?;
    found.retain(|damaged| {
        target
            .version
            .is_none_or(|version| version == damaged.header.version)
    });
    let damaged = match found[..] {
        [damaged] => damaged,
        [] => return Err(invalid_argument("No lost or undecidable version matches.")),
        _ => {
            return Err(invalid_argument(
                "Several versions are damaged. Specify a version ID.",
            ));
        }
    };
    if damaged.kind == DamageKind::Undecidable && !target.force {
        return Err(invalid_argument(
            "Offline drives may still restore this version. Bring them back or replace them, \
             or use --force to discard it.",
        ));
    }
    if revert && damaged.previous.is_none() {
        return Err(invalid_argument(
            "There is no readable previous version. Upload the object again, or delete it.",
        ));
    }
    let resolution = Resolution {
        damaged: damaged.header,
        revert_to: damaged.previous.filter(|_| revert),
        now: admin.node.cluster_state.now(),
    };
    // A resolution queues nothing for replication, so a replica of the version stays.
    let stored = ctx.state.buckets.get(target.bucket.as_str());
    let replication = stored.and_then(|stored| stored.replication.as_ref());
    let propose = async |change| {
        let name = target.bucket.to_string();
        let setting = BucketSetting::Replication(change);
        let command = Command::SetBucketSetting {
            name: name.clone(),
            setting,
        };
        admin
            .node
            .cluster_state
            .propose(command.for_bucket(&name, bucket))
            .await
    };
    if let Some(standby) = replication.and_then(|replication| replication.standby.as_ref()) {
        let recorded = propose(ReplicationChange::RecordMissedDeletion(standby.id)).await;
        recorded.map_err(|error| map_propose_error(&error))?;
    }
    let now_ms = resolution.now.as_millis();
    healer
        .resolve_damage(bucket, key, resolution)
        .await
        .map_err(unavailable)?;
    let remotes = replication
        .iter()
        .flat_map(|replication| replication.all_targets());
    for target in Vec::from_iter(remotes.filter(|_| revert).map(|remote| remote.id)) {
        if let Err(error) = propose(ReplicationChange::RequestScan { target, now_ms }).await {
            tracing::warn!(%error, "failed to request a replication scan after a revert; start a resync");
        }
    }
    tracing::warn!(
        object = format!("{}/{}", target.bucket, key.as_str()),
        version = %damaged.header.version,
        action = if revert { "revert" } else { "delete" },
        access_key = ctx.access_key(),
        "discarded a damaged version"
    );
    Ok(describe(&target.bucket, key, &damaged))
}

fn describe(bucket: &str, key: &ObjectKey, version: &DamagedVersion) -> DamageEntry {
    let summarize = |header: RecordHeader| VersionSummary {
        version_id: header.version.to_string(),
        size: header.size,
        last_modified: format_time(header.modified.as_millis()),
        is_delete_marker: header.kind == RecordKind::DeleteMarker,
    };
    let state = if version.kind == DamageKind::Undecidable {
        "undecidable"
    } else {
        "lost"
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

/// Accepts the internal bucket, whose damage keeps the cluster unhealthy until it is resolved.
fn bucket_id(name: &str, ctx: &AdminContext) -> Result<BucketId, S3Error> {
    if name == BucketName::INTERNAL {
        return Ok(BucketId::INTERNAL);
    }
    Ok(ctx
        .state
        .buckets
        .get(name)
        .ok_or(ErrorCode::NoSuchBucket)?
        .id())
}

fn unavailable(error: store::Error) -> S3Error {
    S3Error::new(ErrorCode::ServiceUnavailable, describe_error(error))
}

fn describe_error(error: store::Error) -> String {
    match error {
        store::Error::PreconditionFailed => "The version changed during the request. Retry.".into(),
        error => error.to_string(),
    }
}
