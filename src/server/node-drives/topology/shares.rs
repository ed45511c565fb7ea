//! The unencrypted shares of the cluster secret at format level 9.
//!
//! Release 0.1 needs them if it has no state directory. Existing ones therefore follow the drives
//! until the upgrade is finalized. A node that has none never gets any.
//!
//! A share file is `share ‖ … ‖ checksum (32)`. It holds several shares during redistribution.

use std::path::Path;
use std::sync::Arc;

use cluster_state::Share;
use drive::{BootstrapFile, CopyError, CopyFile, Drive, DriveFormat};
use types::DeploymentId;

use crate::drive_handle::DriveHandle;
use crate::topology::Topology;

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
    let held = CopyFile::OnDrive(BootstrapFile::SecretShare, path).read(|file| {
        let valid = file.split_last_chunk();
        let valid = valid.filter(|(shares, sum)| checksum(deployment, shares) == **sum);
        let (shares, _) = valid.ok_or(CopyError::Damaged)?;
        Ok(Vec::from_iter(
            shares.chunks(Share::LEN).filter_map(Share::decode),
        ))
    });
    held.ok().flatten().unwrap_or_default()
}

/// Reads the shares of a drive that is not open yet.
pub(super) fn read_from_drive(path: &Path, drive: &DriveFormat) -> Vec<Share> {
    read_shares(drive.identity.deployment, path)
}

fn write(deployment: DeploymentId, path: &Path, shares: &[Share]) -> bool {
    let file = (!shares.is_empty()).then(|| encode_file(deployment, shares));
    CopyFile::OnDrive(BootstrapFile::SecretShare, path).store(&file.unwrap_or_default())
}

/// Returns the number of shares needed to reconstruct the secret: half of the drives, the fewest
/// that can read objects at any parity.
fn threshold(drives: usize) -> u8 {
    u8::try_from(drives.div_ceil(2)).unwrap_or(u8::MAX)
}

impl Topology {
    fn share_for(&self, handle: &Arc<DriveHandle>, holders: &[Arc<DriveHandle>]) -> Option<Share> {
        let index = holders
            .iter()
            .position(|holder| Arc::ptr_eq(holder, handle))?;
        Some(
            self.cipher
                .history()
                .first()
                .share(index, threshold(holders.len())),
        )
    }

    /// Overwrites and removes the shares on the open drives. Returns whether that succeeded.
    pub(super) fn remove_level_9_shares(&self) -> bool {
        let remove = |path: &Path| CopyFile::OnDrive(BootstrapFile::SecretShare, path).store(&[]);
        let is_removed = self.on_open_drives(|_| remove).is_complete();
        if is_removed {
            tracing::info!("removed the unencrypted shares of the cluster secret from the drives");
        }
        is_removed
    }

    /// Writes a share to each of `holders`. Returns whether all writes to open drives succeeded.
    ///
    /// Old shares are removed only once each of `holders` has its new one, because until then they
    /// may be the only way to reconstruct the secret.
    pub(super) fn distribute_level_9_shares(&self, holders: &[Arc<DriveHandle>]) -> bool {
        let deployment = self.deployment;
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
        let mut handles = local.into_iter().zip(&written.0);
        if handles.any(|(handle, written)| {
            *written != Some(true) && self.share_for(handle, holders).is_some()
        }) {
            return written.is_complete();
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
        cleared.is_complete()
    }
}
