"""Drives on emulated hard disks that count their seeks, flushes and bytes. Requires root.

    with HardDisks(server.home, server.drives) as disks, server:
        ...
        server.stop()
        disks.remount()
        server.start()
        before = disks.read_counters()
        ...
        assert sum_counters(disks.count_since(before)).seeks < 20

The counters include the file system's own I/O, and advance with or without delays.
"""

import concurrent.futures
import contextlib
import fcntl
import json
import operator
import os
import pathlib
import stat
import subprocess
import sys
import tempfile
import time
import typing

from harness import assert_equal, failing_disk
from harness.mounts import run

LOOP_CTL_ADD, LOOP_CTL_REMOVE = 0x4C80, 0x4C81
# Those of a SATA disk. Without a scheduler, nr_requests is the depth of the device's own queue.
QUEUE_SETTINGS = [
    ("scheduler", "none"),
    ("nr_requests", "32"),
    ("scheduler", "mq-deadline"),
    ("rotational", "1"),
    ("read_ahead_kb", "128"),
]


class Counters(typing.NamedTuple):
    seeks: int
    flushes: int
    bytes_read: int
    bytes_written: int
    busy_seconds: float

    def __sub__(self, other):
        return Counters(*map(operator.sub, self, other, strict=True))


def sum_counters(counters):
    return Counters(*map(sum, zip(*counters)))


@contextlib.contextmanager
def create_loop_device(file):
    """Yields a new loop device. Queue settings outlive a detach, so existing devices are not used."""
    with open("/dev/loop-control") as control, contextlib.ExitStack() as stack:
        number = fcntl.ioctl(control, LOOP_CTL_ADD, -1)
        stack.callback(remove_loop_device, control, number)
        device, settings = pathlib.Path(f"/dev/loop{number}"), pathlib.Path(f"/sys/block/loop{number}")
        if not device.exists():
            # The /dev of a container does not show new devices.
            os.mknod(device, stat.S_IFBLK | 0o600, os.makedev(*map(int, (settings / "dev").read_text().split(":"))))
            stack.callback(device.unlink)
        run(f"losetup {device} {file}")
        with open(device, "rb"):
            # The kernel defers the detach until the last close, so it also follows a SIGKILL.
            run(f"losetup -d {device}")
            for name, value in QUEUE_SETTINGS:
                (settings / "queue" / name).write_text(value)
            yield device


def remove_loop_device(control, number):
    # Fails if another process has taken the device since it was detached.
    with contextlib.suppress(OSError):
        fcntl.ioctl(control, LOOP_CTL_REMOVE, number)


class HardDisk(contextlib.ExitStack):
    """XFS on one emulated disk, mounted at `drive`. Its sparse image is stored below `home`."""

    def __init__(self, home, drive):
        super().__init__()
        self.home, self.drive = home, drive
        self.image = self.process = self.device = None

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="disk-", dir=self.home)))
            self.image, fuse = directory / "image", directory / "fuse"
            fuse.mkdir()
            self.format()
            command = [sys.executable, "-IS", failing_disk.__file__, fuse, self.image, "--hard-disk"]
            # In its own process group, the disk survives Ctrl-C until it has been unmounted.
            self.process = stack.enter_context(
                subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0)
            )
            stack.callback(subprocess.run, ["umount", "-lq", fuse])
            assert_equal(self.process.stdout.readline(), "ready\n", "first output line of the hard disk process")
            self.device = stack.enter_context(create_loop_device(fuse / "disk"))
            stack.callback(subprocess.run, ["umount", "-lq", self.drive], stderr=subprocess.DEVNULL)
            stack.callback(self.send, "off")
            self.drive.mkdir(parents=True, exist_ok=True)
            self.mount()
            self.push(stack.pop_all())
        return self

    def format(self):
        run(f"truncate -s 0 {self.image}; truncate -s 64G {self.image}; mkfs.xfs -qf -s size=4096 {self.image}")

    def mount(self):
        run(f"mount -t xfs -o noatime {self.device} {self.drive}")

    def remount(self, erase=False):
        """Drops the cached data and metadata. With `erase`, mounts an empty file system."""
        run(f"umount {self.drive}")
        if erase:
            self.format()
        self.mount()

    def write_back(self):
        """Writes all dirty data. Unlike a sync, a freeze also writes logged metadata in place."""
        run(f"trap '' INT TERM; fsfreeze -f {self.drive}; fsfreeze -u {self.drive}")

    def send(self, command):
        print(command, file=self.process.stdin, flush=True)

    def receive(self):
        return Counters(**json.loads(self.process.stdout.readline()))


class HardDisks(contextlib.ExitStack):
    """One `HardDisk` for each drive. Delays are off at first."""

    def __init__(self, home, drives):
        super().__init__()
        self.members = [HardDisk(home, drive) for drive in drives]

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.run_on_all(stack.enter_context)
            self.push(stack.pop_all())
        return self

    def run_on_all(self, function):
        with concurrent.futures.ThreadPoolExecutor(len(self.members)) as pool:
            list(pool.map(function, self.members))

    def remount(self):
        self.run_on_all(HardDisk.remount)

    def write_back(self):
        self.run_on_all(HardDisk.write_back)

    def broadcast(self, command):
        for disk in self.members:
            disk.send(command)
        return [disk.receive() for disk in self.members]

    def set_delays(self, enabled):
        self.broadcast("on" if enabled else "off")

    def read_counters(self):
        """Returns the counters of each disk."""
        return self.broadcast("")

    def count_since(self, before):
        return list(map(operator.sub, self.read_counters(), before, strict=True))

    def wait_until_quiet(self, seconds=8, timeout=60):
        """Waits until no disk receives a request for `seconds`. Returns False after `timeout`."""
        deadline = time.monotonic() + timeout
        last, changed = self.read_counters(), time.monotonic()
        while time.monotonic() < min(changed + seconds, deadline):
            time.sleep(0.25)
            if (counters := self.read_counters()) != last:
                last, changed = counters, time.monotonic()
        return changed + seconds <= deadline
