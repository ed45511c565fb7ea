//! Delivers a new cluster secret to this node, outside the Raft log.

use std::sync::Arc;

use cluster_state::{Credential, SecretHistory, StateCipher};
use futures_util::future::BoxFuture;
use node_drives::topology::{AdoptionStep, Topology};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

const RECORD_NAME: &[u8] = b"secret-update";

/// The cluster secrets of a peer.
#[derive(Clone, Serialize, Deserialize)]
pub struct SecretUpdate {
    /// The new secret, and all earlier ones.
    pub history: SecretHistory,
    /// The root credential that comes with the new secret, and protects its copy on the drives.
    pub root: Credential,
}

impl SecretUpdate {
    /// Encrypts the update with the first secret, which every node of the deployment has. That
    /// keeps out other deployments, but not a removed node: the connection must do so.
    pub fn encrypt(&self) -> Option<Vec<u8>> {
        let text = serde_json::to_vec(self).ok()?;
        let cipher = StateCipher::new(&self.history.first());
        cipher.encrypt(RECORD_NAME, 0, &text).ok()
    }

    /// Reverses [`Self::encrypt`].
    pub fn decrypt(record: &[u8], topology: &Topology) -> Option<Self> {
        let (_, text) = topology.cipher.decrypt(RECORD_NAME, record)?;
        serde_json::from_slice(&text).ok()
    }

    /// Durably stores the new secret, unless the node has a newer one.
    ///
    /// # Errors
    ///
    /// Returns the cause, as one line.
    pub fn store(
        &self,
        topology: &Arc<Topology>,
        step: AdoptionStep,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (update, topology) = (self.clone(), Arc::clone(topology));
        let store = move || topology.adopt_secrets(&update.history, &update.root, step);
        Box::pin(async move { spawn_blocking(store).await.map_err(|it| it.to_string())? })
    }
}
