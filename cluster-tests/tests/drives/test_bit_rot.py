"""Random bit flips on up to parity-many drives never corrupt a read, and are all repaired.

SARSEN_FLIPS sets the number of flips, and SARSEN_FLIP_SEED reproduces a run.
"""

import concurrent.futures
import os
import random
import time

import pytest

from harness import MIB, NO_RETRIES, Server, assert_equal, body, sha256
from harness.dataset import fill, verify
from harness.healing import run_census
from harness.scrub import SCRUB_ENV, used_bytes, wait_scrubbed

FLIPS = int(os.environ.get("SARSEN_FLIPS", 500))
SEED = os.environ.get("SARSEN_FLIP_SEED") or str(time.time_ns() % 10**9)
SERVERS = 8
PARITY = 2
# Small rounds find bugs that heavy damage would mask.
PER_ROUND = [1, 2, 5, 20, 50, 100]
IDENTITY = "sarsen.json"


class Dataset:
    """The expected contents of a server."""

    def __init__(self, server):
        self.server, self.written = server, 0
        self.bucket, self.want = fill(server, 30)
        s3 = server.client()
        self.versioned, self.versions = server.bucket(s3), {}
        s3.put_bucket_versioning(Bucket=self.versioned, VersioningConfiguration={"Status": "Enabled"})
        for number, size in enumerate((10, 70_000, 300_000)):
            data = body(f"version {number}", size)
            version = s3.put_object(Bucket=self.versioned, Key="key", Body=data)["VersionId"]
            self.versions[version] = sha256(data)
        s3.delete_object(Bucket=self.versioned, Key="key")
        self.put_in_parts(s3)

    def put_in_parts(self, s3):
        where, parts = {"Bucket": self.bucket, "Key": "dir/parts"}, []
        where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
        data = body("parts", 6 * MIB + 77)
        for number, piece in enumerate((data[: 5 * MIB], data[5 * MIB :]), 1):
            etag = s3.upload_part(**where, PartNumber=number, Body=piece)["ETag"]
            parts.append({"PartNumber": number, "ETag": etag})
        s3.complete_multipart_upload(**where, MultipartUpload={"Parts": parts})
        self.want["dir/parts"] = sha256(data)

    def write_more(self):
        """Writes and overwrites objects, so that the log tail holds records again."""
        s3 = self.server.client()
        for size in (300, 50_000, 200_000):
            key, data = f"dir/more-{self.written % 7}", body(f"more {self.written}", size)
            s3.put_object(Bucket=self.bucket, Key=key, Body=data)
            self.want[key], self.written = sha256(data), self.written + 1

    def check(self, label):
        verify(self.server, self.bucket, self.want, label, **NO_RETRIES)
        s3 = self.server.client(**NO_RETRIES)
        listed = s3.list_object_versions(Bucket=self.versioned)
        assert_equal({item["VersionId"] for item in listed["Versions"]}, set(self.versions), f"{label}: versions")
        assert_equal(len(listed["DeleteMarkers"]), 1, f"{label}: delete markers")
        for version, digest in self.versions.items():
            got = s3.get_object(Bucket=self.versioned, Key="key", VersionId=version)["Body"].read()
            assert_equal(sha256(got), digest, f"{label}: version {version}")


def flip(drives, rng, count):
    """Flips bits and returns their locations. Half are uniform over files, and half over bytes.

    One copy of each drive's identity is spared, because the drive is unrecognisable without it.
    """
    files = []
    for drive in drives:
        spared = rng.choice([drive / IDENTITY, drive / "index" / IDENTITY])
        found = [path for path in drive.rglob("*") if path.is_file() and path != spared]
        files += [(path, size) for path, size in ((path, used_bytes(path)) for path in found) if size]
    sizes = [size for _, size in files]
    applied = []
    for number in range(count):
        path, size = rng.choices(files, sizes)[0] if number % 2 else rng.choice(files)
        offset, bit = rng.randrange(size), rng.randrange(8)
        try:
            with open(path, "r+b") as file:
                file.seek(offset)
                byte = file.read(1)[0]
                file.seek(offset)
                file.write(bytes([byte ^ 1 << bit]))
        except FileNotFoundError, IndexError:
            continue
        applied.append(f"{path}:{offset}.{bit}")
    return applied


def run_round(server, dataset, rng, drives, count):
    mode = rng.choice(["live", "stop", "kill"])
    drives = rng.sample(server.drives, drives)
    dataset.write_more()
    # A damaged last batch looks like a torn write. Peers record its position only with the next
    # batch, so wait for that.
    time.sleep(1.5)
    if mode != "live":
        getattr(server, mode)()
    flipped = flip(drives, rng, count)
    try:
        if mode == "live":
            dataset.check("while the server runs")
            wait_scrubbed(server)
            server.stop()
        server.start()
        dataset.check("after a start")
        wait_scrubbed(server)
        dataset.check("after the repair")
        server.stop()
        run_census(server)
    except Exception as error:
        where = "\n".join(flipped[:20])
        raise AssertionError(f"{mode}, {len(flipped)} flips, among them\n{where}\n{error}") from error
    server.start()
    return len(flipped)


def run_rounds(number, count):
    rng, applied = random.Random(f"{SEED}/{number}"), 0
    with Server(variables=SCRUB_ENV) as server:
        dataset = Dataset(server)
        while applied < count:
            flips = min(rng.choice(PER_ROUND), count - applied)
            applied += run_round(server, dataset, rng, rng.randint(1, PARITY), flips)
    return applied


@pytest.mark.slow
def test_random_flips_within_parity_are_tolerated_and_repaired():
    print(f"SARSEN_FLIP_SEED={SEED} SARSEN_FLIPS={FLIPS}", flush=True)
    with concurrent.futures.ThreadPoolExecutor(SERVERS) as pool:
        shares = [(FLIPS + number) // SERVERS for number in range(SERVERS)]
        assert_equal(sum(pool.map(run_rounds, range(SERVERS), shares)), FLIPS, "number of flipped bits")
