//! What ties an envelope to its version and to all of its runs. Both are known only when the version is ordered, long after the
//! envelope was made and on a node that may never see its key.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use types::{Head, Order, VersionId};

use crate::SealError;
use crate::envelope::commitment_of;
use crate::key::{Purpose, derive, same};
use crate::stream::Run;

/// The first half of an HMAC-SHA-256.
pub type Binding = [u8; 16];

/// Makes and checks bindings.
pub struct Binder(Hmac<Sha256>);

impl Binder {
    /// By a key of this secret.
    pub fn new(root: &[u8; 32]) -> Self {
        let key = derive(root, &[], &Purpose::Bind);
        Self(Hmac::new_from_slice(&key[..]).expect("HMAC takes keys of any length"))
    }

    /// Covers nothing that heal, a move, new tags or a re-wrap change.
    pub fn bind(&self, head: &Head, envelope: &[u8], runs: impl Iterator<Item = Run>) -> Binding {
        let version = match head.version {
            VersionId::Null => Order::ZERO,
            VersionId::Born(born) => born,
        };
        let mut mac = self.0.clone();
        mac.update(&commitment_of(envelope));
        mac.update(&version.to_bytes());
        mac.update(&head.size.to_le_bytes());
        mac.update(&head.etag.sum());
        for run in runs {
            mac.update(&run.number.to_le_bytes());
            mac.update(&run.size.to_le_bytes());
            mac.update(&run.salt);
        }
        let whole = mac.finalize().into_bytes();
        std::array::from_fn(|at| whole[at])
    }

    /// Fails unless this is the binding of all that.
    pub fn check(
        &self,
        binding: &Binding,
        head: &Head,
        envelope: &[u8],
        runs: impl Iterator<Item = Run>,
    ) -> Result<(), SealError> {
        same(&self.bind(head, envelope, runs), binding)
    }
}
