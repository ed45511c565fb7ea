//! Accepts join handshakes and RPC connections from other nodes.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use admission::Connection;
use cluster_state::{CaVersion, ClusterState, Credential};
use futures_util::future::OptionFuture;
use node_drives::error::random;
use parking_lot::Mutex;
use proto::Message;
use rpc::{JOIN_ALPN, JoinError, JoinKey, MismatchLogger, NODE_ALPN, RpcServer};
use rustls::ServerConfig;
use server_http::listen::{AlpnHandler, ConnectionFuture};
use tokio_rustls::server::TlsStream;
use types::{NodeId, StartId};

use crate::bootstrapper::Bootstrapper;
use crate::error::ClusterError;
use crate::join_log::{JoinCaller, JoinLog, JoinMonitor};
use crate::messages::{BootstrapDecision, BootstrapRequest, JoinResponse};
use crate::node_ca::CaManager;
use crate::root_key::RootKey;

/// Accepts connections from other nodes: join handshakes at first, and RPC once the CA is loaded.
pub struct PeerAcceptor {
    /// This node's number in the drive arguments, which may differ from its permanent ID.
    pub configured_id: NodeId,
    pub(crate) start: StartId,
    join_tls: Arc<ServerConfig>,
    join_log: Arc<JoinLog>,
    bootstrapper: OnceLock<Arc<Bootstrapper>>,
    /// The keys that authenticate joining nodes once the cluster state is open.
    root: OnceLock<Arc<RootKey>>,
    /// The configured root credential, until this node has presented it to the cluster.
    pub(crate) unpresented_root: Mutex<Option<Credential>>,
    /// Whether this node has reached a Raft majority since it started.
    has_majority: AtomicBool,
    /// Whether this process may have missed a change of the root credential. An old credential must
    /// not yield the cluster secret.
    root_may_be_stale: AtomicBool,
    /// Whether this process has learned the current root credential.
    knows_root: AtomicBool,
    /// The RPC server and the CA that authenticates its connections.
    host: OnceLock<(Arc<RpcServer>, Arc<CaManager>)>,
    mismatches: MismatchLogger,
    rejected_joins: Arc<MismatchLogger>,
}

impl PeerAcceptor {
    /// Creates an acceptor that rejects all connections until it is enabled.
    ///
    /// # Errors
    ///
    /// Fails if the start ID or the TLS configuration cannot be generated.
    pub fn new(
        configured_id: NodeId,
        monitor: Arc<dyn JoinMonitor>,
    ) -> Result<Arc<Self>, ClusterError> {
        Ok(Arc::new(Self {
            configured_id,
            start: StartId::new(u64::from_be_bytes(random()?)),
            join_tls: rpc::join_server_config(JOIN_ALPN)?,
            join_log: Arc::new(JoinLog::new(monitor)),
            bootstrapper: OnceLock::new(),
            root: OnceLock::new(),
            unpresented_root: Mutex::new(None),
            has_majority: AtomicBool::new(false),
            root_may_be_stale: AtomicBool::new(false),
            knows_root: AtomicBool::new(false),
            host: OnceLock::new(),
            mismatches: MismatchLogger::default(),
            rejected_joins: Arc::default(),
        }))
    }

    /// Starts responding to join requests. With `had_cluster_state`, the secret is withheld until
    /// [`Self::mark_root_current`].
    pub(crate) fn accept_joins(&self, bootstrapper: Arc<Bootstrapper>, had_cluster_state: bool) {
        self.root_may_be_stale
            .store(had_cluster_state, Ordering::Release);
        // Called once per process.
        let _ = self.bootstrapper.set(bootstrapper);
    }

    /// Switches to authenticating joins with the root credential in the cluster state. The
    /// configured one may be outdated and must then not yield the secret.
    pub(crate) fn follow(
        &self,
        cluster_state: &Arc<ClusterState>,
        ca: &Arc<CaManager>,
        configured: Option<Credential>,
    ) {
        if let Some(bootstrapper) = self.bootstrapper.get() {
            *bootstrapper.cluster_state.lock() = Arc::downgrade(cluster_state);
        }
        let root = RootKey::for_joins(Arc::clone(cluster_state), ca);
        *self.unpresented_root.lock() = configured;
        let _ = self.root.set(Arc::new(root));
    }

    /// Records that the local cluster state has the newest root credential obtainable.
    pub(crate) fn mark_root_current(&self) {
        self.knows_root.store(true, Ordering::Release);
        self.root_may_be_stale.store(false, Ordering::Release);
    }

    /// Records that the cluster state is current, so the configured credential is not needed.
    pub(crate) fn mark_majority_reached(&self) {
        self.has_majority.store(true, Ordering::Release);
        self.mark_root_current();
    }

    /// Passes the connections of nodes that have a certificate of the node CA to `host`.
    pub(crate) fn accept_peers(&self, host: &Arc<RpcServer>, ca: &Arc<CaManager>) {
        // Called once per process.
        let _ = self.host.set((Arc::clone(host), Arc::clone(ca)));
    }

    /// See [`ClusterState::lacks_secret`].
    pub(crate) fn lacks_secret(&self) -> bool {
        self.root.get().is_some_and(|root| root.lacks_secret())
    }

    /// Returns the keys of the configured root credential and of the one in the cluster state.
    pub(crate) async fn root_keys(&self) -> Vec<JoinKey> {
        let mut keys = Vec::from_iter(
            self.bootstrapper
                .get()
                .map(|bootstrapper| bootstrapper.key().clone()),
        );
        if let Some(root) = self.root.get() {
            keys.extend(root.stored_root_key().await);
        }
        keys
    }
}

/// Serves a node's connection until it ends or the CA that admitted it is retired.
fn serve_node(
    host: &Arc<RpcServer>,
    ca: &CaManager,
    stream: TlsStream<rpc::Socket>,
) -> ConnectionFuture {
    let revoked = ca.credentials().watch_peer(stream.get_ref().1);
    let address = rpc::join::caller_ip(&stream);
    let serving = Arc::clone(host).serve(stream);
    Box::pin(async move {
        tokio::select! {
            biased;
            () = revoked => tracing::warn!(address, "closed a peer connection whose certificate is from a retired node CA"),
            () = serving => {}
        }
    })
}

/// Returns the encoded response to [`BootstrapRequest::GetNodeCa`] for an authenticated caller.
/// `root` is the current root credential, if the caller has proved it.
fn export_ca(
    known: CaVersion,
    ca: Option<&CaManager>,
    root: Option<Credential>,
    caller: &JoinCaller,
    log: &JoinLog,
) -> Vec<u8> {
    let response = ca.zip(root).and_then(|(ca, root)| ca.export(known, root));
    if response.is_some() {
        log.record_ca_release(caller);
    }
    response.unwrap_or_default().encode_to_vec()
}

/// Adds a rotated node CA to a response that contains the cluster secret, if the caller proved the
/// root credential. Such a caller could also fetch it with a [`export_ca`].
fn attach_ca(
    response: &mut JoinResponse,
    ca: Option<&CaManager>,
    caller: &JoinCaller,
    log: &JoinLog,
) {
    if let JoinResponse::Decided(decision) = response
        && let Some(ca) = ca.map(CaManager::current).filter(|ca| !ca.is_initial())
        && !caller.key.is_cluster_secret()
    {
        decision.node_ca = ca;
        log.record_ca_release(caller);
    }
}

impl AlpnHandler for PeerAcceptor {
    fn tls_config(&self, protocol: &[u8]) -> Option<Arc<ServerConfig>> {
        match protocol {
            NODE_ALPN => self.host.get().map(|(_, ca)| ca.credentials().server()),
            JOIN_ALPN => Some(Arc::clone(&self.join_tls)),
            _ => None,
        }
    }

    fn on_handshake_error(&self, from: IpAddr, error: &io::Error) {
        self.mismatches.log_tls_failure(&from.to_string(), error);
    }

    fn serve(
        &self,
        mut stream: TlsStream<rpc::Socket>,
        connection: Arc<Connection>,
    ) -> ConnectionFuture {
        let is_join = stream.get_ref().1.alpn_protocol() == Some(JOIN_ALPN);
        let host = self.host.get().filter(|_| !is_join);
        if let Some((host, ca)) = host {
            return serve_node(host, ca, stream);
        }
        let bootstrapper = self.bootstrapper.get().cloned();
        let join_log = Arc::clone(&self.join_log);
        let may_release = !self.root_may_be_stale.load(Ordering::Acquire);
        let knows_root = self.knows_root.load(Ordering::Acquire);
        // A node that may have missed a change of root must not release the CA to the old root.
        let ca = self
            .host
            .get()
            .filter(|_| knows_root)
            .map(|(_, ca)| Arc::clone(ca));
        let root = self.root.get().cloned();
        let unpresented = self.unpresented_root.lock().clone();
        // With a majority, only the majority's credential counts: this node's may be a mistake.
        let root_may_change = unpresented.is_some() && self.has_majority.load(Ordering::Acquire);
        let unpresented = unpresented.filter(|_| !root_may_change);
        let rejected_joins = Arc::clone(&self.rejected_joins);
        let caller = rpc::join::caller_ip(&stream);
        let from = stream.get_ref().0.get_ref().peer_addr();
        let from = from.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.ip());
        Box::pin(async move {
            let Some(bootstrapper) = bootstrapper else {
                // This is a single node, or one that is starting. Empty nodes would take a refused
                // connection for an offline peer, and create a second deployment.
                let _ = rpc::join::serve_request(&mut stream, &[], async |_, _| Vec::new()).await;
                return rpc::join::reject_not_ready(stream).await;
            };
            join_log.monitor.delay_handshake(from).await;
            // A caller must not authenticate before a rotation, and collect its result afterwards.
            let versions = ca.as_ref().map(|ca| ca.versions());
            let is_unchanged = || ca.as_ref().map(|ca| ca.versions()) == versions;
            let keys = match (&root, &unpresented) {
                (Some(root), Some(own)) => root.accepted_at_startup(own, bootstrapper.key()).await,
                (Some(root), None) => root.accepted_keys().await,
                (None, _) => vec![bootstrapper.key().clone()],
            };
            let responder = Arc::clone(&bootstrapper);
            let ip = caller.clone();
            let respond = async |message: Vec<u8>, key| {
                connection.mark_authenticated();
                let caller = JoinCaller { ip, key };
                let message = match BootstrapRequest::decode(&message) {
                    Some(BootstrapRequest::Join(message)) => *message,
                    Some(BootstrapRequest::GetNodeCa(known)) => {
                        let proved = root
                            .as_ref()
                            .map(|root| root.find_credential(&caller.key, unpresented.clone()));
                        let proved = OptionFuture::from(proved).await.flatten();
                        let proved = proved.filter(|_| is_unchanged());
                        return export_ca(known, ca.as_deref(), proved, &caller, &join_log);
                    }
                    Some(BootstrapRequest::GetRegistry) => {
                        return responder.registry().to_json().into_bytes();
                    }
                    None => {
                        tracing::warn!(from = caller.ip, "failed to parse a join request");
                        // `Unknown` would claim that this node has no deployment.
                        return Vec::new();
                    }
                };
                let is_new = responder.registry().revision == 0;
                // A node that joined with the cluster secret may have a revoked password
                // configured.
                let may_release =
                    |_: &BootstrapDecision| may_release && (knows_root || is_new) && is_unchanged();
                let response = responder.handle_request(message, &caller, may_release, &join_log);
                let mut response = response.await;
                attach_ca(&mut response, ca.as_deref(), &caller, &join_log);
                response.encode()
            };
            if let Err(error) = rpc::join::serve_request(&mut stream, &keys, respond).await {
                join_log.monitor.record_failure(from, &error);
                rejected_joins.log_join_failure(
                    &caller,
                    "root credential or cluster secret",
                    &error,
                );
                if (!may_release || root_may_change) && matches!(error, JoinError::WrongKey) {
                    // The caller may have a newer root credential than this node. Make it retry,
                    // because a rejection would make it exit.
                    rpc::join::reject_not_ready(stream).await;
                }
            }
        })
    }
}
