//! Fuzz targets for the on-disk formats; see `cluster-tests/fuzz`.
//!
//! Each target adds the checksums that its input lacks, so that mutations reach the parser.

use types::{DeploymentId, DriveId, DriveNumber};

use crate::api::Identity;
use crate::encryption::{DriveKeys, Secret};
pub use crate::engine::fuzz::{log_batch, log_header, manifest};
pub use crate::files::fuzz::{drive_identity, shard_header};
pub use crate::index::fuzz::{index_block, index_run};

/// Returns the keys of a made-up drive.
pub(crate) fn drive_keys() -> DriveKeys {
    let identity = Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([2; 16]),
        number: DriveNumber::new(0),
    };
    DriveKeys::new(&identity, &Secret::new(&[3; 32]))
}
