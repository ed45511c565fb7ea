//! [`Replicator`]: keeps one link per remote target, and reports their status.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admin_types::replication::{
    Amount, BucketStats, Gauge, NodeQueue, RecentFailure, ReplicationMetrics, TransferRate,
};
use admin_types::standby::SiteProgress;
use admission::AdmissionControl;
use bytes::Bytes;
use cluster_state::{
    Bucket, ClusterState, IndexKey, RemoteTarget, ReplicationChange, State, TargetConfig,
};
use futures_util::future::BoxFuture;
use maintenance::JobRunner;
use notify::Notifier;
use parking_lot::Mutex;
use rustls::ClientConfig;
use s3_types::S3Error;
use store::{QueueAction, QueueSelection, Store, TargetId};
use support::RateLimiter;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use types::{BucketId, Slot};

use crate::backlog::{Backlog, BacklogFilter};
use crate::counters::{NodeReport, TargetReport};
use crate::export::VersionDecryptor;
use crate::link::{Link, Meter, Services};
use crate::remote::{CheckedTarget, Remote, unusable};
use crate::standby::STANDBY_REPORT;
use crate::status::targets_of;

/// How often to check whether this node has become or stopped being the Raft leader.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A target's dead letters are limited to this fraction (1/N) of its queue limit.
const DEAD_LETTERS_DIVISOR: u64 = 10;
/// The reason that is listed for a dead letter whose error is no longer in memory.
const UNKNOWN_REASON: &str = "waiting for its next attempt";
/// How many buckets are scanned for the standby at a time.
const STANDBY_SCANS_MAX: usize = 8;
/// The same for health checks.
const STANDBY_CHECKS_MAX: usize = 32;

/// Fetches the reports of the other live nodes for the bucket with this name.
pub type FetchPeerReports =
    Box<dyn Fn(String) -> BoxFuture<'static, Vec<NodeReport>> + Send + Sync>;

/// The dependencies of a [`Replicator`].
pub struct ReplicatorConfig {
    /// The object store.
    pub store: Arc<Store>,
    /// Has the server settings that restrict access, which a standby needs too.
    pub iam: Arc<iam::Iam>,
    /// Runs the scans.
    pub runner: Arc<JobRunner>,
    /// Holds the rules and targets.
    pub cluster_state: Arc<ClusterState>,
    /// Divides the transfers to the standby among the owners of the buckets.
    pub admission: Arc<AdmissionControl>,
    /// Sends the events of failed changes.
    pub notifier: Arc<Notifier>,
    /// Reads encrypted versions.
    pub decryptor: Box<dyn VersionDecryptor>,
    /// The trust store for connections to targets.
    pub tls: ClientConfig,
    /// This node's address.
    pub node: String,
    /// How many changes each node queues for each target, if that is limited.
    pub queue_limit: Option<u64>,
    /// An address at which this process reaches its own S3 API.
    pub local_address: Option<SocketAddr>,
    /// Whether that API uses TLS.
    pub serves_tls: bool,
    /// Reaches the other nodes.
    pub fetch_peer_reports: FetchPeerReports,
}

/// The outgoing replication of one node.
pub struct Replicator {
    pub(crate) services: Arc<Services>,
    pub(crate) iam: Arc<iam::Iam>,
    pub(crate) tls: ClientConfig,
    pub(crate) local_address: Option<SocketAddr>,
    pub(crate) serves_tls: bool,
    /// On the Raft leader, the result of the latest round for the standby.
    pub(crate) standby_progress: Mutex<Option<SiteProgress>>,
    fetch_peer_reports: FetchPeerReports,
    started: Instant,
    /// By target ID.
    links: Mutex<BTreeMap<u64, RunningLink>>,
}

/// A link and its tasks, which stop when it is dropped.
struct RunningLink {
    link: Arc<Link>,
    _health_checks: JoinSet<()>,
    /// The number of the scan that this node runs, or that it has asked to be succeeded.
    scan: Option<((u64, bool), JoinSet<()>)>,
    /// The result of [`retry_trigger`] when the dead letters were last retried.
    retried_for: (u64, u64),
}

/// Removes all links when [`Replicator::run`] is cancelled. The queue and the links would otherwise
/// keep each other alive.
struct StopGuard(Arc<Replicator>);

impl Drop for StopGuard {
    fn drop(&mut self) {
        self.0.apply(&State::default());
    }
}

/// Returns the slot whose leaseholder scans a bucket. Bucket IDs are random.
fn scanner_slot(bucket: BucketId) -> usize {
    (bucket.as_u64() % u64::from(Slot::COUNT)) as usize
}

/// Returns the values whose change retries the dead letters of a target. A change of its rules and a
/// resync each start a scan.
fn retry_trigger(target: &RemoteTarget) -> (u64, u64) {
    (target.retry_requests, target.scan_number())
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(task);
    tasks
}

impl Replicator {
    /// Creates the replicator. It sends nothing until [`Self::run`] is polled.
    pub fn new(config: ReplicatorConfig) -> Arc<Self> {
        Arc::new(Self {
            services: Arc::new(Services {
                store: config.store,
                runner: config.runner,
                cluster_state: config.cluster_state,
                decryptor: config.decryptor,
                node: config.node,
                dead_letters_max: config
                    .queue_limit
                    .unwrap_or(crate::task::DEFAULT_ENTRIES_MAX)
                    .div_ceil(DEAD_LETTERS_DIVISOR),
                standby_throttle: RateLimiter::default(),
                standby_scans: Semaphore::new(STANDBY_SCANS_MAX),
                standby_checks: Semaphore::new(STANDBY_CHECKS_MAX),
                standby_failed: Notify::new(),
                admission: config.admission,
                notifier: config.notifier,
            }),
            iam: config.iam,
            tls: config.tls,
            local_address: config.local_address,
            serves_tls: config.serves_tls,
            standby_progress: Mutex::default(),
            fetch_peer_reports: config.fetch_peer_reports,
            started: Instant::now(),
            links: Mutex::default(),
        })
    }

    /// Follows the targets in the cluster state until it closes.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut changes = self.services.cluster_state.watch_applied();
            let _guard = StopGuard(Arc::clone(&self));
            let mut standby = None;
            let mut _rounds = None;
            let mut watched = None;
            let mut _watcher = None;
            loop {
                changes.mark_unchanged();
                let state = self.services.cluster_state.view();
                self.apply(&state);
                let site = state.sites.standby.as_ref();
                let site = site.filter(|_| state.replacement().is_none());
                let interval = site.map(|site| Duration::from_secs(site.config.health_check_secs));
                if interval != watched {
                    let watch = |interval| spawn(Arc::clone(&self).watch_promotion(interval));
                    _watcher = interval.map(watch);
                    watched = interval;
                }
                let site = site.filter(|_| self.services.cluster_state.is_leader());
                let site = site.map(|site| (site.id, site.config.clone()));
                if site != standby {
                    *self.standby_progress.lock() = site.as_ref().map(|_| SiteProgress::default());
                    _rounds = site
                        .clone()
                        .map(|(_, config)| spawn(Arc::clone(&self).run_standby(config)));
                    standby = site;
                }
                let is_idle = self.links.lock().is_empty() && state.sites.standby.is_none();
                drop(state);
                let pause = if is_idle {
                    Duration::MAX
                } else {
                    POLL_INTERVAL
                };
                if let Ok(Err(_)) = timeout(pause, changes.changed()).await {
                    return;
                }
            }
        })
    }

    /// Starts, replaces and stops links and scans to match `state`.
    fn apply(&self, state: &State) {
        let cluster_state = &self.services.cluster_state;
        let queue = self.services.store.queue();
        // Each node sends the keys of its leases, and gets their share of a bandwidth limit.
        let leases = state
            .leases
            .iter()
            .filter(|lease| lease.node == cluster_state.node());
        let slots = leases.count().max(1) as u64;
        let mut links = self.links.lock();
        let mut unused = std::mem::take(&mut *links);
        let is_replaced = state.replacement().is_some();
        for (name, bucket) in state.buckets.find(IndexKey::HasReplication) {
            for target in targets_of(bucket) {
                if is_replaced && target.is_standby() {
                    continue;
                }
                let running = match unused.remove(&target.id) {
                    Some(running)
                        if running.link.config == target.config
                            && running.link.identity == target.identity =>
                    {
                        Some(running)
                    }
                    previous => {
                        let mut others = links
                            .values()
                            .chain(unused.values())
                            .map(|running| &*running.link);
                        let sibling = others.find(|link| {
                            target.is_standby()
                                && link.is_standby
                                && link.config.endpoint == target.config.endpoint
                        });
                        self.start_link(name, bucket, target, previous, sibling)
                    }
                };
                let Some(mut running) = running else { continue };
                let share = |limit: u64| limit.saturating_mul(slots) / u64::from(Slot::COUNT);
                let throttle = &running.link.meter.throttle;
                throttle.set_limit(target.config.bandwidth.map(share));
                let trigger = retry_trigger(target);
                if std::mem::replace(&mut running.retried_for, trigger) != trigger {
                    queue.retry_dead_letters(TargetId(target.id));
                }
                let scanner = state.leases.get(scanner_slot(bucket.id()));
                running.schedule_scan(
                    target,
                    scanner.is_some_and(|lease| lease.node == cluster_state.node()),
                );
                links.insert(target.id, running);
            }
        }
        for id in unused.into_keys() {
            queue.set_consumer(TargetId(id), None);
        }
    }

    fn start_link(
        &self,
        name: &str,
        bucket: &Bucket,
        target: &RemoteTarget,
        previous: Option<RunningLink>,
        sibling: Option<&Link>,
    ) -> Option<RunningLink> {
        let log = |error: &s3_client::Error| {
            tracing::error!(bucket = name, arn = target.arn, %error, "invalid remote target");
        };
        let mut remote = Remote::new(&target.config, &target.identity, &self.tls)
            .inspect_err(log)
            .ok()?;
        // Idle connections for each of a tenant's buckets could use up the file descriptors.
        if let Some(sibling) = sibling {
            remote.share_connections(&sibling.remote);
        }
        let fences = crate::fence::Fences::default();
        remote.client.transport.confirm = Some(fences.hook(&self.services.store, bucket.id()));
        let link = Arc::new(Link {
            services: Arc::clone(&self.services),
            bucket: bucket.id(),
            bucket_name: name.to_owned(),
            target: target.id,
            config: target.config.clone(),
            remote,
            meter: match previous {
                Some(previous) => Arc::clone(&previous.link.meter),
                None if target.is_standby() => Arc::new(Meter {
                    throttle: self.services.standby_throttle.clone(),
                    ..Meter::default()
                }),
                None => Arc::default(),
            },
            identity: target.identity.clone(),
            is_standby: target.is_standby(),
            last_check: Default::default(),
            check_requested: Notify::new(),
            fences,
        });
        link.meter.throttle.set_limit(target.config.bandwidth);
        let queue = self.services.store.queue();
        queue.set_consumer(TargetId(target.id), Some(Arc::<Link>::clone(&link)));
        Some(RunningLink {
            _health_checks: spawn(Arc::clone(&link).run_health_checks()),
            link,
            scan: None,
            retried_for: retry_trigger(target),
        })
    }

    /// Checks that a target can receive the versions of a bucket.
    ///
    /// # Errors
    ///
    /// Fails if either bucket is not versioned, if only the source has Object Lock, if the target
    /// is in this deployment, or if it is unreachable or denies the credential.
    pub fn check_target<'a>(
        &'a self,
        source: &'a Bucket,
        config: &'a TargetConfig,
    ) -> BoxFuture<'a, Result<CheckedTarget, S3Error>> {
        Box::pin(async move {
            let remote = Remote::new(config, "", &self.tls).map_err(unusable)?;
            let deployment = self.services.store.deployment().to_string();
            remote.check(source, &deployment).await
        })
    }

    /// Returns this node's counters for the targets of one bucket, or of all.
    pub fn report(&self, bucket: Option<&str>) -> NodeReport {
        if bucket == Some(STANDBY_REPORT) {
            return self.standby_report();
        }
        let state = self.services.cluster_state.view();
        let now = self.services.cluster_state.now();
        let queues = self.services.store.queue().stats().into_iter();
        let queues: BTreeMap<_, _> = queues.map(|queue| (queue.target.0, queue)).collect();
        let describe = |RunningLink { link, .. }: &RunningLink| {
            let is_selected = bucket.is_none_or(|name| name == link.bucket_name);
            let (_, target) = link.resolve(&state).filter(|_| is_selected)?;
            let mut report = TargetReport {
                bucket: link.bucket_name.clone(),
                arn: target.arn.clone(),
                is_scanning: target.running_scan().is_some(),
                missed: target.missed,
                skipped: target.scan.as_ref().map_or(0, |scan| scan.skipped),
                ..link.meter.counters.lock().report()
            };
            report.stats.limit_in_bits = link.config.bandwidth.unwrap_or(0);
            if let Some(queue) = queues.get(&link.target) {
                let oldest = queue.oldest.unwrap_or(now);
                report.is_online &= !queue.is_unavailable;
                report.stats.pending_replication_count = queue.pending;
                report.stats.lag_seconds = now.as_secs().saturating_sub(oldest.as_secs());
                report.stats.overflow_count = queue.dropped;
                report.stats.dead_letter_count = queue.dead_letters;
            }
            Some(report)
        };
        let targets = self.links.lock().values().filter_map(describe).collect();
        NodeReport {
            node: self.services.node.clone(),
            uptime: self.started.elapsed().as_secs(),
            targets,
            ..NodeReport::default()
        }
    }

    /// Returns why a change to a target has failed, unless it has succeeded since.
    pub(crate) fn current_error(&self, target: TargetId) -> Option<String> {
        let report = self
            .links
            .lock()
            .get(&target.0)?
            .link
            .meter
            .counters
            .lock()
            .report();
        Some(report.stats.last_error).filter(|error| !error.is_empty())
    }

    /// Returns the reports of all nodes that respond.
    pub fn cluster_reports<'a>(&'a self, bucket: &'a str) -> BoxFuture<'a, Vec<NodeReport>> {
        Box::pin(async move {
            let mut reports = (self.fetch_peer_reports)(bucket.to_owned()).await;
            reports.push(self.report(Some(bucket)));
            reports
        })
    }

    /// Returns the counters of a bucket, summed over all nodes that respond.
    pub fn metrics<'a>(&'a self, bucket: &'a str) -> BoxFuture<'a, ReplicationMetrics> {
        Box::pin(async move {
            let mut metrics = ReplicationMetrics {
                uptime: self.started.elapsed().as_secs(),
                ..ReplicationMetrics::default()
            };
            for report in self.cluster_reports(bucket).await {
                let node = add_node(&mut metrics.curr_stats, report);
                metrics.queue_stats.nodes.push(node);
            }
            metrics
        })
    }

    /// Returns the recent failures of a bucket on one node. Without a node, returns those of all
    /// nodes, followed by about [`store::QueueReport::LISTED_MAX`] further dead letters per target.
    ///
    /// # Errors
    ///
    /// Fails if some dead letters cannot be read.
    pub fn list_failures<'a>(
        &'a self,
        name: &'a str,
        bucket: &'a Bucket,
        node: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<RecentFailure>, store::Error>> {
        Box::pin(async move {
            let mut reports = self.cluster_reports(name).await;
            reports.retain(|report| node.is_none_or(|node| node == report.node));
            let mut failures = Vec::new();
            for target in targets_of(bucket) {
                let all = reports.iter().flat_map(|report| &report.targets);
                let own = all.filter(|report| report.arn == target.arn);
                let recent = own.clone().flat_map(|report| &report.recent_failures);
                failures.extend(recent.clone().cloned());
                if node.is_some()
                    || own
                        .clone()
                        .all(|report| report.stats.dead_letter_count == 0)
                {
                    continue;
                }
                let mut listed: BTreeSet<_> = recent
                    .map(|failure| (failure.object.clone(), failure.version_id.clone()))
                    .collect();
                let selection = QueueSelection {
                    target: TargetId(target.id),
                    bucket: None,
                    only_dead_letters: true,
                };
                let queue = self.services.store.queue();
                for entry in queue.manage(QueueAction::List, selection).await?.listed {
                    if listed.insert((entry.key.clone(), entry.event.clone())) {
                        failures.push(RecentFailure {
                            bucket: name.to_owned(),
                            object: entry.key,
                            version_id: entry.event,
                            reason: UNKNOWN_REASON.to_owned(),
                            ..RecentFailure::default()
                        });
                    }
                }
            }
            Ok(failures)
        })
    }

    /// Starts listing the versions that are not replicated, as lines of JSON.
    pub fn list_backlog(&self, bucket: Bucket, filter: BacklogFilter) -> mpsc::Receiver<Bytes> {
        let (sender, lines) = mpsc::channel(64);
        let backlog = Backlog {
            store: Arc::clone(&self.services.store),
            bucket,
            filter,
        };
        tokio::spawn(backlog.run(sender));
        lines
    }
}

impl RunningLink {
    /// On the assigned node, runs the target's scan, or requests the next one when that is due.
    fn schedule_scan(&mut self, target: &RemoteTarget, is_assigned: bool) {
        let now_ms = self.link.services.cluster_state.now().as_millis();
        let has_work = target.running_scan().is_some() || target.is_scan_due(now_ms);
        let Some(scan) = target.scan.as_ref().filter(|_| is_assigned && has_work) else {
            self.scan = None;
            return;
        };
        let step = (scan.number, scan.ended_ms.is_some());
        if self
            .scan
            .as_ref()
            .is_some_and(|(running, _)| *running == step)
        {
            return;
        }
        let link = Arc::clone(&self.link);
        let scan = scan.clone();
        let target = target.id;
        let task = async move {
            if scan.ended_ms.is_none() {
                return link.run_scan(scan).await;
            }
            let request = ReplicationChange::StartRoutineScan { target, now_ms };
            while link.propose(request.clone()).await.is_err() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.scan = Some((step, spawn(task)));
    }
}

/// Adds a node's counters to those of the bucket, and returns its queue.
fn add_node(stats: &mut BucketStats, report: NodeReport) -> NodeQueue {
    let rate = |curr_rate| BTreeMap::from([("Total".to_owned(), TransferRate { curr_rate })]);
    let mut queued = Amount::default();
    let mut total_rate = 0.0;
    let mut rates = BTreeMap::new();
    for target in report
        .targets
        .into_iter()
        .filter(|target| target.arn != cluster_state::STANDBY_ARN)
    {
        queued.count += target.stats.pending_replication_count;
        total_rate += target.stats.current_bandwidth;
        rates.insert(target.arn.clone(), rate(target.stats.current_bandwidth));
        stats.total += &target.stats;
        *stats.targets.entry(target.arn).or_default() += &target.stats;
    }
    stats.queued.curr += queued;
    NodeQueue {
        node_name: report.node,
        uptime: report.uptime,
        queue_stats: Gauge { curr: queued },
        transfer_summary: rate(total_rate),
        tgt_transfer_stats: rates,
    }
}
