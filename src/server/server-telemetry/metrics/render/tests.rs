use std::time::Duration;

use health::WriteBlocker;

use super::*;
use crate::health::{HealthView, Phase};

const SNAPSHOTS: cluster_state::SnapshotStats = cluster_state::SnapshotStats {
    bytes: 5000,
    log_entries: 12,
    failures: 2,
};

fn set_health() -> SetHealth {
    SetHealth {
        online: 1,
        healing: 1,
        read_quorum: 1,
        write_quorum: 2,
        read: Some(Default::default()),
        write: None,
    }
}

fn drive(path: &str, online: bool) -> DriveSnapshot {
    DriveSnapshot {
        path: path.to_owned(),
        online,
        position: (1, u8::from(online)),

        healing: false,
        full: false,
        read_latency: Duration::ZERO,
        write_latency: Duration::ZERO,
        foreground_time: drive::IoTime::default(),
        background_time: drive::IoTime::default(),
        queued_writes: 0,
        total_bytes: 100,
        free_bytes: 40,
        free_inodes: 7,
        timeouts: 0,
        errors: u64::from(!online),
        batches: 5,
        reattachments: u64::from(online),
        committer_reads: 0,
        direct_read_bytes: 0,
        index_memory: 0,
        index_memory_budget: 0,
        metadata_total_bytes: 0,
        metadata_free_bytes: 0,
        repairs: 0,
    }
}

fn test_snapshot() -> MetricsSnapshot {
    MetricsSnapshot {
        server: "127.0.0.1:9000".to_owned(),
        import: Default::default(),
        health: HealthView {
            phase: Phase::Serving,
            cluster: Health {
                sets: [(1, set_health())].into(),
                write_blocker: Some(WriteBlocker::NoWriteQuorum),
                ..Health::default()
            },
            default_classes: true,
        },
        drives: vec![drive("/d1", true), drive("/d2", false)],
        remote_drives: Vec::new(),
        usable_bytes: (100, 40),
        nodes: (1, 1),
        peers: None,
        parity: (1, 1),
        keys: kms::KeySourceHealth::default(),
        buckets: 3,
        state_usage: crate::metrics::StateUsage::default(),
        usage: None,
        upload_memory: (0, 0),
        lock_denials: 0,
        governance_bypasses: 0,
        copies: Default::default(),
        guardrails: iam::Guardrails::default(),
        certificate_expiry_s: None,
        layout: crate::metrics::LayoutSnapshot::default(),
        is_leader: true,
        staleness_secs: 7,
        root_mismatch: false,
        setup_failed: false,
        node_ca: cluster_state::CaVersion::default(),
        secret_generation: 0,
        state_degraded: false,
        advisor: Vec::new(),
        self_check: Default::default(),
        dropped_log_lines: 0,
        gossip_rejected: 4,
        snapshots: SNAPSHOTS,
        audit: Vec::new(),
        log_webhooks: Vec::new(),
        auth_failures: Vec::new(),
        auth_delayed: 0,
        events: crate::metrics::EventSnapshot::default(),
        replication: Vec::new(),
        jobs: Vec::new(),
        sites: Default::default(),
        lifecycle: store::LifecycleStats::default(),
        queue: Vec::new(),
        heal: HealSnapshot {
            scanned: 9,
            healed: 2,
            lost: 0,
            undecidable: 0,
            failed: 1,
            ..HealSnapshot::default()
        },
    }
}

fn value(page: &str, sample: &str) -> f64 {
    let value = |line: &str| line.strip_prefix(sample)?.strip_prefix(' ')?.parse().ok();
    page.lines()
        .find_map(value)
        .unwrap_or_else(|| panic!("no {sample} in\n{page}"))
}

#[test]
fn requests_are_counted_by_operation_and_outcome() {
    let metrics = Metrics::new();
    metrics.record_request("PutObject", 200, Duration::from_millis(60));
    metrics.record_request("PutObject", 404, Duration::from_millis(1));
    metrics.record_request("PutObject", 503, Duration::from_secs(60));
    metrics.in_flight.inc();
    metrics.sent.inc_by(7);
    let page = render(Section::Node, &metrics, &test_snapshot(), false);
    let labels = "{api=\"putobject\",server=\"127.0.0.1:9000\"}";
    assert_eq!(
        value(&page, &format!("minio_s3_requests_total{labels}")),
        3.0
    );
    assert_eq!(
        value(&page, &format!("minio_s3_requests_errors_total{labels}")),
        2.0
    );
    assert_eq!(
        value(
            &page,
            &format!("minio_s3_requests_4xx_errors_total{labels}")
        ),
        1.0
    );
    let ttfb = "minio_s3_requests_ttfb_seconds_distribution";
    let bound = |le: &str| {
        let labels = format!("{{api=\"putobject\",le=\"{le}\",server=\"127.0.0.1:9000\"}}");
        value(&page, &format!("{ttfb}{labels}"))
    };
    assert_eq!(
        ["0.050", "0.100", "10.000", "+Inf"].map(bound),
        [1.0, 2.0, 2.0, 3.0]
    );
    let server = "{server=\"127.0.0.1:9000\"}";
    assert_eq!(
        value(&page, &format!("minio_s3_requests_inflight_total{server}")),
        1.0
    );
    assert_eq!(
        value(&page, &format!("minio_s3_traffic_sent_bytes{server}")),
        7.0
    );
    assert!(
        value(
            &page,
            &format!("minio_node_process_resident_memory_bytes{server}")
        ) > 0.0
    );
}

#[test]
fn set_metrics_report_drives_and_status() {
    let page = render(Section::Cluster, &Metrics::new(), &test_snapshot(), false);
    let set = "{pool=\"0\",set=\"1\",server=\"127.0.0.1:9000\"}";
    for (name, expected) in [
        ("status", 0.0),
        ("online_drives", 1.0),
        ("healing_drives", 1.0),
    ] {
        let name = format!("minio_cluster_health_erasure_set_{name}{set}");
        assert_eq!(page.matches(&name).count(), 1, "{name}");
        assert_eq!(value(&page, &name), expected, "{name}");
    }
}

#[test]
fn cluster_page_reports_offline_drives() {
    let page = render(Section::Cluster, &Metrics::new(), &test_snapshot(), false);
    let server = "{server=\"127.0.0.1:9000\"}";
    let table = [
        ("minio_cluster_drive_online_total", 1.0),
        ("minio_cluster_drive_offline_total", 1.0),
        ("minio_cluster_health_status", 0.0),
        ("minio_cluster_capacity_raw_free_bytes", 80.0),
        ("minio_cluster_capacity_usable_free_bytes", 40.0),
        ("minio_cluster_bucket_total", 3.0),
        ("sarsen_cluster_state_staleness_seconds", 7.0),
        ("minio_heal_objects_errors_total", 1.0),
        ("sarsen_cluster_state_snapshot_bytes", 5000.0),
        ("sarsen_cluster_state_log_entries", 12.0),
        ("sarsen_cluster_state_snapshot_failures_total", 2.0),
    ];
    for (name, expected) in table {
        assert_eq!(value(&page, &format!("{name}{server}")), expected, "{name}");
    }
    let set = "{pool=\"0\",set=\"1\",server=\"127.0.0.1:9000\"}";
    let status = format!("minio_cluster_health_erasure_set_status{set}");
    assert_eq!(value(&page, &status), 0.0);
}

#[test]
fn drive_counters_are_reported_per_drive() {
    let page = render(Section::Node, &Metrics::new(), &test_snapshot(), false);
    for (name, expected) in [
        ("minio_node_drive_errors_availability", [0.0, 1.0]),
        ("sarsen_node_drive_log_batches_total", [5.0, 5.0]),
        ("sarsen_node_drive_reattachments_total", [1.0, 0.0]),
    ] {
        let drive_value = |drive| {
            let labels = format!("{{drive=\"{drive}\",server=\"127.0.0.1:9000\"}}");
            value(&page, &format!("{name}{labels}"))
        };
        assert_eq!(["/d1", "/d2"].map(drive_value), expected, "{name}");
    }
}

#[test]
fn rejected_gossip_is_counted() {
    let page = render(Section::Node, &Metrics::new(), &test_snapshot(), false);
    let sample = "sarsen_gossip_rejected_total{server=\"127.0.0.1:9000\"}";
    assert_eq!(value(&page, sample), 4.0);
}

#[test]
fn every_sample_belongs_to_the_family_before_it() {
    for section in [
        Section::Cluster,
        Section::Node,
        Section::Bucket,
        Section::Resource,
        Section::V1,
        Section::parse("/minio/metrics/v3").unwrap(),
    ] {
        let metrics = Metrics::new();
        metrics.record_request("GetObject", 200, Duration::ZERO);
        let page = render(section, &metrics, &test_snapshot(), false);
        let mut family = "";
        let mut seen = Vec::new();
        for line in page.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                family = rest.split(' ').next().unwrap();
                assert!(!seen.contains(&family), "{family} twice");
                seen.push(family);
            } else if !line.starts_with('#') {
                assert!(line.starts_with(family), "{line} under {family}");
                assert!(
                    line.rsplit(' ').next().unwrap().parse::<f64>().is_ok(),
                    "{line}"
                );
            }
        }
        assert!(!seen.is_empty());
    }
}

#[test]
fn only_four_v2_paths_are_pages() {
    assert_eq!(
        Section::parse("/minio/v2/metrics/cluster"),
        Some(Section::Cluster)
    );
    assert_eq!(
        Section::parse("/minio/v2/metrics/bucket"),
        Some(Section::Bucket)
    );
    assert_eq!(Section::parse("/minio/v2/metrics/"), None);
    assert_eq!(Section::parse("/minio/v2/metrics/cluster/"), None);
}
