"""Read-after-write consistency across nodes."""

import http.client
import itertools
import json
import threading
import time

import pytest
from botocore.exceptions import ClientError

from harness import KIB, MIB, SECRET, assert_equal, assert_error, body, sign, wait_until
from harness.admin_api import admin_request, build_zip
from harness.iam import admin
from harness.s3 import list_keys
from harness.scenarios.s3 import concurrent_if_match_has_one_winner, concurrent_if_none_match_has_one_winner

SIZES = [0, 1, 4 * KIB, 128 * KIB, 128 * KIB + 1, MIB, 5 * MIB + 333, 20 * MIB]


def cycle_clients(lab):
    """Cycles through the nodes' S3 clients."""
    return itertools.cycle([node.s3 for node in lab.nodes])


def assert_on_all_nodes(lab, bucket, key, data, **version):
    """Checks GET, HEAD and a ranged GET through every node."""
    for node in lab.nodes:
        s3, label, params = node.s3, f"{key} through {node}", {"Bucket": bucket, "Key": key, **version}
        assert_equal(s3.get_object(**params)["Body"].read() == data, True, label)
        assert_equal(s3.head_object(**params)["ContentLength"], len(data), label)
        if len(data) > 10:
            part = s3.get_object(**params, Range=f"bytes={len(data) // 2}-")["Body"].read()
            assert_equal(part == data[len(data) // 2 :], True, f"ranged GET of {label} matches")


def test_write_is_visible_on_all_nodes(lab):
    bucket, writers, stored = lab.nodes[0].bucket(), cycle_clients(lab), []
    for size in SIZES:
        for round_number, s3 in zip(range(2), writers):
            data = body(f"{size}/{round_number}", size)
            s3.put_object(Bucket=bucket, Key=f"size/{size}", Body=data)
            assert_on_all_nodes(lab, bucket, f"size/{size}", data)
        stored.append(f"size/{size}")
        for node in lab.nodes:
            assert_equal(list_keys(node.s3, bucket), sorted(stored), f"listing through {node}")


@pytest.mark.smoke
def test_delete_is_visible_on_all_nodes(lab):
    bucket, writers = lab.nodes[0].bucket(), cycle_clients(lab)
    keys = [f"k{number}" for number in range(4 * len(lab.nodes))]
    for key, s3 in zip(keys, writers):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    for key, s3 in zip(keys[::2], writers):
        s3.delete_object(Bucket=bucket, Key=key)
        for node in lab.nodes:
            assert_error("NoSuchKey", node.s3.get_object, Bucket=bucket, Key=key)
    next(writers).delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys[1::4]]})
    for node in lab.nodes:
        assert_equal(list_keys(node.s3, bucket), sorted(keys[3::4]), f"listing through {node}")


@pytest.mark.smoke
def test_multipart_upload_spans_nodes(lab):
    bucket, s3 = lab.nodes[0].bucket(), cycle_clients(lab)
    params = {"Bucket": bucket, "Key": "whole"}
    params["UploadId"] = next(s3).create_multipart_upload(**params)["UploadId"]
    parts = [body(f"part {number}", 5 * MIB if number < 5 else 300 * KIB) for number in range(1, 6)]
    etags = [
        next(s3).upload_part(**params, PartNumber=number, Body=part)["ETag"] for number, part in enumerate(parts, 1)
    ]
    assert_equal([part["ETag"] for part in next(s3).list_parts(**params)["Parts"]], etags, "ETags of the listed parts")
    listed = [{"ETag": etag, "PartNumber": number} for number, etag in enumerate(etags, 1)]
    next(s3).complete_multipart_upload(**params, MultipartUpload={"Parts": listed})
    assert_on_all_nodes(lab, bucket, "whole", b"".join(parts))
    params = {"Bucket": bucket, "Key": "aborted"}
    params["UploadId"] = next(s3).create_multipart_upload(**params)["UploadId"]
    next(s3).upload_part(**params, PartNumber=1, Body=b"x")
    next(s3).abort_multipart_upload(**params)
    for node in lab.nodes:
        assert_error("NoSuchUpload", node.s3.list_parts, **params)
        assert_equal(node.s3.list_multipart_uploads(Bucket=bucket).get("Uploads", []), [], f"uploads through {node}")


@pytest.mark.smoke
def test_versions_are_the_same_on_all_nodes(lab):
    bucket, s3 = lab.nodes[0].bucket(), cycle_clients(lab)
    next(s3).put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    bodies = [body(f"version {number}", size) for number, size in enumerate([10, 200 * KIB, 0, MIB + KIB])]
    versions = [next(s3).put_object(Bucket=bucket, Key="k", Body=data)["VersionId"] for data in bodies]
    marker = next(s3).delete_object(Bucket=bucket, Key="k")["VersionId"]
    for node in lab.nodes:
        assert_error("NoSuchKey", node.s3.get_object, Bucket=bucket, Key="k")
        listed = node.s3.list_object_versions(Bucket=bucket)
        assert_equal(
            [version["VersionId"] for version in listed["Versions"]], versions[::-1], f"versions through {node}"
        )
        assert_equal(
            [entry["VersionId"] for entry in listed["DeleteMarkers"]], [marker], f"delete markers through {node}"
        )
    for data, version in zip(bodies, versions):
        assert_on_all_nodes(lab, bucket, "k", data, VersionId=version)
    next(s3).delete_object(Bucket=bucket, Key="k", VersionId=marker)
    assert_on_all_nodes(lab, bucket, "k", bodies[-1])
    next(s3).delete_object(Bucket=bucket, Key="k", VersionId=versions[-1])
    assert_on_all_nodes(lab, bucket, "k", bodies[-2])


@pytest.mark.smoke
def test_bucket_creation_is_immediately_visible_on_all_nodes(lab):
    """Checks bucket creation and deletion for every pair of nodes."""
    for number, (creator, user) in enumerate(itertools.product(lab.nodes, lab.nodes)):
        bucket, creator, user = f"at-once-{number}", creator.s3, user.s3
        creator.create_bucket(Bucket=bucket)
        user.put_object(Bucket=bucket, Key="k", Body=b"k")
        assert_error("BucketNotEmpty", creator.delete_bucket, Bucket=bucket)
        creator.delete_object(Bucket=bucket, Key="k")
        user.delete_bucket(Bucket=bucket)
        assert_error("NoSuchBucket", creator.put_object, Bucket=bucket, Key="k", Body=b"k")
        assert_equal(
            bucket in [entry["Name"] for entry in creator.list_buckets()["Buckets"]], False, f"{bucket} is listed"
        )


@pytest.mark.min_nodes(2)
def test_conditional_write_has_one_winner_across_nodes(lab):
    concurrent_if_none_match_has_one_winner(lab.front)
    concurrent_if_match_has_one_winner(lab.front)


@pytest.mark.smoke
def test_user_changes_apply_immediately_on_all_nodes(lab):
    bucket, administrators = lab.nodes[0].bucket(), itertools.cycle([admin(node) for node in lab.nodes])

    def assert_everywhere(code, name, secret):
        for node in lab.nodes:
            s3 = node.client(user=name, secret=secret)
            if code:
                assert_error(code, s3.put_object, Bucket=bucket, Key="k", Body=b"x")
            else:
                s3.put_object(Bucket=bucket, Key="k", Body=b"x")

    for turn in range(len(lab.nodes) + 1):
        name = f"user-{turn}"
        next(administrators).user_add(name, SECRET)
        assert_everywhere("AccessDenied", name, SECRET)
        next(administrators).policy_set("readwrite", user=name)
        assert_everywhere(None, name, SECRET)
        next(administrators).user_disable(name)
        assert_everywhere("InvalidAccessKeyId", name, SECRET)
        next(administrators).user_add(name, SECRET + "2")
        assert_everywhere("SignatureDoesNotMatch", name, SECRET)
        assert_everywhere(None, name, SECRET + "2")
        next(administrators).detach_policy(["readwrite"], user=name)
        assert_everywhere("AccessDenied", name, SECRET + "2")
        next(administrators).user_remove(name)
        assert_everywhere("InvalidAccessKeyId", name, SECRET + "2")


def test_config_applies_immediately_on_all_nodes(lab):
    path = f"/{lab.front.bucket()}"
    for administrator in [admin(node) for node in lab.nodes]:
        administrator.config_set("site", {"region": "elsewhere"})
        assert_equal(
            [node.signed_request("GET", path)[0] for node in lab.nodes],
            [400] * len(lab.nodes),
            "statuses of requests signed for another region",
        )
        administrator.config_reset("site")
        assert_equal(
            [node.signed_request("GET", path)[0] for node in lab.nodes],
            [200] * len(lab.nodes),
            "statuses after the region was reset",
        )


def test_info_covers_all_nodes(lab):
    bucket = lab.nodes[0].bucket()
    lab.nodes[0].s3.put_object(Bucket=bucket, Key="k", Body=b"four")
    addresses = sorted(node.address for node in lab.nodes)
    for node in lab.nodes:
        wait_until(
            "all nodes are connected",
            lambda: all(
                "offline" not in server["network"].values() for server in json.loads(admin(node).info())["servers"]
            ),
        )
        result = json.loads(admin(node).info())
        assert_equal(
            sorted(server["endpoint"] for server in result["servers"]),
            addresses,
            f"endpoints in server info through {node}",
        )
        for server in result["servers"]:
            assert_equal(
                (server["state"], len(server["drives"]), set(server["network"].values())),
                ("online", len(node.drives), {"online"}),
                f"state, drive count and connections of a node in server info through {node}",
            )
        wait_until(
            f"{node} reports the usage",
            lambda: (
                json.loads(admin(node).get_data_usage_info()).get("bucketsUsageInfo", {}).get(bucket, {}).get("size")
                == 4
            ),
            60,
        )


@pytest.mark.slow
def test_trace_covers_all_nodes(lab):
    bucket, entry_node, traced = lab.nodes[0].bucket(), lab.nodes[0], set()
    path, query = "/minio/admin/v3/trace", "s3=true"
    connection = http.client.HTTPConnection(entry_node.host, entry_node.port, timeout=60)
    connection.request("GET", f"{path}?{query}", headers=sign("GET", entry_node.address, path, query, {}, b""))
    events = connection.getresponse()

    def listen():
        # Skip keep-alive whitespace.
        for line in filter(bytes.strip, events):
            traced.add(json.loads(line)["nodename"])

    def all_traced():
        for node in lab.nodes:
            node.s3.put_object(Bucket=bucket, Key="k", Body=b"x")
        return traced == {node.address for node in lab.nodes}

    threading.Thread(target=listen, daemon=True).start()
    wait_until("requests through all nodes are traced", all_traced)


@pytest.mark.slow
def test_quota_is_eventually_enforced_on_all_nodes(lab):
    bucket = lab.nodes[0].bucket()
    admin(lab.nodes[-1]).bucket_quota_set(bucket, MIB)
    for node in lab.nodes:
        assert_error("XMinioAdminBucketQuotaExceeded", node.s3.put_object, Bucket=bucket, Key="k", Body=bytes(MIB + 1))
    lab.nodes[0].s3.put_object(Bucket=bucket, Key="k", Body=bytes(MIB))

    def is_full(node):
        try:
            # A new key each time, because an overwrite needs no further quota.
            node.s3.put_object(Bucket=bucket, Key=f"more-{time.monotonic_ns()}", Body=b"x")
            return False
        except ClientError as error:
            assert_equal(error.response["Error"]["Code"], "XMinioAdminBucketQuotaExceeded", "error code")
            return True

    wait_until("all nodes enforce the quota", lambda: all(is_full(node) for node in lab.nodes), 60)


@pytest.mark.slow
@pytest.mark.min_nodes(3)
def test_info_reports_an_offline_node(lab):
    victim, observer = lab.nodes[-1], admin(lab.nodes[0])

    def victim_info():
        nodes = {server["endpoint"]: server for server in json.loads(observer.info())["servers"]}
        return nodes[victim.address]

    uptime = victim_info()["uptime"]
    wait_until("the uptime advances", lambda: uptime < victim_info()["uptime"] < uptime + 300)
    before = [drive["uuid"] for drive in victim_info()["drives"]]
    victim.kill()
    wait_until("the node is reported offline", lambda: victim_info()["state"] == "offline")
    assert_equal(
        [(drive["uuid"], drive["state"]) for drive in victim_info()["drives"]],
        [(drive, "offline") for drive in before],
        "drive states of the offline node",
    )
    assert_equal("uptime" in victim_info(), False, "the offline node reports an uptime")
    counted = {
        "nodes_online": len(lab.nodes) - 1,
        "nodes_offline": 1,
        "drive_offline": len(before),
        "drive": len(before) * len(lab.nodes),
    }
    wait_until(
        "the metrics are updated",
        lambda: {name: lab.nodes[0].metric(f"minio_cluster_{name}_total") for name in counted} == counted,
    )
    lab.clear_faults()
    wait_until("the node is reported online", lambda: victim_info()["state"] == "online")


@pytest.mark.min_nodes(3)
def test_versioning_is_enabled_without_a_node_that_has_just_died(lab):
    """The dead node's keys need new leaseholders first."""
    node, victim = lab.nodes[0], lab.nodes[-1]
    bucket, enabled = node.bucket(), b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    victim.kill()
    assert_equal(
        node.signed_request("PUT", f"/{bucket}", enabled, query="versioning=")[0],
        200,
        "status of the first PutBucketVersioning",
    )
    result = admin_request(node, "PUT", "import-bucket-metadata", build_zip({f"{bucket}/versioning.xml": enabled}))[
        "buckets"
    ][bucket]["versioning"]
    assert_equal(result, {"isSet": True}, "result of importing the versioning configuration")
    lab.clear_faults()
