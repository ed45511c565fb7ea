//! Data placement: groups drives into pools and erasure sets, chooses parity, hashes keys to slots
//! and sets, and distributes slots over pools and leaseholders.
//!
//! # Invariants
//!
//! All functions are pure. The same arguments must give the same result on every node and in every
//! release, or stored objects could not be found. The caller supplies leases and liveness.
//!
//! # Examples
//!
//! ```
//! use placement::{StorageClasses, parse_pools};
//!
//! let pools = parse_pools(&["/data{1...32}".to_owned()], None)?;
//! assert_eq!((pools[0].sets.len(), pools[0].set_drives()), (2, 16));
//!
//! let classes = StorageClasses::new(16, None, None)?;
//! assert_eq!(classes.standard.parity(), 4);
//! # Ok::<(), placement::Error>(())
//! ```

mod ellipses;
mod error;
mod leases;
mod locate;
mod parity;
mod planner;
mod pools;
mod rows;
mod slot_pools;
mod strength;

pub use ellipses::expand;
pub use error::Error;
pub use leases::{LeaseholderId, balance_leases};
pub use locate::{Location, drive_of, locate, shard_on};
pub use parity::{Parity, StorageClasses};
pub use planner::{Capacity, Move, Plan, PlanError, PlanRequest, plan_layout};
pub use pools::{Pool, expand_drives, parse_pools};
pub use rows::{DomainLevel, DomainLimits, DriveSpec, Row, Tolerance};
pub use slot_pools::{PoolCapacity, assign_pools, plan_slot_moves, pool_weights};
pub use strength::{PoolStrength, drives_per_node};
