"""Copies whose response starts before their outcome is known, or that a crash interrupts."""

import contextlib
import http.client
import json
import os
import select
import signal
import time

import pytest

from harness import MIB, Server, body, map_files, shard_files, sign, wait_until
from harness.admin_api import admin_request
from harness.copies import Shape, count_uploads, wait_for_no_uploads
from harness.events import Receiver, event_rule, put_event_rules, summarize
from harness.healing import PUBLIC_METRICS
from harness.key_rotation import json_request
from harness.metrics import MetricsPage
from harness.multipart import PART, complete_upload, create_upload

# After this time, the server sends status 200.
KEEP_ALIVE_SECONDS = 20
SIZE = 200 * MIB
ATTEMPTS = 5


def begin_copy(server, bucket, key, source="source", **headers):
    connection = http.client.HTTPConnection(server.host, server.port, timeout=120)
    # Another master key makes the copy encrypt all data again.
    encryption = {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "other"}
    headers = {"x-amz-copy-source": f"{bucket}/{source}", **encryption, **headers}
    path = f"/{bucket}/{key}"
    connection.request("PUT", path, b"", sign("PUT", server.address, path, "", headers, b""))
    return connection


def pause_during_copies(stack, server, bucket):
    """Starts copies, writes to their keys and pauses the server. Returns the connections and the version
    that precedes `copied`, or None unless each copy has at least half of its data left to write.
    """
    s3, staging = server.client(), server.drives[0] / "tmp"
    copies = {
        "copied": begin_copy(server, bucket, "copied"),
        "in-parts": begin_copy(server, bucket, "in-parts", "parts"),
        "refused": begin_copy(server, bucket, "refused", **{"if-none-match": "*"}),
        "abandoned": begin_copy(server, bucket, "abandoned"),
        "abandoned-parts": begin_copy(server, bucket, "abandoned-parts", "parts"),
    }
    sockets = [stack.enter_context(contextlib.closing(connection)).sock for connection in copies.values()]

    def staged_sizes():
        return [size for _, size in map_files(staging, os.path.getsize)]

    wait_until(
        "the copies are staging", lambda: len(staged_sizes()) == len(copies) or select.select(sockets, [], [], 0)[0]
    )
    earlier = s3.put_object(Bucket=bucket, Key="copied", Body=b"earlier")["VersionId"]
    s3.put_object(Bucket=bucket, Key="refused", Body=b"kept")
    server.process.send_signal(signal.SIGSTOP)
    stack.callback(server.process.send_signal, signal.SIGCONT)
    os.waitid(os.P_PID, server.process.pid, os.WSTOPPED)
    is_early = sum(size < SIZE // 2 for size in staged_sizes()) == len(copies)
    return (copies, earlier) if is_early else None


def test_long_copy_returns_its_version_and_is_recorded_by_its_outcome(tmp_path):
    data = body("source", SIZE)
    with contextlib.ExitStack() as stack:
        # Nothing can hold a copy back while other requests run, so the setup is repeated if it was too slow.
        for attempt in range(ATTEMPTS):
            stack.close()
            audit = tmp_path / f"audit{attempt}.log"
            receiver = stack.enter_context(Receiver("Main"))
            variables = {**PUBLIC_METRICS, **receiver.variables(), "SARSEN_AUDIT_FILE": str(audit)}
            server = stack.enter_context(Server(drives=1, variables=variables))
            s3, bucket = server.client(), server.bucket()
            json_request(server, "POST", "kms/v1/key/create", "key-id=other")
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
            source = s3.put_object(Bucket=bucket, Key="source", Body=data)["VersionId"]
            upload = create_upload(s3, bucket, "parts")
            at = {"Bucket": bucket, "Key": "parts", "UploadId": upload, "PartNumber": 1}
            etag = s3.upload_part_copy(**at, CopySource=f"{bucket}/source")["CopyPartResult"]["ETag"]
            complete_upload(s3, bucket, "parts", upload, [{"PartNumber": 1, "ETag": etag}])
            put_event_rules(s3, bucket, event_rule(receiver.arn, ["s3:ObjectCreated:Copy"], prefix="copied"))
            if paused := pause_during_copies(stack, server, bucket):
                break
        else:
            pytest.fail("the copies were always faster than two small writes")
        copies, earlier = paused
        time.sleep(KEEP_ALIVE_SECONDS + 1)
        server.process.send_signal(signal.SIGCONT)

        responses, abandoned = {}, ["abandoned", "abandoned-parts"]
        for key in abandoned:
            responses[key] = copies[key].getresponse()
            responses[key].close()
            copies.pop(key).close()
        responses |= {key: connection.getresponse() for key, connection in copies.items()}
        assert {response.getheader("Transfer-Encoding") for response in responses.values()} == {"chunked"}
        assert b"<ETag>" in responses["in-parts"].read()
        announced = responses["in-parts"].getheader("x-amz-version-id")
        assert s3.head_object(Bucket=bucket, Key="in-parts")["VersionId"] == announced
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            responses["refused"].read()
        assert b"<ETag>" in responses["copied"].read()
        version = responses["copied"].getheader("x-amz-version-id")
        assert responses["copied"].getheader("x-amz-copy-source-version-id") == source

        copy = s3.get_object(Bucket=bucket, Key="copied", VersionId=version)
        assert copy["Body"].read() == data
        assert "x-sarsen-origin" not in copy["ResponseMetadata"]["HTTPHeaders"]
        assert s3.head_object(Bucket=bucket, Key="copied")["VersionId"] == version
        later = s3.put_object(Bucket=bucket, Key="copied", Body=b"later")["VersionId"]
        listed = s3.list_object_versions(Bucket=bucket, Prefix="copied")["Versions"]
        assert [entry["VersionId"] for entry in listed] == [later, version, earlier]
        events = receiver.wait_for(bucket, 1)
        assert (summarize(events), events[0]["s3"]["object"]["versionId"]) == ([("Copy", "copied")], version)
        s3.delete_object(Bucket=bucket, Key="copied", VersionId=version)
        assert len(s3.list_object_versions(Bucket=bucket, Prefix="copied")["Versions"]) == 2

        def outcomes():
            records = [json.loads(line) for line in audit.read_text().splitlines()]
            copied = [record for record in records if record["api"]["name"] == "CopyObject"]
            return {record["api"]["object"]: (record["api"]["statusCode"], record.get("error")) for record in copied}

        wait_until("the copies are audited", lambda: len(outcomes()) == 5)
        expected = dict.fromkeys(["copied", "in-parts"], (200, None)) | dict.fromkeys(abandoned, (499, None))
        assert outcomes() == expected | {"refused": (412, "PreconditionFailed")}
        wait_for_no_uploads(server, bucket)
        page = MetricsPage(server, "v2/metrics/cluster")
        errors = [page.total(f"minio_s3_requests_{kind}_errors_total", api="copyobject") for kind in ("4xx", "5xx")]
        assert errors == [1, 0]


def test_crash_during_a_copy_leaves_no_upload_that_is_listed_or_charged():
    shape = Shape(dict.fromkeys(range(1, 25), body("part", PART)))
    with Server(drives=1) as server:
        s3, bucket = server.client(), server.bucket()
        json_request(server, "POST", "kms/v1/key/create", "key-id=other")
        shape.put(s3, bucket, "source")
        for attempt in range(ATTEMPTS):
            files = len(shard_files(*server.drives)) + 2
            with contextlib.closing(begin_copy(server, bucket, f"copy{attempt}")):
                wait_until("parts are copied", lambda files=files: len(shard_files(*server.drives)) >= files)
                server.kill()
            server.start()
            if count_uploads(server, bucket):
                break
        else:
            pytest.fail("the copies always finished before the kill")

        assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
        # Usage from before the crash has fewer objects.
        for key in ("a", "b"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"")
        sizes = [entry["Size"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]

        def charges_only_objects():
            used = admin_request(server, "GET", "get-bucket-quota", query=f"bucket={bucket}&usage=true").get("used")
            return used and used["objects"] == len(sizes) and used["size"] - sum(sizes) < PART

        wait_until("the quota counts only the objects", charges_only_objects)
