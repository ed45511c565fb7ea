//! Deployment operations: `admin service`, `decommission`, `rebalance`, `pool` and `cluster`.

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

/// Delay between progress requests.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long `--wait` waits for all nodes to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3600);
/// Uptime that every node must reach before `--wait` restarts it. Uptimes are whole seconds, so a
/// younger node could be mistaken for one that has already restarted.
const MIN_UPTIME_SECS: u64 = 3;
/// The first bytes of a ZIP archive.
const ZIP_MAGIC: &[u8] = b"PK";

/// Returns the command-line spelling of an enum value.
pub(super) fn value_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

/// Arguments of `admin service`.
#[derive(Args)]
pub(crate) struct ServiceArgs {
    /// Action to apply to all nodes.
    action: ServiceAction,
    /// Server alias.
    alias: String,
    /// List the nodes without applying the action.
    #[arg(long)]
    dry_run: bool,
    /// After a restart, wait until every node is back online.
    #[arg(short, long, conflicts_with = "dry_run")]
    wait: bool,
}

/// Actions of `admin service`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServiceAction {
    /// Restart the server processes.
    Restart,
    /// Stop the server processes.
    Stop,
    /// Hold client requests until `unfreeze`.
    Freeze,
    /// Resume serving client requests.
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
                return Err(Error::Usage("--wait only applies to `restart`".to_owned()));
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
                    reason.unwrap_or(if self.dry_run { "online" } else { &action })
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

/// Returns each node's uptime in seconds, or `None` for nodes that are not online.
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

/// Waits until every node's uptime shows a restart. A health check would not do, because the
/// deployment stays healthy during a rolling restart.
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
        "timed out waiting for all nodes to restart: check `admin info`".to_owned(),
    ))
}

/// Arguments of `admin decommission`.
#[derive(Args)]
pub(crate) struct DecommissionArgs {
    /// Action to perform.
    action: JobAction,
    /// Server alias.
    alias: String,
    /// Pool, as listed by `status`.
    #[arg(required_if_eq_any = [("action", "start"), ("action", "cancel")])]
    pool: Option<String>,
}

/// Actions on a long-running operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum JobAction {
    /// Start the operation.
    Start,
    /// Show the progress.
    Status,
    /// Cancel the operation.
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
                "`{pool}`: {} requested. Run `admin decommission status` to see the progress.",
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
    // MinIO reports year 1 as the start time if decommissioning never started.
    let has_started = info["startTime"]
        .as_str()
        .is_some_and(|time| !time.starts_with("0001"));
    let has_ended = info["canceled"] == true || info["failed"] == true;
    match (info["complete"] == true, has_started && !has_ended) {
        (true, _) => format!("decommissioned, {space}"),
        (false, true) => format!("decommissioning, {space}"),
        (false, false) => format!("active, {space}"),
    }
}

/// Arguments of `admin rebalance`.
#[derive(Args)]
pub(crate) struct RebalanceArgs {
    /// Action to perform.
    action: JobAction,
    /// Server alias.
    alias: String,
}

impl RebalanceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (path, outcome) = match self.action {
            JobAction::Start => ("rebalance/start", "started"),
            JobAction::Cancel => ("rebalance/stop", "stopped"),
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

/// Arguments of `admin pool`, which has the same actions as `sarsen pool`.
#[derive(Args)]
pub(crate) struct PoolArgs {
    /// Action to perform.
    action: PoolAction,
    /// Server alias.
    alias: String,
    /// Pool number or pattern, as listed by `status`.
    #[arg(required_if_eq_any = [("action", "decommission"), ("action", "cancel")])]
    pool: Option<String>,
}

/// Actions of `admin pool`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PoolAction {
    /// Show the status of the pools.
    #[value(aliases = ["list", "ls"])]
    Status,
    /// Move all objects from a pool to the other pools.
    Decommission,
    /// Cancel decommissioning and return the pool to service.
    Cancel,
    /// Rebalance objects across all pools.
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

/// Arguments of `admin cluster`.
#[derive(Args)]
pub(crate) struct ClusterArgs {
    /// Type of metadata.
    kind: ArchiveKind,
    /// Whether to export or import.
    action: ArchiveAction,
    /// ALIAS, or ALIAS/BUCKET for the settings of one bucket.
    path: String,
    /// Archive file. For an export, the default name is derived from PATH.
    #[arg(required_if_eq("action", "import"))]
    file: Option<PathBuf>,
    /// File to export to.
    #[arg(short, long, value_name = "FILE", conflicts_with = "file")]
    output: Option<PathBuf>,
    /// Encrypt or decrypt the archive with the first line of this file, which may be /dev/stdin.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

/// The types of metadata that can be exported and imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchiveKind {
    /// Bucket settings.
    Bucket,
    /// Users, groups, policies and access keys, with their secrets.
    Iam,
}

/// Actions of `admin cluster`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchiveAction {
    /// Save to an archive.
    Export,
    /// Load from an archive.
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
        // Scripts rely on `mc`'s file names, including the odd one for a single bucket.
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
                format!("Exported to `{file_name}`."),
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
            (_, Value::Null) => session.output.print(json!({}), "Import completed.")?,
            (true, report) => session.output.print_line(report)?,
            (false, report) => session.output.print_line(format!("{report:#}"))?,
        }
        match count_failures(self.kind, &report) {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }
}

/// Counts the entries of an import report that the server rejected.
fn count_failures(kind: ArchiveKind, report: &Value) -> usize {
    match kind {
        ArchiveKind::Iam => values(&report["failed"]).flat_map(array_items).count(),
        ArchiveKind::Bucket => {
            let has_error = |entry: &Value| !str_field(entry, "error").is_empty();
            values(report)
                .filter(|bucket| has_error(bucket) || values(bucket).any(has_error))
                .count()
        }
    }
}

fn values(object: &Value) -> impl Iterator<Item = &Value> {
    object.as_object().into_iter().flat_map(Map::values)
}

/// Reads a ZIP archive, decrypting it if a passphrase is given.
fn read_archive(file: &Path, passphrase: Option<&SecretKey>) -> Result<Vec<u8>, Error> {
    let archive = fs::read(file).map_err(Error::file(file))?;
    let archive = match passphrase {
        Some(passphrase) => {
            decrypt_payload(passphrase, &archive).map(|plaintext| plaintext.to_vec())
        }
        None => Some(archive),
    };
    let archive = archive.filter(|archive| archive.starts_with(ZIP_MAGIC));
    let hint = "if it is encrypted, provide the correct passphrase with --passphrase-file";
    archive.ok_or_else(|| {
        Error::Usage(format!(
            "`{}` is not a readable archive: {hint}",
            file.display()
        ))
    })
}

fn read_passphrase(file: &Path) -> Result<SecretKey, Error> {
    let text = fs::read_to_string(file).map_err(Error::file(file))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    let line = line.ok_or_else(|| Error::Usage("the passphrase is empty".to_owned()))?;
    Ok(SecretKey::new(line.to_owned()))
}
