"""MinIO's `metadata=true` listings are complete or fail, and reveal only what the caller may read."""

import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl
from xml.etree import ElementTree

import pytest
from minio import Minio

from harness import KIB, PASSWORD, SECRET, USER
from harness.iam import new_policy, new_user, statement
from harness.s3 import put, versioned_bucket

pytestmark = pytest.mark.also_on_cluster


def listing(server, bucket, query="list-type=2"):
    status, _, text = server.signed_request("GET", f"/{bucket}", query=f"{query}&metadata=true")
    assert status == 200, text
    return ElementTree.fromstring(text)


def test_objects_and_versions_have_their_own_metadata_and_tags(server):
    s3 = server.client()
    bucket = versioned_bucket(server, s3)
    old = put(s3, bucket, "a", b"old", Metadata={"my-state": "old"})
    put(s3, bucket, "a", bytes(300 * KIB), Metadata={"my-state": "<new>"}, Tagging="keep=new", ContentType="a/b")
    s3.put_object_tagging(Bucket=bucket, Key="a", VersionId=old, Tagging={"TagSet": [{"Key": "keep", "Value": "old"}]})
    put(s3, bucket, "b", b"")
    s3.delete_object(Bucket=bucket, Key="deleted")
    client = Minio(server.address, access_key=USER, secret_key=PASSWORD, secure=False)
    objects = [
        (item.object_name, item.tags, item.metadata.get("X-Amz-Meta-My-State"), item.metadata["content-type"])
        for item in client.list_objects(bucket, include_user_meta=True)
    ]
    assert objects == [("a", {"keep": "new"}, "<new>", "a/b"), ("b", None, None, "binary/octet-stream")]
    page = listing(server, bucket, "versions")
    versions = [
        (item.findtext("{*}UserTags"), item.findtext(".//{*}X-Amz-Meta-My-State"))
        for item in page.findall("{*}Version")
    ]
    assert versions == [("keep=new", "<new>"), ("keep=old", "old"), (None, None)]
    assert page.findtext("{*}DeleteMarker/{*}Key") == "deleted"
    token = listing(server, bucket, "list-type=2&max-keys=1").findtext("{*}NextContinuationToken")
    assert listing(server, bucket, f"list-type=2&continuation-token={token}").findtext(".//{*}Key") == "b"


def test_special_characters_keep_the_listing_valid(server):
    bucket = server.bucket()
    put(server.client(), bucket, "k", b"", Metadata={"a&b": "1"}, Tagging="a%26b=%C3%BC%20%2B%3D&empty=")
    page = listing(server, bucket)
    assert page.findtext(".//{*}X-Amz-Meta-A_x0026_b") == "1"
    assert parse_qsl(page.findtext(".//{*}UserTags"), keep_blank_values=True) == [("a&b", "ü +="), ("empty", "")]


def test_listing_fails_instead_of_hiding_tags_or_metadata(server):
    s3, bucket = server.client(), server.bucket()
    put(s3, bucket, "plain", b"", Metadata={"note": "confidential"})
    put(s3, bucket, "tagged", b"", Tagging="keep=confidential")
    objects = f"{bucket}/*"
    read_all = statement("Allow", ["s3:GetObject*"], objects)
    if_tagged = {"StringEquals": {"s3:ExistingObjectTag/keep": "confidential"}}
    for statements, readable in [
        ([], []),
        ([statement("Allow", ["s3:GetObject"], objects)], ["plain"]),
        ([read_all], ["plain", "tagged"]),
        ([read_all, statement("Deny", ["s3:GetObjectTagging"], objects)], ["plain"]),
        ([read_all, statement("Deny", ["s3:GetObject"], f"{bucket}/plain")], ["tagged"]),
        ([{**read_all, "Condition": if_tagged}], ["tagged"]),
        # A GetObject request has no prefix, so this statement allows none.
        ([statement("Allow", ["s3:*"], objects, Condition={"StringLike": {"s3:prefix": "*a*"}})], []),
    ]:
        user, _ = new_user(server, new_policy(server, statement("Allow", ["s3:ListBucket*"], bucket), *statements))
        for kind in ("list-type=2", "versions"):
            for key in ("plain", "tagged"):
                query = f"{kind}&metadata=true&prefix={key}"
                status, _, text = server.signed_request("GET", f"/{bucket}", query=query, user=user, secret=SECRET)
                expected = (200, True) if key in readable else (403, False)
                assert (status, b"confidential" in text) == expected, (statements, query)


def test_entries_are_consistent_during_overwrites_and_deletes(server):
    s3, bucket, done = server.client(), server.bucket(), threading.Event()

    def write():
        try:
            for size in range(60):
                put(s3, bucket, "k", bytes(size), Tagging=f"size={size}")
                if size % 3 == 0:
                    s3.delete_object(Bucket=bucket, Key="k")
        finally:
            done.set()

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        while not done.is_set():
            for entry in listing(server, bucket).findall("{*}Contents"):
                assert entry.findtext("{*}UserTags") == f"size={entry.findtext('{*}Size')}"
        writer.result()
