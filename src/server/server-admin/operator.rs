//! Requests from operator commands to a running node (`proto/operator.proto`).
//!
//! An operator command connects to the S3 port with a separate TLS protocol (`rpc::join`) and
//! proves that it has the root credential or cluster secret. The node proves the same, which rules
//! out a man in the middle.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use admission::Connection;
use futures_util::future::LocalBoxFuture;
use proto::operator::operator_response::Kind as Outcome;
use proto::{Convert, Empty, Message, convert_oneof, operator as pb};
use rpc::{JoinError, JoinKey, MismatchLogger, OPERATOR_ALPN, RpcServer};
use rustls::ServerConfig;
use serde::Serialize;
use serde_json::json;
use server_config::RemoteNode;
use server_http::listen::{AlpnHandler, ConnectionFuture};
use server_node::cluster::root_key::RootKey;
use server_node::drives::discovery::find_local_secret;
use server_node::local_node::LocalNode;
use server_telemetry::request_log::audit::AuditEvent;
use server_telemetry::request_log::peer_address;
use tokio_rustls::server::TlsStream;

use crate::node_admin::NodeAdminService;
use crate::update::{RunningRelease, Updater, run_blocking};

/// Time limit for the response to an operator command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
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

fn encode_response(result: Result<Vec<u8>, String>) -> Vec<u8> {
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

/// Accepts connections from operator commands.
pub struct NodeAdminServer {
    tls: Arc<ServerConfig>,
    /// Empty during startup: the S3 port listens for peers before the node exists.
    handler: OnceLock<Arc<RequestHandler>>,
}

impl NodeAdminServer {
    /// Creates a server that rejects connections until [`Self::open`].
    ///
    /// # Errors
    ///
    /// Fails if the TLS configuration cannot be created.
    pub fn new() -> Result<Arc<Self>, rpc::Error> {
        Ok(Arc::new(Self {
            tls: rpc::join_server_config(OPERATOR_ALPN)?,
            handler: OnceLock::new(),
        }))
    }

    /// Starts handling requests from operator commands and, through `host`, from peers.
    pub fn open(&self, node: Arc<LocalNode>, updater: Arc<Updater>, host: Option<&RpcServer>) {
        let key = RootKey::new(
            Arc::clone(&node.cluster_state),
            &node.node_ca,
            &node.topology.secret,
            None,
        );
        let handler = Arc::new(RequestHandler {
            node,
            key,
            rejected_callers: MismatchLogger::default(),
        });
        if let Some(host) = host {
            host.register_service(Arc::new(NodeAdminService(
                Arc::clone(&handler.node),
                updater,
            )));
        }
        // Called once per process.
        let _ = self.handler.set(handler);
    }
}

impl AlpnHandler for NodeAdminServer {
    fn tls_config(&self, protocol: &[u8]) -> Option<Arc<ServerConfig>> {
        let open = protocol == OPERATOR_ALPN && self.handler.get().is_some();
        open.then(|| Arc::clone(&self.tls))
    }

    fn serve(
        &self,
        mut stream: TlsStream<rpc::Socket>,
        connection: Arc<Connection>,
    ) -> ConnectionFuture {
        let handler = self.handler.get().cloned();
        Box::pin(async move {
            let Some(handler) = handler else { return };
            let auth_failures = &handler.node.sources.sinks.auth_failures;
            let from = peer_address(&stream);
            auth_failures.delay_handshake(from, RESPONSE_TIMEOUT).await;
            let keys = handler.key.accepted_keys().await;
            let caller = rpc::join::caller_ip(&stream);
            let respond = async |request: Vec<u8>, key: JoinKey| {
                connection.mark_authenticated();
                let request =
                    OperatorRequest::from_proto(pb::OperatorRequest::decode(&request[..]).ok());
                let result = handler.execute(request).await;
                handler.audit(&caller, &key, request, result.as_ref().err().cloned());
                encode_response(result)
            };
            if let Err(error) = rpc::join::serve_request(&mut stream, &keys, respond).await {
                auth_failures.record_handshake(from, "OperatorHandshake", &error);
                handler
                    .rejected_callers
                    .log_join_failure(&caller, "root credential", &error);
            }
        })
    }
}

/// Executes operator requests on this node.
struct RequestHandler {
    node: Arc<LocalNode>,
    key: RootKey,
    rejected_callers: MismatchLogger,
}

impl RequestHandler {
    /// Writes the audit record of an operator command, before the response is sent.
    fn audit(
        &self,
        from: &str,
        key: &JoinKey,
        request: Option<OperatorRequest>,
        error: Option<String>,
    ) {
        let (name, tags) = match request {
            Some(OperatorRequest::BackUpState) => {
                if error.is_none() {
                    tracing::info!(from, "sending a backup of the cluster state");
                }
                ("ClusterStateBackup", json!({}))
            }
            request => ("OperatorCommand", json!({ "request": request })),
        };
        let event = AuditEvent::new(name, from, key, tags, error);
        self.node.sources.sinks.audit.record_event(&event);
    }

    /// Executes an authenticated request, which is `None` if it could not be decoded.
    ///
    /// Disabling root access has no effect here: backups are encrypted, and no other user can take
    /// them.
    async fn execute(&self, request: Option<OperatorRequest>) -> Result<Vec<u8>, String> {
        match request.ok_or("unknown request; the node may be running a different release")? {
            request @ OperatorRequest::BackUpState => {
                tracing::info!(?request, "received operator request");
                let backup = self.node.cluster_state.back_up().await;
                backup.map_err(|error| error.to_string())
            }
            OperatorRequest::SecretLocation => {
                Ok(self.node.topology.secret_location.backup_advice().into())
            }
            OperatorRequest::RunningRelease => serde_json::to_vec(&RunningRelease::of(&self.node))
                .map_err(|error| error.to_string()),
            OperatorRequest::RunningBinary => {
                let binary = run_blocking(|| std::fs::read(release::RUNNING_BINARY)).await;
                binary.map_err(|error| error.to_string())
            }
        }
    }
}
