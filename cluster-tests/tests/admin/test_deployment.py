"""Admin API: server info, usage, import and export, healing, service control and pools."""

import io
import json
import threading
import time
import zipfile

import pytest

from harness import KIB, SECRET, Server, assert_equal, assert_error, body, wait_until
from harness.admin_api import admin_request, build_zip
from harness.healing import wipe_drive
from harness.iam import admin, new_policy, new_user, policy, statement
from harness.scenarios import admin as scenarios


def pick(document, *names):
    return tuple(document[name] for name in names)


def files(archive):
    with zipfile.ZipFile(io.BytesIO(archive)) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def test_info_describes_nodes_and_drives(server):
    result, buckets = json.loads(admin(server).info()), len(server.client().list_buckets()["Buckets"])
    assert_equal(
        (result["mode"], result["buckets"]["count"], len(result["deploymentID"])),
        ("online", buckets, 36),
        "mode, bucket count and deployment ID length",
    )
    expected = {
        "backendType": "Erasure",
        "onlineDisks": 4,
        "offlineDisks": 0,
        "standardSCParity": 2,
        "rrSCParity": 1,
        "totalSets": [1],
        "totalDrivesPerSet": [4],
    }
    assert_equal(result["backend"], expected, "backend in server info")
    (node,) = result["servers"]
    assert_equal(
        pick(node, "state", "endpoint", "network", "poolNumber"),
        ("online", server.address, {server.address: "online"}, 1),
        "node in server info",
    )
    assert_equal([drive["path"] for drive in node["drives"]], [str(drive) for drive in server.drives], "drive paths")
    for index, drive in enumerate(node["drives"]):
        assert_equal(
            pick(drive, "state", "pool_index", "set_index", "disk_index"),
            ("ok", 0, 0, index),
            "state and position of the drive",
        )
        assert_equal(
            drive["totalspace"],
            drive["usedspace"] + drive["availspace"],
            "total space equals used plus available space",
        )
        assert_equal(drive["totalspace"] > 0 and len(drive["uuid"]), 36, "UUID length of a drive with nonzero capacity")
    storage = admin_request(server, "GET", "storageinfo")
    assert_equal(
        [drive["uuid"] for drive in storage["Disks"]],
        [drive["uuid"] for drive in node["drives"]],
        "drive UUIDs in storage info",
    )
    assert_equal(
        pick(storage["Backend"], "Type", "StandardSCData", "StandardSCParity", "DrivesPerSet"),
        (2, [2], 2, [4]),
        "backend in storage info",
    )


def test_info_reports_an_offline_drive():
    with Server() as server:
        identity = json.loads((server.drives[1] / "sarsen.json").read_text())
        server.kill()
        wipe_drive(server.drives[1])
        server.drives[1].rmdir()
        server.drives[1].write_text("a file in the place of a mount")
        server.start()
        result = json.loads(admin(server).info())
        assert_equal(pick(result["backend"], "onlineDisks", "offlineDisks"), (3, 1), "online and offline drive counts")
        lost = result["servers"][0]["drives"][1]
        assert_equal(lost["state"], "offline", "state of the lost drive")
        assert_equal("totalspace" in lost, False, "the offline drive reports a capacity")
        assert_equal(lost["uuid"] in json.dumps(identity), True, "the offline drive keeps its ID")


def test_data_usage_matches_listings():
    with Server() as server:
        root, s3 = admin(server), server.client()
        plain, versioned, none = (server.bucket() for _ in range(3))
        s3.put_bucket_versioning(Bucket=versioned, VersioningConfiguration={"Status": "Enabled"})
        for number, size in enumerate([0, 1, 5 * KIB, 300 * KIB]):
            s3.put_object(Bucket=plain, Key=f"k{number}", Body=body(number, size))
            s3.put_object(Bucket=versioned, Key="k", Body=body(number, size))
        s3.put_object(Bucket=versioned, Key="kept", Body=b"four")
        s3.delete_object(Bucket=versioned, Key="k")
        size = 1 + 305 * KIB

        def usage(size, objects, versions, markers):
            return {"size": size, "objectsCount": objects, "versionsCount": versions, "deleteMarkersCount": markers}

        expected = {plain: usage(size, 4, 0, 0), versioned: usage(size + 4, 1, 5, 1), none: usage(0, 0, 0, 0)}
        wait_until(
            "every bucket is counted",
            lambda: json.loads(root.get_data_usage_info()).get("bucketsUsageInfo") == expected,
            40,
        )
        result = json.loads(root.info())
        assert_equal(
            [result[name]["count"] for name in ("buckets", "objects", "versions", "deletemarkers")],
            [3, 5, 5, 1],
            "total buckets, objects, versions and delete markers",
        )
        assert_equal(result["usage"]["size"], 2 * size + 4, "total size")
        s3.delete_object(Bucket=plain, Key="k3")
        expected[plain] = usage(1 + 5 * KIB, 3, 0, 0)
        wait_until(
            "usage reflects the deletion",
            lambda: json.loads(root.get_data_usage_info())["bucketsUsageInfo"] == expected,
            40,
        )


def test_account_info_lists_only_accessible_buckets(server):
    scenarios.account_info_lists_only_accessible_buckets(server)


def test_iam_export_imports_into_another_deployment():
    with Server(drives=1) as old, Server(drives=1) as new:
        root, bucket = admin(old), old.bucket()
        new.client().create_bucket(Bucket=bucket)
        home = new_policy(old, statement("Allow", ["s3:PutObject"], f"{bucket}/*"))
        (alice, _), (bob, _) = new_user(old, home), new_user(old)
        root.group_add("readers", [bob])
        root.policy_set("readonly", group="readers")
        created = json.loads(admin(old, alice, SECRET).add_service_account(name="backup"))["credentials"]
        root.user_disable(bob)
        packed = admin_request(old, "GET", "export-iam")
        result = admin_request(new, "PUT", "import-iam-v2", packed)
        assert_equal(result["failed"], {}, "failed import entries")
        assert_equal(result["added"]["users"], sorted([alice, bob]), "imported users")
        for user, secret in [(alice, SECRET), (created["accessKey"], created["secretKey"])]:
            new.client(user=user, secret=secret).put_object(Bucket=bucket, Key="k", Body=b"x")
            assert_error("AccessDenied", new.client(user=user, secret=secret).get_object, Bucket=bucket, Key="k")
        assert_error("InvalidAccessKeyId", new.client(user=bob, secret=SECRET).get_object, Bucket=bucket, Key="k")
        admin(new).user_enable(bob)
        assert_equal(
            new.client(user=bob, secret=SECRET).get_object(Bucket=bucket, Key="k")["Body"].read(),
            b"x",
            "access through a group",
        )
        assert_equal(
            files(admin_request(new, "GET", "export-iam")).keys(),
            files(packed).keys(),
            "file names in the exports of both deployments",
        )


def test_minio_iam_archive_is_imported(server):
    """The archive has MinIO's format, including unsupported entries."""
    timestamp = "2024-05-06T07:08:09.123456789Z"
    documents = {
        "policies": {"from-minio": policy(statement("Allow", ["s3:ListAllMyBuckets"], "*"))},
        "users": {
            "from-minio": {"secretKey": "a-secret-of-minio", "status": "enabled"},
            "x": {"secretKey": "a-secret-of-minio", "status": "enabled"},
        },
        "groups": {
            "from-minio": {"version": 1, "status": "enabled", "members": ["from-minio"], "updatedAt": timestamp}
        },
        "svcaccts": {
            "key-of-ldap": {
                "parent": "uid=ann,dc=example",
                "accessKey": "key-of-ldap",
                "secretKey": "a-secret-of-minio",
                "groups": None,
                "claims": {},
                "sessionPolicy": None,
                "status": "on",
                "name": "",
                "description": "",
                "expiration": None,
            }
        },
        "user_mappings": {"from-minio": {"version": 1, "policy": "from-minio", "updatedAt": timestamp}},
        "group_mappings": {},
        "stsuser_mappings": {
            name: {"version": 1, "policy": "readwrite", "updatedAt": timestamp}
            for name in ("uid=ann,dc=example", "oidc-of-minio")
        },
    }
    packed = build_zip({f"iam-assets/{name}.json": document for name, document in documents.items()})
    result = admin_request(server, "PUT", "import-iam-v2", packed)
    mappings = [{"from-minio": ["from-minio"]}, {"uid=ann,dc=example": ["readwrite"]}]
    assert_equal(
        result["added"],
        {"policies": ["from-minio"], "users": ["from-minio"], "groups": ["from-minio"], "userPolicies": mappings},
        "added entries",
    )
    assert_equal(result["skipped"], {"stsPolicies": [{"oidc-of-minio": ["readwrite"]}]}, "skipped entries")
    assert_equal(
        {kind: [entry["name"] for entry in entries] for kind, entries in result["failed"].items()},
        {"users": ["x"], "serviceAccounts": ["key-of-ldap"]},
        "failed entries",
    )
    server.client(user="from-minio", secret="a-secret-of-minio").list_buckets()
    assert_equal(
        admin_request(server, "PUT", "import-iam", packed, code=400)["Code"],
        "XMinioAdminInvalidAccessKey",
        "error code of a v1 import with an invalid access key",
    )
    for junk in (b"", b"no archive", packed[:100]):
        assert_equal(
            admin_request(server, "PUT", "import-iam", junk, code=400)["Code"],
            "InvalidRequest",
            "error code for an invalid archive",
        )


def test_bucket_import_reports_every_setting_that_it_drops(server):
    settings = {
        "complete/": b"",
        "complete/bucket-targets.json": b"<BucketTargets></BucketTargets>",
        "partial/bucket-targets.json": b"<BucketTargets><Targets/></BucketTargets>",
        "partial/replication.xml": b"<ReplicationConfiguration/>",
        "partial/unknown.xml": b"<Unknown/>",
        "partial/versioning.xml": b"<VersioningConfiguration><Status>Enabled</Status>"
        b"<ExcludedPrefixes><Prefix></Prefix></ExcludedPrefixes></VersioningConfiguration>",
    }
    report = admin_request(server, "PUT", "import-bucket-metadata", build_zip(settings))["buckets"]
    assert report["complete"] == {}
    for reason in ("remoteTargets: ", "replication: ", "unknown.xml: ", "versioning: Versioning is enabled without"):
        assert reason in report["partial"]["error"]
    assert server.client().get_bucket_versioning(Bucket="partial")["Status"] == "Enabled"


def test_bucket_metadata_imports_into_another_deployment():
    with Server(drives=1) as old, Server(drives=1) as new:
        s3, one, _other = old.client(), old.bucket(), old.bucket()
        public = policy({**statement("Allow", ["s3:GetObject"], f"{one}/*"), "Principal": "*"})
        s3.put_bucket_policy(Bucket=one, Policy=json.dumps(public))
        s3.put_bucket_tagging(Bucket=one, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        s3.put_bucket_versioning(Bucket=one, VersioningConfiguration={"Status": "Enabled"})
        packed = files(admin_request(old, "GET", "export-bucket-metadata"))
        assert_equal(
            set(packed),
            {f"{one}/{name}" for name in ("policy.json", "tagging.xml", "versioning.xml")},
            "file names in the export",
        )
        packed[f"{one}/replication.xml"] = b"<ReplicationConfiguration/>"
        packed[f"{one}/notification.xml"] = (
            b'<NotificationConfiguration xmlns="http://s3.amazonaws.com/doc/2006-03-01/"></NotificationConfiguration>'
        )
        packed["sealed/notification.xml"] = (
            b"<NotificationConfiguration><QueueConfiguration/></NotificationConfiguration>"
        )
        packed["sealed/bucket-encryption.xml"] = (
            b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>"
            b"<KMSMasterKeyID>theirs</KMSMasterKeyID></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
        )
        result = admin_request(new, "PUT", "import-bucket-metadata", build_zip(packed))["buckets"]
        result, encrypted = result[one], result["sealed"]
        assert_equal(
            result.pop("error"),
            "replication: Importing replication rules is not supported, because archives lack the credentials "
            "of their targets. Add the rules with `replicate add`.",
            "error message for an unsupported setting",
        )
        assert_equal(
            (
                encrypted["notification"]["isSet"],
                encrypted["sse"]["isSet"],
                "the key theirs" in encrypted["sse"]["error"],
            ),
            (False, True, True),
            "unsupported settings",
        )
        assert_equal(
            {name: done["isSet"] for name, done in result.items()},
            {"policy": True, "tagging": True, "versioning": True, "replication": False},
            "applied settings",
        )
        s3 = new.client()
        assert_equal(json.loads(s3.get_bucket_policy(Bucket=one)["Policy"]), public, "imported bucket policy")
        assert_equal(s3.get_bucket_tagging(Bucket=one)["TagSet"], [{"Key": "a", "Value": "b"}], "imported bucket tags")
        assert_equal(s3.get_bucket_versioning(Bucket=one)["Status"], "Enabled", "imported versioning status")
        assert_equal(
            admin_request(old, "GET", "export-bucket-metadata", query="bucket=none", code=404)["Code"],
            "NoSuchBucket",
            "error code for exporting a missing bucket",
        )


def test_access_keys_are_listed_in_bulk(server):
    scenarios.access_keys_are_listed_in_bulk(server)


def test_heal_job_repairs_a_bucket():
    with Server() as server:
        s3, bucket = server.client(), server.bucket()
        for number in range(20):
            s3.put_object(Bucket=bucket, Key=f"a b/{number:02}", Body=body(number, 300 * KIB))

        def written_shards():
            paths = (server.drives[2] / "shards").rglob("*")
            return [path for path in paths if path.is_file() and path.stat().st_size >= 150 * KIB]

        # A write is acknowledged without waiting for a slow drive.
        wait_until("the drive has every shard", lambda: len(written_shards()) == 20)
        for path in written_shards():
            path.write_bytes(b"\0" * path.stat().st_size)

        def heal(path, code=200, **query):
            options = json.dumps({"recursive": True, "scanMode": 2}).encode()
            return admin_request(
                server,
                "POST",
                f"heal/{path}",
                options,
                "&".join(f"{name}={value}" for name, value in query.items()),
                code,
            )

        job, items = heal(f"{bucket}/a b/"), []

        def is_finished():
            result = heal(f"{bucket}/a b/", clientToken=job["clientToken"])
            items.extend(result["items"])
            return result["summary"] == "finished"

        wait_until("the heal job finishes", is_finished, 60)

        def healthy_drives(item, when):
            return [drive["state"] for drive in item[when]["drives"]].count("ok")

        assert_equal(
            [item["object"] for item in items], [f"a b/{number:02}" for number in range(20)], "keys in the heal results"
        )
        assert_equal(
            {(healthy_drives(item, "before"), healthy_drives(item, "after")) for item in items},
            {(3, 4)},
            "healthy drives before and after healing",
        )
        assert_equal(
            heal("", code=400, clientToken="none")["Code"],
            "XMinioHealNoSuchProcess",
            "error code for an unknown client token",
        )
        assert_equal(heal("none", code=404)["Code"], "NoSuchBucket", "error code for healing a missing bucket")
        assert_equal(
            len(admin_request(server, "POST", "background-heal/status")["sets"][0]["disks"]),
            4,
            "number of drives in the background heal status",
        )


def test_service_freezes_restarts_and_stops():
    with Server() as server:
        root, bucket = admin(server), server.bucket()
        assert_equal(
            admin_request(server, "POST", "service", query="action=freeze&type=2"),
            {"action": "freeze", "dryRun": False, "results": [{"host": server.address}]},
            "response to the freeze request",
        )
        done = []
        writer = threading.Thread(
            target=lambda: done.append(server.client().put_object(Bucket=bucket, Key="k", Body=b"x"))
        )
        writer.start()
        time.sleep(1)
        assert_equal(done, [], "completed PUTs while frozen")
        admin_request(server, "POST", "service", query="action=unfreeze")
        writer.join(20)
        assert_equal(len(done), 1, "completed PUTs after unfreezing")
        process, started = server.process.pid, json.loads(root.info())["servers"][0]["uptime"]
        time.sleep(1)
        assert_equal(
            admin_request(server, "POST", "service", query="action=restart&type=2&dry-run=true")["dryRun"],
            True,
            "dryRun flag in the restart response",
        )
        root.service_restart()

        def has_restarted():
            try:
                return json.loads(root.info())["servers"][0]["uptime"] <= started
            except Exception:
                return False

        wait_until("the server responds after the restart", has_restarted, 30)
        assert_equal(
            (server.process.poll(), server.process.pid), (None, process), "exit code and process ID after the restart"
        )
        assert_equal(server.client().get_object(Bucket=bucket, Key="k")["Body"].read(), b"x", "stored content")
        root.service_stop()
        assert_equal(server.process.wait(30), 0, "exit code after service stop")


def test_top_locks_is_empty_when_idle_and_arguments_are_validated(server):
    assert_equal(json.loads(admin(server).top_locks()), [], "locks while idle")
    assert_equal(
        admin_request(server, "GET", "top/locks", query="count=x", code=400)["Code"],
        "XMinioAdminInvalidArgument",
        "error code for a non-numeric count",
    )
    assert_equal(
        admin_request(server, "POST", "service", query="action=explode", code=400)["Code"],
        "XMinioAdminInvalidArgument",
        "error code for an unknown action",
    )


@pytest.mark.slow
def test_admin_api_decommissions_a_pool():
    with Server(groups=(2, 2)) as server:
        s3, bucket = server.client(), server.bucket()
        for number in range(30):
            s3.put_object(Bucket=bucket, Key=f"{number}", Body=body(number, 2 * KIB))
        pools = admin_request(server, "GET", "pools/list")
        assert_equal(
            [pool["cmdline"] for pool in pools],
            [str(pool_arg) for pool_arg in server.drive_args],
            "pool arguments in the pool list",
        )
        pool_arg = server.drive_args[1].replace("{", "%7B").replace("}", "%7D").replace("/", "%2F")
        assert_equal(
            admin_request(server, "POST", "pools/decommission", query="pool=none", code=400)["Code"],
            "XMinioAdminInvalidArgument",
            "error code for decommissioning an unknown pool",
        )
        admin_request(server, "POST", "pools/decommission", query=f"pool={pool_arg}")
        wait_until(
            "the decommission completes",
            lambda: admin_request(server, "GET", "pools/status", query=f"pool={pool_arg}")["decommissionInfo"][
                "complete"
            ],
            60,
        )
        assert_equal(
            admin_request(server, "POST", "pools/decommission", query="pool=0", code=400)["Code"],
            "XMinioAdminInvalidArgument",
            "error code for decommissioning the last pool",
        )
        assert_equal(len(s3.list_objects_v2(Bucket=bucket)["Contents"]), 30, "object count after the decommission")
        admin_request(server, "POST", "pools/cancel", query=f"pool={pool_arg}")
        admin_request(server, "POST", "rebalance/start")
        wait_until(
            "the rebalance completes",
            lambda: admin_request(server, "GET", "rebalance/status")["pools"][0]["status"] == "Completed",
            60,
        )
