"""Drives on loop-mounted file systems, and helpers for drive fault tests."""

import contextlib
import subprocess

from botocore.exceptions import ClientError

from harness import KIB, Server, assert_equal, body


def run(command):
    result = subprocess.run(["bash", "-ec", command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if result.returncode:
        raise AssertionError(f"{command}: exit {result.returncode}\n{result.stdout}")


def mount(drive, image=None, options="loop"):
    run(f"mount -o {options} {image or f'{drive}.img'} {drive}")


@contextlib.contextmanager
def read_only(directory):
    run(f"mount --bind -o ro {directory} {directory}")
    try:
        yield
    finally:
        run(f"umount -l {directory}")


@contextlib.contextmanager
def server_with_disks(mounted, size="320M", make="mkfs.xfs -qf"):
    """Yields an unstarted server whose first `mounted` drives are separate file systems."""
    server = Server()
    try:
        for drive in server.drives[:mounted]:
            run(f"truncate -s {size} {drive}.img; {make} {drive}.img >/dev/null")
            mount(drive)
        yield server
    finally:
        for drive in server.drives:
            subprocess.run(["bash", "-c", f"xfs_freeze -u {drive}; umount -l {drive}"], stderr=subprocess.DEVNULL)
        server.kill()


def status_of(call, **kwargs):
    try:
        return call(**kwargs)["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def log_contains(server, text):
    return text in server.log.read_text()


def shut_down(drive):
    """Shuts the file system down: all I/O fails, and unsynced data is lost."""
    run(f"xfs_io -x -c shutdown {drive}")


def assert_readable(s3, bucket, keys, label):
    for key, data in keys.items():
        assert_equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read() == data, True, f"{label}: {key}")


def store(s3, bucket, prefix, count=6):
    """Writes small and large objects. Returns their contents by key."""
    keys = {
        f"{prefix}/{number}": body(f"{prefix}{number}", 300 * KIB if number % 2 else 5000) for number in range(count)
    }
    for key, data in keys.items():
        s3.put_object(Bucket=bucket, Key=key, Body=data)
    return keys


@contextlib.contextmanager
def sized_drives(mebibytes):
    """Mounts a tmpfs of the given size on each drive."""
    with contextlib.ExitStack() as cleanup:
        for drive, size in mebibytes.items():
            run(f"mount -t tmpfs -o size={size}M drive {drive}")
            cleanup.callback(run, f"umount -l {drive}")
        yield
