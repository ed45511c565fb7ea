//! Applies and stores the CA of the node certificates.
//!
//! A node needs the CA before it can reach the cluster state, so each of its drives holds a copy.
//! Of the copies, the cluster state and what a peer returns, the newest one counts.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{
    CaPhase, CaVersion, ClusterState, Credential, KeyMaterial, NodeCa, SecretVersion, StateCipher,
};
use drive::{CopyError, CopyRecord, CopyResult, Drive, LocalCopies};
use futures_util::future::join_all;
use node_drives::drive_handle::{DriveHandle, is_online};
use node_drives::topology::{AdoptionStep, Topology};
use parking_lot::Mutex;
use proto::bootstrap::NodeCaResponse;
use rpc::{CertificateAuthority, Credentials};
use support::next_tick;
use tokio::task::spawn_blocking;
use tokio::time::{timeout, timeout_at};
use types::DriveId;

use crate::secret_update::SecretUpdate;

/// The name of the copy in a drive's metadata store.
const RECORD_NAME: &[u8] = b"node-ca";
const DRIVE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Holds the newest CA that this node knows, and the TLS credentials that follow from it.
pub struct CaManager {
    pub(crate) topology: Arc<Topology>,
    credentials: Credentials,
    /// The version that was on the drives at startup.
    pub loaded: CaVersion,
    state: Mutex<CaState>,
}

struct CaState {
    current: NodeCa,
    /// The last version that was written to at least one drive.
    stored: CaVersion,
    /// The last version for which a failed write was logged as a warning.
    warned: CaVersion,
    /// The last version under which every reachable peer showed a certificate of the newest CA.
    confirmed: CaVersion,
}

/// Returns the CA that signs this node's certificate, and the trusted CAs.
fn authorities(
    topology: &Topology,
    ca: &NodeCa,
) -> Result<(CertificateAuthority, Vec<CertificateAuthority>), rpc::Error> {
    let initial = (topology.cipher.history().first()).node_seed(topology.deployment);
    let build = |seed: Option<&KeyMaterial>| {
        CertificateAuthority::new(seed.map_or(&*initial, KeyMaterial::expose))
    };
    let trusted = ca.trusted_seeds().map(build).collect::<Result<_, _>>()?;
    Ok((build(ca.issuer())?, trusted))
}

fn decrypt(cipher: &StateCipher, record: &[u8]) -> Result<NodeCa, CopyError> {
    let (_, plain) = cipher
        .decrypt(RECORD_NAME, record)
        .ok_or(CopyError::Damaged)?;
    Ok(serde_json::from_slice(&plain)?)
}

/// Reads a drive's copy. It has none while the CA is the initial one.
async fn read_copy(handle: &DriveHandle, cipher: &StateCipher) -> (PathBuf, CopyResult<NodeCa>) {
    let copy = match timeout(DRIVE_TIMEOUT, CopyRecord(RECORD_NAME).read(handle)).await {
        Ok(Ok(record)) => record.map(|record| decrypt(cipher, &record)).transpose(),
        Ok(Err(error)) => Err(io::Error::other(error).into()),
        Err(error) => Err(io::Error::other(error).into()),
    };
    // An offline drive has been reported already.
    if let Err(error) = &copy
        && is_online(handle)
    {
        let error = error.to_string();
        tracing::warn!(drive = %handle.path().display(), error, "failed to read the node CA");
    }
    (handle.path().to_owned(), copy)
}

impl CaManager {
    /// Reads the newest copy from this node's drives. Without one, uses the initial CA.
    pub(crate) async fn load(topology: &Arc<Topology>) -> Result<Arc<Self>, rpc::Error> {
        let reads: Vec<_> = topology
            .local_handles()
            .map(|handle| read_copy(handle, &topology.cipher))
            .collect();
        let copies = LocalCopies::from_iter(join_all(reads).await);
        if copies.intact.is_empty() && copies.missing == 0 {
            tracing::warn!(
                "no drive could be read for the node CA; using generation 0 until a peer or the cluster state supplies a newer one"
            );
        }
        let current = copies.newest(NodeCa::version).cloned().unwrap_or_default();
        let (issuer, trusted) = authorities(topology, &current)?;
        Ok(Arc::new(Self {
            topology: Arc::clone(topology),
            credentials: Credentials::new(topology.node_id, &issuer, &trusted)?,
            loaded: current.version(),
            state: Mutex::new(CaState {
                stored: current.version(),
                warned: CaVersion::default(),
                confirmed: CaVersion::default(),
                current,
            }),
        }))
    }

    /// Returns the TLS credentials, which follow every change of the CA.
    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Returns the newest CA that this node knows.
    pub fn current(&self) -> NodeCa {
        self.state.lock().current.clone()
    }

    /// Returns the version of [`Self::current`], which may not be stored yet.
    pub fn version(&self) -> CaVersion {
        self.state.lock().current.version()
    }

    /// Returns the versions of this node's cluster secret and CA.
    pub(crate) fn versions(&self) -> (SecretVersion, CaVersion) {
        (self.topology.cipher.history().version(), self.version())
    }

    /// Returns the last version after which the next phase can start without disrupting this node.
    pub fn applied_version(&self) -> CaVersion {
        let state = self.state.lock();
        let awaits_peers = state.stored.phase() == CaPhase::Reissuing
            && state.confirmed < state.stored
            && !self.topology.is_single_node();
        CaVersion(state.stored.0 - u64::from(awaits_peers))
    }

    /// Records that every reachable peer has exchanged certificates with this node under `version`.
    pub(crate) fn confirm(&self, version: CaVersion) {
        self.state.lock().confirmed = version;
    }

    /// Switches to `ca` unless that is older than the current one.
    fn adopt(&self, ca: &NodeCa, source: &str) {
        let mut state = self.state.lock();
        if ca.version() < state.current.version() || *ca == state.current {
            return;
        }
        let applied = authorities(&self.topology, ca)
            .and_then(|(issuer, trusted)| self.credentials.set_authorities(&issuer, &trusted));
        if let Err(error) = applied {
            return tracing::error!(%error, "failed to apply the new node CA");
        }
        state.current.clone_from(ca);
        let generation = ca.version().generation();
        let phase = ca.version().phase().as_str();
        tracing::warn!(generation, phase, source, "node CA changed");
    }

    /// Returns the current CA and cluster secret, if a node with the CA `known` may lack them.
    /// `root` is the credential that the caller has proved.
    pub(crate) fn export(&self, known: CaVersion, root: Credential) -> Option<NodeCaResponse> {
        let ca = self.current();
        let history = self.topology.cipher.history();
        let is_rotated = history.is_rotated();
        if ca.version() < known || ca.version() == known && !is_rotated {
            return None;
        }
        let update = is_rotated.then_some(SecretUpdate { history, root });
        let secret_update = update.map_or(Some(Vec::new()), |update| update.encrypt())?;
        Some(NodeCaResponse {
            record: self.encrypt(&ca)?.into(),
            secret_update: secret_update.into(),
        })
    }

    /// Adopts what [`CaManager::export`] returned on `peer`: first the secret, so that it encrypts
    /// the CA on the drives.
    ///
    /// # Errors
    ///
    /// Returns the cause and remedy.
    pub(crate) async fn import(&self, response: &NodeCaResponse, peer: &str) -> Result<(), String> {
        let update = SecretUpdate::decrypt(&response.secret_update, &self.topology);
        let cipher = update.as_ref().map_or_else(
            || self.topology.cipher.clone(),
            |update| StateCipher::with_history(update.history.clone()),
        );
        // Only a holder of this node's CA may replace its secret.
        let current = self.current();
        let is_trusted = |ca: &NodeCa| *ca == current || ca.is_successor_of(&current);
        let ca = decrypt(&cipher, &response.record).ok().filter(is_trusted).ok_or(
            "the peer's CA does not descend from this node's; check the mounts, or replace the outdated node",
        )?;
        if let Some(update) = update {
            update.store(&self.topology, AdoptionStep::Activate).await?;
        }
        self.adopt_successor(&ca, peer);
        Ok(())
    }

    /// Adopts and stores the CA of a join response. Only then do new drives get the earlier cluster
    /// secrets: a node that stops in between must join again, instead of trusting the initial CA.
    pub(crate) async fn adopt_received(&self, ca: &NodeCa) {
        if self.adopt_successor(ca, "join response") {
            self.store(&mut BTreeMap::new()).await;
        }
        let topology = Arc::clone(&self.topology);
        // Failures are logged, and retried in the background.
        let _ = spawn_blocking(move || topology.persist_history()).await;
    }

    /// Adopts a peer's CA if it is newer than the current one and descends from it. Returns whether
    /// it did.
    pub(crate) fn adopt_successor(&self, ca: &NodeCa, source: &str) -> bool {
        let is_successor = ca.is_successor_of(&self.current());
        if is_successor {
            self.adopt(ca, source);
        }
        is_successor
    }

    fn encrypt(&self, ca: &NodeCa) -> Option<Vec<u8>> {
        let plain = serde_json::to_vec(ca).ok()?;
        let cipher = &self.topology.cipher;
        cipher.encrypt(RECORD_NAME, ca.version().0, &plain).ok()
    }

    /// Applies the CA of the cluster state, and keeps a copy on every drive, including drives that
    /// come online later. Runs forever.
    pub(crate) async fn follow(self: Arc<Self>, cluster_state: Arc<ClusterState>) {
        let mut changes = cluster_state.watch_applied();
        let mut copies = BTreeMap::new();
        loop {
            self.adopt(&cluster_state.view().node_ca, "cluster state");
            self.store(&mut copies).await;
            if let Ok(Err(_)) = timeout_at(next_tick(POLL_INTERVAL), changes.changed()).await {
                return;
            }
        }
    }

    /// Writes the current CA to the online drives for which `copies` has another one or none.
    async fn store(&self, copies: &mut BTreeMap<DriveId, NodeCa>) {
        let ca = self.current();
        if ca.is_initial() {
            return;
        }
        let mut writes = Vec::new();
        for handle in self
            .topology
            .local_handles()
            .filter(|handle| is_online(handle))
        {
            let drive = handle.identity().drive;
            if copies.get(&drive) != Some(&ca)
                && let Some(record) = self.encrypt(&ca)
            {
                let write = CopyRecord(RECORD_NAME).write(&**handle, record.into());
                let path = handle.endpoint();
                writes.push(async move { (drive, path, timeout(DRIVE_TIMEOUT, write).await) });
            }
        }
        let mut last_failure = None;
        for (drive, path, result) in join_all(writes).await {
            match result {
                Ok(Ok(())) => drop(copies.insert(drive, ca.clone())),
                failure => last_failure = Some(format!("drive {path}: {failure:?}")),
            }
        }
        let is_stored = copies.values().any(|copy| *copy == ca);
        let mut state = self.state.lock();
        if is_stored {
            state.stored = ca.version();
        }
        if (!is_stored || last_failure.is_some()) && state.warned < ca.version() {
            state.warned = ca.version();
            let error = last_failure.as_deref().unwrap_or("no drive is online");
            tracing::warn!(
                error,
                stored_on_another_drive = is_stored,
                "failed to store the node CA; retrying"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_drives::fixture::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn version_is_not_applied_until_a_drive_has_stored_it() {
        let dir = tempfile::tempdir().unwrap();
        let node = TestNode::start(dir.path()).await;
        let manager = CaManager::load(&node.topology).await.unwrap();
        let first = NodeCa::default().start_rotation(KeyMaterial::generate().unwrap());
        let first = first.unwrap();
        let mut copies = BTreeMap::new();
        assert!(manager.adopt_successor(&first, "test"));
        manager.store(&mut copies).await;
        assert_eq!(manager.applied_version(), first.version());

        node.stop().await;
        assert!(manager.adopt_successor(&first.next_phase().unwrap(), "test"));
        manager.store(&mut copies).await;
        assert_eq!(manager.applied_version(), first.version());
    }
}
