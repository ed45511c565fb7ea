//! Where things live: which drives form a set, how much parity a class has, which slot, set and
//! rotation a key falls into, which pool is a slot's home, and how slots are spread over the processes
//! that are alive.
//!
//! Pure: the same arguments give the same answer on every node, in every release. This room
//! must not know drives, files or clocks; who holds a slot and who is alive, it is told.

mod ellipses;
mod error;
mod leases;
mod locate;
mod parity;
mod pools;
mod slot_pools;
mod strength;

pub use ellipses::expand;
pub use error::Error;
pub use leases::{LeaseholderId, balance_leases};
pub use locate::{Location, drive_of, locate, shard_on};
pub use parity::{Parity, StorageClasses};
pub use pools::{Pool, parse_pools};
pub use slot_pools::{PoolCapacity, assign_pools, plan_slot_moves, pool_weights};
pub use strength::{PoolStrength, drives_per_node};
