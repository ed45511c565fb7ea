//! The running node, as seen by health probes, metrics and admin requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use admin_types::advisor::Check;
use admin_types::events::TargetStatus;
use auth::Session;
use cluster_state::{ClusterState, Credential};
use drive::{Drive, Status};
use futures_util::future::{BoxFuture, join_all};
use health::{NodeReport, StopBlocker};
use http::HeaderMap;
use iam::Iam;
use kms::Keyring;
use maintenance::MaintenanceStats;
use membership::{Member, Membership, NodeDriveStatus, NodeHealStatus};
use node_drives::drive_handle::{DriveHandle, is_online};
use node_drives::sharing::{SpaceShare, space_shares};
use node_drives::status::drive_report;
use node_drives::topology::{LayoutView, Topology};
use node_join::{CaManager, ServingStatus};
use parking_lot::Mutex;
use proto::admin::LockedKey;
use s3_api::{IgnoredAcls, Quotas};
use server_host::metrics::{HostDriveMetrics, HostMetrics};
use server_host::profile::Profiler;
use server_host::shutdown::ServiceControl;
use server_host::{device_counters, host_metrics};
use server_http::listen::{Caller, to_client_connection};
use server_http::tls::Certificates;
use server_telemetry::health::HealthView;
use server_telemetry::metrics::{
    DriveSnapshot, EventSnapshot, HealSnapshot, LayoutSnapshot, MetricsSnapshot, PeerSnapshot,
    SampleBuffer, ScanProgress, StateUsage,
};
use server_telemetry::router::MonitoredNode;
use store::Store;
use tokio::sync::watch;

use crate::bucket_usage::{StoredParity, UsageSnapshot};
use crate::heal_jobs::HealJobs;
use crate::import::DriveImport;
use crate::node_admin_client::NodeAdminClient;
use crate::node_health::ReportCache;
use crate::rebuild::scan_progress;
use crate::root_credential::mismatch_reason;
use crate::streaming::EventSources;

/// The outcome of applying this node's setup file.
pub struct SetupStatus {
    /// Whether the health probes still wait for the file to be applied.
    pub delays_readiness: bool,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

/// What a node has found while relocating keys and, as the Raft leader, by planning changes.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct LayoutReport {
    /// Why the last attempt at re-protection failed.
    pub repair_blocker: Option<String>,
    /// The usable capacity that `admin layout apply` would add.
    pub gain_percent: u64,
    /// See [`store::RelocationObstacles::space_shortages`].
    pub space_shortages: std::collections::BTreeMap<u16, u64>,
    /// See [`store::RelocationObstacles::error`].
    pub relocation_error: Option<String>,
}

/// Shared handles to the components of the running node.
pub struct LocalNode {
    /// Becomes true when shutdown begins.
    pub draining: watch::Receiver<bool>,
    /// The bound addresses of the S3 port.
    pub listening: Vec<SocketAddr>,
    /// The server certificates, if HTTPS is enabled.
    pub certificates: Option<Arc<Certificates>>,
    /// The nodes and their drives.
    pub topology: Arc<Topology>,
    /// The object store.
    pub store: Arc<Store>,
    /// This node's replica of the cluster state.
    pub cluster_state: Arc<ClusterState>,
    /// The CA of the node certificates.
    pub node_ca: Arc<CaManager>,
    /// Authenticates and authorizes requests.
    pub iam: Arc<Iam>,
    /// The master keys for server-side encryption.
    pub keyring: Arc<Keyring>,
    /// The outgoing bucket replication.
    pub replicator: Arc<replication::Replicator>,
    /// Runs the background jobs.
    pub jobs: Arc<maintenance::JobRunner>,
    /// Whether every upload needs the default master key.
    pub encrypts_by_default: bool,
    /// The progress of heal scans and scrubs.
    pub maintenance: Arc<MaintenanceStats>,
    /// The latest bucket usage, summed here or fetched from the leader.
    pub usage: watch::Receiver<UsageSnapshot>,
    /// The parity that the usage omits.
    pub stored_parity: StoredParity,
    /// Keeps the health probes cheap.
    pub report_cache: ReportCache,
    /// Enforces the bucket quotas.
    pub quotas: Arc<Quotas>,
    /// The buckets in which a public ACL had no effect.
    pub ignored_acls: Arc<IgnoredAcls>,
    /// Freezes, restarts or stops this node.
    pub control: Arc<ServiceControl>,
    /// The root credential in this node's environment.
    pub configured_root: Option<Credential>,
    /// The outcome of applying the setup file.
    pub setup: Mutex<SetupStatus>,
    /// The import of MinIO's drives. Set before the node serves requests.
    pub import: OnceLock<Arc<dyn DriveImport>>,
    /// Takes CPU and memory profiles.
    pub profiler: Profiler,
    /// The metrics of the last day.
    pub samples: SampleBuffer,
    /// Whether each check had a finding in the advisor's last periodic run.
    pub advisor_results: Mutex<Vec<(Check, bool)>>,
    /// Empty unless this node is the Raft leader.
    pub layout_report: Mutex<LayoutReport>,
    /// The heal jobs started through this node.
    pub heal_jobs: HealJobs,
    /// The sources of logs, traces and audit records.
    pub sources: Arc<EventSources>,
    /// `None` in a single-node deployment.
    pub admin_client: Option<NodeAdminClient>,
}

/// Returns the drive reports of all live nodes.
pub fn all_drives(
    topology: &Topology,
    admin_client: Option<&NodeAdminClient>,
) -> Vec<NodeDriveStatus> {
    let peers = admin_client
        .into_iter()
        .flat_map(NodeAdminClient::live_peers);
    let remote = peers.flat_map(|member| member.status.drives);
    let local = topology.local_handles().map(|handle| drive_report(handle));
    local.chain(remote).collect()
}

/// The number of online drives that a node sees, and whether it has finished healing.
pub type HealthSummary = (usize, bool);

impl LocalNode {
    /// Summarizes the cluster's health from this node's view.
    pub fn health_summary(&self) -> HealthSummary {
        let drives = self.topology.handles().filter(|handle| is_online(handle));
        (drives.count(), self.is_locally_healed())
    }

    /// Returns whether the last heal scan found this node's keys healthy and no damage has appeared
    /// since.
    fn is_locally_healed(&self) -> bool {
        // The maintenance statistics lag slightly, so check the store too.
        self.maintenance.is_heal_complete()
            && !self.store.healer().is_degraded()
            && !self.cluster_state.is_read_only()
    }

    /// Whether no drive is being rebuilt and every live node found its keys healthy.
    pub(crate) fn is_healed(&self, peers: &[Member]) -> bool {
        self.is_locally_healed()
            && !peers.iter().any(|peer| peer.status.heal.degraded)
            && self.health().cluster.healing_drives == 0
    }

    /// Returns local heal counters and the cluster-wide backlog. A scraper may query any node, and
    /// one that just joined has no keys of its own.
    fn heal_metrics(&self, peers: &[Member]) -> HealSnapshot {
        let counters = self.store.counters();
        let maintenance = &self.maintenance;
        let all = peers.iter().map(|peer| peer.status.heal);
        let all: Vec<NodeHealStatus> = all.chain([self.heal_status()]).collect();
        let sum =
            |field: fn(&NodeHealStatus) -> u64| all.iter().map(field).fold(0, u64::saturating_add);
        HealSnapshot {
            scanned: maintenance.scanned_keys() + maintenance.scrubbed_keys() + maintenance.hints(),
            healed: counters.repaired_copies(),
            failed: sum(|node| node.unhealed),
            lost: sum(|node| node.lost),
            undecidable: sum(|node| node.undecidable),
            bad_shards: counters.bad_shards(),
            reencoded: counters.reencoded_versions(),
            parity_changes: counters.parity_changes(),
            scrubs: maintenance.scrubs(),
            complete: self.is_healed(peers),
            scan: self.scan_progress(),
        }
    }

    fn layout_metrics(&self) -> LayoutSnapshot {
        let layout = &self.cluster_state.view().layout;
        let previous = layout.previous.as_ref();
        let lost = layout.present_drives().filter(|(_, entry)| entry.is_lost);
        LayoutSnapshot {
            width: layout.width,
            previous_width: previous.map_or(0, |previous| previous.width),
            pending_slots: previous.map_or(0, |previous| previous.remaining.len() as u64),
            rewritten_bytes: previous.map_or(0, |previous| previous.moved.bytes),
            moved_keys: self.store.counters().moved_keys(),
            pending_moves: layout.pending_moves() as u64,
            lost_drives: lost.count() as u64,
            moved_bytes: self.store.counters().moved_shard_bytes(),
        }
    }

    fn event_metrics(&self) -> EventSnapshot {
        let notifier = &self.sources.notifier;
        EventSnapshot {
            targets: notifier.status(&self.store),
            listeners: notifier.listeners().count() as u64,
            missed_by_listeners: notifier.listeners().missed_events(),
        }
    }

    /// Returns the keys with writes in progress on this node.
    pub fn locked_keys(&self) -> Vec<LockedKey> {
        let locked = self.store.locked_keys().into_iter();
        locked
            .map(|(bucket, key, since)| LockedKey {
                bucket: bucket.as_u64(),
                key: key.as_str().to_owned(),
                held_ms: u64::try_from(since.as_millis()).unwrap_or(u64::MAX),
            })
            .collect()
    }

    /// Returns the newest usage snapshot of any node. A former leader may have a newer one than the
    /// current leader.
    pub fn newest_usage(&self) -> BoxFuture<'_, UsageSnapshot> {
        Box::pin(async move {
            let mut newest = self.usage.borrow().clone();
            if let Some(admin_client) = &self.admin_client {
                let fetch = |peer: Member| newest.fetch(admin_client, peer.node);
                let fetched = join_all(admin_client.live_peers().map(fetch)).await;
                for snapshot in fetched.into_iter().flatten() {
                    if snapshot.is_newer_than(&newest) {
                        newest = snapshot;
                    }
                }
            }
            newest
        })
    }

    /// Returns the status of the notification targets on this node, after checking idle ones.
    pub fn event_targets(&self) -> BoxFuture<'_, Vec<TargetStatus>> {
        Box::pin(async move {
            self.sources.notifier.refresh_states().await;
            self.sources.notifier.status_with_rules(&self.store)
        })
    }

    /// Returns a page of this node's sessions, starting after an access key.
    pub fn sessions(&self, after: &str, only: Option<&str>) -> Vec<Session> {
        self.iam
            .sessions()
            .page(after, only, self.cluster_state.now())
    }

    /// Returns the metrics of the host, local drives and scans.
    pub fn host_metrics(&self) -> BoxFuture<'_, HostMetrics> {
        Box::pin(async move {
            let mut drives = BTreeMap::new();
            let handles: Vec<&Arc<DriveHandle>> = self
                .topology
                .local_handles()
                .filter(|handle| is_online(handle))
                .collect();
            for handle in handles {
                let io = device_counters(handle.path().to_owned())
                    .await
                    .unwrap_or_default();
                drives.insert(
                    handle.path().display().to_string(),
                    HostDriveMetrics {
                        since_ms: handle.attached_at_ms(),
                        io,
                    },
                );
            }
            let maintenance = &self.maintenance;
            let scan = self.scan_progress();
            HostMetrics {
                scrubs: maintenance.scrubs(),
                objects_scanned: maintenance.scanned_keys() + maintenance.scrubbed_keys(),
                heal_scan: (scan.scanned, scan.expected),
                drives,
                pings: self
                    .admin_client
                    .as_ref()
                    .map(NodeAdminClient::pings)
                    .unwrap_or_default(),
                ..host_metrics()
            }
        })
    }

    fn scan_progress(&self) -> ScanProgress {
        let admin_client = self.admin_client.as_ref();
        scan_progress(&self.topology, &self.store, &self.maintenance, admin_client)
    }

    /// Returns the drive reports of all live nodes.
    pub fn drive_reports(&self) -> Vec<NodeDriveStatus> {
        all_drives(&self.topology, self.admin_client.as_ref())
    }

    /// Returns the metrics of either the local or the remote drives. Omits drained ones, so that
    /// unplugging them raises no alert.
    pub(crate) fn drive_metrics(&self, is_local: bool) -> Vec<DriveSnapshot> {
        let shares = space_shares(&self.drive_reports());
        let (state, view) = (self.cluster_state.view(), self.layout_view());
        let snapshot = |(drive, handle): (u16, &DriveHandle)| {
            let stats = handle
                .local()
                .map(|local| local.stats())
                .unwrap_or_default();
            let online = is_online(handle);
            let share = shares.get(&drive);
            let SpaceShare { total, free, .. } = share.copied().unwrap_or_default();
            // The capacity of an offline drive is unknown.
            let space = |space| if online { space } else { 0 };
            DriveSnapshot {
                path: handle.path().display().to_string(),
                position: state.layout.address_of(drive),

                online,
                healing: handle.status() == Status::Rebuilding,
                full: handle.status() == Status::Full,
                read_latency: stats.read_latency,
                write_latency: stats.write_latency,
                foreground_time: stats.foreground_time,
                background_time: stats.background_time,
                queued_writes: stats.queue_depth,
                total_bytes: space(total),
                free_bytes: space(free),
                free_inodes: space(stats.inodes_free),
                timeouts: stats.timeouts,
                errors: stats.corrupt_reads + stats.timeouts + handle.reattachments(),
                batches: stats.batches,
                committer_reads: stats.committer_reads,
                direct_read_bytes: stats.direct_read_bytes,
                index_memory: stats.index_memory,
                index_memory_budget: stats.index_memory_budget,
                metadata_total_bytes: space(stats.metadata_total),
                metadata_free_bytes: space(stats.metadata_free),
                repairs: stats.repairs,
                reattachments: handle.reattachments(),
            }
        };
        view.undrained_drives()
            .filter(|(_, handle)| (handle.node() == self.topology.node_id) == is_local)
            .map(snapshot)
            .collect()
    }

    /// Returns the total and the free bytes for `STANDARD` objects, without parity.
    pub fn usable_space(&self) -> (u64, u64) {
        let (view, mut shares) = (self.layout_view(), space_shares(&self.drive_reports()));
        shares.retain(|drive, share| {
            share.total > 0
                && self
                    .topology
                    .drive(*drive)
                    .is_some_and(|handle| is_online(handle))
        });
        let is_full = |drive| {
            self.topology
                .drive(drive)
                .is_some_and(|handle| handle.status() == Status::Full)
        };
        (
            view.usable_bytes(|drive| Some(shares.get(&drive)?.total)),
            view.usable_bytes(|drive| {
                shares
                    .get(&drive)
                    .map(|share| if is_full(drive) { 0 } else { share.free })
            }),
        )
    }

    /// Returns the current rows, drives and storage classes.
    pub fn layout_view(&self) -> LayoutView {
        self.topology
            .layout_view(&self.cluster_state.view(), self.store.parity())
    }

    /// Counts the nodes, except for offline ones that are drained or have never started.
    pub(crate) fn expected_node_count(&self) -> usize {
        let nodes = self.topology.nodes().into_iter();
        nodes
            .filter(|node| !self.cluster_state.is_absent(node.as_u64()))
            .count()
    }
}

impl MonitoredNode for LocalNode {
    fn health(&self) -> HealthView {
        self.health_view()
    }

    async fn check_stop(&self) -> Option<StopBlocker> {
        self.confirm_stop().await
    }

    fn metrics_snapshot(&self) -> MetricsSnapshot {
        let peers = self.live_peers();
        let state = self.cluster_state.view();
        let members = self.admin_client.as_ref().map(NodeAdminClient::members);
        let classes = state.layout.classes(self.store.parity());
        let upload_pool = &self.topology.options.limits.upload_pool;
        let setup_failed = self.setup.lock().error.is_some();
        MetricsSnapshot {
            server: self.sources.node_info.node.clone(),
            health: self.health(),
            drives: self.drive_metrics(true),
            remote_drives: self.drive_metrics(false),
            usable_bytes: self.usable_space(),
            nodes: (1 + peers.len(), self.expected_node_count()),
            peers: self.admin_client.as_ref().map(|client| PeerSnapshot {
                traffic: client.traffic(),
                round_trips: client.pings(),
            }),
            parity: (classes.standard.parity(), classes.reduced.parity()),
            keys: self.keyring.health(),
            buckets: state.buckets.len(),
            state_usage: StateUsage::new(&state, &self.cluster_state.limits()),
            usage: self
                .usage
                .borrow()
                .to_metrics(&state, self.cluster_state.now()),
            upload_memory: (upload_pool.used(), upload_pool.capacity()),
            layout: self.layout_metrics(),
            guardrails: self.iam.guardrails(),
            lock_denials: self.store.counters().lock_denials(),
            governance_bypasses: self.store.counters().governance_bypasses(),
            copies: store::CopyPath::ALL.map(|path| self.store.counters().copies(path)),
            is_leader: self.cluster_state.is_leader(),
            staleness_secs: self.cluster_state.staleness().as_secs(),
            setup_failed,
            import: self.import_summary(),
            root_mismatch: mismatch_reason(self, &state).is_some(),
            node_ca: self.node_ca.version(),
            secret_generation: self.cluster_state.view().secret.generation,
            state_degraded: self.cluster_state.lacks_drives() || self.cluster_state.is_read_only(),
            self_check: self.self_check(),
            advisor: self.advisor_results.lock().clone(),
            dropped_log_lines: self.sources.log_buffer.writer.dropped_lines(),
            gossip_rejected: members.map_or(0, Membership::rejected_messages),
            snapshots: self.cluster_state.snapshot_stats(),
            certificate_expiry_s: self.certificate_expiry_s(),
            replication: self.replicator.report(None).targets,
            jobs: self.jobs.report(&|_| None),
            sites: self.replicator.local_site_status(),
            heal: self.heal_metrics(&peers),
            lifecycle: self.store.counters().lifecycle(),
            queue: self.store.queue().stats(),
            events: self.event_metrics(),
            audit: self.sources.sinks.audit.stats(),
            log_webhooks: self.sources.sinks.audit.log_stats(),
            auth_failures: self.sources.sinks.auth_failures.by_reason(),
            auth_delayed: self.sources.sinks.auth_failures.delayed_attempts(),
        }
    }

    fn may_scrape(
        &self,
        token: &str,
        headers: &HeaderMap,
        caller: Caller,
    ) -> Result<(), iam::ScrapeError> {
        let now = self.cluster_state.now();
        self.iam.authorize_scrape(
            token,
            iam::base_conditions(headers, to_client_connection(caller), now),
            now,
        )
    }
}

impl ServingStatus for LocalNode {
    fn heal_status(&self) -> NodeHealStatus {
        NodeHealStatus {
            degraded: !self.is_locally_healed(),
            unhealed: self.maintenance.unhealed_keys(),
            lost: self.maintenance.lost(),
            undecidable: self.maintenance.undecidable(),
        }
    }

    fn faults(&self) -> Vec<String> {
        let results = self.self_check().results().into_iter();
        results.filter_map(|(_, fault)| fault).collect()
    }

    fn report(&self) -> NodeReport {
        self.build_report()
    }

    fn certificate_expiry_s(&self) -> Option<u64> {
        Some(self.certificates.as_ref()?.expiry().as_secs())
    }
}
