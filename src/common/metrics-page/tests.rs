use super::*;

fn page_at(path: &str) -> Page {
    Page::new(Endpoint::parse(path).unwrap(), "a:1")
}

/// Returns a page with one metric of each scope.
fn filled_page(mut page: Page) -> String {
    if page.covers(&[Scope::Cluster]) {
        page.gauge("minio_cluster_drive_total", "Drives.", 2_u64);
    }
    if page.covers(&[Scope::Node, Scope::Resource]) {
        let mut drives = page.rows(["/d1", "/d2"], |path| labels(&[("drive", path)]));
        drives.gauge("minio_node_drive_free_bytes", "Free.", |path| path.len());
    }
    if page.covers(&[Scope::Bucket]) {
        page.counter("minio_bucket_replication_sent_count", "Sent.", 5_u64);
    }
    page.finish().1
}

#[test]
fn labels_are_escaped() {
    let mut page = page_at("/minio/v2/metrics/node");
    let mut drives = page.rows(["/a\"\\\n"], |path| labels(&[("drive", path)]));
    drives.counter("x_total", "Help.", |_| 3.0);
    let expected = "# HELP x_total Help.\n# TYPE x_total counter\n\
                    x_total{drive=\"/a\\\"\\\\\\n\",server=\"a:1\"} 3\n";
    assert_eq!(page.finish().1, expected);
}

#[test]
fn large_integers_have_no_exponent_and_empty_families_are_omitted() {
    let mut page = page_at("/minio/v2/metrics/node");
    page.gauge("absent", "Help.", None::<u64>);
    let mut rows = page.rows(["a"], |name| labels(&[("name", name)]));
    rows.gauge("empty", "Help.", |_| None::<u64>);
    page.gauge("x", "Help.", 1_u64 << 53);
    let expected = "# HELP x Help.\n# TYPE x gauge\nx{server=\"a:1\"} 9007199254740992\n";
    assert_eq!(page.finish().1, expected);
}

#[test]
fn each_endpoint_has_its_families_and_every_sample_belongs_to_the_family_before_it() {
    let sent = "minio_bucket_replication_sent_count";
    let v3_free = "minio_system_drive_free_bytes";
    let table: [(&str, &[&str]); 9] = [
        ("v2/metrics/cluster", &["minio_cluster_drive_total"]),
        ("v2/metrics/node", &["minio_node_drive_free_bytes"]),
        ("v2/metrics/resource", &["minio_node_drive_free_bytes"]),
        ("v2/metrics/bucket", &[sent]),
        (
            "prometheus/metrics",
            &["minio_drives_total", "disk_storage_available"],
        ),
        (
            "metrics/v3",
            &["minio_cluster_health_drives_count", v3_free, sent],
        ),
        ("metrics/v3/system", &[v3_free]),
        ("metrics/v3/bucket/replication/photos", &[sent]),
        ("metrics/v3/sys", &[]),
    ];
    for (path, expected) in table {
        let text = filled_page(page_at(&format!("/minio/{path}")));
        let mut families = Vec::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                families.push(rest.split(' ').next().unwrap());
            } else if !line.starts_with('#') {
                assert!(line.starts_with(families.last().unwrap()), "{line}");
                let value = line.rsplit(' ').next().unwrap();
                assert!(value.parse::<f64>().is_ok(), "{line}");
            }
        }
        assert_eq!(families, expected, "{path}");
    }
}

#[test]
fn only_bucket_paths_are_per_bucket() {
    for (path, is_per_bucket, bucket) in [
        ("/minio/v2/metrics/bucket", true, None),
        ("/minio/metrics/v3/bucket/api", true, None),
        ("/minio/metrics/v3/bucket/api/photos", true, Some("photos")),
        ("/minio/metrics/v3", false, None),
        ("/minio/prometheus/metrics", false, None),
    ] {
        let page = page_at(path);
        let found = (page.is_per_bucket(), page.bucket());
        assert_eq!(found, (is_per_bucket, bucket), "{path}");
    }
}

#[test]
fn list_describes_each_family_once() {
    let mut page = page_at("/minio/metrics/v3/system");
    page.describe_as(ListFormat::Markdown);
    let text = filled_page(page);
    let row = "| `minio_system_drive_free_bytes` | `gauge` | Free. | `drive,server` |";
    assert_eq!(Vec::from_iter(text.lines().skip(2)), [row]);
}

#[test]
fn only_four_v2_paths_are_pages() {
    for (path, expected) in [
        ("/minio/v2/metrics/cluster", Some(Scope::Cluster)),
        ("/minio/v2/metrics/bucket", Some(Scope::Bucket)),
        ("/minio/v2/metrics/", None),
        ("/minio/v2/metrics/cluster/", None),
    ] {
        assert_eq!(Endpoint::parse(path), expected.map(Endpoint::V2), "{path}");
    }
}
