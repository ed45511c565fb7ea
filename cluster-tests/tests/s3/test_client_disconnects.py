"""A client that disconnects before the response leaves nothing incomplete, uncounted or unaudited."""

import json
import pathlib
import re
import socket
import struct
import time

from harness import KIB, MIB, SECRET, Server, assert_equal, wait_until
from harness.iam import admin, new_user
from harness.raw_http import Response, raw_connection, request_head

# Delays between the last byte and the connection reset, spread to hit each step of a commit.
PAUSES = [0.0001 * 1.3**step for step in range(18)] + [0.1, 1]


def send_and_reset(server, pause, method, path, payload=b"", **kwargs):
    with raw_connection(server) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sendall(
            request_head(server, method, path, {"content-length": str(len(payload))}, payload, **kwargs)
            + b"\r\n"
            + payload
        )
        time.sleep(pause)


def keys(s3, bucket):
    return {item["Key"] for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])}


def test_abandoned_bucket_deletion_does_not_block_writes(server):
    bucket = server.bucket()
    with raw_connection(server) as upload:
        upload.sendall(
            request_head(server, "PUT", f"/{bucket}/k", {"content-length": "2", "expect": "100-continue"}, b"ab")
            + b"\r\n"
        )
        assert_equal(upload.recv(100), b"HTTP/1.1 100 Continue\r\n\r\n", "interim response to the PUT")
        with raw_connection(server) as deletion:
            deletion.sendall(request_head(server, "DELETE", f"/{bucket}") + b"\r\n")
            wait_until(
                "the pending bucket deletion blocks writes",
                lambda: server.signed_request("DELETE", f"/{bucket}/none")[0] == 409,
            )
        upload.sendall(b"ab")
        assert_equal(Response(upload).status, 200, "status of the PUT that was in flight")
    wait_until("the bucket accepts writes again", lambda: server.signed_request("PUT", f"/{bucket}/more")[0] == 200)


def test_abandoned_upload_counts_toward_the_quota(server):
    s3, bucket = server.client(), server.bucket()
    admin(server).bucket_quota_set(bucket, MIB)
    for number, pause in enumerate(PAUSES[:10] * 10):
        send_and_reset(server, pause, "PUT", f"/{bucket}/{number}", bytes(100 * KIB))
    # Ten fit, but a concurrent usage scan can miss commits in flight.
    assert_equal(len(keys(s3, bucket)) <= 12, True, "at most 12 objects were stored with a quota for 10")


def test_rejected_and_abandoned_uploads_leave_no_staged_shards():
    with Server() as server:
        s3, bucket, data = server.client(), server.bucket(), bytes(300 * KIB)

        def put_while(interfere, headers, key, query=""):
            """Calls `interfere` once the server has accepted the headers. Returns the status."""
            headers = {"content-length": str(len(data)), "expect": "100-continue", **headers}
            with raw_connection(server) as upload:
                upload.sendall(request_head(server, "PUT", f"/{bucket}/{key}", headers, data, query) + b"\r\n")
                assert_equal(upload.recv(100), b"HTTP/1.1 100 Continue\r\n\r\n", "interim response to the PUT")
                interfere()
                upload.sendall(data)
                return Response(upload).status

        upload_id = s3.create_multipart_upload(Bucket=bucket, Key="parts")["UploadId"]
        statuses = [
            put_while(lambda: None, {"content-md5": "A" * 22 + "=="}, "digest"),
            put_while(lambda: s3.put_object(Bucket=bucket, Key="race"), {"if-none-match": "*"}, "race"),
            put_while(
                lambda: s3.abort_multipart_upload(Bucket=bucket, Key="parts", UploadId=upload_id),
                {},
                "parts",
                f"partNumber=1&uploadId={upload_id}",
            ),
        ]
        assert_equal(statuses, [400, 412, 404], "statuses of the rejected uploads")
        for number, pause in enumerate(PAUSES[:-1]):
            send_and_reset(server, pause, "PUT", f"/{bucket}/{number}", data)
        wait_until("no shard is staged", lambda: not any(any(drive.glob("tmp/*/*")) for drive in server.drives))
        for key in keys(s3, bucket) - {"race"}:
            assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, key)


def test_abandoned_bulk_delete_is_audited():
    server = Server()
    file = server.home / "audit.log"
    server.variables = {"SARSEN_AUDIT_FILE": str(file)}
    with server:
        s3, bucket = server.client(), server.bucket()
        written = {f"key-{number}" for number in range(len(PAUSES))}
        for key, pause in zip(written, PAUSES):
            s3.put_object(Bucket=bucket, Key=key, Body=b"x")
            send_and_reset(
                server,
                pause,
                "POST",
                f"/{bucket}",
                f"<Delete><Object><Key>{key}</Key></Object></Delete>".encode(),
                query="delete",
            )
        server.stop()
        server.start()
        records = [json.loads(line)["api"] for line in file.read_bytes().splitlines()]
        audited = {
            item["objectName"] for api in records if api["name"] == "DeleteObjects" for item in api.get("objects", [])
        }
        deleted = written - keys(s3, bucket)
        assert_equal((bool(deleted), deleted - audited), (True, set()), "any deletions, and unaudited deletions")


def test_key_derivations_stay_limited_when_clients_disconnect():
    """Each takes 64 MiB, and any user may make them."""
    with Server(drives=1) as server:
        user, _ = new_user(server)
        for _ in range(60):
            send_and_reset(server, 0.008, "GET", "/minio/admin/v3/list-service-accounts", user=user, secret=SECRET)
        peak = re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{server.process.pid}/status").read_text())[1]
        assert_equal(int(peak) * KIB < 400 * MIB, True, f"peak memory of {peak} KiB is below 400 MiB")
