"""Details that clients depend on: header spelling, text beyond ASCII, empty fields and error codes."""

import base64
import email.header
import hashlib
import re

from minio import Minio

from harness import SECRET
from harness.cli import client_and_bucket
from harness.iam import admin
from harness.raw_http import raw_connection, request_head

COMPLETE = "<CompleteMultipartUpload>%s</CompleteMultipartUpload>"
PART = "<Part><PartNumber>%d</PartNumber><ETag>x</ETag></Part>"
TAGS = "<Tagging><TagSet>%s</TagSet></Tagging>"
TAG = "<Tag><Key>%s</Key><Value>v</Value></Tag>"
COPY = "x-amz-copy-source"

# Method, target within the bucket, body or headers, and the response from the S3 API Reference.
ERRORS = [
    ("POST", "/u?uploadId={upload}", "", "400 MalformedXML"),
    ("POST", "/u?uploadId={upload}", COMPLETE % "", "400 MalformedXML"),
    ("POST", "/u?uploadId={upload}", COMPLETE % (PART % 1), "400 InvalidPart"),
    ("POST", "/u?uploadId={upload}", COMPLETE % (PART % 2 + PART % 1), "400 InvalidPartOrder"),
    ("POST", "/u?uploadId=x", COMPLETE % (PART % 1), "404 NoSuchUpload"),
    ("PUT", "/u?partNumber=10001&uploadId={upload}", "x", "400 InvalidArgument"),
    ("PUT", "/u?partNumber=&uploadId={upload}", "x", "400 InvalidArgument"),
    ("PUT", "/u?partNumber=1&uploadId=x", "x", "404 NoSuchUpload"),
    ("GET", "/u?uploadId=x", "", "404 NoSuchUpload"),
    ("DELETE", "/u?uploadId=x", "", "404 NoSuchUpload"),
    ("GET", "/none", "", "404 NoSuchKey"),
    ("GET", "/none?tagging", "", "404 NoSuchKey"),
    ("GET", "/none?acl", "", "404 NoSuchKey"),
    ("GET", "/k?partNumber=2", "", "416 InvalidPartNumber"),
    ("GET", "/k", {"range": "bytes=9-"}, "416 InvalidRange"),
    ("GET", "/k", {"if-match": '"x"'}, "412 PreconditionFailed"),
    ("DELETE", "/k?versionId=", "", "400 InvalidArgument"),
    ("POST", "/k", "", "405 MethodNotAllowed"),
    ("PUT", "/" + "k" * 1025, "", "400 KeyTooLongError"),
    ("PUT", "/n", {"content-md5": "x"}, "400 InvalidDigest"),
    ("PUT", "/n", {"content-md5": "A" * 22 + "=="}, "400 BadDigest"),
    ("PUT", "/n", {"x-amz-storage-class": "x"}, "400 InvalidStorageClass"),
    ("PUT", "/n", {"x-amz-meta-a": "x" * 3000}, "400 MetadataTooLarge"),
    ("PUT", "/n", {COPY: "{bucket}"}, "400 InvalidArgument"),
    ("PUT", "/n", {COPY: "{bucket}/none"}, "404 NoSuchKey"),
    ("PUT", "/n", {COPY: "{bucket}-none/k"}, "404 NoSuchBucket"),
    ("PUT", "/k", {COPY: "{bucket}/k"}, "400 InvalidRequest"),
    ("PUT", "/k?tagging", "x", "400 MalformedXML"),
    ("PUT", "/k?tagging", TAGS % (TAG % "a" * 2), "400 InvalidTag"),
    ("PUT", "?tagging", TAGS % (TAG % ("a" * 129)), "400 InvalidTag"),
    ("GET", "?tagging", "", "404 NoSuchTagSet"),
    ("GET", "?policy", "", "404 NoSuchBucketPolicy"),
    ("PUT", "?policy", "x", "400 MalformedPolicy"),
    ("PUT", "?versioning", "x", "400 MalformedXML"),
    ("PUT", "?encryption", "x", "400 MalformedXML"),
    ("POST", "?delete", "<Delete/>", "400 MalformedXML"),
    ("GET", "?list-type=2&continuation-token=%21", "", "400 InvalidArgument"),
    ("GET", "?max-keys=-1", "", "400 InvalidArgument"),
    ("PUT", "", "", "409 BucketAlreadyOwnedByYou"),
    ("DELETE", "", "", "409 BucketNotEmpty"),
    ("DELETE", "-none", "", "404 NoSuchBucket"),
]


def test_errors_have_the_codes_of_aws(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=b"hello")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="u")["UploadId"]
    wrong = []
    for method, target, fields, expected in ERRORS:
        path, _, query = f"/{bucket}{target.format(upload=upload)}".partition("?")
        if isinstance(fields, dict):
            payload, headers = b"", {name: value.format(bucket=bucket) for name, value in fields.items()}
        else:
            payload = fields.encode()
            headers = {"content-md5": base64.b64encode(hashlib.md5(payload).digest()).decode()}
        status, _, text = server.signed_request(method, path, payload, headers, query)
        actual = " ".join([str(status), *re.findall("<Code>(.*?)<", text.decode())])
        wrong += [(method, target[:40], actual)] * (actual != expected)
    assert wrong == []


def test_empty_optional_fields_count_as_absent(server):
    s3, bucket = server.client(), server.bucket()
    empty = {"x-amz-website-redirect-location": "", "x-amz-grant-read": "", "x-amz-acl": "", "x-amz-tagging": ""}
    assert server.signed_request("PUT", f"/{bucket}/k", b"hello", empty)[0] == 200
    page = s3.list_objects_v2(Bucket=bucket, ContinuationToken="")
    assert (page["KeyCount"], page["ContinuationToken"]) == (1, "")
    for query in [
        "list-type=&marker=&max-keys=",
        "list-type=2&continuation-token=&start-after=&fetch-owner=&encoding-type=&delimiter=&prefix=",
        "versions&key-marker=&version-id-marker=",
    ]:
        assert b"<Key>k</Key>" in server.signed_request("GET", f"/{bucket}", query=query)[2], query
    assert server.signed_request("GET", f"/{bucket}/k", query="partNumber=")[::2] == (200, b"hello")
    paging = {"x-amz-object-attributes": "ETag", "x-amz-max-parts": "", "x-amz-part-number-marker": ""}
    assert server.signed_request("GET", f"/{bucket}/k", headers=paging, query="attributes")[0] == 200


def test_header_names_have_the_spelling_of_aws(server):
    bucket = server.bucket()
    server.client().put_object(Bucket=bucket, Key="k", Body=b"x", Metadata={"Ab": "c"}, CacheControl="no-cache")

    def names(key):
        with raw_connection(server) as connection, connection.makefile("rb") as response:
            connection.sendall(request_head(server, "GET", f"/{bucket}/{key}") + b"connection: close\r\n\r\n")
            return set(re.findall(r"\r\n([\w-]+): ", response.read().decode()))

    common = {"Content-Length", "Content-Type", "Date", "Server", "Connection", "x-amz-request-id", "x-amz-id-2"}
    assert names("none") >= common
    assert names("k") >= common | {"ETag", "Last-Modified", "Accept-Ranges", "Cache-Control", "x-amz-meta-ab"}


def test_metadata_beyond_ascii_is_returned_as_encoded_words(server):
    s3, (mc, bucket, remote) = server.client(), client_and_bucket(server)
    for value in ("ö", "日本" * 300):
        mc("pipe", "--attr", f"a={value}", f"{remote}/k")
        metadata = s3.head_object(Bucket=bucket, Key="k")["Metadata"]
        assert str(email.header.make_header(email.header.decode_header(metadata["a"]))) == value
        # A copying tool sends back what it received, although that exceeds the limit of 2 KB.
        s3.put_object(Bucket=bucket, Key="copy", Metadata=metadata)
        assert s3.head_object(Bucket=bucket, Key="copy")["Metadata"] == metadata
        assert mc.records("stat", f"{remote}/copy")[0]["metadata"]["X-Amz-Meta-A"] == value


def test_built_in_client_signs_with_a_user_name_beyond_ascii(server):
    mc, bucket, _ = client_and_bucket(server)
    admin(server).user_add("zoë", SECRET)
    admin(server).policy_set("readwrite", user="zoë")
    mc("alias", "set", "zoe", server.endpoint, "zoë", SECRET)
    mc("pipe", f"zoe/{bucket}/k", stdin=b"x")
    assert mc("cat", f"zoe/{bucket}/k") == "x"


def test_user_names_beyond_ascii_can_sign(server):
    bucket, root = server.bucket(), admin(server)
    for name in ("büro", "事務所"):
        root.user_add(name, SECRET)
        root.policy_set("readwrite", user=name)
        s3 = server.client(user=name, secret=SECRET)
        s3.put_object(Bucket=bucket, Key="k", Body=b"x")
        url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "k"})
        assert server.raw_request("GET", url.removeprefix(server.endpoint))[0] == 200
    # minio-py sends ISO 8859-1.
    assert Minio(server.address, access_key="büro", secret_key=SECRET, secure=False).bucket_exists(bucket)
