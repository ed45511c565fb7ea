//! Admission control: the connections, request slots and memory that clients may use.
//!
//! Callers that have not authenticated share a bounded part of each (decision 0041).

mod connection;
mod slots;
mod table;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

pub use connection::Connection;
use slots::RequestSlots;
use table::{Eviction, Table};

/// Memory that unauthenticated requests share for documents, forms and metrics pages.
const SHARED_MEMORY: usize = 64 << 20;
/// The lowest limit on unauthenticated connections, if the open file limit allows it.
const UNAUTHENTICATED_CONNECTIONS_MIN: usize = 512;
/// Unauthenticated connections allowed per request slot.
const UNAUTHENTICATED_CONNECTIONS_PER_SLOT: usize = 2;
/// How often to retry while no connection can be evicted.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// The shortest time between two log lines about the same limit.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A limit that made the node reject a request or close a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// Concurrent requests.
    Requests,
    /// Concurrent requests without verified credentials.
    UnauthenticatedRequests,
    /// The memory that unauthenticated requests share.
    UnauthenticatedMemory,
    /// Open connections.
    Connections,
    /// Open connections that have not authenticated.
    UnauthenticatedConnections,
    /// The open file limit of the process.
    FileDescriptors,
}

impl Limit {
    /// All limits, in declaration order.
    pub const ALL: [Self; 6] = [
        Self::Requests,
        Self::UnauthenticatedRequests,
        Self::UnauthenticatedMemory,
        Self::Connections,
        Self::UnauthenticatedConnections,
        Self::FileDescriptors,
    ];

    /// Returns the name used in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::UnauthenticatedRequests => "unauthenticated_requests",
            Self::UnauthenticatedMemory => "unauthenticated_memory",
            Self::Connections => "connections",
            Self::UnauthenticatedConnections => "unauthenticated_connections",
            Self::FileDescriptors => "file_descriptors",
        }
    }
}

/// How much of a limited resource is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Occupancy {
    /// The limited resource.
    pub limit: Limit,
    /// The amount in use: bytes for memory, otherwise a count.
    pub used: usize,
    /// The maximum, in the same unit.
    pub capacity: usize,
}

#[derive(Debug, Default)]
struct Rejections {
    total: AtomicU64,
    last_logged: Mutex<Option<Instant>>,
}

/// The limits of one node, and their current use.
#[derive(Debug)]
pub struct AdmissionControl {
    table: Mutex<Table>,
    slots: Arc<RequestSlots>,
    memory: Arc<Semaphore>,
    rejections: [Rejections; Limit::ALL.len()],
}

impl AdmissionControl {
    /// Creates the state for a node that has no request slots yet.
    pub(crate) fn new() -> Self {
        Self {
            table: Mutex::new(Table::new(UNAUTHENTICATED_CONNECTIONS_MIN)),
            slots: Arc::default(),
            memory: Arc::new(Semaphore::new(SHARED_MEMORY)),
            rejections: Default::default(),
        }
    }

    /// Sets the limit on all client connections.
    pub(crate) fn set_connection_limit(&self, connections: usize) {
        self.table.lock().total_max = connections;
    }

    /// Sets the number of request slots, and how long a request may wait for one.
    ///
    /// Running requests keep their slots if the number shrinks.
    pub fn set_request_limit(&self, slots: usize, wait: Duration) {
        self.slots.configure(slots, wait);
        self.table.lock().unauthenticated_max = slots
            .saturating_mul(UNAUTHENTICATED_CONNECTIONS_PER_SLOT)
            .max(UNAUTHENTICATED_CONNECTIONS_MIN);
    }

    /// Evicts connections until the limits allow another one.
    pub(crate) async fn evict_until_below_limit(&self) {
        loop {
            let eviction = self.table.lock().evict_if_full();
            match eviction {
                Eviction::NotNeeded => return,
                Eviction::Started => {}
                Eviction::TooEarly => sleep(EVICTION_RETRY_INTERVAL).await,
            }
        }
    }

    /// Evicts a connection that is not being served, to free its file descriptor.
    ///
    /// Returns whether there was one.
    pub(crate) fn free_descriptor(&self) -> bool {
        self.table.lock().evict_unused()
    }

    /// Returns the number of requests that are waiting for a request slot.
    pub fn waiting_requests(&self) -> usize {
        self.slots.waiting()
    }

    /// Returns the current use of each resource.
    pub fn occupancy(&self) -> impl Iterator<Item = Occupancy> {
        let memory = Occupancy {
            limit: Limit::UnauthenticatedMemory,
            used: SHARED_MEMORY - self.memory.available_permits(),
            capacity: SHARED_MEMORY,
        };
        let connections = self.table.lock().occupancy();
        let slots = self.slots.occupancy();
        slots.into_iter().chain([memory]).chain(connections)
    }

    /// Returns how many requests or connections were shed because of `limit`.
    pub fn rejection_count(&self, limit: Limit) -> u64 {
        let rejections = &self.rejections[limit as usize];
        rejections.total.load(Ordering::Relaxed)
    }

    fn record_rejection(&self, limit: Limit) {
        let rejections = &self.rejections[limit as usize];
        let total = rejections.total.fetch_add(1, Ordering::Relaxed) + 1;
        let mut last_logged = rejections.last_logged.lock();
        if last_logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            drop(last_logged);
            let limit = limit.name();
            tracing::warn!(limit, total, "admission limit reached; shedding load");
        }
    }
}

#[cfg(test)]
mod tests;
