//! Numbers that identify nodes, server processes, drives and namespaces.
//!
//! Each is serialized and formatted as the bare integer, also by `Debug`.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($integer:ty), $getter:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name($integer);

        impl $name {
            /// Creates an ID from its numeric value.
            #[inline]
            pub const fn new(number: $integer) -> Self {
                Self(number)
            }

            /// Returns the numeric value.
            #[inline]
            pub const fn $getter(self) -> $integer {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// Identifies a node within a deployment, starting at 1. Stable across address changes.
    NodeId(u64), as_u64
}
number! {
    /// Identifies one run of a node's server process.
    ///
    /// Chosen at random on startup, so that a restarted process cannot reuse its predecessor's
    /// leases.
    StartId(u64), as_u64
}
number! {
    /// The index of a drive in the layout. A replacement takes over the number, but has its own
    /// [`DriveId`](crate::DriveId).
    DriveNumber(u16), as_u16
}
number! {
    /// Identifies a separate range of records, fences and counters on the drives. Each change of
    /// the width uses a new one (decision 0106).
    NamespaceId(u16), as_u16
}

impl NodeId {
    /// Stands for no node, as in the lease of an unassigned slot.
    pub const NONE: Self = Self(0);
}

impl DriveNumber {
    /// Returns all numbers in ascending order, to be zipped with a list of drives.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..=u16::MAX).map(Self)
    }

    /// Returns the number for use as an array index.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// The inverse of [`Self::index`]. Returns `None` if the index exceeds 16 bits.
    pub fn from_index(index: usize) -> Option<Self> {
        u16::try_from(index).ok().map(Self)
    }
}

impl NamespaceId {
    /// Total number of namespaces.
    pub const COUNT: u16 = 64;
    /// The namespace of a new deployment, and of slots and keys that are not qualified by one.
    pub const ZERO: Self = Self(0);

    /// Returns all namespaces in ascending order.
    pub fn all() -> impl Iterator<Item = Self> + Clone {
        (0..Self::COUNT).map(Self)
    }

    /// Returns whether it is one of [`Self::all`]. A stored or received number may not be.
    pub fn is_valid(self) -> bool {
        self.0 < Self::COUNT
    }

    /// Returns the namespace after this one, unless this is the last.
    pub fn next(self) -> Option<Self> {
        Some(Self(self.0.checked_add(1)?)).filter(|next| next.is_valid())
    }

    /// Returns the number for use as an array index.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Epoch, Slot};

    #[test]
    fn numbers_are_stored_as_bare_integers_also_as_keys() {
        type Maps = (
            BTreeMap<NodeId, DriveNumber>,
            BTreeMap<DriveNumber, Epoch>,
            BTreeMap<Slot, NamespaceId>,
        );
        let stored = r#"[{"2":65535},{"10":281474976710663},{"1024":63}]"#;
        let maps: Maps = serde_json::from_str(stored).unwrap();
        assert_eq!(maps.1[&DriveNumber::new(10)], Epoch::new(1, 7));
        assert_eq!(serde_json::to_string(&maps).unwrap(), stored);
    }

    #[test]
    fn numbers_are_formatted_as_bare_integers() {
        let (node, drive) = (NodeId::new(2), DriveNumber::new(7));
        assert_eq!(format!("{node:>3} {:?}", [drive]), "  2 [7]");
    }

    #[test]
    fn last_namespace_has_no_successor() {
        let next = [0, 62, 63, u16::MAX].map(|number| NamespaceId(number).next());
        assert_eq!(
            next,
            [Some(NamespaceId(1)), Some(NamespaceId(63)), None, None]
        );
    }
}
