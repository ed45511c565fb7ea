//! Registers whose shards were read, and that heal could not make whole.
//!
//! A recount reads no shard, and would find them whole: it reads those that are listed here, until they are
//! good or gone. The list is lost with the process or the slot, and a read or the next scrub finds them again.

use std::collections::BTreeSet;

use drive::Register;
use parking_lot::Mutex;

/// Each recount reads them all. Those that make room for others are left to the next scrub.
const UNHEALED_MAX: usize = 10_000;

/// A bounded set of registers.
#[derive(Default)]
pub(crate) struct Unhealed(Mutex<BTreeSet<Box<[u8]>>>);

impl Unhealed {
    /// Notes a register, in place of another if need be. Says whether it is new.
    pub(crate) fn insert(&self, register: &Register) -> bool {
        let mut known = self.0.lock();
        if known.contains(register.as_bytes()) {
            return false;
        }
        if known.len() == UNHEALED_MAX {
            known.pop_first();
        }
        known.insert(register.as_bytes().into())
    }

    pub(crate) fn remove(&self, register: &Register) {
        self.0.lock().remove(register.as_bytes());
    }

    /// Of a register's bytes, as a scan gives them.
    pub(crate) fn contains(&self, register: &[u8]) -> bool {
        self.0.lock().contains(register)
    }
}
