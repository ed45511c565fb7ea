//! Keeps the stored copies of the cluster secret in step with the root password, the nodes and the
//! drives.
//!
//! New shares are written beside the old ones. The old ones are removed once enough drives of
//! enough nodes have the new ones, so that a crash at any point leaves a complete copy.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cluster_state::{ClusterSecret, ClusterState};
use drive::{BootstrapFile, CopyError, CopyFile, Drive, FormatLevel};
use futures_util::future::BoxFuture;
use membership::Membership;
use parking_lot::Mutex;
use support::next_tick;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use types::{DeploymentId, DriveNumber};

use crate::drive_handle::DriveHandle;
use crate::topology::secret::SecretLocation;
use crate::topology::secret_copies::{
    DriveShare, Placement, Plan, Relevance, encode_file, read_file,
};
use crate::topology::{Topology, secret_file};

/// Interval for checking the drives and the peers for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval for retrying an update that has failed or is not confirmed.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const GENERATION_LABEL: &str = "sarsen stored secret generation v1";

/// What a node knows about the copies of the secret that it stores.
#[derive(Default)]
pub struct SecretStore {
    /// Whether release 0.1 would need shares on the drives to start this node.
    needs_level_9_shares: bool,
    /// Held while the copies are rewritten.
    update_lock: Mutex<()>,
    /// Orders the callers of [`update_secret_copies`].
    turn: tokio::sync::Mutex<()>,
    /// The generation of which this node has stored its part, or else empty.
    generation: Mutex<String>,
    /// The source of the peers' generations.
    members: OnceLock<Weak<Membership>>,
    has_level_9_shares: AtomicBool,
    /// Whether a drive has a share of an unencrypted copy in `sarsen.secret`.
    has_plain_shares: AtomicBool,
}

impl SecretStore {
    pub(crate) fn new(needs_level_9_shares: bool) -> Self {
        Self {
            needs_level_9_shares,
            ..Self::default()
        }
    }

    /// Returns the value that tells the peers which copies this node has stored its part of.
    pub fn generation(&self) -> String {
        self.generation.lock().clone()
    }

    /// Starts taking the peers' generations from gossip.
    pub fn follow(&self, members: &Arc<Membership>) {
        // Called once per process.
        let _ = self.members.set(Arc::downgrade(members));
    }
}

/// The outcome of [`Topology::store_secret`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stored {
    /// Whether all writes to the state directory and the open drives succeeded.
    pub is_written: bool,
    /// Whether enough drives and nodes have the current copies, so that older ones were removed.
    pub(crate) is_confirmed: bool,
}

/// Stores the secret under the root password in the cluster state.
pub fn update_secret_copies<'a>(
    topology: &'a Arc<Topology>,
    cluster_state: &'a ClusterState,
) -> BoxFuture<'a, Stored> {
    Box::pin(async move {
        // Callers take turns, so that an older state never follows a newer one.
        let _turn = topology.secret_store.turn.lock().await;
        let is_ahead = topology.cipher.history().version() > cluster_state.view().secret.version;
        let is_current = is_ahead && cluster_state.barrier().await.is_ok();
        let (topology, state) = (Arc::clone(topology), cluster_state.view());
        let stored = spawn_blocking(move || {
            let pending = topology.pending_secret.lock();
            let (secret, password) =
                topology.secret_to_store(pending.as_ref(), &state, is_current)?;
            Some(topology.store_secret(&secret, &password, state.format_level))
        });
        // A panic leaves a complete copy in place.
        stored.await.ok().flatten().unwrap_or_default()
    })
}

/// Rewrites the copies of the secret whenever they are outdated. Returns when the cluster state
/// shuts down.
pub fn maintain_secret_copies(
    topology: Arc<Topology>,
    cluster_state: Arc<ClusterState>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = cluster_state.watch_applied();
        let mut last = None;
        let mut retry_at: Option<Instant> = None;
        loop {
            let state = cluster_state.view();
            let (root, level) = (state.root.clone(), state.format_level);
            // The lock is held while drives are written. This value only detects changes.
            let pending = topology.pending_secret.try_lock();
            let wanted = pending.and_then(|it| topology.secret_to_store(it.as_ref(), &state, true));
            drop(state);
            let (secret, password) =
                wanted.unwrap_or_else(|| (topology.cipher.history().current(), String::new()));
            let placement = topology.placement(&topology.share_holders());
            let generation = generation(&secret, topology.deployment, &password, placement);
            let has_peers = topology.peers_have(&generation, placement);
            let drives = Vec::from_iter(topology.local_handles().map(|handle| {
                let is_open = handle.local().is_some();
                (handle.identity(), handle.stores_state(), is_open)
            }));
            let current = Some((generation, has_peers, level, drives));
            if current != last || retry_at.is_some_and(|at| at <= Instant::now()) {
                let stored = update_secret_copies(&topology, &cluster_state).await;
                let is_done = stored.is_written && stored.is_confirmed;
                retry_at = (!is_done).then(|| Instant::now() + RETRY_INTERVAL);
                last = current;
            }
            let root_changes = async {
                while cluster_state.view().root == root {
                    changes.changed().await.ok()?;
                }
                Some(())
            };
            if timeout_at(next_tick(POLL_INTERVAL), root_changes).await == Ok(None) {
                return;
            }
        }
    })
}

/// Identifies the copies that all nodes should have. It reveals nothing without the secret.
fn generation(
    secret: &ClusterSecret,
    deployment: DeploymentId,
    password: &str,
    placement: Placement,
) -> String {
    let mut hasher = blake3::Hasher::new_derive_key(GENERATION_LABEL);
    hasher.update(secret.bytes());
    hasher.update(&deployment.to_bytes());
    hasher.update(&(placement.nodes as u64).to_le_bytes());
    hasher.update(password.as_bytes());
    format!("{:.16}", hasher.finalize().to_hex())
}

fn write_shares(deployment: DeploymentId, drive: &Path, shares: &[DriveShare]) -> bool {
    let file = encode_file(deployment, shares);
    CopyFile::OnDrive(BootstrapFile::SecretCopies, drive).store(&file)
}

fn index_of(handle: &Arc<DriveHandle>, holders: &[Arc<DriveHandle>]) -> Option<usize> {
    holders.iter().position(|it| Arc::ptr_eq(it, handle))
}

/// What [`Topology::add_shares`] has found on the drives.
#[derive(Default)]
struct Survey {
    /// The number of drives that have their current shares.
    complete: AtomicUsize,
    has_outdated: AtomicBool,
    has_level_9: AtomicBool,
    has_plain: AtomicBool,
}

impl Topology {
    /// Returns the local drives that should hold shares.
    pub(super) fn share_holders(&self) -> Vec<Arc<DriveHandle>> {
        let holders = self.local_handles().filter(|handle| handle.stores_state());
        holders.cloned().collect()
    }

    fn placement(&self, holders: &[Arc<DriveHandle>]) -> Placement {
        Placement {
            node: self.node_id,
            nodes: self.nodes().len(),
            drives: holders.len(),
            has_state_file: !matches!(self.secret_location, SecretLocation::Drives { .. }),
        }
    }

    /// Returns the contents of `sarsen.secret` for a new local drive, if the drives are the only
    /// place for the secret. Encrypted copies follow once the root password is known.
    pub(crate) fn initial_share_file(&self, number: DriveNumber) -> Option<Vec<u8>> {
        let holders = self.share_holders();
        let index = index_of(self.drive(number)?, &holders)?;
        let placement = self.placement(&holders);
        let mut splits = placement.splits();
        splits.retain(|split| !split.is_encrypted);
        let secret = self.cipher.history().current();
        let plan = Plan::new(&secret, self.deployment, "", placement, &splits);
        let file = encode_file(self.deployment, &plan.missing(index, &[]));
        (!file.is_empty()).then_some(file)
    }

    /// Stores `secret` in the state directory, and on the drives under the root `password`. Removes
    /// other copies from the drives once that is safe. `level` is the cluster's format level.
    ///
    /// A configured secret is stored nowhere. Blocks, with a timeout.
    pub(crate) fn store_secret(
        &self,
        secret: &ClusterSecret,
        password: &str,
        level: FormatLevel,
    ) -> Stored {
        let store = &self.secret_store;
        let _exclusive = store.update_lock.lock();
        let holders = self.share_holders();
        let placement = self.placement(&holders);
        let is_configured = matches!(self.secret_location, SecretLocation::Configured);
        let mut splits = placement.splits();
        splits.retain(|_| !is_configured);
        let plan = Plan::new(secret, self.deployment, password, placement, &splits);
        let (plan, survey) = (Arc::new(plan), Arc::new(Survey::default()));

        let has_file = self.store_state_file(secret);
        let mut is_written = self.add_shares(&plan, &holders, &survey) && has_file;
        let complete = survey.complete.load(Ordering::Relaxed);
        let is_durable = has_file && splits.iter().all(|it| complete >= usize::from(it.drives));
        let generation = generation(secret, self.deployment, password, placement);
        // A secret that is only prepared must not displace the one in use.
        let is_in_use = self.cipher.history().current().bytes() == secret.bytes();
        let is_confirmed =
            is_configured || is_durable && is_in_use && self.peers_have(&generation, placement);
        *store.generation.lock() = if is_durable {
            generation
        } else {
            String::new()
        };

        let mut has_plain = survey.has_plain.load(Ordering::Relaxed);
        if survey.has_outdated.load(Ordering::Relaxed) {
            let is_kept = move |relevance| match relevance {
                Relevance::Current => true,
                Relevance::OutdatedSplit => complete < placement.drives,
                Relevance::OutdatedCopy => !is_confirmed,
            };
            is_written &= self.remove_shares(&plan, &holders, is_kept);
            has_plain &= !(is_confirmed && is_written);
        }
        store.has_plain_shares.store(has_plain, Ordering::Relaxed);

        let mut has_level_9 = survey.has_level_9.load(Ordering::Relaxed);
        if has_level_9 && is_confirmed && (is_configured || level >= FormatLevel::V10) {
            has_level_9 = !self.remove_level_9_shares();
            is_written &= !has_level_9;
        } else if has_level_9 && level < FormatLevel::V10 && store.needs_level_9_shares {
            is_written &= self.distribute_level_9_shares(&holders);
        }
        (store.has_level_9_shares).store(has_level_9, Ordering::Relaxed);
        Stored {
            is_written,
            is_confirmed,
        }
    }

    /// Returns whether the state directory has the secret, or is not relied on.
    fn store_state_file(&self, secret: &ClusterSecret) -> bool {
        let (path, is_required) = match &self.secret_location {
            SecretLocation::File(path) => (path, true),
            SecretLocation::Drives {
                cache: Some(path), ..
            } => (path, false),
            SecretLocation::Drives { .. } | SecretLocation::Configured => return true,
        };
        let stored = secret_file::store(path, secret);
        if let Err(error) = &stored {
            tracing::error!(path = %path.display(), %error, "failed to store the cluster secret");
        }
        stored.is_ok() || !is_required
    }

    /// Adds the missing shares to the open drives. Returns whether all writes succeeded.
    fn add_shares(
        &self,
        plan: &Arc<Plan>,
        holders: &[Arc<DriveHandle>],
        survey: &Arc<Survey>,
    ) -> bool {
        let deployment = self.deployment;
        let written = self.on_open_drives(|handle| {
            let (plan, survey) = (Arc::clone(plan), Arc::clone(survey));
            let index = index_of(handle, holders);
            move |path: &Path| {
                let note = |flag: &AtomicBool, value| flag.fetch_or(value, Ordering::Relaxed);
                let level_9 = BootstrapFile::SecretShare.read(path);
                note(&survey.has_level_9, !matches!(level_9, Ok(None)));
                let held = read_file(deployment, path);
                note(&survey.has_outdated, held.is_err());
                // A new file would lack the shares that could not be read.
                if let Err(CopyError::Unreadable(_)) = held {
                    return index.is_none();
                }
                let held = held.unwrap_or_default();
                for share in &held {
                    let is_outdated = plan.relevance(index, share) != Relevance::Current;
                    note(&survey.has_outdated, is_outdated);
                    note(&survey.has_plain, !share.is_encrypted());
                }
                let Some(index) = index else {
                    return true;
                };
                let missing = plan.missing(index, &held);
                let is_complete =
                    missing.is_empty() || write_shares(deployment, path, &[missing, held].concat());
                (survey.complete).fetch_add(usize::from(is_complete), Ordering::Relaxed);
                is_complete
            }
        });
        written.is_complete()
    }

    /// Removes shares and damaged files from the open drives. Returns whether that succeeded.
    fn remove_shares(
        &self,
        plan: &Arc<Plan>,
        holders: &[Arc<DriveHandle>],
        is_kept: impl Fn(Relevance) -> bool + Copy + Send + 'static,
    ) -> bool {
        let deployment = self.deployment;
        let written = self.on_open_drives(|handle| {
            let (plan, index) = (Arc::clone(plan), index_of(handle, holders));
            // An outdated share does not keep a failed drive from being unplugged.
            let is_read_only = handle.status() == drive::Status::ReadOnly;
            move |path: &Path| {
                let held = read_file(deployment, path).ok();
                let mut kept = held.clone().unwrap_or_default();
                kept.retain(|share| is_kept(plan.relevance(index, share)));
                // A holder's file may just have been written, so a failed read must not remove it.
                let is_unreadable = held.is_none() && index.is_some() && !plan.is_empty();
                !is_unreadable
                    && (held.as_ref() == Some(&kept)
                        || write_shares(deployment, path, &kept)
                        || is_read_only)
            }
        });
        written.is_complete()
    }

    /// Returns whether enough peers have stored their part of a generation to complete this node's
    /// copies. A peer that stores no unencrypted shares has the whole secret instead.
    fn peers_have(&self, generation: &str, placement: Placement) -> bool {
        let needed = placement
            .splits()
            .into_iter()
            .map(|split| split.nodes)
            .max();
        let members = self.secret_store.members.get().and_then(Weak::upgrade);
        let nodes = self.nodes();
        let live = members.iter().flat_map(|members| members.live_members());
        let peers = live.filter(|member| {
            member.node != self.node_id
                && nodes.contains(&member.node)
                && member.status.stored_secret == generation
        });
        peers.count() + 1 >= usize::from(needed.unwrap_or(1))
    }

    /// Returns whether the drives reveal the secret without the root password, given enough of them.
    pub fn has_secret_on_drives(&self) -> bool {
        let store = &self.secret_store;
        matches!(self.secret_location, SecretLocation::Drives { .. })
            || store.has_level_9_shares.load(Ordering::Relaxed)
            || store.has_plain_shares.load(Ordering::Relaxed)
    }

    /// Describes where the secret is and what to back up, for the banner and the backup command.
    pub fn backup_advice(&self) -> String {
        let store = &self.secret_store;
        let placement = self.placement(&self.share_holders());
        let advice = match &self.secret_location {
            SecretLocation::Configured => "in SARSEN_CLUSTER_SECRET or its _FILE form (back this \
                                           up: the drives cannot be read without it)"
                .to_owned(),
            SecretLocation::File(path) => {
                let copy = match (placement.nodes, placement.drives) {
                    _ if store.generation().is_empty() => "too few drives have their share of it",
                    (1, 1) => "encrypted with the root password on the drive",
                    (1, _) => "encrypted with the root password and split over the drives",
                    _ => "encrypted with the root password and split over the nodes",
                };
                format!("in {} (back this up); second copy: {copy}", path.display())
            }
            SecretLocation::Drives { reason, .. } => {
                let splits = placement.splits();
                let plain = splits.first().map(|split| (split.nodes, split.drives));
                let exposure = match plain.unwrap_or_default() {
                    (1, 1) => "a copy of one drive reveals it".to_owned(),
                    (1, drives) => format!("any {drives} drives reveal it"),
                    (nodes, _) => format!("the drives of any {nodes} nodes reveal it"),
                };
                format!(
                    "on the drives, not encrypted: {exposure} ({reason}; set SARSEN_STATE_DIR to \
                     persistent storage off the drives)"
                )
            }
        };
        let is_expected = matches!(self.secret_location, SecretLocation::Drives { .. });
        let remains = if store.has_level_9_shares.load(Ordering::Relaxed) {
            "; half of this node's drives reveal it until the upgrade is finalized"
        } else if store.has_plain_shares.load(Ordering::Relaxed) && !is_expected {
            "; unencrypted shares remain on the drives until the second copy is complete"
        } else {
            ""
        };
        advice + remains
    }
}
