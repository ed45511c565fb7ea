//! Renders the metric families of each endpoint.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use server_delivery::OutboxStats;
use server_http::admission::{AdmissionControl, Limit};
use server_http::counters::{ApiStats, Metrics, TTFB_SECONDS};

use crate::health::SetHealth;
use crate::metrics::page::{Kind, Page};
use crate::metrics::process::ProcessStats;
use crate::metrics::snapshot::{DriveSnapshot, HealSnapshot, MetricsSnapshot, Section};

/// Renders the response of a metrics endpoint.
pub(crate) fn render(section: Section, metrics: &Metrics, snapshot: &MetricsSnapshot) -> String {
    let mut page = match section {
        Section::V3(Some(path)) => Page::v3(&snapshot.server, path),
        _ => Page::new(&snapshot.server),
    };
    write_section(&mut page, section, metrics, snapshot);
    page.into_text()
}

fn write_section(page: &mut Page, section: Section, metrics: &Metrics, snapshot: &MetricsSnapshot) {
    match section {
        Section::V3(None) => {}
        Section::V3(Some(_)) => {
            for section in [Section::Cluster, Section::Node, Section::Bucket] {
                write_section(page, section, metrics, snapshot);
            }
        }
        Section::Cluster => {
            software(page);
            cluster(page, snapshot);
            snapshot.state_usage.write(page);
            if let Some(usage) = &snapshot.usage {
                usage.write_totals(page);
            }
            kms_health(page, &snapshot.keys);
            node_ca(page, snapshot.node_ca);
            requests(page, metrics);
        }
        Section::Node => {
            software(page);
            node_process(page, metrics);
            certificate(page, snapshot);
            gossip(page, snapshot);
            drives(page, snapshot);
            requests(page, metrics);
            audit(page, &snapshot.audit);
            auth_failures(page, &snapshot.auth_failures, snapshot.auth_delayed);
        }
        Section::Bucket => {
            software(page);
            cluster_state_metrics(page, snapshot);
            if let Some(usage) = &snapshot.usage {
                usage.write_per_bucket(page);
            }
        }
        Section::Resource => drives(page, snapshot),
    }
}

fn software(page: &mut Page) {
    let name = "minio_software_version_info";
    page.family(name, Kind::Gauge, "Version of the server.");
    page.sample(name, &[("version", env!("CARGO_PKG_VERSION"))], 1);
}

fn certificate(page: &mut Page, snapshot: &MetricsSnapshot) {
    if let Some(expiry_s) = snapshot.certificate_expiry_s {
        let name = "sarsen_certificate_expiry_timestamp_seconds";
        let help = "Earliest expiry of this node's TLS certificates.";
        page.single(name, Kind::Gauge, help, expiry_s);
    }
}

fn gossip(page: &mut Page, snapshot: &MetricsSnapshot) {
    let name = "sarsen_gossip_rejected_total";
    let help = "Gossip messages rejected as malformed, too large or from an unknown node.";
    page.single(name, Kind::Counter, help, snapshot.gossip_rejected);
}

fn requests(page: &mut Page, metrics: &Metrics) {
    let stats = metrics
        .by_api
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone();
    type Count = fn(&ApiStats) -> u64;
    let families: [(&str, &str, Count); 4] = [
        ("minio_s3_requests_total", "S3 requests handled.", |stats| {
            stats.total
        }),
        (
            "minio_s3_requests_errors_total",
            "S3 requests that returned an error.",
            |stats| stats.client_errors + stats.server_errors,
        ),
        (
            "minio_s3_requests_4xx_errors_total",
            "S3 requests that returned 4xx.",
            |stats| stats.client_errors,
        ),
        (
            "minio_s3_requests_5xx_errors_total",
            "S3 requests that returned 5xx or whose response was aborted.",
            |stats| stats.server_errors,
        ),
    ];
    for (name, help, count) in families {
        page.family(name, Kind::Counter, help);
        for (api, stats) in &stats {
            page.sample(name, &[("api", &page.operation_label(api))], count(stats));
        }
    }
    ttfb(page, &stats);
    traffic(page, metrics);
    admission(page, &metrics.admission);
}

fn kms_health(page: &mut Page, health: &kms::KeySourceHealth) {
    let (help, is_online) = (
        "Whether the default key works.",
        health.last_error.is_none(),
    );
    page.single(
        "minio_cluster_kms_online",
        Kind::Gauge,
        help,
        u8::from(is_online),
    );
    for (name, outcome, count) in [
        ("success", "succeeded", health.succeeded),
        ("error", "were rejected", health.rejected),
        ("failure", "got no response", health.failed),
    ] {
        let name = format!("minio_cluster_kms_request_{name}");
        let help = format!("Requests to key sources that {outcome}.");
        page.single(&name, Kind::Counter, &help, count);
    }
}

/// Writes the time-to-first-byte distribution. It is not a Prometheus histogram, because MinIO's
/// dashboards query it without the `_bucket` suffix.
fn ttfb(page: &mut Page, stats: &BTreeMap<&'static str, ApiStats>) {
    let name = "minio_s3_requests_ttfb_seconds_distribution";
    let help = "Cumulative distribution of the time to first byte, in seconds.";
    page.family(name, Kind::Counter, help);
    for (api, stats) in stats {
        let api = page.operation_label(api);
        for (bound, within) in TTFB_SECONDS.iter().zip(stats.ttfb) {
            page.sample(
                name,
                &[("api", &api), ("le", &format!("{bound:.3}"))],
                within,
            );
        }
        page.sample(name, &[("api", &api), ("le", "+Inf")], stats.total);
    }
}

fn traffic(page: &mut Page, metrics: &Metrics) {
    let (received, sent) = metrics.traffic();
    let mut counter = |name, help, value| page.single(name, Kind::Counter, help, value);
    counter(
        "minio_s3_traffic_received_bytes",
        "Bytes that clients sent.",
        received,
    );
    counter(
        "minio_s3_traffic_sent_bytes",
        "Bytes sent to clients.",
        sent,
    );
    counter(
        "sarsen_request_panics_total",
        "Requests that ended in a panic.",
        metrics.panics(),
    );
    let in_flight = metrics.in_flight.load(Ordering::Relaxed);
    page.single(
        "minio_s3_requests_inflight_total",
        Kind::Gauge,
        "Requests in flight.",
        in_flight,
    );
    page.single(
        "minio_s3_requests_waiting_total",
        Kind::Gauge,
        "Requests waiting for a slot.",
        metrics.admission.waiting_requests(),
    );
}

fn admission(page: &mut Page, control: &AdmissionControl) {
    let occupancy: Vec<_> = control.occupancy().collect();
    let name = "sarsen_admission_used";
    page.family(name, Kind::Gauge, "Slots, bytes or connections in use.");
    for resource in &occupancy {
        page.sample(name, &[("limit", resource.limit.name())], resource.used);
    }
    let name = "sarsen_admission_capacity";
    page.family(name, Kind::Gauge, "Slots, bytes or connections allowed.");
    for resource in &occupancy {
        page.sample(name, &[("limit", resource.limit.name())], resource.capacity);
    }
    let name = "sarsen_admission_rejected_total";
    let help = "Requests rejected and connections closed at a limit.";
    page.family(name, Kind::Counter, help);
    for limit in Limit::ALL {
        page.sample(name, &[("limit", limit.name())], control.rejected(limit));
    }
}

fn cluster(page: &mut Page, snapshot: &MetricsSnapshot) {
    let drives = || snapshot.drives.iter().chain(&snapshot.remote_drives);
    let online = drives().filter(|drive| drive.online).count();
    let (all, (online_nodes, nodes)) = (drives().count(), snapshot.nodes);
    let sum = |bytes: fn(&DriveSnapshot) -> u64| -> u64 { drives().map(bytes).sum() };
    let healthy = snapshot.health.is_writable();
    // Usable space excludes parity, assuming the `STANDARD` storage class.
    let usable = |bytes: fn(&DriveSnapshot) -> u64| -> u64 {
        let part = |drive: &DriveSnapshot| {
            let geometry = drive.geometry;
            bytes(drive) / geometry.drives() as u64 * geometry.data() as u64
        };
        drives().map(part).sum()
    };
    let (total, free) = (
        sum(|drive| drive.total_bytes),
        sum(|drive| drive.free_bytes),
    );
    let mut gauge = |name, help, value: u64| page.single(name, Kind::Gauge, help, value);
    gauge(
        "minio_cluster_drive_online_total",
        "Online drives.",
        online as u64,
    );
    gauge(
        "minio_cluster_drive_offline_total",
        "Offline drives.",
        (all - online) as u64,
    );
    gauge("minio_cluster_drive_total", "Drives.", all as u64);
    gauge(
        "minio_cluster_nodes_online_total",
        "Online nodes.",
        online_nodes as u64,
    );
    gauge(
        "minio_cluster_nodes_offline_total",
        "Offline nodes.",
        nodes.saturating_sub(online_nodes) as u64,
    );
    gauge(
        "minio_cluster_health_status",
        "1 if the cluster accepts writes through this node.",
        u64::from(healthy),
    );
    gauge(
        "minio_cluster_capacity_raw_total_bytes",
        "Size of all drives.",
        total,
    );
    gauge(
        "minio_cluster_capacity_raw_free_bytes",
        "Free space on all drives.",
        free,
    );
    gauge(
        "minio_cluster_capacity_usable_total_bytes",
        "Size of all drives without parity.",
        usable(|drive| drive.total_bytes),
    );
    gauge(
        "minio_cluster_capacity_usable_free_bytes",
        "Free space on all drives, excluding parity.",
        usable(|drive| drive.free_bytes),
    );
    erasure_sets(page, &snapshot.health.sets);
    cluster_state_metrics(page, snapshot);
    rebuilding_drives(page, snapshot);
    heal(page, snapshot.heal);
}

/// A metric with one sample per audit target: name, type, help text and value.
type AuditFamily = (&'static str, Kind, &'static str, fn(&OutboxStats) -> u64);

const AUDIT_FAMILIES: [AuditFamily; 3] = [
    (
        "minio_audit_total_messages",
        Kind::Counter,
        "Audit records produced.",
        |outbox| outbox.total,
    ),
    (
        "minio_audit_failed_messages",
        Kind::Counter,
        "Audit records that were dropped or could not be delivered.",
        |outbox| outbox.lost,
    ),
    (
        "minio_audit_target_queue_length",
        Kind::Gauge,
        "Audit records waiting for delivery.",
        |outbox| outbox.queued,
    ),
];

fn audit(page: &mut Page, outboxes: &[OutboxStats]) {
    let families = AUDIT_FAMILIES.iter().filter(|_| !outboxes.is_empty());
    for (name, kind, help, value) in families {
        page.family(name, *kind, help);
        for outbox in outboxes {
            page.sample(name, &[("target_id", &outbox.name)], value(outbox));
        }
    }
}

fn auth_failures(page: &mut Page, failed: &[(&str, u64)], delayed: u64) {
    let help = "Authentication attempts delayed after failures from the same address.";
    page.single("sarsen_auth_delayed_total", Kind::Counter, help, delayed);
    let all: u64 = failed.iter().map(|(_, count)| count).sum();
    let name = "minio_s3_requests_rejected_auth_total";
    page.single(name, Kind::Counter, "Authentication failures.", all);
    let name = "sarsen_auth_failures_total";
    page.family(name, Kind::Counter, "Authentication failures by reason.");
    for (reason, count) in failed {
        page.sample(name, &[("reason", reason)], count);
    }
}

fn heal(page: &mut Page, heal: HealSnapshot) {
    let mut counter = |name, help, value: u64| page.single(name, Kind::Counter, help, value);
    counter(
        "minio_heal_objects_total",
        "Objects checked by heal.",
        heal.scanned,
    );
    counter(
        "minio_heal_objects_heal_total",
        "Object copies rewritten by heal.",
        heal.healed,
    );
    counter(
        "sarsen_bad_shards_total",
        "Shards found missing or damaged by reads.",
        heal.bad_shards,
    );
    counter(
        "sarsen_versions_reencoded_total",
        "Writes repeated with more parity because a required drive failed or stalled.",
        heal.reencoded,
    );
    counter(
        "sarsen_scrubs_total",
        "Completed scrubs of all online drives.",
        heal.scrubs,
    );
    let mut gauge = |name, help, value: u64| page.single(name, Kind::Gauge, help, value);
    gauge(
        "minio_heal_objects_errors_total",
        "Objects that the last scans of all nodes could not fully heal.",
        heal.failed,
    );
    gauge(
        "sarsen_versions_lost",
        "Object versions with too few valid shards to be reconstructed.",
        heal.lost,
    );
    gauge(
        "sarsen_versions_undecidable",
        "Interrupted writes whose outcome depends on offline drives.",
        heal.undecidable,
    );
    gauge(
        "sarsen_heal_complete",
        "1 if the last heal scans of all nodes found every object healthy on all drives.",
        u64::from(heal.complete),
    );
    gauge(
        "sarsen_heal_scan_objects",
        "Objects checked by the current heal scan.",
        heal.scan.scanned,
    );
    gauge(
        "sarsen_heal_scan_objects_expected",
        "Estimated number of objects in a heal scan.",
        heal.scan.expected,
    );
    if let Some(left_s) = heal.scan.remaining_secs {
        let help = "Estimated time until the current heal scan completes.";
        gauge("sarsen_heal_scan_seconds_left", help, left_s);
    }
}

fn rebuilding_drives(page: &mut Page, snapshot: &MetricsSnapshot) {
    let count: usize = snapshot.health.sets.iter().map(|set| set.healing).sum();
    page.single(
        "sarsen_drives_rebuilding",
        Kind::Gauge,
        "Drives that are being rebuilt and do not count toward the read quorum.",
        count as u64,
    );
}

/// A metric with one sample per drive: name, type, help text and value.
type DriveFamily = (&'static str, Kind, &'static str, fn(&DriveSnapshot) -> u64);

const DRIVE_FAMILIES: [DriveFamily; 13] = [
    (
        "minio_node_drive_health",
        Kind::Gauge,
        "0 if a drive is offline, 1 if it is online, 2 if it is being rebuilt.",
        |drive| u64::from(drive.online) + u64::from(drive.healing),
    ),
    (
        "minio_node_drive_io_waiting",
        Kind::Gauge,
        "Writes in a drive's queue.",
        |drive| drive.queued_writes,
    ),
    (
        "sarsen_node_drive_full",
        Kind::Gauge,
        "1 if a drive has no space for new objects.",
        |drive| u64::from(drive.full),
    ),
    (
        "minio_node_drive_total_bytes",
        Kind::Gauge,
        "Size of a drive.",
        |drive| drive.total_bytes,
    ),
    (
        "minio_node_drive_free_bytes",
        Kind::Gauge,
        "Free space on a drive.",
        |drive| drive.free_bytes,
    ),
    (
        "minio_node_drive_free_inodes",
        Kind::Gauge,
        "Free inodes on a drive.",
        |drive| drive.free_inodes,
    ),
    (
        "minio_node_drive_used_bytes",
        Kind::Gauge,
        "Used space on a drive.",
        |drive| drive.total_bytes.saturating_sub(drive.free_bytes),
    ),
    (
        "minio_node_drive_errors_timeout",
        Kind::Counter,
        "Drive operations that timed out.",
        |drive| drive.timeouts,
    ),
    (
        "minio_node_drive_errors_availability",
        Kind::Counter,
        "Timeouts, failed log or index reads, and reopens of a drive.",
        |drive| drive.errors,
    ),
    (
        "sarsen_node_drive_log_batches_total",
        Kind::Counter,
        "Batches written to a drive's log, each with one sync.",
        |drive| drive.batches,
    ),
    (
        "sarsen_node_drive_reattachments_total",
        Kind::Counter,
        "Times a drive was reattached or replaced without a restart.",
        |drive| drive.reattachments,
    ),
    (
        "sarsen_node_drive_repairs_total",
        Kind::Counter,
        "Files and log blocks that a drive repaired from its own second copy or parity.",
        |drive| drive.repairs,
    ),
    (
        "sarsen_node_drive_online",
        Kind::Gauge,
        "1 if a drive is online.",
        |drive| u64::from(drive.online),
    ),
];

fn drive_sample(
    page: &mut Page,
    name: &str,
    drive: &DriveSnapshot,
    api: Option<&str>,
    value: u128,
) {
    let (pool, set, index) = drive.position;
    let position = [pool, set, index.into()].map(|number| number.to_string());
    let mut labels = vec![("drive", drive.path.as_str())];
    labels.extend(api.map(|api| ("api", api)));
    if page.is_v3() {
        let names = ["pool_index", "set_index", "drive_index"].into_iter();
        labels.extend(names.zip(position.iter().map(String::as_str)));
    }
    page.sample(name, &labels, value);
}

fn drives(page: &mut Page, snapshot: &MetricsSnapshot) {
    for (name, kind, help, value) in DRIVE_FAMILIES {
        page.family(name, kind, help);
        for drive in &snapshot.drives {
            drive_sample(page, name, drive, None, value(drive).into());
        }
    }
    let name = "minio_node_drive_latency_us";
    page.family(
        name,
        Kind::Gauge,
        "Mean latency in the last minute, in microseconds.",
    );
    for drive in &snapshot.drives {
        for (api, latency) in [
            ("storage.Read", drive.read_latency),
            ("storage.Write", drive.write_latency),
        ] {
            drive_sample(page, name, drive, Some(api), latency.as_micros());
        }
    }
    let online = snapshot.drives.iter().filter(|drive| drive.online).count();
    let mut gauge = |name, help, value: usize| page.single(name, Kind::Gauge, help, value);
    gauge(
        "minio_node_drive_online_total",
        "Online drives of this node.",
        online,
    );
    gauge(
        "minio_node_drive_offline_total",
        "Offline drives of this node.",
        snapshot.drives.len() - online,
    );
    gauge(
        "minio_node_drive_total",
        "Drives of this node.",
        snapshot.drives.len(),
    );
}

fn cluster_state_metrics(page: &mut Page, snapshot: &MetricsSnapshot) {
    let name = "minio_cluster_bucket_total";
    page.single(name, Kind::Gauge, "Buckets.", snapshot.buckets as u64);
    let (name, help) = (
        "sarsen_slots_moving",
        "Slots, out of 1024, that are migrating to another pool.",
    );
    page.single(name, Kind::Gauge, help, snapshot.slots_moving as u64);
    let help = "Pools in use that have an erasure set without read quorum.";
    let unavailable = snapshot.health.unavailable_pools().len() as u64;
    page.single("sarsen_pools_unavailable", Kind::Gauge, help, unavailable);
    let help = "Keys that this node has moved to another pool.";
    page.single(
        "sarsen_keys_moved_total",
        Kind::Counter,
        help,
        snapshot.keys_moved,
    );
    let (name, help) = (
        "sarsen_cluster_state_staleness_seconds",
        "How long this node may have been missing changes to users, policies and buckets.",
    );
    page.single(name, Kind::Gauge, help, snapshot.staleness_secs);
    let (name, help) = (
        "sarsen_raft_is_leader",
        "1 if this node is the Raft leader.",
    );
    page.single(name, Kind::Gauge, help, u8::from(snapshot.is_leader));
    let help = "1 if offline drives keep this node from storing the cluster state.";
    page.single(
        "sarsen_cluster_state_degraded",
        Kind::Gauge,
        help,
        u8::from(snapshot.state_degraded),
    );
    let help = "1 if the root credential configured on this node is not in effect.";
    page.single(
        "sarsen_root_credential_mismatch",
        Kind::Gauge,
        help,
        u8::from(snapshot.root_mismatch),
    );
    let name = "sarsen_cluster_state_snapshot_bytes";
    let help = "Uncompressed size of this node's last snapshot of the cluster state.";
    page.single(name, Kind::Gauge, help, snapshot.snapshots.bytes as u64);
    let name = "sarsen_cluster_state_log_entries";
    let help = "Cluster state changes that this node has applied since its last snapshot.";
    page.single(name, Kind::Gauge, help, snapshot.snapshots.log_entries);
    let name = "sarsen_cluster_state_snapshot_failures_total";
    let help = "Failed attempts of this node to store a snapshot of the cluster state.";
    page.single(name, Kind::Counter, help, snapshot.snapshots.failures);
}

fn node_ca(page: &mut Page, version: cluster_state::CaVersion) {
    let help = "Rotations of the node CA that this node has started or completed.";
    page.single(
        "sarsen_node_ca_generation",
        Kind::Gauge,
        help,
        version.generation(),
    );
    let help = "1 while this node trusts both the old and the new node CA.";
    let is_rotating = version.phase() != cluster_state::CaPhase::Complete;
    page.single(
        "sarsen_node_ca_rotating",
        Kind::Gauge,
        help,
        u8::from(is_rotating),
    );
}

/// Writes the health of each erasure set under MinIO's metric names.
fn erasure_sets(page: &mut Page, sets: &[SetHealth]) {
    type Value = fn(&SetHealth) -> usize;
    let families: [(&str, &str, Value); 9] = [
        ("read_tolerance", "Drives that may fail for reads.", |set| {
            set.read_tolerance().unwrap_or(0)
        }),
        (
            "write_tolerance",
            "Drives that may fail for writes.",
            |set| set.write_tolerance().unwrap_or(0),
        ),
        ("write_health", "1 if a set can be written.", |set| {
            usize::from(set.is_writable())
        }),
        ("online_drives", "Online drives of a set.", |set| set.online),
        ("healing_drives", "Rebuilding drives of a set.", |set| {
            set.healing
        }),
        (
            "read_quorum",
            "Drives that a read needs.",
            SetHealth::read_quorum,
        ),
        ("write_quorum", "Drives that a write needs.", |set| {
            set.write_quorum(set.online)
        }),
        ("read_health", "1 if a set can be read.", |set| {
            usize::from(set.is_readable())
        }),
        ("status", "1 if a set can be written.", |set| {
            usize::from(set.is_writable())
        }),
    ];
    for (suffix, help, value) in families {
        let name = format!("minio_cluster_health_erasure_set_{suffix}");
        page.family(&name, Kind::Gauge, help);
        for set in sets {
            let (pool, number) = (set.id.0.to_string(), set.id.1.to_string());
            let labels = [("pool", pool.as_str()), ("set", number.as_str())];
            page.sample(&name, &labels, value(set));
        }
    }
}

fn node_process(page: &mut Page, metrics: &Metrics) {
    let process = ProcessStats::read(Path::new("/proc/self"));
    let started = metrics
        .started_at
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let uptime = metrics.started.elapsed().as_secs_f64();
    page.single(
        "minio_node_process_starttime_seconds",
        Kind::Gauge,
        "When the server started.",
        started,
    );
    page.single(
        "minio_node_process_uptime_seconds",
        Kind::Gauge,
        "Uptime of the server.",
        uptime,
    );
    let cpu = process.cpu_seconds;
    page.single(
        "minio_node_process_cpu_total_seconds",
        Kind::Counter,
        "CPU time used.",
        cpu,
    );
    let mut gauge = |name, help, value: u64| page.single(name, Kind::Gauge, help, value);
    gauge(
        "minio_node_process_resident_memory_bytes",
        "Resident memory.",
        process.resident_bytes,
    );
    gauge(
        "minio_node_process_virtual_memory_bytes",
        "Virtual memory.",
        process.virtual_bytes,
    );
    gauge(
        "minio_node_file_descriptor_open_total",
        "Open files.",
        process.files_open,
    );
    gauge(
        "minio_node_file_descriptor_limit_total",
        "Open files allowed.",
        process.files_max,
    );
    let mut counter = |name, help, value: u64| page.single(name, Kind::Counter, help, value);
    counter(
        "minio_node_io_rchar_bytes",
        "Bytes read by the process.",
        process.read_bytes,
    );
    counter(
        "minio_node_io_wchar_bytes",
        "Bytes written by the process.",
        process.written_bytes,
    );
    counter(
        "minio_node_syscall_read_total",
        "Read calls.",
        process.read_calls,
    );
    counter(
        "minio_node_syscall_write_total",
        "Write calls.",
        process.write_calls,
    );
}

#[cfg(test)]
mod tests;
