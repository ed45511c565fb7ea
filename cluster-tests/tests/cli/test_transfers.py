"""Transfers stream in bounded memory, and survive or report faults of the file, the disk and the network."""

import contextlib
import io
import itertools
import os
import resource
import signal
import subprocess
import sys

import pytest
from boto3.s3.transfer import TransferConfig

from harness import MIB, PASSWORD, USER, body, read_tree
from harness.cli import client_and_bucket
from harness.proxy import TRUNCATED, FaultyProxy

# The client reads the first in one request, and the second in two ranges.
SIZES = 2 * MIB + 1, 17 * MIB + 1
# A process inherits the peak memory of its parent, so a small parent measures it.
PRINT_PEAK_KIB = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""


@contextlib.contextmanager
def proxied(server):
    """Yields a client, a new bucket, its path through a proxy, and that proxy."""
    mc, bucket, _ = client_and_bucket(server)
    with FaultyProxy(server) as proxy:
        mc.variables["MC_HOST_proxy"] = f"http://{USER}:{PASSWORD}@127.0.0.1:{proxy.server_port}"
        yield mc, bucket, f"proxy/{bucket}", proxy


def on_request(proxy, method, number, action):
    """Calls `action` when the proxy has read that request. It returns the fault, if any."""
    numbers = itertools.count(1)
    proxy.choose_fault = lambda seen: action() if seen == method and next(numbers) == number else None


@pytest.mark.slow
def test_memory_does_not_grow_with_the_file_or_the_part(server):
    mc, _, remote = client_and_bucket(server)
    # Each thread has memory of its own.
    mc.variables["TOKIO_WORKER_THREADS"] = "2"

    def peak(*args):
        command = [sys.executable, "-S", "-c", PRINT_PEAK_KIB, mc.program, *args]
        return int(subprocess.check_output(command, env=mc.variables, cwd=mc.home, timeout=300)) << 10

    (mc.home / "small").write_bytes(b"x")
    with open(mc.home / "large", "wb") as file:
        file.truncate(256 * MIB)
    bound = peak("cp", "small", remote) + 40 * MIB
    for flags in ([], ["--disable-multipart"], ["--part-size", "128MiB", "--checksum", "SHA1"]):
        assert peak("cp", *flags, "large", remote) < bound, flags
        assert peak("cp", f"{remote}/large", "back") < bound, flags
        assert (mc.home / "back").stat().st_size == 256 * MIB
    assert peak("cat", "--part-number", "2", f"{remote}/large") < bound
    for name in ("large", "back"):
        (mc.home / name).unlink()
    mc("rm", f"{remote}/large")


@pytest.mark.parametrize("change", ["rewritten", "truncated", "appended"])
@pytest.mark.parametrize(
    ("size", "request_number", "fault"),
    [(2 * MIB, 1, 503), (5 * MIB + 1, 1, 503), (5 * MIB + 1, 2, None)],
    ids=["before a retry", "before the retry of a part", "after its first part"],
)
def test_file_that_changes_is_uploaded_as_it_was_or_not_at_all(server, size, request_number, fault, change):
    s3, data = server.client(), body("changing", size)
    with proxied(server) as (mc, bucket, remote, proxy):
        (mc.home / "f").write_bytes(data)

        def change_file():
            before = (mc.home / "f").stat()
            with open(mc.home / "f", {"rewritten": "r+b", "truncated": "wb", "appended": "ab"}[change]) as file:
                file.write(b"changed")
            os.utime(mc.home / "f", ns=(before.st_atime_ns, before.st_mtime_ns))
            return fault

        on_request(proxy, "PUT", request_number, change_file)
        command = "cp", "--part-size", "5MiB", "--concurrent", 1, "f", remote
        if change == "appended":
            mc(*command)
            assert s3.get_object(Bucket=bucket, Key="f")["Body"].read() == data
        else:
            mc.assert_fails("`f`: the file changed during its copy", *command)
            assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


@pytest.mark.parametrize("size", SIZES)
def test_download_resumes_after_a_dropped_connection_unless_the_object_is_replaced(server, size):
    s3, data = server.client(), body("dropped", size)
    with proxied(server) as (mc, bucket, remote, proxy):
        s3.put_object(Bucket=bucket, Key="k", Body=data)
        on_request(proxy, "GET", 1, lambda: TRUNCATED)
        mc("cp", f"{remote}/k", "./down/k")
        on_request(proxy, "GET", 1, lambda: TRUNCATED)
        assert mc.raw("cat", "--offset", 7, f"{remote}/k") == data[7:]
        assert proxy.faults == 2
        numbers = itertools.count()

        def drop_then_replace(method):
            if method == "GET" and next(numbers) == 0:
                return TRUNCATED
            if method == "GET":
                s3.put_object(Bucket=bucket, Key="k", Body=bytes(size))
            return None

        proxy.choose_fault = drop_then_replace
        mc.assert_fails("PreconditionFailed", "cp", f"{remote}/k", "down/k")
    assert read_tree(mc.home / "down") == {"k": data}


@pytest.mark.parametrize(
    ("size", "algorithm", "part_size"),
    [(SIZES[0], "CRC32", 99), (SIZES[1], "CRC32", 99), (SIZES[1], "SHA256", 99), (SIZES[1], "SHA256", 6)],
)
def test_corrupted_download_keeps_the_old_file(server, size, algorithm, part_size):
    data = body("corrupted", size)
    config = TransferConfig(multipart_threshold=part_size * MIB, multipart_chunksize=part_size * MIB)
    with proxied(server) as (mc, bucket, remote, proxy):
        server.client().upload_fileobj(io.BytesIO(data), bucket, "k", {"ChecksumAlgorithm": algorithm}, Config=config)
        mc("cp", f"{remote}/k", "./down/k")

        class CorruptingTheEnd(proxy.RequestHandlerClass):
            def do_GET(self):
                connection, self.wfile = self.wfile, io.BytesIO()
                self.relay()
                connection.write(self.wfile.getvalue().replace(data[-32:], bytes(32)))

        proxy.RequestHandlerClass = CorruptingTheEnd
        mc.assert_fails("checksum mismatch", "cp", f"{remote}/k", "down/k")
    assert read_tree(mc.home / "down") == {"k": data}


@pytest.mark.parametrize("size", SIZES)
def test_failed_write_is_reported_and_leaves_no_file(server, size):
    mc, bucket, remote = client_and_bucket(server)
    server.client().put_object(Bucket=bucket, Key="k", Body=bytes(size))
    mc.assert_fails("No space left on device", "cp", f"{remote}/k", "/dev/full")

    def limit_file_size():
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (size - 1, size - 1))

    move = mc.spawn("mv", f"{remote}/k", "./down/k", preexec_fn=limit_file_size)
    assert b"down/k`: File too large" in move.communicate(timeout=60)[1]
    assert (move.returncode, read_tree(mc.home / "down")) == (1, {})
    assert mc.records("stat", f"{remote}/k")[0]["size"] == size
