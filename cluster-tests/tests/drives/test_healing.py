"""Replaced and rolled-back drives are rebuilt, and reported as healed only when `scripts/census` agrees."""

import contextlib
import os
import shutil
import subprocess
import time

import census
from harness import KIB, Server, assert_equal, body, wait_until
from harness.dataset import fill, verify
from harness.encryption import open_drives
from harness.healing import HEAL_SECONDS, PUBLIC_METRICS, flip_bit, run_census, wait_healed, wipe_drive


def test_replaced_drive_is_rebuilt_and_counts_toward_quorum():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server)
        # Replace every drive in turn, so that no original data remains.
        for drive in server.drives:
            server.stop()
            wipe_drive(drive)
            server.start()
            verify(server, bucket, want, f"{drive.name} replaced")
            wait_healed(server)
        server.stop()
        run_census(server)
        server.start()
        wait_healed(server)
        for drive in server.drives[2:]:
            shutil.rmtree(drive)
        verify(server, bucket, want, "read from two drives that were replaced")


def test_parity_many_drives_are_replaced_at_once():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server)
        # The cluster secret and cluster state must also survive on each pair of drives.
        for replaced in (server.drives[:2], server.drives[2:]):
            server.stop()
            for drive in replaced:
                wipe_drive(drive)
            server.start()
            verify(server, bucket, want, "two drives replaced")
            wait_healed(server)
        server.stop()
        run_census(server)


def test_lost_object_does_not_block_a_rebuild():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server)
        for size in KIB, 300 * KIB:
            server.client().put_object(
                Bucket=bucket, Key=f"reduced-{size}", Body=body("reduced", size), StorageClass="REDUCED_REDUNDANCY"
            )
        for replaced in (server.drives[:2], server.drives[2:]):
            server.stop()
            for drive in replaced:
                wipe_drive(drive)
            server.start()
            wait_until(
                "all drives are rebuilt",
                lambda: (server.metric("sarsen_drives_rebuilding"), server.metric("sarsen_versions_lost")) == (0, 2),
                HEAL_SECONDS,
            )
            assert_equal(server.metric("sarsen_heal_complete"), 0, "sarsen_heal_complete with lost versions")
        for size in KIB, 300 * KIB:
            server.client().delete_object(Bucket=bucket, Key=f"reduced-{size}")
        verify(server, bucket, want, "all drives replaced")
        wait_healed(server)


def test_rebuild_resumes_after_a_kill():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server)
        server.kill()
        wipe_drive(server.drives[1])
        for pause in (0.01, 0.05, 0.1, 0.2, 0.4):
            server.start()
            time.sleep(pause)
            server.kill()
        server.start()
        verify(server, bucket, want, "after killed rebuilds")
        wait_healed(server)
        server.stop()
        run_census(server)


def test_rolled_back_drive_is_excluded_from_quorum_until_rebuilt():
    with Server(variables=PUBLIC_METRICS) as server:
        bucket, want = fill(server, 20)
        server.stop()
        drive, copy = server.drives[0], server.home / "copy"
        shutil.copytree(drive, copy)
        server.start()
        s3 = server.client()
        for key in [key for key, digest in want.items() if digest][::2]:
            s3.delete_object(Bucket=bucket, Key=key)
            want[key] = None
        # Each log batch records the positions that the drive's peers had acknowledged.
        s3.put_object(Bucket=bucket, Key="last", Body=b"last")
        s3.delete_object(Bucket=bucket, Key="last")
        server.stop()
        shutil.rmtree(drive)
        copy.rename(drive)
        server.start()
        if "drive has lost acknowledged writes" not in server.log.read_text():
            raise AssertionError("the rolled-back drive was not recognised")
        verify(server, bucket, want, "with a drive rolled back")
        wait_healed(server)
        server.stop()
        run_census(server)


def test_start_fails_and_names_drives_when_rollbacks_exceed_parity():
    with Server() as server:
        s3, bucket = server.client(), server.bucket()
        s3.put_object(Bucket=bucket, Key="key", Body=b"old")
        server.stop()
        rolled_back = server.drives[:3]
        for drive in rolled_back:
            subprocess.run(["cp", "-a", drive, drive.with_suffix(".synced")], check=True)
        server.start()
        s3.put_object(Bucket=bucket, Key="key", Body=b"new")
        server.stop()
        for drive in rolled_back:
            shutil.rmtree(drive)
            drive.with_suffix(".synced").rename(drive)
        with contextlib.suppress(AssertionError):
            server.start()
        assert_equal(server.process.poll(), 1, "exit code")
        lines = [line for line in server.log.read_text().splitlines() if "drive has lost acknowledged writes" in line]
        assert_equal(
            [any(str(drive) in line for line in lines) for drive in server.drives],
            [True, True, True, False],
            "drives named in the log",
        )


def test_scrub_finds_damaged_cluster_state():
    with Server(variables={**PUBLIC_METRICS, "SARSEN_HEAL_BITROTSCAN": "on"}) as server:
        s3 = server.client()
        # Enough buckets that no object scan starts in the damaged block.
        for _ in range(300):
            server.bucket(s3)
        server.stop()
        server.start()
        wait_healed(server)
        run = max(server.drives[0].glob("index/runs/*.run"), key=lambda path: path.stat().st_size)
        with open(run, "r+b") as file:
            byte = os.pread(file.fileno(), 1, 100)
            os.pwrite(file.fileno(), flip_bit(byte, 0), 100)
        wait_until("the damaged index file is replaced", lambda: not run.exists(), HEAL_SECONDS)
        wait_healed(server)
        server.stop()
        run_census(server)


def test_census_reports_damage():
    with Server() as server:
        s3, bucket = server.client(), server.bucket()
        for key, size in (("file", 600 * KIB), ("inline", KIB)):
            s3.put_object(Bucket=bucket, Key=key, Body=body(key, size))
        server.stop()
        drive = server.drives[2]
        records = {record.size: record for record in open_drives(server)[2].records.values()}
        file, inline = records[600 * KIB], records[KIB]
        (shard,) = drive.glob("shards/*/*")
        log = drive / f"index/log/{inline.segment:016x}.log"
        original = {path: path.read_bytes() for path in (shard, log)}
        of_file, of_inline = census.name_of(file), census.name_of(inline)
        short_file = f"degraded: {of_file}: object file {600 * KIB} bytes: records 4/4, shards 3/4"
        in_shard = f"damaged: {drive}: shard of {of_file}"
        for label, path, content, lines in [
            (
                "a bit flip in a shard file",
                shard,
                flip_bit(original[shard], 100 * KIB),
                [short_file, f"{in_shard}: a frame is damaged"],
            ),
            (
                "a truncated shard file",
                shard,
                original[shard][:-1],
                [short_file, f"{in_shard}: length does not match the header"],
            ),
            (
                "a missing shard",
                shard,
                None,
                [short_file, f"{in_shard}: [Errno 2] No such file or directory: '{shard}'"],
            ),
            (
                "a bit flip in inline data",
                log,
                flip_bit(original[log], inline.offset + inline.record_len + 100),
                [f"degraded: {of_inline}: object inline {KIB} bytes: records 4/4, shards 3/4"],
            ),
            (
                "a bit flip in a log record",
                log,
                flip_bit(original[log], inline.offset + 100),
                [
                    f"degraded: {of_inline}: object inline {KIB} bytes: records 3/4, shards 3/4",
                    f"damaged: {drive}: record {of_inline}: checksum mismatch",
                ],
            ),
        ]:
            if content is None:
                path.unlink()
            else:
                path.write_bytes(content)
            assert_equal(
                run_census(server, code=1),
                [*lines, f"records 2, healthy 1, lost 0, superseded 0, orphans 0, damage {len(lines) - 1}"],
                label,
            )
            path.write_bytes(original[path])
        assert_equal(
            run_census(server),
            ["records 2, healthy 2, lost 0, superseded 0, orphans 0, damage 0"],
            "census output after all damage was reverted",
        )
