"""Admin API scenarios that run against both a single node and a cluster."""

import io
import json
import types
import zipfile

from minio.crypto import decrypt

from harness import KIB, MIB, SECRET, USER, assert_equal, assert_error, wait_until
from harness.cli import client
from harness.iam import admin, assert_admin_error, new_policy, new_user, statement
from harness.identity_providers import Provider, assume, trust_ca, try_login
from harness.ldap import ANN, PASSWORD, LdapServer, ldap_login
from harness.monitoring import StreamingCommand


def minio_py_sets_resets_and_restores_config(server):
    root = admin(server)
    root.config_set("scanner", {"speed": "slow"})
    assert_equal(root.config_get("scanner"), "scanner speed=slow\n", "setting after config_set")
    restore = json.loads(root.config_history())[-1]["restoreId"]
    root.config_reset("scanner")
    assert_equal(root.config_get("scanner"), "scanner speed=default\n", "setting after config_reset")
    root.config_restore(restore)
    assert_equal(root.config_get("scanner"), "scanner speed=slow\n", "setting after config_restore")
    root.config_reset("scanner")
    assert_equal("identity_openid" in root.config_get(), True, "the full configuration lists identity_openid")
    assert_admin_error("XMinioConfigError", root.config_reset, "tides")
    assert_admin_error("XMinioConfigError", root.config_set, "scanner", {"speed": "ludicrous"})
    assert_admin_error("XMinioAdminInvalidArgument", root.config_restore, "1")
    name, _ = new_user(server, "readwrite")
    assert_admin_error("AccessDenied", admin(server, name, SECRET).config_set, "api", {"requests_max": "1"})


def manage_oidc_providers(server):
    provider, mc, args = Provider(server.home / "provider"), client(server), ("idp", "openid")
    config_url = f"config_url={provider.issuer}/.well-known/openid-configuration"
    trust_ca(server, provider.ca_file, "provider")
    assert_equal(try_login(server, provider.token()), None, "login without a provider")
    mc.assert_fails(
        "identity_openid config_url: set, but no identity_openid client_id", *args, "add", "mycluster1", config_url
    )
    mc.assert_fails("identity_openid needs config_url", *args, "add", "mycluster1", "client_id=sarsen")
    mc.assert_fails("unknown key secret", *args, "add", "mycluster1", config_url, "client_id=sarsen", "secret=hush")
    # The syntax from MinIO's manual.
    mc(
        *args,
        "add",
        "mycluster1",
        "client_id=sarsen",
        config_url,
        "display_name=All of us",
        "client_secret=hush",
        "scopes=openid,groups",
    )
    ann = server.client(**assume(server, provider.token()))
    ann.create_bucket(Bucket="made-by-federated")
    mc.assert_fails("XMinioAdminConfigIDPCfgNameAlreadyExists", *args, "add", "mycluster1", "client_id=another")
    info = mc(*args, "info", "mycluster1")
    assert_equal(
        ("All of us" in info, "hush" in info), (True, False), "provider info contains (display name, client secret)"
    )
    assert_equal(
        mc.records(*args, "list", "mycluster1"),
        [[{"type": "openid", "name": "_", "enabled": True}]],
        "listed OIDC providers",
    )
    mc("admin", *args, "disable", "mycluster1")
    assert_equal(try_login(server, provider.token()), None, "login with a disabled provider")
    assert_error("InvalidAccessKeyId", ann.list_buckets)
    mc(*args, "enable", "mycluster1")
    ann.list_buckets()
    mc(*args, "update", "mycluster1", "role_policy=readonly")
    assert_error("AccessDenied", server.client(**assume(server, provider.token())).create_bucket, Bucket="another")
    staff = Provider(server.home / "staff")
    trust_ca(server, staff.ca_file, "staff")
    mc(
        *args,
        "add",
        "mycluster1",
        "staff",
        f"config_url={staff.issuer}/.well-known/openid-configuration",
        "client_id=sarsen",
        "role_policy=readwrite",
    )
    assert_equal(
        [provider["roleARN"] for provider in mc.records(*args, "ls", "mycluster1")[0]],
        ["arn:minio:iam:::role/", "arn:minio:iam:::role/staff"],
        "role ARNs of the providers",
    )
    bob = assume(server, staff.token(sub="bob"), role="arn:minio:iam:::role/staff")
    server.client(**bob).create_bucket(Bucket="made-by-staff")
    server.kill()
    server.start()
    server.client(**assume(server, staff.token(sub="bob"))).create_bucket(Bucket="made-after-a-restart")
    mc(*args, "rm", "mycluster1", "staff")
    assert_equal(
        (try_login(server, staff.token()), try_login(server, provider.token()) is None),
        (None, False),
        "login fails only for the removed provider",
    )
    assert_error("InvalidAccessKeyId", server.client(**bob).list_buckets)
    ann.list_buckets()
    staff.shutdown()
    mc(*args, "remove", "mycluster1")
    assert_equal(try_login(server, provider.token()), None, "login with a removed provider")
    assert_equal(mc(*args, "info", "mycluster1"), "Not configured.")
    provider.shutdown()


def ldap_args(directory):
    return [
        f"{name.removeprefix('SARSEN_IDENTITY_LDAP_').lower()}={value}" for name, value in directory.settings().items()
    ]


def manage_ldap_provider(server):
    directory, mc, args = LdapServer(server.home / "directory"), client(server), ("idp", "ldap")
    trust_ca(server, directory.ca_file, "directory")
    with directory:
        assert_equal(ldap_login(server, "ann"), "NotImplemented", "login without LDAP")
        mc(*args, "add", "mycluster1", *ldap_args(directory))
        mc(*args, "policy", "attach", "mycluster1", "readwrite", "--user", "ann")
        server.client(**ldap_login(server, "ann")).create_bucket(Bucket="made-by-ann")
        for result, command in [
            (False, (*args, "info", "mycluster1")),
            (False, ("admin", "config", "get", "mycluster1", "identity_ldap")),
            (False, ("admin", "config", "history", "mycluster1")),
            (True, ("admin", "config", "export", "mycluster1")),
        ]:
            assert_equal(PASSWORD in mc(*command), result, f"password in the output of {command}")
        key = mc.records(*args, "accesskey", "create", "mycluster1", "ann", "--secret-key", SECRET)[0]["accessKey"]
        mc(*args, "disable", "mycluster1")
        assert_equal(ldap_login(server, "ann"), "NotImplemented", "login with LDAP disabled")
        assert_equal(
            server.signed_request("GET", "/", user=key, secret=SECRET)[0], 403, "service account with LDAP disabled"
        )
        mc(*args, "enable", "mycluster1")
        assert_equal(
            server.signed_request("GET", "/", user=key, secret=SECRET)[0], 200, "service account with LDAP re-enabled"
        )
        assert_equal(
            [result["enabled"] for result in mc.records(*args, "list", "mycluster1")[0]],
            [True],
            "enabled flags of the listed LDAP providers",
        )
        manage_ldap_user(server, mc)
        mc(*args, "update", "mycluster1", "user_dn_search_filter=(&(uid=%s)(uid=bob))")
        assert_equal(ldap_login(server, "ann"), "AccessDenied", "login of a user that the search filter excludes")
        mc(*args, "remove", "mycluster1")
        assert_equal(ldap_login(server, "ann"), "NotImplemented", "login with LDAP removed")


def manage_ldap_user(server, mc):
    keys, policies = ("idp", "ldap", "accesskey"), ("idp", "ldap", "policy")
    key = mc.records(*keys, "create", "mycluster1", "ann")[0]["accessKey"]
    assert_equal(key in mc(*keys, "list", "mycluster1", "ann"), True, "the new service account is listed")
    assert_equal(mc.records(*keys, "info", "mycluster1", key)[0]["parentUser"], ANN, "parent user")
    for (verb, *extra), status in [
        (("edit", "--secret-key", SECRET), 200),
        (("disable",), 403),
        (("enable",), 200),
        (("remove",), 403),
    ]:
        mc(*keys, verb, "mycluster1", key, *extra)
        assert_equal(
            server.signed_request("GET", "/", user=key, secret=SECRET)[0], status, f"service account after {verb}"
        )
    ann = server.client(**ldap_login(server, "ann"))
    assert_equal(ANN in mc(*policies, "entities", "mycluster1"), True, "policy entities include the LDAP user")
    mc(*keys, "sts-revoke", "mycluster1", ANN)
    assert_error("InvalidTokenId", ann.list_buckets)
    ann = server.client(**ldap_login(server, "ann"))
    mc(*policies, "attach", "mycluster1", "readonly", "--user", "ann")
    mc(*policies, "detach", "mycluster1", "readwrite", "--user", "ann")
    assert_error("AccessDenied", ann.create_bucket, Bucket="not-made-by-ann")


def account_info_lists_only_accessible_buckets(server):
    read_write, read_only, other = (server.bucket() for _ in range(3))
    name, _ = new_user(
        server,
        new_policy(
            server,
            statement("Allow", ["s3:*"], read_write, f"{read_write}/*"),
            statement("Allow", ["s3:GetObject"], f"{read_only}/*"),
        ),
    )
    result = json.loads(admin(server, name, SECRET).account_info())
    assert_equal(result["AccountName"], name, "account name")
    assert_equal(
        {bucket["name"]: bucket["access"] for bucket in result["Buckets"]},
        {read_write: {"read": True, "write": True}, read_only: {"read": True, "write": False}},
        "access to each bucket in the account info",
    )
    assert_equal(len(result["Policy"]["Statement"]), 2, "policy statements")
    result = json.loads(admin(server).account_info())
    assert_equal(
        {read_write, read_only, other} <= {bucket["name"] for bucket in result["Buckets"]},
        True,
        "buckets visible to root",
    )


def access_keys_are_listed_in_bulk(server):
    def list_access_keys(caller, **query):
        command = types.SimpleNamespace(value="list-access-keys-bulk")
        response = caller._url_open(method="GET", command=command, query_params=query, preload_content=False)
        result = json.loads(decrypt(response, caller._provider.retrieve().secret_key))
        return {user: [key["accessKey"] for key in keys["serviceAccounts"]] for user, keys in result.items()}

    (one, _), (other, _) = new_user(server), new_user(server)
    key = json.loads(admin(server, one, SECRET).add_service_account())["credentials"]["accessKey"]
    assert_equal(list_access_keys(admin(server, one, SECRET)), {one: [key]}, "own keys")
    assert_equal(list_access_keys(admin(server), users=[one, other]), {one: [key], other: []}, "keys of two users")
    all_keys = list_access_keys(admin(server), all="true")
    assert_equal((all_keys[one], all_keys[other], USER in all_keys), ([key], [], True), "keys of all users")


def call(server, method, path, payload=b"", query="", **kwargs):
    status, _, text = server.signed_request(method, f"/minio/admin/v3/{path}", payload, query=query, **kwargs)
    assert_equal(status, 200, f"{path}: {text[:300]}")
    return text


def legacy_profiling_and_network_diagnostics_respond(server):
    nodes = json.loads(call(server, "POST", "profiling/start", query="profilerType=mem"))
    archive = zipfile.ZipFile(io.BytesIO(call(server, "GET", "profiling/download")))
    assert_equal(
        {b"VmRSS" in archive.read(f"profile-{node['nodeName']}-mem.txt") for node in nodes},
        {True},
        "the profile of each node contains VmRSS",
    )
    call(server, "POST", "speedtest/client/devnull", bytes(20 * MIB), payload_hash="UNSIGNED-PAYLOAD")
    links = json.loads(call(server, "GET", "metrics", query="types=256&n=1"))["aggregated"]["rpc"]
    assert_equal(
        links["connected"] + links["disconnected"],
        len(nodes) * (len(nodes) - 1),
        "number of RPC connections between nodes",
    )


QUOTA_EXCEEDED = "XMinioAdminBucketQuotaExceeded"


def quota_of(root, bucket):
    return json.loads(root.bucket_quota_get(bucket))["quota"]


def quota_commands_accept_mc_syntax(server):
    mc, bucket = client(server), server.bucket()
    path = f"mycluster1/{bucket}"
    assert_equal(mc("quota", "info", path), f"`{path}` has no quota.", "output of quota info without a quota")
    assert_equal(mc("quota", "set", path, "--size", "10ki"), f"`{path}` has a quota of 10KiB.", "output of quota set")
    assert_error(QUOTA_EXCEEDED, server.client().put_object, Bucket=bucket, Key="k", Body=bytes(11 * KIB))
    assert_equal(
        mc("admin", "bucket", "quota", path),
        f"`{path}` has a quota of 10KiB.",
        "output of the legacy admin bucket quota command",
    )
    assert_equal(mc.records("quota", "clear", path)[0]["quota"], 0, "quota after quota clear")
    mc("admin", "bucket", "quota", path, "--hard", "1MB")
    archive = server.home / "buckets.zip"
    mc("admin", "cluster", "bucket", "export", path, archive)
    mc("quota", "clear", path)
    mc("admin", "cluster", "bucket", "import", path, archive)
    assert_equal(quota_of(admin(server), bucket), 1_000_000, "quota after export and import")


def trace_shows_requests_without_secrets(server):
    mc, s3, bucket = client(server), server.client(), server.bucket()
    name, user = new_user(server, new_policy(server, statement("Allow", ["s3:*"], "*")))
    with StreamingCommand(mc, "admin", "trace", "--json", "--verbose", "--path", f"{bucket}/*", "mycluster1") as trace:

        def is_traced():
            s3.put_object(Bucket=bucket, Key="begin", Body=b"x")
            return bool(trace.lines)

        wait_until("a request is traced", is_traced)
        user.put_object(Bucket=bucket, Key="a b", Body=bytes(10))
        link = user.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a b"}, 60).removeprefix(
            server.endpoint
        )
        assert_equal(
            server.raw_request(
                "GET", link, headers={"x-amz-server-side-encryption-customer-key": "canary", "cookie": "canary"}
            )[0]
            < 500,
            True,
            "status of a presigned GET is below 500",
        )
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="none")
        wait_until("the last request is traced", lambda: any(b"/none" in line for line in trace.lines))
        text = b"".join(trace.lines).decode()
    events = [json.loads(line) for line in text.splitlines()]
    put = next(event for event in events if event["path"].endswith("/a%20b") and event["funcname"] == "s3.PutObject")
    assert_equal(
        (put["custom"]["accessKey"], put["http"]["request"]["method"], put["http"]["response"]["statuscode"]),
        (name, "PUT", 200),
        "access key, method and status in the trace of a PUT",
    )
    assert_equal(
        put["http"]["stats"]["inputbytes"] >= 10 and put["dur"] > 0,
        True,
        "the trace of a PUT reports input bytes and duration",
    )
    missed = next(event for event in events if event["path"].endswith("/none"))
    assert_equal(
        (missed["error"], missed["http"]["response"]["statuscode"]),
        ("NoSuchKey", 404),
        "error and status in the trace of a GET of a missing key",
    )
    for label, secret in {
        "a sensitive header": "canary",
        "a presigned signature": link.rpartition("Signature=")[2].partition("&")[0],
        "an Authorization header": "aws4_request",
    }.items():
        assert_equal(secret in text, False, f"{label} in a trace")
