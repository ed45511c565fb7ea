"""On a single drive, one damaged block costs at most the object whose bytes it held."""

import collections
import contextlib
import http.client
import os
import pty
import random
import re
import subprocess

import pytest

from harness import BINARY, KIB, PASSWORD, USER, Server, assert_equal, assert_error, body, wait_until
from harness.cli import ALIAS, client
from harness.healing import PUBLIC_METRICS
from harness.io_errors import NO_FAULT, FailingDisk, FailingDiskServer
from harness.lifecycle import put_rules, rule
from harness.object_lock import set_default
from harness.s3 import set_versioning
from harness.scrub import used_bytes

BLOCK = 4 * KIB
BUCKETS = ("plain", "versioned")
# The Raft log, snapshot and vote are records in the log and the runs.
TARGETS = {
    "run": "index/runs/*.run",
    "run or copy": "index/runs/*",
    "manifest": "index/MANIFEST-*",
    "log": "index/log/*.log",
    "log tail": "index/log/*.log",
    "segment header": "index/log/*.log",
    "identity": "**/sarsen.json",
    "share": "sarsen.secret*",
    "note": "sarsen.*",
    "shard": "shards/*/*",
}
# A static master key makes the server write sarsen.keys.
VARIABLES = {**PUBLIC_METRICS, "SARSEN_KMS_SECRET_KEY": "master:" + "Q" * 43 + "="}


class Dataset:
    """Objects with overwritten and deleted predecessors, and their expected contents."""

    def __init__(self, server, rng):
        self.server, self.rng, self.objects, self.tag = server, rng, {}, None
        self.s3 = server.client()
        for bucket in BUCKETS:
            self.s3.create_bucket(Bucket=bucket)
        self.s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        # Long keys spread the index over several blocks.
        self.small = [f"{bucket}/{number}-{'k' * 900}" for bucket in BUCKETS for number in range(12)]
        for name in [*self.small, "plain/large-1", "plain/large-2"]:
            self.put(name)
        self.change()

    def put(self, name):
        self.objects[name] = self.rng.randbytes(200 * KIB if "large" in name else self.rng.choice([0, 3000, 20_000]))
        assert_equal(self.server.signed_request("PUT", f"/{name}", self.objects[name])[0], 200, name)

    def change(self):
        """Ends the log with a cluster state change, a delete and an overwrite."""
        self.tag = [{"Key": "tag", "Value": str(self.rng.random())}]
        self.s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": self.tag})
        deleted, *overwritten = self.rng.sample(self.small, 3)
        assert_equal(self.server.signed_request("DELETE", f"/{deleted}")[0], 204, deleted)
        self.objects[deleted] = None
        for name in overwritten:
            self.put(name)

    def is_readable(self, name):
        """Only the latest contents or a server error are acceptable."""
        expected = self.objects[name]
        try:
            status, _, data = self.server.signed_request("GET", f"/{name}")
        except ConnectionError, http.client.IncompleteRead:
            return False
        if status < 500:
            assert_equal(data if status == 200 else status, 404 if expected is None else expected, name[:20])
        return status < 500

    def verify(self):
        """Checks settings, listings and contents, and returns the unreadable objects."""
        assert_equal(self.s3.get_bucket_tagging(Bucket="plain")["TagSet"], self.tag, "bucket tags")
        listed = {
            f"{bucket}/{entry['Key']}"
            for bucket in BUCKETS
            for entry in self.s3.list_objects_v2(Bucket=bucket).get("Contents", [])
        }
        assert_equal(listed, {name for name, data in self.objects.items() if data is not None}, "listing")
        return [name for name in self.objects if not self.is_readable(name)]


def choose_byte(drive, target, rng):
    """Returns a file of the given kind and the offset of a used byte in it."""
    start = BLOCK if target.startswith("log") else 0
    files = [(path, size) for path in sorted(drive.glob(TARGETS[target])) if (size := used_bytes(path)) > start]
    path, size = files[-1] if target == "log tail" else rng.choice(files)
    if target == "log tail":
        start = max(start, size - 8 * BLOCK)
    return path, rng.randrange(start, BLOCK if target == "segment header" else size)


def read_block(path, offset):
    with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
        return os.pread(file.fileno(), BLOCK, offset - offset % BLOCK)


def damage(path, offset, bit=None):
    """Flips a bit, or else zeroes the block. Returns the damaged block."""
    with open(path, "r+b") as file:
        start = offset - offset % BLOCK
        block = bytearray(os.pread(file.fileno(), BLOCK, start))
        if bit is None:
            block = bytes(len(block))
        else:
            block[offset - start] ^= 1 << bit
        os.pwrite(file.fileno(), block, start)
    return block


def run_round(server, dataset, mc, target, state, bit):
    """Damages one block, and returns the number of objects lost."""
    dataset.change()
    {"stopped": server.stop, "killed": server.kill, "running": lambda: None}[state]()
    block = None
    while block is None:
        # A running server can replace the file first.
        with contextlib.suppress(FileNotFoundError):
            path, offset = choose_byte(server.drives[0], target, dataset.rng)
            block = damage(path, offset, bit)
    print(f"{state}: {target}: {path.name} at {offset}, bit {bit}", flush=True)
    if state != "running":
        server.start()
    failed = dataset.verify()
    assert len(failed) <= (target in ("shard", "log", "log tail")), [name[:20] for name in failed]
    if state == "running" or failed:
        _, output, errors = mc.run("admin", "heal", "--recursive", "--scan", "deep", ALIAS)
    if target == "shard":
        for name in failed:
            assert re.search(f"{name}.*lost", output.decode() + errors), f"heal does not report {name} as lost"
        for name in ("plain/large-1", "plain/large-2"):
            dataset.put(name)
        return len(failed)
    wait_until("inline data is restored from parity", lambda: all(map(dataset.is_readable, failed)), 120)
    # The last parity block and the header of a spare segment are repaired later.
    if path.suffix != ".log":
        wait_until(f"{path.name} is repaired", lambda: read_block(path, offset) != block, 120)
    return 0


@pytest.mark.parametrize("fault", ["flipped_bit", "zeroed_block"])
def test_random_damage_stays_local(plan, fault):
    """Runs at least one round per kind of file, all on the same drive."""
    rng, lost, targets = random.Random(f"{plan.seed}/{fault}"), collections.Counter(), list(TARGETS)
    states = rng.sample(["stopped", "killed", "running"], 3)
    with Server(drives=1, variables=VARIABLES) as server:
        dataset, mc = Dataset(server, rng), client(server)
        server.stop()
        server.start()
        for number in range(max(plan.rounds, len(targets))):
            target, bit = targets[number % len(targets)], rng.randrange(8) if fault == "flipped_bit" else None
            lost[target] += run_round(server, dataset, mc, target, states[number % len(states)], bit)
        server.kill()
        damage(server.drives[0] / "sarsen.json", 0)
        server.start()
        assert_equal(dataset.verify(), [], "unreadable objects at the end")
        assert server.drive_metric("sarsen_node_drive_repairs_total", server.drives[0]) >= 1
    print(f"objects lost: {dict(lost)}")


def disk_offset(path, offset):
    extents = subprocess.check_output(["xfs_io", "-r", "-c", "bmap", path], text=True)
    for first, last, sector in re.findall(r"\[(\d+)\.\.(\d+)\]: (\d+)", extents):
        if int(first) <= offset // 512 <= int(last):
            return 512 * (int(sector) - int(first)) + offset
    raise AssertionError(f"{path} has no block at {offset}: {extents}")


@pytest.mark.root
@pytest.mark.slow
def test_unreadable_block_stays_local(plan):
    """The block stays unreadable even after it is rewritten."""
    server, rng = FailingDiskServer(drives=1, variables=VARIABLES), random.Random(plan.seed)
    with FailingDisk(server.home, server.drives[0]) as disk, server:
        dataset = Dataset(server, rng)
        server.stop()
        server.start()
        for target in list(TARGETS) * plan.rounds:
            dataset.change()
            server.kill()
            path, offset = choose_byte(server.drives[0], target, rng)
            print(f"{target}: {path.name} at {offset}", flush=True)
            disk.remount()
            start = disk_offset(path, offset - offset % BLOCK)
            disk.set(f"reads {start} {start + BLOCK}")
            server.start()
            assert len(dataset.verify()) <= (target == "shard")
            disk.set(NO_FAULT)


def run_state_command(server, *arguments, typed=None):
    """Runs `sarsen cluster-state`, on a terminal if there is input. Returns the exit status and the output."""
    environment = {"HOME": server.home, "SARSEN_DEV": "on", "SARSEN_ROOT_USER": USER, "SARSEN_ROOT_PASSWORD": PASSWORD}
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, f"{typed}\n".encode())
        stdin = terminal if typed else subprocess.DEVNULL
        result = subprocess.run(
            [BINARY, "cluster-state", *arguments],
            env=environment,
            stdin=stdin,
            capture_output=True,
            text=True,
            timeout=300,
        )
    finally:
        os.close(keyboard)
        os.close(terminal)
    return result.returncode, result.stdout + result.stderr


def read_runs(drive):
    return {path: path.read_bytes() for path in drive.glob("index/runs/*")}


def test_recovery_lists_lost_objects_and_asks_when_both_copies_are_damaged():
    with Server(drives=1) as server:
        drive, bucket = server.drives[0], server.bucket()
        names = [f"{bucket}/{number:03}-{'k' * 1000}" for number in range(150)]
        for name in names:
            assert_equal(server.signed_request("PUT", f"/{name}", body(name, 10))[0], 200)
        server.stop()
        run = max(drive.glob("index/runs/*.run"), key=used_bytes)
        for path in drive.glob(f"index/runs/{run.stem}.*"):
            damage(path, path.stat().st_size * 3 // 4, bit=0)
        server.start()
        assert_equal({server.signed_request("GET", f"/{name}")[0] // 100 for name in names}, {2, 5}, "status classes")
        server.stop()
        before, recover = read_runs(drive), ("recover", "--accept-stale-drives", drive)
        for typed in (None, "no"):
            status, output = run_state_command(server, *recover, typed=typed)
            assert (status, "--accept-data-loss" in output, read_runs(drive) == before) == (1, True, True), output
        listed = {name for name in names if name in output}
        assert 0 < len(listed) < 20, output
        status, output = run_state_command(server, *recover, typed="yes")
        assert_equal(status, 0, output[-500:])
        server.start()
        for name in names:
            assert_equal(server.signed_request("GET", f"/{name}")[0], 404 if name in listed else 200, name[:20])


@pytest.mark.slow
def test_damaged_block_in_a_snapshot_chunk_is_repaired():
    rng = random.Random(1)
    with Server(drives=1, variables=PUBLIC_METRICS) as server:
        drive, s3, tags = server.drives[0], server.client(), {}
        # 3 MB of tags compress to more than one chunk, and 1,000 changes make a snapshot due.
        for _ in range(160):
            tag_set = [{"Key": rng.randbytes(64).hex(), "Value": rng.randbytes(128).hex()} for _ in range(50)]
            tags[bucket := server.bucket(s3)] = sorted(tag_set, key=lambda tag: tag["Key"])
            s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": tag_set})
        for _ in range(350):
            assert_equal(server.signed_request("PUT", "/temporary")[0], 200)
            assert_equal(server.signed_request("DELETE", "/temporary", query="tagging")[0], 204)
            assert_equal(server.signed_request("DELETE", "/temporary")[0], 204)
        metric = "sarsen_cluster_state_snapshot_bytes"
        wait_until("a snapshot is stored", lambda: server.sample("cluster", metric) > 3_000_000, 120)
        for recovers in (True, False):
            server.stop()
            # Keys under `snapshot/` follow those of the Raft log, so the chunks end the run.
            run = max(drive.glob("index/runs/*.run"), key=used_bytes)
            damage(run, used_bytes(run) - 512 * KIB)
            if recovers:
                status, output = run_state_command(server, "recover", "--accept-stale-drives", drive)
                assert_equal(status, 0, output[-500:])
            server.start()
            for bucket, expected in tags.items():
                found = s3.get_bucket_tagging(Bucket=bucket)["TagSet"]
                assert_equal(sorted(found, key=lambda tag: tag["Key"]), expected, bucket)


@pytest.mark.slow
def test_restore_lists_the_objects_of_buckets_that_the_backup_lacks():
    with Server(drives=1) as server:
        drive, backup, old = server.drives[0], server.home / "backup", server.bucket()
        assert_equal(run_state_command(server, "backup", server.address, backup)[0], 0)
        new = server.bucket()
        server.stop()
        state_runs = read_runs(drive)
        server.start()
        for name in (f"/{old}/kept", f"/{new}/orphaned"):
            assert_equal(server.signed_request("PUT", name, b"data")[0], 200)
        server.stop()
        for path in state_runs:
            damage(path, 0, bit=0)
        for command, expected_status, message in [
            (("recover", "--accept-stale-drives"), 1, "every bucket may be lost"),
            (("restore", backup), 1, "--accept-data-loss"),
            (("restore", "--accept-data-loss", backup), 0, "/orphaned"),
            (("recover", "--accept-stale-drives", "--accept-data-loss"), 0, "Buckets: 1"),
        ]:
            status, output = run_state_command(server, *command, drive)
            assert (status, message in output, "/kept" in output) == (expected_status, True, False), output
        server.start()
        assert_equal(server.signed_request("GET", f"/{old}/kept")[2], b"data")


@pytest.mark.slow
def test_restore_without_local_state_keeps_a_locked_null_version_and_pauses_expiry():
    with Server(drives=1) as server:
        drive, backup, bucket = server.drives[0], server.home / "backup", server.bucket()
        s3, version = server.client(), {"Bucket": bucket, "Key": "k"}
        put_rules(s3, bucket, rule("outdated", Expiration={"Days": 1}))
        assert_equal(run_state_command(server, "backup", server.address, backup)[0], 0)
        server.stop()
        state_runs = read_runs(drive)
        server.start()
        s3.put_object(**version, Body=b"kept")
        set_versioning(s3, bucket, "Enabled")
        set_default(s3, bucket)
        s3.put_object_legal_hold(**version, LegalHold={"Status": "ON"})
        server.stop()
        for path in state_runs:
            damage(path, 0, bit=0)
        status, output = run_state_command(server, "restore", "--accept-data-loss", backup, drive)
        assert status == 0 and f'{bucket}: ["outdated"]' in output, output
        assert_equal(run_state_command(server, "recover", "--accept-stale-drives", "--accept-data-loss", drive)[0], 0)
        server.start()
        assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
        assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Status"] == "Disabled"
        for call in (s3.put_object, s3.delete_object):
            assert_error("AccessDenied", call, **version)
        assert s3.get_object(**version)["Body"].read() == b"kept"
        for _ in range(2):
            s3.put_object(Bucket=bucket, Key="unlocked")


def test_forced_recovery_pauses_expiry():
    with Server(drives=1) as server:
        s3, bucket = server.client(), server.bucket()
        put_rules(s3, bucket, rule("outdated", Expiration={"Days": 1}))
        server.stop()
        status, output = run_state_command(server, "recover", "--accept-stale-drives", server.drives[0])
        assert status == 0 and f'{bucket}: ["outdated"]' in output, output
        server.start()
        assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Status"] == "Disabled"
