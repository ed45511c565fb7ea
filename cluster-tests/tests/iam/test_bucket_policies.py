"""Bucket policies and anonymous access."""

import json
from datetime import timedelta

from botocore import UNSIGNED

from harness import SECRET, Server, assert_equal, assert_error, body, sha256
from harness.iam import new_user

ANYONE = {"AWS": ["*"]}


def allow(actions, *resources, **kwargs):
    return {
        "Effect": "Allow",
        "Principal": ANYONE,
        "Action": actions,
        "Resource": [f"arn:aws:s3:::{name}" for name in resources],
        **kwargs,
    }


def put_policy(s3, bucket, *statements):
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))


def download_policy(bucket):
    """As `mc anonymous set download` writes it."""
    return allow(["s3:GetBucketLocation", "s3:ListBucket"], bucket), allow(["s3:GetObject"], f"{bucket}/*")


def anonymous_client(server):
    return server.client(signature_version=UNSIGNED)


def test_bucket_is_public_until_its_policy_is_deleted(server):
    s3, anonymous = server.client(), anonymous_client(server)
    bucket, data = server.bucket(s3), body("public", 300_000)
    s3.put_object(Bucket=bucket, Key="a/b", Body=data)
    assert_error("NoSuchBucketPolicy", s3.get_bucket_policy, Bucket=bucket)
    assert_error("AccessDenied", anonymous.get_object, Bucket=bucket, Key="a/b")
    put_policy(s3, bucket, *download_policy(bucket))
    assert_equal(
        json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"],
        list(download_policy(bucket)),
        "stored policy statements",
    )
    assert_equal(
        s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"], True, "IsPublic in the policy status"
    )
    assert_equal(
        anonymous.get_object(Bucket=bucket, Key="a/b")["Body"].read() == data,
        True,
        "content of an anonymous GET matches",
    )
    assert_equal(
        [item["Key"] for item in anonymous.list_objects_v2(Bucket=bucket)["Contents"]],
        ["a/b"],
        "keys in an anonymous listing",
    )
    copy = server.home / "copy"
    server.tool("aws", "s3", "cp", "--no-sign-request", f"s3://{bucket}/a/b", copy)
    assert_equal(copy.read_bytes() == data, True, "content downloaded anonymously by awscli matches")
    assert_error("NoSuchKey", anonymous.get_object, Bucket=bucket, Key="none")
    for call, params in [
        (anonymous.put_object, {"Key": "c", "Body": b"x"}),
        (anonymous.delete_object, {"Key": "a/b"}),
        (anonymous.get_bucket_policy, {}),
        (anonymous.copy_object, {"Key": "c", "CopySource": f"{bucket}/a/b"}),
        (anonymous.delete_bucket, {}),
    ]:
        assert_error("AccessDenied", call, Bucket=bucket, **params)
    assert_error("AccessDenied", anonymous.list_buckets)
    s3.delete_bucket_policy(Bucket=bucket)
    assert_error("AccessDenied", anonymous.get_object, Bucket=bucket, Key="a/b")
    assert s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"] == {"IsPublic": False}


def test_get_object_permission_covers_only_the_current_version(server):
    s3, anonymous = server.client(), anonymous_client(server)
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    s3.put_bucket_versioning(Bucket=params["Bucket"], VersioningConfiguration={"Status": "Enabled"})
    old, current = (s3.put_object(Body=data, **params)["VersionId"] for data in (b"old", b"current"))
    assert_error("AccessDenied", anonymous.get_object, VersionId=current, **params)
    put_policy(s3, params["Bucket"], *download_policy(params["Bucket"]))
    assert_equal(anonymous.get_object(VersionId=current, **params)["Body"].read(), b"current")
    assert_error("AccessDenied", anonymous.get_object, VersionId=old, **params)
    marker = s3.delete_object(**params)["VersionId"]
    assert_error("AccessDenied", anonymous.get_object, VersionId=current, **params)
    s3.delete_object(VersionId=marker, **params)
    objects = f"{params['Bucket']}/*"
    put_policy(
        s3, params["Bucket"], *download_policy(params["Bucket"]), allow("s3:GetObjectVersion", objects, Effect="Deny")
    )
    assert_error("AccessDenied", anonymous.get_object, VersionId=current, **params)
    # A Deny on an object also covers its versions.
    put_policy(
        s3,
        params["Bucket"],
        allow("s3:*", objects),
        allow(["s3:GetObject", "s3:DeleteObject", "s3:GetObjectTagging"], objects, Effect="Deny"),
    )
    for call in (anonymous.get_object, anonymous.delete_object, anonymous.get_object_tagging):
        assert_error("AccessDenied", call, VersionId=old, **params)
    response = anonymous.delete_objects(Bucket=params["Bucket"], Delete={"Objects": [{"Key": "k", "VersionId": old}]})
    assert_equal(
        [error["Code"] for error in response["Errors"]],
        ["AccessDenied"],
        "error codes of DeleteObjects for a denied version",
    )


def test_policy_allows_anonymous_writes_without_reads(server):
    s3, anonymous = server.client(), anonymous_client(server)
    bucket, other = server.bucket(s3), server.bucket(s3)
    s3.put_object(Bucket=other, Key="private", Body=b"private")
    put_policy(s3, bucket, allow("s3:PutObject", f"{bucket}/in/*"), allow("s3:GetObject", f"{bucket}/in/public*"))
    anonymous.put_object(Bucket=bucket, Key="in/k", Body=b"dropped")
    assert_equal(s3.get_object(Bucket=bucket, Key="in/k")["Body"].read(), b"dropped", "uploaded content")
    assert_error("AccessDenied", anonymous.put_object, Bucket=bucket, Key="out", Body=b"x")
    assert_error("AccessDenied", anonymous.get_object, Bucket=bucket, Key="in/k")
    # Without ListBucket, a missing key must be indistinguishable from a forbidden one.
    assert_error("AccessDenied", anonymous.get_object, Bucket=bucket, Key="in/public-none")
    assert_error("AccessDenied", anonymous.copy_object, Bucket=bucket, Key="in/copy", CopySource=f"{other}/private")


def test_anonymous_user_cannot_change_a_public_policy(server):
    s3, anonymous = server.client(), anonymous_client(server)
    bucket = server.bucket(s3)
    put_policy(s3, bucket, allow("s3:*", bucket), allow("s3:*", f"{bucket}/*"))
    assert_equal(anonymous.list_objects_v2(Bucket=bucket)["KeyCount"], 0, "key count of an anonymous listing")
    original = s3.get_bucket_policy(Bucket=bucket)["Policy"]
    assert_error("AccessDenied", anonymous.put_bucket_policy, Bucket=bucket, Policy=original)
    assert_error("AccessDenied", anonymous.delete_bucket_policy, Bucket=bucket)
    assert_error("AccessDenied", anonymous.get_bucket_policy, Bucket=bucket)
    assert_equal(s3.get_bucket_policy(Bucket=bucket)["Policy"], original, "policy after the rejected changes")


def test_policy_conditions_are_evaluated(server):
    s3, anonymous = server.client(), anonymous_client(server)
    bucket = server.bucket(s3)
    for key in ("open/a", "closed/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")

    def listing(prefix, **conditions):
        put_policy(s3, bucket, allow("s3:ListBucket", bucket, Condition=conditions))
        return anonymous.list_objects_v2(Bucket=bucket, Prefix=prefix)["KeyCount"]

    assert_equal(
        listing("open/", StringLike={"s3:prefix": "open/*"}), 1, "key count with a matching s3:prefix condition"
    )
    assert_error("AccessDenied", listing, "closed/", StringLike={"s3:prefix": "open/*"})
    assert_equal(
        listing("", IpAddress={"aws:SourceIp": ["127.0.0.0/8", "10.0.0.0/8"]}),
        2,
        "key count with a matching aws:SourceIp condition",
    )
    assert_error("AccessDenied", listing, "", IpAddress={"aws:SourceIp": "203.0.113.0/24"})
    assert_error("AccessDenied", listing, "", Bool={"aws:SecureTransport": "true"})
    assert_error("AccessDenied", listing, "", DateLessThan={"aws:CurrentTime": "2020-01-01T00:00:00Z"})
    assert_error("AccessDenied", listing, "", Bool={"aws:MultiFactorAuthPresent": "true"})
    assert_error("MalformedPolicy", listing, "", Bool={"aws:NoSuchKey": "true"})


def test_tag_conditions_control_reads_and_writes(server):
    s3, anonymous, bucket = server.client(), anonymous_client(server), server.bucket()
    public, labelled = {"s3:ExistingObjectTag/open": "yes"}, {"s3:RequestObjectTag/by": "anyone"}
    put_policy(
        s3,
        bucket,
        allow(["s3:GetObject", "s3:DeleteObject"], f"{bucket}/*", Condition={"StringEquals": public}),
        allow(["s3:PutObject", "s3:PutObjectTagging"], f"{bucket}/*", Condition={"StringEquals": labelled}),
    )
    s3.put_object(Bucket=bucket, Key="open", Body=b"x", Tagging="open=yes")
    s3.put_object(Bucket=bucket, Key="closed", Body=b"x", Tagging="open=no")
    assert_equal(anonymous.get_object(Bucket=bucket, Key="open")["Body"].read(), b"x", "object with the matching tag")
    assert_error("AccessDenied", anonymous.get_object, Bucket=bucket, Key="closed")
    assert_error("AccessDenied", anonymous.put_object, Bucket=bucket, Key="new", Body=b"x")
    anonymous.put_object(Bucket=bucket, Key="new", Body=b"x", Tagging="by=anyone")
    # A copy requires read access to its source.
    for key, code in [("closed", "AccessDenied"), ("open", None)]:
        copy = {
            "Bucket": bucket,
            "Key": "copy",
            "CopySource": f"{bucket}/{key}",
            "TaggingDirective": "REPLACE",
            "Tagging": "by=anyone",
        }
        assert_error(code, anonymous.copy_object, **copy) if code else anonymous.copy_object(**copy)
    for value, code in [("me", "AccessDenied"), ("anyone", None)]:
        tags = {"Bucket": bucket, "Key": "closed", "Tagging": {"TagSet": [{"Key": "by", "Value": value}]}}
        assert_error(code, anonymous.put_object_tagging, **tags) if code else anonymous.put_object_tagging(**tags)
    deleted = anonymous.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "open"}, {"Key": "new"}]})
    assert_equal(
        ([item["Key"] for item in deleted["Deleted"]], [item["Key"] for item in deleted["Errors"]]),
        (["open"], ["new"]),
        "deleted and denied keys of DeleteObjects",
    )


def test_conditions_on_signature_and_headers_are_enforced(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    name, user = new_user(server, "readwrite")
    read = {"Bucket": bucket, "Key": "k"}
    put_policy(
        s3,
        bucket,
        {
            **allow("s3:GetObject", f"{bucket}/*", Condition={"StringNotEquals": {"s3:authType": "REST-HEADER"}}),
            "Effect": "Deny",
        },
    )
    user.get_object(**read)
    link = user.generate_presigned_url("get_object", read, 60).removeprefix(server.endpoint)
    assert_equal(
        server.raw_request("GET", link)[0], 403, "status of a presigned GET when only header authentication is allowed"
    )
    put_policy(
        s3,
        bucket,
        {
            **allow("s3:GetObject", f"{bucket}/*", Condition={"NumericGreaterThan": {"s3:signatureAge": "60000"}}),
            "Effect": "Deny",
        },
    )
    assert_equal(server.raw_request("GET", link)[0], 200, "status of a presigned GET within the signature age limit")
    for minutes, status in [(0, 200), (2, 403)]:
        signed = server.signed_request("GET", f"/{bucket}/k", user=name, secret=SECRET, age=timedelta(minutes=minutes))
        assert_equal(signed[0], status, f"status of a request signed {minutes} minutes ago")
    put_policy(
        s3,
        bucket,
        {
            **allow("s3:PutObject", f"{bucket}/*", Condition={"Null": {"s3:x-amz-server-side-encryption": "true"}}),
            "Effect": "Deny",
        },
    )
    assert_error("AccessDenied", user.put_object, **read, Body=b"x")
    assert_equal(
        server.signed_request(
            "PUT", f"/{bucket}/k", headers={"x-amz-server-side-encryption": ""}, user=name, secret=SECRET
        )[0],
        403,
        "status of PUT with an empty SSE header",
    )
    put_policy(
        s3,
        bucket,
        {**allow("s3:PutObject", f"{bucket}/*", Condition={"Null": {"s3:if-none-match": "true"}}), "Effect": "Deny"},
    )
    assert_error("AccessDenied", user.put_object, **read, Body=b"x", IfNoneMatch='"another"')
    user.put_object(Bucket=bucket, Key="new", Body=b"x", IfNoneMatch="*")


def test_forwarded_for_is_accepted_only_from_trusted_proxies():
    for trusted, forged, status in [
        ("10.0.0.0/8", "203.0.113.9", 403),
        ("127.0.0.0/8, ::1", "203.0.113.9", 200),
        ("127.0.0.1", "203.0.113.9, 1.1.1.1", 403),
    ]:
        with Server(variables={"SARSEN_TRUSTED_PROXIES": trusted}) as server:
            s3, bucket = server.client(), server.bucket()
            put_policy(
                s3, bucket, allow("s3:ListBucket", bucket, Condition={"IpAddress": {"aws:SourceIp": "203.0.113.0/24"}})
            )
            response = server.raw_request("GET", f"/{bucket}", headers={"X-Forwarded-For": forged})
            assert_equal(response[0], status, f"status with X-Forwarded-For {forged} and trusted proxies {trusted}")


def test_malformed_policy_is_rejected_and_changes_nothing(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    put_policy(s3, bucket, *download_policy(bucket))
    for text in [
        "{}",
        "[]",
        "none",
        json.dumps({"Version": "2012-10-17", "Statement": [allow("s3:GetObject", "another/*")]}),
    ]:
        assert_error("MalformedPolicy", s3.put_bucket_policy, Bucket=bucket, Policy=text)
    assert_error("PolicyTooLarge", s3.put_bucket_policy, Bucket=bucket, Policy=" " * 20_481)
    assert_equal(
        len(json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]),
        2,
        "statement count after the rejected policies",
    )


def test_anonymous_uploads_support_chunking_and_payload_hashes(server):
    """SDKs send chunks with a trailer over TLS, with or without a signature."""
    s3 = server.client()
    bucket = server.bucket(s3)
    put_policy(s3, bucket, allow(["s3:PutObject"], f"{bucket}/*"))
    chunked = {
        "content-encoding": "aws-chunked",
        "x-amz-decoded-content-length": "5",
        "x-amz-trailer": "x-amz-checksum-crc32",
    }
    chunks = b"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:NhCmhg==\r\n\r\n"
    for content, headers, payload, status in [
        ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", chunked, chunks, 200),
        ("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", chunked, chunks, 400),
        (sha256(b"one"), {}, b"another", 400),
    ]:
        assert_equal(
            server.raw_request("PUT", f"/{bucket}/k", payload, {"x-amz-content-sha256": content, **headers})[0],
            status,
            content,
        )
        assert_equal(s3.get_object(Bucket=bucket, Key="k")["Body"].read(), b"hello", content)


def deny(actions, bucket, **conditions):
    return allow(actions, f"{bucket}/*", Effect="Deny", **({"Condition": conditions} if conditions else {}))


def multipart_upload(s3, params, create_args, complete_args):
    upload = {**params, "UploadId": s3.create_multipart_upload(**params, **create_args)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(PartNumber=1, Body=b"part", **upload)["ETag"]}
    s3.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload, **complete_args)


def test_multipart_works_when_policy_requires_encryption_or_a_precondition(server):
    s3, (name, user) = server.client(), new_user(server, "readwrite")
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    plain = s3.create_multipart_upload(**params)["UploadId"]
    put_policy(
        s3,
        params["Bucket"],
        deny(["s3:PutObject"], params["Bucket"], StringNotEquals={"s3:x-amz-server-side-encryption": "aws:kms"}),
    )
    for headers in ({}, {"x-amz-server-side-encryption": "aws:kms"}):
        response = server.signed_request(
            "PUT", f"/{params['Bucket']}/k", b"", headers, f"partNumber=1&uploadId={plain}", user=name, secret=SECRET
        )
        assert_equal(response[0], 403, f"status of UploadPart to an unencrypted upload with headers {headers}")
    assert_error("AccessDenied", multipart_upload, user, params, {"ServerSideEncryption": "AES256"}, {})
    multipart_upload(user, params, {"ServerSideEncryption": "aws:kms"}, {})
    params["Key"] = "once"
    put_policy(
        s3,
        params["Bucket"],
        deny(
            ["s3:PutObject"],
            params["Bucket"],
            Null={"s3:if-none-match": "true"},
            Bool={"s3:ObjectCreationOperation": "true"},
        ),
    )
    assert_error("AccessDenied", multipart_upload, user, params, {}, {})
    multipart_upload(user, params, {}, {"IfNoneMatch": "*"})


def test_deny_cannot_be_bypassed_through_another_operation(server):
    s3, (_, user) = server.client(), new_user(server, "readwrite")
    params = {"Bucket": server.bucket(s3), "Key": "k"}
    put_policy(
        s3,
        params["Bucket"],
        deny(["s3:GetObject"], params["Bucket"]),
        deny(["s3:PutObjectTagging"], params["Bucket"], StringEquals={"s3:RequestObjectTag/public": "yes"}),
    )
    user.put_object(Tagging="public=no", **params)
    for call in (user.put_object, user.create_multipart_upload):
        assert_error("AccessDenied", call, Tagging="public=yes", **params)
    tagged = {"Bucket": server.bucket(s3), "Key": "k"}
    user.put_object(Tagging="public=yes", **tagged)
    assert_error("AccessDenied", user.copy_object, CopySource=tagged, **params)
    assert_error("AccessDenied", user.get_object_attributes, ObjectAttributes=["ETag"], **params)


def test_oversized_condition_value_is_rejected(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    put_policy(s3, bucket, *download_policy(bucket))
    assert_equal(
        [server.raw_request("GET", f"/{bucket}", headers={"referer": "x" * size})[0] for size in (4096, 4097)],
        [200, 403],
    )
