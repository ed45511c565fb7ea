//! The cluster secret in shares on the drives of one node (decisions 0003 and 0020).
//!
//! A drive's note is `share ‖ … ‖ checksum (32)`. It has more than one while they are being replaced.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use cluster_state::{ClusterState, Share, State};
use drive::{BootstrapFile, Drive, DriveFormat};
use tokio::task::spawn_blocking;
use types::DeploymentId;

use crate::discovery::{SecretLocation, Topology, bootstrap_files};
use crate::drive_handle::DriveHandle;

fn checksum(deployment: DeploymentId, shares: &[u8]) -> [u8; 32] {
    let all = [&deployment.to_bytes()[..], shares].concat();
    blake3::derive_key("sarsen shares v1", &all)
}

fn encode_file(deployment: DeploymentId, shares: &[Share]) -> Vec<u8> {
    let shares: Vec<u8> = shares.iter().flat_map(Share::encode).collect();
    [&shares[..], &checksum(deployment, &shares)].concat()
}

/// The shares at a path. Those of a note that is damaged, or of another deployment, are none.
fn read_shares(deployment: DeploymentId, path: &Path) -> Vec<Share> {
    let file = BootstrapFile::SecretShare
        .read(path)
        .ok()
        .flatten()
        .unwrap_or_default();
    let valid = file.split_last_chunk();
    let valid = valid.filter(|(shares, sum)| checksum(deployment, shares) == **sum);
    let shares = valid.map_or(&[][..], |(shares, _)| shares);
    let shares = shares.chunks(Share::LEN).filter_map(Share::decode);
    shares.collect()
}

/// The same, of a drive that is not open yet.
pub(super) fn read_from_drive(path: &Path, drive: &DriveFormat) -> Vec<Share> {
    read_shares(drive.identity.deployment, path)
}

fn write(deployment: DeploymentId, path: &Path, shares: &[Share]) -> bool {
    let file = (!shares.is_empty()).then(|| encode_file(deployment, shares));
    bootstrap_files::write(BootstrapFile::SecretShare, path, &file.unwrap_or_default())
}

/// How many shares give the secret back: half of the drives, which read every object whatever the parity is.
fn threshold(drives: usize) -> u8 {
    u8::try_from(drives.div_ceil(2)).unwrap_or(u8::MAX)
}

/// The seats of this node that a start relies on: not those of pools that have not begun or were emptied, which it may
/// leave out, unless there are no others.
pub(super) fn share_holders(topology: &Topology, state: &State) -> Vec<Arc<DriveHandle>> {
    let known: BTreeSet<u16> = state.assignments.keys().map(|(pool, ..)| *pool).collect();
    let is_used = |pool| known.contains(&pool) && !state.pools.is_decommissioned(pool);
    let local = topology.local_handles().cloned();
    let (used, others): (Vec<_>, _) = local.partition(|handle| is_used(handle.identity().pool));
    if used.is_empty() { others } else { used }
}

/// Sees to it that drives have the shares that are due now.
pub(crate) async fn update_shares(topology: &Arc<Topology>, cluster_state: &ClusterState) {
    let (holders, topology) = (
        share_holders(topology, &cluster_state.view()),
        Arc::clone(topology),
    );
    // Whoever panics there leaves them as they are.
    let _ = spawn_blocking(move || topology.distribute_shares(&holders)).await;
}

impl Topology {
    /// The note of a drive that is made for a seat of this node, if drives keep the secret.
    pub(crate) fn initial_share_file(&self, set: usize, index: usize) -> Option<Vec<u8>> {
        let handle = self.handle(set, index)?;
        let share = self.share_for(handle, &self.local_handles().cloned().collect::<Vec<_>>())?;
        matches!(self.secret_location, SecretLocation::Shares)
            .then(|| encode_file(self.deployment, &[share]))
    }

    fn share_for(&self, handle: &Arc<DriveHandle>, holders: &[Arc<DriveHandle>]) -> Option<Share> {
        // Each pool yields the secret by itself, so that any other pool may be lost.
        let pool = handle.identity().pool;
        let pool_holders = || holders.iter().filter(|it| it.identity().pool == pool);
        let index = pool_holders().position(|it| Arc::ptr_eq(it, handle))?;
        Some(self.secret.share(index, threshold(pool_holders().count())))
    }

    /// Other shares go once all of these seats have theirs: until then they may be the only ones of which there are enough.
    /// Whether open drives took what they were given.
    pub(super) fn distribute_shares(&self, holders: &[Arc<DriveHandle>]) -> bool {
        let deployment = self.deployment;
        let has_shares =
            self.on_open_drives(|_| move |path: &Path| !read_shares(deployment, path).is_empty());
        match (&self.secret_location, has_shares.contains(&Some(true))) {
            (SecretLocation::Shares, true) => {}
            (SecretLocation::Shares, false) => {
                tracing::warn!("this node's drives keep the cluster secret in shares from now on");
            }
            (location, true) => {
                tracing::warn!(%location, "drives still have shares of the cluster secret: once there is a safe copy of it, remove sarsen.share* from each");
                return true;
            }
            (_, false) => return true,
        }
        let written = self.on_open_drives(|handle| {
            let expected = self.share_for(handle, holders);
            move |path: &Path| {
                let held = read_shares(deployment, path);
                let missing = expected.filter(|expected| !held.contains(expected));
                missing.is_none_or(|expected| {
                    write(deployment, path, &[held, vec![expected]].concat())
                })
            }
        });
        let mut handles = self.local_handles().zip(&written);
        if handles.any(|(handle, written)| {
            *written != Some(true) && self.share_for(handle, holders).is_some()
        }) {
            return !written.contains(&Some(false));
        }
        let cleared = self.on_open_drives(|handle| {
            let expected = self.share_for(handle, holders);
            move |path: &Path| {
                read_shares(deployment, path) == expected.as_slice()
                    || write(deployment, path, expected.as_slice())
            }
        });
        !cleared.contains(&Some(false))
    }

    /// Tells a new node that was given no other place what its drives give away.
    pub(super) fn warn_if_secret_on_drives(&self) {
        if !self.fresh || !matches!(self.secret_location, SecretLocation::Shares) {
            return;
        }
        let drives_in = |pool| {
            self.local_handles()
                .filter(|it| it.identity().pool == pool)
                .count()
        };
        let fewest = self
            .local_handles()
            .map(|handle| drives_in(handle.identity().pool))
            .min();
        let location = match threshold(fewest.unwrap_or(1)) {
            1 => "whole on each drive".to_owned(),
            needed => format!("in shares on the drives, any {needed} of which give it away"),
        };
        tracing::warn!(
            "the cluster secret lies {location}: name a SARSEN_STATE_DIR to keep it elsewhere"
        );
    }
}
