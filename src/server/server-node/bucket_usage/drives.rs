//! Reads the usage counters of this node's drives, and runs their full counts.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use drive::{
    Drive, DriveFuture, DriveUsage, Error, LocalDrive, ObjectDistribution, Status, UsageCounters,
};
use futures_util::future::{BoxFuture, join_all};
use node_drives::drive_handle::DriveHandle;
use node_drives::topology::Topology;
use proto::admin::{self as pb, BucketTotals, DriveUsageRequest, DriveUsageResponse};
use support::tick;
use tokio::time::{Instant, sleep};
use types::{NamespaceId, SlotMask};

/// Interval for checking whether a drive needs a full count.
const FULL_COUNT_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The usage of one group of slots, according to some of its drives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupUsage {
    /// How many drives this stands for.
    pub(super) drives: u32,
    /// Changes made within this time may be missing.
    pub(super) lag: Duration,
    /// By bucket ID. Empty buckets may be absent.
    pub(super) buckets: BTreeMap<u64, UsageCounters>,
}

impl GroupUsage {
    fn from_drive(usage: DriveUsage) -> Self {
        let buckets = usage.buckets.into_iter();
        Self {
            drives: 1,
            lag: usage.lag,
            buckets: buckets
                .map(|(id, counters)| (id.as_u64(), counters))
                .collect(),
        }
    }

    /// Combines reports about one group into the median for each bucket. Returns `None` if there
    /// are none.
    ///
    /// Every drive has a record of every version, so one would suffice. The median ignores a
    /// minority that has missed writes, or has records that never committed.
    pub(super) fn merge(reports: &[Self]) -> Option<Self> {
        let ids = reports.iter().flat_map(|report| report.buckets.keys());
        let counters = |id: &u64| {
            let counters_of = |report: &Self| report.buckets.get(id).copied().unwrap_or_default();
            Some((*id, median(reports, counters_of)?))
        };
        let ids: BTreeSet<&u64> = ids.collect();
        Some(Self {
            drives: (reports.iter().map(|report| report.drives)).fold(0, u32::saturating_add),
            lag: median(reports, |report| report.lag)?,
            buckets: ids.into_iter().filter_map(counters).collect(),
        })
    }

    pub(super) fn into_proto(self) -> pb::GroupUsage {
        let buckets = self.buckets.into_iter();
        pb::GroupUsage {
            drives: self.drives,
            lag_ns: u64::try_from(self.lag.as_nanos()).unwrap_or(u64::MAX),
            buckets: buckets
                .map(|(id, counters)| (id, to_totals(counters)))
                .collect(),
        }
    }

    pub(super) fn from_proto(usage: &pb::GroupUsage) -> Self {
        let buckets = usage.buckets.iter();
        Self {
            drives: usage.drives,
            lag: Duration::from_nanos(usage.lag_ns),
            buckets: buckets
                .map(|(id, totals)| (*id, to_counters(totals)))
                .collect(),
        }
    }
}

/// Returns the median of `value`, weighted by drives. A tie gives the higher value.
fn median<T: Ord>(reports: &[GroupUsage], value: impl Fn(&GroupUsage) -> T) -> Option<T> {
    let weighted = reports
        .iter()
        .map(|report| (value(report), u64::from(report.drives)));
    let mut weighted: Vec<_> = weighted.collect();
    weighted.sort_unstable();
    let total = weighted.iter().map(|entry| entry.1).sum::<u64>();
    let mut seen = 0;
    weighted.into_iter().find_map(|(value, drives)| {
        seen += drives;
        (2 * seen > total).then_some(value)
    })
}

fn to_totals(counters: UsageCounters) -> BucketTotals {
    BucketTotals {
        objects: counters.objects,
        versions: counters.versions,
        delete_markers: counters.delete_markers,
        bytes: counters.bytes,
        size_counts: counters.distribution.sizes.into(),
        version_counts: counters.distribution.versions.into(),
        part_bytes: counters.part_bytes,
        uploads: counters.uploads,
        overhead_bytes: counters.overhead_bytes,
        charged_objects: counters.charged_objects,
        noncurrent_bytes: counters.noncurrent_bytes,
        parity_counts: counters.parities.into(),
    }
}

pub(super) fn to_counters(totals: &BucketTotals) -> UsageCounters {
    UsageCounters {
        objects: totals.objects,
        versions: totals.versions,
        delete_markers: totals.delete_markers,
        bytes: totals.bytes,
        distribution: ObjectDistribution {
            sizes: totals.size_counts[..].try_into().unwrap_or_default(),
            versions: totals.version_counts[..].try_into().unwrap_or_default(),
        },
        part_bytes: totals.part_bytes,
        uploads: totals.uploads,
        overhead_bytes: totals.overhead_bytes,
        charged_objects: totals.charged_objects,
        noncurrent_bytes: totals.noncurrent_bytes,
        parities: totals.parity_counts[..].try_into().unwrap_or_default(),
    }
}

/// Returns the drive if it is local and counts toward the read quorum.
fn local_voter(handle: &Arc<DriveHandle>) -> Option<Arc<LocalDrive>> {
    let drive = handle.local()?;
    let votes = !matches!(drive.status(), Status::Rebuilding | Status::Offline(_));
    votes.then_some(drive)
}

/// Reports the usage of the requested groups on this node's drives. Drives that fail to respond or
/// await a full count are left out.
pub fn report_drive_usage(
    topology: &Topology,
    request: DriveUsageRequest,
) -> BoxFuture<'_, DriveUsageResponse> {
    Box::pin(async move {
        let mut version = DefaultHasher::new();
        let mut reads = Vec::new();
        for drive in topology.local_handles().filter_map(local_voter) {
            if let Some(drive_version) = drive.usage_version() {
                drive_version.hash(&mut version);
                reads.push(read_drive(&drive, &request));
            }
        }
        let mut drives = Vec::new();
        let mut reports: BTreeMap<u32, Vec<GroupUsage>> = BTreeMap::new();
        for (drive, usages) in join_all(reads).await {
            drives.push(drive);
            for (group, usage) in usages {
                reports
                    .entry(group)
                    .or_default()
                    .push(GroupUsage::from_drive(usage));
            }
        }
        let groups = reports.into_iter().filter_map(|(group, reports)| {
            Some((group, GroupUsage::merge(&reports)?.into_proto()))
        });
        DriveUsageResponse {
            version: version.finish(),
            drives,
            groups: groups.collect(),
        }
    })
}

/// Reads what `request` needs from one drive. Each usage follows the index of its group.
fn read_drive(
    drive: &LocalDrive,
    request: &DriveUsageRequest,
) -> impl Future<Output = (pb::UsageDrive, Vec<(u32, DriveUsage)>)> + use<> {
    let number = drive.identity().number.as_u16().into();
    let mut by_namespace: BTreeMap<NamespaceId, (Vec<u32>, Vec<SlotMask>)> = BTreeMap::new();
    for (index, group) in (0..).zip(&request.groups) {
        if group.drives.contains(&number)
            && let Some(namespace) = decode_namespace(group.namespace)
            && let Ok(slots) = group.slots[..].try_into()
        {
            let (groups, masks) = by_namespace.entry(namespace).or_default();
            groups.push(index);
            masks.push(SlotMask::from_bytes(slots));
        }
    }
    // Both namespaces are read at once, so that few keys relocate in between.
    let reads = Vec::from_iter(
        by_namespace
            .into_iter()
            .map(|(namespace, (groups, masks))| {
                let buckets = request.first_bucket..request.end_bucket;
                (groups, drive.usage(namespace, buckets, masks))
            }),
    );
    let namespace = request.stored_bytes_namespace.and_then(decode_namespace);
    let stored_bytes = namespace.map(|namespace| drive.stored_bytes_by_slot(namespace));
    async move {
        let stored_bytes = finish_read(stored_bytes).await;
        let mut usages = Vec::new();
        for (groups, read) in reads {
            usages.extend(groups.into_iter().zip(finish_read(Some(read)).await));
        }
        (
            pb::UsageDrive {
                number,
                stored_bytes,
            },
            usages,
        )
    }
}

fn decode_namespace(namespace: u32) -> Option<NamespaceId> {
    let namespace = u16::try_from(namespace).ok().map(NamespaceId::new);
    namespace.filter(|namespace| namespace.is_valid())
}

/// Returns the result of an optional read, or nothing if it fails.
async fn finish_read<T>(read: Option<DriveFuture<Option<Vec<T>>>>) -> Vec<T> {
    match read {
        Some(read) => read.await.ok().flatten().unwrap_or_default(),
        None => Vec::new(),
    }
}

/// Runs a full count on each local drive that needs one, one at a time. Never returns.
pub fn run_full_counts(topology: Arc<Topology>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let handles: Vec<_> = topology.local_handles().cloned().collect();
            for handle in &handles {
                support::IoOwner::BACKGROUND.scope(full_count(handle)).await;
            }
            tick(FULL_COUNT_POLL_INTERVAL).await;
        }
    })
}

async fn full_count(handle: &DriveHandle) {
    while let Some(step) = handle.local().map(|drive| drive.advance_usage_full_count()) {
        let started = Instant::now();
        match step.await {
            // Limit the duty cycle to 50%, to leave capacity for clients.
            Ok(true) => sleep(started.elapsed()).await,
            Ok(false) | Err(Error::Offline(_) | Error::Timeout) => return,
            Err(error) => {
                let path = handle.path().display();
                return tracing::warn!(%path, %error, "failed to count bucket usage; will retry");
            }
        }
    }
}
