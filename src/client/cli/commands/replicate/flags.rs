//! `replicate add` and `replicate update`.

use admin_types::replication::{BucketTarget, TargetCredentials};
use clap::Args;
use s3_types::{ReplicationRule, TagTarget};
use serde_json::json;

use super::{Source, find_rule};
use crate::commands::find::parse_size;
use crate::commands::ilm::random_id;
use crate::config::Alias;
use crate::error::Error;
use crate::session::Session;
use crate::tags;

/// The values of `--replicate`, which are all on by default.
const KINDS: [&str; 4] = [
    "delete-marker",
    "delete",
    "existing-objects",
    "metadata-sync",
];

/// The options of a rule and its target.
#[derive(Args)]
struct CommonFlags {
    /// Only replicate versions with these tags: 'KEY=VALUE&KEY=VALUE'.
    #[arg(long)]
    tags: Option<String>,
    /// Storage class of the replicas.
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<String>,
    /// Unique priority. If several rules of one target match, the highest applies.
    #[arg(long)]
    priority: Option<u32>,
    /// What to replicate besides new objects: a list of delete-marker, delete, existing-objects and
    /// metadata-sync (default: all).
    #[arg(long, value_name = "LIST")]
    replicate: Option<String>,
    /// Bandwidth limit for all nodes together, in bytes per second, such as 50MiB. 0 removes it.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    bandwidth: Option<u64>,
    /// Encrypt all replicas with this SSE-KMS key of the target: a name, ID or ARN. '' removes it.
    #[arg(long, value_name = "KEY")]
    kms_key: Option<String>,
    /// Time between health checks of the target (default: 60).
    #[arg(long, value_name = "SECONDS")]
    healthcheck_seconds: Option<u32>,
    /// Whether to name the target bucket in the path instead of the host.
    #[arg(long = "path", id = "path_style", value_parser = ["auto", "on", "off"])]
    path_style: Option<String>,
}

/// Arguments of `replicate add`.
#[derive(Args)]
pub(crate) struct AddArgs {
    /// The target: ALIAS/BUCKET or https://ACCESS_KEY:SECRET_KEY@HOST/BUCKET.
    #[arg(long, value_name = "BUCKET")]
    remote_bucket: String,
    /// Name of the rule (default: a random one).
    #[arg(long)]
    id: Option<String>,
    /// Add the rule without enabling it.
    #[arg(long)]
    disable: bool,
    /// Region of the target bucket.
    #[arg(long)]
    region: Option<String>,
    /// Replicate synchronously. Only MinIO supports this.
    #[arg(long)]
    sync: bool,
    /// Do not forward reads of missing objects to the target. Sarsen never does.
    #[arg(long)]
    disable_proxy: bool,
    #[command(flatten)]
    flags: CommonFlags,
    /// ALIAS/BUCKET[/PREFIX].
    path: String,
}

/// Arguments of `replicate update`.
#[derive(Args)]
pub(crate) struct UpdateArgs {
    /// Name of the rule.
    #[arg(long)]
    id: String,
    /// New address and credential of the target, as for `replicate add`.
    #[arg(long, value_name = "BUCKET")]
    remote_bucket: Option<String>,
    /// Enable or disable the rule.
    #[arg(long, value_parser = ["enable", "disable"])]
    state: Option<String>,
    /// Replicate synchronously. Only MinIO supports this.
    #[arg(long, value_parser = ["enable", "disable"])]
    sync: Option<String>,
    /// Forward reads of missing objects to the target. Only MinIO supports this.
    #[arg(long, value_parser = ["enable", "disable"])]
    proxy: Option<String>,
    #[command(flatten)]
    flags: CommonFlags,
    /// ALIAS/BUCKET[/PREFIX].
    path: String,
}

impl CommonFlags {
    fn apply_to_rule(&self, rule: &mut ReplicationRule) -> Result<(), Error> {
        if let Some(text) = &self.tags {
            rule.tags = tags::parse(text, TagTarget::Object)?.pairs().to_vec();
        }
        rule.storage_class = self.storage_class.clone().or(rule.storage_class.take());
        rule.priority = self.priority.unwrap_or(rule.priority);
        if let Some(list) = &self.replicate {
            let kinds: Vec<_> = list
                .split(',')
                .map(str::trim)
                .filter(|kind| !kind.is_empty())
                .collect();
            if let Some(unknown) = kinds.iter().find(|kind| !KINDS.contains(kind)) {
                let known = KINDS.join(", ");
                return Err(Error::Usage(format!(
                    "--replicate accepts {known}, but not `{unknown}`"
                )));
            }
            [
                rule.delete_markers,
                rule.deletes,
                rule.existing_objects,
                rule.replica_modifications,
            ] = KINDS.map(|kind| kinds.contains(&kind));
        }
        Ok(())
    }

    /// Returns the names by which `set-remote-target` selects the changed settings.
    fn apply_to_target(&self, target: &mut BucketTarget) -> Vec<&'static str> {
        let mut changed = Vec::new();
        if let Some(limit) = self.bandwidth {
            target.bandwidth_limit = limit;
            changed.push("bandwidth");
        }
        if let Some(key) = &self.kms_key {
            target.kms_key.clone_from(key);
            changed.push("kmskey");
        }
        if let Some(seconds) = self.healthcheck_seconds {
            target.health_check_duration = u64::from(seconds) * 1_000_000_000;
            changed.push("healthcheck");
        }
        if let Some(style) = &self.path_style {
            target.path.clone_from(style);
            changed.push("path");
        }
        changed
    }
}

/// Sets the address, credential and bucket of a target from `--remote-bucket`.
fn set_remote(session: &Session, text: &str, target: &mut BucketTarget) -> Result<(), Error> {
    // The text can contain a secret key, so no error repeats it.
    let invalid = || {
        let forms = "ALIAS/BUCKET or https://ACCESS_KEY:SECRET_KEY@HOST/BUCKET";
        Error::Usage(format!("--remote-bucket must be {forms}"))
    };
    let (server, bucket) = text
        .trim_end_matches('/')
        .rsplit_once('/')
        .ok_or_else(invalid)?;
    let from_url = || {
        let (scheme, rest) = server.split_once("://")?;
        let (credential, host) = rest.rsplit_once('@')?;
        let (access_key, secret_key) = credential.split_once(':')?;
        Some(Alias::new(
            &format!("{scheme}://{host}"),
            access_key,
            secret_key,
        ))
    };
    let alias = session
        .config
        .alias(server)
        .or_else(from_url)
        .ok_or_else(invalid)?;
    let (scheme, host) = alias.url.split_once("://").ok_or_else(invalid)?;
    target.secure = match scheme {
        "https" => true,
        "http" => false,
        _ => return Err(invalid()),
    };
    target.endpoint = host.trim_end_matches('/').to_owned();
    target.target_bucket = bucket.to_owned();
    target.credentials = TargetCredentials {
        access_key: alias.access_key,
        secret_key: alias.secret_key,
        session_token: alias.session_token,
    };
    Ok(())
}

impl AddArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let path = &self.path;
        let source = Source::resolve(session, &self.path)?;
        let mut rules = source.fetch_rules().await?;
        let next_priority = rules
            .iter()
            .map(|rule| rule.priority.saturating_add(1))
            .max();
        let mut rule = ReplicationRule {
            id: self.id.clone().map_or_else(random_id, Ok)?,
            enabled: !self.disable,
            priority: next_priority.unwrap_or(0),
            prefix: source.prefix.clone(),
            // Delete markers have no tags.
            delete_markers: self.flags.tags.as_ref().is_none_or(String::is_empty),
            deletes: true,
            existing_objects: true,
            replica_modifications: true,
            ..ReplicationRule::default()
        };
        self.flags.apply_to_rule(&mut rule)?;
        let mut target = BucketTarget {
            source_bucket: source.bucket.clone(),
            path: "auto".to_owned(),
            api: "s3v4".to_owned(),
            kind: "replication".to_owned(),
            region: self.region.unwrap_or_default(),
            replication_sync: self.sync,
            disable_proxy: self.disable_proxy,
            ..BucketTarget::default()
        };
        set_remote(session, &self.remote_bucket, &mut target)?;
        self.flags.apply_to_target(&mut target);
        rule.target = source.set_target(&target, None).await?;
        rules.push(rule.clone());
        let saved = async {
            source.check_kms_key(&rule.target, &target.kms_key).await?;
            source.save_rules(&rules).await
        };
        if let Err(error) = saved.await {
            rules.pop();
            // The rejection of the rule is the error to report.
            let _ = source.remove_unused_target(&rule.target, &rules).await;
            return Err(error);
        }
        let line = match self.id {
            Some(id) => format!("Replication configuration rule with ID `{id}` applied to {path}."),
            None => format!("Replication configuration rule applied to {path} successfully."),
        };
        session
            .output
            .print(json!({ "op": "add", "url": path, "id": rule.id }), line)
    }
}

impl UpdateArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let id = &self.id;
        let path = &self.path;
        let source = Source::resolve(session, &self.path)?;
        let mut rules = source.fetch_rules().await?;
        let mut rule = rules.remove(find_rule(&rules, id)?);
        if let Some(state) = &self.state {
            rule.enabled = state == "enable";
        }
        if !source.prefix.is_empty() {
            rule.prefix.clone_from(&source.prefix);
        }
        self.flags.apply_to_rule(&mut rule)?;
        self.update_target(session, &source, &rule.target).await?;
        rules.push(rule);
        rules.sort_by_key(|rule| rule.priority);
        source.save_rules(&rules).await?;
        let line = format!("Replication configuration rule with ID `{id}` applied to {path}.");
        session
            .output
            .print(json!({ "op": "update", "url": path, "id": id }), line)
    }

    async fn update_target(
        &self,
        session: &Session,
        source: &Source,
        arn: &str,
    ) -> Result<(), Error> {
        let (targets, _) = source.fetch_targets().await?;
        let target = targets.into_iter().find(|target| target.arn == arn);
        let mut target = target.ok_or_else(|| Error::InvalidResponse(arn.to_owned()))?;
        let mut changed = self.flags.apply_to_target(&mut target);
        if let Some(remote) = &self.remote_bucket {
            set_remote(session, remote, &mut target)?;
            changed.push("creds");
        }
        if let Some(sync) = &self.sync {
            target.replication_sync = sync == "enable";
            changed.push("sync");
        }
        if let Some(proxy) = &self.proxy {
            target.disable_proxy = proxy == "disable";
            changed.push("proxy");
        }
        if changed.is_empty() {
            return Ok(());
        }
        session.warn(&source.set_target(&target, Some(&changed)).warning().await?);
        source.check_kms_key(arn, &target.kms_key).await
    }
}
