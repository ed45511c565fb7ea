//! Gathers the input of the health function, and asks the peers before this node stops.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use admin_types::info::FaultTolerance;
use cluster_state::Lease;
use drive::{Drive, Status};
use futures_util::future::{BoxFuture, join_all};
use health::{Cluster, Health, NodeReport, NodeRisk, Observer, StopBlocker, assess};
use layout::DriveRole;
use membership::{Member, NodeStatus};
use node_drives::drive_handle::DriveHandle;
use node_drives::topology::LayoutView;
use placement::ConfiguredParity;
use proto::Method;
use proto::admin::{CanSpareRequest, Request, RolloutReportRequest};
use server_telemetry::health::{HealthView, Phase};
use tokio::time::{Instant, sleep, timeout};
use types::{DriveNumber, NodeId, Slot};

use crate::local_node::LocalNode;

/// For how long probes reuse this node's report, which visits every slot.
const REPORT_TTL: Duration = Duration::from_millis(250);
/// Time limit for a live peer to report whether it depends on this node.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest that a stopping node waits for healing.
const SHUTDOWN_HEAL_TIMEOUT: Duration = Duration::from_secs(10);
const HEAL_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the report of a peer. For one that publishes none, derives it from the rest of its
/// status, which shows neither the parity of its parts nor whether it is frozen.
fn peer_report(status: &NodeStatus, own: &NodeReport) -> NodeReport {
    let is_healed = status.ready && !status.heal.degraded;
    let derived = || NodeReport {
        is_frozen: own.is_frozen,
        missing_shards: status.missing_shards,
        unscanned_drives: is_healed.then_some(0),
        is_parity_known: true,
        ..NodeReport::default()
    };
    NodeReport {
        lacks_raft_log: status.lacks_drives,
        ..status.report.clone().unwrap_or_else(derived)
    }
}

impl LocalNode {
    pub(crate) fn live_peers(&self) -> Vec<Member> {
        self.admin_client.live_peers().collect()
    }

    /// Builds this node's report.
    pub(crate) fn build_report(&self) -> NodeReport {
        let (healer, state) = (self.store.healer(), self.cluster_state.view());
        let own = self.cluster_state.node();
        // The store applies a grant some time after Raft does.
        let mut leases = Slot::all().zip(state.leases.iter());
        let has_leases =
            leases.all(|(slot, lease)| lease.node != own || self.store.holds_lease(slot));
        let hides_full = |handle: &&Arc<DriveHandle>| {
            handle.status() == Status::Rebuilding
                && handle.local().is_some_and(|drive| drive.is_full())
        };
        let full = self.topology.local_handles().filter(hides_full);
        let (lowest_parity, is_parity_known) = self.stored_parity();
        let report = NodeReport {
            full_drives: full.map(|handle| handle.number()).collect(),
            missing_shards: healer.missing_shards(),
            unscanned_drives: healer.unscanned_drives().filter(|_| has_leases),
            lowest_parity,
            is_parity_known,
            ..NodeReport::default()
        };
        *self.report_cache.0.lock() = Some((Instant::now(), report.clone()));
        self.with_current_flags(report)
    }

    fn recent_report(&self) -> NodeReport {
        let cached = self.report_cache.0.lock().clone();
        match cached.filter(|(built, _)| built.elapsed() < REPORT_TTL) {
            Some((_, report)) => self.with_current_flags(report),
            None => self.build_report(),
        }
    }

    fn with_current_flags(&self, report: NodeReport) -> NodeReport {
        let is_frozen = *self.control.frozen().borrow();
        NodeReport {
            lacks_raft_log: self.cluster_state.lacks_drives(),
            is_frozen,
            ..report
        }
    }

    /// Returns the deployment as this node sees it. Waits for no drive or peer.
    pub fn observe_cluster(&self) -> Cluster {
        self.cluster_with(self.build_report(), &self.layout_view())
    }

    fn cluster_with(&self, own: NodeReport, view: &LayoutView) -> Cluster {
        let (peers, cluster_state) = (self.live_peers(), &self.cluster_state);
        let node = self.topology.node_id;
        let report = |peer: &Member| (peer.node, peer_report(&peer.status, &own));
        let mut reports = BTreeMap::from_iter(peers.iter().map(report));
        reports.insert(node, own);
        let mut voters = cluster_state.voters();
        // A node that started without its Raft log assumes that all nodes vote.
        if voters.is_empty() {
            voters.extend(view.drives().map(|(_, handle)| handle.node()));
        }
        Cluster {
            rows: Arc::clone(&view.rows),
            drives: view.states(),
            reports,
            voters,
            raft_drives: self.raft_drives(view, &peers),
            drained_nodes: cluster_state.view().rollouts.drained.clone(),
            all_slots_leased: self.all_slots_leased(),
            observer: Observer {
                node,
                is_isolated: self.iam.check_staleness().is_err(),
                is_stalled: cluster_state.is_stalled(),
                is_read_only: cluster_state.is_read_only(),
                lacks_key: self.encrypts_by_default && self.keyring.health().last_error.is_some(),
                site: cluster_state.site_role(&cluster_state.view()),
            },
        }
    }

    /// Returns the drives that store the Raft log.
    fn raft_drives(&self, view: &LayoutView, peers: &[Member]) -> Vec<DriveNumber> {
        let mut released =
            BTreeSet::from_iter(self.topology.released_drives.lock().iter().copied());
        released.extend(peers.iter().flat_map(|peer| &peer.status.released_drives));
        let state = self.cluster_state.view();
        // A node releases a new spare only after a delay.
        let is_unused = |drive: &DriveNumber| {
            let entry = state.layout.drive(*drive);
            entry.is_some_and(|entry| entry.role == DriveRole::Spare)
                && !state.assignments.contains_key(drive)
        };
        let drives = view.drives().map(|(drive, _)| drive);
        drives
            .filter(|drive| !released.contains(drive) && !is_unused(drive))
            .collect()
    }

    /// Whether every slot is leased to a live process.
    fn all_slots_leased(&self) -> bool {
        if self.topology.is_single_node() {
            return true;
        }
        let process = |member: Member| (member.node, member.incarnation.as_u64());
        let live = BTreeMap::from_iter(self.admin_client.members().live_members().map(process));
        let is_held = |lease: &Lease| live.get(&lease.node) == Some(&lease.incarnation);
        self.cluster_state.view().leases.iter().all(is_held)
    }

    /// Returns the current health of the deployment.
    pub fn assess(&self) -> Health {
        assess(&self.observe_cluster())
    }

    /// Returns what probes and metrics report.
    pub(crate) fn health_view(&self) -> HealthView {
        let (state, view) = (self.cluster_state.view(), self.layout_view());
        let is_drained = state.rollouts.drained.contains(&self.cluster_state.node());
        let phase = if *self.draining.borrow() || is_drained {
            Phase::Draining
        } else if self.setup.lock().delays_readiness {
            Phase::Starting
        } else if !self.self_check().is_ready() {
            Phase::Faulty
        } else {
            Phase::Serving
        };
        HealthView {
            phase,
            cluster: assess(&self.cluster_with(self.recent_report(), &view)),
            default_classes: view.classes == state.layout.classes(ConfiguredParity::default()),
        }
    }

    /// Returns the tolerance of the deployment when all drives are healthy.
    pub fn nominal_tolerance(&self) -> FaultTolerance {
        assess(&self.observe_cluster().nominal()).tolerance
    }

    /// Returns why a cluster does not survive the failure of one node even when it is healthy.
    pub fn node_risk(&self) -> Option<NodeRisk> {
        self.observe_cluster().node_risk(self.expected_node_count())
    }

    /// Returns why `node` must not stop, from this node's view. A stop needs the consent of all live
    /// nodes. `waives_parity` accepts that objects with less than the configured parity become
    /// unreadable.
    pub fn stop_blocker(&self, node: NodeId, waives_parity: bool) -> Option<StopBlocker> {
        let mut cluster = self.observe_cluster();
        for report in cluster.reports.values_mut().filter(|_| waives_parity) {
            report.lowest_parity = None;
        }
        // The caller asks these nodes directly whether they have healed their slots.
        for peer in self.live_peers() {
            let report = cluster.reports.get_mut(&peer.node);
            if let Some(report) = report.filter(|_| peer.status.report.is_none()) {
                report.unscanned_drives = Some(0);
            }
        }
        self.stop_blocker_in(&cluster, node)
    }

    fn stop_blocker_in(&self, cluster: &Cluster, node: NodeId) -> Option<StopBlocker> {
        let own = cluster.reports.get(&cluster.observer.node);
        if own.is_some_and(|report| report.unscanned_drives.is_none()) {
            self.maintenance.expedite_heal_scan();
        }
        let is_stopping = |drive| {
            self.topology.drive(drive).is_some_and(|handle| {
                handle.node() == node || cluster.drained_nodes.contains(&handle.node())
            })
        };
        let is_needed = || self.store.healer().needs_drives(is_stopping);
        let blocker = cluster.stop_blocker(node);
        blocker.or_else(|| is_needed().then_some(StopBlocker::Reads))
    }

    /// Returns why this node must not stop. If it sees no reason, asks each live peer what the gates
    /// of a rollout would ask.
    pub(crate) async fn confirm_stop(&self) -> Option<StopBlocker> {
        let node = self.topology.node_id;
        if let Some(blocker) = self.stop_blocker_in(&self.observe_cluster(), node) {
            return Some(blocker);
        }
        let next_node = Some(node.as_u64());
        let reports = self.ask_peers(RolloutReportRequest { next_node }).await;
        let is_confirmed = reports.into_iter().all(|report| {
            report.is_some_and(|report| report.sets_can_spare && report.raft_can_spare)
        });
        (!is_confirmed).then_some(StopBlocker::Unconfirmed)
    }

    /// Returns the response of each live peer, or `None` if it sends none in time.
    async fn ask_peers<M: Method<Request> + Copy>(&self, request: M) -> Vec<Option<M::Response>> {
        let client = &self.admin_client;
        let call = |peer: Member| client.call_with_timeout(peer.node, request, PEER_TIMEOUT);
        let responses = join_all(client.live_peers().map(call)).await;
        responses.into_iter().map(Result::ok).collect()
    }

    /// Returns whether a shutdown of `node` would gain nothing by waiting for this node to heal.
    pub fn can_spare(&self, node: NodeId) -> bool {
        let is_on_node = |drive: DriveNumber| {
            let handle = self.topology.drive(drive);
            handle.is_some_and(|handle| handle.node() == node)
        };
        self.observe_cluster().has_drives_without(node)
            && !self.store.healer().depends_on_drives(is_on_node)
    }

    /// Delays shutdown, for up to `wait`, until healing has written the shards that peers need to
    /// do without this node. Does not wait if too few drives would remain anyway.
    pub fn wait_until_unneeded(&self, wait: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node = self.topology.node_id;
            let is_needed_by_peer = || async move {
                let responses = self
                    .ask_peers(CanSpareRequest {
                        node: node.as_u64(),
                    })
                    .await;
                responses.into_iter().flatten().any(|peer| !peer.can_spare)
            };
            let waiting = async {
                while self.observe_cluster().has_drives_without(node)
                    && (self.store.healer().has_under_replicated() || is_needed_by_peer().await)
                {
                    sleep(HEAL_POLL_INTERVAL).await;
                }
            };
            if timeout(wait.min(SHUTDOWN_HEAL_TIMEOUT), waiting)
                .await
                .is_err()
            {
                tracing::warn!(
                    "stopping before healing is complete; some objects may be unavailable until \
                     this node is back"
                );
            }
        })
    }
}
