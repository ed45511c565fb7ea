//! `admin jobs`: the status and controls of background jobs.

use std::collections::BTreeMap;
use std::time::Duration;

use admin_api::response::{AdminResponse, empty_response, json_response};
use admin_api::{AdminContext, invalid_argument};
use admin_types::jobs::{ControlChange, JobList};
use cluster_state::{Command, JobsChange};
use proto::admin::JobsRequest;
use s3_types::S3Error;

use super::ClusterAdmin;

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn list(
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let controls = ctx.state.jobs.controls.clone();
    let mut list = JobList {
        budget_percent: controls.budget_percent(),
        controls,
        nodes: BTreeMap::new(),
        unreachable: BTreeMap::new(),
    };
    let local = admin.node.job_report();
    for (address, report) in admin.collect(JobsRequest {}, PEER_TIMEOUT, local).await {
        match report {
            Ok(kinds) => drop(list.nodes.insert(address, kinds)),
            Err(reason) => drop(list.unreachable.insert(address, reason)),
        }
    }
    json_response(&list)
}

pub(super) async fn control(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let change: ControlChange = ctx.json_body()?;
    change.validate().map_err(invalid_argument)?;
    ctx.propose(Command::Jobs(JobsChange::Control(change)))
        .await?;
    tracing::info!(?change, "changed the controls of background jobs");
    Ok(empty_response())
}
