//! Simulations that permanently lose one failure domain during writes, at production shapes.
//!
//! The failure domain is a node, or a drive if there is only one node. `README.md` describes the
//! phases, and `availability.rs` has the clients and the oracle.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Fault, MemoryDrive, RecordKey, Status};
use placement::StorageClasses;
use store::Versioning;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::{Geometry, SequenceNumber, Slot};

use crate::availability::Workload;
use crate::drives::DriveBay;
use crate::nemesis::FaultSet;
use crate::rng::Rng;
use crate::world::{SimulationPlan, World, is_raft_voter};
use crate::{oracles, queue};

/// The simulated layouts. A seed's remainder selects one.
pub(crate) const SHAPES: [Shape; 5] = [
    Shape::new(4, 4),
    Shape::new(3, 4),
    Shape::new(4, 1),
    Shape::new(8, 2),
    Shape::new(1, 4),
];
/// Keys per simulation. Each has one writer.
const KEYS: usize = 8;
/// The most operations per writer.
const WRITES_PER_KEY: usize = 4;
/// The size limit of the Raft group.
const RAFT_VOTERS_MAX: usize = 7;
/// How long the running nodes may take to share all slots among themselves.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it takes until every node has noticed a change of a drive's status.
pub(crate) const DETECTION_DELAY: Duration = Duration::from_secs(1);
/// How long replacement drives may take to become voters.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(120);

/// A deployment with one erasure set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    nodes: usize,
    drives_per_node: usize,
}

impl Shape {
    const fn new(nodes: usize, drives_per_node: usize) -> Self {
        Self {
            nodes,
            drives_per_node,
        }
    }

    pub(crate) fn for_seed(seed: u64) -> Self {
        SHAPES[usize::try_from(seed % SHAPES.len() as u64).unwrap()]
    }

    fn drives(self) -> usize {
        self.nodes * self.drives_per_node
    }

    /// The number of failure domains. Drive `i` belongs to domain `i % domains`.
    fn domains(self) -> usize {
        if self.nodes == 1 {
            self.drives()
        } else {
            self.nodes
        }
    }

    fn default_geometry(self) -> Geometry {
        StorageClasses::new(self.drives(), None, None)
            .unwrap()
            .standard
    }
}

impl fmt::Debug for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.nodes, self.drives_per_node)
    }
}

/// A step of a write, at which the loss can be aimed.
pub(crate) enum WriteEvent {
    /// One more drive has made a record durable.
    Stored {
        slot: Slot,
        record: (Arc<RecordKey>, SequenceNumber),
    },
    /// A client has received a successful response.
    Acknowledged,
}

/// When the loss happens. It happens at the latest when the last writer finishes.
#[derive(Debug, Clone, Copy)]
enum Trigger {
    /// After `acks` acknowledgements, as soon as a record reaches `copies` drives. With
    /// `from_victim`, only records that the lost node commits count.
    MidCommit {
        acks: usize,
        copies: usize,
        from_victim: bool,
    },
    /// This long after that many acknowledgements.
    AfterAck { acks: usize, delay: Duration },
    /// When the last writer finishes.
    AfterLastWrite,
}

#[derive(Debug, Clone, Copy)]
enum DriveFault {
    Offline,
    /// Reports itself online but completes no request, and goes offline after this long.
    Hung(Duration),
    /// Completes its commits at this interval.
    Slow(Duration),
}

/// A drive outside the lost domain that is faulty from before the first write.
#[derive(Debug, Clone, Copy)]
struct FaultyDrive {
    index: usize,
    fault: DriveFault,
    /// Whether the fault lasts until the rebuild is complete. Otherwise the drive recovers at the
    /// instant of the loss, without the writes that it has missed.
    persists: bool,
}

/// The faults of one simulation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LossPlan {
    shape: Shape,
    /// The failure domain that is lost.
    victim: usize,
    trigger: Trigger,
    /// Whether all other nodes lose power at the same instant, and restart.
    power_cut: bool,
    /// Whether the messages in flight from a killed node are dropped.
    drops_messages: bool,
    faulty_drive: Option<FaultyDrive>,
    /// Whether the replacement starts before any check has touched the interrupted keys.
    replaces_at_once: bool,
}

impl LossPlan {
    fn new(shape: Shape, rng: &mut Rng) -> Self {
        let domains = shape.domains();
        let victim = rng.below(domains);
        let unavailable = shape.drives() / domains + 1;
        let keeps_majority = shape.drives() - unavailable > shape.drives() / 2;
        let faulty_drive = rng.one_in(2).then(|| {
            let fault = match rng.below(3) {
                0 => DriveFault::Offline,
                1 => DriveFault::Hung(rng.millis(200, 5_000)),
                _ => DriveFault::Slow(rng.millis(50, 1_000)),
            };
            let may_persist = keeps_majority || matches!(fault, DriveFault::Slow(_));
            FaultyDrive {
                index: (victim + 1 + rng.below(domains - 1)) % domains,
                fault,
                persists: may_persist && rng.one_in(2),
            }
        });
        // A write that starts before a hang is detected has the default W = k + f, which covers the
        // lost domain but not the hung drive as well. The guarantee applies once it is acknowledged.
        let has_second_fault = faulty_drive
            .is_some_and(|drive| drive.persists && matches!(drive.fault, DriveFault::Hung(_)));
        let acks = 1 + rng.below(KEYS * (WRITES_PER_KEY - 1));
        let trigger = match rng.below(8) {
            _ if has_second_fault => Trigger::AfterLastWrite,
            0 | 1 => Trigger::AfterAck {
                acks,
                delay: Duration::ZERO,
            },
            2 => Trigger::AfterAck {
                acks,
                delay: rng.millis(1, 150),
            },
            _ => Trigger::MidCommit {
                acks,
                copies: shape.drives() - 1 - rng.below(shape.drives() / 2 + 1),
                from_victim: shape.nodes > 1 && !rng.one_in(3),
            },
        };
        Self {
            shape,
            victim,
            trigger,
            power_cut: rng.one_in(2),
            drops_messages: !rng.one_in(4),
            faulty_drive,
            replaces_at_once: rng.one_in(4),
        }
    }

    fn lost_node(&self) -> Option<usize> {
        (self.shape.nodes > 1).then_some(self.victim)
    }

    fn surviving_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.shape.nodes).filter(|node| Some(*node) != self.lost_node())
    }

    fn lost_drives<'a>(&self, world: &'a World) -> impl Iterator<Item = &'a Arc<DriveBay>> {
        world.bays[0]
            .iter()
            .skip(self.victim)
            .step_by(self.shape.domains())
    }
}

impl SimulationPlan {
    /// Derives a node loss simulation from a seed.
    pub(crate) fn node_loss(seed: u64) -> Self {
        use Versioning::{Enabled, Off, Suspended};
        let shape = Shape::for_seed(seed);
        let mut rng = Rng::new(seed, 40);
        Self {
            loss: Some(LossPlan::new(shape, &mut rng)),
            nodes: shape.nodes,
            sets: 1,
            geometry: shape.default_geometry(),
            keys: KEYS,
            ops_per_client: WRITES_PER_KEY,
            delay_max_ms: rng.pick(&[2, 5, 10]),
            versioning: rng.pick(&[Off, Off, Off, Enabled, Enabled, Suspended]),
            changes_width: false,
            loses_writes: false,
            gossip_interval: Duration::from_millis(250),
            poll_interval: rng.millis(200, 1_000),
            faults: FaultSet::default(),
            ..Self::new(seed)
        }
    }
}

/// Runs one simulation. The error names the phase and the violation.
pub(crate) async fn run(world: &Arc<World>, loss: LossPlan) -> Result<(), String> {
    tracing::debug!(?loss, versioning = ?world.plan.versioning, "starting node loss simulation");
    let mut rng = Rng::new(world.plan.seed, 41);
    bootstrap(world).await?;
    let mut drive_fault = JoinSet::new();
    if let Some(faulty) = loss.faulty_drive {
        drive_fault.spawn(faulty.inject(Arc::clone(world)));
        if matches!(faulty.fault, DriveFault::Offline) {
            sleep(DETECTION_DELAY).await;
        }
    }
    let workload = Workload::new(world);
    let mut clients = write_until_loss(world, &loss, &workload).await;
    if let Some(faulty) = loss.faulty_drive.filter(|faulty| !faulty.persists) {
        drive_fault.abort_all();
        faulty.recover(world);
    }
    for node in loss.surviving_nodes().filter(|_| loss.power_cut) {
        sleep(rng.millis(0, 100)).await;
        world.start(node);
    }
    if !loss.replaces_at_once {
        let outage = async {
            wait_for_leases(world, loss.surviving_nodes().count()).await?;
            while clients.join_next().await.is_some() {}
            if loss
                .faulty_drive
                .is_some_and(|drive| matches!(drive.fault, DriveFault::Hung(_)))
            {
                drive_fault.join_next().await;
            }
            sleep(DETECTION_DELAY).await;
            // A write can unblock a key, so the other half is left for the rebuild to resolve.
            workload.check_availability(0..KEYS / 2).await
        };
        run_phase(world, "outage", outage).await?;
    }
    run_phase(world, "rebuild", replace_and_rebuild(world, &loss)).await?;
    clients.join_all().await;
    drive_fault.abort_all();
    if let Some(faulty) = loss.faulty_drive {
        faulty.recover(world);
    }
    let recovered = async {
        wait_for_leases(world, loss.shape.nodes).await?;
        oracles::check_healed(world).await?;
        workload.check_availability(KEYS / 2..KEYS).await
    };
    run_phase(world, "after rebuild", recovered).await?;
    run_phase(world, "queue", check_queue(world, &loss)).await
}

/// Replaces a second failure domain, then delivers the queue's backlog from the rebuilt drives.
async fn check_queue(world: &Arc<World>, first: &LossPlan) -> Result<(), String> {
    if !world.plan.queue {
        return Ok(());
    }
    let second = LossPlan {
        victim: (first.victim + 1) % first.shape.domains(),
        ..*first
    };
    // The first replacement must be a Raft voter before another node loses its state.
    wait_until_fault_tolerant(world).await?;
    second.lost_node().inspect(|node| world.kill(*node));
    replace_and_rebuild(world, &second).await?;
    wait_until_fault_tolerant(world).await?;
    let rebuilt = first.lost_drives(world).chain(second.lost_drives(world));
    let rebuilt: Vec<_> = rebuilt.map(|bay| bay.drive_index).collect();
    let others = (0..first.shape.drives()).filter(|index| !rebuilt.contains(index));
    queue::check(world, rebuilt.iter().copied().chain(others)).await
}

async fn run_phase(
    world: &World,
    phase: &str,
    work: impl Future<Output = Result<(), String>>,
) -> Result<(), String> {
    tracing::debug!(at = ?world.net.elapsed(), phase, "starting phase");
    let result = work.await;
    result.map_err(|error| format!("{phase}, at {:?}: {error}", world.net.elapsed()))
}

/// Starts the cluster and waits until it tolerates the loss of a node.
pub(crate) async fn bootstrap(world: &Arc<World>) -> Result<(), String> {
    world.bootstrap().await;
    wait_until_fault_tolerant(world).await
}

async fn wait_until_fault_tolerant(world: &World) -> Result<(), String> {
    let voters = || {
        world
            .serving()
            .iter()
            .filter(|node| is_raft_voter(&node.cluster_state))
            .count()
    };
    world
        .wait_until(|| voters() >= world.plan.nodes.min(RAFT_VOTERS_MAX))
        .await;
    wait_for_leases(world, world.plan.nodes).await
}

/// Waits until `nodes` nodes are serving and each holds its share of the slots.
pub(crate) async fn wait_for_leases(world: &World, nodes: usize) -> Result<(), String> {
    let total = usize::from(Slot::COUNT);
    let is_balanced = || {
        let mut held = 0;
        for node in world.serving() {
            let slots = Slot::all();
            let share = slots.filter(|slot| node.store.holds_lease(*slot)).count();
            if !(total / nodes..=total.div_ceil(nodes)).contains(&share) {
                return false;
            }
            held += share;
        }
        held == total
    };
    let balanced = timeout(FAILOVER_TIMEOUT, world.wait_until(is_balanced)).await;
    balanced.map_err(|_| format!("the slots were not leased to the {nodes} running nodes"))
}

/// Starts the clients and injects the loss. Returns the writers that are still running.
async fn write_until_loss(world: &World, loss: &LossPlan, workload: &Arc<Workload>) -> JoinSet<()> {
    let is_healthy = |index| loss.faulty_drive.is_none_or(|faulty| faulty.index != index);
    let healthy = || {
        world.bays[0]
            .iter()
            .filter(|bay| is_healthy(bay.drive_index))
    };
    let mut writers = JoinSet::new();
    let mut background = JoinSet::new();
    let mut rng = Rng::new(world.plan.seed, 42);
    for bay in healthy() {
        background.spawn(batch_commits(bay.drive(), rng.millis(2, 12)));
    }
    let events = world.net.subscribe_to_writes();
    for key in 0..KEYS {
        writers.spawn(Arc::clone(workload).run_writer(key));
    }
    background.spawn(Arc::clone(workload).run_reader());
    tokio::select! {
        biased;
        () = wait_for_trigger(world, loss, events) => {}
        () = async { while writers.join_next().await.is_some() {} } => {}
    }
    tracing::debug!(at = ?world.net.elapsed(), victim = loss.victim, "losing failure domain");
    workload.wind_down();
    for bay in loss.lost_drives(world) {
        bay.drive().inject_fault(Fault::Offline);
    }
    for node in
        (0..loss.shape.nodes).filter(|node| loss.power_cut || loss.lost_node() == Some(*node))
    {
        if loss.drops_messages {
            world.net.drop_messages_from(node);
        }
        world.kill(node);
    }
    background.abort_all();
    healthy().for_each(|bay| bay.drive().clear_fault(Fault::LateCommits));
    writers
}

async fn wait_for_trigger(
    world: &World,
    loss: &LossPlan,
    mut events: UnboundedReceiver<WriteEvent>,
) {
    let mut acknowledged = 0;
    let mut stored = HashMap::new();
    while let Some(event) = events.recv().await {
        match (event, loss.trigger) {
            (WriteEvent::Acknowledged, Trigger::AfterAck { acks, delay })
                if acknowledged + 1 == acks =>
            {
                if !delay.is_zero() {
                    sleep(delay).await;
                }
                return;
            }
            (WriteEvent::Acknowledged, _) => acknowledged += 1,
            (
                WriteEvent::Stored { slot, record },
                Trigger::MidCommit {
                    acks,
                    copies,
                    from_victim,
                },
            ) => {
                let count = stored.entry(record).or_insert(0);
                *count += 1;
                let is_target = !from_victim
                    || world
                        .services(loss.victim)
                        .is_some_and(|victim| victim.store.holds_lease(slot));
                if is_target && acknowledged >= acks && *count == copies {
                    return;
                }
            }
            (WriteEvent::Stored { .. }, _) => {}
        }
    }
}

/// Makes commits durable in batches, so that a power cut can interrupt those of local drives too.
async fn batch_commits(drive: MemoryDrive, interval: Duration) {
    loop {
        drive.inject_fault(Fault::LateCommits);
        sleep(interval).await;
        drive.clear_fault(Fault::LateCommits);
    }
}

/// Takes a drive offline and fails the requests in its queue.
fn take_offline(drive: &MemoryDrive) {
    drive.inject_fault(Fault::Offline);
    drive.clear_fault(Fault::Stall);
    drive.clear_fault(Fault::LateCommits);
}

impl FaultyDrive {
    async fn inject(self, world: Arc<World>) {
        let drive = world.bays[0][self.index].drive();
        match self.fault {
            DriveFault::Offline => take_offline(&drive),
            DriveFault::Hung(duration) => {
                drive.inject_fault(Fault::Stall);
                sleep(duration).await;
                take_offline(&drive);
            }
            DriveFault::Slow(interval) => batch_commits(drive, interval).await,
        }
    }

    fn recover(self, world: &World) {
        let drive = world.bays[0][self.index].drive();
        take_offline(&drive);
        drive.clear_fault(Fault::Offline);
    }
}

/// Replaces the lost domain with an empty one and waits until its drives are rebuilt.
async fn replace_and_rebuild(world: &Arc<World>, loss: &LossPlan) -> Result<(), String> {
    for bay in loss.lost_drives(world) {
        let empty = world.new_drive(bay.set, bay.drive_index);
        empty.inject_fault(Fault::Rebuilding);
        bay.replace(empty);
    }
    if let Some(node) = loss.lost_node() {
        world.mirrors[node]
            .iter()
            .for_each(|bay| bay.drive().wipe());
        world.start(node);
    }
    let is_rebuilt = || {
        loss.lost_drives(world)
            .all(|bay| bay.drive().status() == Status::Online)
    };
    match timeout(REBUILD_TIMEOUT, world.wait_until(is_rebuilt)).await {
        Ok(()) => Ok(()),
        Err(_) => Err(format!(
            "the new drives are still rebuilding\n{}",
            oracles::describe_unhealed(world).await
        )),
    }
}
