//! `admin service`, `decommission`, `rebalance`, `pool` and `cluster`: what operators do with a deployment.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use auth::{SecretKey, decrypt_payload};
use clap::{Args, ValueEnum};
use http::Method;
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use crate::admin::{AdminRequest, array_items, encrypt_request, str_field};
use crate::error::Error;
use crate::output::format_size;
use crate::s3_client::S3Client;
use crate::session::Session;

/// How long to wait before it is asked again how far something is.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long all nodes together may take to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);
/// Uptimes are whole seconds: a node that is younger cannot be told from one that has restarted.
const MIN_UPTIME_SECS: u64 = 3;
/// How an archive begins.
const ZIP_MAGIC: &[u8] = b"PK";

/// The word of a value, as it is typed.
pub(super) fn value_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

/// Holds up all nodes, or ends them.
#[derive(Args)]
pub(crate) struct ServiceArgs {
    /// What they are to do.
    action: ServiceAction,
    /// The server.
    alias: String,
    /// Only say which nodes there are.
    #[arg(long)]
    dry_run: bool,
    /// After a restart, wait until every node has begun again and is online.
    #[arg(short, long, conflicts_with = "dry_run")]
    wait: bool,
}

/// What nodes are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServiceAction {
    /// End, and begin again.
    Restart,
    /// End.
    Stop,
    /// Let clients wait.
    Freeze,
    /// Go on.
    Unfreeze,
}

impl ServiceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let action = value_name(&self.action);
        let mut request = AdminRequest::new(&client, Method::POST, "service");
        request = request.query("action", &action).query("type", "2");
        if self.dry_run {
            request = request.query("dry-run", "true");
        }
        if self.wait {
            if self.action != ServiceAction::Restart {
                return Err(Error::Usage("--wait is for `restart`".to_owned()));
            }
            let min_uptime = uptimes(&client)
                .await?
                .into_iter()
                .flatten()
                .min()
                .unwrap_or(0);
            sleep(Duration::from_secs(
                MIN_UPTIME_SECS.saturating_sub(min_uptime),
            ))
            .await;
        }
        let started = Instant::now();
        let response = request.read_optional_json().await?;
        let request_time = started.elapsed();
        let nodes = response["results"].as_array().into_iter().flatten();
        let mut failed = 0;
        let lines: Vec<String> = nodes
            .map(|node| {
                let host = node["host"].as_str().unwrap_or_default();
                let reason = node["err"].as_str().filter(|reason| !reason.is_empty());
                failed += usize::from(reason.is_some());
                format!(
                    "{host}: {}",
                    reason.unwrap_or(if self.dry_run { "is there" } else { &action })
                )
            })
            .collect();
        if self.wait && failed == 0 {
            wait_for_restart(&client, started).await?;
        }
        let total_time = started.elapsed();
        let record = json!({
            "serverURL": self.alias, "result": response, "restartDuration": request_time.as_nanos(),
            "waitingDuration": (total_time - request_time).as_nanos(), "timeTaken": total_time.as_nanos(),
        });
        let line = if lines.is_empty() {
            format!("{}: {action}", self.alias)
        } else {
            lines.join("\n")
        };
        session.output.print(record, line)?;
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }
}

/// The seconds of each node; `None` for one that is not online.
async fn uptimes(client: &S3Client) -> Result<Vec<Option<u64>>, Error> {
    let info: Value = AdminRequest::new(client, Method::GET, "info")
        .read_json()
        .await?;
    let uptime = |node: &Value| {
        node["uptime"]
            .as_u64()
            .filter(|_| node["state"] == "online")
    };
    Ok(array_items(&info["servers"]).map(uptime).collect())
}

/// Nodes restart one after another, so that the deployment is healthy says nothing.
async fn wait_for_restart(client: &S3Client, started: Instant) -> Result<(), Error> {
    let has_restarted =
        |uptime: &Option<u64>| uptime.is_some_and(|uptime| uptime <= started.elapsed().as_secs());
    while started.elapsed() < RESTART_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        match uptimes(client).await {
            Ok(nodes) if !nodes.is_empty() && nodes.iter().all(has_restarted) => return Ok(()),
            Err(error) if !error.is_retryable() => return Err(error),
            _ => {}
        }
    }
    Err(Error::Usage(
        "not all nodes are back: `admin info` says which".to_owned(),
    ))
}

/// Empties pools.
#[derive(Args)]
pub(crate) struct DecommissionArgs {
    /// What is to be done.
    action: JobAction,
    /// The server.
    alias: String,
    /// The pool, as the status names it.
    #[arg(required_if_eq_any = [("action", "start"), ("action", "cancel")])]
    pool: Option<String>,
}

/// What is done with something that takes long.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum JobAction {
    /// Begin.
    Start,
    /// Say how far it is.
    Status,
    /// End it early.
    #[value(alias = "stop")]
    Cancel,
}

impl DecommissionArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let pool = self.pool.unwrap_or_default();
        let path = match self.action {
            JobAction::Start => "pools/decommission",
            JobAction::Cancel => "pools/cancel",
            JobAction::Status => {
                let pools: Vec<Value> = AdminRequest::new(&client, Method::GET, "pools/list")
                    .read_json()
                    .await?;
                let is_number = |id: &Value| pool.parse().is_ok_and(|number: u64| *id == number);
                let is_selected = |status: &&Value| {
                    pool.is_empty()
                        || status["cmdline"] == pool.as_str()
                        || is_number(&status["id"])
                };
                return pools.iter().filter(is_selected).try_for_each(|status| {
                    let (id, pattern) = (&status["id"], str_field(status, "cmdline"));
                    let line = match status["summary"].as_str() {
                        Some(summary) => summary.to_owned(),
                        // MinIO sends no summary.
                        None => format!(
                            "pool {id} ({pattern}): {}",
                            describe_decommission(&status["decommissionInfo"])
                        ),
                    };
                    session.output.print(status.clone(), line)
                });
            }
        };
        AdminRequest::new(&client, Method::POST, path)
            .query("pool", &pool)
            .send()
            .await?;
        let record = json!({ "pool": pool, "action": value_name(&self.action) });
        session.output.print(
            record,
            format!(
                "`{pool}`: {}. `admin decommission status` says how far it is.",
                value_name(&self.action)
            ),
        )
    }
}

fn describe_decommission(info: &Value) -> String {
    let number = |name: &str| info[name].as_u64().unwrap_or(0);
    let space = format!(
        "{} of {} free",
        format_size(number("currentSize")),
        format_size(number("totalSize"))
    );
    // For what never began MinIO names the year 1.
    let has_started = info["startTime"]
        .as_str()
        .is_some_and(|time| !time.starts_with("0001"));
    let has_ended = info["canceled"] == true || info["failed"] == true;
    match (info["complete"] == true, has_started && !has_ended) {
        (true, _) => format!("empty, {space}"),
        (false, true) => format!("being emptied, {space}"),
        (false, false) => format!("in use, {space}"),
    }
}

/// Spreads objects over all pools.
#[derive(Args)]
pub(crate) struct RebalanceArgs {
    /// What is to be done.
    action: JobAction,
    /// The server.
    alias: String,
}

impl RebalanceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (path, outcome) = match self.action {
            JobAction::Start => ("rebalance/start", "begun"),
            JobAction::Cancel => ("rebalance/stop", "ended"),
            JobAction::Status => {
                let status: Value = AdminRequest::new(&client, Method::GET, "rebalance/status")
                    .read_json()
                    .await?;
                let pools = status["pools"].as_array().into_iter().flatten();
                let line = |pool: &Value| {
                    let used = pool["used"].as_f64().unwrap_or(0.0) * 100.0;
                    let moved = |name: &str| pool["progress"][name].as_u64().unwrap_or(0);
                    format!(
                        "pool {}: {}, {used:.1}% used, moved {} objects ({})",
                        pool["id"],
                        str_field(pool, "status"),
                        moved("objects"),
                        format_size(moved("bytes"))
                    )
                };
                let lines: Vec<String> = pools.map(line).collect();
                return session.output.print(status, lines.join("\n"));
            }
        };
        AdminRequest::new(&client, Method::POST, path)
            .send()
            .await?;
        let record = json!({ "action": value_name(&self.action) });
        session
            .output
            .print(record, format!("Rebalancing has {outcome}."))
    }
}

/// Both of these, in the words of `sarsen pool`.
#[derive(Args)]
pub(crate) struct PoolArgs {
    /// What is to be done.
    action: PoolAction,
    /// The server.
    alias: String,
    /// The pool, by its number or as the status names it.
    #[arg(required_if_eq_any = [("action", "decommission"), ("action", "cancel")])]
    pool: Option<String>,
}

/// What is done with pools.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PoolAction {
    /// Say how they are.
    #[value(aliases = ["list", "ls"])]
    Status,
    /// Move all objects of one to the others.
    Decommission,
    /// Use it again.
    Cancel,
    /// Spread objects over all.
    Rebalance,
}

impl PoolArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (alias, pool) = (self.alias, self.pool);
        let action = match self.action {
            PoolAction::Status => JobAction::Status,
            PoolAction::Decommission | PoolAction::Rebalance => JobAction::Start,
            PoolAction::Cancel => JobAction::Cancel,
        };
        if self.action == PoolAction::Rebalance {
            return RebalanceArgs { action, alias }.run(session).await;
        }
        let decommission = DecommissionArgs {
            action,
            alias,
            pool,
        };
        decommission.run(session).await
    }
}

/// Keeps what a deployment knows in a file, or takes it from one.
#[derive(Args)]
pub(crate) struct ClusterArgs {
    /// Of what.
    kind: ArchiveKind,
    /// Where to.
    action: ArchiveAction,
    /// ALIAS, or ALIAS/BUCKET for the settings of one bucket.
    path: String,
    /// The file; what is exported has a name without it.
    #[arg(required_if_eq("way", "import"))]
    file: Option<PathBuf>,
    /// The file into which is exported.
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    output: Option<PathBuf>,
    /// Encrypt or decrypt it with the first line of this file; /dev/stdin will do.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// What a deployment knows besides objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchiveKind {
    /// Settings of buckets.
    Bucket,
    /// Users, groups, policies and access keys, with their secrets.
    Iam,
}

/// In which direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchiveAction {
    /// Into a file.
    Export,
    /// Out of a file.
    Import,
}

impl ClusterArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let target = session.parse_remote(&self.path)?;
        let client = session.client(&target.alias)?;
        let request = |method, path| match target.bucket.as_str() {
            "" => AdminRequest::new(&client, method, path),
            bucket => AdminRequest::new(&client, method, path).query("bucket", bucket),
        };
        // The names are those of `mc`, which scripts count on, odd as that of one bucket is.
        let (export, name) = match (self.kind, target.bucket.as_str()) {
            (ArchiveKind::Iam, _) => ("export-iam", format!("{}-iam-info.zip", target.alias)),
            (ArchiveKind::Bucket, "") => (
                "export-bucket-metadata",
                format!("{target}-bucket-metadata.zip"),
            ),
            (ArchiveKind::Bucket, bucket) => (
                "export-bucket-metadata",
                format!("{target}-{bucket}-metadata.zip"),
            ),
        };
        let file = self.file.or(self.output).unwrap_or_else(|| name.into());
        let passphrase = self
            .passphrase_file
            .as_deref()
            .map(read_passphrase)
            .transpose()?;
        if self.action == ArchiveAction::Export {
            let mut archive = request(Method::GET, export).read_bytes().await?;
            if let Some(passphrase) = &passphrase {
                archive = encrypt_request(passphrase, &archive)?.into();
            }
            fs::create_dir_all(file.with_file_name("")).map_err(Error::file(&file))?;
            crate::config::write_private(&file, &archive)?;
            let file_name = file.display().to_string();
            return session.output.print(
                json!({ "file": file_name }),
                format!("Everything is in `{file_name}`."),
            );
        }
        let archive = read_archive(&file, passphrase.as_ref())?;
        let import = |path| {
            request(Method::PUT, path)
                .raw_body(archive.clone())
                .read_optional_json()
        };
        let report = match self.kind {
            ArchiveKind::Bucket => import("import-bucket-metadata").await?["buckets"].clone(),
            ArchiveKind::Iam => match import("import-iam-v2").await {
                Err(error) if error.code() == "XMinioAdminVersionMismatch" => {
                    import("import-iam").await
                }
                report => report,
            }?,
        };
        match (session.output.json, &report) {
            (_, Value::Null) => session.output.print(json!({}), "Everything is imported.")?,
            (true, report) => session.output.print_line(report)?,
            (false, report) => session.output.print_line(format!("{report:#}"))?,
        }
        let failed = match self.kind {
            ArchiveKind::Iam => values(&report["failed"]).flat_map(array_items).count(),
            ArchiveKind::Bucket => {
                let has_error = |entry: &Value| !str_field(entry, "error").is_empty();
                values(&report)
                    .filter(|bucket| has_error(bucket) || values(bucket).any(has_error))
                    .count()
            }
        };
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(Map::values)
}

/// The archive in a file.
fn read_archive(file: &Path, passphrase: Option<&SecretKey>) -> Result<Vec<u8>, Error> {
    let archive = fs::read(file).map_err(Error::file(file))?;
    let archive = match passphrase {
        Some(passphrase) => {
            decrypt_payload(passphrase, &archive).map(|plaintext| plaintext.to_vec())
        }
        None => Some(archive),
    };
    let archive = archive.filter(|archive| archive.starts_with(ZIP_MAGIC));
    let hint = "if it has a passphrase, give that by --passphrase-file";
    archive.ok_or_else(|| Error::Usage(format!("`{}` does not open: {hint}", file.display())))
}

fn read_passphrase(file: &Path) -> Result<SecretKey, Error> {
    let text = fs::read_to_string(file).map_err(Error::file(file))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    let line = line.ok_or_else(|| Error::Usage("the passphrase is empty".to_owned()))?;
    Ok(SecretKey::new(line.to_owned()))
}
