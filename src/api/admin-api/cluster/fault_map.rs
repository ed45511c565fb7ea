//! The fault-tolerance map: what still works if the given drives or nodes fail.

use admin_types::fault_map::{FaultMap, MapDrive};
use admin_types::info::{FaultTolerance, Tolerance};
use auth::Action;
use s3_types::{ErrorCode, Query, S3Error};
use types::ObjectKey;

use crate::context::AdminContext;
use crate::deployment::availability::Availability;
use crate::deployment::monitoring::AssumedFailures;
use crate::request::invalid_argument;
use crate::response::{AdminResponse, json_response};

/// A request for the map.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FaultMapRequest {
    failures: AssumedFailures,
    /// The bucket and key whose drives are marked.
    object: Option<(String, ObjectKey)>,
}

impl FaultMapRequest {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let values = |param: &str| {
            let pairs = query.pairs().filter(|(name, _)| *name == param);
            pairs.map(|(_, value)| value.to_owned()).collect()
        };
        let object = match (
            query.value("bucket"),
            query.value("key").map(ObjectKey::parse),
        ) {
            (None, None) => None,
            (Some(bucket), Some(Ok(key))) => Some((bucket.to_owned(), key)),
            _ => {
                return Err(invalid_argument(
                    "Give both a bucket and a valid key, or neither.",
                ));
            }
        };
        let (nodes, drives) = (values("node"), values("drive"));
        Ok(Self {
            failures: AssumedFailures { nodes, drives },
            object,
        })
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let mut map = ctx.deployment.fault_map(&self.failures);
        check_names(self.failures, &map)?;
        if let Some((bucket, key)) = self.object {
            mark_object(&mut map, &bucket, key, ctx).await?;
        }
        let mut is_healthy = true;
        for set in map.sets.iter().filter(|set| set.in_use) {
            // Every drive stores a shard of each object, so the smallest one is the limit.
            let usable = |bytes: fn(&MapDrive) -> u64| {
                let reporting = set.drives.iter().filter(|drive| drive.total_bytes > 0);
                reporting.map(bytes).min().unwrap_or(0) * set.data as u64
            };
            map.usable_bytes += usable(|drive| drive.total_bytes);
            map.usable_free_bytes += usable(|drive| drive.free_bytes);
            is_healthy &= set
                .drives
                .iter()
                .all(|it| it.state == "online" && !it.assumed_failed);
        }
        let (status, summary) = summarize(map.tolerance, is_healthy);
        json_response(&FaultMap {
            status: status.to_owned(),
            summary,
            warnings: list_warnings(ctx),
            state_age_secs: ctx.cluster_state.staleness().as_secs(),
            ..map
        })
    }
}

/// Returns the current warnings, with only the cause of a write failure. The summary says which
/// writes it affects: without Raft, objects can often still be written.
fn list_warnings(ctx: &AdminContext) -> Vec<String> {
    let shorten = |text: &String| text.replace(Availability::WRITE_WARNING_PREFIX, "");
    let warnings = ctx.deployment.availability().warnings;
    warnings.iter().map(shorten).collect()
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
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    ctx.authorize(Action::InspectData)?;
    let bucket = ctx
        .state
        .buckets
        .get(bucket)
        .ok_or(ErrorCode::NoSuchBucket)?;
    let found = ctx.deployment.inspect(bucket.id(), key).await;
    let found = found.map_err(|reason| S3Error::new(ErrorCode::ServiceUnavailable, reason))?;
    for drive in map.sets.iter_mut().flat_map(|set| &mut set.drives) {
        if let Some(Ok(records)) = found.get(&drive.id) {
            drive.holds_object = Some(!records.is_empty());
        }
    }
    Ok(())
}

/// Returns the status, and a sentence with the failures that every kind of request tolerates.
fn summarize(tolerance: FaultTolerance, is_healthy: bool) -> (&'static str, String) {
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
            let least = Tolerance {
                drives: read.drives.min(write.drives).min(raft.drives),
                nodes: read.nodes.min(write.nodes).min(raft.nodes),
            };
            let status = if is_healthy { "healthy" } else { "degraded" };
            return (status, describe_margin(least));
        }
    };
    (status, summary.to_owned())
}

fn describe_margin(Tolerance { drives, nodes }: Tolerance) -> String {
    let [drives_s, nodes_s] = [drives, nodes].map(|count| if count == 1 { "" } else { "s" });
    match (drives, nodes) {
        (0, _) => "The next drive failure can interrupt service.".to_owned(),
        (_, 0) => format!("Can lose {drives} more drive{drives_s}."),
        _ => format!("Can lose {drives} more drive{drives_s} or {nodes} node{nodes_s}."),
    }
}
