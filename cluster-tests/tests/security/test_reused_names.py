"""What was granted to a bucket, user, group, policy or provider does not pass to the next one of its name."""

import json

import pytest
from botocore.exceptions import ClientError

from harness import SECRET, Server, assert_error, wait_until
from harness.admin_api import admin_request, build_zip
from harness.cli import ALIAS, client, client_and_bucket
from harness.gateway import Gateway, succeed, with_console
from harness.iam import admin, assert_admin_error, create_link, grant, new_policy, new_user, policy, statement, user_arn
from harness.identity_providers import CLIENT_SECRET, Provider, trust_ca
from harness.identity_providers import assume as assume_with_token
from harness.sts import assume
from harness.website import Site, visit, with_websites


@pytest.fixture(scope="module")
def server():
    with with_console(with_websites(Server(drives=1))) as running:
        yield running


def status(server, bucket, method="GET", key="", **credentials):
    return server.signed_request(method, f"/{bucket}/{key}", **credentials)[0]


def test_links_end_with_their_bucket(server):
    (mc, bucket, remote), root = client_and_bucket(server), server.client()
    folder, upload = create_link(mc, remote), create_link(mc, remote, "--upload")
    admin(server).update_service_account(access_key=folder["user"], description="edited while the bucket exists")
    assert status(server, bucket, **folder) == 200
    root.delete_bucket(Bucket=bucket)
    _, tenant = new_user(server, "readwrite")
    tenant.create_bucket(Bucket=bucket)
    tenant.put_object(Bucket=bucket, Key="k")
    edit = admin(server).update_service_account
    assert_admin_error("XMinioAdminInvalidArgument", edit, access_key=folder["user"], description="later")
    assert status(server, bucket, key="k", **folder) == status(server, bucket, "PUT", "new", **upload) == 403
    assert mc.records("share", "link", "list", ALIAS) == []
    assert status(server, bucket, key="k", **create_link(mc, remote)) == 200


def test_link_of_a_deleted_bucket_is_not_listed_as_a_credential():
    with Server(drives=1) as server:
        (mc, bucket, remote), kept = client_and_bucket(server), server.bucket()
        ended, valid = (create_link(mc, path)["user"] for path in (remote, f"{ALIAS}/{kept}"))
        server.client().delete_bucket(Bucket=bucket)
        listed = mc("admin", "accesskey", "list", ALIAS, "--all")
        server.kill()
        server.variables = {"SARSEN_ROOT_PASSWORD": "another-root-password"}
        server.start()
        wait_until("the keys are reported", lambda: "access keys remain valid" in server.log.read_text())
        (warning,) = (line for line in server.log.read_text().splitlines() if "access keys remain valid" in line)
        assert [(valid in text, ended in text) for text in (listed, warning)] == [(True, False)] * 2


@pytest.mark.parametrize("by", ["principal", "username", "exemption"])
def test_bucket_policy_grants_nothing_to_a_namesake(server, by):
    root, bucket = admin(server), server.bucket()
    names = [f"{by}-{name}" for name in ("removed", "other")]
    rules = {
        "principal": [{"Principal": {"AWS": list(map(user_arn, names))}}],
        "username": [{"Principal": "*", "Condition": {"StringEquals": {"aws:username": names}}}],
        "exemption": [{"Principal": "*"}, {"Effect": "Deny", "NotPrincipal": {"AWS": list(map(user_arn, names))}}],
    }[by]
    # A policy that precedes its users applies to the first of each name.
    grant(server, bucket, *rules)
    for name in names:
        root.user_add(name, SECRET)

    def statuses():
        return [status(server, bucket, user=name, secret=SECRET) for name in names]

    assert statuses() == [200, 200]
    root.user_remove(names[0])
    root.user_add(names[0], SECRET)
    assert statuses() == [403, 200]
    s3 = server.client()
    s3.put_bucket_policy(Bucket=bucket, Policy=s3.get_bucket_policy(Bucket=bucket)["Policy"])
    assert statuses() == [403, 200], "saving the policy again must not restore the grant"
    grant(server, bucket, *rules)
    assert statuses() == [200, 200]


def test_deny_of_a_removed_user_binds_the_namesake(server):
    root, bucket, (name, s3) = admin(server), server.bucket(), new_user(server)
    grant(server, bucket, {"Effect": "Deny", "Principal": {"AWS": user_arn(name)}})
    root.user_remove(name)
    root.user_add(name, SECRET)
    root.policy_set("readwrite", user=name)
    assert_error("AccessDenied", s3.list_objects_v2, Bucket=bucket)


def test_bucket_policy_grants_nothing_to_a_later_group(server):
    mc, bucket, (name, s3) = client(server), server.bucket(), new_user(server)
    mc("admin", "group", "add", ALIAS, "staff", name)
    grant(server, bucket, {"Principal": "*", "Condition": {"ForAnyValue:StringEquals": {"aws:groups": "staff"}}})
    s3.list_objects_v2(Bucket=bucket)
    mc("admin", "group", "remove", ALIAS, "staff", name)
    mc("admin", "group", "remove", ALIAS, "staff")
    mc("admin", "group", "add", ALIAS, "staff", name)
    assert_error("AccessDenied", s3.list_objects_v2, Bucket=bucket)


def test_only_an_administrator_creates_the_bucket_of_an_alias(server):
    site, (_, tenant) = Site(server, name="handbook"), new_user(server, "readwrite")
    client(server)("admin", "config", "set", ALIAS, "website", "aliases=www.example.org=handbook")
    assert_error("BucketAlreadyOwnedByYou", tenant.create_bucket, Bucket="handbook")
    site.s3.delete_bucket(Bucket="handbook")
    assert_error("AccessDenied", tenant.create_bucket, Bucket="handbook")
    Site(server, "index.html", name="handbook")
    assert visit(server, "www.example.org").status == 200


@pytest.mark.parametrize("route", ["user add", "own password", "import", "setup file"])
def test_new_secret_key_ends_sessions_and_the_same_one_does_not(server, route):
    mc, bucket, (name, _) = client(server), server.bucket(), new_user(server, "readwrite")
    session = assume(server, name, SECRET)

    def set_secret(secret):
        if route == "import":
            archive = build_zip({"iam-assets/users.json": {name: {"secretKey": secret, "status": "enabled"}}})
            admin_request(server, "PUT", "import-iam", archive)
        elif route == "setup file":
            file = server.home / "setup.json"
            (server.home / "secret").write_text(secret)
            file.write_text(json.dumps({"users": [{"accessKey": name, "secretKey": {"file": "secret"}}]}))
            mc("admin", "apply", ALIAS, file)
        else:
            (admin(server, name, SECRET) if route == "own password" else admin(server)).user_add(name, secret)

    set_secret(SECRET)
    assert status(server, bucket, **session) == 200
    set_secret("another-secret-key")
    assert_error("InvalidTokenId", server.client(**session).list_buckets)
    assert status(server, bucket, **assume(server, name, "another-secret-key")) == 200


@pytest.fixture
def issuers(server, tmp_path):
    """Two OIDC providers whose CAs the server trusts."""
    both = [Provider(tmp_path / name) for name in "ab"]
    for provider in both:
        trust_ca(server, provider.ca_file, f"provider-{provider.server_port}")
    yield both
    for provider in both:
        provider.shutdown()


def configure(server, command, name, provider, query=""):
    url = f"config_url={provider.issuer}/.well-known/openid-configuration{query}"
    client(server)("idp", "openid", command, ALIAS, name, url, "client_id=sarsen")


def test_another_issuer_inherits_nothing_under_the_providers_name(server, issuers):
    (old, new), bucket, granted = issuers, server.bucket(), server.bucket()
    configure(server, "add", "staff", old)
    grant(server, granted, {"Principal": {"AWS": user_arn("openid-staff=ann")}})
    session = assume_with_token(server, old.token())
    assert status(server, granted, **assume_with_token(server, old.token(policy="writeonly"))) == 200
    configure(server, "update", "staff", old, "?another=address")
    assert status(server, bucket, **session) == 200
    client(server)("idp", "openid", "remove", ALIAS, "staff")
    configure(server, "add", "staff", new)
    assert_error("InvalidAccessKeyId", server.client(**session).list_buckets)
    assert_error("ServiceUnavailable", assume_with_token, server, new.token())
    client(server)("idp", "openid", "rebind", "--remove-users", ALIAS, "staff")
    assert status(server, granted, **assume_with_token(server, new.token(policy="writeonly"))) == 403
    assert status(server, bucket, **assume_with_token(server, new.token())) == 200
    client(server)("idp", "openid", "remove", ALIAS, "staff")


def oidc_key(server, provider, **claims):
    gateway = Gateway(server)
    started = succeed(gateway.post("api/oidc", json={"provider": "", "pageUrl": gateway.url, "returnTo": "#/"}))
    gateway.get("oauth_callback", params=provider.authorize(started.json()["url"], **claims))
    key = succeed(gateway.put("api/admin/add-service-account", json={})).json()["credentials"]
    return {"user": key["accessKey"], "secret": key["secretKey"]}


@pytest.mark.parametrize("decision", ["--keep-users", "--remove-users"])
def test_changed_issuer_suspends_keys_and_grants_until_an_administrator_decides(server, issuers, decision):
    (old, new), granted, mc = issuers, server.bucket(), client(server)

    def use(provider, command="update"):
        url = f"config_url={provider.issuer}/.well-known/openid-configuration"
        mc("idp", "openid", command, ALIAS, url, "client_id=sarsen", f"client_secret={CLIENT_SECRET}")

    def login(provider):
        return assume_with_token(server, provider.token(policy="writeonly"))

    use(old, "add")
    try:
        key = oidc_key(server, old, policy="writeonly")
        grant(server, granted, {"Principal": {"AWS": user_arn("openid=ann")}})
        for _ in range(2):
            use(old)
            assert [status(server, granted, **caller) for caller in (key, login(old))] == [200, 200]
            use(new)
            with pytest.raises(ClientError, match="idp openid rebind"):
                login(new)
            assert status(server, granted, **key) == 403
        mc.assert_fails("--keep-users", "idp", "openid", "rebind", ALIAS)
        mc.assert_fails("No enabled OIDC provider", "idp", "openid", "rebind", decision, ALIAS, "typo")
        mc("idp", "openid", "rebind", decision, ALIAS)
        is_kept = decision == "--keep-users"
        assert [status(server, granted, **caller) for caller in (key, login(new))] == [200 if is_kept else 403] * 2
        assert (key["user"] in mc("idp", "openid", "accesskey", "list", ALIAS, "--all")) == is_kept
        if is_kept:
            admin(server).delete_service_account(key["user"])
            server.client().delete_bucket_policy(Bucket=granted)
        # Without keys or grants, there is nothing to decide.
        use(old)
        login(old)
    finally:
        mc("idp", "openid", "remove", ALIAS)


def test_federated_session_does_not_gain_a_later_policy_of_the_same_name(server, issuers):
    root, bucket, (provider, _) = admin(server), server.bucket(), issuers
    configure(server, "add", "guests", provider)
    name, everything = new_policy(server, statement("Allow", "s3:GetObject", "*")), statement("Allow", "s3:*", "*")
    session = assume_with_token(server, provider.token(policy=name))
    root.policy_add(name, policy=policy(everything))
    assert status(server, bucket, **session) == 200, "an edit of the policy applies"
    root.policy_remove(name)
    root.policy_add(name, policy=policy(everything))
    assert status(server, bucket, **session) == 403
    assert status(server, bucket, **assume_with_token(server, provider.token(policy=name))) == 200
    client(server)("idp", "openid", "remove", ALIAS, "guests")


def test_public_metrics_name_users_only_for_a_valid_token():
    with Server(drives=1, variables={"SARSEN_PROMETHEUS_AUTH_TYPE": "public"}) as server:
        name, s3 = new_user(server, "readwrite")
        token = client(server).records("admin", "prometheus", "generate", ALIAS)[0]["bearerToken"]

        def names_user(path="v2/metrics/node", **headers):
            s3.list_buckets()
            code, _, page = server.raw_request("GET", f"/minio/{path}", headers=headers)
            assert code == 200
            return name in page.decode()

        wait_until("the user has a series", lambda: names_user(Authorization=f"Bearer {token}"))
        assert not any(map(names_user, ["v2/metrics/node", "v2/metrics/cluster", "metrics/v3", "prometheus/metrics"]))
        assert not names_user(Authorization=f"Bearer {token[:-8]}")
