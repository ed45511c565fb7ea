//! Replaces this node's cluster secret with a newer one, so that a crash at any point leaves a stored
//! secret that opens the drives.
//!
//! 1. *Prepare*: the drives accept both secrets, and the new one is stored beside the old one.
//! 2. *Activate*: the drives require the new secret, and records are encrypted with it.
//!
//! A rotation prepares all online nodes before it activates any, because the copy of a secret on
//! the drives is split over the nodes.

use std::time::{Duration, Instant};

use cluster_state::{ClusterSecret, Credential, SecretHistory, State};
use drive::{CopyWrites, FormatLevel};

use crate::topology::Topology;
use crate::topology::secret::SecretLocation;

/// How long a node waits for the next step of a rotation before it assumes that it has failed.
const PENDING_TTL: Duration = Duration::from_secs(60);

/// A secret and root password that the cluster state may not have yet.
pub(crate) struct PendingSecret {
    history: SecretHistory,
    password: String,
    since: Instant,
}

/// The last step that [`Topology::adopt_secrets`] takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdoptionStep {
    /// Stores the new secret, and keeps using the old one.
    Prepare,
    /// Also switches to the new secret.
    Activate,
}

impl Topology {
    /// Whether the operator supplies the cluster secret.
    pub fn is_secret_configured(&self) -> bool {
        matches!(self.secret_location, SecretLocation::Configured)
    }

    /// Adds the `offered` secrets to this node's, and stores the newest under the password of `root`.
    /// Blocks, with a timeout.
    ///
    /// # Errors
    ///
    /// Returns the cause, as one line.
    pub fn adopt_secrets(
        &self,
        offered: &SecretHistory,
        root: &Credential,
        step: AdoptionStep,
    ) -> Result<(), String> {
        let mut pending = self.pending_secret.lock();
        let known = self.cipher.history();
        let next = known.merged_with(offered);
        let next = next.ok_or("the new cluster secret belongs to another deployment")?;
        if next == known {
            return Ok(());
        }
        self.write_history_durably(&[&known, &next])?;
        *pending = Some(PendingSecret {
            history: next.clone(),
            password: root.secret_key.clone(),
            since: Instant::now(),
        });
        self.store_secret(&next.current(), &root.secret_key, FormatLevel::V10);
        if self.secret_store.generation().is_empty() {
            return Err(format!(
                "cannot store the new cluster secret in {}, or on enough drives; see the node's log",
                self.secret_location
            ));
        }
        if step == AdoptionStep::Prepare {
            return Ok(());
        }
        // From the first drive that requires the new secret, there is no way back.
        let required = self.write_history_durably(&[&next]);
        self.cipher.switch_to(next);
        tracing::warn!(location = %self.secret_location, "switched to a new cluster secret");
        required
    }

    /// Fails unless every set of drives that can start this node has a drive with the new file.
    fn write_history_durably(&self, histories: &[&SecretHistory]) -> Result<(), String> {
        let written = self.write_history(histories, None);
        let holders = self.local_handles().zip(written.0);
        let holders = holders.filter(|(handle, _)| handle.stores_state());
        let written = CopyWrites(holders.map(|(_, written)| written).collect());
        let (done, total) = (written.stored(), written.0.len());
        // A node can run on half of its drives. The state directory then covers the others.
        let is_half = 2 * done == total && written.is_complete();
        if done > 0 && (2 * done > total || is_half) {
            Ok(())
        } else {
            Err("too few drives are writable to store the new cluster secret".to_owned())
        }
    }

    /// Returns the secret that this node should store, and the root password for its copy.
    ///
    /// A new secret must not be stored under the password that its rotation revokes. If this node's
    /// secret is newer than `state`, the result is therefore `None` unless `is_state_current`, which
    /// proves that the rotation has failed.
    pub(super) fn secret_to_store(
        &self,
        pending: Option<&PendingSecret>,
        state: &State,
        is_state_current: bool,
    ) -> Option<(ClusterSecret, String)> {
        let is_awaited = |pending: &&PendingSecret| {
            pending.history.version() > state.secret.version
                && pending.since.elapsed() < PENDING_TTL
        };
        if let Some(pending) = pending.filter(is_awaited) {
            return Some((pending.history.current(), pending.password.clone()));
        }
        let history = self.cipher.history();
        let password = state.root.as_ref()?.secret_key.clone();
        let is_safe = is_state_current || history.version() <= state.secret.version;
        is_safe.then(|| (history.current(), password))
    }
}
