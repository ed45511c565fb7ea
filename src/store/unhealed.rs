//! Registers whose shards were read, and that heal could not make whole.
//!
//! A recount reads no shard, and would find them whole: it reads those that are listed here, until they are
//! good or gone. The drives keep the first of them for the next start, so that it does not call a store healed that was
//! known not to be. Another holder of the slot knows nothing of them: a read or the next scrub finds them again.

use std::collections::BTreeSet;

use drive::Register;
use parking_lot::Mutex;

use crate::store::Store;

/// Each recount reads them all. Those that make room for others are left to the next scrub.
const UNHEALED_MAX: usize = 10_000;
/// Under which name the drives keep some, each as `set (4) ‖ length (2) ‖ register`, big endian; and up to how many bytes.
const NAME: &str = "store/unhealed";
const KEPT_LEN_MAX: usize = 32 << 10;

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

impl Store {
    /// Takes up what an earlier process could not heal. Says what is kept, for [`Store::keep_unhealed`].
    pub async fn recall_unhealed(&self) -> Vec<u8> {
        let kept = self.kept(NAME).await.unwrap_or_default();
        let mut rest = kept.as_slice();
        while let Some((number, register)) = take(&mut rest) {
            let set = self.sets.iter().find(|set| set.abroad == number);
            if let Some(set) = set {
                set.unhealed.insert(&register);
            }
        }
        kept
    }

    /// Has the drives keep what cannot be healed now, unless that is `kept` already.
    pub async fn keep_unhealed(&self, kept: &mut Vec<u8>) {
        let mut now = Vec::new();
        for set in &self.sets {
            for register in set.unhealed.0.lock().iter() {
                let lengths = u32::try_from(set.abroad)
                    .ok()
                    .zip(u16::try_from(register.len()).ok());
                let Some((number, len)) = lengths.filter(|_| now.len() < KEPT_LEN_MAX) else {
                    break;
                };
                now.extend([&number.to_be_bytes()[..], &len.to_be_bytes(), register].concat());
            }
        }
        if now != *kept {
            self.keep(NAME, now.clone()).await;
            *kept = now;
        }
    }
}

fn take(bytes: &mut &[u8]) -> Option<(usize, Register)> {
    let (number, rest) = bytes.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (register, rest) = rest.split_at_checked(u16::from_be_bytes(*len).into())?;
    *bytes = rest;
    let number = usize::try_from(u32::from_be_bytes(*number)).ok()?;
    Some((number, Register::from_bytes(register)?))
}
