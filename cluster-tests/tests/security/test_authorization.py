"""The authorization matrix: every route against every kind of identity."""

import http.client
import json
import re

from harness import PASSWORD, SECRET, USER, Server, assert_equal, assert_error, sign
from harness.headers import response_headers
from harness.iam import admin, new_service_account, new_user
from harness.routes import ADMIN, ADMIN_CASES, ADMIN_OPERATIONS, ADMIN_QUERIES, LISTEN, S3, source
from harness.sts import ROLE, assume, sts_client

# These responses stream until the client disconnects.
STREAMING = {"/minio/admin/v3/trace"}
DENIED_CODES = (b"AccessDenied", b"InvalidAccessKeyId")
# Bodies that a request needs to reach the authorization check.
DOCUMENTS = {"DeleteObjects": b"<Delete><Object><Key>gone</Key></Object></Delete>"}


def test_route_tables_cover_every_route():
    """A new S3 operation must declare its permissions in `harness/routes.py`."""
    names = re.findall(r"^    (?:service|bucket|object) (\w+)\(", source("common/s3-types/op.rs"), re.M)
    # PostObject is signed in the form and authorized as PutObject; see test_post_object.py.
    assert_equal(set(names) - {"PostObject"}, {row[0] for row in S3}, "S3 operations in the route table")
    # The router and the OpenAPI document come from one table, so only the exceptions can be stale.
    assert_equal(sorted({*ADMIN_QUERIES, *ADMIN_CASES} - set(ADMIN_OPERATIONS)), [], "rows without a route")


class Identities:
    """One identity of each kind, with its credentials."""

    def __init__(self, server):
        self.server, root = server, admin(server)
        self.credentials = {"root": {"user": USER, "secret": PASSWORD}}
        for name in ("full", "powerless", "disabled", "one", "others"):
            self.credentials[name] = {"user": new_user(server)[0], "secret": SECRET}
        for name in ("full", "disabled"):
            root.policy_set("consoleAdmin", user=self.credentials[name]["user"])
        root.user_disable(self.credentials["disabled"]["user"])
        full = self.credentials["full"]
        key, secret = new_service_account(admin(server, full["user"], SECRET))
        self.credentials["key"] = {"user": key, "secret": secret}
        self.credentials["session"] = assume(server, full["user"], SECRET)
        # `one` has only the required actions; `others` has everything except them.
        self.set_policy([], [])
        for name in ("one", "others"):
            root.policy_set(name, user=self.credentials[name]["user"])

    def set_policy(self, needed, denied):
        everything = [
            {"Effect": "Allow", "Action": [f"{kind}:*"], "Resource": ["arn:aws:s3:::*"]}
            for kind in ("s3", "admin", "kms")
        ]
        for name, statements in [
            ("one", [{"Effect": "Allow", "Action": needed or ["s3:GetBucketCORS"], "Resource": ["arn:aws:s3:::*"]}]),
            (
                "others",
                [
                    *everything,
                    {"Effect": "Deny", "Action": denied or ["s3:GetBucketCORS"], "Resource": ["arn:aws:s3:::*"]},
                ],
            ),
        ]:
            text = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
            status, _, result = self.server.signed_request(
                "PUT", "/minio/admin/v3/add-canned-policy", text, query=f"name={name}"
            )
            assert_equal(status, 200, result)

    def read_first_chunk(self, method, path, document, headers, query, **identity):
        """Returns the start of a streaming response."""
        address = self.server.address
        connection = http.client.HTTPConnection(address, timeout=30)
        connection.request(
            method, f"{path}?{query}", document, sign(method, address, path, query, headers, document, **identity)
        )
        response = connection.getresponse()
        text = response.read1()
        connection.close()
        return response.status, response_headers(response), text

    def allowed_identities(self, method, path, query, headers, document=b""):
        """Returns the identities for which the request is authorized."""
        allowed = set()
        for name, identity in self.credentials.items():
            token = {"x-amz-security-token": identity["token"]} if "token" in identity else {}
            credentials = {"user": identity["user"], "secret": identity["secret"]}
            send = self.read_first_chunk if path in STREAMING or query == LISTEN else self.server.signed_request
            response = send(method, path, document, {**headers, **token}, query, **credentials)
            if not is_denied(response):
                allowed.add(name)
        target = f"{path}?{query}" if query else path
        if not is_denied(self.server.raw_request(method, target, document, headers)):
            allowed.add("anonymous")
        return allowed


def required_actions(service, args):
    """Returns the actions that grant access, and those whose denial blocks it."""
    actions = [(word.startswith("+"), word.lstrip("+")) for word in args]
    actions = [(is_extra, name if ":" in name else f"{service}:{name}") for is_extra, name in actions]
    alternatives = [name for is_extra, name in actions if not is_extra]
    return [alternatives[0], *(name for is_extra, name in actions if is_extra)], alternatives


def is_denied(response):
    status, _, text = response
    return any(b"%s<" % code in text or b'"%s"' % code in text for code in DENIED_CODES) or (status == 403 and not text)


def test_every_s3_operation_requires_its_action():
    # Use a private server, because access to any bucket allows ListBuckets.
    with Server() as server:
        check_s3_operations(server)


def check_s3_operations(server):
    identities, s3, bucket = Identities(server), server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    for name, method, path, query, actions in S3:
        identities.set_policy(*required_actions("s3", actions.split()))
        headers = {"x-amz-copy-source": f"/{bucket}/k"} if "Copy" in name else {}
        if name == "GetObjectAttributes":
            headers["x-amz-object-attributes"] = "ETag"
        document = DOCUMENTS.get(name, b"")
        allowed = identities.allowed_identities(method, path.replace("B", bucket, 1), query, headers, document)
        assert_equal(allowed, {"root", "full", "key", "session", "one"}, f"identities allowed to call {name} {query}")


def test_every_admin_route_requires_its_action(server):
    identities = Identities(server)
    for method, path, query, actions in ADMIN:
        kind, *args = actions.split() if actions.split()[0].islower() else ("", *actions.split())
        identities.set_policy(*required_actions("admin", args))
        expected = {
            "": {"root", "full", "key", "session", "one"},
            "own": {"root", "full", "key", "session", "one", "powerless"},
            "person": {"root", "full", "key", "one"},
            "root": {"root"},
            "any": {"root", "full", "key", "session", "one", "powerless", "others"},
            "link": set(),
            "primary": set(),
        }[kind]
        assert_equal(
            identities.allowed_identities(method, f"/minio/admin/v3/{path}", query, {}),
            expected,
            f"identities allowed to call {method} {path} {query}",
        )


def test_assume_role_is_allowed_unless_denied(server):
    name, _ = new_user(server, "readwrite")
    sts_client(server, name, SECRET).assume_role(**ROLE)
    deny = {"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Action": ["sts:AssumeRole"]}]}
    admin(server).policy_add("no-sessions", policy=deny)
    admin(server).policy_set("readwrite,no-sessions", user=name)
    assert_error("AccessDenied", sts_client(server, name, SECRET).assume_role, **ROLE)
