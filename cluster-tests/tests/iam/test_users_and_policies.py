"""User and policy administration through minio-py, verified with boto3."""

import json
from concurrent.futures import ThreadPoolExecutor

from Crypto.Cipher import AES

import census
from harness import SECRET, USER, Server, assert_equal, assert_error
from harness.encryption import assert_not_on_disk, open_drives
from harness.iam import admin, assert_admin_error, new_policy, new_service_account, new_user, policy, statement
from harness.scenarios import iam as scenarios

# The number of Raft entries between snapshots.
SNAPSHOT_EVERY = 1000


def test_invalid_users_and_policies_are_rejected(server):
    root, valid = admin(server), policy(statement("Allow", ["s3:*"], "*"))
    for name, secret, code in [
        ("ab", SECRET, "XMinioAdminInvalidAccessKey"),
        (" abc", SECRET, "XMinioAdminInvalidAccessKey"),
        ("a=bc", SECRET, "XMinioAdminInvalidAccessKey"),
        ("short", "1234567", "XMinioAdminInvalidSecretKey"),
        ("long", "1" * 257, "XMinioAdminInvalidSecretKey"),
        (USER, SECRET, "XMinioInvalidIAMCredentials"),
    ]:
        assert_admin_error(code, root.user_add, name, secret)
    for call in (root.user_info, root.user_remove, root.user_enable, root.user_disable):
        assert_admin_error("XMinioAdminNoSuchUser", call, "nobody")
    for call in (root.user_remove, root.user_disable):
        assert_admin_error("XMinioIAMActionNotAllowed", call, USER)
    assert_admin_error("XMinioAdminNoSuchUser", root.policy_set, "readonly", user="nobody")
    name, _ = new_user(server)
    assert_admin_error("XMinioAdminNoSuchPolicy", root.policy_set, "readonly,none", user=name)
    assert_admin_error("XMinioAdminNoSuchPolicy", root.attach_policy, ["none"], user=name)
    assert_admin_error("XMinioAdminNoSuchPolicy", root.policy_info, "none")
    root.policy_remove("none")
    assert_admin_error("XMinioIAMActionNotAllowed", root.policy_remove, "readonly")
    assert_admin_error("XMinioAdminInvalidArgument", root.policy_add, "a,b", policy=valid)
    for wrong in [
        {},
        policy(),
        policy({"Effect": "Allow", "Action": ["s3:*"]}),
        policy(statement("Allow", ["s3:Fly"], "*")),
    ]:
        assert_admin_error("XMinioMalformedIAMPolicy", root.policy_add, "wrong", policy=wrong)
    assert_admin_error(
        "PolicyTooLarge", root.policy_add, "large", policy=policy(*[statement("Allow", ["s3:*"], "*")] * 300)
    )
    assert_equal(
        "policyName" in json.loads(root.user_info(name)),
        False,
        "user info contains a policy after the rejected changes",
    )
    assert_equal(
        {"wrong", "large", "a,b"} & set(json.loads(root.policy_list())), set(), "rejected policies in the policy list"
    )


def test_user_access_follows_policy_and_status(server):
    scenarios.user_access_follows_policy_and_status(server)


def test_minio_example_policies_work_as_documented(server):
    scenarios.minio_example_policies_work_as_documented(server)


def test_bucket_policy_allows_and_denies_users(server):
    scenarios.bucket_policy_allows_and_denies_users(server)


def test_attached_policy_can_be_updated_but_not_removed(server):
    scenarios.attached_policy_can_be_updated_but_not_removed(server)


def test_group_grants_access_until_member_is_removed(server):
    scenarios.group_grants_access_until_member_is_removed(server)


def test_admin_routes_require_permission(server):
    root = admin(server)
    name, _ = new_user(server, "readwrite")
    victim, _ = new_user(server, "readwrite")
    key, _ = new_service_account(admin(server, victim, SECRET))
    routes = [
        ("POST", "update-service-account", f"accessKey={key}"),
        ("DELETE", "delete-service-account", f"accessKey={key}"),
        ("GET", "info-service-account", f"accessKey={key}"),
        ("GET", "list-service-accounts", f"user={victim}"),
        ("PUT", "add-user", f"accessKey={victim}"),
        ("DELETE", "remove-user", f"accessKey={victim}"),
        ("GET", "list-users", ""),
        ("GET", "user-info", f"accessKey={victim}"),
        ("PUT", "set-user-status", f"accessKey={victim}&status=disabled"),
        ("PUT", "add-canned-policy", "name=p"),
        ("DELETE", "remove-canned-policy", "name=p"),
        ("GET", "list-canned-policies", ""),
        ("GET", "info-canned-policy", "name=readonly"),
        ("PUT", "set-user-or-group-policy", f"isGroup=false&policyName=consoleAdmin&userOrGroup={name}"),
        ("POST", "idp/builtin/policy/attach", ""),
        ("POST", "idp/builtin/policy/detach", ""),
        ("GET", "idp/builtin/policy-entities", ""),
        ("PUT", "update-group-members", ""),
        ("GET", "group", "group=g"),
        ("GET", "groups", ""),
        ("PUT", "set-group-status", "group=g&status=enabled"),
        ("GET", "list-access-keys-bulk", "all=true"),
        ("GET", "list-access-keys-bulk", f"users={victim}"),
        ("GET", "info", ""),
        ("GET", "storageinfo", ""),
        ("GET", "datausageinfo", ""),
        ("GET", "export-iam", ""),
        ("PUT", "import-iam", ""),
        ("PUT", "import-iam-v2", ""),
        ("GET", "export-bucket-metadata", ""),
        ("PUT", "import-bucket-metadata", ""),
        ("POST", "heal/", ""),
        ("POST", "heal/bucket", "clientToken=t"),
        ("POST", "background-heal/status", ""),
        ("GET", "top/locks", ""),
        ("POST", "service", "action=restart"),
        ("POST", "service", "action=stop"),
        ("POST", "service", "action=freeze"),
        ("POST", "service", "action=unfreeze"),
        ("GET", "pools/list", ""),
        ("GET", "pools/status", "pool=0"),
        ("POST", "pools/decommission", "pool=0"),
        ("POST", "pools/cancel", "pool=0"),
        ("POST", "rebalance/start", ""),
        ("GET", "rebalance/status", ""),
        ("POST", "revoke-tokens/builtin", f"fullRevoke=true&user={victim}"),
        ("PUT", "rotate-root", ""),
        ("GET", "get-config-kv", "key=api"),
        ("PUT", "set-config-kv", ""),
        ("DELETE", "del-config-kv", ""),
        ("GET", "help-config-kv", ""),
        ("GET", "list-config-history-kv", ""),
        ("DELETE", "clear-config-history-kv", "restoreId=all"),
        ("PUT", "restore-config-history-kv", "restoreId=1"),
        ("GET", "config", ""),
        ("PUT", "config", ""),
        ("GET", "idp-config/openid", ""),
        ("GET", "idp-config/openid/_", ""),
        ("PUT", "idp-config/openid/_", ""),
        ("POST", "idp-config/openid/_", ""),
        ("DELETE", "idp-config/openid/_", ""),
    ]
    for method, path, query in routes:
        path = f"/minio/admin/v3/{path}"
        payload = b"{}" if method in ("PUT", "POST") else b""
        responses = {
            "an anonymous caller": server.raw_request(method, f"{path}?{query}", payload),
            "a non-admin user": server.signed_request(method, path, payload, query=query, user=name, secret=SECRET),
        }
        for caller, (status, _, text) in responses.items():
            assert_equal((status, json.loads(text)["Code"]), (403, "AccessDenied"), f"{caller}: {method} {path}")
    assert_equal(
        json.loads(root.user_info(victim))["status"], "enabled", "status of the target user after the denied requests"
    )
    # Self-service calls are allowed unless explicitly denied.
    own = admin(server, name, SECRET)
    assert_equal(json.loads(own.user_info(name))["policyName"], "readwrite", "policy in the caller's own user info")
    own.user_add(name, "a-secret-of-my-own")
    own = admin(server, name, "a-secret-of-my-own")
    assert_admin_error("AccessDenied", own.user_list)
    root.attach_policy([new_policy(server, {"Effect": "Deny", "Action": ["admin:*"]})], user=name)
    assert_admin_error("AccessDenied", own.user_info, name)
    # A single action grants nothing else, and administrators cannot remove themselves.
    lister, _ = new_user(server, new_policy(server, {"Effect": "Allow", "Action": ["admin:ListUsers"]}))
    lister = admin(server, lister, SECRET)
    assert_equal(victim in json.loads(lister.user_list()), True, "admin:ListUsers allows listing users")
    assert_admin_error("AccessDenied", lister.user_remove, victim)
    admin_user, _ = new_user(server, "consoleAdmin")
    admin_client = admin(server, admin_user, SECRET)
    admin_client.user_remove(victim)
    assert_admin_error("XMinioIAMActionNotAllowed", admin_client.user_remove, admin_user)


def test_admin_bodies_must_be_signed_bounded_and_encrypted(server):
    def send(payload, **kwargs):
        status, _, text = server.signed_request(
            "PUT", "/minio/admin/v3/add-user", payload, query="accessKey=somebody", **kwargs
        )
        return status, json.loads(text)["Code"]

    assert_equal(
        send(b'{"secretKey": "not-sealed-at-all"}'),
        (400, "XMinioAdminConfigBadJSON"),
        "response to an unencrypted body",
    )
    assert_equal(send(b"x" * 300_000), (400, "XMinioAdminConfigTooLarge"), "response to an oversized body")
    assert_equal(send(b"x", payload_hash="UNSIGNED-PAYLOAD"), (400, "InvalidRequest"), "response to an unsigned body")
    assert_equal(
        send(b"x", payload_hash="0" * 64),
        (400, "XAmzContentSHA256Mismatch"),
        "response to a body that does not match its signed hash",
    )
    assert_admin_error("XMinioAdminNoSuchUser", admin(server).user_info, "somebody")


def snapshot(server):
    """Reads and decrypts the Raft snapshot of a stopped server, as src/cluster/cluster-state/record_cipher.rs specifies."""
    name = b"raft/snapshot"
    entry = open_drives(server)[0].table.get(bytes(8) + b"\x09" + name)
    assert entry, "no snapshot was written"
    secret = census.find_secret(server.drives, server.secret_variables())
    record, key = entry[1:], census.derive_key("sarsen 2026-11-23 ledger records v1", secret)
    return (
        AES.new(key, AES.MODE_GCM, nonce=record[9:21])
        .update(name + record[:9])
        .decrypt_and_verify(record[21:-16], record[-16:])
    )


def test_users_survive_a_restart_and_secrets_are_encrypted_at_rest():
    with Server(drives=1) as server:
        name, user = new_user(server, "readwrite", secret="canary-of-a-secret")
        admin(server).config_set(
            "audit_webhook:a", {"enable": "off", "endpoint": "http://127.0.0.1:1", "auth_token": "canary-of-a-setting"}
        )
        bucket, canaries = server.bucket(user), (b"canary-of-a-secret", b"canary-of-a-setting")
        server.kill()
        server.start()
        user.put_object(Bucket=bucket, Key="k", Body=b"x")
        assert_equal(
            json.loads(admin(server).user_info(name))["policyName"], "readwrite", "the user's policy after a restart"
        )
        assert_not_on_disk(server, b"canary-of-a-secret")
        with ThreadPoolExecutor(8) as pool:
            queries = [f"accessKey={name}&status=enabled"] * (SNAPSHOT_EVERY + 100)
            assert_equal(
                set(
                    pool.map(
                        lambda query: server.signed_request("PUT", "/minio/admin/v3/set-user-status", query=query)[0],
                        queries,
                    )
                ),
                {200},
                "statuses of the changes that trigger a snapshot",
            )
        server.stop()
        state = snapshot(server)
        assert_equal(
            [canary for canary in canaries if canary not in state], [], "secrets missing from the decrypted snapshot"
        )
        assert_not_on_disk(server, *canaries)


def test_service_account_is_limited_by_parent_policy(server):
    scenarios.service_account_is_limited_by_parent_policy(server)


def test_root_service_accounts_survive_root_rotation():
    """The old root credential itself stops working."""
    with Server(drives=1) as server:
        full_access, narrow = (
            new_service_account(admin(server)),
            new_service_account(admin(server), policy=policy(statement("Allow", ["s3:ListAllMyBuckets"], "*"))),
        )
        server.stop()
        server.variables = {"SARSEN_ROOT_USER": "another-root", "SARSEN_ROOT_PASSWORD": "another-root-secret"}
        server.start()
        assert_error("InvalidAccessKeyId", server.client().list_buckets)
        service_account = server.client(user=full_access[0], secret=full_access[1])
        service_account.create_bucket(Bucket="made-by-a-program")
        service_account = server.client(user=narrow[0], secret=narrow[1])
        assert_equal(
            len(service_account.list_buckets()["Buckets"]), 1, "bucket count listed by the restricted service account"
        )
        assert_error("AccessDenied", service_account.delete_bucket, Bucket="made-by-a-program")
        result = json.loads(admin(server, "another-root", "another-root-secret").get_service_account(full_access[0]))
        assert_equal(result["parentUser"], "another-root", "parent user")


def test_deny_cannot_be_bypassed_through_the_null_version(server):
    params = {"Bucket": server.bucket(), "Key": "k"}
    server.client().put_object(Body=b"x", **params)
    _, s3 = new_user(
        server, "readwrite", new_policy(server, statement("Deny", ["s3:GetObject", "s3:DeleteObject"], "*"))
    )
    assert_error("AccessDenied", s3.get_object, VersionId="null", **params)
    assert_error("AccessDenied", s3.delete_object, VersionId="null", **params)
    result = s3.delete_objects(Bucket=params["Bucket"], Delete={"Objects": [{"Key": "k", "VersionId": "null"}]})
    assert_equal([error["Code"] for error in result["Errors"]], ["AccessDenied"], "error codes of DeleteObjects")


def test_empty_group_is_removed_with_null_members(server):
    for members, removes in (([], False), (None, True)):
        document = json.dumps({"group": "of-go", "members": members, "isRemove": removes}).encode()
        assert_equal(server.signed_request("PUT", "/minio/admin/v3/update-group-members", document)[0], 200, members)
    assert_admin_error("XMinioAdminNoSuchGroup", admin(server).group_info, "of-go")
