//! The keys that authenticate joining nodes and operator commands.

use std::sync::Arc;

use cluster_state::{ClusterSecret, ClusterState, Credential, State};
use futures_util::future::BoxFuture;
use rpc::JoinKey;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::cluster::node_ca::CaManager;

/// Derives the accepted keys from the cluster secret and the current root credential.
pub struct RootKey {
    cluster_state: Arc<ClusterState>,
    ca: Arc<CaManager>,
    /// The key of callers that have the cluster secret. The first rotation of the CA retires it.
    secret_key: JoinKey,
    /// A secret that callers need in addition to the root credential.
    bound_secret: Option<ClusterSecret>,
    /// Caches the last key, because derivation is slow.
    cached: Mutex<Option<(Credential, JoinKey)>>,
}

impl RootKey {
    /// Creates the keys. Callers need `bound_secret`, if set, in addition to the root credential.
    pub fn new(
        cluster_state: Arc<ClusterState>,
        ca: &Arc<CaManager>,
        secret: &ClusterSecret,
        bound_secret: Option<ClusterSecret>,
    ) -> Self {
        Self {
            cluster_state,
            ca: Arc::clone(ca),
            secret_key: JoinKey::from_cluster_secret(secret.bytes()),
            bound_secret,
            cached: Mutex::new(None),
        }
    }

    /// Returns the keys that a running node accepts.
    pub fn accepted_keys(&self) -> BoxFuture<'_, Vec<JoinKey>> {
        Box::pin(async move { self.keys_for(self.cluster_state.view().root.clone()).await })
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
        let state = self.latest_state();
        let mut keys = self.keys_for(state.root.clone()).await;
        if state.is_root_newly_configured(self.cluster_state.node(), configured) {
            keys.push(key.clone());
        }
        keys
    }

    /// Returns the key of the latest root credential in this node's cluster state.
    pub(crate) async fn stored_root_key(&self) -> Option<JoinKey> {
        self.derive(self.latest_state().root.clone()?).await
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
        let mut keys = Vec::from_iter(is_initial.then(|| self.secret_key.clone()));
        if let Some(root) = root {
            keys.extend(self.derive(root).await);
        }
        keys
    }

    async fn derive(&self, root: Credential) -> Option<JoinKey> {
        let mut cached = self.cached.lock().await;
        if let Some((_, key)) = cached.as_ref().filter(|(cached, _)| *cached == root) {
            return Some(key.clone());
        }
        let credential = root.clone();
        let key =
            spawn_blocking(move || JoinKey::derive(&credential.access_key, &credential.secret_key))
                .await;
        let key = key.ok()?;
        let key = match &self.bound_secret {
            Some(secret) => key.bound_to(secret.bytes()),
            None => key,
        };
        *cached = Some((root, key.clone()));
        Some(key)
    }
}
