"""The effects of the flags in `mc`'s manual."""

import json
import re
import time
from datetime import UTC, datetime

from harness import MIB, PASSWORD, USER, Server, assert_equal, body, read_tree, write_tree
from harness.cli import ALIAS, USER_SECRET, Client, client, client_and_bucket


def test_ping_exit_stops_at_the_first_response():
    with Server(drives=1) as server:
        mc = client(server)
        assert_equal(
            [len(mc("ping", flag, ALIAS).splitlines()) for flag in ("-x", "-xa")],
            [1, 1],
            "responses while online",
        )
        server.stop()
        code, output, _ = mc.run("ping", "--exit", "--error-count", 2, "-i", 0, ALIAS)
        assert_equal((code, len(output.splitlines())), (1, 2), "exit code and attempts while offline")
        waiting = mc.spawn("ping", "--exit", ALIAS)
        try:
            assert_equal(b"errors=1" in waiting.stdout.readline(), True, "the first ping fails")
            server.start()
            assert_equal(waiting.wait(60), 0, "exit code after the server started")
        finally:
            waiting.kill()


def test_service_account_accepts_only_access_key_or_secret_key(server):
    mc = client(server)
    mc("admin", "user", "add", ALIAS, "halver", USER_SECRET)
    mc("admin", "policy", "attach", ALIAS, "readwrite", "--user", "halver")
    for number, args in enumerate((("user", "svcacct", "add"), ("accesskey", "create"))):
        for flag, field, value in (
            ("--access-key", "accessKey", f"half-a-key-{number}"),
            ("--secret-key", "secretKey", f"half-a-secret-{number}"),
        ):
            (created,) = mc.records("admin", *args, ALIAS, "halver", flag, value)
            assert_equal(created[field], value, (args, flag))
            server.client(user=created["accessKey"], secret=created["secretKey"]).list_buckets()


def test_cat_and_head_read_stdin(server):
    mc, data = Client(server), body("piped", MIB + 1)
    for path in ((), ("-",)):
        assert_equal(mc.raw("cat", *path, stdin=data) == data, True, f"cat {path}")
        assert_equal(mc.raw("head", "-n", 2, *path, stdin=b"1\n2\n3\n"), b"1\n2\n", f"head {path}")
    with mc.spawn("head", "-n", 1) as head:
        head.stdin.write(b"1\n2\n")
        head.stdin.flush()
        assert_equal(
            (head.wait(60), head.stdout.read()), (0, b"1\n"), "exit code and output of head while stdin stays open"
        )


def test_part_size_and_concurrency_flags_apply(server):
    (mc, bucket, remote), s3, data = client_and_bucket(server), server.client(), body("parts", 20 * MIB + 1)
    (mc.home / "f").write_bytes(data)
    for key, args, stdin, lengths in [
        ("short", ("pipe", "--part-size", "5MiB", "--concurrent", 1), data, [5 * MIB] * 4 + [1]),
        ("long", ("pipe", "--part-size", "17MiB", "--concurrent", 1), data, [17 * MIB, 3 * MIB + 1]),
        ("put", ("put", "-s", "10MiB", "--parallel", 1, "f"), b"", [10 * MIB] * 2 + [1]),
    ]:
        code, _, result = mc.run(*args, f"{remote}/{key}", "--debug", stdin=stdin)
        numbers = list(range(1, len(lengths) + 1))
        # Requests are logged on completion, so a one-byte last part would overtake concurrent parts.
        assert_equal(
            (code, [int(number) for number in re.findall(r"partNumber=(\d+)", result)]),
            (0, numbers),
            f"exit code and order of part uploads for {args}",
        )
        assert_equal(
            [s3.head_object(Bucket=bucket, Key=key, PartNumber=number)["ContentLength"] for number in numbers],
            lengths,
            args,
        )
        assert_equal(
            s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, f"uploaded content matches for {args}"
        )
    mc.assert_fails("from 5MiB to 5GiB", "pipe", "--part-size", "1MiB", f"{remote}/k")
    mc.assert_fails("invalid value", "pipe", "--concurrent", 0, f"{remote}/k")
    with open(mc.home / "holes", "wb") as file:
        file.truncate(50_001 * MIB)
    mc.assert_fails("increase or omit --part-size", "put", "-s", "5MiB", "holes", remote)
    (mc.home / "holes").unlink()


def create_versioned_bucket(server):
    """Returns a client, a versioned bucket, its alias path and a function that writes a version."""
    (mc, bucket, remote), s3 = client_and_bucket(server), server.client()
    mc("version", "enable", remote)

    def put(key, text):
        return s3.put_object(Bucket=bucket, Key=key, Body=text.encode(), Metadata={"text": text})["VersionId"]

    return mc, bucket, remote, put


def test_stat_versions_lists_every_version(server):
    mc, bucket, remote, put = create_versioned_bucket(server)
    old, new, longer, deep = put("d/k", "old"), put("d/k", "new"), put("d/k2", "longer"), put("d/k/deep", "deep")
    marker = server.client().delete_object(Bucket=bucket, Key="d/k")["VersionId"]

    def stat(*args):
        return [
            (
                entry["name"],
                entry.get("versionID"),
                entry.get("deleteMarker") or entry.get("metadata", {}).get("X-Amz-Meta-Text"),
            )
            for entry in mc.records("stat", *args)
        ]

    of_key = [("k", marker, True), ("k", new, "new"), ("k", old, "old")]
    assert_equal(stat("--versions", f"{remote}/d/k"), of_key, "stat --versions of a deleted key")
    assert_equal(
        stat("--versions", "-r", f"{remote}/d"),
        [*of_key, ("k/deep", deep, "deep"), ("k2", longer, "longer")],
        "stat --versions -r of a folder",
    )
    assert_equal(stat("--versions", remote), [("d/", None, None)], "stat --versions of a bucket")
    assert_equal(stat("--version-id", old, f"{remote}/d/k"), of_key[2:], "stat --version-id")
    mc.assert_fails("has no such version", "stat", "--versions", f"{remote}/none")


def test_tag_applies_to_folders_and_versions(server):
    (mc, bucket, remote, put), s3 = create_versioned_bucket(server), server.client()
    stored = [(key, put(key, "x")) for key in ("d/k", "d/k", "d/sub/k", "d/gone", "d2")]
    s3.delete_object(Bucket=bucket, Key="d/gone")
    mc("tag", "set", remote, "of=bucket")

    def values():
        """One letter for each version, in the order in which they were stored."""
        sets = [s3.get_object_tagging(Bucket=bucket, Key=key, VersionId=version)["TagSet"] for key, version in stored]
        return "".join(tags[0]["Value"] if tags else "-" for tags in sets)

    for args, want in [
        (("set", "-r", f"{remote}/d", "t=a"), "-aa--"),
        (("set", "-r", "--exclude-folders", f"{remote}/d", "t=b"), "-ba--"),
        (("set", "--versions", f"{remote}/d/k", "t=c"), "cca--"),
        (("set", "--recursive", "--versions", remote, "t=d"), "ddddd"),
        (("remove", "-r", f"{remote}/d/"), "d--dd"),
        (("remove", "--versions", f"{remote}/d/gone"), "d---d"),
    ]:
        mc("tag", *args)
        assert_equal(values(), want, args)
    listed = [
        (entry["versionID"], entry["tagset"]) for entry in mc.records("tag", "list", "--versions", f"{remote}/d/k")
    ]
    assert_equal(listed, [(stored[1][1], {}), (stored[0][1], {"t": "d"})], "the tags of each version")
    assert_equal(
        [entry["tagset"] for entry in mc.records("tag", "list", "-r", remote)],
        [{}, {}, {"t": "d"}],
        "the tags of each object",
    )
    mc.assert_fails("add --recursive", "tag", "remove", "--versions", remote)
    mc("tag", "remove", "-r", "--versions", remote)
    assert_equal(
        (values(), s3.get_bucket_tagging(Bucket=bucket)["TagSet"]),
        ("-----", [{"Key": "of", "Value": "bucket"}]),
        "version tags and bucket tags after recursive removal",
    )


def test_rewind_selects_earlier_versions(server):
    (mc, bucket, remote, put), s3 = create_versioned_bucket(server), server.client()
    _, second, *_ = put("d/k", "first"), put("d/k", "second"), put("d/lost", "lost"), put("d/gone", "gone")
    s3.delete_object(Bucket=bucket, Key="d/gone")
    # Times of versions may be rounded to seconds.
    time.sleep(1.1)
    rewind = "--rewind=" + datetime.now(UTC).strftime("%Y.%m.%dT%H:%M:%S.%fZ")
    time.sleep(1.1)
    put("d/k", "the third")
    put("d/late", "late")
    s3.delete_object(Bucket=bucket, Key="d/lost")
    for args, field, want in [
        (("ls", rewind, f"{remote}/d"), "size", [6, 4]),
        (("ls", rewind, "-r", remote), "key", ["d/k", "d/lost"]),
        (("ls", rewind, "-r", "--versions", remote), "key", ["d/gone", "d/gone", "d/k", "d/k", "d/lost"]),
        (("ls", "--rewind", "1d", "-r", remote), "key", []),
        (("ls", "--rewind", "0s", "-r", remote), "key", ["d/k", "d/late"]),
        (("du", rewind, remote), "size", [10]),
        (("stat", rewind, f"{remote}/d/k"), "versionID", [second]),
        (("tag", "set", rewind, f"{remote}/d/k", "was=current"), "versionID", [second]),
    ]:
        assert_equal([record[field] for record in mc.records(*args)], want, args)
    assert_equal(
        [
            len(s3.get_object_tagging(Bucket=bucket, Key="d/k", **which)["TagSet"])
            for which in ({"VersionId": second}, {})
        ],
        [1, 0],
        "tag counts of the earlier and the current version",
    )
    assert_equal(
        [mc("cat", rewind, f"{remote}/d/k"), mc("head", rewind, f"{remote}/d/lost")],
        ["second", "lost"],
        "output of cat and head with --rewind",
    )
    for key in ("gone", "late"):
        mc.assert_fails("has no such version", "cat", rewind, f"{remote}/d/{key}")
    mc("cp", "-r", rewind, f"{remote}/d/", "back")
    assert_equal(read_tree(mc.home / "back"), {"k": b"second", "lost": b"lost"}, "folder downloaded with --rewind")
    mc.assert_fails("omit --rewind", "ls", rewind, "back")
    mc.assert_fails("use cp", "mv", rewind, f"{remote}/d/k", "moved")
    mc.assert_fails("use cp", "mv", "--version-id", "null", f"{remote}/d/k", "moved")
    mc("cp", "-r", rewind, f"{remote}/d/", f"{remote}/d/")
    assert_equal([mc("cat", f"{remote}/d/{key}") for key in ("k", "lost")], ["second", "lost"], "restored contents")


def test_rm_versions_keeps_keys_under_the_prefix(server):
    mc, s3, bucket = client(server), server.client(), server.bucket()
    for key in ("a", "a/below"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    assert_equal(
        "a" in [found["key"] for found in mc.records("ls", "--versions", f"{ALIAS}/{bucket}/a")],
        True,
        "ls --versions lists the key that is also a prefix",
    )
    mc("rm", "--versions", "--force", f"{ALIAS}/{bucket}/a")
    assert_equal(
        [found["Key"] for found in s3.list_objects_v2(Bucket=bucket)["Contents"]], ["a/below"], "remaining objects"
    )


def test_mirror_with_one_worker_is_sequential(server):
    mc, bucket = client(server), server.bucket()
    names = sorted(write_tree(mc.home / "tree", 20, 1))
    *copies, _ = mc.records("mirror", "--max-workers", 1, "tree", f"{ALIAS}/{bucket}")
    assert_equal(
        [(copy["totalCount"], copy["target"].split("/", 2)[2]) for copy in copies],
        list(enumerate(names, 1)),
        "order of completed copies",
    )


def test_anonymous_none_splits_statements_that_mc_merged(server):
    mc, s3, bucket = client(server), server.client(), server.bucket()
    public = {"Effect": "Allow", "Principal": {"AWS": ["*"]}}
    s3.put_bucket_policy(
        Bucket=bucket,
        Policy=json.dumps(
            {
                "Version": "2012-10-17",
                "Statement": [
                    {
                        **public,
                        "Action": ["s3:ListBucket"],
                        "Resource": [f"arn:aws:s3:::{bucket}"],
                        "Condition": {"StringEquals": {"s3:prefix": ["a", "b"]}},
                    },
                    {
                        **public,
                        "Action": ["s3:GetObject"],
                        "Resource": [f"arn:aws:s3:::{bucket}/{key}*" for key in "ab"],
                    },
                ],
            }
        ),
    )
    for key in "ab":
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    assert_equal(
        mc.records("anonymous", "get", f"{ALIAS}/{bucket}/a")[0]["permission"],
        "download",
        "anonymous permission before the change",
    )
    mc("anonymous", "set", "none", f"{ALIAS}/{bucket}/a")
    assert_equal(
        mc.records("anonymous", "set", "none", f"{ALIAS}/{bucket}")[0]["permission"],
        "custom",
        "bucket permission while one prefix stays public",
    )
    assert_equal(
        [server.raw_request("GET", f"/{bucket}{separator}{key}")[0] for key in "ab" for separator in ("/", "?prefix=")],
        [403, 403, 200, 200],
        "statuses of anonymous GET and list for each prefix",
    )


def test_resolve_and_header_flags_apply(server):
    mc, bucket, port = client(server, "sarsen"), server.bucket(), server.address.split(":")[1]
    mc.variables["MC_HOST_far"] = f"http://{USER}:{PASSWORD}@nowhere.invalid:{port}"
    mc.assert_fails("cannot be reached", "ls", "far", "--resolve", "nowhere.invalid:1=127.0.0.1")
    mc(
        "--resolve",
        f"nowhere.invalid:{port}=127.0.0.1",
        "-H",
        "x-amz-meta-by: me",
        "pipe",
        f"far/{bucket}/k",
        stdin=b"x",
    )
    assert_equal(server.client().head_object(Bucket=bucket, Key="k")["Metadata"], {"by": "me"}, "metadata set with -H")
    mc.variables["MC_RESOLVE"] = "nowhere.invalid=127.0.0.1"
    for folder in ("a/b", "c/"):
        mc("mb", f"far/{bucket}-new/{folder}")
    assert_equal(
        [item["Key"] for item in server.client().list_objects_v2(Bucket=f"{bucket}-new")["Contents"]],
        ["a/b/", "c/"],
        "folder objects created by mb",
    )
