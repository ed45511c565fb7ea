//! The messages of `proto/operator.proto`, and the side that sends its requests.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use node_drives::topology::find_local_secret;
use proto::operator::operator_response::Kind as Outcome;
use proto::{Convert, Empty, Message, convert_oneof, operator as pb};
use rpc::{JoinError, JoinKey, OPERATOR_ALPN};
use serde::Serialize;
use server_config::RemoteNode;

/// Time limit for the response to an operator command.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for the largest backup at 1 MiB/s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

/// The request of an operator command. Audit records contain its JSON form.
#[derive(Debug, Clone, Copy, Serialize)]
pub enum OperatorRequest {
    /// Returns a backup of the cluster state.
    BackUpState,
    /// Returns where the node stores the cluster secret.
    SecretLocation,
    /// Describes the release that the node runs, for a replaced node.
    RunningRelease,
    /// Returns the binary of that release.
    RunningBinary,
}

convert_oneof!(OperatorRequest => pb::OperatorRequest, pb::operator_request::Kind {
    BackUpState => BackUpState(Empty {}),
    SecretLocation => GetSecretLocation(Empty {}),
    RunningRelease => GetRunningRelease(Empty {}),
    RunningBinary => GetRunningBinary(Empty {}),
});

/// A failed admin request, with the address of the node.
#[derive(Debug, thiserror::Error)]
#[error("{node}: {reason}")]
pub struct NodeAdminError {
    node: String,
    reason: String,
}

/// Sends a request from an operator command to a running node.
///
/// # Errors
///
/// Fails if the node is unreachable, rejects the credentials or cannot execute the request.
pub fn send_request<'a>(
    contact: &'a RemoteNode,
    request: &'a OperatorRequest,
) -> LocalBoxFuture<'a, Result<Vec<u8>, NodeAdminError>> {
    Box::pin(async move {
        let node = contact.node.to_string();
        let time_limit = match request {
            OperatorRequest::BackUpState => BACKUP_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        let response = call(&node, &derive_keys(contact), *request, time_limit).await;
        response.map_err(|reason| NodeAdminError { node, reason })
    })
}

/// Returns the keys to try, in order. Blocks.
pub(crate) fn derive_keys(contact: &RemoteNode) -> Vec<JoinKey> {
    let root = &contact.root;
    let key = JoinKey::derive(&root.access_key, root.secret_key.expose());
    // The node counts each rejected key as an authentication failure. The secret comes last, so
    // that this happens only if the configured password is wrong.
    let secret =
        find_local_secret(contact).map(|secret| JoinKey::from_cluster_secret(secret.bytes()));
    [key].into_iter().chain(secret).collect()
}

pub(crate) async fn call(
    node: &str,
    keys: &[JoinKey],
    request: OperatorRequest,
    time_limit: Duration,
) -> Result<Vec<u8>, String> {
    let request = pb::OperatorRequest::encode_to_vec(&request.to_proto());
    let response = rpc::join::call(OPERATOR_ALPN, node, keys, &request, time_limit).await;
    let explain = |error: JoinError| match error {
        JoinError::WrongKey => {
            format!(
                "{error}: set the current one, or SARSEN_STATE_DIR on a node if the node CA was never rotated"
            )
        }
        error => error.to_string(),
    };
    response.map_err(explain).and_then(decode_response)
}

pub(crate) fn encode_response(result: Result<Vec<u8>, String>) -> Vec<u8> {
    let kind = Some(result.map_or_else(Outcome::Error, |output| Outcome::Output(output.into())));
    pb::OperatorResponse { kind }.encode_to_vec()
}

fn decode_response(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    match pb::OperatorResponse::decode(&bytes[..]).map(|response| response.kind) {
        Ok(Some(Outcome::Output(output))) => Ok(output.into()),
        Ok(Some(Outcome::Error(reason))) => Err(reason),
        _ => Err("invalid response; the node may be running a different release".to_owned()),
    }
}
