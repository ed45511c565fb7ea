//! The fault-tolerance map: what still works if the given drives or nodes fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use admin_types::fault_map::{FaultMap, MapDrive, MapNode, MapSet, ObjectState};
use admin_types::info::{FaultTolerance, Tolerance};
use admin_types::routes;
use admin_types::routes::parameters::invalid_argument;
use auth::Action;
use drive::{Drive, Status};
use health::{Health, assess};
use node_drives::drive_handle::DriveHandle;
use node_drives::sharing::{drives_per_disk, space_shares};
use s3_types::{ErrorCode, S3Error};
use tokio::time::timeout;
use types::ObjectKey;

use crate::cluster::ClusterAdmin;
use crate::context::AdminContext;
use crate::diagnostics::records_by_drive;
use crate::handler::Handler;

/// Time limit for the read of a marked object, which can wait for a failed leaseholder.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Failures to simulate in addition to the actual ones.
struct AssumedFailures {
    /// Node addresses.
    nodes: BTreeSet<String>,
    /// Drives, as the node address followed by the path.
    drives: BTreeSet<String>,
}

/// Returns the bucket and key whose drives are marked.
fn marked_object(request: &routes::GetFaultMap) -> Result<Option<(String, ObjectKey)>, S3Error> {
    match (
        &request.bucket,
        request.key.as_deref().map(ObjectKey::parse),
    ) {
        (None, None) => Ok(None),
        (Some(bucket), Some(Ok(key))) => Ok(Some((bucket.clone(), key))),
        _ => Err(invalid_argument(
            "Give both a bucket and a valid key, or neither.",
        )),
    }
}

impl Handler for routes::GetFaultMap {
    fn validate(&self) -> Result<(), S3Error> {
        marked_object(self).map(drop)
    }

    async fn handle(self, ctx: &AdminContext) -> Result<FaultMap, S3Error> {
        let admin = &ctx.admin;
        let object = marked_object(&self)?;
        let failures = AssumedFailures {
            nodes: self.nodes,
            drives: self.drives,
        };
        let (mut map, health) = admin.fault_map(&failures);
        check_names(failures, &map)?;
        if let Some((bucket, key)) = object {
            mark_object(&mut map, &bucket, key, admin, ctx).await?;
        }
        let drives = map
            .sets
            .iter()
            .filter(|set| set.in_use)
            .flat_map(|set| &set.drives);
        let is_healthy = drives
            .filter(|drive| !drive.unused)
            .all(|drive| drive.state == "online" && !drive.assumed_failed)
            && health.is_complete
            && health.uncertainty.is_none();
        let (status, mut summary) = summarize(map.tolerance, map.drives_per_disk, is_healthy);
        if let Some(uncertainty) = health.uncertainty.filter(|_| map.tolerance.read.is_some()) {
            summary = format!("{summary} This is unconfirmed: {uncertainty}.");
        }
        Ok(FaultMap {
            status: status.to_owned(),
            summary,
            state_age_secs: admin.node.cluster_state.staleness().as_secs(),
            ..map
        })
    }
}

impl ClusterAdmin {
    fn fault_map(&self, failures: &AssumedFailures) -> (FaultMap, Health) {
        let node = &self.node;
        let is_failed = |handle: &DriveHandle| {
            failures.nodes.contains(&self.address(handle.node()))
                || failures.drives.contains(&self.drive_name(handle))
        };
        let is_stopped = |id| failures.nodes.contains(&self.address(id));
        let cluster = node.observe_cluster().without_drives(|drive| {
            let handle = node.topology.drive(drive);
            handle.is_some_and(|handle| is_failed(handle))
        });
        let health = assess(&cluster.without_nodes(is_stopped));
        let reports = node.drive_reports();
        let space = space_shares(&reports);
        let describe_drive = |handle: &DriveHandle, holds_data: bool, drained: bool| {
            let state = state_name(&handle.status());
            let space = space.get(&handle.number()).copied();
            let space = space.filter(|_| state != "offline").unwrap_or_default();
            MapDrive {
                id: self.drive_name(handle),
                node: self.address(handle.node()),
                path: handle.path().display().to_string(),
                state: state.to_owned(),
                assumed_failed: is_failed(handle),
                unused: !holds_data,
                drained,
                total_bytes: space.total,
                free_bytes: space.free,
                holds_object: None,
            }
        };
        let (state, view) = (node.cluster_state.view(), node.layout_view());
        // Numbered sets that share rows are shown as one, because they do not fail independently.
        let is_one_set = !view.rows.has_independent_sets();
        let by_set = if is_one_set {
            BTreeMap::from([(0, health.weakest_set())])
        } else {
            health.sets.clone()
        };
        let mut sets = BTreeMap::<u16, Vec<MapDrive>>::new();
        for (number, handle) in view.drives() {
            let drive = describe_drive(
                handle,
                view.rows.holds_data(number),
                view.rows.is_drained(number),
            );
            let (set, _) = state.layout.address_of(number);
            sets.entry(if is_one_set { 0 } else { set })
                .or_default()
                .push(drive);
        }
        let sets = sets.into_iter().map(|(set, drives)| {
            let tolerance = by_set.get(&set);
            MapSet {
                set,
                data: view.classes.standard.data(),
                parity: view.classes.standard.parity(),
                in_use: tolerance.is_some(),
                read: tolerance.and_then(|tolerance| tolerance.read),
                write: tolerance.and_then(|tolerance| tolerance.write),
                drives,
            }
        });
        let capacity = node.capacity();
        let map = FaultMap {
            tolerance: health.tolerance,
            nodes: self.map_nodes(failures),
            drives_per_disk: drives_per_disk(&view.rows, &reports),
            usable_bytes: capacity.as_ref().map_or(0, |it| it.usable_bytes),
            usable_free_bytes: capacity.as_ref().map_or(0, |it| it.free_bytes),
            capacity,
            sets: sets.collect(),
            ..FaultMap::default()
        };
        (map, health)
    }

    fn map_nodes(&self, failures: &AssumedFailures) -> Vec<MapNode> {
        let live = self.live_nodes();
        let voters = self.node.cluster_state.voters();
        let leader = self.node.cluster_state.leader();
        let state = self.node.cluster_state.view();
        let nodes = self.addresses().into_iter().map(|(node, address)| {
            let online = live.contains_key(&node);
            MapNode {
                online,
                unused: state.is_node_unused(node),
                voter: voters.contains(&node),
                leader: online && leader == Some(node),
                assumed_failed: failures.nodes.contains(&address),
                address,
            }
        });
        nodes.collect()
    }
}

fn state_name(status: &Status) -> &'static str {
    match status {
        Status::Online => "online",
        Status::Rebuilding => "healing",
        Status::ReadOnly => "readOnly",
        Status::Full => "full",
        Status::Offline(_) => "offline",
    }
}

/// Rejects unknown names, because a misspelled one would make a failure look harmless.
fn check_names(mut failures: AssumedFailures, map: &FaultMap) -> Result<(), S3Error> {
    for drive in map.sets.iter().flat_map(|set| &set.drives) {
        failures.nodes.remove(&drive.node);
        failures.drives.remove(&drive.id);
    }
    match failures.nodes.first().or(failures.drives.first()) {
        None => Ok(()),
        Some(name) => Err(invalid_argument(format!(
            "There is no node or drive {name}. Use a name from `admin fault-tolerance`."
        ))),
    }
}

async fn mark_object(
    map: &mut FaultMap,
    bucket: &str,
    key: ObjectKey,
    admin: &ClusterAdmin,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    ctx.authorize(Action::InspectData)?;
    let id = ctx
        .state
        .buckets
        .get(bucket)
        .ok_or(ErrorCode::NoSuchBucket)?
        .id();
    let lookup = admin.node.store.find_metadata(id, &key, None);
    let state = match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(_)) => ObjectState::Stored,
        Ok(Err(store::Error::DeleteMarker { .. })) => ObjectState::DeleteMarker,
        Ok(Err(store::Error::NoSuchKey)) => ObjectState::Missing,
        Ok(Err(_)) | Err(_) => ObjectState::Unreadable,
    };
    map.object = Some(state);
    let found = records_by_drive(bucket, &key, admin, ctx).await?;
    for drive in map.sets.iter_mut().flat_map(|set| &mut set.drives) {
        if let Some(Ok(records)) = found.get(&drive.id) {
            // The records of a missing key are tombstones.
            drive.holds_object = Some(!records.is_empty() && state != ObjectState::Missing);
        }
    }
    Ok(())
}

/// Returns the status, and a sentence with the failures that every kind of request tolerates.
fn summarize(
    tolerance: FaultTolerance,
    drives_per_disk: usize,
    is_healthy: bool,
) -> (&'static str, String) {
    let (status, summary) = match (tolerance.read, tolerance.write, tolerance.cluster_state) {
        (None, None, _) => (
            "unavailable",
            "Some or all objects cannot be read or written.",
        ),
        (None, Some(_), _) => (
            "unavailable",
            "Some objects cannot be read. Writes still work.",
        ),
        (Some(_), None, _) => (
            "readOnly",
            "Objects can be read, but some or all writes fail.",
        ),
        (Some(_), Some(_), None) => (
            "degraded",
            "Objects are available, but buckets, users and settings cannot be changed.",
        ),
        (Some(read), Some(write), Some(raft)) => {
            let least = read.intersect(write).intersect(raft);
            let margin = describe_margin(least, drives_per_disk);
            return if is_healthy {
                ("healthy", margin)
            } else {
                ("degraded", format!("Reads and writes work. {margin}"))
            };
        }
    };
    (status, summary.to_owned())
}

fn describe_margin(tolerance: Tolerance, drives_per_disk: usize) -> String {
    let Tolerance { drives, nodes, .. } = tolerance;
    let caveat = tolerance.shared_disk_caveat(drives_per_disk);
    let drives_s = if drives == 1 { "" } else { "s" };
    let domains = tolerance.describe_domains();
    match (drives, nodes) {
        (0, _) => "The next drive failure can interrupt service.".to_owned(),
        _ if drives_per_disk > drives => format!(
            "No protection against the failure of the disk that {drives_per_disk} drives share."
        ),
        (_, 0) => format!("Can lose {drives} more drive{drives_s}{caveat}."),
        _ => format!("Can lose {drives} more drive{drives_s}{domains}{caveat}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_claims_no_protection_that_a_shared_disk_lacks() {
        let summary = |drives, nodes, per_disk| {
            describe_margin(
                Tolerance {
                    drives,
                    nodes,
                    ..Tolerance::default()
                },
                per_disk,
            )
        };
        assert_eq!(summary(1, 0, 1), "Can lose 1 more drive.");
        assert_eq!(summary(1, 1, 1), "Can lose 1 more drive or 1 node.");
        assert_eq!(
            summary(2, 0, 2),
            "Can lose 2 more drives, and one disk counts as 2 drives."
        );
        assert!(summary(1, 1, 2).starts_with("No protection"));
    }

    #[test]
    fn degraded_summary_starts_with_what_works() {
        let margin = Some(Tolerance {
            drives: 1,
            ..Tolerance::default()
        });
        let tolerance = FaultTolerance {
            read: margin,
            write: margin,
            cluster_state: margin,
        };
        let (_, summary) = summarize(tolerance, 8, false);
        assert!(summary.starts_with("Reads and writes work. No protection"));
    }
}
