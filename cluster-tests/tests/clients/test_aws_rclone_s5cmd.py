"""awscli, s5cmd and rclone do real work: trees of files up and down, compared byte by byte."""

import json

import pytest

from harness import KIB, MIB, assert_equal, assert_same_tree, body, read_tree, write_tree

pytestmark = pytest.mark.smoke

FILES = 1000


def test_awscli_copies_and_syncs(server):
    bucket, home = server.bucket(), server.home / "aws"
    up, down = home / "up", home / "down"
    want = write_tree(up, 120, "aws")
    big = body("aws big", 20 * MIB + 3)
    (home / "big").write_bytes(big)
    server.tool("aws", "s3", "cp", home / "big", f"s3://{bucket}/big")
    server.tool("aws", "s3", "cp", f"s3://{bucket}/big", home / "back")
    assert_equal((home / "back").read_bytes() == big, True, "20 MiB through aws s3 cp")
    server.tool("aws", "s3", "sync", up, f"s3://{bucket}/tree/", "--only-show-errors")
    server.tool("aws", "s3", "sync", f"s3://{bucket}/tree/", down, "--only-show-errors")
    assert_same_tree(read_tree(down), want, "aws s3 sync")
    assert_equal(server.tool("aws", "s3", "sync", up, f"s3://{bucket}/tree/").strip(), "", "output of a second sync")
    head = json.loads(server.tool("aws", "s3api", "head-object", "--bucket", bucket, "--key", "big"))
    assert_equal(head["ContentLength"], len(big), "s3api head-object")
    server.tool("aws", "s3", "rm", "--recursive", f"s3://{bucket}/", "--only-show-errors")
    server.tool("aws", "s3", "rb", f"s3://{bucket}")


def test_awscli_mirrors_deletions(server):
    bucket, up = server.bucket(), server.home / "aws-mirror"
    want = write_tree(up, 30, "mirror")
    server.tool("aws", "s3", "sync", up, f"s3://{bucket}", "--only-show-errors")
    gone = sorted(want)[::3]
    for name in gone:
        (up / name).unlink()
    server.tool("aws", "s3", "sync", "--delete", up, f"s3://{bucket}", "--only-show-errors")
    left = [item["Key"] for item in server.client().list_objects_v2(Bucket=bucket)["Contents"]]
    assert_equal(left, sorted(set(want) - set(gone), key=str.encode), "keys remaining after sync --delete")


def test_s5cmd_moves_a_thousand_files(server):
    bucket, home = server.bucket(), server.home / "s5cmd"
    want = write_tree(home / "up", FILES, "s5cmd")
    server.tool("s5cmd", "--numworkers", "32", "cp", f"{home / 'up'}/", f"s3://{bucket}/tree/")
    listed = server.tool("s5cmd", "ls", f"s3://{bucket}/tree/*").strip().splitlines()
    assert_equal(len(listed), FILES, "s5cmd ls")
    server.tool("s5cmd", "--numworkers", "32", "cp", f"s3://{bucket}/tree/*", f"{home / 'down'}/")
    assert_same_tree(read_tree(home / "down"), want, "s5cmd cp")
    server.tool("s5cmd", "rm", f"s3://{bucket}/tree/*")
    assert_equal(server.client().list_objects_v2(Bucket=bucket)["KeyCount"], 0, "keys remaining after s5cmd rm")


@pytest.mark.slow
def test_rclone_syncs_a_thousand_files(server):
    bucket, home = server.bucket(), server.home / "rclone"
    want = write_tree(home / "up", FILES, "rclone")
    flags = ["--s3-no-check-bucket", "--transfers", "16", "--checkers", "16"]
    server.tool("rclone", "sync", home / "up", f"S:{bucket}/tree", *flags)
    server.tool("rclone", "check", "--download", home / "up", f"S:{bucket}/tree", *flags)
    server.tool("rclone", "sync", f"S:{bucket}/tree", home / "down", *flags)
    assert_same_tree(read_tree(home / "down"), want, "rclone sync")
    gone = sorted(want)[::4]
    for name in gone:
        (home / "up" / name).unlink()
    server.tool("rclone", "sync", home / "up", f"S:{bucket}/tree", *flags)
    listed = server.tool("rclone", "lsf", "-R", "--files-only", f"S:{bucket}/tree", *flags).splitlines()
    assert_equal(sorted(listed), sorted(set(want) - set(gone)), "keys remaining after rclone sync removed files")


@pytest.mark.slow
def test_every_tool_uploads_large_files_as_multipart(server):
    bucket, home = server.bucket(), server.home / "large"
    home.mkdir()
    s3 = server.client()
    # Each above the size from which the tool uploads in parts: 8 MiB, 50 MiB and 200 MiB.
    for tool, size in (("aws", 40 * MIB + 1), ("s5cmd", 120 * MIB + 1), ("rclone", 210 * MIB + 1)):
        data = body(tool, size)
        (home / "up").write_bytes(data)
        if tool == "rclone":
            server.tool("rclone", "copyto", home / "up", f"S:{bucket}/rclone", "--s3-no-check-bucket")
            server.tool("rclone", "copyto", f"S:{bucket}/rclone", home / "down")
        else:
            cp = ("aws", "s3", "cp") if tool == "aws" else ("s5cmd", "cp")
            server.tool(*cp, home / "up", f"s3://{bucket}/{tool}")
            server.tool(*cp, f"s3://{bucket}/{tool}", home / "down")
        assert_equal((home / "down").read_bytes() == data, True, f"{tool}: round trip of {size} bytes")
        etag = s3.head_object(Bucket=bucket, Key=tool)["ETag"]
        assert_equal("-" in etag, True, f"{tool} uploaded in parts: {etag}")
        (home / "up").unlink()
        (home / "down").unlink()
    assert_equal("Uploads" in s3.list_multipart_uploads(Bucket=bucket), False, "uploads left open")


def test_objects_are_readable_across_clients(server):
    bucket, home = server.bucket(), server.home / "mixed"
    home.mkdir()
    data = body("mixed", 900 * KIB)
    (home / "one").write_bytes(data)
    server.tool("s5cmd", "cp", home / "one", f"s3://{bucket}/s5")
    server.tool("rclone", "copyto", home / "one", f"S:{bucket}/rc", "--s3-no-check-bucket")
    server.tool("aws", "s3", "cp", home / "one", f"s3://{bucket}/aws")
    s3 = server.client()
    for key in ("s5", "rc", "aws"):
        assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, f"boto3 reads {key}")
    for key in ("s5", "rc"):
        assert_equal(
            server.tool("aws", "s3", "cp", f"s3://{bucket}/{key}", home / f"{key}-back")
            and (home / f"{key}-back").read_bytes() == data,
            True,
            f"awscli reads {key}",
        )
