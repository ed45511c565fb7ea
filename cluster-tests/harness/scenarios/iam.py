"""IAM scenarios that run against both a single node and a cluster."""

import json

from harness import MIB, SECRET, USER, assert_equal, assert_error, body
from harness.iam import (
    NUMBERS,
    admin,
    admin_get_encrypted,
    assert_admin_error,
    new_policy,
    new_service_account,
    new_user,
    policy,
    statement,
)
from harness.identity_providers import to_session as session_of
from harness.sts import ROLE, assume, revoke_user_sessions, sts_client


def user_access_follows_policy_and_status(server):
    root, s3, bucket = admin(server), server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    name, user = new_user(server)
    read = {"Bucket": bucket, "Key": "k"}
    assert_error("AccessDenied", user.get_object, **read)
    assert_error("AccessDenied", user.list_buckets)
    assert_error("SignatureDoesNotMatch", server.client(user=name, secret="wrong").get_object, **read)
    root.policy_set("readonly", user=name)
    assert_equal(user.get_object(**read)["Body"].read(), b"kept", "GET with the readonly policy")
    assert_error("AccessDenied", user.put_object, **read, Body=b"x")
    assert_error("AccessDenied", user.list_objects_v2, Bucket=bucket)
    # Without ListBucket, a missing key must be indistinguishable from a forbidden one.
    assert_error("AccessDenied", user.get_object, Bucket=bucket, Key="none")
    root.policy_set("readwrite", user=name)
    data = body("user", 6_000_000)
    user.put_object(**read, Body=data)
    assert_equal(
        user.get_object(**read)["Body"].read() == data, True, "GET returns what was written with the readwrite policy"
    )
    assert_equal(
        bucket in [item["Name"] for item in user.list_buckets()["Buckets"]],
        True,
        "ListBuckets with the readwrite policy includes the bucket",
    )
    link = user.generate_presigned_url("get_object", read, 60).removeprefix(server.endpoint)
    assert_equal(server.raw_request("GET", link)[0], 200, "status of a presigned GET")
    root.user_disable(name)
    assert_error("InvalidAccessKeyId", user.get_object, **read)
    assert_equal(server.raw_request("GET", link)[0], 403, "status of a presigned GET after the user was disabled")
    assert_equal(json.loads(root.user_info(name))["status"], "disabled", "status of the disabled user")
    root.user_enable(name)
    user.head_object(**read)
    root.user_add(name, "another-secret")
    assert_error("SignatureDoesNotMatch", user.get_object, **read)
    again = server.client(user=name, secret="another-secret")
    again.head_object(**read)
    info = json.loads(root.user_list())[name]
    assert_equal(
        (info["policyName"], info["status"], "secretKey" in info),
        ("readwrite", "enabled", False),
        "policy, status and presence of the secret key in the user list",
    )
    root.user_remove(name)
    assert_error("InvalidAccessKeyId", again.get_object, **read)
    assert_equal(name in json.loads(root.user_list()), False, "the user list contains the removed user")


def minio_example_policies_work_as_documented(server):
    """The example of MinIO's manual: Operations, Auditing and Admin, with a group that denies."""
    root, finance, audit, other = admin(server), *(server.bucket() for _ in range(3))
    for bucket in (finance, audit, other):
        server.client().put_object(Bucket=bucket, Key="k", Body=b"x")
    full_access = ["s3:*"], finance, f"{finance}/*"
    read_access = ["s3:GetObject", "s3:ListBucket", "s3:GetBucketLocation"], audit, f"{audit}/*"
    (operations, operator), (auditing, auditor) = new_user(server), new_user(server)
    root.policy_set(
        new_policy(server, statement("Allow", *full_access), statement("Allow", ["s3:PutObject"], f"{audit}/*")),
        user=operations,
    )
    root.policy_set(new_policy(server, statement("Allow", *read_access)), user=auditing)
    _, manager = new_user(server, new_policy(server, {"Effect": "Allow", "Action": ["admin:*"]}))

    def allowed_calls(s3, bucket):
        calls = {
            "read": lambda: s3.get_object(Bucket=bucket, Key="k"),
            "write": lambda: s3.put_object(Bucket=bucket, Key="k", Body=b"x"),
            "list": lambda: s3.list_objects_v2(Bucket=bucket),
        }
        allowed = set()
        for name, call in calls.items():
            try:
                call()
                allowed.add(name)
            except s3.exceptions.ClientError as error:
                assert_equal(error.response["Error"]["Code"], "AccessDenied", name)
        return allowed

    everything = {"read", "write", "list"}
    for identity, s3, expected in [
        ("Operations", operator, (everything, {"write"}, set())),
        ("Auditing", auditor, (set(), {"read", "list"}, set())),
        ("Admin", manager, (set(), set(), set())),
    ]:
        assert_equal(tuple(allowed_calls(s3, bucket) for bucket in (finance, audit, other)), expected, identity)
    assert_equal(
        [item["Name"] for item in auditor.list_buckets()["Buckets"]], [audit], "buckets listed for the Auditing user"
    )
    group = f"group-{next(NUMBERS)}"
    root.group_add(group, [operations, auditing])
    root.policy_set(new_policy(server, statement("Deny", ["s3:PutObject", "s3:GetObject"], f"{audit}/*")), group=group)
    assert_equal(
        (allowed_calls(operator, audit), allowed_calls(auditor, audit)),
        (set(), {"list"}),
        "allowed calls with a group Deny policy",
    )
    root.group_disable(group)
    assert_equal(
        (allowed_calls(operator, audit), allowed_calls(auditor, audit)),
        (set(), {"list"}),
        "allowed calls after the group with the Deny policy was disabled",
    )


def bucket_policy_allows_and_denies_users(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    (eve, grantee), (_, writer) = new_user(server), new_user(server, "readwrite")

    def set_policy(effect, principal, action):
        resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
        statements = [{"Effect": effect, "Principal": principal, "Action": action, "Resource": resources}]
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))

    set_policy("Allow", {"AWS": [f"arn:aws:iam::123456789012:user/{eve}"]}, "s3:*")
    grantee.get_object(Bucket=bucket, Key="k")
    assert_error("AccessDenied", grantee.put_bucket_policy, Bucket=bucket, Policy="{}")
    set_policy("Deny", "*", "s3:PutObject")
    assert_error("AccessDenied", grantee.get_object, Bucket=bucket, Key="k")
    assert_error("AccessDenied", writer.put_object, Bucket=bucket, Key="k", Body=b"y")
    writer.get_object(Bucket=bucket, Key="k")
    s3.put_object(Bucket=bucket, Key="k", Body=b"root is not denied")


def attached_policy_can_be_updated_but_not_removed(server):
    root, bucket = admin(server), server.bucket()
    home = new_policy(server, statement("Allow", ["s3:PutObject"], bucket + "/${aws:username}/*"))
    name, user = new_user(server, home)
    user.put_object(Bucket=bucket, Key=f"{name}/k", Body=b"x")
    assert_error("AccessDenied", user.put_object, Bucket=bucket, Key="another/k", Body=b"x")
    assert_admin_error("XMinioIAMPolicyInUse", root.policy_remove, home)
    root.policy_add(home, policy=policy(statement("Allow", ["s3:PutObject"], f"{bucket}/another/*")))
    assert_error("AccessDenied", user.put_object, Bucket=bucket, Key=f"{name}/k", Body=b"x")
    user.put_object(Bucket=bucket, Key="another/k", Body=b"x")
    assert_equal(
        json.loads(root.policy_info(home))["Statement"][0]["Resource"],
        [f"arn:aws:s3:::{bucket}/another/*"],
        "updated policy",
    )
    built_in = {"readonly", "readwrite", "writeonly", "diagnostics", "consoleAdmin"}
    assert_equal(
        built_in | {home} <= set(json.loads(root.policy_list())),
        True,
        "the policy list contains built-in and new policies",
    )
    assert_admin_error("XMinioAdminPolicyChangeAlreadyApplied", root.attach_policy, [home], user=name)
    assert_equal(
        json.loads(root.attach_policy([home, "readonly"], user=name))["policiesAttached"],
        ["readonly"],
        "attached policies",
    )
    user.get_object(Bucket=bucket, Key="another/k")
    entities = json.loads(root.get_policy_entities([name], [], [home]))
    assert_equal(entities["userMappings"], [{"user": name, "policies": [home, "readonly"]}], "user mappings")
    assert_equal(entities["policyMappings"], [{"policy": home, "users": [name], "groups": []}], "policy mappings")
    assert_equal(json.loads(root.detach_policy([home], user=name))["policiesDetached"], [home], "detached policies")
    assert_error("AccessDenied", user.put_object, Bucket=bucket, Key="another/k", Body=b"x")
    root.policy_remove(home)
    assert_admin_error("XMinioAdminNoSuchPolicy", root.policy_info, home)


def group_grants_access_until_member_is_removed(server):
    root, group = admin(server), f"group-{next(NUMBERS)}"
    name, user = new_user(server)
    assert_admin_error("XMinioAdminNoSuchUser", root.group_add, group, [name, "nobody"])
    assert_admin_error("XMinioAdminNoSuchGroup", root.group_info, group)
    root.group_add(group, [name])
    assert_admin_error("XMinioAdminNoSuchPolicy", root.attach_policy, ["none"], group=group)
    root.attach_policy(["readwrite"], group=group)
    user.list_buckets()
    result = json.loads(root.group_info(group))
    assert_equal(
        [result[key] for key in ("name", "status", "members", "policy")],
        [group, "enabled", [name], "readwrite"],
        "group info",
    )
    assert_equal(json.loads(root.user_info(name))["memberOf"], [group], "the user's groups")
    assert_equal(group in json.loads(root.group_list()), True, "the group list contains the group")
    assert_admin_error("XMinioAdminGroupNotEmpty", root.group_remove, group)
    root.group_remove(group, [name])
    assert_error("AccessDenied", user.list_buckets)
    root.group_remove(group)
    assert_admin_error("XMinioAdminNoSuchGroup", root.group_info, group)


def service_account_is_limited_by_parent_policy(server):
    root, bucket = admin(server), server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=b"kept")
    name, _ = new_user(server, "readwrite")
    owner = admin(server, name, SECRET)
    for wrong, code in [
        ({"access_key": "a\tbc", "secret_key": SECRET}, "XMinioAdminInvalidAccessKey"),
        ({"access_key": "abcd", "secret_key": "short"}, "XMinioAdminInvalidSecretKey"),
        ({"access_key": name, "secret_key": SECRET}, "XMinioIAMServiceAccountNotAllowed"),
        ({"access_key": USER, "secret_key": SECRET}, "XMinioInvalidIAMCredentials"),
        ({"policy": {"Version": "1"}}, "XMinioMalformedIAMPolicy"),
        ({"expiration": "2020-01-01T00:00:00Z"}, "XMinioAdminInvalidArgument"),
    ]:
        assert_admin_error(code, owner.add_service_account, **wrong)
    key, secret = new_service_account(
        owner, name="backup", policy=policy(statement("Allow", ["s3:GetObject", "s3:DeleteBucket", "admin:*"], "*"))
    )
    service_account = server.client(user=key, secret=secret)
    assert_equal(
        service_account.get_object(Bucket=bucket, Key="k")["Body"].read(), b"kept", "action allowed by both policies"
    )
    assert_error("AccessDenied", service_account.put_object, Bucket=bucket, Key="k", Body=b"x")
    # Otherwise it could create a service account with more privileges.
    for call in (admin(server, key, secret).add_service_account, admin(server, key, secret).list_service_account):
        assert_admin_error("AccessDenied", call, **({"user": ""} if "list" in call.__name__ else {}))
    assert_admin_error("AccessDenied", admin(server, key, secret).user_add, name, "taken-over")
    owner.update_service_account(
        access_key=key, policy=policy(statement("Allow", ["s3:PutObject"], "*")), secret_key="another-secret"
    )
    assert_error("SignatureDoesNotMatch", service_account.put_object, Bucket=bucket, Key="k", Body=b"x")
    service_account = server.client(user=key, secret="another-secret")
    service_account.put_object(Bucket=bucket, Key="k", Body=b"x")
    assert_error("AccessDenied", service_account.get_object, Bucket=bucket, Key="k")
    result = json.loads(owner.get_service_account(key))
    assert_equal(
        [result[field] for field in ("parentUser", "accountStatus", "impliedPolicy", "name")],
        [name, "on", False, "backup"],
        "service account info",
    )
    assert_equal(
        [item["accessKey"] for item in json.loads(owner.list_service_account(""))["accounts"]],
        [key],
        "service accounts of the user",
    )
    root.policy_set("readonly", user=name)
    assert_error("AccessDenied", service_account.put_object, Bucket=bucket, Key="k", Body=b"x")
    root.policy_set("readwrite", user=name)
    for disable, enable in [
        (
            lambda: owner.update_service_account(access_key=key, status="off"),
            lambda: owner.update_service_account(access_key=key, status="on"),
        ),
        (lambda: root.user_disable(name), lambda: root.user_enable(name)),
    ]:
        disable()
        assert_error("InvalidAccessKeyId", service_account.put_object, Bucket=bucket, Key="k", Body=b"x")
        enable()
        service_account.put_object(Bucket=bucket, Key="k", Body=b"x")
    other, other_secret = new_service_account(owner)
    owner.delete_service_account(other)
    assert_error("InvalidAccessKeyId", server.client(user=other, secret=other_secret).list_buckets)
    assert_admin_error("XMinioInvalidIAMCredentials", root.get_service_account, other)
    root.user_remove(name)
    assert_error("InvalidAccessKeyId", service_account.put_object, Bucket=bucket, Key="k", Body=b"x")


def assume_with_revoke_type(server, name, kind):
    """Adds MinIO's TokenRevokeType parameter, which boto3 does not support."""
    sts = sts_client(server, name, SECRET)
    sts.meta.events.register(
        "before-call.sts.AssumeRole", lambda params, **_: params["body"].update(TokenRevokeType=kind)
    )
    return session_of(sts.assume_role(**ROLE)["Credentials"])


def session_request(server, session, method, path, query=""):
    return server.signed_request(
        method,
        path,
        query=query,
        headers={"x-amz-security-token": session["token"]},
        user=session["user"],
        secret=session["secret"],
    )[0]


def revoke(server, query, realm="builtin"):
    return server.signed_request("POST", f"/minio/admin/v3/revoke-tokens/{realm}", query=query)[0]


def sessions_are_listed_and_revoked_by_type(server):
    name, other = (new_user(server, "readwrite")[0] for _ in range(2))
    web, batch, plain, foreign = (
        assume_with_revoke_type(server, name, "web"),
        assume_with_revoke_type(server, name, "batch"),
        assume(server, name, SECRET),
        assume_with_revoke_type(server, other, "web"),
    )

    def assert_active(*expected):
        listed = admin_get_encrypted(server, "list-access-keys-bulk", f"listType=sts-only&users={name}")[name][
            "stsKeys"
        ]
        assert_equal({key["accessKey"] for key in listed}, {one["user"] for one in expected}, "listed STS sessions")
        assert_equal(
            [one for one in (web, batch, plain, foreign) if session_request(server, one, "GET", "/") == 200],
            [*expected, foreign],
            "valid sessions",
        )

    assert_equal(
        [revoke(server, query) for query in ("", f"user={name}", f"user={name}&tokenRevokeType=web&fullRevoke=true")],
        [400] * 3,
        "statuses of ambiguous revocation requests",
    )
    assert_active(web, batch, plain)
    info = admin_get_encrypted(server, "temporary-account-info", f"accessKey={web['user']}")
    assert_equal(
        (info["parentUser"], json.loads(info["policy"])["Statement"][0]["Action"]),
        (name, ["s3:*"]),
        "session info",
    )
    assert_equal(revoke(server, f"user={name}&tokenRevokeType=web"), 204, "status of revocation by type")
    assert_active(batch, plain)
    assert_equal(
        session_request(server, batch, "POST", "/minio/admin/v3/revoke-tokens/builtin"),
        204,
        "status of a session's request to revoke itself",
    )
    web = assume_with_revoke_type(server, name, "web")
    assert_active(web, plain)
    assert_equal(revoke(server, f"user={name}&fullRevoke=true"), 204, "status of full revocation")
    assert_active()


def session_is_limited_by_user_and_session_policy(server):
    root, s3, bucket, other = admin(server), server.client(), server.bucket(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"kept")
    name, _ = new_user(server, "readwrite")
    full_access = server.client(**assume(server, name, SECRET))
    data = body("session", 6 * MIB)
    full_access.put_object(Bucket=bucket, Key="large", Body=data)
    assert_equal(
        full_access.get_object(Bucket=bucket, Key="large")["Body"].read() == data, True, "object written by a session"
    )
    narrow = assume(
        server,
        name,
        SECRET,
        Policy=json.dumps(
            policy(statement("Allow", ["s3:GetObject", "s3:PutBucketPolicy", "admin:*"], bucket, f"{bucket}/*"))
        ),
    )
    reader = server.client(**narrow)
    assert_equal(reader.get_object(Bucket=bucket, Key="k")["Body"].read(), b"kept", "action allowed by both policies")
    assert_error("AccessDenied", reader.put_object, Bucket=bucket, Key="k", Body=b"x")
    assert_error("AccessDenied", reader.list_objects_v2, Bucket=other)
    root.policy_set("writeonly", user=name)
    assert_error("AccessDenied", reader.get_object, Bucket=bucket, Key="k")
    assert_error("AccessDenied", full_access.get_object, Bucket=bucket, Key="k")
    full_access.put_object(Bucket=bucket, Key="k", Body=b"kept")


def session_ends_on_user_removal_or_revocation(server):
    root, (name, _) = admin(server), new_user(server, "readwrite")

    def new_session():
        session = server.client(**assume(server, name, SECRET))
        session.list_buckets()
        return session

    session = new_session()
    root.user_disable(name)
    assert_error("InvalidAccessKeyId", session.list_buckets)
    assert_error("InvalidClientTokenId", sts_client(server, name, SECRET).assume_role, **ROLE)
    root.user_enable(name)
    session.list_buckets()
    victim, _ = new_user(server, "readwrite")
    assert_equal(
        revoke_user_sessions(server, victim, user=name, secret=SECRET)[0],
        403,
        "status of revoking another user's sessions",
    )
    for identity in ({"user": name, "secret": SECRET}, {}):
        session = new_session()
        assert_equal(revoke_user_sessions(server, name, **identity), (204, b""), "response to the revocation")
        assert_error("InvalidTokenId", session.list_buckets)
    session = new_session()
    root.user_remove(name)
    assert_error("InvalidTokenId", session.list_buckets)
    root.user_add(name, SECRET)
    root.policy_set("readwrite", user=name)
    assert_error("InvalidTokenId", session.list_buckets)
    new_session()
