//! Sums the usage counters of all slots. Normally, only the Raft leader does this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::ClusterState;
use drive::UsageCounters;
use futures_util::future::{BoxFuture, join, join_all};
use maintenance::LocalCheckpoint;
use node_drives::topology::Topology;
use proto::Convert;
use proto::admin::{DriveUsageRequest, DriveUsageResponse};
use store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use types::{BucketId, DriveNumber, NodeId, Timestamp};

use super::UsageSnapshot;
use super::drives::{GroupUsage, report_drive_usage};
use super::groups::{PositionHistory, ServedSlots, ServedSlotsCache, SlotGroup};
use crate::node_admin_client::NodeAdminClient;

/// Minimum pause between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Added to the pause for each bucket, because a round reads the counters of all of them.
const PAUSE_PER_BUCKET: Duration = Duration::from_micros(200);
/// The pause is at least this multiple of the time spent reading counters. When moves change the
/// groups, the drives sum the slots of every bucket again.
const PAUSE_PER_READ_TIME: u32 = 3;
/// Limit on that pause, because the time may have been spent waiting for a failed node.
const MAX_PAUSE_FOR_READS: Duration = Duration::from_secs(10);
/// Limit on buckets times groups in one response. Each takes less than 400 bytes.
const COUNTERS_PER_RESPONSE: usize = 4096;
/// Metadata key under which the drives store a snapshot. It is used after a restart, until the
/// counters of all slots are available.
const CHECKPOINT_KEY: &str = "usage/snapshot";
/// Minimum time between two checkpoints, which are written to every drive.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);

/// The responses of the nodes that responded.
type Responses = BTreeMap<NodeId, DriveUsageResponse>;

/// What the result of a round depends on.
#[derive(PartialEq, Eq)]
struct RoundInputs {
    /// The version of each node's counters.
    versions: BTreeMap<NodeId, u64>,
    /// The sorted IDs of all buckets.
    buckets: Vec<u64>,
    /// The slots that can contain data.
    groups: Vec<SlotGroup>,
}

impl RoundInputs {
    /// Returns the number of buckets per request.
    fn page_len(&self) -> usize {
        let group_counts = self.versions.keys().map(|node| {
            let has_node = |group: &&SlotGroup| group.drives.iter().any(|drive| drive.0 == *node);
            self.groups.iter().filter(has_node).count()
        });
        (COUNTERS_PER_RESPONSE / group_counts.fold(1, usize::max)).max(1)
    }
}

/// What a round counts.
struct RoundScope<'a> {
    /// The sorted IDs of all buckets.
    buckets: Vec<u64>,
    history: &'a PositionHistory,
    /// Reads the newest layout.
    read_layout: &'a (dyn Fn() -> Arc<ServedSlots> + Sync),
}

/// The state that is kept between rounds.
#[derive(Default)]
struct Collector {
    /// The inputs of the last round, unless it has to be repeated.
    inputs: Option<RoundInputs>,
    /// The time until which the published snapshot includes all changes.
    until: Option<Instant>,
    /// How long the last round waited for counters.
    read_time: Duration,
}

impl Collector {
    /// Updates the snapshot. It stays unchanged, and `None` is returned, if no drive of some row
    /// reports its counters.
    ///
    /// A node that fails to respond gets no further requests, so it delays the round only once.
    async fn run_round<F: Future<Output = Responses>>(
        &mut self,
        scope: RoundScope<'_>,
        mut nodes: Vec<NodeId>,
        query: impl Fn(Vec<NodeId>, DriveUsageRequest) -> F,
        sender: &watch::Sender<UsageSnapshot>,
        now: Timestamp,
    ) -> Option<()> {
        let started = Instant::now();
        let versions = query(nodes, DriveUsageRequest::default()).await;
        nodes = versions.keys().copied().collect();
        let reporting = Vec::from_iter(versions.iter().flat_map(|(node, response)| {
            let drives = response.drives.iter();
            drives.filter_map(|drive| Some((*node, DriveNumber::from_proto(drive.number)?)))
        }));
        let groups = scope.history.plan_groups(&reporting)?;
        let versions = versions.into_iter();
        let inputs = RoundInputs {
            versions: versions
                .map(|(node, response)| (node, response.version))
                .collect(),
            buckets: scope.buckets,
            groups,
        };
        if self.inputs.as_ref() == Some(&inputs) {
            self.until = Some(started);
            sender.send_modify(|snapshot| snapshot.until = Some(started));
            return Some(());
        }
        let mut totals = BTreeMap::new();
        let mut lag = Duration::ZERO;
        let mut lowest_parity = None;
        let reading_since = Instant::now();
        for page in inputs.buckets.chunks(inputs.page_len()) {
            let request = DriveUsageRequest {
                first_bucket: *page.first()?,
                end_bucket: page.last()?.saturating_add(1),
                groups: inputs.groups.iter().map(SlotGroup::to_proto).collect(),
                stored_bytes_namespace: None,
            };
            let responses = query(nodes, request).await;
            self.read_time = reading_since.elapsed();
            nodes = responses.keys().copied().collect();
            totals.extend(page.iter().map(|id| (*id, UsageCounters::default())));
            let served = (scope.read_layout)();
            for (index, group) in (0..).zip(&inputs.groups) {
                let usage = merge_reports(index, group, &served, &responses)?;
                lag = lag.max(usage.lag);
                let existing = usage
                    .buckets
                    .iter()
                    .filter(|(id, _)| totals.contains_key(*id));
                let counts = existing.flat_map(|(_, counters)| (0..).zip(counters.parities));
                let stored = counts.filter_map(|(parity, count)| (count > 0).then_some(parity));
                lowest_parity = stored.chain(lowest_parity).min();
                add_group(&mut totals, usage);
            }
        }
        // The checkpoint must not name the internal bucket before it has been used.
        if totals.get(&BucketId::INTERNAL.as_u64()) == Some(&UsageCounters::default()) {
            totals.remove(&BucketId::INTERNAL.as_u64());
        }
        // A drive that becomes busy reports its last flush, which can precede the last round.
        // Quotas no longer track the writes in between.
        let until = started.checked_sub(lag);
        if until >= self.until {
            let snapshot = sender.borrow().with_totals(&totals, until, now);
            sender.send_replace(UsageSnapshot {
                lowest_parity,
                ..snapshot
            });
            let is_complete = lag.is_zero() && nodes.len() == inputs.versions.len();
            self.inputs = is_complete.then_some(inputs);
            self.until = until;
        }
        Some(())
    }
}

/// Combines the usable reports about the group with this index. `served` must have been read after
/// the responses arrived.
fn merge_reports(
    index: u32,
    group: &SlotGroup,
    served: &ServedSlots,
    responses: &Responses,
) -> Option<GroupUsage> {
    let reports = responses
        .iter()
        .filter(|(node, _)| group.is_served_by(**node, served))
        .filter_map(|(_, response)| response.groups.get(&index))
        .filter(|report| group.is_settled || report.lag_ns == 0);
    GroupUsage::merge(&reports.map(GroupUsage::from_proto).collect::<Vec<_>>())
}

/// Adds a group's usage to the buckets in `totals`. Any others have been deleted.
fn add_group(totals: &mut BTreeMap<u64, UsageCounters>, usage: GroupUsage) {
    for (id, mut counters) in usage.buckets {
        // Removing the parts of a closed upload may have to wait for an offline drive.
        if counters.uploads == 0 {
            counters.part_bytes = 0;
        }
        totals.entry(id).and_modify(|total| *total += counters);
    }
}

/// Sends a request to this node and to `nodes`.
pub(super) async fn query_nodes(
    topology: &Topology,
    admin_client: &NodeAdminClient,
    nodes: Vec<NodeId>,
    request: DriveUsageRequest,
) -> Responses {
    let mut calls = Vec::new();
    for node in nodes {
        if node != topology.node_id {
            let request = request.clone();
            calls.push(async move { (node, admin_client.call(node, request).await) });
        }
    }
    let (local, remote) = join(report_drive_usage(topology, request), join_all(calls)).await;
    let remote = remote.into_iter();
    let remote = remote.filter_map(|(node, response)| Some((node, response.ok()?)));
    remote.chain([(topology.node_id, local)]).collect()
}

/// Returns the other nodes that gossip reports as live.
pub(super) fn live_peers(admin_client: &NodeAdminClient) -> Vec<NodeId> {
    admin_client
        .live_peers()
        .map(|member| member.node)
        .collect()
}

/// Clears the time that advances with every round, so that an idle store writes no checkpoints.
fn to_checkpoint(snapshot: UsageSnapshot) -> UsageSnapshot {
    UsageSnapshot {
        until: None,
        ..snapshot
    }
}

/// Keeps the snapshot current whenever this node is the leader, read-only or the only node. Never
/// returns.
pub fn run_collector(
    cluster_state: Arc<ClusterState>,
    topology: Arc<Topology>,
    store: Arc<Store>,
    admin_client: NodeAdminClient,
    sender: watch::Sender<UsageSnapshot>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut collector = Collector::default();
        let mut is_first_round = true;
        let mut saved_at = Instant::now();
        let mut checkpoint = LocalCheckpoint::<UsageSnapshot>::load(&store, CHECKPOINT_KEY).await;
        let served = ServedSlotsCache::default();
        let read_layout = || served.get(&cluster_state.view().layout);
        let mut history = PositionHistory::new(read_layout(), Instant::now());
        loop {
            let state = cluster_state.view();
            let mut pause = ROUND_INTERVAL;
            // Followers track this too, because they can become the leader during a move.
            history.update(served.get(&state.layout), Instant::now());
            // A read-only node has no leader to fetch from, and needs the parity of the objects.
            if topology.is_single_node()
                || cluster_state.is_leader()
                || cluster_state.is_read_only()
            {
                let buckets = state.buckets.with_internal().map(|(_, id)| id.as_u64());
                let mut buckets: Vec<u64> = buckets.collect();
                buckets.sort_unstable();
                pause += PAUSE_PER_BUCKET * u32::try_from(buckets.len()).unwrap_or(u32::MAX);
                let query = |nodes, request| query_nodes(&topology, &admin_client, nodes, request);
                let peers = live_peers(&admin_client);
                let scope = RoundScope {
                    buckets,
                    history: &history,
                    read_layout: &read_layout,
                };
                collector
                    .run_round(scope, peers, query, &sender, cluster_state.now())
                    .await;
                let read_time = std::mem::take(&mut collector.read_time);
                pause = pause.max((read_time * PAUSE_PER_READ_TIME).min(MAX_PAUSE_FOR_READS));
            } else {
                collector = Collector::default();
            }
            drop(state);
            let snapshot = sender.borrow().clone();
            if std::mem::take(&mut is_first_round) && snapshot.counted_ms == 0 {
                // A better snapshot may have arrived by now.
                sender.send_if_modified(|known| {
                    (known.counted_ms == 0)
                        .then(|| known.clone_from(checkpoint.get()))
                        .is_some()
                });
            } else if collector.until.is_some() && saved_at.elapsed() >= CHECKPOINT_INTERVAL {
                saved_at = Instant::now();
                if let Err(error) = checkpoint.save(&store, to_checkpoint(snapshot)).await {
                    tracing::debug!(%error, "failed to save the usage snapshot");
                }
            }
            sleep(pause).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use layout::Layout;
    use proto::admin::UsageDrive;

    use super::*;

    /// What a node reports about bucket 1: set number, drives, lag in seconds, bytes.
    type Report = (u16, u32, u64, u64);

    struct Leader {
        collector: Collector,
        sender: watch::Sender<UsageSnapshot>,
        /// Requests for counters, as opposed to versions.
        reads: Cell<usize>,
        history: PositionHistory,
        /// The layout at the time of the responses.
        layout: Layout,
    }

    impl Leader {
        fn new() -> Self {
            let layout = Layout::new(8, 4, (0..16).map(NodeId::new));
            Self {
                collector: Collector::default(),
                sender: watch::Sender::new(UsageSnapshot::default()),
                reads: Cell::new(0),
                history: PositionHistory::new(ServedSlots::new(&layout).into(), Instant::now()),
                layout,
            }
        }

        /// Runs a round over two sets, with one node per report. Returns the bytes in bucket 1.
        async fn round(&mut self, version: u64, reports: &[Report]) -> u64 {
            let respond = |node: u32, report: Report, request: &DriveUsageRequest| {
                let (set, drives, lag, bytes) = report;
                let counters = UsageCounters {
                    bytes,
                    ..UsageCounters::default()
                };
                let usage = GroupUsage {
                    drives,
                    lag: Duration::from_secs(lag),
                    // Bucket 2 has been deleted.
                    buckets: [(1, counters), (2, counters)].into(),
                };
                let drive = u32::from(set) * 8 + node;
                let groups = (0..)
                    .zip(&request.groups)
                    .filter(|(_, group)| group.drives.contains(&drive));
                let response = DriveUsageResponse {
                    version,
                    groups: groups
                        .map(|(index, _)| (index, usage.clone().into_proto()))
                        .collect(),
                    drives: vec![UsageDrive {
                        number: drive,
                        stored_bytes: Vec::new(),
                    }],
                };
                (NodeId::new(node.into()), response)
            };
            let query = |_: Vec<NodeId>, request: DriveUsageRequest| {
                let is_read = request.first_bucket < request.end_bucket;
                self.reads.set(self.reads.get() + usize::from(is_read));
                let responses = (0..)
                    .zip(reports)
                    .map(|(node, report)| respond(node, *report, &request));
                std::future::ready(responses.collect())
            };
            let scope = RoundScope {
                buckets: vec![1, 3],
                history: &self.history,
                read_layout: &|| ServedSlots::new(&self.layout).into(),
            };
            self.collector
                .run_round(scope, Vec::new(), query, &self.sender, Timestamp::default())
                .await;
            let snapshot = self.sender.borrow();
            let bytes = snapshot.bytes(BucketId::from_u64(1)).version_bytes;
            assert_eq!(snapshot.total_bytes(), bytes);
            bytes
        }

        fn until(&self) -> Option<Instant> {
            self.sender.borrow().until
        }
    }

    #[tokio::test]
    async fn sums_sets_and_ignores_minority_of_stale_drives() {
        let first_set = [(0, 1, 0, 5), (0, 1, 0, 5), (0, 4, 0, 10), (0, 1, 0, 99)];
        let reports = [&first_set[..], &[(1, 4, 0, 200)]].concat();
        assert_eq!(Leader::new().round(1, &reports).await, 210);
    }

    #[tokio::test]
    async fn keeps_snapshot_while_no_drive_of_a_set_reports() {
        let mut leader = Leader::new();
        leader.round(1, &[(0, 4, 0, 10)]).await;
        assert_eq!(leader.sender.borrow().counted_ms, 0);
        assert_eq!(leader.round(1, &[(0, 4, 0, 10), (1, 1, 0, 20)]).await, 30);
        let until = leader.until();
        sleep(Duration::from_millis(2)).await;
        assert_eq!(leader.round(2, &[(0, 4, 0, 11)]).await, 30);
        assert_eq!(leader.until(), until);
    }

    #[tokio::test]
    async fn ignores_drives_that_lose_a_slot_during_the_round() {
        let mut leader = Leader::new();
        leader.layout.rows[0].drives[..2].copy_from_slice(&[8, 9].map(DriveNumber::new));
        let reports = [(0, 1, 0, 5), (0, 1, 0, 5), (0, 1, 0, 10), (1, 1, 0, 20)];
        assert_eq!(leader.round(1, &reports).await, 30);
    }

    #[tokio::test]
    async fn ignores_lagging_drives_that_have_just_received_their_slots() {
        let mut leader = Leader::new();
        leader.history = PositionHistory::new(Arc::default(), Instant::now());
        leader
            .history
            .update(ServedSlots::new(&leader.layout).into(), Instant::now());
        assert_eq!(leader.round(1, &[(0, 4, 1, 5), (1, 4, 0, 20)]).await, 0);
        assert_eq!(leader.round(1, &[(0, 4, 0, 10), (1, 4, 0, 20)]).await, 30);
    }

    #[tokio::test]
    async fn reads_no_counters_while_nothing_changes() {
        let mut leader = Leader::new();
        let reports = [(0, 4, 0, 10), (1, 4, 0, 20)];
        leader.round(1, &reports).await;
        let until = leader.until();
        sleep(Duration::from_millis(2)).await;
        leader.round(1, &reports).await;
        assert_eq!(leader.reads.get(), 1);
        assert!(leader.until() > until);
        leader.round(2, &reports).await;
        assert_eq!(leader.reads.get(), 2);
    }

    #[tokio::test]
    async fn checkpoint_changes_only_with_usage() {
        let mut leader = Leader::new();
        let mut checkpoints = Vec::new();
        // Writing a checkpoint raises the version.
        for (version, bytes) in [(1, 10), (1, 10), (2, 10), (3, 11)] {
            sleep(Duration::from_millis(2)).await;
            leader
                .round(version, &[(0, 4, 0, bytes), (1, 4, 0, 20)])
                .await;
            checkpoints.push(to_checkpoint(leader.sender.borrow().clone()));
        }
        checkpoints.dedup();
        assert_eq!(checkpoints.len(), 2);
    }

    #[tokio::test]
    async fn stops_querying_node_after_its_first_failure() {
        let queried = RefCell::new(Vec::new());
        // One more node fails with each request.
        let query = |mut nodes: Vec<NodeId>, _: DriveUsageRequest| {
            queried.borrow_mut().push(nodes.len());
            nodes.pop();
            let respond = |node: NodeId| (node, DriveUsageResponse::default());
            std::future::ready(nodes.into_iter().map(respond).collect::<Responses>())
        };
        let two_pages: Vec<u64> = (1..).take(COUNTERS_PER_RESPONSE + 1).collect();
        let nodes: Vec<NodeId> = (0..4).map(NodeId::new).collect();
        let sender = watch::Sender::new(UsageSnapshot::default());
        let mut collector = Collector::default();
        let scope = RoundScope {
            buckets: two_pages,
            history: &PositionHistory::new(Arc::default(), Instant::now()),
            read_layout: &Arc::default,
        };
        collector
            .run_round(scope, nodes, query, &sender, Timestamp::default())
            .await;
        assert_eq!(*queried.borrow(), [4, 3, 2]);
        assert!(collector.inputs.is_none(), "the round has to be repeated");
    }

    #[tokio::test(start_paused = true)]
    async fn lagging_counters_never_replace_newer_ones() {
        let mut leader = Leader::new();
        assert_eq!(leader.round(1, &[(0, 4, 0, 10), (1, 4, 0, 20)]).await, 30);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(leader.round(2, &[(0, 4, 3, 0), (1, 4, 0, 20)]).await, 30);
        let lagging = [(0, 4, 1, 50), (1, 4, 0, 20)];
        for _ in 0..2 {
            assert_eq!(leader.round(3, &lagging).await, 70);
            assert!(leader.until() <= Instant::now().checked_sub(Duration::from_secs(1)));
        }
    }
}
