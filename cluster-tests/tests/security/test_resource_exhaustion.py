"""Clients cannot exhaust request slots, buffers, connections or file descriptors."""

import contextlib
import http.client
import json
import os
import resource
import select
import socket
import ssl
import time
import urllib.parse

import pytest
from minio.crypto import encrypt

from harness import MIB, NO_RETRIES, SECRET, Server, assert_equal, assert_error, body, sign, wait_until
from harness.floods import (
    FORM_HEAD,
    TAGGING_HEAD,
    admission,
    bulk_delete,
    open_connections,
    public_bucket,
    wait_for_responses,
)
from harness.iam import admin, new_policy, new_user, statement
from harness.raw_http import Response, request_head

RESPONSE_SECONDS = 15
# A queued request fails long before a slow client would be disconnected for it.
FEW_SLOTS = {
    "SARSEN_API_REQUESTS_MAX": "4",
    "SARSEN_API_REQUESTS_DEADLINE": "1s",
    "SARSEN_PROMETHEUS_AUTH_TYPE": "public",
}


def presigned_head(server, method, bucket, key):
    """Returns the request head for a presigned URL."""
    client = server.client(signature_version="s3v4")
    url = urllib.parse.urlsplit(client.generate_presigned_url(method, Params={"Bucket": bucket, "Key": key}))
    verb = method.partition("_")[0].upper()
    return f"{verb} {url.path}?{url.query} HTTP/1.1\r\nHost: {url.netloc}\r\n".encode()


def assert_usable(server, bucket):
    """Asserts that another client can write and read promptly."""
    client = server.client(retries={"max_attempts": 0})
    data = body("others", 2 * MIB)
    started = time.monotonic()
    client.put_object(Bucket=bucket, Key="others", Body=data)
    assert_equal(client.get_object(Bucket=bucket, Key="others")["Body"].read(), data, "content read by another client")
    if time.monotonic() - started > RESPONSE_SECONDS:
        raise AssertionError(f"another client waited {time.monotonic() - started:.1f} s")


def test_stalled_uploads_do_not_block_writes(server):
    bucket = server.bucket()
    sent = f"Content-Length: {8 * MIB}\r\n\r\n".encode() + bytes(300_000)
    with open_connections(
        server, [presigned_head(server, "put_object", bucket, f"slow-{number}") + sent for number in range(80)]
    ):
        time.sleep(0.5)
        assert_usable(server, bucket)


def test_deleting_a_non_empty_bucket_does_not_block_writes(server):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="kept", Body=b"1")
    sent = f"Content-Length: {8 * MIB}\r\n\r\n".encode()
    with open_connections(server, [presigned_head(server, "put_object", bucket, "slow") + sent]):
        time.sleep(0.5)
        started = time.monotonic()
        assert_error("BucketNotEmpty", server.client().delete_bucket, Bucket=bucket)
        if time.monotonic() - started > RESPONSE_SECONDS:
            raise AssertionError(f"rejected after blocking writes for {time.monotonic() - started:.1f} s")


def test_slow_clients_are_evicted_for_queued_requests():
    with Server(variables={"SARSEN_API_REQUESTS_MAX": "8"}) as server:
        bucket = server.bucket()
        server.client().put_object(Bucket=bucket, Key="film", Body=body("film", 20 * MIB))
        download = presigned_head(server, "get_object", bucket, "film") + b"\r\n"
        slow = presigned_head(server, "put_object", bucket, "slow") + f"Content-Length: {8 * MIB}\r\n\r\n".encode()
        with open_connections(server, [download] * 4 + [slow] * 4):
            time.sleep(0.5)
            assert_usable(server, bucket)


def test_connections_leave_file_descriptors_for_the_drives():
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["sarsen-operator/1"])
    with Server(files=400, flags=["--read-header-timeout", "2s"]) as server, contextlib.ExitStack() as stack:
        bucket = server.bucket()
        for number in range(400):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
            if number < 100:
                stack.enter_context(context.wrap_socket(connection))
        assert_usable(server, bucket)
        assert_equal("Too many open files" in server.log.read_text(), False, "the server ran out of file descriptors")


def start_secret_change(server, name):
    """Sends the head of a user's own secret change. Returns the connection and the unsent body."""
    path, document = (
        "/minio/admin/v3/add-user",
        encrypt(json.dumps({"secretKey": SECRET, "status": "enabled"}).encode(), SECRET),
    )
    headers = sign(
        "PUT", server.address, path, f"accessKey={name}", {"content-length": str(len(document))}, document, SECRET, name
    )
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=30)
    connection.request("PUT", f"{path}?accessKey={name}", None, headers)
    return connection, document


def test_withheld_admin_body_neither_blocks_nor_undoes_user_removal(server):
    for verb in ("user_disable", "user_remove"):
        name, s3 = new_user(server, "readwrite")
        waiting = [start_secret_change(server, name) for _ in range(6)]
        getattr(admin(server), verb)(name)
        for connection, document in waiting:
            connection.send(document)
            # These would have timed out if the administrator's request had been blocked.
            assert_equal(connection.getresponse().status, 403, f"status of a pending secret key change after {verb}")
            connection.close()
        assert_error("InvalidAccessKeyId", s3.list_buckets)


@pytest.fixture(scope="module")
def small_node():
    with Server(drives=1, variables=FEW_SLOTS) as server:
        yield server


@pytest.fixture
def node(small_node):
    """A node with four request slots, all of them free."""
    wait_until("only the scrape is in flight", lambda: small_node.metric("minio_s3_requests_inflight_total") == 1)
    return small_node


def test_unauthenticated_requests_without_their_body_take_no_slot(node):
    bucket = public_bucket(node, "s3:GetObject")
    node.client().put_object(Bucket=bucket, Key="k", Body=b"public")
    heads = [TAGGING_HEAD, FORM_HEAD] * 4
    # An Authorization header alone does not authenticate a form.
    heads += [FORM_HEAD.replace(b"Host:", b"Authorization: AWS4-HMAC-SHA256 x\r\nHost:")] * 4
    with open_connections(node, heads):
        wait_until("the request headers have arrived", lambda: node.metric("minio_s3_requests_inflight_total") >= 9)
        assert_equal(node.signed_request("GET", f"/{bucket}/k")[0], 200, "status of an authenticated GET")
        assert_equal(node.raw_request("GET", f"/{bucket}/k")[0], 200, "status of an anonymous GET")
        wait_until("no request slot is in use", lambda: admission(node, "used", "requests") == 0)


def test_anonymous_requests_leave_half_of_the_slots_to_users(node):
    bucket = public_bucket(node, "s3:PutObject")
    upload = f"PUT /{bucket}/k HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n".encode()
    with open_connections(node, [upload] * 4) as uploads:
        wait_until("two uploads are rejected", lambda: len(select.select(uploads, [], [], 0)[0]) >= 2)
        assert_equal(
            Response(select.select(uploads, [], [], 0)[0][0]).code,
            "SlowDown",
            "error code of an upload beyond the anonymous limit",
        )
        node.client(**NO_RETRIES).head_bucket(Bucket=bucket)
        assert_equal(admission(node, "used", "unauthenticated_requests"), 2, "request slots used by anonymous requests")
        assert_equal(admission(node, "rejected_total", "unauthenticated_requests"), 2, "rejected requests")
    lines = [line for line in node.log.read_text().splitlines() if 'limit="unauthenticated_requests"' in line]
    assert_equal(len(lines), 1, "log lines for two rejections")


def test_unread_response_keeps_its_slot(node):
    bucket = node.bucket()
    # Invalid version IDs avoid drive I/O. The response of 6 MB exceeds the socket buffers.
    document = bulk_delete(['"' * 1024] * 1000, version="invalid")
    request = request_head(node, "POST", f"/{bucket}", payload=document, query="delete=")
    request += f"Content-Length: {len(document)}\r\n\r\n".encode() + document
    with open_connections(node, [request] * 4) as connections:
        wait_for_responses(connections)
        status = node.signed_request("HEAD", f"/{bucket}")[0]
        complete = 0
        for connection in connections:
            with contextlib.suppress(OSError, http.client.IncompleteRead):
                complete += len(Response(connection).body) > 6_000_000
        # On a slow machine, a stalled client has been disconnected for the request by then.
        assert_equal(
            status == 503 or complete < 4,
            True,
            f"unread responses occupy request slots (status {status}, {complete} complete responses)",
        )
        wait_until("the request slots are released", lambda: admission(node, "used", "requests") == 0)


@pytest.mark.slow
def test_unread_admin_responses_keep_their_slot_until_it_is_needed():
    with Server(drives=1, variables=FEW_SLOTS) as node:
        for _ in range(8):
            new_policy(node, statement("Allow", ["s3:GetObject"], *(f"{'b' * 60}/{number}" for number in range(200))))
        request = request_head(node, "GET", "/minio/admin/v3/list-canned-policies") + b"\r\n"
        # Pipelined responses of about 130 KB fill the socket buffers.
        with open_connections(node, [request * 60] * 4) as connections:
            wait_for_responses(connections)
            wait_until("all slots are held", lambda: admission(node, "used", "admin_requests") == 4, 60)

            def displaces_a_client():
                status = node.signed_request("GET", "/minio/admin/v3/list-canned-policies")[0]
                assert_equal(status, 200, "status of another admin request")
                # The count includes the four clients and the scrape.
                return admission(node, "used", "connections") < 5

            wait_until("a stalled client is disconnected", displaces_a_client, 60)


def test_bulk_delete_does_not_echo_an_overlong_key_or_version(node):
    document = bulk_delete(['"' * 100_000], version='"' * 100_000)
    status, _, response = node.signed_request("POST", f"/{node.bucket()}", document, query="delete=")
    assert_equal((status, b"KeyTooLongError" in response), (200, True), "status and KeyTooLongError in the response")
    assert_equal(len(response) < 10_000, True, f"the response of {len(response)} bytes does not echo the key")


def test_anonymous_documents_share_bounded_memory():
    with Server(drives=1, variables={**FEW_SLOTS, "SARSEN_API_REQUESTS_MAX": "16"}) as server:
        bucket = public_bucket(server, "s3:DeleteObject")
        start = f"POST /{bucket}?delete HTTP/1.1\r\nHost: a\r\nContent-Length: {4 * MIB}\r\n\r\n".encode()
        with open_connections(server, [start + b" " * (3 * MIB)] * 3) as connections:
            wait_until("a request body is rejected", lambda: select.select(connections, [], [], 0)[0])
            assert_equal(
                Response(select.select(connections, [], [], 0)[0][0]).code,
                "SlowDown",
                "error code of a body beyond the memory limit",
            )
            small = bulk_delete(["k"])
            assert_equal(
                server.raw_request("POST", f"/{bucket}?delete", small)[0],
                200,
                "status of a small anonymous DeleteObjects",
            )
        wait_until("the memory is released", lambda: admission(server, "used", "unauthenticated_memory") == 0)


def test_document_that_keeps_arriving_times_out():
    with Server(drives=1, flags=["--idle-timeout", "2s"]) as server:
        request = request_head(server, "POST", f"/{server.bucket()}", query="delete=", payload_hash="UNSIGNED-PAYLOAD")
        with open_connections(server, [request + f"Content-Length: {4 * MIB}\r\n\r\n".encode()]) as connections:
            # Fast enough for an upload, but the whole document would take 50 seconds.
            for _ in range(50):
                connections[0].sendall(b" " * 16384)
                if select.select(connections, [], [], 0.2)[0]:
                    break
            else:
                raise AssertionError("the server still reads the body after 10 seconds")
            assert_equal(Response(connections[0]).code, "RequestTimeout", "error code of a slowly sent body")


def test_unauthenticated_connections_are_evicted_for_probes_and_users():
    flags = ["--read-header-timeout", "10m", "--idle-timeout", "10m"]
    with Server(drives=1, files=400, flags=flags, variables=FEW_SLOTS) as server:
        bucket = server.bucket()
        upload = request_head(server, "PUT", f"/{bucket}/k", payload=b"data") + b"Content-Length: 4\r\n\r\n"
        bad_signature = request_head(server, "GET", f"/{bucket}", secret="wrong-secret") + b"\r\n"
        tls_handshake = b"\x16\x03\x01\x02\x00"
        flood = [bad_signature] * 5 + [b"", b"GET / HT", tls_handshake, TAGGING_HEAD] * 75
        with open_connections(server, [upload]) as (user,):
            wait_until("the upload has a request slot", lambda: server.metric("minio_s3_requests_inflight_total") == 2)
            with open_connections(server, flood) as connections:
                assert_equal(server.raw_request("GET", "/minio/health/live")[0], 200, "status of the liveness probe")
                user.sendall(b"data")
                assert_equal(Response(user).status, 200, "status of an upload that started before the flood")
                assert_equal(
                    server.signed_request("GET", f"/{bucket}/k")[2], b"data", "body of a GET on a new connection"
                )
                # Reading to the end would time out if the connection were still open.
                with connections[0].makefile("rb") as stream:
                    assert_equal(
                        b"SignatureDoesNotMatch" in stream.read(),
                        True,
                        "the oldest connection is closed after its error response",
                    )
                assert_equal(
                    admission(server, "used", "unauthenticated_connections") <= 101,
                    True,
                    "unauthenticated connections stay within the limit",
                )
        assert_equal(
            admission(server, "rejected_total", "unauthenticated_connections") > 0, True, "evictions are counted"
        )


def test_probes_are_accepted_when_file_descriptors_run_out():
    with Server(drives=1, flags=["--read-header-timeout", "10m"]) as server:
        # The node chose its connection limit at the start, so only the system enforces this one.
        limit = len(os.listdir(f"/proc/{server.process.pid}/fd")) + 20
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (limit, limit))
        with open_connections(server, [b"GET / HT"] * 60):
            assert_equal(server.raw_request("GET", "/minio/health/live")[0], 200, "status of the liveness probe")
        assert_equal('limit="file_descriptors"' in server.log.read_text(), True, "the log names the limit")
