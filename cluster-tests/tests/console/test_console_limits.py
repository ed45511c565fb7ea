"""Objects above 5 GiB, and quotas and rate limits that are set on one node and met on another."""

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from harness import MIB, NO_RETRIES, Server, body, wait_until
from harness.cluster.lab import Lab
from harness.gateway import with_console
from harness.multipart import complete_upload, create_upload
from harness.object_browser import Bucket, browse, choose, expect_listing, upload

pytestmark = pytest.mark.slow

COPY_TIMEOUT_MS = 600_000


@pytest.fixture(scope="module")
def nodes():
    with Lab(nodes=3, drives=1) as lab:
        for node in lab.nodes:
            with_console(node)
        yield lab.start().nodes


def is_rejected(code, call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code
        return True
    return False


def test_quota_counts_the_writes_of_another_node_and_upload_is_retried(nodes, open_console):
    bucket = Bucket(nodes[0])
    owner, uploader = (open_console(node.console_url).sign_in() for node in nodes[:2])

    def set_quota(mebibytes):
        owner.fill("Size limit", str(mebibytes))
        owner.field("Unit").select_option(label="MiB")
        with owner.page.expect_response(lambda response: "set-bucket-quota" in response.url):
            owner.click("Save quota")

    owner.goto(f"/bucket?bucket={bucket.name}")
    set_quota(1)
    bucket.put("first", bytes(MIB * 3 // 4))
    s3, probe = nodes[1].client(), {"Bucket": bucket.name, "Key": "probe"}

    def is_full():
        rejected = is_rejected("XMinioAdminBucketQuotaExceeded", s3.put_object, **probe, Body=bytes(MIB // 2))
        s3.delete_object(**probe)
        return rejected

    wait_until("the second node counts the write", is_full, 60)
    browse(uploader, bucket)
    upload(uploader, {"second": bytes(MIB // 2)})
    expect(uploader.region("Upload progress")).to_contain_text("Bucket quota exceeded")
    expect(uploader.region("Upload progress")).to_contain_text("size limit")
    set_quota(100)
    uploader.click("Retry")
    uploader.expect_text("Uploaded 1 file")
    expect_listing(uploader, "first", "second")


def test_rate_limit_applies_on_another_node_and_only_delays_uploads(nodes, open_console):
    bucket = Bucket(nodes[0])
    owner, uploader = (open_console(node.console_url).sign_in() for node in nodes[:2])
    browse(uploader, bucket)
    uploader.expect_text("No objects")
    owner.goto("/activity/limits")
    owner.click("Add limit")
    owner.field("Type").select_option("bucket")
    owner.fill("Name", bucket.name)
    owner.fill("Requests per second", "2")
    owner.submit("Save limit")

    statuses, files = set(), {f"file-{number}": b"x" for number in range(8)}
    uploader.page.on("response", lambda response: response.request.method == "PUT" and statuses.add(response.status))
    upload(uploader, files)
    expect(uploader.region("Upload progress")).to_contain_text("Uploaded 8 files", timeout=90_000)
    assert statuses == {200, 503}

    s3 = nodes[2].client(**NO_RETRIES)
    assert any(is_rejected("SlowDown", s3.list_objects_v2, Bucket=bucket.name) for _ in range(50))
    owner.click("Busiest", "link")
    owner.click("Buckets")
    expect(owner.row(bucket.name).first).to_contain_text("2 requests/s")
    owner.click("Rate limits", "link")
    owner.click(f"Remove the limit of {bucket.name}")
    owner.submit("Remove limit")
    assert bucket.contents() == files


@pytest.mark.timeout(1800)
def test_object_above_5_gib_is_edited_and_copied(open_console):
    part, count = body("part", 65 * MIB), 80
    with with_console(Server(drives=1)) as server:
        bucket, other = Bucket(server, {"part": part}), Bucket(server)
        s3, source = bucket.s3, {"Bucket": bucket.name, "Key": "large"}
        upload_id = create_upload(s3, bucket.name, "large", Metadata={"author": "Grace"}, Tagging="a=b")
        parts = []
        for number in range(1, count + 1):
            copied = s3.upload_part_copy(
                **source, UploadId=upload_id, PartNumber=number, CopySource=f"{bucket.name}/part"
            )
            parts.append({"PartNumber": number, "ETag": copied["CopyPartResult"]["ETag"]})
        complete_upload(s3, bucket.name, "large", upload_id, parts)

        console = open_console(server.console_url).sign_in()
        browse(console, bucket, key="large")
        console.click("Edit metadata")
        console.expect_text("5.1 GiB")
        console.fill("Content-Type", "application/x-tar")
        console.click("Save metadata")
        expect(console.dialog).to_have_count(0, timeout=COPY_TIMEOUT_MS)
        choose(console, "Actions for large", "Copy to…")
        console.fill("Destination bucket", other.name)
        console.click("Copy")
        expect(console.dialog).to_have_count(0, timeout=COPY_TIMEOUT_MS)

        expected = {"ContentType": "application/x-tar", "Metadata": {"author": "Grace"}, "TagCount": 1}
        for name in bucket.name, other.name:
            last = s3.get_object(Bucket=name, Key="large", Range=f"bytes={(count - 1) * len(part)}-")
            assert expected.items() <= last.items() and last["Body"].read() == part
