//! Drives of format 1, which are not sealed: they open with any secret, and have their shares of it in the small store.

use std::path::Path;

use bytes::Bytes;
use drive::{Drive, Formatted, LocalDrive, Options, Standing};
use ledger::{ClusterSecret, Share};

use crate::form::{block_on, open_one};

fn open(path: &Path, formatted: &Formatted) -> Option<LocalDrive> {
    let options = Options {
        fresh: Standing::Joining,
        ..Options::new(drive::Secret::new(&[0; 32]))
    };
    let open = || open_one(path, &formatted.identity, &options).ok();
    formatted.check.is_none().then(open)?
}

/// The shares of such a drive.
pub(super) fn shares(path: &Path, formatted: &Formatted) -> Vec<Share> {
    let scan = |drive: LocalDrive| {
        let found = async { drive.meta_scan(Bytes::from_static(b"secret/share")).await };
        block_on(found).ok()?.ok()
    };
    let found = open(path, formatted).and_then(scan).unwrap_or_default();
    let found = found.iter().filter_map(|(_, share)| Share::decode(share));
    found.collect()
}

/// Whether its copy of the ledger shows that this is the secret: no new drive may be sealed with another one.
pub(super) fn proves(path: &Path, formatted: &Formatted, secret: &ClusterSecret) -> bool {
    let opens = |drive: LocalDrive| block_on(ledger::opens_with(&drive, secret));
    open(path, formatted).is_some_and(|drive| opens(drive).unwrap_or(false))
}
