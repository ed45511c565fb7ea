//! Names of MinIO's metrics version 1, as a mapping from the version 2 names.

use prometheus::proto::LabelPair;

/// The time-to-first-byte histogram, which the other versions serve as a counter.
const TTFB: &str = "s3_ttfb_seconds";

/// A version 2 name without `minio_`, and its version 1 name.
const RENAMES: &[(&str, &str)] = &[
    ("bucket_usage_object_total", "bucket_objects_count"),
    ("bucket_usage_total_bytes", "bucket_usage_size"),
    (
        "cluster_capacity_raw_free_bytes",
        "minio_capacity_raw_free_total",
    ),
    (
        "cluster_capacity_raw_total_bytes",
        "minio_capacity_raw_total",
    ),
    (
        "cluster_capacity_usable_free_bytes",
        "minio_capacity_usable_free_total",
    ),
    (
        "cluster_capacity_usable_total_bytes",
        "minio_capacity_usable_total",
    ),
    ("cluster_drive_offline_total", "minio_disks_offline"),
    ("cluster_drive_total", "minio_drives_total"),
    ("cluster_nodes_offline_total", "minio_nodes_offline"),
    ("cluster_nodes_online_total", "minio_nodes_online"),
    (
        "inter_node_traffic_received_bytes",
        "internode_rx_bytes_total",
    ),
    ("inter_node_traffic_sent_bytes", "internode_tx_bytes_total"),
    ("node_drive_free_bytes", "disk_storage_available"),
    ("node_drive_total_bytes", "disk_storage_total"),
    ("node_drive_used_bytes", "disk_storage_used"),
    ("node_file_descriptor_limit_total", "process_max_fds"),
    ("node_file_descriptor_open_total", "process_open_fds"),
    (
        "node_process_cpu_total_seconds",
        "process_cpu_seconds_total",
    ),
    (
        "node_process_resident_memory_bytes",
        "process_resident_memory_bytes",
    ),
    (
        "node_process_starttime_seconds",
        "process_start_time_seconds",
    ),
    (
        "node_process_virtual_memory_bytes",
        "process_virtual_memory_bytes",
    ),
    ("s3_requests_errors_total", "s3_errors_total"),
    ("s3_requests_inflight_total", "s3_requests_current"),
    ("s3_requests_total", "s3_requests_total"),
    ("s3_traffic_received_bytes", "s3_rx_bytes_total"),
    ("s3_traffic_sent_bytes", "s3_tx_bytes_total"),
    ("software_version_info", "minio_version_info"),
];

/// Returns the version 1 name of a metric, or `None` if version 1 does not have it.
pub(crate) fn rename(v2_name: &str) -> Option<&'static str> {
    if v2_name == TTFB {
        return Some(TTFB);
    }
    let name = v2_name.strip_prefix("minio_")?;
    RENAMES
        .iter()
        .find(|rename| rename.0 == name)
        .map(|rename| rename.1)
}

/// Converts the labels of a metric.
pub(crate) fn relabel(labels: &mut [LabelPair]) {
    for label in labels.iter_mut().filter(|label| label.name() == "drive") {
        label.set_name("disk".to_owned());
    }
}
