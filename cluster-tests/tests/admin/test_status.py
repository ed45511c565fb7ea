"""Probes, logs, metrics, the banner and `admin info` describe what clients experience."""

import os
import re
import subprocess

import pytest

from harness import BINARY, MIB, PASSWORD, USER, Server, assert_error, free_port, wait_until
from harness.admin_api import admin_request
from harness.advisor import wait_for_findings
from harness.cli import client
from harness.cluster.lab import Lab
from harness.cluster.state import run_state_command
from harness.healing import PUBLIC_METRICS
from harness.iam import admin, new_service_account, new_user
from harness.layout import decommission
from harness.mounts import log_contains, run, server_with_disks, status_of, store
from harness.sts import assume

DEADLINE = 90


def wait_for_log(server, text):
    wait_until(f"the log contains {text!r}", lambda: log_contains(server, text), DEADLINE)


def wait_for_probe(server, status, reason=""):
    def matches():
        got, headers, _ = server.raw_request("GET", "/minio/health/cluster")
        return got == status and reason in headers.get("x-sarsen-write-error", "")

    wait_until(f"the cluster probe returns {status} {reason}", matches, DEADLINE)


def sarsen(directory, *arguments):
    environment = {"HOME": directory, "SARSEN_DEV": "on", "SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD}
    return subprocess.run(
        [BINARY, *arguments], cwd=directory, env=environment, capture_output=True, text=True, timeout=DEADLINE
    )


def startup_error(directory, *arguments):
    result = sarsen(directory, "server", "--address", "127.0.0.1:0", *arguments)
    assert result.returncode == 1
    return result.stderr


def test_missing_scheme_or_certificate_directory_stops_the_start(tmp_path):
    assert "missing scheme" in startup_error(tmp_path, "127.0.0.1:900{1...4}/data")
    assert "certificate directory" in startup_error(tmp_path, "--certs-dir", "absent", "data")
    assert not list(tmp_path.iterdir())


def test_server_help_lists_variables_and_examples(tmp_path):
    text = sarsen(tmp_path, "server", "--help").stdout
    for expected in ("SARSEN_ROOT_PASSWORD", "--shutdown-timeout", "sarsen server '/mnt/drive{1...4}'"):
        assert expected in text


def test_cluster_probe_fails_while_frozen():
    with Server(drives=1) as server:
        mc = client(server)
        mc("admin", "service", "freeze", "mycluster1")
        wait_for_probe(server, 503, "frozen")
        wait_for_findings(server, "frozen")
        assert server.raw_request("GET", "/minio/health/cluster/read")[0] == 503
        assert "Writes: unavailable" in mc("admin", "info", "mycluster1")
        mc("admin", "service", "unfreeze", "mycluster1")
        wait_for_probe(server, 200)


def test_incomplete_heal_names_the_offline_drives():
    with Server(drives=4) as server:
        bucket, mc, drive = server.bucket(), client(server), server.drives[0]
        drive.rename(server.home / "aside")
        wait_until("the drive is offline", lambda: f"{drive}: offline" in mc("admin", "heal", "mycluster1"), DEADLINE)
        server.client().put_object(Bucket=bucket, Key="key", Body=b"x")
        wait_for_findings(server, "drive-offline", "heal-pending")
        code, output, _ = mc.run("admin", "heal", f"mycluster1/{bucket}")
        assert code == 1 and re.search(f"offline drives cannot be healed: .*{drive}", output.decode())


def test_cluster_probe_fails_without_the_key_server():
    vault = {"ENDPOINT": f"https://127.0.0.1:{free_port()}", "TOKEN": "unused", "KEY_NAME": "main"}
    with Server(drives=1, variables={f"SARSEN_KMS_VAULT_{name}": value for name, value in vault.items()}) as server:
        assert server.signed_request("PUT", f"/{server.bucket()}/key", b"x")[0] == 503
        wait_for_probe(server, 503, "encryption key")
        wait_for_findings(server, "key-unavailable")


@pytest.mark.root
def test_filling_drives_warn_and_then_fail_the_cluster_probe():
    with server_with_disks(2, "320M", "mkfs.ext4 -q -m 25") as server, server:
        bucket, mc = server.bucket(), client(server)

        def fill(name, free_bytes):
            for drive in server.drives[:2]:
                stat = os.statvfs(drive)
                run(f"fallocate -l {stat.f_bavail * stat.f_frsize - free_bytes} {drive}/fill-{name}")

        def used_space_matches_df():
            stat = os.statvfs(server.drives[0])
            reported = admin_request(server, "GET", "info")["servers"][0]["drives"][0]["usedspace"]
            return abs(reported - (stat.f_blocks - stat.f_bfree) * stat.f_frsize) < MIB

        wait_until("reserved blocks do not count as used", used_space_matches_df, DEADLINE)
        assert not log_contains(server, "drive is full")
        fill("most", 14 * MIB)
        wait_for_log(server, "drive is nearly full")
        assert "% full" in mc("admin", "info", "mycluster1")
        wait_for_probe(server, 200)
        # The probe must fail before any client has tried to write.
        fill("rest", MIB)
        wait_for_probe(server, 503, "full")
        wait_for_log(server, "drive is full")
        wait_for_findings(server, "drive-filling", "writes-unavailable")
        assert status_of(server.client().put_object, Bucket=bucket, Key="key", Body=b"x") == 507
        assert f"{server.drives[0]} is full" in mc("admin", "info", "mycluster1")
        assert server.is_ready()
        run(f"rm {server.home}/drive*/fill-*")
        wait_for_probe(server, 200)
        store(server.client(), bucket, "after", 2)


@pytest.mark.root
def test_file_system_too_small_for_its_drives_is_rejected():
    with server_with_disks(1, "64M", "mkfs.ext4 -q") as server:
        assert "too small" in startup_error(server.home, f"{server.drives[0]}/d{{1...2}}")
        server.drive_args = server.drives[:1]
        with server:
            store(server.client(), server.bucket(), "fits", 2)


@pytest.mark.slow
def test_node_replacement_is_logged_without_errors_or_early_success():
    with Lab(3, 1) as lab:
        first, _, last = lab.start().nodes
        store(first.s3, first.bucket(), "object")
        wait_for_log(first, "healing is complete on all nodes")
        mc = client(first)
        assert "Writes: 1 drive or 1 node may fail" in mc("admin", "info", "mycluster1")
        last.kill()
        for node in lab.nodes:
            node.clear_log()
        wait_for_log(first, f'node is offline peer="{last.address}"')
        wait_until(
            "no failure is tolerated",
            lambda: "Writes: 0 drives or 0 nodes" in mc("admin", "info", "mycluster1"),
            DEADLINE,
        )
        assert first.log.read_text().count(f'node is offline peer="{last.address}"') == 1
        last.wipe()
        last.start()
        wait_for_log(first, f'node is back online peer="{last.address}"')
        wait_for_log(last, "healing is complete on all nodes")
        before, _ = last.log.read_text().split("rebuild complete; the drive counts toward quorum", 1)
        assert "healing is complete on all nodes" not in before and "healed:" not in before
        for node in lab.nodes:
            node.stop()
        for node in lab.nodes:
            assert not re.findall(".*(?: ERROR |drive failed during heal scan).*", node.log.read_text())


@pytest.mark.slow
def test_two_nodes_warn_and_point_to_recovery():
    with Lab(2, 1) as lab:
        second = lab.start().leader()
        (first,) = lab.others(second)
        wait_for_log(first, "Writes        0 drives or 0 nodes may fail")
        assert log_contains(first, "Reads         1 drive or 1 node may fail")
        assert log_contains(first, "two-node cluster tolerates no node failure")
        second.kill()
        wait_for_probe(first, 503, "quorum")
        wait_for_findings(first, "no-node-tolerance")
        assert "in use" in decommission(first, "status")
        first.kill()
        second.wipe()
        for node in lab.nodes:
            node.spawn()
        for node in lab.nodes:
            wait_for_log(node, "sarsen cluster-state recover")
        for node in lab.nodes:
            node.stop()
            errors = [line for line in node.log.read_text().splitlines() if " ERROR " in line]
            assert all(node is first and "starting read-only" in line for line in errors), errors
        run_state_command(first, "recover")
        lab.start()
        wait_for_probe(first, 200)


@pytest.mark.slow
def test_cluster_probe_fails_when_voters_cannot_write_the_raft_log():
    with Lab(3, 4) as lab:
        first, *others = lab.start().nodes
        bucket, mc = first.bucket(), client(first)
        lab.wait_healed()
        for node in others:
            for drive in node.drives[:2]:
                drive.rename(drive.with_suffix(".removed"))
        wait_for_probe(first, 503, "Raft")
        info = mc("admin", "info", "mycluster1")
        assert "Admin changes: unavailable" in info and "Writes: 1 drive" in info
        store(first.s3, bucket, "object", 2)


def test_banner_and_backup_name_the_location_of_the_secret(tmp_path):
    with Server(drives=1, variables={"SARSEN_STATE_DIR": str(tmp_path)}) as server:
        location = f"in {tmp_path}/cluster-secret (back this up"
        wait_for_log(server, f"Secret        {location}")
        assert location in sarsen(tmp_path, "cluster-state", "backup", server.address, "backup").stdout


def test_root_access_off_rejects_root_and_its_derived_credentials():
    with Server(drives=1) as server:
        _, user = new_user(server, "consoleAdmin")
        name, secret = new_service_account(admin(server))
        roots = [server.client(), server.client(user=name, secret=secret), server.client(**assume(server))]
        mc = client(server)
        server.stop()
        server.variables = {"MINIO_API_ROOT_ACCESS": "off", "SARSEN_VERSION": "0.1.0"}
        server.start()
        user.list_buckets()
        for root in roots:
            assert_error("InvalidAccessKeyId", root.list_buckets)
        admin_request(server, "GET", "info", code=403)
        assert mc.run("admin", "prometheus", "metrics", "mycluster1")[0] != 0
        mc.assert_fails("Root access is disabled", "admin", "rebalance", "start", "mycluster1")
        mc.assert_fails("Root access is disabled", "admin", "layout", "add", "mycluster1", "/new")
        advice = sarsen(server.home, "cluster-state", "backup", server.address, "backup").stdout
        assert "cluster-secret (back this up); second copy: encrypted with the root password" in advice
        server.stop()
        server.variables = {}
        server.start()
        for root in roots:
            root.list_buckets()


def test_metrics_v3_requires_a_token(server):
    assert server.raw_request("GET", "/minio/metrics/v3")[0] == 403
    page = client(server)("admin", "prometheus", "metrics", "mycluster1", "system", "--api-version", "v3")
    assert "minio_system_drive_count" in page and "minio_cluster" not in page


def test_metrics_v3_serves_groups_and_drive_latency():
    with Server(drives=1, variables=PUBLIC_METRICS) as server:
        store(server.client(), server.bucket(), "object", 2)

        def scrape(path):
            status, _, page = server.raw_request("GET", f"/minio/metrics/v3{path}")
            lines = re.sub(r',?server="[^"]*"', "", page.decode()).splitlines()
            samples = [line.rsplit(" ", 1) for line in lines if not line.startswith("#")]
            assert (status, len(samples)) == (200, len(dict(samples)))
            return {series: float(value) for series, value in samples}

        samples = scrape("")
        assert samples['minio_api_requests_total{name="PutObject",type="s3"}'] == 2
        assert samples['minio_cluster_erasure_set_write_health{pool_id="0",set_id="0"}'] == 1
        assert "sarsen_heal_complete{}" in samples
        assert scrape("/cluster/health")["minio_cluster_health_drives_online_count{}"] == 1
        labels = f'drive="{server.drives[0]}",api="storage.Write"'
        position = 'pool_index="0",set_index="0",drive_index="0"'
        assert scrape("/system/")[f"minio_system_drive_api_latency_micros{{{labels},{position}}}"] > 0
        assert server.sample("node", f"minio_node_drive_latency_us{{{labels}") > 0
        assert server.raw_request("GET", "/minio/metrics/v3/sys")[0] == 404
