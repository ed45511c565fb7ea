"""Authentication failures are counted, logged and throttled on every path, without locking users out."""

import base64
import contextlib
import hmac
import json
import os
import re
import subprocess
import time
import urllib.parse

import urllib3

from harness import BINARY, PASSWORD, SECRET, USER, Server, assert_equal, wait_until
from harness.cluster.lab import Lab
from harness.iam import new_user
from harness.raw_http import Response, raw_connection, request_head

METRICS = "/minio/v2/metrics/node"
# Failures from one address that cause no delay, and how many more are allowed per second.
ALLOWANCE, RATE = 300, 10


def bearer(user, secret):
    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"exp": time.time() + 3600, "sub": user, "iss": "prometheus"}
    signed = encode(b'{"alg":"HS512"}') + b"." + encode(json.dumps(claims).encode())
    return {"authorization": b"Bearer " + signed + b"." + encode(hmac.digest(secret.encode(), signed, "sha512"))}


def logged_failures(server):
    return re.findall(r'authentication failed from=127.0.0.1 reason="(\w+)" name="(.*)"', server.log.read_text())


def test_every_path_counts_and_logs_a_wrong_secret():
    with Server(drives=1) as server:
        bucket, (user, _) = server.bucket(), new_user(server)
        assert_equal(server.raw_request("GET", METRICS)[0], 403, "status without a bearer token")
        assert_equal(
            server.raw_request("GET", METRICS, headers=bearer(user, SECRET))[0],
            403,
            "status with a valid token that lacks the permission",
        )
        assert_equal(
            server.raw_request("GET", METRICS, headers=bearer(USER, "wrong"))[0], 403, "status with a forged token"
        )
        for version in ("s3", "s3v4"):
            s3 = server.client(secret="wrong", signature_version=version)
            link = urllib.parse.urlsplit(s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"}))
            assert_equal(
                server.raw_request("GET", f"{link.path}?{link.query}")[0],
                403,
                f"status of a presigned GET with signature version {version}",
            )
            form = s3.generate_presigned_post(bucket, "k")
            fields = {**form["fields"], "file": ("k", b"x")}
            assert_equal(
                urllib3.request("POST", form["url"], fields=fields).status,
                403,
                f"status of a POST form with signature version {version}",
            )
        credential = {"HOME": str(server.home), "SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": "a wrong password"}
        command = [BINARY, "cluster-state", "backup", server.address, server.home / "backup"]
        result = subprocess.run(
            command, env={"PATH": os.environ["PATH"], **credential}, capture_output=True, timeout=60
        )
        assert_equal(result.returncode, 1, result.stderr)
        wait_until("the handshake is logged", lambda: ("OperatorHandshake", "") in logged_failures(server))
        expected = [("InvalidBearerToken", USER), *[("SignatureDoesNotMatch", USER)] * 4, ("OperatorHandshake", "")]
        assert_equal(logged_failures(server), expected, "logged authentication failures")
        page = server.raw_request("GET", METRICS, headers=bearer(USER, PASSWORD))[2].decode()
        counts = dict(re.findall(r'sarsen_auth_failures_total{reason="(\w+)".* (\d+)', page))
        assert_equal(
            counts,
            {"InvalidBearerToken": "1", "OperatorHandshake": "1", "SignatureDoesNotMatch": "4"},
            "sarsen_auth_failures_total by reason",
        )


def test_join_with_a_wrong_password_is_logged():
    with Lab(2, drives=2) as lab:
        node, intruder = lab.nodes
        intruder.root = {**intruder.root, "SARSEN_ROOT_PASSWORD": "another-secret"}
        node.spawn()
        intruder.spawn()
        line = re.compile('authentication failed from=[0-9.]+ reason="JoinHandshake"')
        wait_until("the handshake is logged", lambda: any(line.search(it.log.read_text()) for it in lab.nodes), 60)


def test_guessing_is_slowed_and_a_valid_user_at_the_same_address_gets_in():
    with (
        Server(drives=1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server,
        raw_connection(server) as established,
    ):

        def list_buckets(connection, **kwargs):
            connection.sendall(request_head(server, "GET", "/", **kwargs) + b"\r\n")
            return Response(connection).status

        def delay_count():
            return server.sample("node", "sarsen_auth_delayed_total")

        assert_equal(list_buckets(established), 200, "status before the attack")
        started, guesses = time.monotonic(), ALLOWANCE + 2 * RATE + 1
        for _ in range(guesses):
            assert_equal(server.signed_request("GET", "/", secret="wrong")[0], 403, "status with a wrong secret key")
        took = time.monotonic() - started
        assert_equal(took > 1.9, True, f"{guesses} failed requests are throttled (took {took:.1f} s)")

        # Parallel guesses that fail together raise the delay to seconds.
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(raw_connection(server)) for _ in range(30)]
            for _ in range(10):
                for connection in connections:
                    connection.sendall(request_head(server, "GET", "/", secret="wrong") + b"\r\n")
                assert_equal(
                    {Response(connection).status for connection in connections},
                    {403},
                    "statuses of parallel requests with a wrong secret key",
                )
                before = delay_count()
                assert_equal(list_buckets(established), 200, "status on an already authenticated connection")
                assert_equal(server.raw_request("GET", "/minio/health/live")[0], 200, "status of the liveness probe")
                assert_equal(delay_count(), before, "delay count after the authenticated request and the probe")
                assert_equal(server.signed_request("GET", "/")[0], 200, "status of a valid request on a new connection")
                # A correct secret key must be delayed too, or an attacker could skip the delay.
                if delay_count() > before:
                    return
        raise AssertionError("a valid request on a new connection was never delayed")


def test_flood_of_guesses_does_not_evict_a_delayed_valid_request():
    # This open file limit allows 100 unauthenticated connections.
    with (
        Server(drives=1, files=400, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server,
        contextlib.ExitStack() as stack,
    ):
        guess = request_head(server, "GET", "/", secret="wrong") + b"\r\n"

        def send(request):
            connection = stack.enter_context(raw_connection(server))
            connection.sendall(request)
            return connection

        def delay_count():
            return server.sample("node", "sarsen_auth_delayed_total")

        guessers = [stack.enter_context(raw_connection(server)) for _ in range(50)]
        while not delay_count():
            for connection in guessers:
                connection.sendall(guess)
            assert_equal(
                {Response(connection).status for connection in guessers},
                {403},
                "statuses of parallel requests with a wrong secret key",
            )
        valid = send(request_head(server, "GET", "/") + b"\r\n")
        for _ in range(250):
            send(guess)
        assert_equal(Response(valid).status, 200, "status of the valid request")
