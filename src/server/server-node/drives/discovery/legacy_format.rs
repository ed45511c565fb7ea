//! Support for unencrypted drives (format 1), which open with any secret and keep their shares in
//! the metadata KV.

use std::path::Path;

use bytes::Bytes;
use cluster_state::{ClusterSecret, Share};
use drive::{Drive, DriveFormat, LocalDrive, Options, RebuildState};

use crate::drives::discovery::{block_on, open_drive};

fn open(path: &Path, formatted: &DriveFormat) -> Option<LocalDrive> {
    let options = Options {
        initial_state: RebuildState::Rebuilding,
        ..Options::new(drive::Secret::new(&[0; 32]))
    };
    let open = || open_drive(path, &formatted.identity, &options).ok();
    formatted.key_check.is_none().then(open)?
}

/// Reads the shares of a format 1 drive.
pub(super) fn read_shares(path: &Path, formatted: &DriveFormat) -> Vec<Share> {
    let scan = |drive: LocalDrive| {
        let found = async { drive.meta_scan(Bytes::from_static(b"secret/share")).await };
        block_on(found).ok()?.ok()
    };
    let found = open(path, formatted).and_then(scan).unwrap_or_default();
    let found = found.iter().filter_map(|(_, share)| Share::decode(share));
    found.collect()
}

/// Returns whether `secret` decrypts the drive's copy of the cluster state. This keeps new drives
/// from being encrypted with a wrong secret.
pub(super) fn verify_secret(path: &Path, formatted: &DriveFormat, secret: &ClusterSecret) -> bool {
    let decrypts = |drive: LocalDrive| block_on(cluster_state::can_decrypt_records(&drive, secret));
    open(path, formatted).is_some_and(|drive| decrypts(drive).unwrap_or(false))
}
