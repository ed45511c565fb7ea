//! Fault injection. Each run enables a random subset of the fault types.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_state::{Command, LeaseGrant};
use drive::{Fault, MemoryDrive, RecordKey};
use tokio::time::{sleep, timeout};
use types::NamespaceId;

use crate::clients::key;
use crate::drives::DriveBay;
use crate::moves::Hazard;
use crate::mutants::Mutant;
use crate::node::leaseholder_id;
use crate::oracles::is_victim;
use crate::rng::Rng;
use crate::world::{MIRRORS, World};

/// The fault types enabled in a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultSet {
    /// Processes are killed and restarted.
    kills: bool,
    /// All nodes lose their power at once.
    power_cuts: bool,
    /// Links are cut, one way or both.
    partitions: bool,
    /// Processes are paused.
    pauses: bool,
    /// Drives hang, fail or are full for a while.
    drives: bool,
    /// Data on the victim drive is corrupted.
    pub(crate) corruption: bool,
    /// The victim drive is replaced by an empty one.
    replacement: bool,
    /// Drives that store Raft state hang or fail temporarily.
    pub(crate) mirrors: bool,
    /// One node loses all of its Raft state.
    pub(crate) raft_wipe: bool,
    /// Leases are taken away from live processes.
    lease_moves: bool,
}

impl FaultSet {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        Self {
            kills: rng.one_in(2),
            power_cuts: rng.one_in(4),
            partitions: rng.one_in(2),
            pauses: rng.one_in(4),
            drives: rng.one_in(2),
            corruption: rng.one_in(4),
            replacement: rng.one_in(5),
            mirrors: rng.one_in(3),
            raft_wipe: rng.one_in(8),
            lease_moves: rng.one_in(2),
        }
    }

    /// Enables faults less often, because a move starts only while its whole row is healthy.
    pub(crate) fn for_moves(hazard: Hazard, rng: &mut Rng) -> Self {
        if hazard == Hazard::None {
            return Self::default();
        }
        Self {
            kills: rng.one_in(4),
            power_cuts: rng.one_in(8),
            partitions: rng.one_in(4),
            pauses: rng.one_in(6),
            drives: rng.one_in(3),
            corruption: hazard == Hazard::Corruption,
            replacement: hazard == Hazard::DriveLoss,
            mirrors: rng.one_in(8),
            raft_wipe: rng.one_in(12) && hazard != Hazard::NodeLoss,
            lease_moves: rng.one_in(2),
        }
    }

    /// Enables only faults that do not stall Raft.
    pub(crate) fn for_lease_churn(rng: &mut Rng) -> Self {
        Self {
            drives: rng.one_in(2),
            replacement: rng.one_in(5),
            lease_moves: true,
            ..Self::default()
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum FaultKind {
    Kill,
    PowerCut,
    Partition,
    Pause,
    Drive,
    Corrupt,
    Replace,
    Mirror,
    WipeRaftState,
}

/// Drive faults that end after a while.
const TRANSIENT_FAULTS: [Fault; 6] = [
    Fault::Offline,
    Fault::Full,
    Fault::ReadOnly,
    Fault::ReadError,
    Fault::Stall,
    Fault::LateCommits,
];

/// Injects random faults until cancelled.
pub(crate) async fn inject_faults(world: Arc<World>, mut rng: Rng) {
    let enabled = &world.plan.faults;
    let kinds = [
        (enabled.kills, FaultKind::Kill),
        (enabled.power_cuts, FaultKind::PowerCut),
        (enabled.partitions, FaultKind::Partition),
        (enabled.pauses, FaultKind::Pause),
        (enabled.drives, FaultKind::Drive),
        (enabled.corruption, FaultKind::Corrupt),
        (
            enabled.replacement || world.plan.loses_writes,
            FaultKind::Replace,
        ),
        (enabled.mirrors, FaultKind::Mirror),
        (
            enabled.raft_wipe && world.plan.nodes > 2,
            FaultKind::WipeRaftState,
        ),
    ];
    let kinds = kinds.iter().filter(|(enabled, _)| *enabled);
    let kinds: Vec<FaultKind> = kinds.map(|(_, kind)| *kind).collect();
    // Scale the interval to the expected duration of the workload.
    let interval_ms = world.plan.think_max_ms * world.plan.ops_per_client / 8;
    while !kinds.is_empty() {
        sleep(rng.millis(1, interval_ms)).await;
        let kind = rng.pick(&kinds);
        world.net.trace_event(&[3, kind as u64]);
        // Some faults outlast a Raft election and the timeouts for slow drives or nodes.
        let max_ms = rng.pick(&[interval_ms, interval_ms, interval_ms, 5_000]);
        let duration = rng.millis(1, max_ms);
        inject(&world, kind, duration, &mut rng).await;
    }
}

async fn inject(world: &Arc<World>, kind: FaultKind, duration: Duration, rng: &mut Rng) {
    let nodes = world.plan.nodes;
    let node = rng.below(world.plan.nodes);
    tracing::debug!(at = ?world.net.elapsed(), node, ?duration, "{kind:?}");
    match kind {
        FaultKind::Kill => {
            world.kill(node);
            sleep(duration).await;
            world.start(node);
        }
        FaultKind::PowerCut => {
            (0..nodes).for_each(|node| world.kill(node));
            for node in 0..nodes {
                sleep(rng.millis(0, 1_000)).await;
                world.start(node);
            }
        }
        FaultKind::Partition => {
            partition(world, node, rng);
            sleep(duration).await;
            world.restore_links();
        }
        FaultKind::Pause => {
            world.net.pause(node, true);
            sleep(duration).await;
            world.net.pause(node, false);
        }
        FaultKind::Drive => {
            let set = rng.pick(&world.bays);
            fail_drives(&[rng.pick(&set)], rng.pick(&TRANSIENT_FAULTS), duration).await;
        }
        FaultKind::Mirror => {
            let mut bays = world.mirrors[node].clone();
            bays.rotate_left(rng.below(MIRRORS));
            fail_drives(
                &bays[..=rng.below(MIRRORS)],
                rng.pick(&TRANSIENT_FAULTS),
                duration,
            )
            .await;
        }
        FaultKind::Corrupt => corrupt_victim(world, rng),
        // Only once: a second replacement could remove the last copy.
        FaultKind::Replace if !world.drive_replaced.swap(true, Ordering::Relaxed) => {
            lose_victim(world, duration).await;
        }
        FaultKind::WipeRaftState if !world.raft_state_wiped.swap(true, Ordering::Relaxed) => {
            world.kill(node);
            world.mirrors[node]
                .iter()
                .for_each(|bay| bay.drive().wipe());
            world.start(node);
        }
        FaultKind::Replace | FaultKind::WipeRaftState => {}
    }
}

/// Makes the victim lose the writes it acknowledges during `duration`, or replaces it.
async fn lose_victim(world: &World, duration: Duration) {
    let (set, drive_index) = world.plan.victim;
    let bay = &world.bays[set][drive_index];
    if world.plan.loses_writes {
        bay.drive().inject_fault(Fault::IgnoreSync);
        sleep(duration).await;
        return bay.roll_back();
    }
    let replacement = world.new_drive(set, drive_index);
    if world.plan.mutant != Some(Mutant::EmptyVotes) {
        replacement.inject_fault(Fault::Rebuilding);
    }
    bay.replace(replacement);
}

/// Cuts a node off from some of the others.
fn partition(world: &World, node: usize, rng: &mut Rng) {
    let direction = rng.below(3);
    for other in (0..world.plan.nodes).filter(|other| *other != node) {
        if rng.one_in(3) {
            continue;
        }
        if direction != 0 {
            world.net.cut(node, other, true);
        }
        if direction != 1 {
            world.net.cut(other, node, true);
        }
    }
}

pub(crate) async fn fail_drives(bays: &[Arc<DriveBay>], fault: Fault, duration: Duration) {
    let drives: Vec<_> = bays.iter().map(|bay| bay.drive()).collect();
    drives.iter().for_each(|drive| drive.inject_fault(fault));
    sleep(duration).await;
    let pairs = bays.iter().zip(&drives);
    pairs.for_each(|(bay, drive)| bay.clear_fault(drive, fault));
}

/// Proposes a command with a short timeout and ignores the result.
pub(crate) async fn propose(world: &World, node: usize, command: Command) {
    if let Some(services) = world.services(node) {
        let _ = timeout(
            Duration::from_millis(500),
            services.cluster_state.propose(command),
        )
        .await;
    }
}

/// Grants slots to random live processes, like a leader that wrongly suspects their leaseholders.
pub(crate) async fn move_leases(world: Arc<World>, mut rng: Rng) {
    let plan = &world.plan;
    if !plan.faults.lease_moves {
        return;
    }
    let interval_ms = plan.think_max_ms + if plan.lease_churn { 0 } else { 300 };
    loop {
        sleep(rng.millis(1, interval_ms)).await;
        let Some(services) = world.services(rng.below(plan.nodes)) else {
            continue;
        };
        let (node, start) = leaseholder_id(&world, services.process);
        let chosen = rng.below(plan.keys);
        let keys = (0..plan.keys).filter(|key| *key == chosen || plan.lease_churn);
        let grants = vec![LeaseGrant {
            node,
            incarnation: start.as_u64(),
            slots: keys.map(|key| world.slot(key)).collect(),
        }];
        propose(
            &world,
            services.process.node,
            Command::GrantLeases { grants },
        )
        .await;
    }
}

/// Makes drives discard their staged files, as if the commits had taken an hour. It runs
/// frequently, because a file stays staged for only a few message delays.
pub(crate) async fn expire_staged_files(world: Arc<World>, mut rng: Rng) {
    loop {
        sleep(rng.millis(1, 20 + 4 * world.plan.delay_max_ms)).await;
        let set = rng.pick(&world.bays);
        let bay = rng.pick(&set);
        let files = bay.drive().discard_staged();
        if files > 0 {
            tracing::debug!(at = ?world.net.elapsed(), set = bay.set, place = bay.drive_index, files, "discarded staged files");
        }
    }
}

/// Corrupts the victim's copy of a random key.
fn corrupt_victim(world: &World, rng: &mut Rng) {
    let number = rng.below(world.plan.keys);
    for (namespace, row) in world.rows(number) {
        for (position, bay) in row.iter().enumerate() {
            if is_victim(world, bay, position) {
                corrupt_key(world, &bay.drive(), namespace, number, rng);
            }
        }
    }
}

fn corrupt_key(
    world: &World,
    drive: &MemoryDrive,
    namespace: NamespaceId,
    number: usize,
    rng: &mut Rng,
) {
    let record_key = RecordKey::object(world.bucket(), &key(number)).in_namespace(namespace);
    let records = world.records(drive, namespace, number).unwrap_or_default();
    // Index corruption is a separate case: a drive that detects it is rebuilt.
    for header in records.iter().map(|record| record.header) {
        let created_seq = header.created_seq;
        let seq = header.seq;
        match rng.below(3) {
            0 => drop(drive.corrupt_shard(header.data_id, rng.below(2_000))),
            1 => drop(drive.corrupt_inline(&record_key, created_seq, seq, rng.below(40))),
            _ => drop(drive.corrupt_log_record(&record_key, created_seq, seq)),
        }
    }
}

impl World {
    fn restore_links(&self) {
        for from in 0..self.plan.nodes {
            (0..self.plan.nodes).for_each(|to| self.net.cut(from, to, false));
        }
    }

    /// Ends all transient faults and restarts all stopped nodes.
    pub(crate) fn clear_faults(self: &Arc<Self>) {
        self.restore_links();
        self.net.clear_impairments();
        for node in 0..self.plan.nodes {
            self.net.pause(node, false);
            self.start(node);
        }
        for bay in self.all_bays() {
            // A drive that is being replaced stays offline.
            let cleared = TRANSIENT_FAULTS
                .iter()
                .filter(|fault| **fault != Fault::Offline || bay.replacement().is_none());
            cleared.for_each(|fault| bay.drive().clear_fault(*fault));
        }
    }
}
