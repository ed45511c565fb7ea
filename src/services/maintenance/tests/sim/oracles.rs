//! Invariant checks other than linearizability.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use cluster_state::{ClusterState, State};
use drive::{Drive, Fault, KeySpace, MemoryDrive, RecordKey, Scan, VersionSelector};
use futures_util::FutureExt;
use layout::PositionState;
use store::HealDepth;
use tokio::runtime::Handle;
use tokio::time::sleep;
use types::{Epoch, NamespaceId, RecordHeader, RecordKind};

use crate::clients::{Client, History, key, now};
use crate::drives::{DRIVE_TIMEOUT, DriveBay, describe_header, describe_key};
use crate::moves::Hazard;
use crate::rng::Rng;
use crate::world::World;
use crate::{foreign, move_oracles, width};

/// How long healing may take after all faults have ended.
const HEAL_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of extra scrubs after which one must find nothing to repair.
const SCRUBS_MAX: usize = 3;
/// The timeout of the final reads.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(330);

/// Checks that all nodes have the same cluster state at the same Raft index.
pub(crate) async fn compare_views(world: Arc<World>, cluster_state: Arc<ClusterState>) {
    let mut changes = cluster_state.watch_applied();
    while changes.changed().await.is_ok() {
        let index = *changes.borrow_and_update();
        let view = cluster_state.view();
        world.net.trace_event(&[1, index]);
        if !world.states.lock().contains_key(&index) {
            tracing::debug!(at = ?world.net.elapsed(), width = width::describe(&view.layout), "entry {index:x}");
        }
        let mut states = world.states.lock();
        if view.layout.plan_revision > Epoch::ZERO && states.range(index..).next().is_none() {
            move_oracles::observe_layout(&world, &view.layout, index);
        }
        let first = states.entry(index).or_insert_with(|| Arc::clone(&view));
        // Equal values could still serialize differently in snapshots and backups.
        if *first != view || serialize_state(first) != serialize_state(&view) {
            tracing::debug!(at = ?world.net.elapsed(), "first {first:?}, now {view:?}");
            let message = format!("cluster state differs between nodes at index {index}");
            world.net.report_violation(message);
        }
    }
}

/// Serializes the state without its leases and layout. Their encoding cannot vary, and would take
/// much of the CPU time.
fn serialize_state(state: &State) -> Vec<u8> {
    let without_leases = State {
        leases: Vec::new(),
        layout: Default::default(),
        ..state.clone()
    };
    serde_json::to_vec(&without_leases).unwrap()
}

/// Checks that no drive loses its copy of a committed record unless a newer record exists.
pub(crate) async fn monitor_copies(world: Arc<World>, number: usize) {
    let mut before = Vec::new();
    let record_key = RecordKey::object(world.bucket(), &key(number));
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(now) = copies(&world, number) else {
            continue;
        };
        for lost @ (namespace, position, header) in &before {
            if is_monitored(&world, *namespace, number, *position)
                && !now.contains(lost)
                && world
                    .net
                    .is_newest(record_key.in_namespace(*namespace), header)
            {
                let all = before
                    .iter()
                    .filter(|copy| (copy.0, copy.2) == (*namespace, *header));
                if quorum::is_write_quorum(header, all.map(|copy| copy.1).collect()) {
                    world
                        .net
                        .report_violation(format!("a good copy of key {number} is gone: {lost:?}"));
                }
            }
        }
        before = now;
    }
}

/// Returns whether a position must have the copies that it had, whichever drive holds it now.
fn is_monitored(world: &World, namespace: NamespaceId, number: usize, position: usize) -> bool {
    if world.plan.has_fixed_layout() {
        return true;
    }
    let layout = world.layout();
    let Some((_, row)) =
        width::rows_of(&layout, world.slot(number)).find(|(id, _)| *id == namespace)
    else {
        return false;
    };
    let bay = world.bay(row.drives[position]);
    row.state(position) <= PositionState::Switching
        && bay.drive().status() != drive::Status::Rebuilding
        && !is_victim(world, bay, position)
}

pub(crate) fn is_victim(world: &World, bay: &DriveBay, position: usize) -> bool {
    match world.plan.moves {
        Some(moves) if moves.hazard == Hazard::Corruption => position == world.plan.victim.1,
        Some(moves) if moves.hazard != Hazard::DriveLoss => false,
        _ => (bay.set, bay.drive_index) == world.plan.victim,
    }
}

/// Returns the namespace, position and header of each intact copy of a key, except on the drive
/// chosen for corruption or replacement. Returns `None` unless all drives respond.
fn copies(world: &World, number: usize) -> Option<Vec<(NamespaceId, usize, RecordHeader)>> {
    let mut copies = Vec::new();
    let rows = world.rows(number);
    let positions = rows.iter().flat_map(|(namespace, row)| {
        row.iter()
            .enumerate()
            .map(|(position, bay)| (*namespace, position, bay))
    });
    for (namespace, position, bay) in
        positions.filter(|(_, position, bay)| !is_victim(world, bay, *position))
    {
        let drive = bay.drive();
        let files = bay.drive().files();
        let records = world
            .records(&drive, namespace, number)?
            .into_iter()
            .filter_map(|found| found.record);
        let intact = records.filter(|record| {
            record.header.kind != RecordKind::Tombstone
                && record.files.iter().all(|file| files.contains(file))
        });
        copies.extend(intact.map(|record| (namespace, position, record.header)));
    }
    Some(copies)
}

pub(crate) fn alive_tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

/// Waits until no store is busy and the task count is back at `baseline`, if given.
pub(crate) async fn check_quiescent(world: &World, baseline: Option<usize>) -> Result<(), String> {
    let deadline = world.net.elapsed() + HEAL_TIMEOUT;
    // Probes and heartbeats are in flight at any time.
    let streams = (world.plan.nodes - 1).pow(2);
    loop {
        let is_busy = world
            .serving()
            .iter()
            .any(|services| !services.store.locked_keys().is_empty());
        if !is_busy && baseline.is_none_or(|baseline| alive_tasks() <= baseline + streams) {
            return Ok(());
        }
        if world.net.elapsed() > deadline {
            return Err(format!(
                "not quiescent: {} tasks, baseline {baseline:?}, busy: {is_busy}",
                alive_tasks()
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether every node reports its keys as healed, and no rebuild, deletion or relocation is
/// in progress.
fn reports_healed(world: &World) -> bool {
    let is_healthy = world.serving().iter().all(|services| {
        let state = services.cluster_state.view();
        services.maintenance.stats().is_heal_complete()
            && !services.store.healer().is_degraded()
            && state
                .assignments
                .values()
                .all(|assignment| assignment.in_quorum)
            && state.buckets.values().all(|bucket| !bucket.deleting)
            && state.layout.is_settled()
    });
    let is_online = |bay: &Arc<DriveBay>| bay.drive().status() == drive::Status::Online;
    is_healthy
        && world.is_fully_serving()
        && world.all_bays().all(is_online)
        && width::retired_data(world).is_empty()
}

/// Returns all of a drive's records in the bucket.
fn drive_contents(world: &World, drive: &MemoryDrive) -> Vec<(RecordKey, RecordHeader)> {
    let mut records = scan_drive(drive).unwrap_or_default();
    records.retain(|(record_key, _)| record_key.bucket() == world.bucket());
    records
}

/// Returns a drive's records in all namespaces, or `None` if the scan fails or would block.
pub(crate) fn scan_drive(drive: &MemoryDrive) -> Option<Vec<(RecordKey, RecordHeader)>> {
    let scan = Scan {
        start: Vec::new(),
        prefix: Vec::new(),
        delimiter: None,
        selector: VersionSelector::All,
        max_records: 10_000,
        membership: types::Epoch::default(),
    };
    let page = drive.scan(scan).now_or_never()?.ok()?;
    let records = page.records.iter().map(|record| {
        let name =
            &page.key_bytes[record.record_key.start as usize..record.record_key.end as usize];
        (RecordKey::from_bytes(name).unwrap(), record.header)
    });
    Some(records.collect())
}

/// Logs the records of all drives, for debugging.
pub(crate) fn log_drive_contents(world: &World) {
    for bay in world.bays.iter().flatten() {
        for (record_key, header) in drive_contents(world, &bay.drive()) {
            tracing::debug!(
                set = bay.set,
                place = bay.drive_index,
                "final state of {}: {}",
                describe_key(&record_key),
                describe_header(&header)
            );
        }
    }
}

/// Returns whether a drive has a live record of an upload or part.
fn has_upload_records(world: &World, drive: &MemoryDrive) -> bool {
    let mut records = drive_contents(world, drive);
    records.dedup_by(|older, newer| older.0 == newer.0);
    records.iter().any(|(record_key, header)| {
        header.kind == RecordKind::Object && record_key.space() != KeySpace::Objects
    })
}

/// Aborts the open uploads. Returns whether any may remain.
async fn abort_uploads(world: &World) -> bool {
    let Some(services) = world.serving().into_iter().next() else {
        return true;
    };
    let foreign = services
        .cluster_state
        .view()
        .buckets
        .get(foreign::BUCKET)
        .map(|bucket| bucket.id());
    let mut has_uploads = false;
    for bucket in [world.bucket()].into_iter().chain(foreign) {
        has_uploads |= services.store.multipart().abort_all(bucket, now()).await != Ok(0);
    }
    has_uploads
}

/// Waits until all nodes report that healing is complete, then verifies that it is.
pub(crate) async fn check_healed(world: &World) -> Result<(), String> {
    let since = world.net.elapsed();
    while world.net.elapsed() < since + HEAL_TIMEOUT {
        sleep(Duration::from_secs(1)).await;
        // A change of width must finish with the uploads that clients have abandoned.
        let has_uploads = world.layout().previous.is_some() || abort_uploads(world).await;
        let started = world.net.elapsed();
        if !has_uploads && reports_healed(world) {
            // A healthy cluster collects tombstones, which leave the drives one at a time.
            let is_collecting = Arc::strong_count(&world.net.discards_in_flight) > 1;
            let result = verify_drives(world).await;
            if result.is_err() && is_collecting {
                continue;
            }
            // Writes that clients abandoned may still have been in flight. A leaseholder notices a
            // missing copy only after the drive timeout, so earlier failures do not count.
            if result.is_ok() || world.net.last_change_time().max(since) + DRIVE_TIMEOUT < started {
                return result;
            }
        }
    }
    Err(describe_unhealed(world).await)
}

/// Checks that every drive has all records and valid shards, and nothing else.
async fn verify_drives(world: &World) -> Result<(), String> {
    move_oracles::check_released(world)?;
    for number in 0..world.plan.keys {
        for (namespace, set) in world.rows(number) {
            // Ignore older records of a version, which drives remove lazily on their next write.
            let newest = |bay: &Arc<DriveBay>| {
                let mut headers: Vec<RecordHeader> = world
                    .records(&bay.drive(), namespace, number)?
                    .iter()
                    .map(|record| record.header)
                    .collect();
                // Sort first, because other versions can lie between the records of the null
                // version.
                headers.sort_by_key(|header| (header.version, Reverse(header.seq)));
                headers.dedup_by_key(|header| header.version);
                Some(headers)
            };
            let records: Vec<_> = set.iter().map(newest).collect();
            if records.iter().any(|other| *other != records[0]) {
                return Err(format!(
                    "reported healed, but drives differ on key {number}: {records:?}"
                ));
            }
        }
    }
    // One node's scrub covers all slots.
    if let Some(services) = world.serving().first() {
        let scrub = || services.store.healer().scrub_all();
        let mut scan_stats = scrub().await;
        for _ in 0..SCRUBS_MAX {
            // Only corruption that was never read may be left for the scrub to repair.
            let repairs = scan_stats.repaired > 0 && !world.plan.faults.corruption;
            if repairs || scan_stats.is_healed() {
                break;
            }
            // Retry, because a delayed message can time out even without faults.
            scan_stats = scrub().await;
        }
        if !scan_stats.is_healed() {
            return Err(format!(
                "reported healed, but the scrub found {scan_stats:?}"
            ));
        }
    }
    // Checked after the scrub, which removes parts that arrived after their upload was aborted.
    for bay in world.bays.iter().flatten() {
        if has_upload_records(world, &bay.drive()) {
            return Err(format!(
                "reported healed, but drive {} still has upload records",
                bay.drive_index
            ));
        }
        let orphans = bay.drive().orphans();
        if !orphans.is_empty() {
            return Err(format!(
                "reported healed, but drive {} has orphaned files: {orphans:?}",
                bay.drive_index
            ));
        }
    }
    Ok(())
}

/// Returns a diagnostic report for a cluster that failed to heal.
pub(crate) async fn describe_unhealed(world: &World) -> String {
    let mut report = String::from("the cluster did not heal after the faults ended:");
    for services in world.serving() {
        let state = services.cluster_state.view();
        let leader = services.cluster_state.leader();
        let rebuilding = state
            .assignments
            .values()
            .filter(|assignment| !assignment.in_quorum)
            .count();
        let process = services.process;
        report += &format!("\n    {process:?}: leader {leader:?}, {rebuilding} drives rebuilding");
        for number in 0..world.plan.keys {
            let healed = services
                .store
                .healer()
                .heal(world.bucket(), &key(number), HealDepth::Records)
                .await;
            if !healed.as_ref().is_ok_and(|healed| healed.clean) {
                report += &format!("\n        key {number}: {healed:?}");
            }
        }
    }
    report + &move_oracles::describe_moves(world) + &width::retired_data(world).concat()
}

/// Reads all keys with one random drive offline at a time, without waiting for healing.
pub(crate) async fn read_while_degraded(
    world: &Arc<World>,
    history: &Arc<History>,
) -> Result<(), String> {
    let mut rng = Rng::new(world.plan.seed, 6);
    for _ in 0..world.plan.geometry.drives() {
        let bays = rng.pick(&world.bays);
        let bay = rng.pick(&bays);
        let drive = bay.drive();
        drive.inject_fault(Fault::Offline);
        for number in 0..world.plan.keys {
            let node = rng.below(world.plan.nodes);
            let request_timeout = rng.millis(50, 3_000);
            if let Some(client) = Client::connect(world, history, node, request_timeout) {
                client.read(number).await?;
            }
        }
        bay.clear_fault(&drive, Fault::Offline);
    }
    Ok(())
}

/// Reads and lists everything through every node, then reads again with m drives offline.
pub(crate) async fn final_reads(world: &Arc<World>, history: &Arc<History>) -> Result<(), String> {
    let mut rng = Rng::new(world.plan.seed, 5);
    for node in 0..world.plan.nodes {
        let client =
            Client::connect(world, history, node, REQUEST_TIMEOUT).ok_or("a node is dead")?;
        for number in 0..world.plan.keys {
            if client.read(number).await?.is_none() {
                return Err(format!("node {node} failed to read key {number}"));
            }
            client.list_versions(number).await?;
        }
        if !client.read_user().await {
            return Err(format!("node {node} failed to read the cluster state"));
        }
        if !client.list().await? {
            return Err(format!("node {node} failed to list the bucket"));
        }
    }
    let (_, row) = &world.rows(0)[0];
    let (drives, parity) = (row.len(), usize::from(world.layout().parity));
    let first = rng.below(drives);
    let offline = (first..first + parity).map(|drive_index| drive_index % drives);
    let offline: Vec<MemoryDrive> = offline
        .map(|drive_index| row[drive_index].drive())
        .collect();
    offline
        .iter()
        .for_each(|drive| drive.inject_fault(Fault::Offline));
    // Give the other nodes time to notice.
    sleep(Duration::from_secs(1)).await;
    let client = Client::connect(world, history, 0, REQUEST_TIMEOUT).ok_or("a node is dead")?;
    for number in 0..world.plan.keys {
        client.read(number).await?;
    }
    offline
        .iter()
        .for_each(|drive| drive.clear_fault(Fault::Offline));
    Ok(())
}
