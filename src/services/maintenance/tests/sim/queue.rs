//! The rules and targets of the durable queue, and its oracle: every committed change is delivered,
//! and the first deliveries of a key are in order.
//!
//! Every change of every workload goes to two targets. One is unreliable. The other is down until
//! all faults, rebuilds and relocations have ended, so its entries must survive them all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use drive::{Fault, MemoryDrive};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use store::{
    BacklogLimit, Change, DeliveryLimits, DeliveryOutcome, NewEntry, QueueConsumer, QueueRules,
    QueuedEntry, Store, TargetId, WhenFull,
};
use tokio::time::{sleep, timeout};
use types::{BucketId, RecordKind, SequenceNumber};

use crate::clients::key;
use crate::net::{Net, Process};
use crate::rng::Rng;
use crate::world::World;

const UNRELIABLE: TargetId = TargetId(1);
const DOWN: TargetId = TargetId(2);
/// How long the queue may take to deliver everything once the targets work.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(200);
/// The number of extra heal scans after which no entry may be left on a drive.
const CLEANUP_SCANS_MAX: usize = 3;

/// A change for which a leaseholder created entries.
#[derive(Debug)]
struct Event {
    key: (BucketId, String),
    seq: SequenceNumber,
    is_committed: bool,
    /// For each target that has received it, the position of its first delivery among all.
    first_deliveries: BTreeMap<TargetId, usize>,
}

/// All changes and deliveries of a run.
#[derive(Default)]
pub(crate) struct QueueOracle {
    /// In the order of their creation, which is the order of the committed changes of a key.
    events: Mutex<Vec<Event>>,
    deliveries: Mutex<usize>,
    targets_work: AtomicBool,
}

impl QueueRules for QueueOracle {
    fn has_rules(&self, _: BucketId) -> bool {
        true
    }

    fn entries_for(&self, change: &Change<'_>) -> Vec<NewEntry> {
        let mut events = self.events.lock();
        let entry = |target| NewEntry {
            target,
            owner: None,
            payload: events.len().to_string().into(),
            limit: BacklogLimit {
                entries_max: u64::MAX,
                only_if_nearly_full: false,
                when_full: WhenFull::Refuse,
            },
        };
        let entries = [UNRELIABLE, DOWN].map(entry).into();
        events.push(Event {
            key: (change.bucket, change.key.to_owned()),
            seq: change.header.seq,
            is_committed: false,
            first_deliveries: BTreeMap::new(),
        });
        entries
    }

    fn on_committed(&self, change: &Change<'_>) {
        let id = ((change.bucket, change.key.to_owned()), change.header.seq);
        let mut events = self.events.lock();
        let event = events
            .iter_mut()
            .rfind(|event| (&event.key, event.seq) == (&id.0, id.1));
        event
            .expect("a change committed without entries")
            .is_committed = true;
    }

    fn target_name(&self, target: TargetId) -> Option<String> {
        Some(format!("{target:?}"))
    }
}

/// One process's connection to a target.
struct SimTarget {
    id: TargetId,
    oracle: Arc<QueueOracle>,
    net: Arc<Net>,
    local: Process,
    rng: Mutex<Rng>,
}

impl SimTarget {
    /// The unreliable target may fail before or after it has received the entry.
    fn receive(&self, entry: &QueuedEntry) -> DeliveryOutcome {
        let works = self.oracle.targets_work.load(Ordering::Relaxed);
        let draw = if works { 9 } else { self.rng.lock().below(10) };
        if !works && self.id == DOWN || draw == 0 {
            return DeliveryOutcome::Unavailable("down".into());
        }
        if draw == 1 {
            return DeliveryOutcome::Retry("failed".into());
        }
        let number: usize = str::from_utf8(&entry.payload).unwrap().parse().unwrap();
        let mut events = self.oracle.events.lock();
        let mut deliveries = self.oracle.deliveries.lock();
        assert_eq!(
            events[number].key,
            (entry.bucket, entry.key.as_str().to_owned())
        );
        tracing::debug!(at = ?self.net.elapsed(), node = self.local.node, "{:?} received {:?}", self.id, events[number]);
        events[number]
            .first_deliveries
            .entry(self.id)
            .or_insert(*deliveries);
        *deliveries += 1;
        match draw {
            2 => DeliveryOutcome::Retry("the acknowledgement was lost".into()),
            _ => DeliveryOutcome::Delivered,
        }
    }
}

impl QueueConsumer for SimTarget {
    fn limits(&self) -> DeliveryLimits {
        DeliveryLimits {
            batch_len: 2,
            concurrency: 3,
        }
    }

    fn deliver<'a>(&'a self, entries: &'a [QueuedEntry]) -> BoxFuture<'a, Vec<DeliveryOutcome>> {
        Box::pin(async move {
            let delay = self.rng.lock().millis(0, 100);
            sleep(delay).await;
            self.net.wait_runnable(self.local).await;
            entries.iter().map(|entry| self.receive(entry)).collect()
        })
    }
}

/// Returns how many entries a leaseholder keeps in memory. With half of the seeds, most are spilled.
pub(crate) fn window_len(seed: u64) -> usize {
    if seed.count_ones().is_multiple_of(2) {
        16
    } else {
        store::QUEUE_WINDOW_LEN
    }
}

/// Connects a store to the targets, and returns the task of its queue.
pub(crate) fn start(world: &World, local: Process, store: &Store) -> BoxFuture<'static, ()> {
    for id in [UNRELIABLE, DOWN] {
        let target = SimTarget {
            id,
            oracle: Arc::clone(&world.queue),
            net: Arc::clone(&world.net),
            local,
            rng: Mutex::new(Rng::new(world.plan.seed, 1_000 * id.0 + local.start)),
        };
        store.queue().set_consumer(id, Some(Arc::new(target)));
    }
    store.queue().run()
}

/// Checks a healed cluster. After a power cut, only the drives with the first R indices of
/// `preferred` stay online. The backlog must be delivered from them, and then leave no trace.
pub(crate) async fn check(
    world: &Arc<World>,
    preferred: impl Iterator<Item = usize>,
) -> Result<(), String> {
    if !world.plan.queue {
        return Ok(());
    }
    let offline = surplus_drives(world, preferred);
    for bay in world.bays.iter().flatten() {
        // A drive that lost writes in this power cut would not vote.
        bay.drive().clear_fault(Fault::IgnoreSync);
    }
    (0..world.plan.nodes).for_each(|node| world.kill(node));
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    world.queue.targets_work.store(true, Ordering::Relaxed);
    (0..world.plan.nodes).for_each(|node| world.start(node));
    let delivered = world.wait_until(|| world.queue.check_delivered().is_ok());
    let _ = timeout(DRAIN_TIMEOUT, delivered).await;
    world.queue.check_delivered()?;
    world.queue.check_order()?;
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    check_cleaned_up(world).await?;
    check_versions_reported(world)
}

/// Returns drives without which every row still has a read quorum.
fn surplus_drives(world: &World, preferred: impl Iterator<Item = usize>) -> Vec<MemoryDrive> {
    let layout = world.layout();
    let quorum = usize::from(layout.width.div_ceil(2));
    if world.plan.has_fixed_layout() {
        let online: BTreeSet<_> = preferred.take(quorum).collect();
        let offline = world
            .bays
            .iter()
            .flatten()
            .filter(|bay| !online.contains(&bay.drive_index));
        return offline.map(|bay| bay.drive()).collect();
    }
    let rows = BTreeSet::from_iter(layout.rows.iter().map(|row| &row.drives));
    let mut offline = Vec::new();
    for (drive, _) in layout.present_drives() {
        offline.push(drive);
        if rows
            .iter()
            .any(|row| row.iter().filter(|drive| !offline.contains(drive)).count() < quorum)
        {
            offline.pop();
        }
    }
    offline
        .into_iter()
        .map(|drive| world.bay(drive).drive())
        .collect()
}

/// Checks that heal scans remove the delivered entries from the drives that were offline.
async fn check_cleaned_up(world: &World) -> Result<(), String> {
    let mut left = Vec::new();
    for _ in 0..CLEANUP_SCANS_MAX {
        world.wait_until(|| world.is_fully_serving()).await;
        sleep(Duration::from_secs(10)).await;
        for services in world.serving() {
            let mut scan = services.store.healer().scan(None);
            while scan.step().await {}
        }
        left = world
            .bays
            .iter()
            .flatten()
            .flat_map(|bay| bay.drive().queue_entries())
            .collect();
        if left.is_empty() {
            return Ok(());
        }
    }
    Err(format!("queue entries are left on the drives: {left:?}"))
}

/// Checks that the targets know of every version that exists, even if its write was interrupted.
fn check_versions_reported(world: &World) -> Result<(), String> {
    let events = world.queue.events.lock();
    for (number, (namespace, set)) in (0..world.plan.keys)
        .flat_map(|number| world.rows(number).into_iter().map(move |set| (number, set)))
    {
        let mut records = world
            .records(&set[0].drive(), namespace, number)
            .unwrap_or_default();
        records.sort_by_key(|record| (record.header.version, std::cmp::Reverse(record.header.seq)));
        records.dedup_by_key(|record| record.header.version);
        let id = (world.bucket(), key(number).as_str().to_owned());
        for header in records.iter().map(|record| record.header) {
            let mut created = events
                .iter()
                .filter(|event| event.key == id && event.seq == header.created_seq);
            if header.kind != RecordKind::Tombstone
                && !created.any(|event| event.first_deliveries.len() == 2)
            {
                return Err(format!(
                    "a target has not received a version of key {number}: {header:?}"
                ));
            }
        }
    }
    Ok(())
}

impl QueueOracle {
    fn check_delivered(&self) -> Result<(), String> {
        let events = self.events.lock();
        match events
            .iter()
            .find(|event| event.is_committed && event.first_deliveries.len() < 2)
        {
            Some(event) => Err(format!("a committed change was not delivered: {event:?}")),
            None => Ok(()),
        }
    }

    fn check_order(&self) -> Result<(), String> {
        let events = self.events.lock();
        let mut previous = BTreeMap::new();
        for event in events.iter().filter(|event| event.is_committed) {
            let Some(earlier) = previous.insert(&event.key, event) else {
                continue;
            };
            let is_later = |(target, position)| earlier.first_deliveries[target] < position;
            let deliveries = event.first_deliveries.iter();
            if earlier.seq >= event.seq || !deliveries.map(|(id, at)| (id, *at)).all(is_later) {
                return Err(format!("{event:?} overtook {earlier:?}"));
            }
        }
        Ok(())
    }
}
