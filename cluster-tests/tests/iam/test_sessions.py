"""Listing, lifetime limits and revocation of sessions and service accounts."""

import contextlib
import datetime
import json

from minio.crypto import encrypt
from minio.error import MinioAdminException

from harness import SECRET, assert_equal, assert_error
from harness.iam import (
    admin,
    admin_get_encrypted,
    assert_admin_error,
    new_policy,
    new_service_account,
    new_user,
    policy,
    statement,
)
from harness.identity_providers import oidc_server, unsigned_sts
from harness.identity_providers import to_session as session_of
from harness.scenarios import iam as scenarios
from harness.scenarios.iam import revoke, session_request
from harness.sts import assume


def longer_than(seconds, key, *actions):
    return {"Effect": "Deny", "Action": actions, "Condition": {"NumericGreaterThan": {key: str(seconds)}}}


def test_sessions_are_listed_and_revoked_by_type(server):
    scenarios.sessions_are_listed_and_revoked_by_type(server)


def test_federated_sessions_are_limited_listed_and_revoked():
    with oidc_server() as (server, provider):
        short_sessions = new_policy(server, longer_than(1000, "sts:DurationSeconds", "sts:AssumeRoleWithWebIdentity"))
        form = {"WebIdentityToken": provider.token(policy=["readwrite", short_sessions]), "TokenRevokeType": "web"}
        assert_equal(
            unsigned_sts(server, "WebIdentity", **form)[1]["Code"],
            "AccessDenied",
            "error code for the default one-hour session duration",
        )
        ann = session_of(unsigned_sts(server, "WebIdentity", DurationSeconds=900, **form)[1])
        (listed,) = admin_get_encrypted(server, "idp/openid/list-access-keys-bulk", "all=true&listType=all")
        assert_equal(
            [(entry["ID"], entry["stsKeys"][0]["accessKey"]) for entry in listed["users"]],
            [("ann", ann["user"])],
            "listed OIDC sessions",
        )
        assert_equal(
            (
                session_request(server, ann, "GET", "/"),
                revoke(server, "user=ann&tokenRevokeType=web", "openid"),
                session_request(server, ann, "GET", "/"),
            ),
            (200, 204, 403),
            "statuses before, of and after the revocation",
        )


def test_policies_limit_session_and_service_account_lifetimes(server):
    bounds = new_policy(
        server,
        longer_than(1000, "sts:DurationSeconds", "sts:AssumeRole"),
        longer_than(7200, "svc:DurationSeconds", "admin:CreateServiceAccount"),
    )
    name, _ = new_user(server, "readwrite", bounds)
    assert_error("AccessDenied", assume, server, name, SECRET)
    assume(server, name, SECRET, DurationSeconds=900)
    own, now = admin(server, name, SECRET), datetime.datetime.now(datetime.UTC)
    near, far = ((now + datetime.timedelta(hours=hours)).strftime("%FT%TZ") for hours in (1, 3))
    assert_admin_error("AccessDenied", own.add_service_account)
    assert_admin_error("AccessDenied", own.add_service_account, expiration=far)
    assert_admin_error(
        "AccessDenied",
        own.update_service_account,
        access_key=new_service_account(own, expiration=near)[0],
        expiration=far,
    )


def test_service_account_inherits_parent_policy_when_its_own_is_removed(server):
    own, bucket = admin(server, new_user(server, "readwrite")[0], SECRET), server.bucket()
    key, secret = new_service_account(own, policy=policy(statement("Allow", ["s3:GetObject"], "*")))
    s3 = server.client(user=key, secret=secret)
    with contextlib.suppress(MinioAdminException):
        own.update_service_account(access_key=key, policy=policy())
    assert_error("AccessDenied", s3.list_objects_v2, Bucket=bucket)
    own.update_service_account(access_key=key, policy={"Statement": []})
    s3.list_objects_v2(Bucket=bucket)
    info = json.loads(own.get_service_account(key))
    assert_equal((info["impliedPolicy"], "s3:*" in info["policy"]), (True, True), "service account info")


def test_lifetime_limit_works_as_allow_or_deny(server):
    def bound(effect, operator):
        return new_policy(
            server,
            {
                "Effect": effect,
                "Action": "admin:CreateServiceAccount",
                "Condition": {operator: {"svc:DurationSeconds": "7200"}},
            },
        )

    other, now = new_user(server)[0], datetime.datetime.now(datetime.UTC)
    near, far = ((now + datetime.timedelta(hours=hours)).strftime("%FT%TZ") for hours in (1, 3))
    own = admin(server, new_user(server, bound("Deny", "NumericGreaterThanIfExists"))[0], SECRET)
    new_service_account(own, expiration=near)
    assert_admin_error("AccessDenied", own.add_service_account, expiration=far)
    admin_user = new_user(server, bound("Allow", "NumericLessThanIfExists"))[0]
    for end, want in ((near, 200), (far, 403)):
        document = encrypt(
            json.dumps({"targetUser": other, "accessKey": f"only-a-name-{want}", "expiration": end}).encode(), SECRET
        )
        assert_equal(
            server.signed_request(
                "PUT", "/minio/admin/v3/add-service-account", document, user=admin_user, secret=SECRET
            )[0],
            want,
            f"status of creating another user's service account that expires at {end}",
        )


def test_adding_a_disabled_user_needs_enable_permission_and_revokes_sessions(server):
    root, (name, _) = admin(server), new_user(server, "readwrite")
    session = server.client(**assume(server, name, SECRET))
    creator, _ = new_user(server, new_policy(server, {"Effect": "Allow", "Action": ["admin:CreateUser"]}))
    root.user_disable(name)
    assert_admin_error("AccessDenied", admin(server, creator, SECRET).user_add, name, "another-secret")
    root.user_add(name, "another-secret")
    assert_error("InvalidTokenId", session.list_buckets)
    server.client(**assume(server, name, "another-secret")).list_buckets()


def test_disabled_group_keeps_denying_and_stops_allowing(server):
    root, own, denied, shared = admin(server), server.bucket(), server.bucket(), server.bucket()
    name, user = new_user(server, new_policy(server, statement("Allow", ["s3:*"], own, denied)))
    restrictions = new_policy(server, statement("Deny", ["s3:*"], denied), statement("Allow", ["s3:*"], shared))
    root.group_add("contractors", [name])
    root.policy_set(f"{restrictions},readwrite", group="contractors")
    key, secret = new_service_account(admin(server, name, SECRET))
    clients = [user, server.client(secret, key), server.client(**assume(server, name, SECRET))]
    user.list_objects_v2(Bucket=shared)
    root.group_disable("contractors")
    for client in clients:
        client.list_objects_v2(Bucket=own)
        assert_error("AccessDenied", client.list_objects_v2, Bucket=denied)
        assert_error("AccessDenied", client.list_objects_v2, Bucket=shared)
