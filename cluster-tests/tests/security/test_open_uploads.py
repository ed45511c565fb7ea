"""Open multipart uploads count against quotas, with 1 KiB each and their parts, and their IDs cannot be guessed."""

import pytest
from botocore.exceptions import ClientError

from harness import KIB, Server, assert_equal, assert_error, wait_until
from harness.iam import admin
from harness.multipart import complete_upload, create_upload, upload_parts

QUOTA_EXCEEDED = "XMinioAdminBucketQuotaExceeded"


def fits_quota(s3, bucket, size):
    """Returns whether a PUT of `size` bytes passes the quota check.

    The probe's If-Match always fails, after the quota check, so nothing is stored.
    """
    with pytest.raises(ClientError) as caught:
        s3.put_object(Bucket=bucket, Key="probe", Body=bytes(size), IfMatch='"' + "0" * 32 + '"')
    code = caught.value.response["Error"]["Code"]
    assert_equal(code in (QUOTA_EXCEEDED, "NoSuchKey", "PreconditionFailed"), True, code)
    return code != QUOTA_EXCEEDED


def has_exactly_free(s3, bucket, size):
    return fits_quota(s3, bucket, size) and not fits_quota(s3, bucket, size + 1)


def test_parts_count_against_the_quota_once(server):
    s3, bucket, source = server.client(), server.bucket(), server.bucket()
    admin(server).bucket_quota_set(bucket, 100 * KIB)
    s3.put_object(Bucket=source, Key="k", Body=bytes(30 * KIB))
    first, second = create_upload(s3, bucket, "first"), create_upload(s3, bucket, "second")
    parts = upload_parts(s3, bucket, "first", first, {1: bytes(60 * KIB)})
    part = {"Bucket": bucket, "Key": "second", "UploadId": second}
    assert_error(QUOTA_EXCEEDED, s3.upload_part, **part, PartNumber=1, Body=bytes(41 * KIB))
    s3.upload_part_copy(**part, PartNumber=1, CopySource=f"{source}/k")
    assert_error(QUOTA_EXCEEDED, s3.upload_part_copy, **part, PartNumber=2, CopySource=f"{source}/k")
    complete_upload(s3, bucket, "first", first, parts)
    wait_until("the completed object counts instead of its parts", lambda: has_exactly_free(s3, bucket, 9 * KIB), 60)


def test_parts_count_after_a_restart_and_until_they_are_aborted():
    with Server(drives=1) as server:
        s3, bucket = server.client(), server.bucket()
        admin(server).bucket_quota_set(bucket, 100 * KIB)
        uploads = {key: create_upload(s3, bucket, key) for key in ("kept", "aborted")}
        for key, upload in uploads.items():
            upload_parts(s3, bucket, key, upload, {1: bytes(10 * KIB), 2: bytes(20 * KIB)})
        server.kill()
        s3 = server.start().client()
        wait_until("the scan finds the parts", lambda: has_exactly_free(s3, bucket, 38 * KIB), 60)
        s3.abort_multipart_upload(Bucket=bucket, Key="aborted", UploadId=uploads["aborted"])
        wait_until("the aborted parts no longer count", lambda: has_exactly_free(s3, bucket, 69 * KIB), 60)


@pytest.mark.slow
def test_parts_count_on_every_node_and_any_node_accepts_the_id(lab):
    first, last = lab.nodes[0], lab.nodes[-1]
    bucket = first.bucket()
    upload = create_upload(first.s3, bucket, "k")
    parts = upload_parts(last.s3, bucket, "k", upload, {1: bytes(60 * KIB)})
    admin(first).bucket_quota_set(bucket, 100 * KIB)
    wait_until(
        "all nodes count the part", lambda: all(has_exactly_free(node.s3, bucket, 39 * KIB) for node in lab.nodes), 60
    )
    complete_upload(first.s3, bucket, "k", upload, parts)


def test_id_of_one_upload_does_not_reveal_the_next(server):
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="source", Body=b"x")
    own, victim = create_upload(s3, bucket, "k"), create_upload(s3, bucket, "k")
    parts = upload_parts(s3, bucket, "k", victim, {1: b"data"})
    # The first 36 characters are a counter, which anyone can predict.
    for guess in (victim[:36], victim[:36] + own[36:]):
        params = {"Bucket": bucket, "Key": "k", "UploadId": guess}
        assert_error("NoSuchUpload", s3.list_parts, **params)
        assert_error("NoSuchUpload", s3.upload_part, **params, PartNumber=1, Body=b"evil")
        assert_error("NoSuchUpload", s3.upload_part_copy, **params, PartNumber=1, CopySource=f"{bucket}/source")
        assert_error("NoSuchUpload", s3.complete_multipart_upload, **params, MultipartUpload={"Parts": parts})
        assert_error("NoSuchUpload", s3.abort_multipart_upload, **params)
    assert_equal(
        [it["UploadId"] for it in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]],
        [own, victim],
        "listed upload IDs",
    )
    complete_upload(s3, bucket, "k", victim, parts)
    assert_equal(s3.get_object(Bucket=bucket, Key="k")["Body"].read(), b"data", "object content")
