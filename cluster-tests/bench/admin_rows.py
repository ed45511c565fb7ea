"""The rows for starts of the servers, and for the admin API."""

import contextlib
import io
import json
import time
from collections.abc import Iterator
from typing import Any, cast

from minio import crypto

from bench.deployment import BUCKET, Client, Deployment
from bench.metadata_rows import request_row
from bench.report import BenchError
from bench.row import SMALL, Result, Row, Sizes, Trial, new_name, summarize, target, verify

ADMIN = "/minio/admin/v3"
POLL_SECONDS = 0.01
USER_NAME, USER_SECRET = "bench-user", "bench-user-secret"
POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": [f"arn:aws:s3:::{BUCKET}/*"]}],
    }
).encode()


@contextlib.contextmanager
def open_twin(trial: Trial) -> Iterator[Deployment]:
    """Yields an empty deployment like that of the trial, which has not started."""
    with contextlib.ExitStack() as stack:
        twin = stack.push(trial.server.create_twin())
        twin.prepare()
        yield twin


def time_start(trial: Trial, server: Deployment, is_first: bool) -> Result:
    """Starts all nodes, and stops the clock when each has accepted a write."""
    key, pending = f"/{BUCKET}/{new_name()}", list(server.ports)

    def write() -> bool:
        if is_first and pending == server.ports:
            # An earlier attempt may have succeeded.
            with contextlib.suppress(BenchError):
                server.request("PUT", f"/{BUCKET}")
        while pending:
            server.request("PUT", f"{key}-{pending[0]}", body=b"written", port=pending[0])
            pending.pop(0)
        return True

    trial.settle()
    started = time.monotonic()
    for port in server.ports:
        server.start(port)
    if is_first:
        server.initialize()
    server.wait_until(write, "accept a write", interval=POLL_SECONDS)
    result = summarize(1, time.monotonic() - started, server.cpu())
    for port in server.ports:
        verify(server.request("GET", f"{key}-{port}", port=port).response == b"written", "a write was lost")
    return result


def start_rows(sizes: Sizes) -> list[Row]:
    count = min(sizes.objects, 100)

    def measure_first_start(trial: Trial) -> Result:
        with open_twin(trial) as server:
            return time_start(trial, server, is_first=True)

    def measure_restart(trial: Trial) -> Result:
        with trial.server.create_twin() as server:
            server.fill(count, SMALL)
            server.stop(*server.ports)
            result = time_start(trial, server, is_first=False)
            flags = {"size": SMALL, "keys": count, "ops": count, "shuffle": 0, "clients": 4}
            server.wait_until(lambda: server.run("get", **flags), "serve its objects", seconds=30)
            return result

    fields: dict[str, Any] = {"unit": "ms", "feature": "start"}
    return [
        Row("First start, until a write", measure_first_start, **fields),
        Row("Restart, until a write", measure_restart, **fields, targets=target(1.2), is_headline=True),
    ]


class StoredResponse(io.BytesIO):
    """A response body with the interface that the MinIO SDK decrypts."""

    def release_conn(self) -> None:
        pass


def encrypt(server: Deployment, document: dict[str, str]) -> bytes:
    return crypto.encrypt(json.dumps(document).encode(), server.secret)


def decrypt(server: Deployment, response: bytes) -> str:
    return crypto.decrypt(cast(Any, StoredResponse(response)), server.secret).decode()


def encrypt_user(server: Deployment) -> bytes:
    return encrypt(server, {"secretKey": USER_SECRET, "status": "enabled"})


def add_user(server: Deployment) -> None:
    server.request("PUT", f"{ADMIN}/add-user", f"accessKey={USER_NAME}", encrypt_user(server))


def read_json(server: Deployment, action: str, query: str) -> Any:
    return json.loads(server.request("GET", f"{ADMIN}/{action}", query).response)


def measure_add_user(trial: Trial) -> Result:
    name, body = new_name(), encrypt_user(trial.server)
    result = trial.repeat(lambda client, number: client.send(f"{ADMIN}/add-user", f"accessKey={name}-{number}", body))
    for number in range(result["ops"]):
        query = f"accessKey={name}-{number}"
        verify(read_json(trial.server, "user-info", query)["status"] == "enabled", "a new user is not enabled")
        # The other rows then list as many users on each server.
        trial.server.request("DELETE", f"{ADMIN}/remove-user", query)
    return result


def measure_add_access_key(trial: Trial) -> Result:
    body, responses = encrypt(trial.server, {"targetUser": USER_NAME}), []

    def add(client: Client, _: int) -> None:
        client.send(f"{ADMIN}/add-service-account", body=body)
        responses.append(client.response)

    result = trial.repeat(add)
    key = json.loads(decrypt(trial.server, responses[-1]))["credentials"]["accessKey"]
    trial.server.request("DELETE", f"{ADMIN}/delete-service-account", f"accessKey={key}", status=204)
    return result


def measure_add_policy(trial: Trial) -> Result:
    name, path = new_name(), f"{ADMIN}/add-canned-policy"
    result = trial.repeat(lambda client, number: client.send(path, f"name={name}-{number}", POLICY), limit=100)
    stored = read_json(trial.server, "list-canned-policies", "")
    for number in range(result["ops"]):
        verify(f"{name}-{number}" in stored, "a new policy is not listed")
        trial.server.request("DELETE", f"{ADMIN}/remove-canned-policy", f"name={name}-{number}")
    return result


def measure_set_policy(trial: Trial) -> Result:
    # Each call changes the policy.
    policies = ["readonly", "readwrite"]
    if read_json(trial.server, "user-info", f"accessKey={USER_NAME}").get("policyName") == policies[0]:
        policies.reverse()

    def assign(client: Client, number: int) -> None:
        query = f"isGroup=false&policyName={policies[number % 2]}&userOrGroup={USER_NAME}"
        client.send(f"{ADMIN}/set-user-or-group-policy", query)

    result = trial.repeat(assign)
    stored = read_json(trial.server, "user-info", f"accessKey={USER_NAME}")["policyName"]
    verify(stored == policies[(result["ops"] - 1) % 2], "the user has another policy")
    return result


def encrypted_read_row(label: str, action: str, query: str, expect: str, **fields: Any) -> Row:
    """Repeats a GET whose response is encrypted. Only the last is decrypted, after the clock has stopped."""

    def measure(trial: Trial) -> Result:
        responses = []

        def read(client: Client, _: int) -> None:
            client.send(f"{ADMIN}/{action}", query, method="GET")
            responses.append(client.response)

        result = trial.repeat(read)
        verify(expect in decrypt(trial.server, responses[-1]), f"the response lacks {expect}")
        return result

    return Row(label, measure, **fields)


def list_rows(sizes: Sizes) -> list[Row]:
    fields: dict[str, Any] = {"unit": "ms", "feature": "admin", "datasets": (add_user,)}
    reads = {
        "server info": (f"{ADMIN}/info", "", '"mode":"online"'),
        "storage info": (f"{ADMIN}/storageinfo", "", '"state":"ok"'),
        "data usage": (f"{ADMIN}/datausageinfo", "", '"objectsCount"'),
        "account info": (f"{ADMIN}/accountinfo", "", f'"name":"{BUCKET}"'),
        "cluster metrics": ("/minio/v2/metrics/cluster", "", "_cluster_"),
        "user info": (f"{ADMIN}/user-info", f"accessKey={USER_NAME}", '"status":"enabled"'),
        "list policies": (f"{ADMIN}/list-canned-policies", "", '"readwrite"'),
    }
    return [
        *(request_row(f"Admin: {name}", *request, **fields) for name, request in reads.items()),
        encrypted_read_row("Admin: list users", "list-users", "", USER_NAME, **fields),
        encrypted_read_row("Admin: get a setting", "get-config-kv", "key=storage_class", "storage_class", **fields),
        Row("Admin: add a user", measure_add_user, **fields),
        Row("Admin: add an access key", measure_add_access_key, **fields),
        Row("Admin: add a policy", measure_add_policy, **fields),
        Row("Admin: set a user's policy", measure_set_policy, **fields),
        *start_rows(sizes),
    ]
