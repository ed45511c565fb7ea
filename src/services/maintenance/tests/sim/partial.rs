//! The matrix of partial failures: one node half works, and the others must keep serving.
//!
//! Each run injects one fault into the leader or a follower under load. The safety oracles are
//! [`oracles::compare_views`], which sees any change of a committed entry, and the key models of
//! the [`Workload`].

use std::sync::Arc;
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use types::Geometry;

use crate::availability::Workload;
use crate::net::Impairment;
use crate::world::{SimulationPlan, World};
use crate::{node_loss, operators, oracles};

/// After this time, every request through a healthy node must succeed at its first attempt.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
/// The number of keys that are written when the fault begins, and again after the recovery time.
const KEYS: usize = 6;
const DAY_MS: i64 = 86_400_000;
/// The permitted error of cluster time.
const CLOCK_ERROR_MAX_MS: u64 = 3_000;

pub(crate) const SLOW_SYNCS: Impairment = Impairment {
    sync_delay: Duration::from_millis(500),
    ..Impairment::NONE
};
pub(crate) const DISTANT: Impairment = Impairment {
    link_delay: Duration::from_millis(75),
    ..Impairment::NONE
};

#[derive(Debug, Clone, Copy)]
enum PartialFault {
    /// The node can call its peers, but they cannot call it.
    InboundRefused,
    /// The peers can call the node, but it cannot call them.
    OutboundRefused,
    /// The node has a link with only one peer.
    PartialPartition,
    Impaired(Impairment),
    /// All nodes are impaired from their first start, and then the node dies.
    AllImpaired(Impairment),
    Pause,
    /// The node is replaced. Its old machine returns while the only other running nodes have missed
    /// committed entries.
    OldMachineReturns,
}

const FAULTS: [PartialFault; 11] = [
    PartialFault::InboundRefused,
    PartialFault::OutboundRefused,
    PartialFault::PartialPartition,
    PartialFault::Impaired(SLOW_SYNCS),
    PartialFault::Impaired(DISTANT),
    PartialFault::Impaired(Impairment {
        clock_offset_ms: 400 * DAY_MS,
        ..Impairment::NONE
    }),
    PartialFault::Impaired(Impairment {
        clock_offset_ms: -100 * DAY_MS,
        ..Impairment::NONE
    }),
    PartialFault::AllImpaired(SLOW_SYNCS),
    PartialFault::AllImpaired(DISTANT),
    PartialFault::Pause,
    PartialFault::OldMachineReturns,
];

/// This many consecutive seeds cover each fault on a leader and a follower, of three and four nodes.
pub(crate) const CASES: u64 = 4 * FAULTS.len() as u64;

/// One cell of the matrix.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartialPlan {
    fault: PartialFault,
    on_leader: bool,
}

impl SimulationPlan {
    pub(crate) fn partial_failure(seed: u64) -> Self {
        let case = usize::try_from(seed % CASES).unwrap();
        let (nodes, data, parity) = [(3, 2, 1), (4, 12, 4)][case / 2 % 2];
        Self {
            partial: Some(PartialPlan {
                fault: FAULTS[case / 4],
                on_leader: case % 2 == 0,
            }),
            loss: None,
            nodes,
            geometry: Geometry::new(data, parity).unwrap(),
            keys: 2 * KEYS,
            ops_per_client: 4,
            delay_max_ms: 2,
            ..Self::node_loss(seed)
        }
    }
}

pub(crate) async fn run(world: &Arc<World>, plan: PartialPlan) -> Result<(), String> {
    let all = Vec::from_iter(0..world.plan.nodes);
    if let PartialFault::AllImpaired(impairment) = plan.fault {
        all.iter()
            .for_each(|node| world.net.impair(*node, impairment));
    }
    node_loss::bootstrap(world).await?;
    let is_leader = |node: &usize| world.cluster_state(*node).unwrap().is_leader();
    world.wait_until(|| all.iter().any(is_leader)).await;
    let victim = all
        .iter()
        .copied()
        .find(|node| is_leader(node) == plan.on_leader)
        .unwrap();

    let workload = Workload::new(world);
    let mut clients = JoinSet::new();
    for key in 0..KEYS {
        clients.spawn(Arc::clone(&workload).run_writer(key));
    }
    clients.spawn(Arc::clone(&workload).run_reader());
    sleep(Duration::from_millis(20 + world.plan.seed % 50)).await;
    let healthy = inject(world, plan.fault, victim).await?;
    check_cluster_time(world)?;
    sleep(RECOVERY_TIME).await;
    check_cluster_time(world)?;
    workload.use_nodes(&healthy);
    // A request that the faulty node still holds may take effect later, so its key is only read.
    workload.check_availability(KEYS..2 * KEYS).await?;
    for node in &healthy {
        create_bucket(world, *node, &format!("during-{node}")).await?;
    }

    world.clear_faults();
    clients.join_all().await;
    oracles::check_healed(world).await?;
    // A write that is in flight when its lease returns to the node can fail (commit rule 9).
    node_loss::wait_for_leases(world, all.len()).await?;
    workload.use_nodes(&all);
    workload.check_availability(0..KEYS).await?;
    create_bucket(world, victim, "after").await
}

/// Injects the fault, and returns the nodes that it does not affect.
async fn inject(
    world: &Arc<World>,
    fault: PartialFault,
    victim: usize,
) -> Result<Vec<usize>, String> {
    let net = &world.net;
    let mut healthy = Vec::from_iter((0..net.nodes()).filter(|node| *node != victim));
    match fault {
        PartialFault::InboundRefused => healthy.iter().for_each(|node| net.refuse(*node, victim)),
        PartialFault::OutboundRefused => healthy.iter().for_each(|node| net.refuse(victim, *node)),
        PartialFault::PartialPartition => {
            for node in &healthy[1..] {
                net.cut(*node, victim, true);
                net.cut(victim, *node, true);
            }
            // Of three nodes, both ends of the broken link are equally faulty.
            healthy.truncate(if net.nodes() == 3 { 1 } else { usize::MAX });
        }
        PartialFault::Impaired(impairment) => net.impair(victim, impairment),
        PartialFault::AllImpaired(_) => world.kill(victim),
        PartialFault::Pause => net.pause(victim, true),
        PartialFault::OldMachineReturns => return_old_machine(world, victim, &healthy).await?,
    }
    Ok(healthy)
}

async fn return_old_machine(
    world: &Arc<World>,
    victim: usize,
    others: &[usize],
) -> Result<(), String> {
    let current = others[0];
    let behind = others[1];
    let bays = &world.mirrors[victim];
    let restart_with = |drives: Vec<MemoryDrive>| {
        world.kill(victim);
        for (bay, drive) in bays.iter().zip(drives) {
            drive.clear_fault(Fault::Offline);
            bay.replace(drive);
            bay.install_replacement();
        }
        world.start(victim);
    };
    let old_drives = bays.iter().map(|bay| bay.drive()).collect();
    restart_with(
        (0..bays.len())
            .map(|index| world.new_drive(0, index))
            .collect(),
    );
    sleep(RECOVERY_TIME).await;
    world.kill(behind);
    create_bucket(world, current, "committed").await?;
    world.kill(current);
    restart_with(old_drives);
    world.start(behind);
    sleep(RECOVERY_TIME).await;
    // This may fail. If it succeeds, it must not replace the committed entry.
    let _ = create_bucket(world, behind, "conflicting").await;
    world.net.check_violations()?;
    world.start(current);
    let has_entry = || {
        world
            .cluster_state(behind)
            .unwrap()
            .view()
            .buckets
            .contains_key("committed")
    };
    let caught_up = timeout(RECOVERY_TIME, world.wait_until(has_entry)).await;
    caught_up.map_err(|_| "a committed entry was lost".to_owned())
}

async fn create_bucket(world: &World, node: usize, name: &str) -> Result<(), String> {
    let cluster_state = world.cluster_state(node).unwrap();
    let created = cluster_state
        .propose(operators::create_bucket(name, 0))
        .await;
    created
        .map(drop)
        .map_err(|error| format!("CreateBucket through node {node} failed: {error}"))
}

fn check_cluster_time(world: &World) -> Result<(), String> {
    for services in world.serving() {
        let error_ms = services
            .cluster_state
            .now()
            .as_millis()
            .abs_diff(world.net.true_time().as_millis());
        if error_ms > CLOCK_ERROR_MAX_MS {
            return Err(format!(
                "cluster time of {:?} is off by {error_ms} ms",
                services.process
            ));
        }
    }
    Ok(())
}
