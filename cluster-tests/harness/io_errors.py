"""Drives on block devices that inject I/O errors. Requires root."""

import contextlib
import pathlib
import re
import signal
import subprocess
import sys

from harness import KIB, MIB, NO_RETRIES, Server, assert_equal
from harness.healing import PUBLIC_METRICS
from harness.mounts import run, store
from harness.scrub import used_bytes

NO_FAULT = "in order"


class FailingDisk:
    """Runs `failing_disk.py` as the block device of one drive."""

    def __init__(self, home, drive):
        self.home, self.drive = home, drive
        self.mounted, self.image = home / "disk", home / "disk.img"
        self.process = self.device = self.fault = None

    def __enter__(self):
        self.mounted.mkdir()
        run(f"truncate -s 320M {self.image}")
        self.fault = open(self.home / "fault", "w")
        self.set(NO_FAULT)
        command = [
            sys.executable,
            pathlib.Path(__file__).with_name("failing_disk.py"),
            self.mounted,
            self.image,
            self.fault.name,
        ]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert_equal(self.process.stdout.readline(), "ready\n", "first output line of the failing disk process")
        self.device = subprocess.check_output(["losetup", "-f", "--show", self.mounted / "disk"], text=True).strip()
        run(f"mkfs.xfs -qf {self.device}")
        self.mount()
        return self

    def __exit__(self, *_):
        self.resume()
        self.set(NO_FAULT)
        for command in (f"umount -l {self.drive}", f"losetup -d {self.device}", f"umount -l {self.mounted}"):
            subprocess.run(["bash", "-c", command], stderr=subprocess.DEVNULL)
        self.process.kill()
        self.process.wait()
        self.fault.close()

    def mount(self):
        run(f"mount {self.device} {self.drive}")

    def remount(self):
        """Remounts the file system, which drops its cached pages."""
        run(f"umount {self.drive}")
        self.mount()

    def set(self, fault):
        # Write in place, because the disk process keeps the file open.
        self.fault.seek(0)
        self.fault.write(fault.ljust(80))
        self.fault.flush()

    def fail_writes(self, path):
        """Fails all writes to a single-extent file."""
        offset = self.disk_offset(path)
        self.set(f"writes {offset} {offset + 64 * MIB}")

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def disk_offset(self, path):
        """Returns the disk offset of a single-extent file."""
        listed = subprocess.check_output(["xfs_io", "-r", "-c", "bmap", path], text=True)
        extents = [line for line in listed.splitlines()[1:] if "hole" not in line]
        assert_equal(len(extents) >= 1, True, f"extents of {path}: {listed}")
        return 512 * int(re.search(r": (\d+)\.\.", extents[0])[1])


class FailingDiskServer(Server):
    """A server whose first drive is on a disk that fails on demand."""

    disk = None

    def kill(self):
        # A process cannot exit while one of its reads hangs.
        if self.disk:
            self.disk.resume()
        super().kill()


@contextlib.contextmanager
def on_failing_disk(variables=PUBLIC_METRICS):
    """Yields a server, its failing disk, a client, a bucket and the stored objects by key."""
    server = FailingDiskServer(variables=variables)
    with FailingDisk(server.home, server.drives[0]) as server.disk:
        try:
            with server:
                s3 = server.client(**NO_RETRIES)
                bucket = server.bucket(s3)
                yield server, server.disk, s3, bucket, store(s3, bucket, "before")
        finally:
            server.kill()


def active_segment(drive):
    """Returns the log segment that the drive appends to."""
    return max(
        (path for path in (drive / "index/log").glob("*.log") if used_bytes(path) > 4 * KIB), key=lambda path: path.name
    )


def online_drives(server):
    return server.metric("minio_cluster_drive_online_total")
