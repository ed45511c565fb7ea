//! Rotation of the CA that signs the node certificates.

use admin_types::node_ca::{CaState, NodeCaState, NodeCaStatus};
use admin_types::routes;
use cluster_state::{CaVersion, Command, KeyMaterial};
use s3_types::{ErrorCode, S3Error};

use crate::context::AdminContext;
use crate::handler::Handler;

impl Handler for routes::RotateNodeCa {
    /// Starts a rotation, which the nodes then complete in the background.
    ///
    /// With `revoke_sessions`, it also discards the keys that sign session tokens. They are random,
    /// but a holder of the cluster secret could read them from the cluster state.
    async fn handle(self, ctx: &AdminContext) -> Result<NodeCaStatus, S3Error> {
        let seed = KeyMaterial::generate().map_err(|_| ErrorCode::InternalError)?;
        let next = ctx.state.node_ca.start_rotation(seed).ok_or_else(|| {
            let message = "The node CA is already being rotated. Wait until `sarsen admin node-ca status` reports the phase `complete`.";
            S3Error::new(ErrorCode::OperationAborted, message)
        })?;
        if self.revoke_sessions {
            ctx.propose(Command::RevokeSessionKeys).await?;
        }
        ctx.propose(Command::SetNodeCa(next)).await?;
        routes::GetNodeCaStatus.handle(ctx).await
    }
}

impl Handler for routes::GetNodeCaStatus {
    /// Reports the CA in the cluster state, and the one that each online node has applied.
    async fn handle(self, ctx: &AdminContext) -> Result<NodeCaStatus, S3Error> {
        let admin = &ctx.admin;
        let nodes = admin.nodes().into_iter().map(|node| NodeCaState {
            address: node.address,
            online: node.status.is_some(),
            ca: node
                .status
                .map(|status| describe(CaVersion(status.node_ca))),
        });
        Ok(NodeCaStatus {
            ca: describe(admin.node.cluster_state.view().node_ca.version()),
            nodes: nodes.collect(),
        })
    }
}

fn describe(version: CaVersion) -> CaState {
    CaState {
        generation: version.generation(),
        phase: version.phase().as_str().to_owned(),
    }
}
