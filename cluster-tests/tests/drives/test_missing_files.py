"""Files disappear from a drive with an intact index. Healing is reported complete only when the census agrees."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, Server, assert_equal, body, shard_files, wait_until
from harness.cli import client
from harness.dataset import fill, verify
from harness.healing import HEAL_SECONDS, PUBLIC_METRICS, run_census, wait_healed


def heal_and_verify(server):
    wait_healed(server)
    server.stop()
    run_census(server)


def test_shards_removed_while_stopped_are_rebuilt_automatically():
    def files(drive):
        for path in shard_files(drive):
            path.unlink()

    with Server(variables=PUBLIC_METRICS) as server:
        fill(server, 20)
        heal_and_verify(server)
        for drive, remove in zip(server.drives, (files, lambda drive: shutil.rmtree(drive / "shards"))):
            remove(drive)
            server.start()
            heal_and_verify(server)


def test_directories_removed_while_running_are_rebuilt():
    with Server(variables=PUBLIC_METRICS) as server:
        stored, drive = fill(server, 20), server.drives[0]
        wait_healed(server)
        shutil.rmtree(drive / "shards")
        for each in server.drives:
            shutil.rmtree(each / "tmp")
        names = lambda drive: sorted(path.stem for path in shard_files(drive))  # noqa: E731
        wait_until(
            "the shard files are rebuilt",
            lambda: (drive / "shards").exists() and names(drive) == names(server.drives[1]),
            HEAL_SECONDS,
        )
        verify(server, *stored, "after the directories were removed")
        fill(server, 7)
        heal_and_verify(server)


@pytest.mark.slow
def test_removed_or_truncated_log_segment_is_rebuilt_automatically():
    with Server(variables=PUBLIC_METRICS) as server:
        s3, bucket, data = server.client(), server.bucket(), body("row", 60 * KIB)
        # More than the first segment takes.
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda number: s3.put_object(Bucket=bucket, Key=str(number), Body=data), range(700)))
        heal_and_verify(server)
        min(server.drives[0].glob("index/log/*.log")).unlink()
        os.truncate(min(server.drives[1].glob("index/log/*.log")), 0)
        server.start()
        heal_and_verify(server)


def test_lost_object_is_reported_by_heal_and_after_a_restart():
    with Server(variables=PUBLIC_METRICS) as server:
        s3, bucket = server.client(), server.bucket()
        s3.put_object(Bucket=bucket, Key="key", Body=body("lost", 600 * KIB))
        heal_and_verify(server)
        for path in shard_files(*server.drives[:3]):
            data = bytearray(path.read_bytes())
            data[100_000] ^= 1
            path.write_bytes(data)
        server.start()
        code, output, stderr = client(server).run("admin", "heal", "--scan", "deep", f"mycluster1/{bucket}")
        assert_equal(
            (code, "is lost" in output.decode() + stderr),
            (1, True),
            f"exit code and loss report of a deep heal: {output}, {stderr}",
        )
        counts = lambda: server.log.read_text().count(" lost=1 ")  # noqa: E731
        wait_until("a heal scan reports the loss", counts)
        server.stop()
        before = counts()
        server.start()
        wait_until("the first scan after a restart reports the loss", lambda: counts() > before)
        assert_equal(server.metric("sarsen_heal_complete"), 0, "sarsen_heal_complete with a lost object")
        s3.delete_object(Bucket=bucket, Key="key")
        wait_healed(server)
