"""Logs contain request IDs and no secrets, and metrics are accurate."""

import base64
import contextlib
import hashlib
import hmac
import json
import re
import shutil
import subprocess
import time

import pytest
from botocore.exceptions import BotoCoreError

from harness import (
    BINARY,
    MIB,
    NO_RETRIES,
    PASSWORD,
    USER,
    Server,
    assert_equal,
    body,
    free_port,
    shard_files,
    sign,
    wait_until,
)
from harness.cluster.lab import Lab
from harness.mounts import sized_drives


def lines(server):
    """Parses the JSON log lines, skipping the banner."""
    return [json.loads(line) for line in server.log.read_text().splitlines() if line.startswith("{")]


def test_logs_are_json_and_hold_no_secret():
    with Server(flags=["--json", "--quiet"], variables={"SARSEN_LOG": "trace"}) as server:
        s3 = server.client(signature_version="s3v4")
        bucket = server.bucket(s3)
        s3.put_object(Bucket=bucket, Key="k", Body=b"the body itself")
        url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"}, 60)
        assert_equal(server.raw_request("GET", url.removeprefix(server.endpoint))[0], 200, "status of a presigned GET")
        signed = sign("GET", server.address, f"/{bucket}", "", {}, b"")
        assert_equal(server.raw_request("GET", f"/{bucket}", headers=signed)[0], 200, "status of a signed GET")
        server.raw_request(
            "GET", f"/{bucket}", headers={**signed, "authorization": f"AWS4-HMAC-SHA256 Credential={PASSWORD}"}
        )
        server.raw_request("GET", "/minio/v2/metrics/cluster", headers={"authorization": "Bearer a-token-of-a-user"})
        server.stop()
        text = server.log.read_text()
        if len(lines(server)) != len(text.splitlines()):
            raise AssertionError("a log line is not JSON despite --json and --quiet")
        levels = {line["level"] for line in lines(server)}
        assert_equal("TRACE" in levels, True, f"log levels {levels} include TRACE")
        secrets = {
            "the password": PASSWORD,
            "a signature": signed["authorization"].rpartition("=")[2],
            "a presigned signature": url.rpartition("=")[2],
            "a token": "a-token-of-a-user",
            "a body": "the body itself",
            "the password in base64": base64.b64encode(PASSWORD.encode()).decode(),
        }
        for label, secret in secrets.items():
            assert_equal(secret in text, False, f"{label} is in the log")


def test_request_id_appears_in_log_lines():
    with Server(flags=["--json"], variables={"SARSEN_LOG": "s3_api=warn"}) as server:
        s3 = server.client(**NO_RETRIES)
        bucket = server.bucket(s3)
        for drive in server.drives[:2]:
            shutil.rmtree(drive)
        status, headers, text = server.signed_request("PUT", f"/{bucket}/k", body("id", MIB))
        assert_equal(status, 503, f"status of PUT with two of four drives missing: {text}")
        matching = [
            line for line in lines(server) if line.get("span", {}).get("request_id") == headers["x-amz-request-id"]
        ]
        assert_equal(
            [line["message"] for line in matching if line["level"] == "WARN"][-1:],
            ["object store operation failed"],
            "last warning logged with the request ID",
        )


def token(user=USER, secret=PASSWORD, seconds=60):
    """A bearer token as `mc admin prometheus generate` makes it."""

    def part(value):
        return base64.urlsafe_b64encode(value if isinstance(value, bytes) else json.dumps(value).encode()).rstrip(b"=")

    text = (
        part({"alg": "HS512", "typ": "JWT"})
        + b"."
        + part({"exp": int(time.time()) + seconds, "sub": user, "iss": "prometheus"})
    )
    return (text + b"." + part(hmac.new(secret.encode(), text, hashlib.sha512).digest())).decode()


def metrics(server, section="cluster"):
    status, headers, text = server.raw_request(
        "GET", f"/minio/v2/metrics/{section}", headers={"authorization": f"Bearer {token()}"}
    )
    assert_equal((status, headers["content-type"].split(";")[0]), (200, "text/plain"), section)
    found = re.findall(r"^(\w+)(?:\{(.*?)\})? (\S+)$", text.decode(), re.MULTILINE)
    return {(name, re.sub(r',?server="[^"]*"', "", labels)): float(value) for name, labels, value in found}


def test_metrics_report_capacity_and_offline_drives():
    with Server() as server:
        for wrong in (token(secret="wrong"), token(user="nobody"), token(seconds=-60), "x.y.z"):
            assert_equal(
                server.raw_request("GET", "/minio/v2/metrics/cluster", headers={"authorization": f"Bearer {wrong}"})[0],
                403,
                wrong,
            )
        s3 = server.client()
        server.bucket(s3), server.bucket(s3)
        s3.put_object(Bucket="bucket-1", Key="k", Body=b"x" * 1000)
        page = metrics(server)
        want = {
            "minio_cluster_bucket_total": 2,
            "minio_cluster_drive_total": 4,
            "minio_cluster_drive_online_total": 4,
            "minio_cluster_drive_offline_total": 0,
            "minio_cluster_health_status": 1,
            "minio_cluster_nodes_online_total": 1,
        }
        assert_equal({name: page[name, ""] for name in want}, want, "metrics of a healthy server")
        assert_equal(page["minio_s3_requests_total", 'api="putobject"'], 1, "PutObject request count")
        assert_equal(
            page["minio_cluster_capacity_usable_total_bytes", ""] * 2,
            page["minio_cluster_capacity_raw_total_bytes", ""],
            "twice the usable capacity equals the raw capacity",
        )
        server.stop()
        shutil.rmtree(server.drives[3])
        server.start()
        page = metrics(server)
        assert_equal(
            [page[f"minio_cluster_drive_{label}", ""] for label in ("total", "online_total", "offline_total")],
            [4, 3, 1],
            "total, online and offline drives after a drive was lost",
        )
        one_set = 'pool="0",set="0"'
        assert_equal(
            [
                page[f"minio_cluster_health_erasure_set_{label}", one_set]
                for label in ("online_drives", "read_quorum", "write_quorum", "status")
            ],
            [3, 2, 3, 1],
            "erasure set health metrics after a drive was lost",
        )
        node = metrics(server, "node")
        assert_equal(
            [node["sarsen_node_drive_online", f'drive="{drive}"'] for drive in server.drives],
            [1, 1, 1, 0],
            "online metric of each drive",
        )
        assert_equal(node["minio_node_process_resident_memory_bytes", ""] > MIB, True, "resident memory exceeds 1 MiB")


def test_generated_credentials_are_printed_once_and_persist():
    with Server(variables={"SARSEN_ROOT_USER": "", "SARSEN_ROOT_PASSWORD": "", "SARSEN_DEV": "off"}) as server:
        wait_until("the banner is printed", lambda: "S3 API: ready" in server.log.read_text())
        text = server.log.read_text()
        user, password = (
            re.search(rf"^{name} +(\S+)$", text, re.MULTILINE)[1] for name in ("Root user", "Root password")
        )
        assert_equal(text.count(password), 1, "occurrences of the password in the log after the first start")
        bucket = server.bucket(server.client(user=user, secret=password))
        server.stop()
        server.start()
        assert_equal(
            server.log.read_text().count(password), 1, "occurrences of the password in the log after a restart"
        )
        found = server.client(user=user, secret=password).list_buckets()["Buckets"]
        assert_equal(
            [item["Name"] for item in found], [bucket], "buckets listed with the generated credentials after a restart"
        )


def test_second_server_on_the_same_drives_is_rejected():
    with Server() as server:
        command = [BINARY, "server", "--quiet", "--address", f"127.0.0.1:{free_port()}", *server.drives]
        result = subprocess.run(
            command,
            env={"HOME": str(server.home), "SARSEN_DEV": "on", "SARSEN_LOG": "off"},
            capture_output=True,
            text=True,
            timeout=60,
        )
        first = server.drives[0]
        line = f"sarsen: 0 of 4 drives can be used, and reading needs 2 ({first}: in use by another process)\n"
        assert_equal(
            (result.returncode, result.stdout, result.stderr),
            (1, "", line),
            "exit code and output of the second server",
        )
        assert_equal(server.client().list_buckets()["Buckets"], [], "the first server still responds")


def test_metrics_report_bucket_usage_and_aborted_downloads():
    with Server() as server:
        s3, bucket = server.client(**NO_RETRIES), server.bucket()
        s3.put_object(Bucket=bucket, Key="k", Body=body("long", 24 * MIB))
        wait_until(
            "the usage metric includes the object",
            lambda: metrics(server).get(("minio_cluster_usage_total_bytes", "")) == 24 * MIB,
            40,
        )
        assert_equal(
            metrics(server, "bucket")["minio_bucket_usage_object_total", f'bucket="{bucket}"'],
            1,
            "object count metric of the bucket",
        )
        for path, size in shard_files(*server.drives).items():
            with open(path, "r+b") as file:
                file.seek(size - 100)
                file.write(bytes(50))
        with contextlib.suppress(BotoCoreError):
            s3.get_object(Bucket=bucket, Key="k")["Body"].read()
        assert_equal(
            metrics(server)["minio_s3_requests_5xx_errors_total", 'api="getobject"'], 1, "GetObject 5xx error count"
        )


@pytest.mark.root
def test_usable_capacity_is_limited_by_the_smallest_drives_of_a_row():
    with Lab(1, 4) as lab:
        [node] = lab.nodes
        with sized_drives(dict(zip(node.drives, (300, 300, 64, 64), strict=True))):
            total = metrics(node.start())["minio_cluster_capacity_usable_total_bytes", ""]
            assert_equal(total, 128 * MIB, "the usable capacity")
