//! Rotation of the CA that signs the node certificates.

use cluster_state::{CaVersion, Command, KeyMaterial};
use s3_types::{ErrorCode, S3Error};
use serde_json::{Value, json};

use crate::context::AdminContext;
use crate::response::{AdminResponse, json_response};

/// Starts a rotation, which the nodes then complete in the background.
///
/// With `revoke_sessions`, it also discards the keys that sign session tokens. They are random,
/// but a holder of the cluster secret could read them from the cluster state.
pub(crate) async fn rotate(
    revoke_sessions: bool,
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
    status(ctx)
}

/// Reports the CA in the cluster state, and the one that each online node has applied.
pub(crate) fn status(ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
    let nodes = ctx.deployment.nodes().into_iter().map(|node| {
        let mut entry = node
            .report
            .as_ref()
            .map_or(json!({}), |it| describe(it.node_ca));
        entry["address"] = node.address.into();
        entry["online"] = node.report.is_some().into();
        entry
    });
    let mut status = describe(ctx.cluster_state.view().node_ca.version());
    status["nodes"] = nodes.collect();
    json_response(&status)
}

fn describe(version: CaVersion) -> Value {
    json!({ "generation": version.generation(), "phase": version.phase().as_str() })
}
