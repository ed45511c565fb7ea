//! `replicate status`, `replicate resync` and `replicate backlog`.

use std::time::Duration;

use admin_types::jobs::JobKind;
use admin_types::replication::{
    BucketTarget, DiffEntry, RecentFailure, ReplicationMetrics, ResyncInfo, ResyncTarget,
    TargetStats,
};
use admin_types::routes::{ListReplicationFailures, ListUnreplicated};
use clap::{Args, Subcommand};
use http::Method;
use s3_client::parse_document;
use serde_json::json;

use super::Source;
use crate::commands::admin::jobs::warn_if_paused;
use crate::commands::ilm::random_id;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Subcommands of `replicate resync`.
#[derive(Subcommand)]
pub(crate) enum ResyncCommand {
    /// Start a resync.
    Start {
        /// ARN of the target. Required if the bucket has several.
        #[arg(
            long,
            value_name = "ARN",
            default_value = "",
            hide_default_value = true
        )]
        remote_bucket: String,
        /// Only check the versions that are older than this, such as 7d10h.
        #[arg(long, value_name = "DURATION", value_parser = parse_age)]
        older_than: Option<Duration>,
        /// ALIAS/BUCKET.
        path: String,
    },
    /// Show the progress of a resync, or of the replication of existing objects.
    Status {
        /// ARN of the target (default: all).
        #[arg(
            long,
            value_name = "ARN",
            default_value = "",
            hide_default_value = true
        )]
        remote_bucket: String,
        /// ALIAS/BUCKET.
        path: String,
    },
}

/// Arguments of `replicate backlog`.
#[derive(Args)]
pub(crate) struct BacklogArgs {
    /// Scan the bucket for all versions that are not replicated.
    #[arg(long, short = 'a')]
    full: bool,
    /// With --full, only report the target with this ARN.
    #[arg(long, requires = "full")]
    arn: Option<String>,
    /// With --full, include the versions that are replicated.
    #[arg(long, short, requires = "full")]
    verbose: bool,
    /// Like --full, but also list the versions that the rules do not send, with the reason.
    #[arg(long)]
    skipped: bool,
    /// Only report the recent failures of this node.
    #[arg(long, short, value_name = "NODE", default_value = "all")]
    nodes: String,
    /// ALIAS/BUCKET[/PREFIX].
    path: String,
}

fn parse_age(text: &str) -> Result<Duration, String> {
    types::parse_duration(text).ok_or_else(|| "expected a duration such as 7d10h".to_owned())
}

fn format_rate(bytes_per_second: f64) -> String {
    let bytes = Duration::try_from_secs_f64(bytes_per_second)
        .unwrap_or_default()
        .as_secs();
    format!("{}/s", format_size(bytes))
}

pub(super) async fn show(session: &Session, path: &str, by_node: bool) -> Result<(), Error> {
    let source = Source::resolve(session, path)?;
    warn_if_paused(session, &source.client, JobKind::ReplicationScan).await;
    let json = source
        .fetch_json(&source.request(Method::GET, "replication-metrics", "2"))
        .await?;
    let metrics: ReplicationMetrics = parse_document("replication-metrics", &json)?;
    let (targets, targets_json) = source.fetch_targets().await?;
    let mut sections = Vec::new();
    for target in targets.iter().filter(|_| !by_node) {
        let stats = metrics.curr_stats.targets.get(&target.arn).cloned();
        sections.push(format_target(target, &stats.unwrap_or_default()));
    }
    for node in metrics.queue_stats.nodes.iter().filter(|_| by_node) {
        let rate = node
            .transfer_summary
            .get("Total")
            .map_or(0.0, |summary| summary.curr_rate);
        let name = &node.node_name;
        let queued = node.queue_stats.curr.count;
        let rate = format_rate(rate);
        sections.push(format!(
            "{name}\n  Queued:         {queued} changes\n  Transfer Rate:  {rate}"
        ));
    }
    let record = json!({
        "op": "status", "url": path, "replicationstats": json, "remoteTargets": targets_json,
    });
    session.output.print(record, sections.join("\n\n"))
}

fn format_target(target: &BucketTarget, stats: &TargetStats) -> String {
    let sent = format_size(stats.completed_replication_size);
    let failed = &stats.failed;
    let limit = match target.bandwidth_limit {
        0 => String::new(),
        limit => format!(" (limit: {}/s)", format_size(limit)),
    };
    let link = if target.is_online {
        "online"
    } else {
        "offline"
    };
    let downtime = Duration::from_nanos(target.total_downtime).as_secs();
    let minute = failed.last_minute.count;
    let hour = failed.last_hour.count;
    let total = failed.totals.count;
    let queued = stats.pending_replication_count;
    let lag = stats.lag_seconds;
    let rows = [
        (
            "Replicated:",
            format!("{} changes ({sent})", stats.replication_count),
        ),
        ("Queued:", format!("{queued} changes (oldest: {lag}s)")),
        (
            "Transfer Rate:",
            format_rate(stats.current_bandwidth) + &limit,
        ),
        ("Latency:", format!("{}ms", target.latency.avg / 1_000_000)),
        ("Link:", format!("{link} (total downtime: {downtime}s)")),
        (
            "Errors:",
            format!("{minute} in last 1 minute; {hour} in last 1hr; {total} since uptime"),
        ),
        ("Failed:", format_dead_letters(stats.dead_letter_count)),
        ("Missed:", format_missed(target)),
        ("Last Error:", stats.last_error.clone()),
    ];
    let rows = rows.iter().filter(|(_, value)| !value.is_empty());
    let rows: Vec<_> = rows
        .map(|(name, value)| format!("  {name:<16}{value}"))
        .collect();
    format!(
        "{}/{}\n{}",
        target.endpoint,
        target.target_bucket,
        rows.join("\n")
    )
}

fn format_dead_letters(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!("{count} changes, kept for a retry (see `replicate backlog`)"),
    }
}

fn format_missed(target: &BucketTarget) -> String {
    let count = target.failed_versions;
    let versions =
        (count > 0).then(|| format!("at least {count} versions (see `replicate backlog --full`)"));
    let deletions = target
        .missed_deletions
        .then(|| "possibly deletions (see `replicate verify`)".to_owned());
    Vec::from_iter(versions.into_iter().chain(deletions)).join("; ")
}

impl ResyncCommand {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let (Self::Start {
            path,
            remote_bucket: arn,
            ..
        }
        | Self::Status {
            path,
            remote_bucket: arn,
        }) = &self;
        let source = Source::resolve(session, path)?;
        let (op, mut request) = match &self {
            Self::Status { .. } => (
                "status",
                source.request(Method::GET, "replication-reset-status", ""),
            ),
            Self::Start { older_than, .. } => {
                let request = source.request(Method::PUT, "replication-reset", "");
                let age = format!("{}s", older_than.unwrap_or_default().as_secs());
                (
                    "start",
                    request
                        .query("older-than", &age)
                        .query("reset-id", &random_id()?),
                )
            }
        };
        if !arn.is_empty() {
            request = request.query("arn", arn);
        }
        let json = source.fetch_json(&request).await?;
        let info: ResyncInfo = parse_document("replication-reset", &json)?;
        let text = match (&self, info.target.first()) {
            (Self::Start { .. }, Some(target)) => {
                format!(
                    "Replication reset started for {path} with ID {}",
                    target.reset_id
                )
            }
            _ => {
                let targets: Vec<_> = info.target.iter().map(format_resync).collect();
                format!("Resync status summary:\n{}", targets.join("\n"))
            }
        };
        let record = json!({ "op": op, "url": path, "resyncInfo": json, "targetArn": arn });
        session.output.print(record, text)
    }
}

fn format_resync(target: &ResyncTarget) -> String {
    let amount = |count, bytes| format!("{count} versions ({})", format_size(bytes));
    let skipped = match target.skipped_count {
        0 => "0 versions".to_owned(),
        count => format!("{count} versions (see `replicate backlog --skipped`)"),
    };
    format!(
        "{}\n  Status:      {}\n  Examined:    {} versions\n  Replicated:  {}\n  Failed:      {}\n  \
         Skipped:     {skipped}",
        target.arn,
        target.resync_status,
        target.scanned_count,
        amount(target.replication_count, target.completed_replication_size),
        amount(
            target.failed_replication_count,
            target.failed_replication_size
        ),
    )
}

impl BacklogArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Error> {
        let source = Source::resolve(session, &self.path)?;
        let is_full = self.full || self.skipped;
        let bucket = source.bucket.clone();
        let mut lines = if is_full {
            let request = ListUnreplicated {
                bucket,
                prefix: source.prefix.clone(),
                arn: self.arn.unwrap_or_default(),
                verbose: self.verbose,
                skipped: self.skipped,
            };
            let call = source.client.call(request).or_query("skipped", "false");
            call.or_query("verbose", "false").lines().await?
        } else {
            let node = Some(self.nodes);
            let request = ListReplicationFailures { bucket, node };
            source.client.call(request).lines().await?
        };
        while let Some(record) = lines.next().await? {
            let line = if is_full {
                let entry: DiffEntry = parse_document("replication/diff", &record)?;
                if !entry.error.is_empty() {
                    return Err(Error::Usage(format!(
                        "the listing is incomplete: {}",
                        entry.error
                    )));
                }
                let kind = if entry.is_delete_marker { "DEL" } else { "PUT" };
                let time = entry.last_modified;
                let status = entry.r_status;
                let id = entry.version_id;
                let reasons = entry
                    .targets
                    .values()
                    .filter(|target| !target.reason.is_empty());
                let reasons =
                    String::from_iter(reasons.map(|target| format!(" ({})", target.reason)));
                format!("{time} {status:<9} {id} {kind} {}{reasons}", entry.object)
            } else {
                let failure: RecentFailure = parse_document("replication/mrf", &record)?;
                if !failure.object.starts_with(&source.prefix) {
                    continue;
                }
                let node = failure.node_name;
                let id = failure.version_id;
                let key = failure.object;
                let node = if node.is_empty() { "-" } else { &node };
                format!("{node} {id} {key}: {}", failure.reason)
            };
            session.output.print(record, line)?;
        }
        Ok(())
    }
}
