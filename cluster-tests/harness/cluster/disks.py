"""Disks that can hang in every system call. Each is a fuse-overlayfs process that a test pauses. Requires FUSE."""

import contextlib
import os
import signal
import subprocess

from harness import wait_until


class Disk:
    """The file system of one drive."""

    def __init__(self, drive):
        self.drive, layers = drive, [drive.with_suffix(f".{name}") for name in ("lower", "upper", "work")]
        for directory in layers:
            directory.mkdir()
        self.process = subprocess.Popen(
            ["fuse-overlayfs", "-f", "-o", "lowerdir={},upperdir={},workdir={}".format(*layers), drive],
            stderr=subprocess.DEVNULL,
        )

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def close(self):
        self.resume()
        subprocess.run(["umount", "-l", self.drive], check=True)
        self.process.wait()


@contextlib.contextmanager
def pausable_disks(node):
    """Mounts each drive of `node` on a `Disk`. Call it before the node starts."""
    with contextlib.ExitStack() as cleanup:
        for drive in node.drives:
            node.disks.append(Disk(drive))
            cleanup.callback(node.disks[-1].close)
        cleanup.callback(node.kill)
        for disk in node.disks:
            wait_until(f"{disk.drive} is mounted", lambda: os.path.ismount(disk.drive))
        yield node.disks
