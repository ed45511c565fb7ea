//! The parity that the stored versions of a namespace get and keep (`docs/internals/layout.md`).

use serde::{Deserialize, Serialize};
use stored_types::parity::ClassParity;

/// The replicated state of a namespace's parity job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredParity {
    /// The number of scans that have been requested.
    pub last_scan: u64,
    /// The number of the scan that an operator last requested, or 0.
    pub applied_scan: u64,
    /// The parity that the operator requested.
    pub applied: ClassParity,
    /// The highest setting of any node since then.
    highest: ClassParity,
    /// The generation of the cluster state at that request.
    generation: u16,
}

/// A change to [`StoredParity`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParityChange {
    /// Records the parity that a node gives new objects.
    Observe(ClassParity),
    /// Requests this parity for all versions.
    Apply(ClassParity),
    /// Requests a scan for extra parity.
    Rescan,
}

impl StoredParity {
    /// Returns the parity that is never reclaimed, with rows of `width` drives.
    ///
    /// A restored state lacks the settings since its backup, so the highest valid one is assumed.
    pub fn retained(&self, generation: u16, width: u8) -> ClassParity {
        let assumed = if generation == self.generation {
            0
        } else {
            width / 2
        };
        self.highest.max(ClassParity {
            standard: assumed,
            reduced: assumed,
        })
    }

    pub(crate) fn apply(&mut self, change: ParityChange, generation: u16) {
        match change {
            ParityChange::Observe(parity) => self.highest = self.highest.max(parity),
            ParityChange::Apply(parity) => {
                let scan = self.last_scan + 1;
                *self = Self {
                    last_scan: scan,
                    applied_scan: scan,
                    applied: parity,
                    highest: parity,
                    generation,
                };
            }
            ParityChange::Rescan => self.last_scan += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_apply_lowers_the_retained_parity() {
        let parity = |standard, reduced| ClassParity { standard, reduced };
        let mut stored = StoredParity::default();
        stored.apply(ParityChange::Observe(parity(4, 1)), 0);
        stored.apply(ParityChange::Observe(parity(2, 2)), 0);
        assert_eq!(
            (stored.retained(0, 16), stored.last_scan),
            (parity(4, 2), 0)
        );
        stored.apply(ParityChange::Observe(parity(2, 2)), 1);
        assert_eq!(stored.retained(1, 16), parity(8, 8), "after a restore");
        stored.apply(ParityChange::Apply(parity(2, 1)), 1);
        assert_eq!(
            (stored.retained(1, 16), stored.last_scan),
            (parity(2, 1), 1)
        );
    }
}
