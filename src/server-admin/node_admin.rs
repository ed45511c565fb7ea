//! The node admin RPC, used by operator commands and by nodes that fan out admin API calls.
//!
//! An operator command connects to the S3 port with a separate TLS protocol (`rpc::join`) and
//! proves that it has the root credential or cluster secret. The node proves the same, which rules
//! out a man in the middle.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use iam::Admission;
use rpc::{
    JoinError, JoinKey, MismatchLogger, OPERATOR_ALPN, RpcFuture, RpcHandler, RpcServer, Service,
};
use rustls::ServerConfig;
use serde::Serialize;
use serde_json::json;
use server_cluster::root_key::RootKey;
use server_config::RemoteNode;
use server_drives::discovery::find_local_secret;
use server_http::admission::Connection;
use server_http::listen::{AlpnHandler, ConnectionFuture};
use server_node::local_node::LocalNode;
use server_node::node_request::{NodeRequest, TAG_ERROR, TAG_OK, decode_response};
use server_telemetry::request_log::audit::AuditEvent;
use server_telemetry::request_log::peer_address;
use tokio_rustls::server::TlsStream;
use types::NodeId;

use crate::{pool_admin, speedtest};

/// Time limit for the response to an operator command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Enough for the largest backup at 1 MiB/s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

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
    request: &'a NodeRequest,
) -> LocalBoxFuture<'a, Result<Vec<u8>, NodeAdminError>> {
    Box::pin(async move {
        let node = contact.node.to_string();
        let to_error = |reason: String| NodeAdminError {
            node: node.clone(),
            reason,
        };
        let root = &contact.root;
        let key = JoinKey::derive(&root.access_key, root.secret_key.expose());
        // The node counts each rejected key as an authentication failure. The secret comes last, so
        // that this happens only if the configured password is wrong.
        let secret = find_local_secret(contact).map(|it| JoinKey::from_cluster_secret(it.bytes()));
        let keys: Vec<JoinKey> = [key].into_iter().chain(secret).collect();
        let time_limit = match request {
            NodeRequest::BackUpState => BACKUP_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        let request = serde_json::to_vec(request).map_err(|error| to_error(error.to_string()))?;
        let response = rpc::join::call(OPERATOR_ALPN, &node, &keys, &request, time_limit).await;
        let explain = |error: JoinError| match error {
            JoinError::WrongKey => {
                format!(
                    "{error}: set the current one, or SARSEN_STATE_DIR on a node if the node CA was never rotated"
                )
            }
            error => error.to_string(),
        };
        response
            .map_err(explain)
            .and_then(decode_response)
            .map_err(to_error)
    })
}

/// Accepts connections from operator commands.
pub struct NodeAdminServer {
    tls: Arc<ServerConfig>,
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
    pub fn open(&self, node: Arc<LocalNode>, host: Option<&RpcServer>) {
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
            host.register_service(
                Service::Node,
                Arc::new(NodeAdminService(Arc::clone(&handler))),
            );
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
            let (auth_failures, from) = (
                &handler.node.sources.sinks.auth_failures,
                peer_address(&stream),
            );
            auth_failures.delay_handshake(from, RESPONSE_TIMEOUT).await;
            let keys = handler.key.accepted().await;
            let caller = rpc::join::caller_ip(&stream);
            let respond = async |request: Vec<u8>, key: JoinKey| {
                connection.mark_authenticated();
                let response = handler.handle_as_root(&request).await;
                handler.audit(&caller, &key, &request, &response);
                response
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

/// Exposes the handler to peers over node RPC.
struct NodeAdminService(Arc<RequestHandler>);

impl RpcHandler for NodeAdminService {
    fn handle_call(&self, _from: NodeId, request: Bytes) -> RpcFuture {
        let handler = Arc::clone(&self.0);
        Box::pin(async move { Ok(handler.handle(&request).await.into()) })
    }
}

/// Executes admin requests on this node.
struct RequestHandler {
    node: Arc<LocalNode>,
    key: RootKey,
    rejected_callers: MismatchLogger,
}

impl RequestHandler {
    /// Writes the audit record of an operator command, before the response is sent.
    fn audit(&self, from: &str, key: &JoinKey, request: &[u8], response: &[u8]) {
        let error = match response {
            [TAG_ERROR, reason @ ..] => Some(String::from_utf8_lossy(reason).into_owned()),
            _ => None,
        };
        let (name, tags) = match serde_json::from_slice::<NodeRequest>(request).ok() {
            Some(NodeRequest::BackUpState) => {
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

    /// Handles a request that was authenticated with the root credential.
    async fn handle_as_root(&self, request: &[u8]) -> Vec<u8> {
        // Backups stay possible: they are encrypted, and no other user can take them.
        let is_backup = matches!(
            serde_json::from_slice(request),
            Ok(NodeRequest::BackUpState | NodeRequest::SecretLocation)
        );
        if self.node.iam.is_root_disabled() && !is_backup {
            let reason = "root access is disabled by API_ROOT_ACCESS=off; use `sarsen admin` as another administrator";
            return [&[TAG_ERROR], reason.as_bytes()].concat();
        }
        self.handle(request).await
    }

    async fn handle(&self, request: &[u8]) -> Vec<u8> {
        let response = match serde_json::from_slice(request) {
            Ok(request) => {
                if matches!(
                    request,
                    NodeRequest::BackUpState | NodeRequest::Pools(_) | NodeRequest::Service(_)
                ) {
                    tracing::info!(?request, "received operator request");
                }
                self.execute(request).await
            }
            Err(_) => {
                Err("unknown request; the node may be running a different release".to_owned())
            }
        };
        match response {
            Ok(payload) => [&[TAG_OK], &payload[..]].concat(),
            Err(reason) => [&[TAG_ERROR], reason.as_bytes()].concat(),
        }
    }

    /// Executes a request. An error is a one-line message.
    async fn execute(&self, request: NodeRequest) -> Result<Vec<u8>, String> {
        match request {
            NodeRequest::BackUpState => {
                let backup = self.node.cluster_state.back_up().await;
                backup.map_err(|error| error.to_string())
            }
            NodeRequest::SecretLocation => Ok(self
                .node
                .topology
                .secret_location
                .backup_advice()
                .into_bytes()),
            NodeRequest::Pools(command) => {
                let output = pool_admin::execute(&self.node, command).await;
                output.map(String::into_bytes)
            }
            NodeRequest::BucketUsage(request) => json(&self.node.usage.borrow().page(request)),
            NodeRequest::Service(action) => {
                self.node.control.apply(action);
                Ok(Vec::new())
            }
            NodeRequest::Heal(command) => {
                let report = self.node.heal_jobs.handle(command);
                json(&report)
            }
            NodeRequest::PollEvents(feed_id, filter) => {
                Ok(self.node.sources.poll_feed(feed_id, &filter).await)
            }
            NodeRequest::HostMetrics => json(&self.node.host_metrics().await),
            NodeRequest::Profile(mode) => json(&self.node.profiler.run(mode).await?),
            NodeRequest::Sessions(after, only) => {
                json(&self.node.sessions(&after, only.as_deref()))
            }
            NodeRequest::SpeedTest(task) => speedtest::run(&self.node, task).await,
            NodeRequest::KeySetup => Ok(self.node.keyring.source().config_id().into_bytes()),
            NodeRequest::CanSpare(node) => json(&self.node.can_spare(NodeId::new(node))),
            NodeRequest::CheckShardFiles(pool, set) => {
                self.node.store.healer().request_full_file_check(pool, set);
                Ok(Vec::new())
            }
            NodeRequest::HealthSummary => json(&self.node.health_summary()),
            NodeRequest::IsRestarting => {
                json(&self.node.control.rolling_restart.try_lock().is_err())
            }
            NodeRequest::LockedKeys => json(&self.node.locked_keys()),
        }
    }
}

fn json(response: &impl Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec(response).map_err(|error| error.to_string())
}
