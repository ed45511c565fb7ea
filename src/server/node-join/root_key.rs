//! The keys that authenticate joining nodes and operator commands.

use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, Credential, State};
use futures_util::future::BoxFuture;
use rpc::JoinKey;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::node_ca::CaManager;

/// Time limit for catching up with the leader. A joining node waits three seconds for a response.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Derives the accepted keys from the cluster secret and the current root credential.
pub struct RootKey {
    cluster_state: Arc<ClusterState>,
    ca: Arc<CaManager>,
    /// Whether callers need the cluster secret in addition to the root credential.
    is_bound: bool,
    /// Caches the last key, because derivation is slow.
    cached: Mutex<Option<(Credential, JoinKey)>>,
}

impl RootKey {
    /// Creates the keys of operator commands.
    pub fn new(cluster_state: Arc<ClusterState>, ca: &Arc<CaManager>) -> Self {
        Self {
            cluster_state,
            ca: Arc::clone(ca),
            is_bound: false,
            cached: Mutex::new(None),
        }
    }

    /// Creates the keys of joining nodes. If the operator supplies the cluster secret, the root
    /// credential alone must not be enough to obtain it.
    pub(crate) fn for_joins(cluster_state: Arc<ClusterState>, ca: &Arc<CaManager>) -> Self {
        Self {
            is_bound: ca.topology.is_secret_configured(),
            ..Self::new(cluster_state, ca)
        }
    }

    /// See [`ClusterState::lacks_secret`].
    pub(crate) fn lacks_secret(&self) -> bool {
        self.cluster_state.lacks_secret()
    }

    /// Returns the root credential that `key` proves, if it is the latest one in this node's log or
    /// the `configured` one, which this node is about to present.
    pub(crate) async fn find_credential(
        &self,
        key: &JoinKey,
        configured: Option<Credential>,
    ) -> Option<Credential> {
        let logged = self.trusted_root(Self::latest_state).await;
        let state = self.latest_state();
        let node = self.cluster_state.node();
        let configured = configured.filter(|root| state.is_root_newly_configured(node, root));
        let identify = |key: &JoinKey| blake3::Hash::from_bytes(*key.subkey("sarsen key check v1"));
        for root in logged.into_iter().chain(configured) {
            if identify(&self.derive(root.clone()).await?) == identify(key) {
                return Some(root);
            }
        }
        None
    }

    /// Returns the keys that a running node accepts.
    pub fn accepted_keys(&self) -> BoxFuture<'_, Vec<JoinKey>> {
        Box::pin(async move {
            let root = self.trusted_root(|keys| keys.cluster_state.view()).await;
            self.keys_for(root).await
        })
    }

    /// Returns the keys that a starting node accepts. `configured` is the credential that it is
    /// about to present, and `key` is derived from that.
    ///
    /// The cluster may have no Raft majority until a peer fetches the cluster secret. Until then,
    /// neither the last log entry nor a newly configured credential can take effect.
    pub(crate) async fn accepted_at_startup(
        &self,
        configured: &Credential,
        key: &JoinKey,
    ) -> Vec<JoinKey> {
        let root = self.trusted_root(Self::latest_state).await;
        let mut keys = self.keys_for(root).await;
        let state = self.latest_state();
        if state.is_root_newly_configured(self.cluster_state.node(), configured) {
            keys.push(key.clone());
        }
        keys
    }

    /// Returns the key of the latest root credential in this node's cluster state.
    pub(crate) async fn stored_root_key(&self) -> Option<JoinKey> {
        self.derive(self.latest_state().root.clone()?).await
    }

    /// Returns the root credential of a state, unless it may have been revoked by the rotation that
    /// gave this node its secret or CA. A node fetches those before it catches up with the leader.
    async fn trusted_root(&self, state: fn(&Self) -> Arc<State>) -> Option<Credential> {
        let (secret, ca) = self.ca.versions();
        let known = state(self);
        if secret > known.secret.version || ca > known.node_ca.version() {
            let barrier = timeout(CATCH_UP_TIMEOUT, self.cluster_state.barrier());
            barrier.await.ok()?.ok()?;
        }
        state(self).root.clone()
    }

    fn latest_state(&self) -> Arc<State> {
        let view = self.cluster_state.view();
        if self.cluster_state.is_detached() && view.root.is_some() {
            view
        } else {
            Arc::new(self.cluster_state.logged_state())
        }
    }

    async fn keys_for(&self, root: Option<Credential>) -> Vec<JoinKey> {
        let is_initial =
            self.ca.current().is_initial() && self.cluster_state.view().node_ca.is_initial();
        // The first rotation of the CA retires the key of callers that have the cluster secret.
        let secret = self.ca.topology.cipher.history().current();
        let mut keys =
            Vec::from_iter(is_initial.then(|| JoinKey::from_cluster_secret(secret.bytes())));
        if let Some(root) = root {
            keys.extend(self.derive(root).await);
        }
        keys
    }

    async fn derive(&self, root: Credential) -> Option<JoinKey> {
        let key = self.derive_unbound(root).await?;
        let secret = self.ca.topology.cipher.history().current();
        Some(if self.is_bound {
            key.bound_to(secret.bytes())
        } else {
            key
        })
    }

    async fn derive_unbound(&self, root: Credential) -> Option<JoinKey> {
        let mut cached = self.cached.lock().await;
        if let Some((_, key)) = cached.as_ref().filter(|(cached, _)| *cached == root) {
            return Some(key.clone());
        }
        let credential = root.clone();
        let key =
            spawn_blocking(move || JoinKey::derive(&credential.access_key, &credential.secret_key))
                .await;
        let key = key.ok()?;
        *cached = Some((root, key.clone()));
        Some(key)
    }
}
