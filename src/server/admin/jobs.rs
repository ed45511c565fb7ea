//! `admin jobs`: the status and controls of background jobs.

mod operations;

use std::collections::BTreeMap;
use std::time::Duration;

use admin_types::jobs::{JobList, KindStatus};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use cluster_state::{Command, JobsChange};
use futures_util::future::join;
use s3_types::S3Error;
use server_node::local_node::LocalNode;

use crate::cluster::calls::NodeHandler;
use crate::context::AdminContext;
use crate::handler::Handler;

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

impl Handler for routes::ListJobs {
    async fn handle(self, ctx: &AdminContext) -> Result<JobList, S3Error> {
        let controls = ctx.state.jobs.controls.clone();
        let mut list = JobList {
            budget_percent: controls.budget_percent(),
            controls,
            nodes: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            operations: Vec::new(),
        };
        let reports = ctx.admin.ask_all::<Self>((), PEER_TIMEOUT);
        let (reports, operations) = join(reports, operations::list(ctx)).await;
        for (address, report) in reports {
            match report {
                Ok(kinds) => drop(list.nodes.insert(address, kinds)),
                Err(reason) => drop(list.unreachable.insert(address, reason)),
            }
        }
        list.operations = operations::take_imports(&mut list.nodes, ctx);
        list.operations.extend(operations);
        Ok(list)
    }
}

impl NodeHandler for routes::ListJobs {
    type Input = ();
    type Output = Vec<KindStatus>;

    async fn execute((): (), node: &LocalNode) -> Result<Self::Output, String> {
        Ok(node.job_report())
    }
}

impl Handler for routes::ControlJobs {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let change = Self::read_body(ctx).await?;
        change.validate().map_err(invalid_argument)?;
        ctx.propose(Command::Jobs(JobsChange::Control(change)))
            .await?;
        tracing::info!(?change, "changed the controls of background jobs");
        Ok(())
    }
}
