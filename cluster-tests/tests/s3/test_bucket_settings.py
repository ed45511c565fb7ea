"""Per-bucket CORS, public access block, ownership controls, and the newer checksums."""

import base64
import hashlib
import json

import pytest

from harness import MIB, Server, assert_error
from harness.cli import client_and_bucket
from harness.iam import new_policy, new_user, policy, statement
from harness.s3 import CHECKSUMS

PAGE = "https://app.example.org"
RULES = [
    {
        "ID": "uploads",
        "AllowedOrigins": ["https://*.example.org"],
        "AllowedMethods": ["PUT", "GET"],
        "AllowedHeaders": ["x-amz-*", "Content-Type"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 60,
    },
    {"AllowedOrigins": ["*"], "AllowedMethods": ["HEAD"]},
]
RULE = "<CORSRule><AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>%s</CORSRule>"
ENFORCED = {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}
DATA = b"123456789" * 100
# The XXHash values are those of the reference implementation.
DIGESTS = {
    "MD5": hashlib.md5(DATA).digest(),
    "SHA512": hashlib.sha512(DATA).digest(),
    "XXHASH64": bytes.fromhex("46fde87b5941b1d3"),
    "XXHASH3": bytes.fromhex("e1941f83509401f8"),
    "XXHASH128": bytes.fromhex("7cbfda4383d47a36e1941f83509401f8"),
}


def encode(digest):
    return base64.b64encode(digest).decode()


def cors_response(server, method, path, origin, announced=None, names=None):
    """Returns the status, and the CORS headers without their common prefix."""
    headers = {"Origin": origin, "Access-Control-Request-Method": announced, "Access-Control-Request-Headers": names}
    status, headers, _ = server.raw_request(method, path, None, {k: v for k, v in headers.items() if v})
    prefix = "access-control-"
    return status, {k.lower().removeprefix(prefix): v for k, v in headers.items() if k.lower().startswith(prefix)}


def public_policy(bucket, **fields):
    return json.dumps(policy(statement("Allow", ["s3:GetObject"], f"{bucket}/*", Principal="*", **fields)))


def test_cors_rules_replace_the_server_wide_origins(server):
    s3, bucket, other = server.client(), server.bucket(), server.bucket()
    path = f"/{bucket}/k"
    assert_error("NoSuchCORSConfiguration", s3.get_bucket_cors, Bucket=bucket)
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    assert s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == RULES

    allowed = {"allow-origin": PAGE, "allow-credentials": "true", "allow-methods": "PUT, GET"}
    allowed |= {"expose-headers": "ETag", "max-age": "60"}
    names = "content-type, x-amz-date"
    assert cors_response(server, "OPTIONS", path, PAGE, "PUT", names) == (200, {**allowed, "allow-headers": names})
    assert cors_response(server, "GET", path, PAGE) == (403, allowed)
    assert cors_response(server, "OPTIONS", path, "null", "HEAD") == (
        200,
        {"allow-origin": "*", "allow-methods": "HEAD"},
    )
    for refused in [(PAGE, "DELETE"), (PAGE, "PUT", "x-amz-date, range"), (f"{PAGE}.evil.org", "PUT")]:
        assert cors_response(server, "OPTIONS", path, *refused) == (403, {}), refused
    assert cors_response(server, "GET", path, "https://evil.org") == (403, {})

    assert cors_response(server, "GET", f"/{other}/k", "https://evil.org")[1]["allow-origin"] == "*"
    s3.delete_bucket_cors(Bucket=bucket)
    assert cors_response(server, "GET", path, "https://evil.org")[1]["allow-origin"] == "*"


def test_cors_rules_do_not_apply_to_admin_or_sts_requests():
    with Server(
        drives=1, variables={"SARSEN_DOMAIN": "s3.test", "SARSEN_API_CORS_ALLOW_ORIGIN": "https://a.org"}
    ) as server:
        bucket, rule = server.bucket(), {"AllowedOrigins": [PAGE], "AllowedMethods": ["GET", "POST"]}
        server.client().put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
        for method, target, is_allowed in [
            ("GET", "/k", True),
            ("GET", "/minio/admin/v3/info", False),
            ("POST", "/?Action=AssumeRoleWithCertificate", False),
        ]:
            headers = server.raw_request(method, target, None, {"Host": f"{bucket}.s3.test", "Origin": PAGE})[1]
            assert (PAGE in headers.values()) == is_allowed, target


def test_invalid_settings_are_rejected_and_change_nothing(server):
    path = f"/{server.bucket()}"
    cors = "<CORSConfiguration>%s</CORSConfiguration>"
    block = "<PublicAccessBlockConfiguration>%s</PublicAccessBlockConfiguration>"
    for query, document, code in [
        ("cors", cors % "", "MalformedXML"),
        ("cors", cors % "<CORSRule><AllowedOrigin>*</AllowedOrigin></CORSRule>", "MalformedXML"),
        ("cors", cors % (RULE % "<MaxAgeSeconds>-1</MaxAgeSeconds>"), "MalformedXML"),
        ("cors", cors % (RULE % "" * 101), "InvalidRequest"),
        ("cors", cors % (RULE % "<AllowedMethod>PATCH</AllowedMethod>"), "InvalidRequest"),
        ("cors", cors % (RULE % "<AllowedOrigin>*.*</AllowedOrigin>"), "InvalidRequest"),
        ("cors", cors % (RULE % "<ExposeHeader>a&#13;&#10;Set-Cookie: b</ExposeHeader>"), "InvalidRequest"),
        ("publicAccessBlock", block % "<BlockPublicAcls>yes</BlockPublicAcls>", "MalformedXML"),
        ("publicAccessBlock", block % "<BlockEverything/>", "MalformedXML"),
        ("ownershipControls", "<OwnershipControls><Rule/></OwnershipControls>", "MalformedXML"),
    ]:
        status, _, text = server.signed_request("PUT", path, document.encode(), query=query)
        assert status == 400 and code.encode() in text, document
        assert server.signed_request("GET", path, query=query)[0] == 404


def test_client_sets_shows_and_removes_cors_rules(server):
    mc, _, target = client_and_bucket(server)
    mc("cors", "set", target, "-", stdin=f"<CORSConfiguration>{RULE % ''}</CORSConfiguration>".encode())
    assert "<AllowedMethod>GET</AllowedMethod>" in mc("cors", "get", target)
    assert mc.records("cors", "get", target)[0]["cors"]["CORSRules"][0]["AllowedOrigin"] == ["*"]
    mc("cors", "remove", target)
    assert mc.records("cors", "get", target) == [{"status": "not found"}]


def test_client_manages_public_access_block_and_ownership(server):
    mc, bucket, target = client_and_bucket(server)
    s3 = server.client()
    for flags, count in [([], 4), (["--block-public-policy"], 1)]:
        mc("public-access", "set", target, *flags)
        stored = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
        assert stored["BlockPublicPolicy"] and sum(stored.values()) == count
        assert mc.records("public-access", "get", target)[0]["publicAccessBlock"] == stored
    mc("ownership", "set", target, "BucketOwnerEnforced")
    assert mc("ownership", "get", target).strip() == "BucketOwnerEnforced"
    for command in ("public-access", "ownership"):
        mc(command, "remove", target)
        assert mc(command, "get", target).startswith("No ")


def test_deleting_cors_rules_accepts_the_action_names_of_aws_and_minio(server):
    bucket = server.bucket()
    for name in ("s3:PutBucketCORS", "s3:DeleteBucketCors"):
        allow, deny = statement("Allow", [name], bucket), statement("Deny", [name], bucket)
        new_user(server, new_policy(server, allow))[1].delete_bucket_cors(Bucket=bucket)
        denied = new_user(server, "readwrite", new_policy(server, deny))[1]
        assert_error("AccessDenied", denied.delete_bucket_cors, Bucket=bucket)


def test_block_public_policy_rejects_only_public_policies(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
    block = s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert [name for name, value in block.items() if value] == ["BlockPublicPolicy"] and len(block) == 4
    for condition in [
        {"Bool": {"aws:SecureTransport": "true"}},
        {"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}},
        {"StringLike": {"aws:username": "*"}},
        {"Null": {"aws:username": "true"}},
    ]:
        assert_error(
            "AccessDenied", s3.put_bucket_policy, Bucket=bucket, Policy=public_policy(bucket, Condition=condition)
        )
    s3.put_bucket_policy(
        Bucket=bucket, Policy=public_policy(bucket, Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}})
    )
    assert not s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
    s3.delete_public_access_block(Bucket=bucket)
    assert_error("NoSuchPublicAccessBlockConfiguration", s3.get_public_access_block, Bucket=bucket)
    s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))


def test_restrict_public_buckets_denies_anonymous_callers_only(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
    assert server.raw_request("GET", f"/{bucket}/k")[0] == 200
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
    assert server.raw_request("GET", f"/{bucket}/k")[0] == 403
    new_user(server)[1].head_object(Bucket=bucket, Key="k")
    # A policy for one network is not public.
    s3.put_bucket_policy(
        Bucket=bucket, Policy=public_policy(bucket, Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}})
    )
    assert server.raw_request("GET", f"/{bucket}/k")[0] == 200


def test_acls_are_accepted_unless_blocked_or_disabled(server):
    s3, bucket = server.client(), server.bucket()
    target = {"Bucket": bucket, "Key": "k"}
    writes = [
        (s3.put_object, {}),
        (s3.create_multipart_upload, {}),
        (s3.copy_object, {"CopySource": f"{bucket}/source"}),
    ]
    s3.put_object(Bucket=bucket, Key="source", ACL="public-read")
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    for write, fields in writes:
        assert_error("AccessDenied", write, ACL="public-read", **target, **fields)
    s3.delete_public_access_block(Bucket=bucket)

    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)
    assert s3.get_bucket_ownership_controls(Bucket=bucket)["OwnershipControls"] == ENFORCED
    for write, fields in writes:
        for acl in ({"ACL": "public-read"}, {"GrantRead": "id=1"}):
            assert_error("AccessControlListNotSupported", write, **acl, **target, **fields)
        write(ACL="bucket-owner-full-control", **target, **fields)
    assert_error("AccessControlListNotSupported", s3.put_object_acl, ACL="private", **target)
    assert_error("AccessControlListNotSupported", s3.put_bucket_acl, ACL="private", Bucket=bucket)
    assert [grant["Permission"] for grant in s3.get_object_acl(**target)["Grants"]] == ["FULL_CONTROL"]

    s3.delete_bucket_ownership_controls(Bucket=bucket)
    assert_error("OwnershipControlsNotFoundError", s3.get_bucket_ownership_controls, Bucket=bucket)
    s3.put_object(ACL="public-read", **target)


def test_access_logging_is_refused_with_a_pointer_to_the_audit_log(server):
    status, _, text = server.signed_request("PUT", f"/{server.bucket()}", b"<BucketLoggingStatus/>", query="logging")
    assert status == 501 and b"audit log" in text


def test_create_bucket_stores_object_ownership(server):
    s3, new = server.client(), {"Bucket": "enforced", "ObjectOwnership": "BucketOwnerEnforced"}
    assert_error("InvalidBucketAclWithObjectOwnership", s3.create_bucket, ACL="public-read", **new)
    creator = new_user(server, new_policy(server, statement("Allow", ["s3:CreateBucket"], "*")))[1]
    assert_error("AccessDenied", creator.create_bucket, **new)
    s3.create_bucket(**new)
    assert s3.get_bucket_ownership_controls(Bucket="enforced")["OwnershipControls"] == ENFORCED
    assert_error("AccessDenied", s3.delete_bucket_ownership_controls, Bucket="enforced", ExpectedBucketOwner="1" * 12)


def test_settings_survive_export_and_import(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": RULES})
    s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ENFORCED)
    versioning = b"<VersioningConfiguration><Status>Enabled</Status><ExcludeFolders>true</ExcludeFolders></VersioningConfiguration>"
    server.signed_request("PUT", f"/{bucket}", versioning, query="versioning")

    def settings():
        queries = ("cors", "website", "publicAccessBlock", "ownershipControls", "versioning")
        return [server.signed_request("GET", f"/{bucket}", query=query)[2] for query in queries]

    before = settings()
    assert b"<ExcludeFolders>true<" in before[-1]
    archive = server.signed_request("GET", "/minio/admin/v3/export-bucket-metadata", query=f"bucket={bucket}")[2]
    s3.delete_bucket(Bucket=bucket)
    server.signed_request("PUT", "/minio/admin/v3/import-bucket-metadata", archive)
    assert settings() == before


def test_sse_kms_responses_report_the_bucket_key(server):
    s3, target = server.client(), {"Bucket": server.bucket(), "Key": "k"}
    assert s3.put_object(ServerSideEncryption="aws:kms", BucketKeyEnabled=True, **target)["BucketKeyEnabled"]
    assert s3.head_object(**target)["BucketKeyEnabled"]
    assert "BucketKeyEnabled" not in s3.put_object(ServerSideEncryption="AES256", **target)


@pytest.mark.parametrize("name", DIGESTS)
def test_newer_checksums_are_verified_and_stored(server, name):
    s3 = server.client(response_checksum_validation="when_required")
    bucket, field, value = server.bucket(), f"Checksum{name}", encode(DIGESTS[name])
    target = {"Bucket": bucket, "Key": "k"}
    assert_error("BadDigest", s3.put_object, Body=b"other", **target, **{field: value})
    s3.put_object(Body=DATA, **target, **{field: value})
    assert s3.head_object(ChecksumMode="ENABLED", **target)[field] == value
    copied = s3.copy_object(Bucket=bucket, Key="copy", CopySource=target, ChecksumAlgorithm=name)
    assert copied["CopyObjectResult"][field] == value

    target["UploadId"] = s3.create_multipart_upload(ChecksumAlgorithm=name, **target)["UploadId"]
    part = {"PartNumber": 1, field: value}
    part["ETag"] = s3.upload_part(Body=DATA, **target, **part)["ETag"]
    composite = s3.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **target)[field]
    assert composite.endswith("-1")
    if name in ("MD5", "SHA512"):
        assert composite == encode(hashlib.new(name, DIGESTS[name]).digest()) + "-1"


def test_objects_uploaded_without_a_checksum_get_crc64nvme(server):
    s3, bucket = server.client(request_checksum_calculation="when_required"), server.bucket()

    def checksum(key):
        head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        return head.get("ChecksumCRC64NVME"), head.get("ChecksumType")

    def upload(key, pieces, **fields):
        target = {"Bucket": bucket, "Key": key}
        target["UploadId"] = s3.create_multipart_upload(**target)["UploadId"]
        parts = [
            {"PartNumber": number, "ETag": s3.upload_part(PartNumber=number, Body=piece, **target, **fields)["ETag"]}
            for number, piece in enumerate(pieces, 1)
        ]
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **target)

    expected = (encode(CHECKSUMS["crc64nvme"](DATA)), "FULL_OBJECT")
    s3.put_object(Bucket=bucket, Key="put", Body=DATA)
    assert checksum("put") == expected
    s3.put_object(Bucket=bucket, Key="whole", Body=bytes(5 * MIB) + DATA)
    upload("parts", [bytes(5 * MIB), DATA])
    assert checksum("parts") == checksum("whole")
    # Parts with another algorithm leave the object without a checksum, and its copy gains one.
    upload("none", [DATA], ChecksumAlgorithm="SHA1")
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/none")
    assert (checksum("none"), checksum("copy")) == ((None, None), expected)
