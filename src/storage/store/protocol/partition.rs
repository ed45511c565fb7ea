//! [`PartitionId`], which names the slots that one node scans together.

use serde::{Deserialize, Serialize};
use types::NamespaceId;

/// Identifies a partition in the whole cluster. A partition is a group of slots in one namespace
/// that one node scrubs or scans for lifecycle rules. IDs sort by namespace first.
///
/// Checkpoints store it as the number `namespace << 16 | index`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "u32", into = "u32")]
pub struct PartitionId {
    /// The namespace of its slots.
    pub namespace: NamespaceId,
    /// Its index in that namespace. Logs and job reports call this the *set*.
    pub index: u16,
}

impl From<PartitionId> for u32 {
    fn from(id: PartitionId) -> Self {
        Self::from(id.namespace.as_u16()) << 16 | Self::from(id.index)
    }
}

impl From<u32> for PartitionId {
    fn from(stored: u32) -> Self {
        Self {
            namespace: NamespaceId::new((stored >> 16) as u16),
            index: stored as u16,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_form_is_frozen_and_sorts_like_the_id() {
        let ids = [(0, 0), (0, 1023), (1, 2), (63, 0)];
        let ids = ids.map(|(namespace, index)| PartitionId {
            namespace: NamespaceId::new(namespace),
            index,
        });
        assert!(ids.is_sorted());
        let stored = [0, 1023, 65_538, 4_128_768];
        assert_eq!(ids.map(u32::from), stored);
        assert_eq!(stored.map(PartitionId::from), ids);
    }
}
