//! The simulated cluster, the plan that a seed expands to, and the phases of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster_state::{ClusterState, Command, SNAPSHOT_INTERVAL_ENTRIES, Shared, State};
use drive::{
    Drive, DriveRecord, Fault, Identity, InlineFrames, MemoryDrive, RecordKey, RecordsRequest,
    VersionSelector,
};
use futures_util::FutureExt;
use layout::{Layout, Row};
use parking_lot::Mutex;
use proto::raft::{Response, StatusRequest};
use store::Versioning;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{BucketId, DeploymentId, DriveId, DriveNumber, Geometry, NamespaceId, NodeId, Slot};

use crate::catch_up::{self, Absence};
use crate::clients::{History, key, run_client};
use crate::drives::DriveBay;
use crate::foreign::ForeignWorkload;
use crate::moves::{self, MovePlan};
use crate::mutants::Mutant;
use crate::nemesis::{FaultSet, expire_staged_files, inject_faults, move_leases};
use crate::net::Net;
use crate::node::{Node, Services, assignment_of};
use crate::node_loss::{self, LossPlan};
use crate::object_lock::LockWorkload;
use crate::partial::{self, PartialPlan};
use crate::queue::{self, QueueOracle};
use crate::rng::Rng;
use crate::transport::node_id;
use crate::{capacity, handles, operators, oracles, width};

/// A run that exceeds this simulated time is considered hung.
const SIMULATED_TIME_MAX: Duration = Duration::from_secs(3_600);
/// The number of drives on which each node mirrors its Raft state.
pub(crate) const MIRRORS: usize = 3;

pub(crate) fn deployment() -> DeploymentId {
    DeploymentId::from_bytes([7; 16])
}

/// The topology, workload and faults of one run.
#[derive(Debug, Clone)]
pub(crate) struct SimulationPlan {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    pub(crate) sets: usize,
    pub(crate) geometry: Geometry,
    pub(crate) keys: usize,
    pub(crate) clients: usize,
    /// The number of operations per client.
    pub(crate) ops_per_client: usize,
    /// The maximum pause between a client's operations.
    pub(crate) think_max_ms: usize,
    pub(crate) delay_max_ms: usize,
    /// Whether the leases of all keys move constantly, so that many messages outlive a lease.
    pub(crate) lease_churn: bool,
    /// The `(set, index)` of the only drive that is corrupted or replaced, since other drives may
    /// already lack copies.
    pub(crate) victim: (usize, usize),
    /// Whether the width of the rows keeps changing.
    pub(crate) changes_width: bool,
    /// Whether the drives have a capacity, and run out of space.
    pub(crate) full_drives: bool,
    pub(crate) versioning: Versioning,
    /// Whether objects are encrypted.
    pub(crate) encrypted: bool,
    /// Caps the drives' scan pages, so that page boundaries are exercised with few keys.
    pub(crate) page_records: usize,
    /// Whether drives discard staged files while their commits are in flight.
    pub(crate) expires_staged: bool,
    /// Whether the victim loses acknowledged writes instead of being replaced.
    pub(crate) loses_writes: bool,
    /// Whether buckets are created and deleted.
    pub(crate) buckets: bool,
    /// Whether versioning is enabled on a bucket while one node is cut off from Raft.
    pub(crate) enables_versioning: bool,
    /// Whether further clients lock versions in another bucket and try to remove them.
    pub(crate) object_lock: bool,
    /// Whether further clients import foreign versions into another bucket, in any order.
    pub(crate) foreign_versions: bool,
    /// Whether all changes go through the durable queue.
    pub(crate) queue: bool,
    /// How often nodes update their view of which processes are live.
    pub(crate) gossip_interval: Duration,
    /// The maximum delay before a cluster state change reaches the store.
    pub(crate) lag_max_ms: usize,
    pub(crate) snapshot_every: u64,
    /// How often maintenance checks for work.
    pub(crate) poll_interval: Duration,
    pub(crate) faults: FaultSet,
    /// If set, this permanent loss replaces the usual clients and faults.
    pub(crate) loss: Option<LossPlan>,
    /// If set, this restart of a filled cluster replaces them.
    pub(crate) absence: Option<Absence>,
    /// If set, this partial failure replaces them.
    pub(crate) partial: Option<PartialPlan>,
    /// If set, there are more drives than a row has positions, and the positions move.
    pub(crate) moves: Option<MovePlan>,
    pub(crate) mutant: Option<Mutant>,
}

impl SimulationPlan {
    /// Returns a plan for bugs that need several lease transfers within one request.
    ///
    /// Most such plans enable versioning, because each version's `prev` reveals what its
    /// leaseholder had seen.
    pub(crate) fn with_lease_churn(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 9);
        let (nodes, data, parity) = rng.pick(&[(3, 1, 2), (3, 1, 2), (3, 1, 2), (4, 2, 2)]);
        Self {
            nodes,
            sets: 1,
            geometry: Geometry::new(data, parity).unwrap(),
            victim: (0, rng.below(nodes)),
            keys: rng.pick(&[1, 2, 3]),
            clients: 8,
            ops_per_client: 16,
            think_max_ms: rng.pick(&[100, 200]),
            delay_max_ms: rng.pick(&[5, 10]),
            lease_churn: true,
            changes_width: false,
            versioning: if rng.one_in(4) {
                Versioning::Off
            } else {
                Versioning::Enabled
            },
            buckets: false,
            enables_versioning: false,
            lag_max_ms: rng.pick(&[5, 50, 200]),
            poll_interval: rng.millis(10, 200),
            faults: FaultSet::for_lease_churn(&mut rng),
            ..Self::new(seed)
        }
    }

    pub(crate) fn has_fixed_layout(&self) -> bool {
        self.moves.is_none() && !self.changes_width
    }

    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 0);
        // Nodes, data and parity shards.
        let shapes = [
            (2, 2, 2),
            (3, 1, 2),
            (3, 2, 1),
            (4, 2, 2),
            (4, 3, 1),
            (3, 3, 3),
        ];
        let (nodes, data, parity) = rng.pick(&shapes);
        let sets = 1 + usize::from(rng.one_in(4));
        Self {
            seed,
            nodes,
            sets,
            geometry: Geometry::new(data, parity).unwrap(),
            victim: (rng.below(sets), rng.below(usize::from(data + parity))),
            keys: rng.pick(&[1, 1, 2, 3, 5]),
            clients: 2 + rng.below(4),
            ops_per_client: 10 + rng.below(20),
            think_max_ms: rng.pick(&[50, 300, 1_000]),
            delay_max_ms: rng.pick(&[1, 10, 60]),
            lease_churn: false,
            changes_width: sets > 1 && !rng.one_in(3),
            full_drives: false,
            versioning: if rng.one_in(4) {
                Versioning::Enabled
            } else {
                Versioning::Off
            },
            // One in four. Derived from the seed, not the RNG, so that recorded mutant seeds stay
            // valid.
            encrypted: matches!(seed % 8, 0 | 7),
            page_records: if matches!(seed % 8, 5 | 6) {
                1
            } else {
                usize::MAX
            },
            // For the same reason, these remainders avoid all seeds that were recorded earlier.
            expires_staged: matches!(seed % 23, 0 | 2 | 6 | 16 | 22),
            loses_writes: matches!(seed % 29, 0 | 5 | 13 | 14),
            enables_versioning: matches!(seed % 31, 2 | 6),
            object_lock: false,
            foreign_versions: false,
            queue: false,
            buckets: rng.one_in(8),
            gossip_interval: rng.millis(50, 250),
            lag_max_ms: rng.pick(&[5, 200, 1_500]),
            snapshot_every: if rng.one_in(4) {
                20
            } else {
                SNAPSHOT_INTERVAL_ENTRIES
            },
            poll_interval: rng.millis(50, 1_000),
            faults: FaultSet::new(&mut rng),
            loss: None,
            absence: None,
            partial: None,
            moves: None,
            mutant: None,
        }
    }
}

pub(crate) struct World {
    pub(crate) plan: SimulationPlan,
    pub(crate) net: Arc<Net>,
    /// The data drive bays, by set and drive index.
    pub(crate) bays: Vec<Vec<Arc<DriveBay>>>,
    /// The bays of the drives that store Raft state, by node.
    pub(crate) mirrors: Vec<Vec<Arc<DriveBay>>>,
    /// The cluster state at each Raft index, from the first node observed there.
    pub(crate) states: Mutex<BTreeMap<u64, Arc<State>>>,
    pub(crate) queue: Arc<QueueOracle>,
    bucket: OnceLock<BucketId>,
    nodes: Mutex<Vec<Option<Arc<Node>>>>,
    /// The source of unique drive IDs.
    drives_created: Mutex<u8>,
    fault_free: AtomicBool,
    /// Each of these two faults happens at most once per run.
    pub(crate) drive_replaced: AtomicBool,
    pub(crate) raft_state_wiped: AtomicBool,
    /// The drives that the next schedule of moves declares lost.
    pub(crate) lost_drives: Mutex<BTreeSet<DriveNumber>>,
    /// A node that cannot be started.
    pub(crate) destroyed_node: Mutex<Option<usize>>,
}

impl World {
    pub(crate) fn new(plan: SimulationPlan) -> Arc<Self> {
        let net = Net::new(&plan);
        let world = Self {
            mirrors: Vec::new(),
            states: Mutex::default(),
            queue: Arc::default(),
            bucket: OnceLock::new(),
            raft_state_wiped: AtomicBool::new(false),
            nodes: Mutex::new((0..plan.nodes).map(|_| None).collect()),
            drives_created: Mutex::new(0),
            fault_free: AtomicBool::new(true),
            drive_replaced: AtomicBool::new(false),
            bays: Vec::new(),
            lost_drives: Mutex::default(),
            destroyed_node: Mutex::default(),
            net,
            plan,
        };
        let plan = &world.plan;
        let width = plan.geometry.drives();
        let bay = |number| {
            let (set, drive_index) = (number / width, number % width);
            let node = plan.moves.map_or(set + drive_index, |_| number) % plan.nodes;
            DriveBay::new(node, set, drive_index, world.new_drive(set, drive_index))
        };
        let drives = plan.moves.map_or(plan.sets * width, |moves| moves.drives);
        let bays = Vec::from_iter((0..drives).map(bay));
        let bays = bays.chunks(width).map(<[_]>::to_vec).collect();
        let mirror = |node| {
            (0..MIRRORS)
                .map(|drive_index| {
                    DriveBay::new(node, 0, drive_index, world.new_drive(0, drive_index))
                })
                .collect()
        };
        let mirrors = (0..world.plan.nodes).map(mirror).collect();
        Arc::new(Self {
            bays,
            mirrors,
            ..world
        })
    }

    /// Starts all nodes, bootstraps the cluster and creates the bucket.
    pub(crate) async fn bootstrap(self: &Arc<Self>) {
        (0..self.plan.nodes).for_each(|node| self.start(node));
        self.wait_until(|| self.cluster_state(0).is_some()).await;
        let cluster_state = self.cluster_state(0).unwrap();
        let bootstrap = Command::Bootstrap {
            deployment: deployment().to_string(),
            drives: self
                .bays
                .iter()
                .flatten()
                .map(|bay| assignment_of(&bay.drive()))
                .collect(),
            layout: Box::new(self.initial_layout()),
        };
        for command in [bootstrap, operators::create_bucket("bucket", 0)] {
            cluster_state.propose(command).await.unwrap();
        }
        self.bucket
            .get_or_init(|| cluster_state.view().buckets["bucket"].id());
        self.wait_until(|| self.is_fully_serving()).await;
        if self.plan.faults.raft_wipe {
            // Until all nodes are voters, wiping one node's Raft state could lose the majority.
            self.wait_until(|| {
                self.serving()
                    .iter()
                    .all(|services| is_raft_voter(&services.cluster_state))
            })
            .await;
        }
    }

    fn initial_layout(&self) -> Layout {
        let geometry = self.plan.geometry;
        let [width, parity] =
            [geometry.drives(), geometry.parity()].map(|count| count.try_into().unwrap());
        let racks = self.plan.moves.map_or(1, |moves| moves.racks as u64);
        let mut layout = Layout::new(
            width,
            parity,
            self.bays.iter().flatten().map(|bay| node_id(bay.node)),
        );
        for entry in layout.drives.iter_mut().filter(|_| racks > 1) {
            entry.labels.rack = (entry.node.as_u64() % racks).to_string();
        }
        layout
    }

    /// Returns the newest layout that any node has applied.
    pub(crate) fn layout(&self) -> Shared<Layout> {
        self.states
            .lock()
            .values()
            .next_back()
            .unwrap()
            .layout
            .clone()
    }

    /// Returns the bay of a drive.
    pub(crate) fn bay(&self, drive: DriveNumber) -> &Arc<DriveBay> {
        self.bays.iter().flatten().nth(drive.index()).unwrap()
    }

    /// Returns the rows that may store a key, with their namespaces. While the layout is fixed, it
    /// returns all rows.
    pub(crate) fn rows(&self, number: usize) -> Vec<(NamespaceId, Vec<Arc<DriveBay>>)> {
        if self.plan.has_fixed_layout() {
            return self
                .bays
                .iter()
                .map(|set| (NamespaceId::ZERO, set.clone()))
                .collect();
        }
        let bays = |row: &Row| {
            row.drives
                .iter()
                .map(|drive| Arc::clone(self.bay(*drive)))
                .collect()
        };
        width::rows_of(&self.layout(), self.slot(number))
            .map(|(namespace, row)| (namespace, bays(row)))
            .collect()
    }

    pub(crate) fn contended_slots(&self) -> impl Iterator<Item = Slot> {
        (0..self.plan.keys).map(|number| self.slot(number))
    }

    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        while !condition() {
            sleep(self.plan.gossip_interval).await;
        }
    }

    /// The bucket of the keys that clients contend for.
    pub(crate) fn bucket(&self) -> BucketId {
        *self.bucket.get().unwrap()
    }

    pub(crate) fn slot(&self, number: usize) -> Slot {
        placement::locate(deployment(), self.bucket(), &key(number)).slot
    }

    /// Returns keys of another bucket in the slots of the main workload, whose leases the fault
    /// injection moves.
    pub(crate) fn contended_keys(&self, bucket: BucketId) -> Vec<usize> {
        let slot_of = |number| placement::locate(deployment(), bucket, &key(number)).slot;
        let in_slot = |slot| (0..usize::MAX).find(|number| slot_of(*number) == slot);
        self.contended_slots().filter_map(in_slot).collect()
    }

    /// Creates an empty drive with a new ID.
    pub(crate) fn new_drive(&self, set: usize, drive_index: usize) -> MemoryDrive {
        let number = {
            let mut drives = self.drives_created.lock();
            *drives += 1;
            *drives
        };
        let identity = Identity {
            deployment: deployment(),
            drive: DriveId::from_bytes([number; 16]),
            number: DriveNumber::from_index(set * self.plan.geometry.drives() + drive_index)
                .unwrap(),
        };
        let drive = MemoryDrive::new(identity, self.plan.seed ^ u64::from(number));
        if self.plan.mutant == Some(Mutant::NoSync) {
            drive.inject_fault(Fault::IgnoreSync);
        }
        drive
    }

    /// Starts a process on a node that has none.
    pub(crate) fn start(self: &Arc<Self>, node: usize) {
        if *self.destroyed_node.lock() == Some(node) {
            return;
        }
        self.nodes.lock()[node].get_or_insert_with(|| {
            let started = Arc::<Node>::default();
            tokio::spawn(Arc::clone(&started).run(Arc::clone(self), self.net.start(node)));
            started
        });
    }

    /// Simulates a crash or power cut of a node. Unacknowledged drive writes may be lost.
    pub(crate) fn kill(&self, node: usize) {
        self.net.kill(node);
        self.nodes.lock()[node] = None;
        let node_bays = self.all_bays().filter(|bay| bay.node == node);
        for bay in node_bays {
            if self.plan.loses_writes && self.plan.mutant != Some(Mutant::NoSync) {
                bay.roll_back();
            }
            bay.drive().crash();
            bay.export(None);
        }
    }

    pub(crate) fn all_bays(&self) -> impl Iterator<Item = &Arc<DriveBay>> {
        self.bays.iter().chain(&self.mirrors).flatten()
    }

    pub(crate) fn cluster_state(&self, node: usize) -> Option<Arc<ClusterState>> {
        self.nodes.lock()[node]
            .as_ref()?
            .cluster_state
            .get()
            .cloned()
    }

    pub(crate) fn services(&self, node: usize) -> Option<Arc<Services>> {
        self.nodes.lock()[node].as_ref()?.services.get().cloned()
    }

    pub(crate) fn serving(&self) -> Vec<Arc<Services>> {
        (0..self.plan.nodes)
            .filter_map(|node| self.services(node))
            .collect()
    }

    /// Returns whether every node is serving and every slot has a leaseholder.
    pub(crate) fn is_fully_serving(&self) -> bool {
        let serving = self.serving();
        let is_held = |slot| {
            serving
                .iter()
                .any(|services| services.store.holds_lease(slot))
        };
        serving.len() == self.plan.nodes && Slot::all().all(is_held)
    }

    /// Returns whether fault injection has not started or has ended.
    pub(crate) fn is_fault_free(&self) -> bool {
        self.fault_free.load(Ordering::Relaxed)
    }

    /// Returns a drive's records of a key, or `None` if the read fails or would block.
    pub(crate) fn records(
        &self,
        drive: &MemoryDrive,
        namespace: NamespaceId,
        number: usize,
    ) -> Option<Vec<DriveRecord>> {
        let request = RecordsRequest {
            raise_fence: None,
            slot: self.slot(number).in_namespace(namespace),
            record_key: Arc::new(
                RecordKey::object(self.bucket(), &key(number)).in_namespace(namespace),
            ),
            selector: VersionSelector::All,
            frames: InlineFrames::All,
            membership: types::Epoch::default(),
        };
        Some(drive.read_records(request).now_or_never()?.ok()?.to_vec())
    }
}

/// Returns whether a node reports itself as a Raft voter.
pub(crate) fn is_raft_voter(cluster_state: &ClusterState) -> bool {
    let response = cluster_state
        .handle_request(NodeId::new(0), StatusRequest::default().into())
        .now_or_never();
    matches!(response.unwrap().unwrap(), Response::GetStatus(status) if status.can_vote)
}

/// Runs one simulation. Returns a summary of its trace, or the violation.
pub(crate) async fn run(plan: SimulationPlan) -> Result<String, String> {
    if let Some(Mutant::Disabled(rule)) = plan.mutant {
        quorum::disable_rule(rule);
    }
    crypto::detect_nonce_reuse();
    let world = World::new(plan);
    let result = match (world.plan.loss, world.plan.absence, world.plan.partial) {
        (.., Some(plan)) => timeout(SIMULATED_TIME_MAX, Box::pin(partial::run(&world, plan))).await,
        (Some(loss), ..) => {
            timeout(SIMULATED_TIME_MAX, Box::pin(node_loss::run(&world, loss))).await
        }
        (_, Some(absence), _) => {
            timeout(SIMULATED_TIME_MAX, Box::pin(catch_up::run(&world, absence))).await
        }
        (None, None, None) => {
            let phases = async {
                run_phases(&world).await?;
                let drives = world.plan.geometry.drives();
                let victim = world.plan.victim.1;
                queue::check(&world, (victim..drives).chain(0..victim)).await
            };
            timeout(SIMULATED_TIME_MAX, phases).await
        }
    };
    oracles::log_drive_contents(&world);
    world.net.check_violations()?;
    result.map_err(|_| "the simulation timed out")??;
    let trace = world.net.trace();
    // Break the reference cycles between the world and its nodes.
    (0..world.plan.nodes).for_each(|node| world.kill(node));
    Ok(trace)
}

/// Starts the tasks that inject faults.
fn start_nemesis(world: &Arc<World>) -> JoinSet<()> {
    let plan = &world.plan;
    let mut nemesis = JoinSet::new();
    let rng = |stream| Rng::new(plan.seed, stream);
    nemesis.spawn(move_leases(Arc::clone(world), rng(2)));
    for stream in [4, 7] {
        nemesis.spawn(inject_faults(Arc::clone(world), rng(stream)));
    }
    moves::start_nemesis(world, &mut nemesis);
    if plan.changes_width {
        nemesis.spawn(width::change_widths(Arc::clone(world), rng(75)));
    }
    if plan.full_drives {
        nemesis.spawn(capacity::change_limits(Arc::clone(world), rng(76)));
    }
    if plan.expires_staged {
        nemesis.spawn(expire_staged_files(Arc::clone(world), rng(8)));
    }
    nemesis
}

/// Starts the clients and operators of the main bucket.
fn spawn_clients(
    clients: &mut JoinSet<Result<(), String>>,
    world: &Arc<World>,
    history: &Arc<History>,
) {
    let plan = &world.plan;
    let rng = |stream: usize| Rng::new(plan.seed, u64::try_from(stream).unwrap());
    for client in 0..plan.clients {
        clients.spawn(run_client(
            Arc::clone(world),
            Arc::clone(history),
            rng(10 + client),
        ));
    }
    for operator in 0..if plan.buckets { 4 } else { 1 } {
        clients.spawn(operators::run_operator(
            Arc::clone(world),
            Arc::clone(history),
            rng(20 + operator),
        ));
    }
    if plan.enables_versioning {
        let world = Arc::clone(world);
        let history = Arc::clone(history);
        clients.spawn(operators::check_versioning_with_stale_node(
            world,
            history,
            rng(30),
        ));
    }
}

async fn run_phases(world: &Arc<World>) -> Result<(), String> {
    let plan = &world.plan;
    let history = &Arc::new(History::new(world.plan.keys));
    let rng = |stream: usize| Rng::new(plan.seed, u64::try_from(stream).unwrap());
    if plan.moves.is_some() {
        node_loss::bootstrap(world).await?;
        sleep(node_loss::DETECTION_DELAY).await;
    } else {
        world.bootstrap().await;
    }
    let locks = LockWorkload::prepare(world, history).await;
    let imports = ForeignWorkload::prepare(world, history).await;
    for number in 0..plan.keys {
        tokio::spawn(oracles::monitor_copies(Arc::clone(world), number));
    }
    let tasks = oracles::alive_tasks();
    world.fault_free.store(false, Ordering::Relaxed);
    let mut clients = JoinSet::new();
    spawn_clients(&mut clients, world, history);
    if let Some(locks) = &locks {
        for client in 0..plan.clients {
            clients.spawn(Arc::clone(locks).run_client(rng(40 + client)));
        }
    }
    if let Some(imports) = &imports {
        for client in 0..plan.clients {
            clients.spawn(Arc::clone(imports).run_client(rng(60 + client)));
        }
    }
    let mut nemesis = start_nemesis(world);
    // Faults stop after this period, so that blocked clients can finish.
    let fault_period = sleep(Duration::from_millis(
        (5_000 + plan.ops_per_client * plan.think_max_ms) as u64,
    ));
    let mut work = async || {
        while let Some(result) = clients.join_next().await {
            result.unwrap()?;
        }
        Ok::<(), String>(())
    };
    tokio::select! {
        result = work() => result?,
        () = fault_period => {}
    }
    nemesis.shutdown().await;
    world.clear_faults();
    capacity::lift_limits(world);
    world.fault_free.store(true, Ordering::Relaxed);
    work().await?;
    // An operator's last action may have cut a node off from Raft.
    (0..plan.nodes).for_each(|node| world.net.block_raft(node, Duration::ZERO));
    moves::end_losses(world).await?;
    oracles::read_while_degraded(world, history).await?;
    if plan.full_drives {
        capacity::check_change_ends(world).await?;
    }
    oracles::check_healed(world).await?;
    if plan.full_drives {
        capacity::check_nothing_staged(world).await?;
    }
    // Tasks of killed processes may block forever, but further work must not add to them.
    oracles::check_quiescent(world, (!world.net.has_restarts()).then_some(tasks)).await?;
    let tasks = oracles::alive_tasks();
    if let Some(locks) = &locks {
        locks.check_all().await?;
    }
    if let Some(imports) = &imports {
        imports.check_all().await?;
    }
    oracles::final_reads(world, history).await?;
    history.check_linearizable()?;
    oracles::check_quiescent(world, Some(tasks)).await?;
    handles::check_all_closed(&world.net).await
}
