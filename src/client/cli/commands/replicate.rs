//! `replicate`: manages a bucket's replication rules and remote targets.

mod document;
mod flags;
mod status;
mod verify;

use std::io::stdin;
use std::sync::Arc;

use admin_types::replication::BucketTarget;
use admin_types::routes::body::Json;
use admin_types::routes::{ListRemoteTargets, RemoveRemoteTarget, SetRemoteTarget};
use clap::{Args, Subcommand};
use http::Method;
use s3_client::{ApiRequest, Call, S3Client, array_items, parse_document};
use s3_types::{ReplicationRule, parse_replication, replication_configuration};
use serde_json::{Value, json};

use self::flags::{AddArgs, UpdateArgs};
use self::status::{BacklogArgs, ResyncCommand};
use self::verify::{RestoreArgs, VerifyArgs};
use crate::error::Error;
use crate::session::Session;

const NOT_CONFIGURED: &str = "ReplicationConfigurationNotFoundError";

/// Subcommands of `replicate`.
#[derive(Subcommand)]
pub(crate) enum ReplicateCommand {
    /// Add a remote target and a rule for it.
    Add(AddArgs),
    /// Change a rule or its remote target.
    #[command(alias = "edit")]
    Update(UpdateArgs),
    /// List the rules.
    #[command(visible_alias = "ls")]
    List {
        /// Only list the rules with this status.
        #[arg(long, value_parser = ["enabled", "disabled"])]
        status: Option<String>,
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Remove a rule, or all rules.
    #[command(visible_alias = "rm")]
    Remove(RemoveArgs),
    /// Show the backlog, failures and transfer rate of each target.
    Status {
        /// Show the backlog and transfer rate of each node instead.
        #[arg(long, short)]
        nodes: bool,
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Check all versions at a target again, and send those that it lacks.
    #[command(subcommand, alias = "reset")]
    Resync(ResyncCommand),
    /// List the versions that failed, or all that are not replicated.
    #[command(alias = "diff")]
    Backlog(BacklogArgs),
    /// Attempt the failed changes again now.
    Retry {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Compare the versions, tags and locks of two sites, and optionally repair the second.
    Verify(VerifyArgs),
    /// Copy deleted or lost versions back from a replica, with their IDs and times.
    Restore(RestoreArgs),
    /// Print the rules as JSON.
    Export {
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Replace all rules with the JSON document on standard input. Their targets must exist.
    Import {
        /// ALIAS/BUCKET.
        path: String,
    },
}

/// Arguments of `replicate remove`.
#[derive(Args)]
pub(crate) struct RemoveArgs {
    /// Name of the rule.
    #[arg(long, required_unless_present = "all", conflicts_with = "all")]
    id: Option<String>,
    /// Remove all rules and remote targets. Requires --force.
    #[arg(long, requires = "force")]
    all: bool,
    /// Confirm --all.
    #[arg(long)]
    force: bool,
    /// ALIAS/BUCKET.
    path: String,
}

/// A bucket whose replication is read or changed.
struct Source {
    client: Arc<S3Client>,
    bucket: String,
    /// The part of the path after the bucket.
    prefix: String,
}

impl Source {
    fn resolve(session: &Session, path: &str) -> Result<Self, Error> {
        let (client, remote) = session.resolve_bucket(path)?;
        Ok(Self {
            client,
            bucket: remote.bucket,
            prefix: remote.key,
        })
    }

    fn request(&self, method: Method, name: &str, value: &str) -> ApiRequest {
        ApiRequest::new(method, &self.bucket, "").query(name, value)
    }

    /// Prepares the addition of a target, or with `update` a change of some of its settings.
    fn set_target(&self, target: &BucketTarget, update: Option<&[&str]>) -> Call<'_, Json<String>> {
        let fields = update.unwrap_or_default().iter();
        let request = SetRemoteTarget {
            bucket: self.bucket.clone(),
            update: update.is_some(),
            fields: fields.map(|&name| name.to_owned()).collect(),
        };
        self.client.call_with(request, target)
    }

    async fn fetch_json(&self, request: &ApiRequest) -> Result<Value, Error> {
        let body = self.client.send(request).await?.body;
        serde_json::from_slice(&body).map_err(|_| Error::InvalidResponse(self.bucket.clone()))
    }

    /// Returns the rules. MinIO sends an empty configuration instead of an error if there are none.
    async fn fetch_rules(&self) -> Result<Vec<ReplicationRule>, Error> {
        let response = match self
            .client
            .send(&self.request(Method::GET, "replication", ""))
            .await
        {
            Err(error) if error.code() == NOT_CONFIGURED => return Ok(Vec::new()),
            response => response?,
        };
        if response
            .parse_xml("ReplicationConfiguration")?
            .children
            .iter()
            .all(|child| child.name != "Rule")
        {
            return Ok(Vec::new());
        }
        parse_replication(&response.body).map_err(|error| {
            Error::Usage(format!(
                "the server returned unsupported replication rules: {error}"
            ))
        })
    }

    async fn require_rules(&self) -> Result<Vec<ReplicationRule>, Error> {
        let rules = Some(self.fetch_rules().await?).filter(|rules| !rules.is_empty());
        rules.ok_or_else(|| {
            let message = "the bucket has no replication rules; add one with `replicate add`";
            Error::Usage(message.to_owned())
        })
    }

    /// Replaces the rules. Removing the last one also removes all remote targets.
    async fn save_rules(&self, rules: &[ReplicationRule]) -> Result<(), Error> {
        let request = match rules {
            [] => self.request(Method::DELETE, "replication", ""),
            _ => {
                let request = self.request(Method::PUT, "replication", "");
                request
                    .body(replication_configuration(rules))
                    .with_content_md5()
            }
        };
        Ok(self.client.send(&request).await.map(drop)?)
    }

    /// Returns the remote targets, and the original response for `--json` output.
    async fn fetch_targets(&self) -> Result<(Vec<BucketTarget>, Value), Error> {
        let bucket = self.bucket.clone();
        let call = self.client.call(ListRemoteTargets { bucket });
        let json = call.or_query("type", "").read_as().await?;
        let targets =
            array_items(&json).map(|target| parse_document("list-remote-targets", target));
        Ok((targets.collect::<Result<_, _>>()?, json))
    }

    /// Fails unless the server has stored the KMS key of a target, if there is one. MinIO and
    /// earlier releases ignore it.
    async fn check_kms_key(&self, arn: &str, key: &str) -> Result<(), Error> {
        let has_key = |target: &BucketTarget| target.arn == arn && target.kms_key == key;
        if key.is_empty() || self.fetch_targets().await?.0.iter().any(has_key) {
            return Ok(());
        }
        let message = "the server does not support --kms-key";
        Err(Error::Usage(message.to_owned()))
    }

    /// Removes a remote target, unless one of `rules` uses it.
    async fn remove_unused_target(
        &self,
        arn: &str,
        rules: &[ReplicationRule],
    ) -> Result<(), Error> {
        if rules.iter().all(|rule| rule.target != arn) {
            let (bucket, arn) = (self.bucket.clone(), arn.to_owned());
            self.client.call(RemoveRemoteTarget { bucket, arn }).await?;
        }
        Ok(())
    }
}

impl ReplicateCommand {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        match self {
            Self::Add(add) => add.run(session).await,
            Self::Update(update) => update.run(session).await,
            Self::List { status, path } => list(session, &path, status.as_deref()).await,
            Self::Remove(remove) => remove.run(session).await,
            Self::Status { nodes, path } => status::show(session, &path, nodes).await,
            Self::Resync(resync) => resync.run(session).await,
            Self::Backlog(backlog) => backlog.run(session).await,
            Self::Retry { path } => retry(session, &path).await,
            Self::Verify(verify) => verify.run(session).await,
            Self::Restore(restore) => restore.run(session).await,
            Self::Export { path } => {
                let rules = Source::resolve(session, &path)?.require_rules().await?;
                let rules: Vec<_> = rules.iter().map(document::to_json).collect();
                let config = json!({ "Rules": rules, "Role": "" });
                let record = json!({ "op": "export", "url": path, "config": config });
                session.output.print(record, config)
            }
            Self::Import { path } => {
                let rules =
                    document::parse_rules(&support::read_text(stdin()).map_err(Error::Input)?)?;
                Source::resolve(session, &path)?.save_rules(&rules).await?;
                let line = format!("Replication configuration successfully set on `{path}`.");
                session
                    .output
                    .print(json!({ "op": "import", "url": path }), line)
            }
        }
    }
}

/// Fails if emptying the bucket at `path` would also delete its replicas.
pub(super) async fn check_keeps_replicas(session: &Session, path: &str) -> Result<(), Error> {
    // Many servers, and many users, cannot read the rules.
    let rules = Source::resolve(session, path)?
        .fetch_rules()
        .await
        .unwrap_or_default();
    if rules.iter().any(|rule| rule.enabled && rule.deletes) {
        return Err(Error::Usage(format!(
            "emptying `{path}` would also delete its replicas: run `replicate rm --all --force` first"
        )));
    }
    Ok(())
}

async fn list(session: &Session, path: &str, status: Option<&str>) -> Result<(), Error> {
    let source = Source::resolve(session, path)?;
    let mut rules = source.require_rules().await?;
    rules.retain(|rule| status.is_none_or(|status| rule.enabled == (status == "enabled")));
    let (targets, _) = source.fetch_targets().await?;
    if !session.output.json {
        session.output.print_line("Rules:")?;
    }
    for rule in &rules {
        let target = targets.iter().find(|target| target.arn == rule.target);
        let remote = target.map(|target| format!("{}/{}", target.endpoint, target.target_bucket));
        let mut text = format!("Remote Bucket: {}\n", remote.unwrap_or_default());
        let tags: Vec<_> = rule
            .tags
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        for (name, value) in [
            ("Rule ID", rule.id.as_str()),
            ("Priority", &rule.priority.to_string()),
            ("ARN", &rule.target),
            ("Status", if rule.enabled { "" } else { "Disabled" }),
            ("KMS Key", target.map_or("", |target| &target.kms_key)),
            ("Prefix", &rule.prefix),
            ("Tags", &tags.join("&")),
            (
                "StorageClass",
                rule.storage_class.as_deref().unwrap_or_default(),
            ),
        ] {
            if !value.is_empty() {
                text += &format!("  {name}: {value}\n");
            }
        }
        let record = json!({ "op": "list", "url": path, "rule": document::to_json(rule) });
        session.output.print(record, text)?;
    }
    Ok(())
}

async fn retry(session: &Session, path: &str) -> Result<(), Error> {
    let source = Source::resolve(session, path)?;
    source.require_rules().await?;
    for target in source.fetch_targets().await?.0 {
        // Each update of a target retries its failed changes. This one names no setting to change.
        source.set_target(&target, Some(&[])).send().await?;
    }
    let line = format!("Attempting the failed changes of `{path}` again.");
    session
        .output
        .print(json!({ "op": "retry", "url": path }), line)
}

impl RemoveArgs {
    async fn run(self, session: &Session) -> Result<(), Error> {
        let path = &self.path;
        let source = Source::resolve(session, &self.path)?;
        let line = match &self.id {
            None => {
                source.save_rules(&[]).await?;
                format!("Replication configuration removed from {path} successfully.")
            }
            Some(id) => {
                let mut rules = source.fetch_rules().await?;
                let removed = rules.remove(find_rule(&rules, id)?);
                source.save_rules(&rules).await?;
                if !rules.is_empty() {
                    source.remove_unused_target(&removed.target, &rules).await?;
                }
                format!("Replication configuration rule with ID `{id}` removed from {path}.")
            }
        };
        let record = json!({ "op": "remove", "url": path, "id": self.id.unwrap_or_default() });
        session.output.print(record, line)
    }
}

fn find_rule(rules: &[ReplicationRule], id: &str) -> Result<usize, Error> {
    rules.iter().position(|rule| rule.id == id).ok_or_else(|| {
        Error::Usage(format!(
            "the bucket has no replication rule `{id}`; use `replicate ls` to list them"
        ))
    })
}
