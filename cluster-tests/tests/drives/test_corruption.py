"""With missing drives or corrupt bytes, reads return the stored data or an error."""

import random
import shutil
from collections import Counter

from botocore.exceptions import ClientError

from harness import KIB, MIB, NO_RETRIES, Server, assert_equal, body, sha256, shard_files, wait_until
from harness.dataset import SIZES, fill, verify


def test_objects_survive_a_restart():
    with Server() as server:
        bucket, want = fill(server)
        server.stop()
        server.start()
        verify(server, bucket, want, "after SIGTERM")
        server.kill()
        server.start()
        verify(server, bucket, want, "after kill -9")


def test_objects_stay_readable_when_drives_are_removed_while_running():
    with Server() as server:
        bucket, want = fill(server)
        shutil.rmtree(server.drives[1])
        verify(server, bucket, want, "one drive removed")
        s3 = server.client()
        for number in range(20):
            data = body(f"late {number}", SIZES[number % len(SIZES)])
            s3.put_object(Bucket=bucket, Key=f"late/{number:03}", Body=data)
            want[f"late/{number:03}"] = sha256(data)
        verify(server, bucket, want, "written with one drive removed")
        shutil.rmtree(server.drives[3])
        verify(server, bucket, want, "two drives removed")


def test_objects_stay_readable_when_a_drive_is_removed_while_stopped():
    with Server() as server:
        bucket, want = fill(server)
        server.stop()
        # A full start needs a majority of the drives, because it writes the cluster state.
        shutil.rmtree(server.drives[2])
        server.start()
        verify(server, bucket, want, "one drive removed")


def test_writes_without_their_quorum_are_not_acknowledged():
    with Server() as server:
        bucket, want = fill(server, 10)
        s3 = server.client(**NO_RETRIES)
        # A listing fails on an undecidable key, so these keys use a separate bucket.
        undecided = server.bucket(s3)
        for drive in server.drives[:2]:
            shutil.rmtree(drive)
        for size in (10, MIB):
            try:
                s3.put_object(Bucket=undecided, Key="refused", Body=body("refused", size))
            except ClientError as error:
                assert_equal(error.response["ResponseMetadata"]["HTTPStatusCode"], 503, f"status of {error}")
            else:
                raise AssertionError(f"{size} bytes: acknowledged by two drives of four")
        verify(server, bucket, want, "existing objects")


def flip(drive, rng, per_file):
    """Flips a bit of random bytes in every file of a drive."""
    flipped = 0
    for path in sorted(path for path in drive.rglob("*") if path.is_file()):
        data = bytearray(path.read_bytes())
        for _ in range(min(per_file, len(data))):
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
            flipped += 1
        path.write_bytes(data)
    return flipped


def test_flipped_bytes_of_one_drive_are_never_served():
    for seed in range(4):
        with Server() as server:
            bucket, want = fill(server, 40)
            server.kill() if seed % 2 else server.stop()
            drive, rng = server.drives[seed], random.Random(seed)
            if not flip(drive, rng, per_file=3 + 20 * seed):
                raise AssertionError(f"{drive} has no bytes to flip")
            server.start()
            verify(server, bucket, want, f"flips of seed {seed}")
            server.client().put_object(Bucket=bucket, Key="dir/new", Body=b"new")
            want["dir/new"] = sha256(b"new")
            verify(server, bucket, want, f"a write after flips of seed {seed}")


def test_corrupt_shards_are_tolerated_while_running():
    with Server() as server:
        bucket, want = fill(server, 40)
        rng = random.Random(1)
        large = sum(item["Size"] > 128 * KIB for item in server.client().list_objects_v2(Bucket=bucket)["Contents"])
        assert_equal(large > 0, True, "the dataset has objects with shard files")
        # Obsolete shards are removed after the response, and the last drive's shard may arrive as late.
        wait_until(
            "each drive has exactly the live shards",
            lambda: list(Counter(path.name for path in shard_files(*server.drives)).values()) == [4] * large,
        )
        for path, size in shard_files(*server.drives[:2]).items():
            with open(path, "r+b") as file:
                offset = rng.randrange(size)
                file.seek(offset)
                byte = file.read(1)[0]
                file.seek(offset)
                file.write(bytes([byte ^ 0x10]))
        verify(server, bucket, want, "a flip in each shard file of two drives")
