//! The limits of one node, and their current use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_types::tenants::{self, CallerClass};
use metrics_page::{Page, Scope, labels};
use parking_lot::Mutex;
use support::LogLimiter;
use tokio::time::{Instant, sleep};

use crate::allocator::{Account, Budget};
use crate::limit::{Limit, Resource};
use crate::meter::{Meters, busiest};
use crate::pool::{Permit, Pool};
use crate::table::{Eviction, Table};
use crate::turns::ContentionDetector;

/// The lowest limit on unauthenticated connections, if the open file limit allows it.
const UNAUTHENTICATED_CONNECTIONS_MIN: usize = 512;
/// Unauthenticated connections allowed per request slot.
const UNAUTHENTICATED_CONNECTIONS_PER_SLOT: usize = 2;
/// One concurrent read for an unbuffered download is allowed per this many bytes of memory.
const MEMORY_PER_DOWNLOAD_READ: usize = 16 << 20;
/// How many users have metrics of their own.
const REPORTED_USERS_MAX: usize = 20;
/// How often to retry while no connection can be evicted.
const EVICTION_RETRY_INTERVAL: Duration = Duration::from_millis(2);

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
    total: u64,
    log_limiter: LogLimiter,
}

/// The limits of one node, and their current use.
#[derive(Debug)]
pub struct AdmissionControl {
    pub(crate) table: Mutex<Table>,
    pub(crate) contention: ContentionDetector,
    pools: [Arc<Pool>; Resource::ALL.len()],
    meters: Meters,
    rejections: Mutex<BTreeMap<Limit, Rejections>>,
}

impl Default for AdmissionControl {
    /// Creates the state for a node that has no request slots yet.
    fn default() -> Self {
        Self {
            table: Mutex::new(Table::new(UNAUTHENTICATED_CONNECTIONS_MIN)),
            contention: ContentionDetector::new(),
            pools: Resource::ALL.map(|resource| Pool::new(resource.budget(), resource.wait_max())),
            meters: Meters::default(),
            rejections: Mutex::default(),
        }
    }
}

impl AdmissionControl {
    /// Returns the load of users and buckets.
    pub fn meters(&self) -> &Meters {
        &self.meters
    }

    /// Acquires a resource outside a request, or returns `None` if the account has used its share.
    pub fn try_acquire(
        &self,
        resource: Resource,
        account: &Account,
        amount: usize,
    ) -> Option<Permit> {
        let permit = self.pool(resource).try_acquire(account, amount);
        if permit.is_none() {
            self.record_rejection(Limit::Share(resource), account);
        }
        permit
    }

    /// Waits for one unit of a resource outside a request. Returns `None` after its deadline.
    pub async fn acquire(&self, resource: Resource, account: &Account) -> Option<Permit> {
        self.pool(resource).acquire(account, 1).await
    }

    /// Sets the limit on all client connections.
    pub fn set_connection_limit(&self, connections: usize) {
        self.table.lock().total_max = connections;
        // The rest is for new connections, which would otherwise evict running requests.
        let active = Budget::new(connections - connections / 4);
        self.pool(Resource::ActiveConnections)
            .configure(active, Duration::ZERO);
        let downloads = Budget::new(connections - connections / 8).with_wide_shares();
        self.pool(Resource::Downloads)
            .configure(downloads, Duration::ZERO);
    }

    /// Sizes the limits of downloads for a process that may use `memory` bytes.
    pub fn set_memory_limit(&self, memory: u64) {
        let memory = usize::try_from(memory).unwrap_or(usize::MAX);
        let reads = (memory / MEMORY_PER_DOWNLOAD_READ).clamp(4, 512);
        for (resource, budget) in [
            (
                Resource::DownloadMemory,
                Budget::new(memory / 8 * 5).with_wide_shares(),
            ),
            (Resource::DownloadBuffers, Budget::new(memory / 4)),
            (Resource::DownloadReads, Budget::new(reads)),
        ] {
            self.pool(resource).configure(budget, resource.wait_max());
        }
    }

    /// Sets the number of request slots, and the timeout for acquiring a slot or memory.
    ///
    /// Running requests keep their slots if the number shrinks.
    pub fn set_request_limit(&self, slots: usize, wait: Duration) {
        self.pool(Resource::Requests)
            .configure(Budget::new(slots), wait);
        self.pool(Resource::Memory)
            .configure(Resource::Memory.budget(), wait);
        self.table.lock().unauthenticated_max = slots
            .saturating_mul(UNAUTHENTICATED_CONNECTIONS_PER_SLOT)
            .max(UNAUTHENTICATED_CONNECTIONS_MIN);
    }

    /// Evicts connections until the limits allow another one.
    pub async fn evict_until_below_limit(&self) {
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
    pub fn free_descriptor(&self) -> bool {
        self.table.lock().evict_unused()
    }

    /// Returns the number of requests that are waiting for a request slot.
    pub fn waiting_requests(&self) -> usize {
        self.pool(Resource::Requests).waiting()
    }

    /// Returns the current use of each resource.
    pub fn occupancy(&self) -> impl Iterator<Item = Occupancy> {
        let mut all = Vec::from(self.table.lock().occupancy());
        for resource in Resource::ALL {
            let whole = (Limit::Share(resource), CallerClass::Administrator);
            let public = Limit::public_part(resource).map(|limit| (limit, CallerClass::Link));
            for (limit, class) in [whole].into_iter().chain(public) {
                let (used, capacity) = self.pool(resource).occupancy(class);
                all.push(Occupancy {
                    limit,
                    used,
                    capacity,
                });
            }
        }
        all.into_iter()
    }

    /// Returns how many requests, events or connections were shed because of `limit`.
    pub fn rejection_count(&self, limit: Limit) -> u64 {
        self.rejections
            .lock()
            .get(&limit)
            .map_or(0, |rejections| rejections.total)
    }

    /// Writes the use of each limit, and the load of the busiest users.
    pub fn write_metrics(&self, page: &mut Page) {
        if !page.covers(&[Scope::Cluster, Scope::Node]) {
            return;
        }
        let name = "minio_s3_requests_waiting_total";
        let help = "Requests waiting for a request slot.";
        page.gauge(name, help, self.waiting_requests());
        let label = |limit: &Limit| labels(&[("limit", limit.name())]);
        let mut resources = page.rows(self.occupancy(), |entry| label(&entry.limit));
        let help = "Request slots, bytes or connections in use.";
        resources.gauge("sarsen_admission_used", help, |entry| entry.used);
        let help = "Request slots, bytes or connections allowed.";
        resources.gauge("sarsen_admission_capacity", help, |entry| entry.capacity);
        let mut limits = page.rows(Limit::all(), label);
        let name = "sarsen_admission_rejected_total";
        let help = "Requests rejected and connections closed at a limit.";
        limits.counter(name, help, |&limit| self.rejection_count(limit));

        if page.hides_users {
            return;
        }
        let users = self.meters.activity(tenants::Scope::User);
        let mut users = page.rows(busiest(users, REPORTED_USERS_MAX), |user| {
            let subject = &user.subject;
            labels(&[("class", subject.class.name()), ("user", &subject.name)])
        });
        let help = "S3 requests per second of the busiest users.";
        users.gauge("sarsen_user_request_rate", help, |user| user.requests);
        let help = "Bytes per second that the busiest users upload and download.";
        users.gauge("sarsen_user_bandwidth_bytes", help, |user| user.bandwidth);
        let help = "SlowDown responses per second to the busiest users.";
        users.gauge("sarsen_user_rejection_rate", help, |user| user.rejected);
        let help = "Running and waiting requests of the busiest users.";
        users.gauge("sarsen_user_active_requests", help, |user| user.active);
    }

    pub(crate) fn pool(&self, resource: Resource) -> &Arc<Pool> {
        &self.pools[resource as usize]
    }

    pub(crate) fn record_rejection(&self, limit: Limit, account: &Account) {
        let mut all = self.rejections.lock();
        let rejections = all.entry(limit).or_default();
        rejections.total += 1;
        if rejections.log_limiter.admit(Instant::now()).is_some() {
            let total = rejections.total;
            drop(all);
            tracing::warn!(
                limit = limit.name(),
                total,
                user = &*account.user,
                class = account.class.name(),
                "admission limit reached; shedding load"
            );
        }
    }
}
