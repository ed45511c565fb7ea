"""Sarsen's drives on the disks of a real MinIO."""

from harness import Server
from harness.minio import NEEDS_MINIO, Minio

pytestmark = NEEDS_MINIO


def test_drive_inside_a_minio_drive_must_be_hidden():
    with Minio(drives=4) as minio, Server() as server:
        bucket = server.bucket()
        server.client().put_object(Bucket=bucket, Key="k", Body=b"data")
        server.stop()
        visible, hidden = ([drive / name for drive in minio.drives] for name in ("sarsen", ".sarsen-data"))

        def assert_refused():
            assert not server.passes_check()
            server.clear_log()
            server.spawn()
            assert server.process.wait(30) != 0
            assert f"use {hidden[0]} instead" in server.log.read_text()

        server.drive_args = visible
        assert_refused()
        assert not any(path.exists() for path in visible)
        for old, new in zip(server.drives, visible, strict=True):
            old.rename(new)
        assert_refused()

        server.drive_args = [old.rename(new) for old, new in zip(visible, hidden, strict=True)]
        minio.kill()
        minio.start()
        assert minio.client().list_buckets()["Buckets"] == []
        minio.client().put_object(Bucket=minio.bucket(), Key="k")
        assert server.start().client().get_object(Bucket=bucket, Key="k")["Body"].read() == b"data"
