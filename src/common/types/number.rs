//! Identifiers of nodes and server processes.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(u64);

        impl $name {
            /// Creates an ID from its numeric value.
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// Returns the numeric value.
            pub const fn as_u64(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number! {
    /// Identifies a node within a deployment, starting at 1. Stable across address changes.
    NodeId
}
number! {
    /// Identifies one run of a node's server process.
    ///
    /// Chosen at random on startup, so that a restarted process cannot reuse its predecessor's
    /// leases.
    StartId
}
