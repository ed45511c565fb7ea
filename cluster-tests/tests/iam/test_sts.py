"""Temporary credentials from boto3 and minio-py, used with the S3 and admin APIs."""

import json

from minio import Minio
from minio.credentials import AssumeRoleProvider

from harness import REGION, SECRET, Server, assert_equal, assert_error, mac, sha256, sign, signing_key
from harness.encryption import assert_not_on_disk
from harness.iam import admin, assert_admin_error, new_service_account, new_user, policy, statement
from harness.scenarios import iam as scenarios
from harness.sts import ROLE, assume, session_admin, sts_client


def test_invalid_assume_role_requests_are_rejected(server):
    name, _ = new_user(server, "readwrite")
    assert_error("InvalidClientTokenId", sts_client(server, "nobody").assume_role, **ROLE)
    assert_error("SignatureDoesNotMatch", sts_client(server, name, "wrong").assume_role, **ROLE)
    for params, code in [
        ({"DurationSeconds": 31_536_001}, "InvalidParameterValue"),
        ({"Policy": "{}"}, "MalformedPolicyDocument"),
        ({"Policy": " " * 2049}, "InvalidParameterValue"),
        ({"Policy": json.dumps(policy(statement("Allow", ["s3:Fly"], "*")))}, "MalformedPolicyDocument"),
        ({"PolicyArns": [{"arn": "arn:aws:iam::aws:policy/x"}]}, "NotImplemented"),
    ]:
        assert_error(code, sts_client(server, name, SECRET).assume_role, **ROLE, **params)
    # Neither a session nor a service account can call AssumeRole.
    session, (key, secret) = assume(server, name, SECRET), new_service_account(admin(server, name, SECRET))
    assert_error("AccessDenied", sts_client(server, **session).assume_role, **ROLE)
    assert_error("AccessDenied", sts_client(server, key, secret).assume_role, **ROLE)
    assert_error("NotImplemented", sts_client(server).assume_role_with_web_identity, **ROLE, WebIdentityToken="abcd")
    form = "Action=AssumeRole&Version=2011-06-15"
    kind = {"content-type": "application/x-www-form-urlencoded"}
    for label, headers, status, code in [
        ("an anonymous request", kind, 403, "AccessDenied"),
        (
            "signed for S3",
            sign("POST", server.address, "/", "", kind, form.encode()),
            400,
            "AuthorizationHeaderMalformed",
        ),
    ]:
        response = server.raw_request("POST", "/", form, headers)
        assert_equal(
            (response[0], f"<Code>{code}</Code>".encode() in response[2]), (status, True), f"{label}: {response[2]}"
        )


def test_session_is_limited_by_user_and_session_policy(server):
    scenarios.session_is_limited_by_user_and_session_policy(server)


def test_session_token_is_required_for_presigned_urls_and_streams(server):
    name, _ = new_user(server, "readwrite")
    session, bucket = assume(server, name, SECRET), server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=b"kept")
    for version in ("s3", "s3v4"):
        link = server.client(**session, signature_version=version).generate_presigned_url(
            "get_object", {"Bucket": bucket, "Key": "k"}, 60
        )
        link = link.removeprefix(server.endpoint)
        assert_equal(server.raw_request("GET", link)[::2], (200, b"kept"), version)
        token = next(part for part in link.partition("?")[2].split("&") if "token" in part.lower())
        assert_equal(
            server.raw_request("GET", link.replace(f"&{token}", ""))[0],
            403,
            f"{version}: status without the session token",
        )
        assert_equal(
            server.raw_request("GET", link.replace(token, f"{token}x"))[0],
            403,
            f"{version}: status with a modified session token",
        )
    mode, data = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", b"in chunks"
    path, headers = (
        f"/{bucket}/streamed",
        {"x-amz-decoded-content-length": f"{len(data)}", "x-amz-security-token": session["token"]},
    )
    signed = sign(
        "PUT", server.address, path, "", headers, b"", payload_hash=mode, user=session["user"], secret=session["secret"]
    )
    stamp, previous, text = signed["x-amz-date"], signed["authorization"].rpartition("=")[2], b""
    for piece in (data, b""):
        lines = [
            "AWS4-HMAC-SHA256-PAYLOAD",
            stamp,
            f"{stamp[:8]}/{REGION}/s3/aws4_request",
            previous,
            sha256(b""),
            sha256(piece),
        ]
        previous = mac(signing_key(stamp[:8], session["secret"]), "\n".join(lines)).hex()
        text += b"%x;chunk-signature=%s\r\n%s\r\n" % (len(piece), previous.encode(), piece)
    assert_equal(
        server.raw_request("PUT", path, text.replace(b"in chunks", b"in_chunks"), signed)[0],
        403,
        "status of a streaming PUT with a modified chunk",
    )
    assert_equal(server.raw_request("PUT", path, text, signed)[0], 200, "status of a streaming PUT")
    assert_equal(server.client().get_object(Bucket=bucket, Key="streamed")["Body"].read(), data, "streamed content")


def test_session_ends_on_user_removal_or_revocation(server):
    scenarios.session_ends_on_user_removal_or_revocation(server)


def test_session_has_its_users_admin_rights_but_no_self_service(server):
    admin_user, _ = new_user(server, "consoleAdmin")
    name, _ = new_user(server, "readwrite")
    session = assume(server, admin_user, SECRET)
    full_access, headers = session_admin(server, session), {"x-amz-security-token": session["token"]}
    exported = server.signed_request(
        "GET", "/minio/admin/v3/export-iam", headers=headers, user=session["user"], secret=session["secret"]
    )
    assert_equal(exported[0], 403, "status of export-iam with a session")
    assert_equal("secretKey" in json.loads(full_access.user_list())[name], False, "the user list contains a secret key")
    own = assume(server, name, SECRET)
    session = session_admin(server, own)
    for call, arguments in [
        (session.user_add, (own["user"], SECRET)),
        (session.user_add, (name, "taken-over")),
        (session.user_info, (name,)),
        (session.add_service_account, ()),
        (session.list_service_account, ("",)),
    ]:
        assert_admin_error("AccessDenied", call, *arguments)
    lister = session_admin(
        server,
        assume(
            server, admin_user, SECRET, Policy=json.dumps(policy({"Effect": "Allow", "Action": ["admin:ListUsers"]}))
        ),
    )
    lister.user_list()
    assert_admin_error("AccessDenied", lister.user_remove, name)
    assert_admin_error("AccessDenied", lister.add_service_account)


def test_sessions_survive_a_kill_and_are_bound_to_their_deployment():
    with Server(drives=1) as server, Server(drives=1) as other_server:
        name, _ = new_user(server, "readwrite")
        sessions = [assume(server), assume(server, name, SECRET)]
        server.kill()
        server.start()
        for session in sessions:
            server.client(**session).list_buckets()
            assert_error("InvalidTokenId", other_server.client(**session).list_buckets)
            assert_not_on_disk(server, session["secret"].encode())


def test_minio_py_and_awscli_obtain_sessions(server):
    name, _ = new_user(server, "readwrite")
    provider = AssumeRoleProvider(
        sts_endpoint=server.endpoint,
        access_key=name,
        secret_key=SECRET,
        region=REGION,
        policy=json.dumps(policy(statement("Allow", ["s3:ListAllMyBuckets"], "*"))),
    )
    client = Minio(endpoint=server.address, credentials=provider, secure=False, region=REGION)
    client.list_buckets()
    session = provider.retrieve()
    assert_equal(
        (len(session.secret_key), session.is_expired()), (40, False), "secret key length and expiry of the session"
    )
    output = server.tool(
        "aws",
        "sts",
        "assume-role",
        "--role-arn",
        ROLE["RoleArn"],
        "--role-session-name",
        "any",
        "--duration-seconds",
        "900",
    )
    credentials = json.loads(output)["Credentials"]
    server.client(
        user=credentials["AccessKeyId"], secret=credentials["SecretAccessKey"], token=credentials["SessionToken"]
    ).list_buckets()
