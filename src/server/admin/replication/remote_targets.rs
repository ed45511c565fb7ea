//! The remote targets of bucket replication, and the versions that wait for them.

use std::collections::BTreeSet;
use std::time::Duration;

use admin_types::replication::{BucketTarget, TargetCredentials};
use admin_types::routes;
use admin_types::routes::parameters::{invalid_argument, parse_bucket};
use auth::{Action, Resource};
use cluster_state::{
    Bucket, BucketSetting, Command, Credential, RemoteTarget, Replication, ReplicationChange,
    Shared, Subject, TargetConfig,
};
use http::uri::Authority;
use replication::BacklogFilter;
use s3_types::{ErrorCode, S3Error};
use types::DeploymentId;

use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::response::streaming::stream_lines;
use crate::response::{AdminResponse, raw_json_response, to_json};
use crate::unsupported::{self, feature_error};

/// Maximum length of each text setting of a target, in bytes.
const FIELD_LEN_MAX: usize = 512;
/// The lowest bandwidth limit, in bytes per second. Slower uploads would time out.
const BANDWIDTH_MIN: u64 = 100_000;
/// How long after the start of a request the old address of a target may still receive versions.
const CHECK_MARGIN_MS: u64 = 60_000;
const HEALTH_CHECK_DEFAULT_SECS: u64 = 60;
const HEALTH_CHECK_MAX_SECS: u64 = 24 * 3600;

impl Handler for routes::RemoveRemoteTarget {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let name = self.bucket.as_str();
        let (bucket, replication) = find_bucket(name, ctx)?;
        let target = find(&replication, &self.arn)?;
        let mut rules = replication.rules.iter();
        if rules.any(|active| active.rule.target == self.arn) {
            return Err(ErrorCode::XMinioAdminRemoteRemoveDisallowed.into());
        }
        propose(
            name,
            bucket,
            ReplicationChange::RemoveTarget(target.id),
            ctx,
        )
        .await
    }
}

impl Handler for routes::ListUnreplicated {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let (bucket, replication) = find_bucket(&self.bucket, ctx)?;
        if !self.arn.is_empty() {
            find(&replication, &self.arn)?;
        }
        let filter = BacklogFilter {
            prefix: self.prefix,
            arn: self.arn,
            with_completed: self.verbose,
            with_skipped: self.skipped,
        };
        let lines = || ctx.replicator.list_backlog(bucket.clone(), filter);
        stream_lines(&ctx.connection, lines)
    }
}

impl Handler for routes::ListReplicationFailures {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    /// Lists the recent failures of one node, or those of all nodes and the dead letters.
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let name = self.bucket.as_str();
        let (bucket, _) = find_bucket(name, ctx)?;
        let node = self.node.filter(|node| node != "all");
        let mut lines = Vec::new();
        let failures = ctx
            .replicator
            .list_failures(name, bucket, node.as_deref())
            .await;
        let failures = failures.map_err(|error| {
            let message = format!("Failed to list the failed changes: {error}. Try again.");
            S3Error::new(ErrorCode::ServiceUnavailable, message)
        })?;
        for failure in &failures {
            lines.extend(to_json(failure)?);
            lines.push(b'\n');
        }
        Ok(raw_json_response(lines))
    }
}

fn find_bucket<'a>(
    name: &str,
    ctx: &'a AdminContext,
) -> Result<(&'a Bucket, Shared<Replication>), S3Error> {
    let bucket = ctx.state.buckets.get(name).ok_or(ErrorCode::NoSuchBucket)?;
    Ok((bucket, bucket.replication.clone().unwrap_or_default()))
}

fn find<'a>(replication: &'a Replication, arn: &str) -> Result<&'a RemoteTarget, S3Error> {
    let target = replication.target_by_arn(arn);
    target.ok_or_else(|| ErrorCode::XMinioAdminRemoteTargetNotFoundError.into())
}

async fn propose(
    name: &str,
    bucket: &Bucket,
    change: ReplicationChange,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let command = Command::SetBucketSetting {
        name: name.to_owned(),
        setting: BucketSetting::Replication(change),
    };
    ctx.propose(command.for_bucket(name, bucket.id())).await
}

impl Handler for routes::ListRemoteTargets {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<Vec<BucketTarget>, S3Error> {
        let name = self.bucket.as_str();
        let (_, replication) = find_bucket(name, ctx)?;
        ctx.report_revision(Subject::Bucket(name));
        let reports = ctx.replicator.report(Some(name)).targets;
        let describe = |RemoteTarget {
                            arn,
                            config,
                            missed,
                            ..
                        }: &RemoteTarget| {
            let report = reports.iter().find(|report| report.arn == *arn);
            let path = config
                .virtual_hosted
                .map(|is_virtual| if is_virtual { "off" } else { "on" });
            BucketTarget {
                source_bucket: name.to_owned(),
                endpoint: config.endpoint.clone(),
                credentials: TargetCredentials {
                    access_key: config.credential.access_key.clone(),
                    ..TargetCredentials::default()
                },
                target_bucket: config.bucket.clone(),
                secure: config.secure,
                path: path.unwrap_or("auto").to_owned(),
                api: "s3v4".to_owned(),
                arn: arn.clone(),
                kind: "replication".to_owned(),
                region: config.region.clone().unwrap_or_default(),
                bandwidth_limit: config.bandwidth.unwrap_or(0),
                replication_sync: false,
                health_check_duration: config.health_check_secs * 1_000_000_000,
                disable_proxy: !config.requests_proxy,
                total_downtime: report.map_or(0, |report| report.downtime),
                is_online: report.is_none_or(|report| report.is_online),
                latency: report.map(|report| report.latency).unwrap_or_default(),
                plain_s3: config.is_plain_s3,
                failed_versions: missed.versions,
                missed_deletions: missed.deletions,
                kms_key: config.kms_key.clone().unwrap_or_default(),
            }
        };
        Ok(replication.targets.iter().map(describe).collect())
    }
}

impl Handler for routes::SetRemoteTarget {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.set_bucket(&self.bucket);
    }

    async fn handle(self, ctx: &AdminContext) -> Result<String, S3Error> {
        let name = self.bucket.as_str();
        let (bucket, replication) = find_bucket(name, ctx)?;
        let updated = self.update.then_some(&self.fields);
        let request = Self::read_body(ctx).await?;
        // Clients ask for proxying unless told otherwise, so only an explicit request gets a
        // warning.
        let enables_proxy =
            updated.is_some_and(|fields| fields.contains("proxy")) && !request.disable_proxy;
        if request.replication_sync {
            return Err(feature_error(unsupported::TARGET_OPTION_MESSAGE));
        }
        let mut config = parse_server(&request)?;
        config.bucket = parse_bucket(&request.target_bucket)?.as_str().to_owned();
        config.kms_key = parse_kms_key(&request.kms_key)?;
        let is_same_bucket = |target: &&RemoteTarget| {
            (&target.config.endpoint, &target.config.bucket) == (&config.endpoint, &config.bucket)
        };
        let old = match updated {
            Some(_) => Some(find(&replication, &request.arn)?),
            None => replication.targets.iter().find(is_same_bucket),
        };
        match (old, updated) {
            (Some(old), Some(names)) => config = update_config(&old.config, config, names)?,
            // Adding a second rule for a target repeats its URL, but not its limit or key.
            (Some(old), None) => {
                config.bandwidth = config.bandwidth.or(old.config.bandwidth);
                config.kms_key = config.kms_key.or_else(|| old.config.kms_key.clone());
            }
            (None, _) => {}
        }
        let is_moved = old.is_some_and(|old| old.config.endpoint != config.endpoint);
        if is_moved {
            // The existing rules will export objects to the new server.
            let resource = Resource::Bucket(parse_bucket(name)?);
            ctx.requester
                .authorize(&ctx.state, Action::PutReplicationConfiguration, resource)?;
        }
        // The limit and the interval can be changed while the target is offline.
        let needs_check = |names: &BTreeSet<String>| {
            let checked = ["creds", "path", "kmskey"];
            checked.into_iter().any(|name| names.contains(name))
        };
        let mut identity = String::new();
        if updated.is_none_or(needs_check) {
            let checked = ctx.replicator.check_target(bucket, &config).await?;
            config.is_plain_s3 = checked.is_plain_s3;
            identity = checked.identity;
        }
        if old.is_some_and(|old| old.config.is_plain_s3 != config.is_plain_s3) {
            return Err(invalid_argument(OTHER_SERVER_MESSAGE));
        }
        let (id, arn) = match old {
            Some(old) => (old.id, old.arn.clone()),
            None => new_identity(&config)?,
        };
        let response = arn.clone();
        let config = Box::new(config);
        propose(
            name,
            bucket,
            ReplicationChange::SetTarget { id, arn, config },
            ctx,
        )
        .await?;
        record_server(name, bucket, id, identity, is_moved, ctx).await?;
        let warning = "Reads of missing objects are never proxied to the remote target.";
        ctx.warn(enables_proxy.then_some(warning));
        Ok(response)
    }
}

/// Records which server a target is, and starts a resync if it has a new address.
async fn record_server(
    name: &str,
    bucket: &Bucket,
    target: u64,
    identity: String,
    is_moved: bool,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let now_ms = ctx.now.as_millis();
    let identify = ReplicationChange::Identify {
        target,
        identity,
        now_ms,
    };
    propose(name, bucket, identify, ctx).await?;
    if is_moved {
        // The new server may lack the versions that were sent to the old one.
        let resync = ReplicationChange::StartResync {
            target,
            id: now_ms.to_string(),
            before_ms: now_ms + CHECK_MARGIN_MS,
            now_ms,
        };
        propose(name, bucket, resync, ctx).await?;
    }
    Ok(())
}

const OTHER_SERVER_MESSAGE: &str = "A remote target cannot be changed to another bucket or kind \
    of server, which would lack the versions that were sent. Add a new rule for it instead.";

/// Returns the ID and ARN of a new target.
fn new_identity(config: &TargetConfig) -> Result<(u64, String), S3Error> {
    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|_| ErrorCode::InternalError)?;
    let id = getrandom::u64().map_err(|_| ErrorCode::InternalError)?;
    let uuid = DeploymentId::from_bytes(random);
    let region = config.region.as_deref();
    let region = region.unwrap_or_default();
    let bucket = &config.bucket;
    // ID 0 marks the delete markers of lifecycle rules.
    Ok((
        id.max(1),
        format!("arn:minio:replication:{region}:{uuid}:{bucket}"),
    ))
}

fn update_config(
    old: &TargetConfig,
    new: TargetConfig,
    names: &BTreeSet<String>,
) -> Result<TargetConfig, S3Error> {
    let mut config = old.clone();
    // The stored secret is never sent to a new address: both change together.
    if names.contains("creds") {
        if new.bucket != old.bucket {
            return Err(invalid_argument(OTHER_SERVER_MESSAGE));
        }
        config.endpoint = new.endpoint;
        config.secure = new.secure;
        config.credential = new.credential;
    }
    if names.contains("path") {
        config.virtual_hosted = new.virtual_hosted;
    }
    if names.contains("proxy") {
        config.requests_proxy = new.requests_proxy;
    }
    if names.contains("kmskey") {
        config.kms_key = new.kms_key;
    }
    if names.contains("bandwidth") {
        config.bandwidth = new.bandwidth;
    }
    if names.contains("healthcheck") {
        config.health_check_secs = new.health_check_secs;
    }
    Ok(config)
}

fn parse_kms_key(key: &str) -> Result<Option<String>, S3Error> {
    if key.len() > FIELD_LEN_MAX || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid_argument(
            "The KMS key of a remote target must be a name, ID or ARN of at most 512 ASCII \
             characters, without spaces.",
        ));
    }
    Ok((!key.is_empty()).then(|| key.to_owned()))
}

/// Parses the settings of a target, apart from its bucket and its KMS key.
pub(crate) fn parse_server(request: &BucketTarget) -> Result<TargetConfig, S3Error> {
    let credentials = &request.credentials;
    let endpoint = &request.endpoint;
    let texts = [
        endpoint,
        &request.region,
        &credentials.access_key,
        &credentials.secret_key,
    ];
    let problem = if texts.iter().any(|text| text.len() > FIELD_LEN_MAX) {
        "The endpoint, region and keys of a remote target can have at most 512 bytes each."
    } else if endpoint.contains('@') || endpoint.parse::<Authority>().is_err() {
        "The endpoint of a remote target must have the form HOST or HOST:PORT."
    } else if !request
        .region
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        "The region may contain only letters, digits, hyphens and underscores."
    } else if credentials.access_key.is_empty() || !credentials.session_token.is_empty() {
        "A remote target needs an access key that does not expire."
    } else if request.kind != "replication" || !matches!(&*request.api, "" | "s3v4" | "S3v4") {
        "A remote target must have the type replication and the API s3v4."
    } else if !matches!(&*request.path, "" | "auto" | "on" | "off") {
        "The path option must be auto, on or off."
    } else if (1..BANDWIDTH_MIN).contains(&request.bandwidth_limit) {
        "The bandwidth limit must be at least 100 kB per second."
    } else {
        ""
    };
    if !problem.is_empty() {
        return Err(invalid_argument(problem));
    }
    Ok(TargetConfig {
        endpoint: endpoint.clone(),
        secure: request.secure,
        bucket: String::new(),
        region: Some(request.region.clone()).filter(|region| !region.is_empty()),
        virtual_hosted: matches!(&*request.path, "on" | "off").then(|| request.path == "off"),
        credential: Credential {
            access_key: credentials.access_key.clone(),
            secret_key: credentials.secret_key.clone(),
        },
        bandwidth: Some(request.bandwidth_limit).filter(|limit| *limit > 0),
        health_check_secs: match Duration::from_nanos(request.health_check_duration).as_secs() {
            0 => HEALTH_CHECK_DEFAULT_SECS,
            secs => secs.min(HEALTH_CHECK_MAX_SECS),
        },
        is_plain_s3: false,
        requests_proxy: !request.disable_proxy,
        kms_key: None,
    })
}
