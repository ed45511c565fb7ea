"""Per-bucket metrics, and the paths and names of MinIO's three metrics versions."""

import json
import os
import socket
import subprocess
from datetime import timedelta

import pytest

from harness import KIB, MIB, PASSWORD, USER, Server, sign, wait_until
from harness.cli import ALIAS, client
from harness.healing import PUBLIC_METRICS
from harness.metrics import MetricsPage

DEADLINE = 90
BUCKETS = "v2/metrics/bucket"
V3_GROUPS = "api system debug cluster ilm audit logger replication notification scanner".split()


@pytest.fixture(scope="module")
def server():
    with Server(drives=1, variables=PUBLIC_METRICS) as running:
        yield running


def test_requests_and_traffic_are_counted_by_bucket(server):
    bucket, other = server.bucket(), server.bucket()
    server.signed_request("PUT", f"/{bucket}/k", bytes(MIB))
    server.signed_request("PUT", f"/{other}/k", bytes(7))
    server.signed_request("GET", f"/{bucket}/k")
    server.signed_request("GET", f"/{bucket}/k", headers={"range": "bytes=0-9"})
    assert server.signed_request("HEAD", f"/{bucket}/missing")[0] == 404
    assert server.raw_request("HEAD", f"/{bucket}/k")[0] == 403

    page = MetricsPage(server, BUCKETS)
    requests = {"putobject": 1, "getobject": 2, "headobject": 2}
    assert page.by("api", "minio_bucket_requests_total", bucket=bucket) == requests
    assert page.by("api", "minio_bucket_requests_ttfb_seconds_distribution", bucket=bucket, le="+Inf") == requests
    assert page.by("api", "minio_bucket_requests_4xx_errors_total", bucket=bucket) == {"headobject": 2}
    assert [page.total("minio_bucket_traffic_received_bytes", bucket=name) for name in (bucket, other)] == [MIB, 7]
    assert page.total("minio_bucket_traffic_sent_bytes", bucket=bucket) == MIB + 10

    for path in f"bucket/api/{other}", f"bucket/{other}":
        page = MetricsPage(server, f"metrics/v3/{path}")
        assert page.by("bucket", "minio_bucket_api_total") == {other: 1}
        assert page.total("minio_bucket_api_total", name="PutObject", type="s3") == 1
        assert page.total("minio_bucket_api_traffic_received_bytes", type="s3") == 7
    assert {bucket, other} <= MetricsPage(server, "metrics/v3/bucket/api").by("bucket", "minio_bucket_api_total").keys()
    assert "minio_bucket_api_total" not in MetricsPage(server, "metrics/v3").names


def test_requests_for_missing_buckets_create_no_series(server):
    for method, path in ("GET", "/absent"), ("PUT", "/absent/k"), ("POST", "/absent"), ("GET", "/absent/k"):
        assert server.signed_request(method, path)[0] >= 400
        assert server.raw_request(method, path)[0] >= 400
    assert not [sample for sample in MetricsPage(server, BUCKETS).samples if sample[1].get("bucket") == "absent"]
    assert not MetricsPage(server, "metrics/v3/bucket/api/absent").samples


def test_unfinished_upload_counts_only_the_bytes_that_arrived(server):
    bucket = server.bucket()

    def value(name):
        return MetricsPage(server, BUCKETS).total(f"minio_bucket_{name}", bucket=bucket)

    headers = sign("PUT", server.address, f"/{bucket}/k", "", {}, b"", payload_hash="UNSIGNED-PAYLOAD")
    lines = "".join(f"{name}: {text}\r\n" for name, text in {**headers, "content-length": MIB}.items())
    with socket.create_connection(("127.0.0.1", server.port)) as connection:
        connection.sendall(f"PUT /{bucket}/k HTTP/1.1\r\n{lines}\r\n".encode() + bytes(1000))
        wait_until("the bytes are counted", lambda: value("traffic_received_bytes") == 1000, DEADLINE)
        assert value("requests_inflight_total") == 1
    wait_until("the request has ended", lambda: value("requests_inflight_total") == 0, DEADLINE)
    assert value("traffic_received_bytes") == 1000


def test_distributions_count_objects_and_deleted_buckets_lose_their_series(server):
    s3, bucket, deleted = server.client(), server.bucket(), server.bucket()
    s3.list_objects_v2(Bucket=deleted)
    assert MetricsPage(server, BUCKETS).total("minio_bucket_requests_total", bucket=deleted) == 1
    s3.delete_bucket(Bucket=deleted)
    s3.put_object(Bucket=bucket, Key="a", Body=bytes(KIB - 1))
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key, size in ("b", 0), ("b", KIB), ("c", 0), ("d", MIB):
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    s3.delete_object(Bucket=bucket, Key="c")
    sizes = {"LESS_THAN_1024_B": 1, "BETWEEN_1024_B_AND_64_KB": 1, "BETWEEN_1_MB_AND_10_MB": 1}
    versions = {"UNVERSIONED": 1, "SINGLE_VERSION": 1, "BETWEEN_2_AND_10": 2}

    def distributions():
        page = MetricsPage(server, BUCKETS)
        names = ("minio_bucket_objects_size_distribution", "minio_bucket_objects_version_distribution")
        return [page.by("range", name, bucket=bucket) for name in names]

    wait_until("the objects are counted", lambda: distributions() == [sizes, versions], DEADLINE)
    page = MetricsPage(server, "metrics/v3/cluster/usage")
    assert page.by("range", "minio_cluster_usage_buckets_object_size_distribution", bucket=bucket) == sizes
    assert page.total("minio_cluster_usage_objects_size_distribution") == page.total(
        "minio_cluster_usage_objects_count"
    )
    assert page.total("minio_cluster_usage_objects_since_last_update_seconds") < 3600
    assert MetricsPage(server, "metrics/v3/scanner").names == {"minio_scanner_last_activity_seconds"}
    wait_until(
        "the deleted bucket has no series",
        lambda: not MetricsPage(server, f"metrics/v3/bucket/api/{deleted}").samples,
        DEADLINE,
    )


def test_each_version_uses_the_names_of_minio(server):
    assert server.signed_request("GET", "/", age=timedelta(hours=1))[0] == 403
    for path, names in {
        "prometheus/metrics": "s3_requests_total s3_ttfb_seconds_bucket s3_rx_bytes_total minio_drives_total",
        "v2/metrics/cluster": "minio_node_process_starttime_seconds minio_node_file_descriptor_open_total",
        "v2/metrics/resource": "minio_node_cpu_avg_load5_perc minio_node_mem_used minio_node_drive_used_bytes",
        "metrics/v3/api": "minio_api_requests_rejected_timestamp_total minio_api_requests_traffic_sent_bytes",
        "metrics/v3/cluster/erasure-set": "minio_cluster_erasure_set_overall_write_quorum",
        "metrics/v3/system/cpu": "minio_system_cpu_load minio_system_cpu_avg_idle minio_system_cpu_user",
        "metrics/v3/system/memory": "minio_system_memory_total minio_system_memory_used_perc",
    }.items():
        page = MetricsPage(server, path)
        assert [name for name in names.split() if not page.total(name) > 0] == [], path
    assert MetricsPage(server, "prometheus/metrics").total("disk_storage_total", disk=str(server.drives[0])) > 0
    assert {"minio_cluster_config_rrs_parity", "minio_cluster_iam_since_last_sync_millis"} <= (
        MetricsPage(server, "metrics/v3/cluster").names
    )
    for group in V3_GROUPS:
        assert all(name.startswith(f"minio_{group}_") for name in MetricsPage(server, f"metrics/v3/{group}").names)
    for path in "nothing", "system/drive/photos", "bucket/api/photos/more":
        assert server.raw_request("GET", f"/minio/metrics/v3/{path}")[0] == 404


def test_list_describes_metrics_as_markdown_or_json(server):
    target = "/minio/metrics/v3/cluster/health?list"
    row = "| `minio_cluster_health_drives_count` | `gauge` | Drives. | `server` |"
    assert row in server.raw_request("GET", target)[2].decode().splitlines()
    described = json.loads(server.raw_request("GET", target, headers={"content-type": "application/json"})[2])
    assert {metric["name"] for metric in described} == MetricsPage(server, "metrics/v3/cluster/health").names


def test_every_path_requires_a_token():
    with Server(drives=1) as server:
        for path in "prometheus/metrics", "metrics/v3?list", "metrics/v3/bucket/api/photos":
            assert server.raw_request("GET", f"/minio/{path}")[::2] == (403, b"a valid bearer token is required\n")


def test_client_selects_version_3_groups_and_buckets(server):
    mc, bucket = client(server), server.bucket()
    server.client().list_objects_v2(Bucket=bucket)
    for arguments, job, path in [
        ([], "minio-job", ""),
        (["cluster"], "minio-job-cluster", "/cluster"),
        (["ilm"], "minio-job-ilm", "/ilm"),
        (["api", "--bucket", bucket], "minio-job-api", f"/bucket/api/{bucket}"),
    ]:
        [config] = mc.records("admin", "prometheus", "generate", ALIAS, *arguments, "--api-version", "v3")
        assert (config["jobName"], config["metricsPath"]) == (job, f"/minio/metrics/v3{path}")
    metrics = ("admin", "prometheus", "metrics", ALIAS)
    assert "minio_bucket_api_total" in mc(*metrics, "api", "--bucket", bucket, "--api-version", "v3")
    mc.assert_fails("--bucket needs", *metrics, "bucket", "--bucket", bucket)
    mc.assert_fails("--bucket needs", *metrics, "system", "--bucket", bucket, "--api-version", "v3")
    mc.assert_fails("has no group node", *metrics, "node", "--api-version", "v3")
    mc.assert_fails("has no group ilm", *metrics, "ilm")


@pytest.mark.slow
def test_mc_reads_every_group_and_generates_the_same_configuration():
    with Server(drives=1) as server:
        sarsen, bucket = client(server), server.bucket()
        server.client().put_object(Bucket=bucket, Key="k")
        host = f"http://{USER}:{PASSWORD}@{server.address}"
        environment = {**os.environ, "HOME": str(server.home), f"MC_HOST_{ALIAS}": host}

        def mc(*arguments):
            return subprocess.check_output(["mc", *arguments], env=environment, text=True, timeout=60).strip()

        v3 = [[], *([group] for group in V3_GROUPS), ["api", "--bucket", bucket], ["replication", "--bucket", bucket]]
        v2 = [[], ["cluster"], ["node"], ["bucket"], ["resource"]]
        for selection in *v2, *([*group, "--api-version", "v3"] for group in v3):
            generate = ("admin", "prometheus", "generate", ALIAS, *selection, "--public")
            assert sarsen(*generate) == mc(*generate)
            # With --json, mc parses the page with Prometheus's library.
            families = json.loads(mc("admin", "prometheus", "metrics", ALIAS, *selection, "--json"))
            if selection[:2] == ["api", "--bucket"]:
                assert "minio_bucket_api_total" in [family["name"] for family in families]
