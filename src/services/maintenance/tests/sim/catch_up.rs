//! Simulations in which nodes of a filled cluster restart, and catch up without a full scan.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use store::{INLINE_MAX, Preconditions, PutParams, Versioning};
use tokio::time::{sleep, timeout};
use types::{Geometry, NamespaceId, StorageClass};

use crate::clients::{key, now};
use crate::nemesis::FaultSet;
use crate::node_loss::{bootstrap, wait_for_leases};
use crate::rng::Rng;
use crate::world::{SimulationPlan, World};

const NODES: usize = 4;
/// The number of keys that all drives have before the first restart.
const OLD_KEYS: usize = 600;
/// The number of writes that a stopped node misses.
const MISSED_WRITES: usize = 8;
/// How often each missed write may be scanned on a drive: while the node is stopped, to repair it,
/// and after each move of its lease in between.
const SCANS_MAX: usize = 10;
const HEAL_TIMEOUT: Duration = Duration::from_secs(120);

/// What happens while a node is stopped. A seed's remainder selects one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Absence {
    /// Each node restarts in turn.
    RollingRestart,
    /// The other nodes, which know what it missed, restart in turn.
    LeaseholdersKilled,
    /// All nodes lose power right after the last write.
    PowerCut,
}

pub(crate) const ABSENCES: [Absence; 3] = [
    Absence::RollingRestart,
    Absence::LeaseholdersKilled,
    Absence::PowerCut,
];

impl SimulationPlan {
    /// Derives a catch-up simulation from a seed.
    pub(crate) fn catch_up(seed: u64) -> Self {
        let absence = ABSENCES[usize::try_from(seed % ABSENCES.len() as u64).unwrap()];
        Self {
            absence: Some(absence),
            nodes: NODES,
            sets: 1,
            geometry: Geometry::new(2, 2).unwrap(),
            changes_width: false,
            loses_writes: false,
            page_records: usize::MAX,
            delay_max_ms: 2,
            gossip_interval: Duration::from_millis(250),
            poll_interval: Duration::from_secs(1),
            faults: FaultSet::default(),
            ..Self::new(seed)
        }
    }
}

/// Runs one simulation.
pub(crate) async fn run(world: &Arc<World>, absence: Absence) -> Result<(), String> {
    bootstrap(world).await?;
    wait_until_healed(world, 0).await?;
    // A watermark becomes durable with the drive's next write, so the last key comes alone.
    for keys in [0..OLD_KEYS - 1, OLD_KEYS - 1..OLD_KEYS] {
        write(world, keys).await;
        sleep(Duration::from_secs(2)).await;
    }
    let first = Rng::new(world.plan.seed, 50).below(NODES);
    let restarts = match absence {
        Absence::RollingRestart => NODES,
        Absence::LeaseholdersKilled | Absence::PowerCut => 1,
    };
    let mut keys = OLD_KEYS;
    for node in (first..first + restarts).map(|node| node % NODES) {
        let before = scanned_records(world);
        world.kill(node);
        wait_for_leases(world, NODES - 1).await?;
        // Half of the writes overwrite a key that the stopped node has.
        keys += MISSED_WRITES / 2;
        write(world, keys - MISSED_WRITES..keys).await;
        interrupt(world, absence, node).await?;
        world.start(node);
        wait_until_healed(world, keys).await?;
        wait_for_leases(world, NODES).await?;
        wait_until_healed(world, keys).await?;
        let scanned = scanned_records(world) - before;
        if scanned > NODES * MISSED_WRITES * SCANS_MAX {
            return Err(format!(
                "{absence:?}: scanned {scanned} records for {MISSED_WRITES} writes"
            ));
        }
    }
    check_scrub(world, keys).await
}

/// Restarts the nodes other than `stopped`, if the absence calls for it.
async fn interrupt(world: &Arc<World>, absence: Absence, stopped: usize) -> Result<(), String> {
    let others = (0..NODES).filter(|node| *node != stopped);
    match absence {
        Absence::RollingRestart => {}
        Absence::LeaseholdersKilled => {
            for node in others {
                world.kill(node);
                world.start(node);
                wait_for_leases(world, NODES - 1).await?;
            }
        }
        Absence::PowerCut => {
            others.clone().for_each(|node| world.kill(node));
            others.for_each(|node| world.start(node));
        }
    }
    Ok(())
}

/// Writes each key, with retries. One in four of the last few has shard files.
async fn write(world: &World, keys: Range<usize>) {
    let serving = world.serving();
    let write_key = async |number: usize| {
        let has_files = number + MISSED_WRITES >= OLD_KEYS && number.is_multiple_of(4);
        let put = PutParams {
            versioning: Versioning::Off,
            preconditions: Preconditions::Unconditional,
            size: if has_files { INLINE_MAX + 1 } else { 8 },
            class: StorageClass::Standard,
            now: now(),
            context: None,
        };
        let body = Bytes::from(vec![7; usize::try_from(put.size).unwrap()]);
        let store = &serving[number % serving.len()].store;
        let key = key(number);
        while store
            .put(world.bucket(), &key, &put, &mut body.clone())
            .await
            .is_err()
        {
            sleep(Duration::from_millis(500)).await;
        }
    };
    for batch in keys.collect::<Vec<_>>().chunks(50) {
        join_all(batch.iter().map(|number| write_key(*number))).await;
    }
}

fn scanned_records(world: &World) -> usize {
    let by_drive = world.bays[0]
        .iter()
        .map(|bay| bay.drive().scanned_records());
    usize::try_from(by_drive.sum::<u64>()).unwrap()
}

/// Waits until all nodes report that healing is complete. At that moment, all drives must have the
/// newest record of each of `keys`, with its files.
async fn wait_until_healed(world: &World, keys: usize) -> Result<(), String> {
    let is_reported = || {
        let serving = world.serving();
        let mut serving = serving.iter();
        world.is_fully_serving()
            && serving.all(|node| {
                node.maintenance.stats().is_heal_complete() && !node.store.healer().is_degraded()
            })
    };
    let reported = timeout(HEAL_TIMEOUT, world.wait_until(is_reported)).await;
    reported.map_err(|_| "healing did not complete")?;
    for number in 0..keys {
        let newest = world.bays[0].iter().map(|bay| {
            let record = world
                .records(&bay.drive(), NamespaceId::ZERO, number)?
                .first()?
                .record
                .clone()?;
            let has_file = |file| bay.drive().files().contains(file);
            record
                .files
                .iter()
                .all(has_file)
                .then_some(record.header.seq)
        });
        let newest: Vec<_> = newest.collect();
        if newest
            .iter()
            .any(|record| record.is_none() || *record != newest[0])
        {
            return Err(format!("reported healed, but key {number} has {newest:?}"));
        }
    }
    Ok(())
}

/// Checks that a scrub finds no damage, and reads each record once.
async fn check_scrub(world: &World, keys: usize) -> Result<(), String> {
    let before = scanned_records(world);
    let serving = world.serving();
    let services = serving.first().ok_or("no node is serving")?;
    let stats = services.store.healer().scrub_all().await;
    if !stats.is_healed() {
        return Err(format!("reported healed, but a scrub found {stats:?}"));
    }
    // A drive may still have the records that the last writes superseded.
    let scanned = scanned_records(world) - before;
    let stored = NODES * keys;
    if (stored..=stored + NODES * MISSED_WRITES).contains(&scanned) {
        Ok(())
    } else {
        Err(format!("the scrub read {scanned} of {stored} records"))
    }
}
