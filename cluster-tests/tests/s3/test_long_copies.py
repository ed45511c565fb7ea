"""Copies whose response starts before their outcome is known."""

import contextlib
import http.client
import json
import signal
import time

import pytest

from harness import MIB, Server, body, sign, wait_until
from harness.events import Receiver, event_rule, put_event_rules, summarize
from harness.healing import PUBLIC_METRICS
from harness.metrics import MetricsPage

# After this time, the server sends status 200.
KEEP_ALIVE_SECONDS = 20


def begin_copy(server, bucket, key, **headers):
    connection = http.client.HTTPConnection(server.host, server.port, timeout=120)
    # Computing a checksum keeps the copy running until the server is paused.
    headers = {"x-amz-copy-source": f"{bucket}/source", "x-amz-checksum-algorithm": "SHA256", **headers}
    path = f"/{bucket}/{key}"
    connection.request("PUT", path, b"", sign("PUT", server.address, path, "", headers, b""))
    return connection


def test_long_copy_returns_its_version_and_is_recorded_by_its_outcome(tmp_path):
    audit = tmp_path / "audit.log"
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(Receiver("Main"))
        variables = {**PUBLIC_METRICS, **receiver.variables(), "SARSEN_AUDIT_FILE": str(audit)}
        server = stack.enter_context(Server(drives=1, variables=variables))
        s3, bucket, data = server.client(), server.bucket(), body("source", 200 * MIB)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        source = s3.put_object(Bucket=bucket, Key="source", Body=data)["VersionId"]
        put_event_rules(s3, bucket, event_rule(receiver.arn, ["s3:ObjectCreated:Copy"]))

        copies = {
            "copied": begin_copy(server, bucket, "copied"),
            "refused": begin_copy(server, bucket, "refused", **{"if-none-match": "*"}),
            "abandoned": begin_copy(server, bucket, "abandoned"),
        }
        for connection in copies.values():
            stack.callback(connection.close)
        staging = server.drives[0] / "tmp"
        wait_until("the copies are staging", lambda: sum(path.is_file() for path in staging.rglob("*")) >= 3)
        earlier = s3.put_object(Bucket=bucket, Key="copied", Body=b"earlier")["VersionId"]
        s3.put_object(Bucket=bucket, Key="refused", Body=b"kept")
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(KEEP_ALIVE_SECONDS + 1)
        server.process.send_signal(signal.SIGCONT)

        responses = {key: connection.getresponse() for key, connection in copies.items()}
        responses["abandoned"].close()
        copies["abandoned"].close()
        assert {response.getheader("Transfer-Encoding") for response in responses.values()} == {"chunked"}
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

        wait_until("the copies are audited", lambda: len(outcomes()) == 3)
        assert outcomes() == {"copied": (200, None), "refused": (412, "PreconditionFailed"), "abandoned": (499, None)}
        page = MetricsPage(server, "v2/metrics/cluster")
        errors = [page.total(f"minio_s3_requests_{kind}_errors_total", api="copyobject") for kind in ("4xx", "5xx")]
        assert errors == [1, 0]
