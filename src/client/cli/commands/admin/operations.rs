//! Deployment operations: `admin service` and `admin cluster`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use admin_types::buckets::{BucketImportReport, BucketImportResult};
use admin_types::iam_archive::IamImportReport;
use admin_types::info::NodeInfo;
use admin_types::routes::parameters::ServiceCommand;
use admin_types::routes::{
    ControlService, ExportBuckets, ExportIam, GetServerInfo, ImportBuckets, ImportIam,
    ImportIamWithReport,
};
use admin_types::service::ServiceResponse;
use auth::{SecretKey, decrypt_payload};
use clap::{Args, ValueEnum};
use s3_client::{S3Client, encrypt_request, parse_document};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::update::{GateArgs, RolloutClient, check_success};
use crate::error::Error;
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
    #[command(flatten)]
    gates: GateArgs,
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
        let request = ControlService {
            action: match self.action {
                ServiceAction::Restart => ServiceCommand::Restart,
                ServiceAction::Stop => ServiceCommand::Stop,
                ServiceAction::Freeze => ServiceCommand::Freeze,
                ServiceAction::Unfreeze => ServiceCommand::Unfreeze,
            },
            per_node: true,
            flags: self.gates.flags(self.dry_run),
        };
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
        let response = client.call(request).json().await?;
        let request_time = started.elapsed();
        let nodes = parse_document::<ServiceResponse>("service", &response)?.results;
        let outcome = if self.dry_run { "online" } else { &action };
        let mut failed = 0;
        let mut lines = Vec::new();
        for node in nodes {
            let reason = node.err.as_deref().filter(|reason| !reason.is_empty());
            failed += usize::from(reason.is_some());
            lines.push(format!("{}: {}", node.host, reason.unwrap_or(outcome)));
        }
        if self.wait && failed == 0 {
            let rollouts = RolloutClient::new(session, &self.alias)?;
            // A single node, and MinIO, restart without a rollout.
            match rollouts.status().await {
                Ok(document) if document.0.nodes.len() > 1 => {
                    check_success(&rollouts.follow(document, false).await?.0)?
                }
                _ => wait_for_restart(&client, started).await?,
            }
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
    let (info, _) = client.call(GetServerInfo).document().await?;
    let uptime = |node: NodeInfo| node.report?.uptime.filter(|_| node.state == "online");
    Ok(info.servers.into_iter().map(uptime).collect())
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
    /// All bucket settings, including lifecycle, object lock, replication and notification rules.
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
        let bucket = Some(target.bucket.as_str()).filter(|name| !name.is_empty());
        // Scripts rely on `mc`'s file names, including the odd one for a single bucket.
        let name = match (self.kind, bucket) {
            (ArchiveKind::Iam, _) => format!("{}-iam-info.zip", target.alias),
            (ArchiveKind::Bucket, None) => format!("{target}-bucket-metadata.zip"),
            (ArchiveKind::Bucket, Some(bucket)) => format!("{target}-{bucket}-metadata.zip"),
        };
        let file = self.file.or(self.output).unwrap_or_else(|| name.into());
        let passphrase = self
            .passphrase_file
            .as_deref()
            .map(read_passphrase)
            .transpose()?;
        if self.action == ArchiveAction::Export {
            let call = match self.kind {
                ArchiveKind::Iam => client.call(ExportIam),
                ArchiveKind::Bucket => client.call(ExportBuckets::default()),
            };
            let mut archive = call.or_query("bucket", bucket).await?;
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
        let response = match self.kind {
            ArchiveKind::Bucket => {
                let bucket = bucket.map(str::to_owned);
                client
                    .call_raw(ImportBuckets { bucket }, archive)
                    .json()
                    .await?
            }
            ArchiveKind::Iam => {
                let call = client.call_with(ImportIamWithReport, &archive);
                match call.or_query("bucket", bucket).json().await {
                    Err(error) if error.code() == "XMinioAdminVersionMismatch" => {
                        let call = client.call_raw(ImportIam, archive);
                        call.or_query("bucket", bucket).json().await?
                    }
                    report => report?,
                }
            }
        };
        let report = match self.kind {
            ArchiveKind::Bucket => &response["buckets"],
            ArchiveKind::Iam => &response,
        };
        match (session.output.json, report) {
            (_, Value::Null) => session.output.print(json!({}), "Import completed.")?,
            (true, report) => session.output.print_line(report)?,
            (false, report) => session.output.print_line(format!("{report:#}"))?,
        }
        match count_failures(self.kind, &response)? {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }
}

/// Counts the entries of an import report that the server rejected.
fn count_failures(kind: ArchiveKind, response: &Value) -> Result<usize, Error> {
    Ok(match kind {
        ArchiveKind::Iam => {
            let report: IamImportReport = parse_document("import-iam-v2", response)?;
            report.failed.values().map(Vec::len).sum()
        }
        ArchiveKind::Bucket => {
            let report: BucketImportReport = parse_document("import-bucket-metadata", response)?;
            let has_error = |bucket: &&BucketImportResult| {
                !bucket.error.is_empty()
                    || bucket
                        .settings
                        .values()
                        .any(|setting| !setting.error.is_empty())
            };
            report.buckets.values().filter(has_error).count()
        }
    })
}

/// Reads a ZIP archive, decrypting it if a passphrase is given.
fn read_archive(file: &Path, passphrase: Option<&SecretKey>) -> Result<Vec<u8>, Error> {
    let archive = fs::read(file).map_err(Error::file(file))?;
    let archive = match passphrase {
        Some(passphrase) => {
            // In an archive of release 0.1.0, the file's byte order mark is part of the passphrase.
            let marked = SecretKey::new(format!("\u{feff}{}", passphrase.reveal()));
            let plaintext = [passphrase, &marked]
                .into_iter()
                .find_map(|key| decrypt_payload(key, &archive));
            plaintext.map(|plaintext| plaintext.to_vec())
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
    let text = support::read_text_file(file).map_err(Error::file(file))?;
    let line = text.lines().next().filter(|line| !line.is_empty());
    let line = line.ok_or_else(|| Error::Usage("the passphrase is empty".to_owned()))?;
    Ok(SecretKey::new(line.to_owned()))
}
