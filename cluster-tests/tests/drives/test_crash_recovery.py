"""SIGKILL under load: acknowledged writes survive, and writes in flight are atomic."""

import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from harness import KIB, MIB, NO_RETRIES, Server, assert_equal, body, sha256
from harness.healing import PUBLIC_METRICS, wait_healed

CYCLES = int(os.environ.get("SARSEN_KILL_CYCLES", "30"))
WRITERS, KEYS = 8, 6
SIZES = [0, 100, 4 * KIB, 100 * KIB, 130 * KIB, MIB + 1]


class Key:
    """A key and its allowed digests, with None for absent.

    `allowed` starts with the last acknowledged or observed value. The rest are interrupted writes,
    which may still take effect once (commit rule 7).
    """

    def __init__(self, name):
        self.name = name
        self.allowed = [None]

    def write(self, s3, bucket, data):
        """Sends a PUT, or a DELETE if `data` is None. The write is indeterminate until acknowledged."""
        digest = None if data is None else sha256(data)
        self.allowed.append(digest)
        if data is None:
            s3.delete_object(Bucket=bucket, Key=self.name)
        else:
            s3.put_object(Bucket=bucket, Key=self.name, Body=data)
        self.allowed = [digest]

    def read(self, s3, bucket):
        try:
            return sha256(s3.get_object(Bucket=bucket, Key=self.name)["Body"].read())
        except ClientError as error:
            assert_equal(error.response["Error"]["Code"], "NoSuchKey", self.name)
            return None

    def check(self, s3, bucket, cycle):
        """Checks that the value is allowed. An observed write must not be undone."""
        got = self.read(s3, bucket)
        if got not in self.allowed:
            raise AssertionError(f"cycle {cycle}: {self.name} is {got}, may be {self.allowed}")
        if got != self.allowed[0]:
            self.allowed = [got]
        return got

    def check_final(self, s3, bucket, cycle):
        """Checks the value and makes it the only allowed one."""
        self.allowed = [self.check(s3, bucket, cycle)]
        return self.allowed[0]


def load(server, bucket, keys, rng, stop):
    """Writes, overwrites and deletes until the server is gone; returns how many were acknowledged."""
    s3, acknowledged = server.client(**NO_RETRIES), 0
    while not stop.is_set():
        key, size = rng.choice(keys), rng.choice(SIZES)
        data = None if rng.random() < 0.15 else body(rng.random(), size)
        try:
            key.write(s3, bucket, data)
            acknowledged += 1
        except (BotoCoreError, ClientError) as error:
            if not stop.is_set() and isinstance(error, ClientError):
                raise
            return acknowledged
    return acknowledged


@pytest.mark.slow
def test_no_acknowledged_write_is_lost_by_kill_9():
    seed = os.environ.get("SARSEN_SEED", str(random.SystemRandom().randrange(1 << 32)))
    print(f"       seed {seed} (SARSEN_SEED), {CYCLES} cycles (SARSEN_KILL_CYCLES)", flush=True)
    rng, acknowledged = random.Random(seed), 0
    with Server(variables=PUBLIC_METRICS) as server:
        bucket = server.bucket()
        keys = [[Key(f"writer-{writer}/{number}") for number in range(KEYS)] for writer in range(WRITERS)]
        for cycle in range(CYCLES):
            stop = threading.Event()
            with ThreadPoolExecutor(WRITERS) as pool:
                running = [
                    pool.submit(load, server, bucket, writer_keys, random.Random(rng.random()), stop)
                    for writer_keys in keys
                ]
                stop.wait(rng.uniform(0.05, 0.8))
                stop.set()
                server.kill()
                acknowledged += sum(future.result() for future in running)
            server.start()
            s3, everything = server.client(), [key for writer_keys in keys for key in writer_keys]
            for key in everything:
                key.check(s3, bucket, cycle)
            # The heal scan completes or discards interrupted writes.
            wait_healed(server)
            present = [key.name for key in everything if key.check_final(s3, bucket, f"{cycle}, healed") is not None]
            listed = [item["Key"] for item in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
            assert_equal(listed, sorted(present), f"cycle {cycle}: list")
            for key in everything:
                key.check_final(s3, bucket, f"{cycle}, read again")
    if acknowledged < CYCLES:
        raise AssertionError(f"too few writes: {acknowledged} in {CYCLES} cycles")
    print(f"       {acknowledged} acknowledged writes", flush=True)
