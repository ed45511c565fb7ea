"""A console session has the permissions of its user, and no more."""

import json

from harness import SECRET, USER, Server
from harness.gateway import Gateway, failure, succeed, with_console
from harness.iam import new_policy, new_user, statement
from harness.routes import ADMIN, LISTEN, S3
from harness.sts import assume

# A direct request differs: it needs no password again, or its response never ends.
NOT_COMPARABLE = {"export-iam", "trace"}


def test_every_route_gives_the_verdict_of_a_direct_request():
    with with_console(Server(drives=1)) as server:
        user, bucket, root = new_user(server)[0], server.bucket(), Gateway(server).sign_in()
        gateway, verdicts = Gateway(server).sign_in(user, SECRET), set()
        server.client().put_object(Bucket=bucket, Key="k", Body=b"kept")
        calls = [
            (method, f"/minio/admin/v3/{path}", query, f"api/admin/{path}?{query}")
            for method, path, query, _ in ADMIN
            if path not in NOT_COMPARABLE
        ]
        for _, method, path, query, _ in S3:
            if query == LISTEN:
                continue
            path = path.replace("B", bucket, 1)
            target = [f"{name}={value}" for name, value in zip(("bucket", "key"), path.split("/", 2)[1:]) if value]
            calls.append((method, path, query, "api/s3?" + "&".join([*target, query])))
        for policies in "", "consoleAdmin":
            succeed(root.put(f"api/admin/set-user-or-group-policy?userOrGroup={user}&policyName={policies}"))
            for method, path, query, url in calls:
                is_denied = server.signed_request(method, path, query=query, user=user, secret=SECRET)[0] == 403
                status = gateway.request(method, url).status_code
                assert status != 401 and (status == 403) == is_denied, f"{policies}: {method} {url}"
                verdicts.add(is_denied)
        assert verdicts == {True, False}


def test_policies_see_the_address_of_the_browser(server):
    bucket, office = server.bucket(), {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}
    user, _ = new_user(server, new_policy(server, statement("Allow", ["s3:ListBucket"], bucket, Condition=office)))
    gateway = Gateway(server).sign_in(user, SECRET)
    for forwarded, status in (None, 403), ("192.0.2.1", 200), ("192.0.2.1, 198.51.100.1", 403):
        assert gateway.get(f"api/s3?bucket={bucket}", headers={"X-Forwarded-For": forwarded}).status_code == status


def test_only_console_sessions_manage_their_own_keys(server, root):
    user, _ = new_user(server, "readwrite")
    for gateway in root, Gateway(server).sign_in(user, SECRET):
        key = succeed(gateway.put("api/admin/add-service-account", json={})).json()["credentials"]
        server.client(user=key["accessKey"], secret=key["secretKey"]).list_buckets()
        listed = succeed(gateway.get("api/admin/list-service-accounts")).text
        assert key["accessKey"] in listed and key["secretKey"] not in listed
    session = assume(server, user, SECRET)
    headers = {"x-amz-security-token": session.pop("token"), "x-sarsen-console": "1"}
    status, _, text = server.signed_request("GET", "/minio/admin/v3/list-service-accounts", headers=headers, **session)
    assert (status, json.loads(text)["Code"]) == (403, "AccessDenied")


def test_console_session_cannot_create_keys_for_a_stronger_user(server):
    user, administrator = new_user(server, "readwrite")[0], new_user(server, "consoleAdmin")[0]
    for caller, target in (user, administrator), (user, USER), (administrator, USER):
        gateway = Gateway(server).sign_in(caller, SECRET)
        assert failure(gateway.put("api/admin/add-service-account", json={"targetUser": target})) == (
            403,
            "AccessDenied",
        )
