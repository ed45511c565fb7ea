//! `admin decommission` and `admin rebalance`: MinIO's names for changes of the layout.

use admin_types::jobs::JobKind;
use admin_types::pools::{PoolRebalance, PoolStatus};
use admin_types::routes::{
    CancelDecommission, Decommission, GetRebalanceStatus, ListPools, StartRebalance, StopRebalance,
};
use clap::{Args, ValueEnum};
use s3_client::{S3Client, parse_document};
use serde_json::{Value, json};

use crate::commands::admin::jobs::warn_if_paused;
use crate::commands::admin::operations::value_name;
use crate::error::Error;
use crate::output::format_size;
use crate::session::Session;

/// Arguments of `admin decommission`.
#[derive(Args)]
pub(crate) struct DecommissionArgs {
    /// Action to perform.
    action: DecommissionAction,
    /// Server alias.
    alias: String,
    /// Pool number or pattern, as listed by `status`. MinIO accepts only the pattern.
    #[arg(required_if_eq_any = [("action", "start"), ("action", "cancel")])]
    pool: Option<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum DecommissionAction {
    /// Move all objects to the other pools, even if they tolerate fewer failures.
    Start,
    /// Show the state of the pools and the progress of relocations.
    Status,
    /// Cancel decommissioning and return a pool to service.
    #[value(alias = "stop")]
    Cancel,
}

impl DecommissionArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let pool = self.pool.unwrap_or_default();
        match self.action {
            DecommissionAction::Start => client.call(Decommission { pool: pool.clone() }).await?,
            DecommissionAction::Cancel => {
                client
                    .call(CancelDecommission { pool: pool.clone() })
                    .await?
            }
            DecommissionAction::Status => return print_status(&pool, &client, session).await,
        }
        let action = value_name(&self.action);
        session.output.print(
            json!({ "pool": pool, "action": action }),
            format!(
                "`{pool}`: {action} requested. Run `admin decommission status` to see the progress."
            ),
        )
    }
}

/// Prints the status of `pool`, or of all pools if it is empty.
async fn print_status(pool: &str, client: &S3Client, session: &Session) -> Result<(), Error> {
    warn_if_paused(session, client, JobKind::Relocation).await;
    let mut is_found = pool.is_empty();
    for json in client.call(ListPools).read_as::<Vec<Value>>().await? {
        let status: PoolStatus = parse_document("pools/list", &json)?;
        if pool.is_empty() || status.cmdline == pool || pool.parse() == Ok(status.id) {
            is_found = true;
            let line = status.summary.clone();
            session
                .output
                .print(json, line.unwrap_or_else(|| summarize(status)))?;
        }
    }
    if !is_found {
        let message = format!("there is no pool `{pool}`: omit the pool to list all of them");
        return Err(Error::Usage(message));
    }
    Ok(())
}

/// Formats the status of a MinIO pool, which has no summary.
fn summarize(pool: PoolStatus) -> String {
    let info = pool.decommission_info;
    let progress = info.progress.unwrap_or_default();
    let has_started = progress
        .start_time
        .is_some_and(|time| !time.starts_with("0001"));
    let is_running = has_started && !progress.canceled && !progress.failed;
    let phase = match (progress.complete, is_running) {
        (true, _) => "decommissioned",
        (false, true) => "decommissioning",
        (false, false) => "active",
    };
    let free = format_size(info.current_size);
    let total = format_size(info.total_size);
    let id = pool.id;
    let pattern = pool.cmdline;
    format!("pool {id} ({pattern}): {phase}, {free} of {total} free")
}

/// Arguments of `admin rebalance`.
#[derive(Args)]
pub(crate) struct RebalanceArgs {
    /// Action to perform.
    action: RebalanceAction,
    /// Server alias.
    alias: String,
}

#[derive(Clone, Copy, ValueEnum)]
enum RebalanceAction {
    /// Fill all drives in proportion to their size, like `admin layout apply`.
    Start,
    /// Show the usage of each pool and the progress.
    Status,
    /// Leave objects where they are until the next `start`. Refused during a drain or change of width.
    #[value(alias = "stop")]
    Cancel,
}

impl RebalanceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (request, outcome) = match self.action {
            RebalanceAction::Start => (client.call(StartRebalance).send(), "started"),
            RebalanceAction::Cancel => (client.call(StopRebalance).send(), "stopped"),
            RebalanceAction::Status => {
                warn_if_paused(session, &client, JobKind::Relocation).await;
                let (status, json) = client.call(GetRebalanceStatus).document().await?;
                let lines: Vec<String> = status.pools.iter().map(format_rebalance).collect();
                return session.output.print(json, lines.join("\n"));
            }
        };
        request.await?;
        let record = json!({ "action": value_name(&self.action) });
        session
            .output
            .print(record, format!("Rebalancing has {outcome}."))
    }
}

fn format_rebalance(pool: &PoolRebalance) -> String {
    let id = pool.id;
    let status = &pool.status;
    let used = pool.used * 100.0;
    let bytes = format_size(pool.progress.bytes);
    format!("pool {id}: {status}, {used:.1}% used, moved {bytes}")
}
