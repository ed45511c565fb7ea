//! Rotation of the CA that signs the node certificates.

use admin_api::AdminContext;
use admin_api::response::{AdminResponse, json_response};
use admin_types::node_ca::{CaState, NodeCaState, NodeCaStatus};
use cluster_state::{CaVersion, Command, KeyMaterial};
use s3_types::{ErrorCode, S3Error};

use super::ClusterAdmin;

/// Starts a rotation, which the nodes then complete in the background.
///
/// With `revoke_sessions`, it also discards the keys that sign session tokens. They are random,
/// but a holder of the cluster secret could read them from the cluster state.
pub(super) async fn rotate(
    revoke_sessions: bool,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let seed = KeyMaterial::generate().map_err(|_| ErrorCode::InternalError)?;
    let next = ctx.state.node_ca.start_rotation(seed).ok_or_else(|| {
        let message = "The node CA is already being rotated. Wait until `sarsen admin node-ca status` reports the phase `complete`.";
        S3Error::new(ErrorCode::OperationAborted, message)
    })?;
    if revoke_sessions {
        ctx.propose(Command::RevokeSessionKeys).await?;
    }
    ctx.propose(Command::SetNodeCa(next)).await?;
    status(admin, ctx)
}

/// Reports the CA in the cluster state, and the one that each online node has applied.
pub(super) fn status(admin: &ClusterAdmin, _: &AdminContext) -> Result<AdminResponse, S3Error> {
    let nodes = admin.nodes().into_iter().map(|node| NodeCaState {
        address: node.address,
        online: node.status.is_some(),
        ca: node
            .status
            .map(|status| describe(CaVersion(status.node_ca))),
    });
    json_response(&NodeCaStatus {
        ca: describe(admin.node.cluster_state.view().node_ca.version()),
        nodes: nodes.collect(),
    })
}

fn describe(version: CaVersion) -> CaState {
    CaState {
        generation: version.generation(),
        phase: version.phase().as_str().to_owned(),
    }
}
