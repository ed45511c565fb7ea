//! Renders the metric families of each endpoint.

use std::path::Path;

use admin_types::tenants::{Activity, Scope};
use admission::{AdmissionControl, Limit};
use health::{Health, SetHealth};
use lifecycle::ActionKind;
use prometheus::core::Collector;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE, HISTOGRAM};
use server_http::counters::Metrics;

use crate::delivery::OutboxStats;
use crate::metrics::page::{ListFormat, Page, Version, sample};
use crate::metrics::process::ProcessStats;
use crate::metrics::snapshot::{DriveSnapshot, HealSnapshot, MetricsSnapshot, Section};
use crate::metrics::{bucket_requests, host, queue, replication, v1};

/// How many users have series of their own.
const USERS_MAX: usize = 20;

/// Renders the response of a metrics endpoint. With `hides_users`, it names no user.
pub(crate) fn render(
    section: Section,
    metrics: &Metrics,
    snapshot: &MetricsSnapshot,
    hides_users: bool,
) -> String {
    let mut page = new_page(section, snapshot);
    page.hides_users = hides_users;
    write_section(&mut page, section, metrics, snapshot);
    page.into_text()
}

/// Describes the metrics that an endpoint currently has samples of.
pub(crate) fn render_list(
    section: Section,
    metrics: &Metrics,
    snapshot: &MetricsSnapshot,
    format: ListFormat,
) -> String {
    let mut page = new_page(section, snapshot).describing();
    write_section(&mut page, section, metrics, snapshot);
    page.into_list(format)
}

fn new_page(section: Section, snapshot: &MetricsSnapshot) -> Page {
    let version = match section {
        Section::V1 => Version::V1,
        Section::V3(Some(selection)) => Version::V3(selection.path),
        _ => Version::V2,
    };
    Page::new(&snapshot.server, version)
}

fn write_section(page: &mut Page, section: Section, metrics: &Metrics, snapshot: &MetricsSnapshot) {
    match section {
        Section::V3(None) => {}
        Section::V3(Some(selection)) if selection.is_per_bucket() => {
            bucket_requests::write(page, &metrics.buckets, selection.bucket);
            replication::write(page, &snapshot.replication, selection.bucket);
        }
        Section::V1 | Section::V3(Some(_)) => {
            for section in [Section::Cluster, Section::Node, Section::Resource] {
                write_section(page, section, metrics, snapshot);
            }
            if let Some(usage) = &snapshot.usage {
                usage.write_per_bucket(page);
            }
            if section == Section::V1 {
                let ttfb = metrics.ttfb.collect().remove(0).take_metric();
                page.family(v1::TTFB, HISTOGRAM, "Time to first byte.", ttfb);
            }
        }
        Section::Cluster => {
            software(page);
            cluster(page, snapshot);
            snapshot.state_usage.write(page);
            if let Some(usage) = &snapshot.usage {
                usage.write_totals(page);
            }
            advisor(page, snapshot);
            kms_health(page, &snapshot.keys);
            node_ca(page, snapshot.node_ca);
            let help = "Rotations of the cluster secret that this node has applied.";
            page.gauge(
                "sarsen_cluster_secret_generation",
                help,
                snapshot.secret_generation,
            );
            node_activity(page, metrics, snapshot);
        }
        Section::Node => {
            software(page);
            node_activity(page, metrics, snapshot);
            node_settings(page, snapshot);
            certificate(page, snapshot);
            gossip(page, snapshot);
            lifecycle(page, &snapshot.lifecycle);
            super::jobs::write(page, &snapshot.jobs);
            super::import::write(page, &snapshot.import);
            queue::write(page, &snapshot.queue);
            drives(page, snapshot);
            object_lock(page, snapshot);
            copies(page, snapshot);
            replication::write(page, &snapshot.replication, None);
            replication::write_sites(page, &snapshot.sites);
            upload_memory(page, snapshot.upload_memory);
            for collector in metrics.console.collectors() {
                page.collect(collector);
            }
        }
        Section::Bucket => {
            software(page);
            cluster_state_metrics(page, snapshot);
            if let Some(usage) = &snapshot.usage {
                usage.write_per_bucket(page);
            }
            bucket_requests::write(page, &metrics.buckets, None);
            replication::write(page, &snapshot.replication, None);
        }
        Section::Resource => {
            drives(page, snapshot);
            host::write(page);
        }
    }
}

/// Writes the metrics of this node that MinIO's dashboards also expect on the cluster page.
fn node_activity(page: &mut Page, metrics: &Metrics, snapshot: &MetricsSnapshot) {
    node_process(page, metrics);
    requests(page, metrics);
    if let Some(peers) = &snapshot.peers {
        peers.write(page);
    }
    snapshot.events.write(page);
    audit(page, &snapshot.audit);
    log_webhooks(page, &snapshot.log_webhooks);
    auth_failures(page, &snapshot.auth_failures, snapshot.auth_delayed);
    super::self_check::render(page, snapshot);
}

fn node_settings(page: &mut Page, snapshot: &MetricsSnapshot) {
    let (standard, reduced) = snapshot.parity;
    let help = "Parity of the STANDARD storage class.";
    page.gauge(
        "minio_node_storage_class_standard_parity",
        help,
        standard as u64,
    );
    let help = "Parity of the REDUCED_REDUNDANCY storage class.";
    page.gauge("minio_node_storage_class_rrs_parity", help, reduced as u64);
    let help = "How long this node may have been missing changes to users and policies.";
    let staleness_ms = snapshot.staleness_secs.saturating_mul(1000);
    page.gauge("minio_node_iam_since_last_sync_millis", help, staleness_ms);
}

fn advisor(page: &mut Page, snapshot: &MetricsSnapshot) {
    let samples = snapshot.advisor.iter().map(|&(check, has_finding)| {
        let labels = [("check", check.id()), ("severity", check.severity().name())];
        sample(&labels, has_finding.into())
    });
    let help = "1 if this check of the advisor has a finding.";
    page.family("sarsen_advisor_finding", GAUGE, help, samples);
}

fn software(page: &mut Page) {
    let name = "minio_software_version_info";
    let samples = [sample(&[("version", release::VERSION)], 1.0)];
    page.family(name, GAUGE, "Version of the server.", samples);
}

fn upload_memory(page: &mut Page, usage: (u64, u64)) {
    let (used, limit) = usage;
    let help = "Upload buffers in use.";
    page.gauge("sarsen_upload_memory_used_bytes", help, used);
    let help = "Limit of the upload buffers. Uploads wait when it is reached.";
    page.gauge("sarsen_upload_memory_limit_bytes", help, limit);
}

fn object_lock(page: &mut Page, snapshot: &MetricsSnapshot) {
    page.counter(
        "sarsen_object_lock_denials_total",
        "Deletions and retention changes rejected because of a retention or legal hold.",
        snapshot.lock_denials,
    );
    page.counter(
        "sarsen_object_lock_bypasses_total",
        "Deletions and retention changes that bypassed GOVERNANCE retention.",
        snapshot.governance_bypasses,
    );
    let guardrails = snapshot.guardrails;
    page.gauge(
        "sarsen_object_lock_max_retention_seconds",
        "Longest retention that can be set, or 0 if there is no maximum.",
        guardrails
            .max_retention
            .map_or(0, |period| u64::from(period.days()) * 86_400),
    );
    page.gauge(
        "sarsen_public_access_blocked",
        "1 if public access is blocked for all buckets.",
        u64::from(guardrails.blocks_public_access),
    );
}

fn certificate(page: &mut Page, snapshot: &MetricsSnapshot) {
    if let Some(expiry_s) = snapshot.certificate_expiry_s {
        let name = "sarsen_certificate_expiry_timestamp_seconds";
        let help = "Earliest expiry of this node's TLS certificates.";
        page.gauge(name, help, expiry_s);
    }
}

fn gossip(page: &mut Page, snapshot: &MetricsSnapshot) {
    let name = "sarsen_gossip_rejected_total";
    let help = "Gossip messages rejected as malformed, too large or from an unknown node.";
    page.counter(name, help, snapshot.gossip_rejected);
}

fn copies(page: &mut Page, snapshot: &MetricsSnapshot) {
    let counts = store::CopyPath::ALL.iter().zip(snapshot.copies);
    let samples = counts.map(|(path, count)| sample(&[("path", path.as_str())], count as f64));
    let help =
        "Successful CopyObject and UploadPartCopy requests, by how they obtained their data.";
    page.family("sarsen_copies_total", COUNTER, help, samples);
}

fn lifecycle(page: &mut Page, stats: &store::LifecycleStats) {
    let actions = ActionKind::ALL.iter().zip(stats.actions);
    let samples = actions.map(|(kind, count)| sample(&[("action", kind.as_str())], count as f64));
    let help = "Changes that this node made for lifecycle rules.";
    page.family("sarsen_lifecycle_actions_total", COUNTER, help, samples);
    let help = "Versions and uploads that this node checked against lifecycle rules.";
    page.counter("minio_node_ilm_versions_scanned", help, stats.scanned);
    let help = "Finished lifecycle scans of one bucket in one erasure set.";
    page.counter("sarsen_lifecycle_scans_total", help, stats.scans);
    let help = "Listings and keys for which a lifecycle scan failed. They are retried.";
    page.counter("sarsen_lifecycle_failures_total", help, stats.failures);
}

fn requests(page: &mut Page, metrics: &Metrics) {
    operations(page, metrics);
    page.collect(&metrics.received);
    page.collect(&metrics.sent);
    page.collect(&metrics.panics);
    page.collect(&metrics.skewed);
    page.collect(&metrics.extensions);
    page.collect(&metrics.preflights);
    page.collect(&metrics.website_requests);
    page.collect(&metrics.in_flight);
    let name = "minio_s3_requests_waiting_total";
    let waiting = metrics.admission.waiting_requests() as u64;
    page.gauge(name, "Requests waiting for a request slot.", waiting);
    admission(page, &metrics.admission);
}

/// Writes the request counts of each operation that has been called, including zero error counts.
///
/// The time-to-first-byte histogram is written as a counter, because MinIO's dashboards query it
/// without the `_bucket` suffix.
fn operations(page: &mut Page, metrics: &Metrics) {
    let mut ttfb = metrics.ttfb.collect().remove(0);
    ttfb.mut_metric()
        .sort_by(|a, b| a.get_label()[0].value().cmp(b.get_label()[0].value()));
    let [mut totals, mut errors, mut client, mut server, mut buckets] = [const { Vec::new() }; 5];
    for metric in ttfb.get_metric() {
        let operation = metric.get_label()[0].value();
        let histogram = metric.get_histogram();
        let client_errors = metrics.client_errors.with_label_values(&[operation]).get();
        let server_errors = metrics.server_errors.with_label_values(&[operation]).get();
        let api = page.operation_label(operation);
        let count = |count: u64| sample(&[("api", &api)], count as f64);
        totals.push(count(histogram.get_sample_count()));
        errors.push(count(client_errors + server_errors));
        client.push(count(client_errors));
        server.push(count(server_errors));
        let within = |le: &str, count: u64| sample(&[("api", &api), ("le", le)], count as f64);
        for bucket in histogram.get_bucket() {
            let bound = format!("{:.3}", bucket.upper_bound());
            buckets.push(within(&bound, bucket.cumulative_count()));
        }
        buckets.push(within("+Inf", histogram.get_sample_count()));
    }
    let help = "S3 requests handled.";
    page.family("minio_s3_requests_total", COUNTER, help, totals);
    let help = "S3 requests that returned an error.";
    page.family("minio_s3_requests_errors_total", COUNTER, help, errors);
    for (description, samples) in [
        (metrics.client_errors.desc()[0], client),
        (metrics.server_errors.desc()[0], server),
        (metrics.ttfb.desc()[0], buckets),
    ] {
        page.family(&description.fq_name, COUNTER, &description.help, samples);
    }
}

fn kms_health(page: &mut Page, health: &kms::KeySourceHealth) {
    let help = "Whether the default key works.";
    let is_online = health.last_error.is_none();
    page.gauge("minio_cluster_kms_online", help, is_online);
    let help = "When the Vault token expires despite renewals, or 0.";
    let expiry_s = health.token_expiry.map_or(0, |expiry| expiry.at_s);
    page.gauge("sarsen_kms_token_expiry_timestamp_seconds", help, expiry_s);
    for (name, outcome, count) in [
        ("success", "succeeded", health.succeeded),
        ("error", "were rejected", health.rejected),
        ("failure", "got no response", health.failed),
    ] {
        let name = format!("minio_cluster_kms_request_{name}");
        let help = format!("Requests to key sources that {outcome}.");
        page.counter(&name, &help, count);
    }
}

fn admission(page: &mut Page, control: &AdmissionControl) {
    let of_limit = |limit: Limit, value| sample(&[("limit", limit.name())], value);
    let occupancy: Vec<_> = control.occupancy().collect();
    let used = occupancy
        .iter()
        .map(|entry| of_limit(entry.limit, entry.used as f64));
    let help = "Request slots, bytes or connections in use.";
    page.family("sarsen_admission_used", GAUGE, help, used);
    let capacity = occupancy
        .iter()
        .map(|entry| of_limit(entry.limit, entry.capacity as f64));
    let help = "Request slots, bytes or connections allowed.";
    page.family("sarsen_admission_capacity", GAUGE, help, capacity);
    let rejected = Limit::all().map(|limit| of_limit(limit, control.rejection_count(limit) as f64));
    let help = "Requests rejected and connections closed at a limit.";
    page.family("sarsen_admission_rejected_total", COUNTER, help, rejected);

    if page.hides_users {
        return;
    }
    let users = admission::busiest(control.meters().activity(Scope::User), USERS_MAX);
    let mut by_user = |name, help, value: fn(&Activity) -> f64| {
        let samples = users.iter().map(|user| {
            let subject = &user.subject;
            sample(
                &[("class", subject.class.name()), ("user", &subject.name)],
                value(user),
            )
        });
        page.family(name, GAUGE, help, samples);
    };
    let help = "S3 requests per second of the busiest users.";
    by_user("sarsen_user_request_rate", help, |user| user.requests);
    let help = "Bytes per second that the busiest users upload and download.";
    by_user("sarsen_user_bandwidth_bytes", help, |user| user.bandwidth);
    let help = "SlowDown responses per second to the busiest users.";
    by_user("sarsen_user_rejection_rate", help, |user| user.rejected);
    let help = "Running and waiting requests of the busiest users.";
    by_user("sarsen_user_active_requests", help, |user| {
        user.active as f64
    });
}

fn cluster(page: &mut Page, snapshot: &MetricsSnapshot) {
    let drives = || snapshot.drives.iter().chain(&snapshot.remote_drives);
    let online = drives().filter(|drive| drive.online).count();
    let all = drives().count();
    let (online_nodes, nodes) = snapshot.nodes;
    let sum = |bytes: fn(&DriveSnapshot) -> u64| -> u64 { drives().map(bytes).sum() };
    let blocker = snapshot.health.cluster.write_blocker;
    let healthy = matches!(blocker, None | Some(health::WriteBlocker::Standby));
    let (usable_total, usable_free) = snapshot.usable_bytes;
    let total = sum(|drive| drive.total_bytes);
    let free = sum(|drive| drive.free_bytes);
    page.gauge(
        "minio_cluster_drive_online_total",
        "Online drives.",
        online as u64,
    );
    page.gauge(
        "minio_cluster_drive_offline_total",
        "Offline drives.",
        (all - online) as u64,
    );
    page.gauge("minio_cluster_drive_total", "Drives.", all as u64);
    page.gauge(
        "minio_cluster_nodes_online_total",
        "Online nodes.",
        online_nodes as u64,
    );
    page.gauge(
        "minio_cluster_nodes_offline_total",
        "Offline nodes.",
        nodes.saturating_sub(online_nodes) as u64,
    );
    page.gauge(
        "minio_cluster_health_status",
        "1 if this node accepts writes, or only the role of a standby prevents that.",
        healthy,
    );
    page.family(
        "sarsen_cluster_write_blocked",
        GAUGE,
        "1 for the reason why the write probe of this node fails.",
        health::WriteBlocker::NAMES
            .map(|(cause, name)| sample(&[("reason", name)], f64::from(blocker == Some(cause)))),
    );
    page.gauge(
        "minio_cluster_capacity_raw_total_bytes",
        "Size of all drives.",
        total,
    );
    page.gauge(
        "minio_cluster_capacity_raw_free_bytes",
        "Free space on all drives.",
        free,
    );
    page.gauge(
        "minio_cluster_capacity_usable_total_bytes",
        "Size of all drives without parity.",
        usable_total,
    );
    page.gauge(
        "minio_cluster_capacity_usable_free_bytes",
        "Free space on all drives, excluding parity.",
        usable_free,
    );
    erasure_sets(page, &snapshot.health.cluster);
    cluster_state_metrics(page, snapshot);
    rebuilding_drives(page, snapshot);
    heal(page, snapshot.heal);
}

/// A metric with one sample per audit target: name, type, help text and value.
type AuditFamily = (
    &'static str,
    MetricType,
    &'static str,
    fn(&OutboxStats) -> u64,
);

const AUDIT_FAMILIES: [AuditFamily; 4] = [
    (
        "minio_audit_total_messages",
        COUNTER,
        "Audit records produced.",
        |outbox| outbox.total,
    ),
    (
        "minio_audit_failed_messages",
        COUNTER,
        "Audit records that were dropped or could not be delivered.",
        |outbox| outbox.lost,
    ),
    (
        "minio_audit_target_queue_length",
        GAUGE,
        "Audit records waiting for delivery.",
        |outbox| outbox.queued,
    ),
    (
        "sarsen_audit_target_dead_letters",
        GAUGE,
        "Audit records that the target has refused, and that are kept for a retry.",
        |outbox| outbox.dead_letters,
    ),
];

fn audit(page: &mut Page, outboxes: &[OutboxStats]) {
    for (name, kind, help, value) in AUDIT_FAMILIES {
        let to_sample =
            |outbox: &OutboxStats| sample(&[("target_id", &outbox.name)], value(outbox) as f64);
        page.family(name, kind, help, outboxes.iter().map(to_sample));
    }
}

fn log_webhooks(page: &mut Page, outboxes: &[OutboxStats]) {
    let mut family = |suffix: &str, kind, help: &str, value: fn(&OutboxStats) -> u64| {
        let samples = outboxes
            .iter()
            .map(|outbox| sample(&[("name", &outbox.name)], value(outbox) as f64));
        page.family(
            &format!("minio_cluster_webhook_{suffix}"),
            kind,
            help,
            samples,
        );
    };
    family("total_messages", COUNTER, "Log lines produced.", |outbox| {
        outbox.total
    });
    let help = "Log lines that were dropped or could not be delivered.";
    family("failed_messages", COUNTER, help, |outbox| outbox.lost);
    let help = "Log lines waiting for delivery.";
    family("queue_length", GAUGE, help, |outbox| outbox.queued);
    let help = "Log lines that the webhook has refused, and that are kept for a retry.";
    family("dead_letters", GAUGE, help, |outbox| outbox.dead_letters);
}

fn auth_failures(page: &mut Page, failed: &[(&str, u64)], delayed: u64) {
    let help = "Authentication attempts delayed after failures from the same address.";
    page.counter("sarsen_auth_delayed_total", help, delayed);
    let all: u64 = failed.iter().map(|(_, count)| count).sum();
    let name = "minio_s3_requests_rejected_auth_total";
    page.counter(name, "Authentication failures.", all);
    let name = "sarsen_auth_failures_total";
    let to_sample = |&(reason, count): &(&str, u64)| sample(&[("reason", reason)], count as f64);
    let help = "Authentication failures by reason.";
    page.family(name, COUNTER, help, failed.iter().map(to_sample));
}

fn heal(page: &mut Page, heal: HealSnapshot) {
    page.counter(
        "minio_heal_objects_total",
        "Objects checked by heal.",
        heal.scanned,
    );
    page.counter(
        "minio_heal_objects_heal_total",
        "Object copies rewritten by heal.",
        heal.healed,
    );
    page.counter(
        "sarsen_bad_shards_total",
        "Shards found missing or damaged by reads.",
        heal.bad_shards,
    );
    page.counter(
        "sarsen_versions_reencoded_total",
        "Writes repeated with more parity because a required drive failed or stalled.",
        heal.reencoded,
    );
    page.counter(
        "sarsen_parity_changes_total",
        "Stored versions whose parity was changed in the background.",
        heal.parity_changes,
    );
    page.counter(
        "sarsen_scrubs_total",
        "Completed scrubs of all online drives.",
        heal.scrubs,
    );
    page.gauge(
        "minio_heal_objects_errors_total",
        "Objects that the last scans of all nodes could not fully heal.",
        heal.failed,
    );
    page.gauge(
        "sarsen_versions_lost",
        "Object versions with too few valid shards to be reconstructed.",
        heal.lost,
    );
    page.gauge(
        "sarsen_versions_undecidable",
        "Versions that only offline drives can confirm or restore.",
        heal.undecidable,
    );
    page.gauge(
        "sarsen_heal_complete",
        "1 if the last heal scans of all nodes found every object healthy on all drives.",
        heal.complete,
    );
    page.gauge(
        "sarsen_heal_scan_objects",
        "Objects checked by the current heal scan.",
        heal.scan.scanned,
    );
    page.gauge(
        "sarsen_heal_scan_objects_expected",
        "Estimated number of objects in a heal scan.",
        heal.scan.expected,
    );
    if let Some(left_s) = heal.scan.remaining_secs {
        let help = "Estimated time until the current heal scan completes.";
        page.gauge("sarsen_heal_scan_seconds_left", help, left_s);
    }
}

fn rebuilding_drives(page: &mut Page, snapshot: &MetricsSnapshot) {
    let count = snapshot.health.cluster.healing_drives;
    page.gauge(
        "sarsen_drives_rebuilding",
        "Drives that are being rebuilt and do not count toward the read quorum.",
        count as u64,
    );
}

/// A metric with one sample per drive: name, type, help text and value.
type DriveFamily = (
    &'static str,
    MetricType,
    &'static str,
    fn(&DriveSnapshot) -> u64,
);

const DRIVE_FAMILIES: [DriveFamily; 19] = [
    (
        "minio_node_drive_health",
        GAUGE,
        "0 if a drive is offline, 1 if it is online, 2 if it is being rebuilt.",
        |drive| u64::from(drive.online) + u64::from(drive.healing),
    ),
    (
        "minio_node_drive_io_waiting",
        GAUGE,
        "Writes in a drive's queue.",
        |drive| drive.queued_writes,
    ),
    (
        "sarsen_node_drive_full",
        GAUGE,
        "1 if a drive has no space for new objects.",
        |drive| u64::from(drive.full),
    ),
    (
        "minio_node_drive_total_bytes",
        GAUGE,
        "Size of a drive.",
        |drive| drive.total_bytes,
    ),
    (
        "minio_node_drive_free_bytes",
        GAUGE,
        "Free space on a drive.",
        |drive| drive.free_bytes,
    ),
    (
        "minio_node_drive_free_inodes",
        GAUGE,
        "Free inodes on a drive.",
        |drive| drive.free_inodes,
    ),
    (
        "minio_node_drive_used_bytes",
        GAUGE,
        "Used space on a drive.",
        |drive| drive.total_bytes.saturating_sub(drive.free_bytes),
    ),
    (
        "minio_node_drive_errors_timeout",
        COUNTER,
        "Drive operations that timed out.",
        |drive| drive.timeouts,
    ),
    (
        "minio_node_drive_errors_availability",
        COUNTER,
        "Timeouts, failed log or index reads, and reopens of a drive.",
        |drive| drive.errors,
    ),
    (
        "sarsen_node_drive_log_batches_total",
        COUNTER,
        "Batches written to a drive's log, each with one sync.",
        |drive| drive.batches,
    ),
    (
        "sarsen_node_drive_reattachments_total",
        COUNTER,
        "Times a drive was reattached or replaced without a restart.",
        |drive| drive.reattachments,
    ),
    (
        "sarsen_node_drive_repairs_total",
        COUNTER,
        "Files and log blocks that a drive repaired from its own second copy or parity.",
        |drive| drive.repairs,
    ),
    (
        "sarsen_node_drive_commit_thread_reads_total",
        COUNTER,
        "Lookups for which a drive's commit thread had to wait for the disk.",
        |drive| drive.committer_reads,
    ),
    (
        "sarsen_node_drive_direct_read_bytes_total",
        COUNTER,
        "Bytes of shard files that a drive read without the page cache.",
        |drive| drive.direct_read_bytes,
    ),
    (
        "sarsen_node_drive_index_memory_bytes",
        GAUGE,
        "Memory that a drive's index filters and block tables occupy.",
        |drive| drive.index_memory,
    ),
    (
        "sarsen_node_drive_index_memory_budget_bytes",
        GAUGE,
        "Memory for a drive's index filters, block tables and block cache.",
        |drive| drive.index_memory_budget,
    ),
    (
        "sarsen_node_drive_metadata_total_bytes",
        GAUGE,
        "Size of the file system of a drive's metadata directory, or 0 if it uses none.",
        |drive| drive.metadata_total_bytes,
    ),
    (
        "sarsen_node_drive_metadata_free_bytes",
        GAUGE,
        "Free space on the file system of a drive's metadata directory.",
        |drive| drive.metadata_free_bytes,
    ),
    (
        "sarsen_node_drive_online",
        GAUGE,
        "1 if a drive is online.",
        |drive| u64::from(drive.online),
    ),
];

fn drives(page: &mut Page, snapshot: &MetricsSnapshot) {
    let is_v3 = page.is_v3();
    let drive_sample =
        |drive: &DriveSnapshot, label: Option<(&'static str, &'static str)>, value| {
            let (set, index) = drive.position;
            let position = [0, set, index.into()].map(|number| number.to_string());
            let mut labels = vec![("drive", drive.path.as_str())];
            labels.extend(label);
            if is_v3 {
                let names = ["pool_index", "set_index", "drive_index"].into_iter();
                labels.extend(names.zip(position.iter().map(String::as_str)));
            }
            sample(&labels, value)
        };
    for (name, kind, help, value) in DRIVE_FAMILIES {
        let to_sample = |drive| drive_sample(drive, None, value(drive) as f64);
        page.family(name, kind, help, snapshot.drives.iter().map(to_sample));
    }
    let latencies = snapshot.drives.iter().flat_map(|drive| {
        [
            ("storage.Read", drive.read_latency),
            ("storage.Write", drive.write_latency),
        ]
        .map(|(api, latency)| drive_sample(drive, Some(("api", api)), latency.as_micros() as f64))
    });
    let help = "Mean latency in the last minute, in microseconds.";
    page.family("minio_node_drive_latency_us", GAUGE, help, latencies);
    let mut by_class = |name, help, value: fn(drive::IoTime) -> std::time::Duration| {
        let samples = snapshot.drives.iter().flat_map(|drive| {
            [
                ("foreground", drive.foreground_time),
                ("background", drive.background_time),
            ]
            .map(|(class, time)| {
                drive_sample(drive, Some(("class", class)), value(time).as_secs_f64())
            })
        });
        page.family(name, COUNTER, help, samples);
    };
    by_class(
        "sarsen_node_drive_busy_seconds_total",
        "Time in which a drive worked for a class.",
        |time| time.busy,
    );
    by_class(
        "sarsen_node_drive_wait_seconds_total",
        "Time for which the reads and shard writes of a class waited in a drive's queues.",
        |time| time.waiting,
    );
    let online = snapshot.drives.iter().filter(|drive| drive.online).count();
    let mut gauge = |name, help, value: usize| page.gauge(name, help, value as u64);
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
    page.gauge(name, "Buckets.", snapshot.buckets as u64);
    let layout = snapshot.layout;
    let help = "Drives that store each object.";
    page.gauge("sarsen_layout_width", help, u64::from(layout.width));
    let help = "The width that objects are leaving, or 0 unless the width is changing.";
    page.gauge(
        "sarsen_layout_previous_width",
        help,
        u64::from(layout.previous_width),
    );
    let help = "Slots, out of 1024, that may still have keys at the previous width.";
    page.gauge("sarsen_slots_moving", help, layout.pending_slots);
    let help = "Object bytes that all nodes have rewritten in the running change of width.";
    page.gauge(
        "sarsen_layout_rewritten_bytes",
        help,
        layout.rewritten_bytes,
    );
    let help = "Keys that this node has rewritten at another width.";
    page.counter("sarsen_keys_moved_total", help, layout.moved_keys);
    let help = "Positions of slots that have yet to move to another drive.";
    page.gauge("sarsen_layout_pending_moves", help, layout.pending_moves);
    let help = "Drives that were given up while offline, and have not been removed.";
    page.gauge("sarsen_layout_lost_drives", help, layout.lost_drives);
    let help = "Shard bytes that this node has copied to other drives for moves.";
    page.counter("sarsen_layout_moved_bytes_total", help, layout.moved_bytes);
    let name = "sarsen_cluster_state_staleness_seconds";
    let help = "How long this node may have been missing changes to users, policies and buckets.";
    page.gauge(name, help, snapshot.staleness_secs);
    let name = "sarsen_raft_is_leader";
    let help = "1 if this node is the Raft leader.";
    page.gauge(name, help, snapshot.is_leader);
    let help = "1 if offline drives keep this node from storing the cluster state.";
    page.gauge(
        "sarsen_cluster_state_degraded",
        help,
        snapshot.state_degraded,
    );
    let help = "1 if the root credential configured on this node is not in effect.";
    page.gauge(
        "sarsen_root_credential_mismatch",
        help,
        snapshot.root_mismatch,
    );
    let help = "1 if this node's setup file is invalid or could not be applied.";
    page.gauge("sarsen_setup_failed", help, snapshot.setup_failed);
    let name = "sarsen_cluster_state_snapshot_bytes";
    let help = "Uncompressed size of this node's last snapshot of the cluster state.";
    page.gauge(name, help, snapshot.snapshots.bytes as u64);
    let name = "sarsen_cluster_state_log_entries";
    let help = "Cluster state changes that this node has applied since its last snapshot.";
    page.gauge(name, help, snapshot.snapshots.log_entries);
    let name = "sarsen_cluster_state_snapshot_failures_total";
    let help = "Failed attempts of this node to store a snapshot of the cluster state.";
    page.counter(name, help, snapshot.snapshots.failures);
}

fn node_ca(page: &mut Page, version: cluster_state::CaVersion) {
    let help = "Rotations of the node CA that this node has started or completed.";
    page.gauge("sarsen_node_ca_generation", help, version.generation());
    let help = "1 while this node trusts both the old and the new node CA.";
    let is_rotating = version.phase() != cluster_state::CaPhase::Complete;
    page.gauge("sarsen_node_ca_rotating", help, is_rotating);
}

/// Writes the health of each erasure set under MinIO's metric names.
fn erasure_sets(page: &mut Page, health: &Health) {
    type Value = fn(&SetHealth) -> usize;
    let families: [(&str, &str, Value); 9] = [
        ("read_tolerance", "Drives that may fail for reads.", |set| {
            set.read.map_or(0, |read| read.drives)
        }),
        (
            "write_tolerance",
            "Drives that may fail for writes.",
            |set| set.write.map_or(0, |write| write.drives),
        ),
        ("write_health", "1 if a set can be written.", |set| {
            usize::from(set.write.is_some())
        }),
        ("online_drives", "Online drives of a set.", |set| set.online),
        ("healing_drives", "Rebuilding drives of a set.", |set| {
            set.healing
        }),
        ("read_quorum", "Drives that a read needs.", |set| {
            set.read_quorum
        }),
        ("write_quorum", "Drives that a write needs.", |set| {
            set.write_quorum
        }),
        ("read_health", "1 if a set can be read.", |set| {
            usize::from(set.read.is_some())
        }),
        ("status", "1 if a set can be written.", |set| {
            usize::from(set.write.is_some())
        }),
    ];
    for (suffix, help, value) in families {
        let name = format!("minio_cluster_health_erasure_set_{suffix}");
        let samples = health.sets.iter().map(|(id, set)| {
            sample(
                &[("pool", "0"), ("set", &id.to_string())],
                value(set) as f64,
            )
        });
        page.family(&name, GAUGE, help, samples);
    }
    let quorum = health.weakest_set().write_quorum;
    let help = "Highest write quorum of any set.";
    page.gauge("minio_cluster_write_quorum", help, quorum as u64);
}

fn node_process(page: &mut Page, metrics: &Metrics) {
    let process = ProcessStats::read(Path::new("/proc/self"));
    let started = types::Timestamp::from(metrics.started_at).as_secs();
    let uptime = metrics.started.elapsed().as_secs_f64();
    page.gauge(
        "minio_node_process_starttime_seconds",
        "When the server started.",
        started,
    );
    let name = "minio_node_process_uptime_seconds";
    page.family(name, GAUGE, "Uptime of the server.", [sample(&[], uptime)]);
    let name = "minio_node_process_cpu_total_seconds";
    let cpu = sample(&[], process.cpu_seconds);
    page.family(name, COUNTER, "CPU time used.", [cpu]);
    page.gauge(
        "minio_node_process_resident_memory_bytes",
        "Resident memory.",
        process.resident_bytes,
    );
    page.gauge(
        "minio_node_process_virtual_memory_bytes",
        "Virtual memory.",
        process.virtual_bytes,
    );
    page.gauge(
        "minio_node_file_descriptor_open_total",
        "Open files.",
        process.files_open,
    );
    page.gauge(
        "minio_node_file_descriptor_limit_total",
        "Open files allowed.",
        process.files_max,
    );
    page.counter(
        "minio_node_io_rchar_bytes",
        "Bytes read by the process.",
        process.read_bytes,
    );
    page.counter(
        "minio_node_io_wchar_bytes",
        "Bytes written by the process.",
        process.written_bytes,
    );
    let help = "Bytes that the process read from storage.";
    page.counter("minio_node_io_read_bytes", help, process.storage_read_bytes);
    let help = "Bytes that the process wrote to storage.";
    page.counter(
        "minio_node_io_write_bytes",
        help,
        process.storage_written_bytes,
    );
    page.counter(
        "minio_node_syscall_read_total",
        "Read calls.",
        process.read_calls,
    );
    page.counter(
        "minio_node_syscall_write_total",
        "Write calls.",
        process.write_calls,
    );
}

#[cfg(test)]
mod tests;
