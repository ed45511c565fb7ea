"""Formatting leaves foreign directories untouched, and each storage class gets its parity."""

import contextlib
import shutil
import zlib

import pytest

import census
from harness import KIB, MIB, Server, assert_equal, body, wait_until
from harness.encryption import assert_start_fails, open_drives
from harness.mounts import assert_readable, store


def test_first_start_rejects_a_foreign_directory_and_writes_nothing():
    with contextlib.ExitStack() as stack:
        # Register the cleanup without starting the server.
        server = stack.push(Server(variables={"SARSEN_LOG": "info"}))
        drives = server.drives
        for drive in (drives[0], drives[-1]):
            photo = drive / "photo"
            photo.write_bytes(b"of a person")
            server.clear_log()
            before = [path.stat().st_mtime_ns for path in drives]
            assert_start_fails(server, "photo")
            line = f'sarsen: {drive}: not empty and not a Sarsen drive: contains "photo"'
            assert_equal((server.process.returncode, server.log.read_text()), (1, f"{line}\n"), "exit code and output")
            assert_equal(
                ([path.stat().st_mtime_ns for path in drives], photo.read_bytes()),
                (before, b"of a person"),
                "directory modification times and content of the foreign file",
            )
            photo.unlink()
        server.start()


def test_empty_directories_become_buckets_once():
    with contextlib.ExitStack() as stack:
        server = stack.push(Server())
        first, last = server.drives[0], server.drives[-1]
        for invalid, name in ((first / "No_Bucket", "No_Bucket"), (first / "full/of", "full")):
            invalid.mkdir(parents=True)
            assert_start_fails(server, f'contains "{name}"')
            shutil.rmtree(first / name)
        for directory in (first / "photos", last / "photos", last / "logs"):
            directory.mkdir()
        s3 = server.start().client()

        def buckets():
            return [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]

        assert_equal(buckets(), ["logs", "photos"], "buckets right after the first start")
        s3.put_object(Bucket="photos", Key="a", Body=b"kept")
        s3.delete_bucket(Bucket="logs")
        server.stop()
        for directory in (first / "photos", first / "later", first / "full/of"):
            directory.mkdir(parents=True)
        server.start()
        assert_equal(
            (buckets(), s3.get_object(Bucket="photos", Key="a")["Body"].read()),
            (["later", "photos"], b"kept"),
            "buckets and object content after a restart",
        )
        assert_equal(
            [(first / name).exists() for name in ("photos", "later", "full/of")],
            [False, False, True],
            "which pre-created directories still exist",
        )


def test_each_storage_class_has_its_parity_on_the_drives():
    # Both values differ from the defaults for eight drives.
    variables = {"MINIO_STORAGE_CLASS_STANDARD": "EC:3", "MINIO_STORAGE_CLASS_RRS": "EC:2"}
    classes = {
        "none": ({}, 5, 3),
        "standard": ({"StorageClass": "STANDARD"}, 5, 3),
        "reduced": ({"StorageClass": "REDUCED_REDUNDANCY"}, 6, 2),
    }
    expected, parts = {}, [body("first", 5 * MIB), body("last", 300 * KIB)]
    with Server(drives=8, variables=variables) as server:
        s3, bucket = server.client(), server.bucket()
        for name, (params, k, m) in classes.items():
            for placed, size in ((census.INLINE, KIB), (census.FILE, 2 * MIB + 1)):
                s3.put_object(Bucket=bucket, Key=f"{name} {size}", Body=body(name, size), **params)
                expected[f"{name} {size}"] = placed, [(k, m)], True
            target = {"Bucket": bucket, "Key": f"{name} parts"}
            target["UploadId"] = s3.create_multipart_upload(**target, **params)["UploadId"]
            sent = [
                {"PartNumber": number, "ETag": s3.upload_part(**target, PartNumber=number, Body=part)["ETag"]}
                for number, part in enumerate(parts, 1)
            ]
            s3.complete_multipart_upload(**target, MultipartUpload={"Parts": sent})
            expected[target["Key"]] = census.PARTS, [(k, m)] * 2, True
        server.stop()
        for drive in open_drives(server):
            found = {
                record.record_key[9:].partition(b"\0")[0].decode(): (
                    record.location,
                    [(extent.k, extent.m) for extent in record.extents],
                    drive.has_shards(record, drive.number),
                )
                for record in drive.records.values()
                if record.record_key[8] == 1
            }
            for key, want in expected.items():
                assert_equal(found.get(key), want, f"{key} on {drive.path}")


def test_wide_set_stores_objects_of_one_mib_inline():
    data = body("wide", MIB)
    with Server(drives=12) as server:
        s3, bucket = server.client(), server.bucket()
        for key, params in {"default": {}, "encrypted": {"ServerSideEncryption": "AES256"}}.items():
            s3.put_object(Bucket=bucket, Key=key, Body=data, **params)
            s3.put_object_tagging(Bucket=bucket, Key=key, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
            assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data
            assert s3.get_object(Bucket=bucket, Key=key, Range="bytes=-70000")["Body"].read() == data[-70000:]
        server.stop()
        for drive in open_drives(server):
            found = {(record.location, drive.has_shards(record, drive.number)) for record in drive.records.values()}
            assert_equal(found, {(census.INLINE, True)}, "location and validity of the shards")


def test_directory_with_only_nas_and_file_system_entries_is_formatted():
    server = Server(drives=1)
    names = ["@eaDir/SYNO", "#recycle/desktop.ini", ".zfs/snapshot", ".@__thumb/a", "$RECYCLE.BIN/a", ".Trash-1000/a"]
    files = [server.drives[0] / name for name in [*names, "Thumbs.db", "._.DS_Store", "aquota.user"]]
    for file in files:
        file.parent.mkdir(exist_ok=True)
        file.write_text("kept")
    with server:
        assert server.client().list_buckets()["Buckets"] == []
        assert {file.read_text() for file in files} == {"kept"}


@pytest.mark.slow
@pytest.mark.parametrize("result", ["error=EOPNOTSUPP", "retval=0"], ids=["missing", "without-effect"])
def test_space_is_reserved_without_a_working_fallocate(result):
    server = Server(drives=1)
    server.limits = ["strace", "-D", "-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fallocate"]
    server.limits += ["-e", f"inject=fallocate:{result}"]
    with server:
        bucket, index = server.bucket(), server.drives[0] / "index"
        keys = store(server.client(), bucket, "key")
        reserve = index / "reserve"
        wait_until("the reserve exists", lambda: reserve.exists() and reserve.stat().st_size >= 4 * MIB)
        server.kill()
        for file in [reserve, *index.glob("log/*.log")]:
            assert file.stat().st_blocks * 512 >= file.stat().st_size >= 2 * MIB, file
        assert len(zlib.compress(reserve.read_bytes())) >= reserve.stat().st_size
        server.start()
        assert_readable(server.client(), bucket, keys, "after a kill")
