//! Data placement: expands drive arguments, chooses parity, hashes keys to slots, and distributes
//! slots over drives and leaseholders.
//!
//! # Invariants
//!
//! All functions are pure. The same arguments must give the same result on every node and in every
//! release, or stored objects could not be found. The caller supplies leases and liveness.
//!
//! # Examples
//!
//! ```
//! use placement::{StorageClasses, parse_groups};
//!
//! let groups = parse_groups(&["/data{1...32}".to_owned()], None)?;
//! assert_eq!((groups[0].drives.len(), groups[0].width), (32, 16));
//!
//! let classes = StorageClasses::new(16, None, None)?;
//! assert_eq!(classes.standard.parity(), 4);
//! # Ok::<(), placement::Error>(())
//! ```

mod ellipses;
mod error;
mod groups;
mod leases;
mod locate;
mod parity;
mod planner;
mod rows;
mod spread;

pub use ellipses::expand;
pub use error::Error;
pub use groups::{DriveGroup, expand_drives, parse_groups, parse_pool};
pub use leases::{LeaseholderId, balance_leases};
pub use locate::{Location, drive_of, locate, shard_on};
pub use parity::{ConfiguredParity, Parity, StorageClasses};
pub use planner::{Capacity, Move, Plan, PlanError, PlanRequest, plan_layout};
pub use rows::{DomainLevel, DomainLimits, DriveSpec, Row, Tolerance, drives_per_node};
pub use spread::{NodeSpread, NodeSurvival};
