"""Generates and compares test data and directory trees."""

import base64
import contextlib
import os
import random
import zlib

from harness.assertions import assert_equal
from harness.settings import KIB


def body(seed, size):
    """Returns deterministic pseudo-random bytes, so that tests need not store them."""
    return random.Random(f"{seed}/{size}").randbytes(size)


def crc32(data):
    """Returns the CRC32 in S3's base64 encoding."""
    return base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()


def write_tree(home, files, seed):
    """Writes a tree of `files` files of 0 B to 200 KiB; returns path -> bytes."""
    rng = random.Random(seed)
    written = {}
    for number in range(files):
        size = rng.choice([0, 1, 100, 4 * KIB, 4 * KIB + 1, 20 * KIB])
        if number % 50 == 0:
            size = 200 * KIB + number
        name = f"dir {number % 7}/{'deep/' * (number % 3)}file-{number:04}.bin"
        if number % 97 == 0:
            name = f"unicode-ü-日本/{number}+&=@.txt"
        path = home / name
        path.parent.mkdir(parents=True, exist_ok=True)
        written[name] = body(f"{seed}{number}", size)
        path.write_bytes(written[name])
    return written


def map_files(home, read):
    """Yields (path, read(path)) for each file under `home`, skipping files that are removed concurrently."""
    for path in home.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            if path.is_file():
                yield path, read(path)


def shard_files(*drives):
    """Returns the size of each shard file by path."""
    return {path: status.st_size for drive in drives for path, status in map_files(drive / "shards", os.stat)}


def read_tree(home):
    return {str(path.relative_to(home)): path.read_bytes() for path in home.rglob("*") if path.is_file()}


def assert_same_tree(got, want, label):
    assert_equal(sorted(got), sorted(want), f"{label}: names")
    for name, data in want.items():
        if got[name] != data:
            raise AssertionError(f"{label}: {name} differs ({len(got[name])} of {len(data)} bytes)")
