//! `admin service`: restarts, stops and freezes the nodes.

mod rollouts;

use admin_types::routes;
use admin_types::routes::parameters::ServiceCommand;
use admin_types::service::{NodeResult, ServiceResponse};
use admin_types::update::UpdateStatus;
use auth::Action;
use proto::node_control::ServiceAction;
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{ByNode, NodeHandler, PEER_TIMEOUT};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::response::{AdminResponse, empty_response, json_response};
use crate::update::RolloutOptions;

/// Starts a rolling restart for a client that does not poll its status. Fails if staging does.
async fn start_restart(
    mut options: RolloutOptions,
    admin: &ClusterAdmin,
) -> Result<UpdateStatus, S3Error> {
    options.wait_for_staging = true;
    admin.updater.restart_all(options).await?;
    let status = admin.updater.status().await;
    match status
        .rollout
        .as_ref()
        .filter(|rollout| rollout.state == "halted")
    {
        Some(rollout) => Err(S3Error::new(
            ErrorCode::XMinioAdminUpdateApplyFailure,
            rollout.message.clone(),
        )),
        None => Ok(status),
    }
}

impl Handler for routes::ControlService {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.select(match self.action {
            ServiceCommand::Restart => Action::ServiceRestart,
            ServiceCommand::Stop => Action::ServiceStop,
            ServiceCommand::Freeze | ServiceCommand::Unfreeze => Action::ServiceFreeze,
        });
    }

    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let admin = &ctx.admin;
        let action = match self.action {
            ServiceCommand::Restart => ServiceAction::Restart,
            ServiceCommand::Stop => ServiceAction::Stop,
            ServiceCommand::Freeze => ServiceAction::Freeze,
            ServiceCommand::Unfreeze => ServiceAction::Unfreeze,
        };
        let node_result = |host, err| NodeResult { host, err };
        let results = if self.flags.dry_run {
            let nodes = admin.nodes().into_iter();
            nodes.map(|node| node_result(node.address, None)).collect()
        } else if action == ServiceAction::Restart && admin.nodes().len() > 1 {
            let nodes = start_restart(self.flags.into(), admin)
                .await?
                .nodes
                .into_iter();
            let nodes = nodes.filter(|node| !node.phase.is_empty());
            nodes.map(|node| node_result(node.address, None)).collect()
        } else {
            // A single node restarts without a rollout, which also works while it is read-only.
            if action == ServiceAction::Restart
                && let Err(reason) = admin.updater.check_installed().await
            {
                return Err(S3Error::new(ErrorCode::OperationAborted, reason));
            }
            let by_node = apply_everywhere(action, admin).await.into_iter();
            by_node
                .map(|(node, result)| node_result(node, result.err()))
                .collect()
        };
        // Old clients expect no body.
        if !self.per_node && !self.flags.dry_run {
            return Ok(empty_response());
        }
        json_response(&ServiceResponse {
            action: self.action.as_str().to_owned(),
            dry_run: self.flags.dry_run,
            results,
        })
    }
}

impl NodeHandler for routes::ControlService {
    type Input = ServiceAction;
    type Output = ();

    async fn execute(action: ServiceAction, node: &LocalNode) -> Result<Self::Output, String> {
        tracing::info!(?action, "received operator request");
        node.control.apply(action);
        Ok(())
    }
}

/// Applies `action` to all peers at once, and then to this node, which it may stop.
async fn apply_everywhere(action: ServiceAction, admin: &ClusterAdmin) -> ByNode<()> {
    let mut results = ByNode::from([(admin.address(admin.node.topology.node_id), Ok(()))]);
    for (peer, response) in admin
        .ask_each::<routes::ControlService>(admin.live_peers(), action, PEER_TIMEOUT)
        .await
    {
        results.insert(admin.address(peer), response);
    }
    admin.node.control.apply(action);
    if action == ServiceAction::Unfreeze {
        for address in admin.addresses().into_values() {
            let no_response = || Err("node is unreachable and may still be frozen".to_owned());
            results.entry(address).or_insert_with(no_response);
        }
    }
    results
}
