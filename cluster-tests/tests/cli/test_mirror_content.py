"""`diff` and `mirror` notice changes that leave the size equal and the source older."""

import shutil

import pytest

from harness import MIB, wait_until
from harness.cli import ALIAS, client_and_bucket


@pytest.mark.parametrize("kinds", ["object object", "parts parts", "parts object", "object file", "file parts"])
def test_older_source_of_the_same_size_is_copied_once(server, kinds):
    mc, bucket, remote = client_and_bucket(server)
    s3 = server.client()

    def store(kind, folder, data):
        path = f"./{folder}" if kind == "file" else f"{remote}/{folder}"
        if kind == "parts":
            upload = {"Bucket": bucket, "Key": f"{folder}/k"}
            upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
            etag = s3.upload_part(**upload, PartNumber=1, Body=data)["ETag"]
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
        else:
            mc("pipe", f"{path}/k", stdin=data)
        return path

    source, target = map(store, kinds.split(), ("source", "target"), (b"right", b"wrong"), strict=True)
    assert mc("diff", source, target) == f"! {source}/k"
    assert mc("diff", "--quick", source, target).startswith("?" if "file" in kinds else ("!", "?"))
    mc("mirror", "--overwrite", source, target)
    assert mc("cat", f"{target}/k") == "right"
    assert mc("diff", "--quick", source, target) == ""
    for command in ("diff", "mirror"):
        for records in list(mc.home.rglob("matches")):
            shutil.rmtree(records)
        assert mc(command, source, target) == ""


def test_file_that_is_rewritten_during_its_copy_is_copied_again(server):
    mc, bucket, remote = client_and_bucket(server)
    s3 = server.client()
    mc("pipe", "./up/k", stdin=bytes(17 * MIB))
    mirror = mc.spawn("mirror", "--limit-upload", "4MiB", "up", remote)
    wait_until("the transfer has started", lambda: s3.list_multipart_uploads(Bucket=bucket).get("Uploads"))
    with open(mc.home / "up/k", "r+b") as file:
        file.write(b"new")
    warnings = mirror.communicate(timeout=60)[1]
    mc("mirror", "--overwrite", "up", remote)
    assert mc.raw("cat", f"{remote}/k")[:3] == b"new"
    assert b"changed during its copy" in warnings


def test_preserve_keeps_tags_lock_and_storage_class_current(server):
    mc, bucket, _ = client_and_bucket(server)
    s3, bucket = server.client(), f"{bucket}-locked"
    source, target = f"{ALIAS}/{bucket}/source", f"{ALIAS}/{bucket}/target"

    def describe(key):
        head = s3.head_object(Bucket=bucket, Key=key)
        fields = {name: value for name, value in head.items() if name.startswith(("ObjectLock", "StorageClass"))}
        return fields, s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]

    mc("mb", "--with-lock", f"{ALIAS}/{bucket}")
    mc("pipe", "--storage-class", "REDUCED_REDUNDANCY", f"{source}/k", stdin=b"data")
    for change in (
        "retention set governance 1d {}",
        "tag set {} a=b",
        "retention set governance 2d {}",
        "legalhold set {}",
        "tag remove {}",
    ):
        mc(*change.format(f"{source}/k").split())
        mc("mirror", "--preserve", "--overwrite", source, target)
        assert describe("target/k") == describe("source/k"), change
    assert mc("mirror", "--preserve", source, target) == ""
    assert len(s3.list_object_versions(Bucket=bucket)["Versions"]) == 2
    assert "add --preserve" in mc.run("mirror", source, f"{target}-plain")[2]
