//! The table of client connections, ordered for eviction.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Limit, Occupancy, client_network};

/// How long a new connection is safe from eviction, so that it can authenticate.
///
/// During a flood, the node accepts one full table of unauthenticated connections per period.
/// A longer period would therefore delay probes in the listen backlog.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_millis(200);
/// How many of the oldest unauthenticated connections are compared by address.
const EVICTION_SAMPLE: usize = 32;
/// Evictions that may await their connection's task. Keeps the listener from outrunning the tasks.
const PENDING_EVICTIONS_MAX: usize = 128;

/// What a connection is doing, which decides when it may be evicted. Later ones rank higher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Its current or last request has no verified credential, and has not been admitted.
    Unauthenticated,
    /// Its last request was authenticated, and is complete.
    Idle,
    /// It is serving an admitted anonymous request, or the download of a link.
    Anonymous,
    /// It is serving an authenticated request.
    Authenticated,
}

/// The position of a connection in the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Position {
    pub(crate) class: Class,
    sequence: u64,
}

/// The result of [`Table::evict_if_full`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eviction {
    NotNeeded,
    Started,
    /// The next connection to evict is within its grace period, or too many evictions are pending.
    TooEarly,
}

#[derive(Debug)]
struct Entry {
    address: IpAddr,
    opened: Instant,
    evicted: Arc<Notify>,
}

/// An eviction that the connection's task has not seen yet.
#[derive(Debug)]
struct PendingEviction {
    entry: Entry,
    class: Class,
    limit: Limit,
}

/// All client connections.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) total_max: usize,
    pub(crate) unauthenticated_max: usize,
    next_sequence: u64,
    /// One queue per [`Class`], oldest first.
    queues: [BTreeMap<u64, Entry>; 4],
    pending: BTreeMap<u64, PendingEviction>,
}

impl Table {
    pub(crate) fn new(unauthenticated_max: usize) -> Self {
        Self {
            total_max: usize::MAX,
            unauthenticated_max,
            next_sequence: 0,
            queues: Default::default(),
            pending: BTreeMap::new(),
        }
    }

    /// Adds a new connection. When `evicted` is notified, it must call `confirm_eviction`.
    pub(crate) fn insert(&mut self, address: IpAddr, evicted: Arc<Notify>) -> Position {
        let entry = Entry {
            address: client_network(address),
            opened: Instant::now(),
            evicted,
        };
        let position = Position {
            class: Class::Unauthenticated,
            sequence: self.new_sequence(),
        };
        self.put(position, entry);
        position
    }

    /// Moves a connection to `class`.
    ///
    /// Only an authenticated request makes it newer. Otherwise a flood of requests on existing
    /// connections would push new connections to the front of the queue.
    pub(crate) fn reclassify(&mut self, position: &mut Position, class: Class) {
        let entry = self.take(*position);
        let is_renewed = [position.class, class]
            .iter()
            .any(|class| matches!(class, Class::Idle | Class::Authenticated));
        position.class = class;
        if let Some(entry) = entry {
            if is_renewed {
                position.sequence = self.new_sequence();
            }
            self.put(*position, entry);
        }
    }

    pub(crate) fn remove(&mut self, position: Position) {
        self.take(position);
        self.pending.remove(&position.sequence);
    }

    /// Returns the limit for which a connection must close, or `None` if it may stay.
    ///
    /// It stays if it has risen to a higher class since it was selected. On a busy node, a valid
    /// request may have been waiting unread in its socket.
    pub(crate) fn confirm_eviction(&mut self, position: Position) -> Option<Limit> {
        let eviction = self.pending.remove(&position.sequence)?;
        if position.class <= eviction.class {
            return Some(eviction.limit);
        }
        self.put(position, eviction.entry);
        None
    }

    /// Evicts one connection if another would exceed a limit.
    pub(crate) fn evict_if_full(&mut self) -> Eviction {
        let unauthenticated = self.queue(Class::Unauthenticated).len();
        let share = self.unauthenticated_capacity();
        let (victim, limit) = if unauthenticated >= share {
            let victim = self.unauthenticated_victim();
            (victim, Limit::UnauthenticatedConnections)
        } else if self.total() < self.total_max {
            return Eviction::NotNeeded;
        } else if unauthenticated >= share.div_ceil(2) {
            (self.unauthenticated_victim(), Limit::Connections)
        } else {
            // Probes and nodes arrive as unauthenticated connections, so half of that share stays
            // available to them. Of the active requests, the newest has done the least work.
            let victim = self
                .oldest(Class::Idle)
                .or_else(|| self.newest(Class::Anonymous))
                .or_else(|| self.newest(Class::Authenticated));
            (victim, Limit::Connections)
        };
        if self.evict(victim, limit) {
            Eviction::Started
        } else {
            Eviction::TooEarly
        }
    }

    /// Evicts an unauthenticated or idle connection, and returns whether there was one.
    pub(crate) fn evict_unused(&mut self) -> bool {
        let victim = self.unauthenticated_victim();
        self.evict(victim.or(self.oldest(Class::Idle)), Limit::FileDescriptors)
    }

    pub(crate) fn occupancy(&self) -> [Occupancy; 2] {
        [
            Occupancy {
                limit: Limit::Connections,
                used: self.total(),
                capacity: self.total_max,
            },
            Occupancy {
                limit: Limit::UnauthenticatedConnections,
                used: self.queue(Class::Unauthenticated).len(),
                capacity: self.unauthenticated_capacity(),
            },
        ]
    }

    fn unauthenticated_capacity(&self) -> usize {
        self.unauthenticated_max.min(self.total_max.div_ceil(2))
    }

    /// Selects the oldest connection of the address that is most frequent among the oldest ones.
    ///
    /// A flood from one address thus spares a slow handshake from another. Returns `None` if the
    /// selected connection is within its grace period.
    fn unauthenticated_victim(&self) -> Option<Position> {
        let class = Class::Unauthenticated;
        let sample: Vec<_> = self.queue(class).iter().take(EVICTION_SAMPLE).collect();
        let mut frequencies = BTreeMap::<IpAddr, usize>::new();
        for (_, entry) in &sample {
            *frequencies.entry(entry.address).or_default() += 1;
        }
        let now = Instant::now();
        let is_new = |entry: &Entry| now < entry.opened + GRACE_PERIOD;
        // Of equal elements, `min_by_key` returns the first.
        let (&sequence, entry) = sample.into_iter().min_by_key(|(_, entry)| {
            let frequency = frequencies.get(&entry.address).copied();
            (Reverse(frequency), is_new(entry))
        })?;
        (!is_new(entry)).then_some(Position { class, sequence })
    }

    fn oldest(&self, class: Class) -> Option<Position> {
        let &sequence = self.queue(class).keys().next()?;
        Some(Position { class, sequence })
    }

    fn newest(&self, class: Class) -> Option<Position> {
        let &sequence = self.queue(class).keys().next_back()?;
        Some(Position { class, sequence })
    }

    fn evict(&mut self, victim: Option<Position>, limit: Limit) -> bool {
        if self.pending.len() < PENDING_EVICTIONS_MAX
            && let Some(position @ Position { class, sequence }) = victim
            && let Some(entry) = self.take(position)
        {
            entry.evicted.notify_one();
            let eviction = PendingEviction {
                entry,
                class,
                limit,
            };
            self.pending.insert(sequence, eviction);
            return true;
        }
        false
    }

    fn total(&self) -> usize {
        self.queues.iter().map(BTreeMap::len).sum()
    }

    fn queue(&self, class: Class) -> &BTreeMap<u64, Entry> {
        &self.queues[class as usize]
    }

    fn take(&mut self, position: Position) -> Option<Entry> {
        self.queues[position.class as usize].remove(&position.sequence)
    }

    fn put(&mut self, position: Position, entry: Entry) {
        self.queues[position.class as usize].insert(position.sequence, entry);
    }

    fn new_sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence
    }
}
