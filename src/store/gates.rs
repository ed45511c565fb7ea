//! One change at a time per register (commit rule 4).

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use drive::Register;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::error::{Cause, Error};

const SHARDS: usize = 64;
/// How long a request waits for its turn before it hears 503.
const WAIT: Duration = Duration::from_secs(20);

struct Gate {
    since: Instant,
    turn: Arc<Semaphore>,
    users: usize,
    clients: usize,
}

/// For whom a register is entered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum For {
    /// Somebody who wants an answer.
    Client,
    /// Heal, which gives way to clients, and not to heal of what belongs to the same register.
    Heal,
}

type Shard = Mutex<HashMap<Arc<Register>, Gate>>;

/// The registers in use and who waits for them.
pub(crate) struct Gates(Arc<[Shard; SHARDS]>);

impl Gates {
    pub(crate) fn new() -> Self {
        Self(Arc::new(std::array::from_fn(
            |_| Mutex::new(HashMap::new()),
        )))
    }

    /// Whether somebody changes, or waits to change, a register that begins so.
    pub(crate) fn busy(&self, prefix: &[u8]) -> bool {
        let begins = |register: &Arc<Register>| register.as_bytes().starts_with(prefix);
        self.0.iter().any(|shard| shard.lock().keys().any(begins))
    }

    /// The registers that clients change, or wait to change, and since when.
    pub(crate) fn busy_for_clients(&self) -> Vec<(Arc<Register>, Instant)> {
        let shards = self.0.iter().map(|shard| shard.lock());
        let wanted = |gates: MutexGuard<'_, HashMap<Arc<Register>, Gate>>| {
            let gates = gates.iter().filter(|(_, gate)| gate.clients > 0);
            let gates = gates.map(|(register, gate)| (Arc::clone(register), gate.since));
            gates.collect::<Vec<_>>()
        };
        shards.flat_map(wanted).collect()
    }

    /// Waits until nobody else changes the register, within bounds: a commit may stay in flight
    /// as long as its drives are away.
    pub(crate) async fn enter(&self, register: &Arc<Register>, whom: For) -> Result<Pass, Error> {
        let mut hasher = DefaultHasher::new();
        register.hash(&mut hasher);
        let shard = usize::try_from(hasher.finish() % 64).unwrap_or(0);
        let mut pass = Turn {
            shards: Arc::clone(&self.0),
            shard,
            register: Arc::clone(register),
            whom,
            permit: None,
        };
        let turn = {
            let mut gates = self.0[shard].lock();
            let gate = gates.entry(Arc::clone(register)).or_insert_with(|| Gate {
                since: Instant::now(),
                turn: Arc::new(Semaphore::new(1)),
                users: 0,
                clients: 0,
            });
            gate.users += 1;
            gate.clients += usize::from(whom == For::Client);
            Arc::clone(&gate.turn)
        };
        let permit = tokio::time::timeout(WAIT, turn.acquire_owned()).await;
        let permit = permit.map_err(|_| Error::Unavailable(Cause::KeyLockTimeout))?;
        pass.permit = Some(permit.map_err(|_| Error::Unavailable(Cause::ShuttingDown))?);
        Ok(Pass {
            turn: Arc::new(pass),
            _outer: None,
        })
    }
}

/// The right to change one register; gives way to the next when its last clone is dropped. A
/// commit in flight keeps one until it is decided.
#[derive(Clone)]
pub(crate) struct Pass {
    turn: Arc<Turn>,
    _outer: Option<Arc<Turn>>,
}

impl Pass {
    /// Whether a client waits for it, beside who has it.
    pub(crate) fn is_wanted(&self) -> bool {
        let turn = &self.turn;
        let own = usize::from(turn.whom == For::Client);
        let gates = turn.shards.get(turn.shard).map(|shard| shard.lock());
        gates.is_some_and(|gates| {
            let gate = gates.get(&turn.register);
            gate.is_some_and(|gate| gate.clients > own)
        })
    }

    /// The same right, which holds another one as long as itself.
    pub(crate) fn within(self, outer: &Self) -> Self {
        Self {
            _outer: Some(Arc::clone(&outer.turn)),
            ..self
        }
    }
}

struct Turn {
    shards: Arc<[Shard; SHARDS]>,
    shard: usize,
    register: Arc<Register>,
    whom: For,
    permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(shard) = self.shards.get(self.shard) else {
            return;
        };
        let mut gates = shard.lock();
        drop(self.permit.take());
        if let Some(gate) = gates.get_mut(&self.register) {
            gate.users -= 1;
            gate.clients -= usize::from(self.whom == For::Client);
            if gate.users == 0 {
                gates.remove(&self.register);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BucketId, ObjectKey};

    #[tokio::test(start_paused = true)]
    async fn one_at_a_time_and_nothing_is_left_behind() {
        let gates = Gates::new();
        let key = ObjectKey::parse("k").unwrap();
        let register = Arc::new(Register::object(BucketId::from_u64(1), &key));
        let first = gates.enter(&register, For::Heal).await.unwrap();
        let mut other = Box::pin(gates.enter(&register, For::Heal));
        let mut second = Box::pin(gates.enter(&register, For::Client));
        assert!(futures_util::poll!(&mut other).is_pending());
        assert!(!first.is_wanted(), "by heal alone");
        assert!(futures_util::poll!(&mut second).is_pending());
        assert!(first.is_wanted());
        assert_eq!(
            gates.busy_for_clients(),
            [(register.clone(), Instant::now())]
        );
        drop((first, other));
        let second = second.await.unwrap();
        let abandoned = Box::pin(gates.enter(&register, For::Client));
        drop(abandoned);
        drop(second);
        assert!(gates.0.iter().all(|shard| shard.lock().is_empty()));
    }
}
