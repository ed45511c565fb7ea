//! Requests from operator commands to a running node (`proto/operator.proto`).
//!
//! An operator command connects to the S3 port with a separate TLS protocol (`rpc::join`) and
//! proves that it has the root credential or cluster secret. The node proves the same, which rules
//! out a man in the middle.

use std::sync::{Arc, OnceLock};

use admission::Connection;
use node_join::RootKey;
use proto::{Convert, Message, operator as pb};
use rpc::{JoinKey, MismatchLogger, OPERATOR_ALPN, RpcServer};
use rustls::ServerConfig;
use serde_json::json;
use server_http::listen::{AlpnHandler, ConnectionFuture};
use server_node::local_node::LocalNode;
use server_telemetry::request_log::audit::AuditEvent;
use server_telemetry::request_log::peer_address;
use tokio_rustls::server::TlsStream;

use crate::node_admin::NodeAdminService;
use crate::operator_client::{OperatorRequest, RESPONSE_TIMEOUT, encode_response};
use crate::update::{RunningRelease, Updater, run_blocking};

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
    pub fn open(&self, node: Arc<LocalNode>, updater: Arc<Updater>, host: &RpcServer) {
        let key = RootKey::new(Arc::clone(&node.cluster_state), &node.node_ca);
        let handler = Arc::new(RequestHandler {
            node,
            key,
            rejected_callers: MismatchLogger::default(),
        });
        host.register_service(Arc::new(NodeAdminService(
            Arc::clone(&handler.node),
            updater,
        )));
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
            OperatorRequest::SecretLocation => Ok(self.node.topology.backup_advice().into()),
            OperatorRequest::RunningRelease => serde_json::to_vec(&RunningRelease::of(&self.node))
                .map_err(|error| error.to_string()),
            OperatorRequest::RunningBinary => {
                let binary = run_blocking(|| std::fs::read(release::RUNNING_BINARY)).await;
                binary.map_err(|error| error.to_string())
            }
        }
    }
}
