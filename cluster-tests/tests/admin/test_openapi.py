"""The OpenAPI document matches the router and the responses of a running server."""

import http.client
import io
import json
import re
from contextlib import closing
from urllib.parse import parse_qs, quote

import openapi_spec_validator
import pytest
import urllib3
from jsonschema import Draft202012Validator
from minio.crypto import decrypt, encrypt

from harness import PASSWORD, ROOT, SECRET, Server, sign
from harness.iam import statement
from harness.replication import add_rule, fetch_json, wait_idle
from harness.routes import ADMIN, ADMIN_OPERATIONS
from harness.sts import assume

TEXT = (ROOT / "docs/reference/openapi.json").read_text()
# The document allows further fields, for later releases. This release must not send any.
STRICT = json.loads(TEXT, object_hook=lambda it: {"additionalProperties": False, **it} if "properties" in it else it)
OPERATIONS = {(method.upper(), path): item[method] for path, item in STRICT["paths"].items() for method in item}
# This succeeds only with an LDAP server.
UNTESTED_READS = {"idp/ldap/list-access-keys"}
ENDLESS = {"log", "trace"}


def full_path(route):
    return f"/minio/{route}" if route.startswith("kms/v1/") else f"/minio/admin/v3/{route}"


def find_operation(method, route):
    """Returns the key in OPERATIONS that matches a request."""
    for key in OPERATIONS:
        if key[0] == method and re.fullmatch(re.sub("{.*?}", "[^/]+", key[1]), full_path(route)):
            return key
    pytest.fail(f"add {method} {route} to admin-types/routes/table.rs, and run scripts/openapi")


def validate(document, schema):
    Draft202012Validator({**schema, "components": STRICT["components"]}).validate(document)


def validate_as(document, name):
    validate(document, {"$ref": f"#/components/schemas/{name}"})


class CheckingClient:
    """Encodes requests and decodes responses as the document specifies, and validates both."""

    def __init__(self, server):
        self.server, self.called = server, set()

    def __call__(self, method, target, body=b"", **identity):
        route, _, query = target.partition("?")
        key = find_operation(method, route)
        operation = OPERATIONS[key]
        self.called.add(key)
        parameters = {it["name"]: it["required"] for it in operation.get("parameters", []) if it["in"] == "query"}
        assert set(filter(parameters.get, parameters)) <= set(parse_qs(query)) <= set(parameters), target
        request = operation.get("requestBody", {})
        assert request if body else not request.get("required"), target
        if not isinstance(body, bytes):
            validate(body, request["content"]["application/json"]["schema"])
            body = json.dumps(body).encode()
        if request.get("x-encrypted"):
            body = encrypt(body, PASSWORD)
        status, data = self.send(method, route, query, body, identity)
        assert str(status) in operation["responses"], f"{method} {target}: {status} {data}"
        return self.decode(data, operation["responses"][str(status)])

    def send(self, method, route, query, body, identity):
        address, path = self.server.address, full_path(route)
        with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
            connection.request(
                method, f"{path}?{query}", body, sign(method, address, path, query, {}, body, **identity)
            )
            response = connection.getresponse()
            if route not in ENDLESS:
                return response.status, response.read()
            # Causes a trace event.
            self.server.signed_request("GET", "/")
            return response.status, response.readline()

    @staticmethod
    def decode(data, response):
        if response.get("x-encrypted"):
            data = decrypt(urllib3.HTTPResponse(io.BytesIO(data), preload_content=False), PASSWORD)
        content = response.get("content", {})
        if "application/json" not in content:
            assert bool(data) == bool(content)
            return data
        is_stream = response.get("x-stream")
        documents = [json.loads(line) for line in (data.strip().splitlines() if is_stream else [data])]
        for document in documents:
            validate(document, content["application/json"]["schema"])
        return documents if is_stream else documents[0]


@pytest.mark.text
def test_document_is_valid_openapi():
    openapi_spec_validator.validate(json.loads(TEXT))


@pytest.mark.text
def test_document_has_the_routes_and_actions_of_the_router():
    """The hand-written cases in ADMIN agree with it. `test_authorization.py` compares ADMIN with a server."""
    expected = {}
    for method, route, _, actions in ADMIN:
        words = actions.replace("+", "").split()
        names = expected.setdefault(find_operation(method, route), set())
        if words[0] not in ("root", "any", "link", "primary"):
            names.update(word if ":" in word else f"admin:{word}" for word in words if not word.islower())
    assert {key: set(operation["x-actions"]) for key, operation in OPERATIONS.items()} == expected


@pytest.mark.text
def test_operations_keep_their_permissions():
    """The permission tests follow the route table, so they accept any action that it names."""
    for line in (ROOT / "cluster-tests/fixtures/admin-actions.txt").read_text().splitlines()[1:]:
        method, route, *actions = line.split()
        operation = ADMIN_OPERATIONS[f"{method} {route}"]
        is_for_root = "Only for root" in operation.get("description", "")
        assert (["root"] if is_for_root else operation["x-actions"]) == actions, line


def call_identity_routes(call, bucket):
    office = {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
    policy = {"Version": "2012-10-17", "Statement": [statement("Allow", ["s3:ListBucket"], bucket, Condition=office)]}
    check = {"action": "s3:ListBucket", "bucket": bucket}
    call("PUT", "add-user?accessKey=ann", {"secretKey": SECRET})
    call("POST", "check-secret-keys", [{"accessKey": "ann", "secretKey": SECRET}])
    call("PUT", "update-group-members", {"group": "staff", "members": ["ann"]})
    call("POST", "validate-policy", policy)
    call("PUT", "add-canned-policy?name=office", policy)
    call("PUT", "set-user-or-group-policy?userOrGroup=staff&isGroup=true&policyName=readonly")
    call("POST", "idp/builtin/policy/attach", {"user": "ann", "policies": ["office"]})
    call("POST", "access/check", {"checks": [check]})
    assert call("POST", "access/explain", {**check, "user": "ann"})["statements"]
    key = call("PUT", "add-service-account", {"targetUser": "ann", "policy": policy})["credentials"]["accessKey"]
    call("POST", f"update-service-account?accessKey={key}", {"newName": "backup"})
    assert call("GET", f"info-service-account?accessKey={key}")["name"] == "backup"
    session = assume(call.server, "ann", SECRET)["user"]
    link = call("POST", "share-links", {"kind": "folder", "bucket": bucket, "expiresSecs": 3600})
    call("GET", "share-links/self", user=link["token"][:20], secret=link["token"][20:])
    for target in (
        "user-info?accessKey=ann",
        "group?group=staff",
        "info-canned-policy?name=office&v=2",
        "idp/builtin/policy-entities?user=ann&group=staff&policy=office",
        f"info-access-key?accessKey={key}",
        f"temporary-account-info?accessKey={session}",
        "list-service-accounts?user=ann",
        "list-access-keys-bulk?all=true",
        "share-links",
    ):
        call("GET", target)
    call("PUT", "import-iam-v2", call("GET", "export-iam"))
    call("DELETE", f"share-links?id={link['id']}")
    call("POST", "revoke-tokens/builtin?user=ann&fullRevoke=true")


def call_bucket_routes(call, bucket, remote):
    server, s3, replica = call.server, call.server.client(), remote.bucket()
    for client, name in (s3, bucket), (remote.client(), replica):
        client.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    add_rule(server, bucket, remote, replica)
    s3.put_object(Bucket=bucket, Key="k", Body=b"data")
    validate_as({"target": wait_idle(server, bucket)}, "ResyncInfo")
    validate_as(fetch_json(server, bucket, "replication-metrics=2"), "ReplicationMetrics")
    assert call("POST", f"replication/diff?bucket={bucket}&verbose=true")
    call("PUT", f"set-bucket-quota?bucket={bucket}", {"size": 1 << 30, "objects": 100, "quotatype": "hard"})
    call("GET", f"get-bucket-quota?bucket={bucket}&usage=true")
    call("PUT", "tag-quota?tag=team%3Dweb", {"size": 1 << 30})
    call("GET", "tag-quota?tag=team%3Dweb")
    call("PUT", f"rate-limits?bucket={bucket}", {"requests": 1000})
    call("GET", f"rate-limit?bucket={bucket}")
    call("PUT", "import-bucket-metadata", call("GET", "export-bucket-metadata"))
    rules = b"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/>
        <Expiration><Date>2020-01-01T00:00:00Z</Date></Expiration></Rule></LifecycleConfiguration>"""
    assert call("POST", f"lifecycle/dry-run?bucket={bucket}", rules)["examples"]
    call("GET", f"inspect-data?volume={bucket}&file=k")
    undo = {"bucket": bucket, "paths": [""], "action": {"type": "undo", "last": 1}}
    call("POST", "bulk-jobs/preview", undo)
    call("GET", f"bulk-jobs/status?id={call('POST', 'bulk-jobs', undo)['id']}")


def call_cluster_routes(call, bucket):
    heal = call("POST", f"heal/{bucket}", {"recursive": True})
    call("POST", "jobs", {"action": "speed", "job": "scrub", "percent": 50})
    call("PUT", "set-config-kv", b"api requests_deadline=20s")
    call("PUT", "idp-config/ldap/_", b"enable=off server_addr=127.0.0.1:1")
    job = call("POST", "kms/rewrap")["id"]
    for target in (
        "background-heal/status",
        "service?action=restart&dry-run=true",
        "kms/v1/key/create?key-id=second",
        "profiling/start",
        "speedtest/object?size=1&concurrent=1&duration=100ms",
        "speedtest/drive?filesize=4096",
        "speedtest/net?duration=100ms",
        f"heal/{bucket}?clientToken={heal['clientToken']}",
    ):
        call("POST", target)
    for target in (
        "profiling/download",
        f"status-job?jobId={job}",
        f"describe-job?jobId={job}",
        "get-config-kv?key=api",
        "idp-config/ldap",
        "idp-config/ldap/_",
        "pools/status?pool=0",
        "metrics?n=1",
    ):
        call("GET", target)
    arn = quote(call("GET", "events/status")["targets"][0]["arn"])
    call("GET", f"events/list?arn={arn}")
    call("POST", f"events/retry?arn={arn}")
    call("POST", f"events/purge?arn={arn}")


def test_requests_and_responses_match_the_document():
    webhook = {"MINIO_NOTIFY_WEBHOOK_ENABLE": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT": "http://127.0.0.1:1"}
    with Server(variables=webhook) as server, Server(drives=1) as remote:
        call, bucket = CheckingClient(server), server.bucket()
        call_identity_routes(call, bucket)
        call_bucket_routes(call, bucket, remote)
        call_cluster_routes(call, bucket)
        # The remaining GET routes need at most a bucket.
        for method, route, query, _ in ADMIN:
            if method == "GET" and route not in UNTESTED_READS and find_operation(method, route) not in call.called:
                call(method, f"{route}?bucket={bucket}" if "bucket=" in query else route)
        validate_as(json.loads(server.signed_request("GET", full_path("user-info"))[2]), "ErrorResponse")
