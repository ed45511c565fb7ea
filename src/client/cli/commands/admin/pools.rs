//! `admin decommission` and `admin rebalance`: show, empty, abandon and rebalance pools.

use std::io::{Write, stderr, stdin};

use admin_types::jobs::JobKind;
use admin_types::pools::{AbandonPreview, PoolRebalance, PoolStatus, RebalanceStatus};
use clap::{Args, ValueEnum};
use http::Method;
use s3_client::{AdminRequest, S3Client, parse_document};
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
    #[arg(required_if_eq_any = [("action", "start"), ("action", "cancel"), ("action", "abandon")])]
    pool: Option<String>,
    /// Abandon the pool without asking for confirmation.
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum DecommissionAction {
    /// Move all objects of a pool to the other pools, and stop writing to it.
    Start,
    /// Show the state of the pools and the progress of relocations.
    Status,
    /// Cancel decommissioning and return a pool to service.
    #[value(alias = "stop")]
    Cancel,
    /// Permanently give up a lost pool and all objects in it, so that listings and writes work
    /// again. Prints what is lost and asks for confirmation. Needs the root credentials.
    Abandon,
}

impl DecommissionArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let pool = self.pool.unwrap_or_default();
        let path = match self.action {
            DecommissionAction::Start => "pools/decommission",
            DecommissionAction::Cancel => "pools/cancel",
            DecommissionAction::Status => return print_status(&pool, &client, session).await,
            DecommissionAction::Abandon => return abandon(&pool, self.yes, &client, session).await,
        };
        let request = AdminRequest::new(&client, Method::POST, path);
        request.query("pool", &pool).send().await?;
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
    warn_if_paused(session, client, JobKind::Rebalance).await;
    let request = AdminRequest::new(client, Method::GET, "pools/list");
    let mut is_found = pool.is_empty();
    for json in request.read_json::<Vec<Value>>().await? {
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

async fn abandon(
    pool: &str,
    is_confirmed: bool,
    client: &S3Client,
    session: &Session,
) -> Result<(), Error> {
    let request = |method| AdminRequest::new(client, method, "pools/abandon").query("pool", pool);
    let (preview, json): (AbandonPreview, _) = request(Method::GET).read_document().await?;
    session.output.print(json, preview.loss)?;
    if !is_confirmed {
        writeln!(stderr(), "Type `yes` to abandon pool {pool}:")?;
        let mut response = String::new();
        stdin().read_line(&mut response).map_err(Error::Input)?;
        if response.trim() != "yes" {
            let message = "not confirmed, so nothing was changed: type `yes`, or pass --yes";
            return Err(Error::Usage(message.to_owned()));
        }
    }
    request(Method::POST).send().await?;
    print_status("", client, session).await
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
    /// Spread objects over all pools by their space, including pools that tolerate fewer failures.
    Start,
    /// Show the usage of each pool and the progress.
    Status,
    /// Leave objects where they are until the next `start`.
    #[value(alias = "stop")]
    Cancel,
}

impl RebalanceArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let client = session.client(&session.parse_remote(&self.alias)?.alias)?;
        let (path, outcome) = match self.action {
            RebalanceAction::Start => ("rebalance/start", "started"),
            RebalanceAction::Cancel => ("rebalance/stop", "stopped"),
            RebalanceAction::Status => {
                warn_if_paused(session, &client, JobKind::Rebalance).await;
                let request = AdminRequest::new(&client, Method::GET, "rebalance/status");
                let (status, json): (RebalanceStatus, _) = request.read_document().await?;
                let lines: Vec<String> = status.pools.iter().map(format_rebalance).collect();
                return session.output.print(json, lines.join("\n"));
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

fn format_rebalance(pool: &PoolRebalance) -> String {
    let id = pool.id;
    let status = &pool.status;
    let used = pool.used * 100.0;
    let objects = pool.progress.objects;
    let bytes = format_size(pool.progress.bytes);
    format!("pool {id}: {status}, {used:.1}% used, moved {objects} objects ({bytes})")
}
