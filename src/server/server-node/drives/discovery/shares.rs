//! Stores the cluster secret as Shamir shares on a node's drives (decisions 0003 and 0020).
//!
//! A share file is `share ‖ … ‖ checksum (32)`. It holds several shares during redistribution.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster_state::Share;
use drive::{BootstrapFile, Drive, DriveFormat};
use futures_util::future::BoxFuture;
use tokio::task::spawn_blocking;
use types::DeploymentId;

use crate::drives::discovery::{SecretLocation, Topology, bootstrap_files};
use crate::drives::drive_handle::DriveHandle;

fn checksum(deployment: DeploymentId, shares: &[u8]) -> [u8; 32] {
    let all = [&deployment.to_bytes()[..], shares].concat();
    blake3::derive_key("sarsen shares v1", &all)
}

fn encode_file(deployment: DeploymentId, shares: &[Share]) -> Vec<u8> {
    let shares: Vec<u8> = shares.iter().flat_map(Share::encode).collect();
    [&shares[..], &checksum(deployment, &shares)].concat()
}

/// Reads the shares at `path`. Returns none if the file is damaged or from another deployment.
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

/// Reads the shares of a drive that is not open yet.
pub(super) fn read_from_drive(path: &Path, drive: &DriveFormat) -> Vec<Share> {
    read_shares(drive.identity.deployment, path)
}

fn write(deployment: DeploymentId, path: &Path, shares: &[Share]) -> bool {
    let file = (!shares.is_empty()).then(|| encode_file(deployment, shares));
    bootstrap_files::write(BootstrapFile::SecretShare, path, &file.unwrap_or_default())
}

/// Returns the number of shares needed to reconstruct the secret: half of the drives, the fewest
/// that can read objects at any parity.
fn threshold(drives: usize) -> u8 {
    u8::try_from(drives.div_ceil(2)).unwrap_or(u8::MAX)
}

/// Returns the local drives that should hold shares.
pub(super) fn share_holders(topology: &Topology) -> Vec<Arc<DriveHandle>> {
    topology
        .local_handles()
        .filter(|handle| handle.stores_state())
        .cloned()
        .collect()
}

/// Redistributes the shares to match the current drives. Returns whether that succeeded.
pub(crate) fn update_shares(topology: &Arc<Topology>) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        let topology = Arc::clone(topology);
        // A panic leaves the existing shares in place.
        spawn_blocking(move || topology.redistribute_shares())
            .await
            .unwrap_or(false)
    })
}

impl Topology {
    /// Returns the share file for a new local drive, if the secret is stored in shares.
    pub(crate) fn initial_share_file(&self, number: u16) -> Option<Vec<u8>> {
        let share = self.share_for(self.drive(number)?, &share_holders(self))?;
        matches!(self.secret_location, SecretLocation::Shares)
            .then(|| encode_file(self.deployment, &[share]))
    }

    fn share_for(&self, handle: &Arc<DriveHandle>, holders: &[Arc<DriveHandle>]) -> Option<Share> {
        let index = holders
            .iter()
            .position(|holder| Arc::ptr_eq(holder, handle))?;
        Some(self.secret.share(index, threshold(holders.len())))
    }

    /// Calls [`Self::distribute_shares`] for the current holders.
    pub(super) fn redistribute_shares(&self) -> bool {
        let _exclusive = self.share_lock.lock();
        self.distribute_shares(&share_holders(self))
    }

    /// Writes a share to each of `holders`. Returns whether all writes to open drives succeeded.
    ///
    /// Old shares are removed only once each of `holders` has its new one, because until then they
    /// may be the only way to reconstruct the secret.
    pub(super) fn distribute_shares(&self, holders: &[Arc<DriveHandle>]) -> bool {
        let deployment = self.deployment;
        let has_shares =
            self.on_open_drives(|_| move |path: &Path| !read_shares(deployment, path).is_empty());
        let has_any = has_shares.contains(&Some(true));
        self.has_shares.store(has_any, Ordering::Relaxed);
        match (&self.secret_location, has_any) {
            (SecretLocation::Shares, true) => {}
            (SecretLocation::Shares, false) => {
                tracing::warn!("storing the cluster secret in shares on this node's drives");
            }
            (location, true) => {
                tracing::warn!(%location, "drives still hold shares of the cluster secret; back up the secret, then \
                     remove sarsen.share* from each drive");
                return true;
            }
            (_, false) => return true,
        }
        let local = Vec::from_iter(self.local_handles());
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
        if !self
            .local_handles()
            .map(Arc::as_ptr)
            .eq(local.iter().copied().map(Arc::as_ptr))
        {
            // A drive was added or removed meanwhile, so the results cannot be matched.
            return false;
        }
        let mut handles = local.into_iter().zip(&written);
        if handles.any(|(handle, written)| {
            *written != Some(true) && self.share_for(handle, holders).is_some()
        }) {
            return !written.contains(&Some(false));
        }
        let cleared = self.on_open_drives(|handle| {
            let expected = self.share_for(handle, holders);
            // An outdated share does not keep a failed drive from being unplugged.
            let is_read_only = handle.status() == drive::Status::ReadOnly;
            move |path: &Path| {
                is_read_only
                    || read_shares(deployment, path) == expected.as_slice()
                    || write(deployment, path, expected.as_slice())
            }
        });
        !cleared.contains(&Some(false))
    }

    /// Warns on a new node that the cluster secret can be recovered from its drives alone.
    pub(super) fn warn_if_secret_on_drives(&self) {
        if !self.fresh || !matches!(self.secret_location, SecretLocation::Shares) {
            return;
        }
        let location = match threshold(self.local_handles().count()) {
            1 => "in full on each drive".to_owned(),
            needed => format!("in shares on the drives, any {needed} of which reveal it"),
        };
        tracing::warn!(
            "the cluster secret is stored {location}; set SARSEN_STATE_DIR to keep it off the \
             drives"
        );
    }
}
