//! Paths and names of MinIO's metrics version 3, as a mapping from the version 2 names.

use prometheus::proto::LabelPair;

use crate::sample::label;

/// The group of metrics that have no version 3 equivalent. They keep their names.
const OTHER_GROUP: &str = "/sarsen";
/// The parent of the groups whose paths may end in a bucket name. The root does not include them.
const BUCKET_GROUPS: &str = "/bucket";

/// A version 2 name without `minio_`, and the version 3 name without its group's prefix. A name
/// that ends in `_` is a prefix. The first match applies.
type Rename = (&'static str, &'static str);

/// Groups by their path below `/minio/metrics/v3`. Those for features that only MinIO has are empty.
const GROUPS: &[(&str, &[Rename])] = &[
    (
        "/api/requests",
        &[("s3_requests_", ""), ("s3_traffic_", "traffic_")],
    ),
    ("/audit", &[("audit_", "")]),
    (
        "/bucket/api",
        &[("bucket_requests_", ""), ("bucket_traffic_", "traffic_")],
    ),
    ("/bucket/replication", &[("bucket_replication_", "")]),
    ("/cluster/config", &[("node_storage_class_", "")]),
    (
        "/cluster/erasure-set",
        &[
            ("cluster_write_quorum", "overall_write_quorum"),
            ("cluster_health_status", "overall_health"),
            (
                "cluster_health_erasure_set_online_drives",
                "online_drives_count",
            ),
            (
                "cluster_health_erasure_set_healing_drives",
                "healing_drives_count",
            ),
            ("cluster_health_erasure_set_status", "health"),
            ("cluster_health_erasure_set_", ""),
        ],
    ),
    (
        "/cluster/health",
        &[
            ("cluster_capacity_", "capacity_"),
            ("cluster_drive_total", "drives_count"),
            ("cluster_drive_online_total", "drives_online_count"),
            ("cluster_drive_offline_total", "drives_offline_count"),
            ("cluster_nodes_online_total", "nodes_online_count"),
            ("cluster_nodes_offline_total", "nodes_offline_count"),
        ],
    ),
    ("/cluster/iam", &[("node_iam_", "")]),
    (
        "/cluster/usage/buckets",
        &[
            (
                "bucket_objects_size_distribution",
                "object_size_distribution",
            ),
            (
                "bucket_objects_version_distribution",
                "object_version_count_distribution",
            ),
            ("bucket_usage_total_bytes", "total_bytes"),
            ("bucket_usage_object_total", "objects_count"),
            ("bucket_usage_version_total", "versions_count"),
            ("bucket_usage_deletemarker_total", "delete_markers_count"),
            ("bucket_quota_", "quota_"),
        ],
    ),
    (
        "/cluster/usage/objects",
        &[
            ("cluster_usage_total_bytes", "total_bytes"),
            ("cluster_usage_object_total", "count"),
            ("cluster_usage_version_total", "versions_count"),
            ("cluster_usage_deletemarker_total", "delete_markers_count"),
            ("cluster_bucket_total", "buckets_count"),
            ("cluster_objects_size_distribution", "size_distribution"),
            (
                "cluster_objects_version_distribution",
                "version_count_distribution",
            ),
        ],
    ),
    ("/debug/go", &[]),
    ("/ilm", &[("node_ilm_", "")]),
    ("/logger/webhook", &[("cluster_webhook_", "")]),
    ("/notification", &[("notify_", "")]),
    ("/replication", &[]),
    ("/scanner", &[("node_scanner_", "")]),
    (
        "/system/cpu",
        &[
            ("node_cpu_avg_idle", "avg_idle"),
            ("node_cpu_avg_iowait", "avg_iowait"),
            ("node_cpu_avg_load1", "load"),
            ("node_cpu_avg_load1_perc", "load_perc"),
            ("node_cpu_avg_", ""),
        ],
    ),
    (
        "/system/drive",
        &[
            ("node_drive_total", "count"),
            ("node_drive_online_total", "online_count"),
            ("node_drive_offline_total", "offline_count"),
            ("node_drive_errors_timeout", "timeout_errors_total"),
            (
                "node_drive_errors_availability",
                "availability_errors_total",
            ),
            ("node_drive_io_waiting", "waiting_io"),
            ("node_drive_latency_us", "api_latency_micros"),
            ("node_drive_", ""),
        ],
    ),
    ("/system/memory", &[("node_mem_", "")]),
    (
        "/system/network/internode",
        &[
            ("inter_node_traffic_sent_bytes", "sent_bytes_total"),
            ("inter_node_traffic_received_bytes", "recv_bytes_total"),
            ("inter_node_traffic_dial_errors", "dial_errors_total"),
            ("inter_node_traffic_", ""),
        ],
    ),
    (
        "/system/process",
        &[
            ("node_process_starttime_seconds", "start_time_seconds"),
            ("node_process_", ""),
            ("node_file_descriptor_", "file_descriptor_"),
            ("node_io_", "io_"),
            ("node_syscall_", "syscall_"),
        ],
    ),
    (OTHER_GROUP, &[]),
];

/// The metrics that a path below `/minio/metrics/v3` selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// A group, or a parent of groups.
    pub(crate) path: &'static str,
    /// The only bucket to report.
    pub(crate) bucket: Option<String>,
}

impl Selection {
    /// Returns `None` if `path` names no group.
    pub(crate) fn parse(path: &str) -> Option<Self> {
        let path = path.trim_end_matches('/');
        if let Some(path) = find_path(path) {
            return Some(Self { path, bucket: None });
        }
        let (parent, bucket) = path.rsplit_once('/')?;
        let path = find_path(parent).filter(|path| is_below(path, BUCKET_GROUPS))?;
        let bucket = Some(bucket.to_owned());
        Some(Self { path, bucket })
    }

    /// Returns whether the selection is of per-bucket groups.
    pub(crate) fn is_per_bucket(&self) -> bool {
        is_below(self.path, BUCKET_GROUPS)
    }
}

/// Returns `path` if it names a group or a parent of groups.
fn find_path(path: &str) -> Option<&'static str> {
    let (group, _) = GROUPS.iter().find(|(group, _)| is_below(group, path))?;
    group.get(..path.len())
}

/// Returns the version 3 name of a metric, or `None` if it is not served at `path`.
///
/// A metric that only version 3 has can be given under its own name.
pub(crate) fn rename(v2_name: &str, path: &str) -> Option<String> {
    let apply = |(from, to): &Rename| {
        let rest = v2_name.strip_prefix("minio_")?.strip_prefix(from)?;
        (rest.is_empty() || from.ends_with('_')).then(|| format!("{to}{rest}"))
    };
    let found = GROUPS.iter().find_map(|(group, renames)| {
        let name = renames.iter().find_map(apply)?;
        Some((*group, name_prefix(group) + name.as_str()))
    });
    let (group, name) = found.unwrap_or_else(|| {
        let mut groups = GROUPS.iter().map(|(group, _)| *group);
        let own = groups.find(|group| v2_name.starts_with(&name_prefix(group)));
        (own.unwrap_or(OTHER_GROUP), v2_name.to_owned())
    });
    is_below(group, path).then_some(name)
}

fn name_prefix(group: &str) -> String {
    format!("minio{}_", group.replace(['/', '-'], "_"))
}

/// Converts the labels of the metric with this version 3 name.
pub(crate) fn relabel(name: &str, labels: &mut Vec<LabelPair>) {
    let is_request = name.starts_with("minio_api_") || name.starts_with("minio_bucket_api_");
    let is_set = name.starts_with("minio_cluster_erasure_set_");
    for label in labels.iter_mut() {
        match label.name() {
            "api" if is_request => label.set_name("name".to_owned()),
            "pool" | "set" if is_set => label.set_name(format!("{}_id", label.name())),
            _ => {}
        }
    }
    labels.extend(is_request.then(|| label("type", "s3")));
}

fn is_below(group: &str, path: &str) -> bool {
    group
        .strip_prefix(path)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
