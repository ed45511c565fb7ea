"""Policies written for AWS: users limited to a prefix, and elements that exist only there."""

import json

import pytest
from minio import Minio
from minio.error import MinioAdminException

from harness import SECRET, assert_error
from harness.iam import new_policy, new_user, policy, statement
from harness.sts import ROLE, sts_client

ACCOUNT = {"AWS": "arn:aws:iam::123456789012:root"}


def statuses(server, user, *requests):
    """Returns the status of each request, given as `METHOD TARGET`."""

    def status(method, target):
        path, _, query = target.partition("?")
        return server.signed_request(method, path, query=query, user=user, secret=SECRET)[0]

    return [status(*request.split()) for request in requests]


@pytest.mark.parametrize(
    "condition",
    [
        {"StringLike": {"s3:prefix": "ann/*"}},
        {"StringEquals": {"s3:prefix": "ann/", "s3:delimiter": "/"}},
    ],
)
def test_prefix_user_finds_the_bucket_and_missing_keys(server, condition):
    bucket, other = server.bucket(), server.bucket()
    objects = statement("Allow", ["s3:GetObject", "s3:PutObject"], f"{bucket}/*", f"{other}/*")
    listing = statement("Allow", "s3:ListBucket", bucket, Condition=condition)
    user, s3 = new_user(server, new_policy(server, objects, listing))
    assert [item["Name"] for item in s3.list_buckets()["Buckets"]] == [bucket]
    assert Minio(server.address, access_key=user, secret_key=SECRET, secure=False).bucket_exists(bucket)
    assert statuses(server, user, f"HEAD /{bucket}/ann/none", f"GET /{bucket}/ann/none") == [404, 404]
    hidden = [f"GET /{bucket}", f"GET /{bucket}?prefix=bob%2F", f"HEAD /{bucket}/bob/none", f"HEAD /{bucket}/ann"]
    hidden += [f"HEAD /{other}", f"GET /{other}?location", f"HEAD /{other}/ann/none"]
    assert statuses(server, user, *hidden) == [403] * len(hidden)
    # The permission on the source decides, not that on the target.
    assert_error("NoSuchKey", s3.copy_object, Bucket=other, Key="k", CopySource=f"{bucket}/ann/none")
    assert_error("AccessDenied", s3.copy_object, Bucket=bucket, Key="ann/k", CopySource=f"{other}/ann/none")


def test_deny_still_hides_the_bucket_and_missing_keys(server):
    bucket = server.bucket()
    listing = statement("Allow", "s3:ListBucket", bucket, Condition={"StringLike": {"s3:prefix": "ann/*"}})
    allow = new_policy(server, statement("Allow", "s3:GetObject", f"{bucket}/*"), listing)
    requests = f"HEAD /{bucket}", f"GET /{bucket}?location", f"HEAD /{bucket}/ann/none"
    for denied, expected in [("s3:ListBucket", [403, 403, 403]), ("s3:GetBucketLocation", [200, 403, 404])]:
        user, _ = new_user(server, allow, new_policy(server, statement("Deny", denied, bucket)))
        assert statuses(server, user, *requests) == expected, denied


def test_rclone_copies_into_a_prefix(server, tmp_path):
    bucket = server.bucket()
    listing = statement("Allow", "s3:ListBucket", bucket, Condition={"StringLike": {"s3:prefix": "ann/*"}})
    objects = statement("Allow", ["s3:GetObject", "s3:PutObject"], f"{bucket}/ann/*")
    user, s3 = new_user(server, new_policy(server, objects, listing))
    (tmp_path / "a").write_text("data")
    credentials = {"RCLONE_CONFIG_S_ACCESS_KEY_ID": user, "RCLONE_CONFIG_S_SECRET_ACCESS_KEY": SECRET}
    server.tool("rclone", "copy", "--s3-no-check-bucket", tmp_path / "a", f"s:{bucket}/ann/dir", **credentials)
    assert s3.get_object(Bucket=bucket, Key="ann/dir/a")["Body"].read() == b"data"


def test_aws_principals_grant_nothing_but_an_account_can_be_denied(server):
    root, bucket = server.client(), server.bucket()
    root.put_object(Bucket=bucket, Key="k")
    (powerless, _), (reader, _) = new_user(server), new_user(server, "readonly")

    def put(effect, principal, **elements):
        document = policy(statement(effect, "s3:GetObject", f"{bucket}/*", Principal=principal, **elements))
        root.put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
        users = [statuses(server, user, f"GET /{bucket}/k")[0] for user in (powerless, reader)]
        return [server.raw_request("GET", f"/{bucket}/k")[0], *users]

    role = {"AWS": "arn:aws:iam::123456789012:role/app"}
    for principal in (ACCOUNT, role, {"Service": "cloudfront.amazonaws.com"}):
        assert put("Allow", principal) == [403, 403, 200], principal
    outside_vpc = {"StringNotEquals": {"aws:SourceVpce": "vpce-1"}}
    assert put("Allow", "*", Condition=outside_vpc) == [403, 403, 200]
    assert put("Deny", "*", Condition=outside_vpc) == [403, 403, 403]
    assert put("Deny", ACCOUNT) == [403, 403, 403]
    assert_error("MalformedPolicy", put, "Deny", role)
    assert_error("MalformedPolicy", put, "Deny", "*", Condition={"StringEquals": {"aws:SourceVpce": "vpce-1"}})


def test_session_policy_may_have_statements_for_aws_kms(server):
    bucket, (user, _) = server.bucket(), new_user(server, "readwrite")
    kms = {
        "Effect": "Allow",
        "Action": ["kms:Decrypt", "kms:DescribeKey", "kms:GenerateDataKey*"],
        "Resource": "arn:aws:kms:us-east-1:123456789012:key/*",
        "Condition": {"StringLike": {"kms:ViaService": "s3.*.amazonaws.com", "kms:EncryptionContext:aws:s3:arn": "*"}},
    }
    document = json.dumps(policy(statement("Allow", "s3:PutObject", f"{bucket}/table/*"), kms))
    keys = sts_client(server, user, SECRET).assume_role(**ROLE, Policy=document)["Credentials"]
    s3 = server.client(keys["SecretAccessKey"], keys["AccessKeyId"], keys["SessionToken"])
    s3.put_object(Bucket=bucket, Key="table/k")
    assert_error("AccessDenied", s3.put_object, Bucket=bucket, Key="k")


def test_excluding_iam_actions_does_not_grant_administration(server):
    power_user = {"Effect": "Allow", "NotAction": ["iam:*"], "Resource": "*"}
    for statements in ([power_user], [statement("Allow", "*", "*"), statement("Deny", "iam:*", "*")]):
        with pytest.raises(MinioAdminException, match="Excluding iam"):
            new_policy(server, *statements)
    user, _ = new_user(server, new_policy(server, {**power_user, "NotAction": ["iam:*", "admin:*"]}))
    assert statuses(server, user, "GET /", "GET /minio/admin/v3/list-users") == [200, 403]
