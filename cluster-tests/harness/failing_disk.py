"""A FUSE file system with one file, `disk`, that backs a loop device and is slow or fails.

    failing_disk.py MOUNTPOINT IMAGE FAULT
    failing_disk.py MOUNTPOINT IMAGE --hard-disk

IMAGE stores the data. FAULT is a control file that is read on every request:

    slow SECONDS      delay each read, write and sync
    reads FROM TO     fail reads of this byte range
    writes FROM TO    fail writes of this byte range

Any other content means no fault. Send SIGSTOP to make the disk hang.

With --hard-disk, requests take as long as on a hard disk. The program responds to each line of its
input with its counters as JSON, and exits at the end of the input. The lines `on` and `off` also
switch the delays, which start off.

IMAGE is never synced. The program implements the kernel protocol (linux/fuse.h, version 7.31)
itself, so it only requires root.
"""

import ctypes
import errno
import json
import os
import struct
import sys
import threading
import time

ROOT, DISK = 1, 2
LOOKUP, FORGET, GETATTR, SETATTR, OPEN, READ, WRITE = 1, 2, 3, 4, 14, 15, 16
STATFS, RELEASE, FSYNC, FLUSH, INIT, OPENDIR, RELEASEDIR = 17, 18, 20, 25, 26, 27, 29
INTERRUPT, DESTROY, BATCH_FORGET = 36, 38, 42
BIG_WRITES, MAX_PAGES = 1 << 5, 1 << 22
DIRECT_IO = 1
WRITE_MAX = 1 << 20
THREADS = 16
ATTR_TIMEOUT = struct.pack("<QII", 3600, 0, 0)
SEEK_SECONDS, BYTES_PER_SECOND = 0.008, 200e6
# The most oversleeping that later requests make up for.
MAX_LAG_SECONDS = 0.02


class FaultInjector:
    """Delays or fails requests as the control file specifies."""

    def __init__(self, path):
        self.fault = os.open(path, os.O_RDONLY)

    def access(self, operation, offset, size):
        kind, *numbers = os.pread(self.fault, 100, 0).decode().split() or [""]
        if kind == "slow":
            time.sleep(float(numbers[0]))
        elif kind == operation and offset < int(numbers[1]) and offset + size > int(numbers[0]):
            raise OSError(errno.EIO, "injected fault")


class Actuator:
    """Counts and delays requests like a hard disk without a cache. Serves one thread."""

    def __init__(self, clock=time):
        self.clock, self.has_delays, self.position, self.lag = clock, False, 0, 0
        self.counters = dict.fromkeys(("seeks", "flushes", "bytes_read", "bytes_written", "busy_seconds"), 0)

    def access(self, operation, offset, size):
        if operation == "syncs":
            self.counters["flushes"] += 1
            seconds = SEEK_SECONDS
        else:
            is_seek, self.position = offset != self.position, offset + size
            self.counters["seeks"] += is_seek
            self.counters["bytes_read" if operation == "reads" else "bytes_written"] += size
            seconds = is_seek * SEEK_SECONDS + size / BYTES_PER_SECOND
        self.counters["busy_seconds"] += seconds
        if self.has_delays:
            # The request would have arrived earlier if the previous one had completed on time.
            busy_until = self.clock.monotonic() - self.lag + seconds
            if seconds > self.lag:
                self.clock.sleep(seconds - self.lag)
            self.lag = min(self.clock.monotonic() - busy_until, MAX_LAG_SECONDS)

    def serve_commands(self):
        for line in sys.stdin:
            self.has_delays = {"on": True, "off": False}.get(line.strip(), self.has_delays)
            print(json.dumps(self.counters), flush=True)


class Disk:
    def __init__(self, device, image, model):
        self.device, self.image = device, os.open(image, os.O_RDWR)
        self.size, self.model = os.fstat(self.image).st_size, model

    def serve(self):
        # Allocating and copying a megabyte per request would take most of the emulator's time.
        buffer = memoryview(bytearray(WRITE_MAX + 4096))
        while True:
            try:
                request = buffer[: os.readv(self.device, [buffer])]
            except OSError as error:
                if error.errno in (errno.EINTR, errno.ENOENT):
                    continue
                return
            _, op, unique, node = struct.unpack_from("<IIQQ", request)
            try:
                response = self.respond(op, node, request[40:], buffer)
            except OSError as error:
                response = -error.errno
            if response is None:
                continue
            code, data = (response, b"") if isinstance(response, int) else (0, response)
            try:
                os.writev(self.device, [struct.pack("<IiQ", 16 + len(data), code, unique), data])
            except FileNotFoundError:
                pass  # The caller was interrupted.

    def respond(self, op, node, rest, buffer):
        """Returns the reply: bytes, a negative errno, or None for no reply. May overwrite `buffer`."""
        if op in (READ, WRITE):
            _, offset, size = struct.unpack_from("<QQI", rest)
            self.model.access("reads" if op == READ else "writes", offset, size)
            if op == READ:
                return buffer[: os.preadv(self.image, [buffer[:size]], offset)]
            return struct.pack("<II", os.pwrite(self.image, rest[40 : 40 + size], offset), 0)
        if op == FSYNC:
            self.model.access("syncs", 0, 0)
            return b""
        if op == INIT:
            _, _, read_ahead = struct.unpack_from("<III", rest)
            return struct.pack(
                "<IIIIHHIIHHI28x",
                7,
                31,
                read_ahead,
                BIG_WRITES | MAX_PAGES,
                64,
                48,
                WRITE_MAX,
                1,
                WRITE_MAX >> 12,
                0,
                0,
            )
        if op == LOOKUP:
            if bytes(rest).rstrip(b"\0") != b"disk":
                return -errno.ENOENT
            return struct.pack("<QQQQII", DISK, 0, 3600, 3600, 0, 0) + self.attributes(DISK)
        if op in (GETATTR, SETATTR):
            return ATTR_TIMEOUT + self.attributes(node)
        if op in (OPEN, OPENDIR):
            return struct.pack("<QII", 0, DIRECT_IO if op == OPEN else 0, 0)
        if op in (RELEASE, RELEASEDIR, FLUSH):
            return b""
        if op == STATFS:
            return struct.pack("<QQQQQIII28x", self.size >> 12, 0, 0, 2, 0, 4096, 255, 4096)
        if op in (FORGET, BATCH_FORGET, INTERRUPT, DESTROY):
            return None
        return -errno.ENOSYS

    def attributes(self, node):
        mode, size = (0o100600, self.size) if node == DISK else (0o40700, 0)
        return struct.pack("<QQQQQQIIIIIIIIII", node, size, size >> 9, 0, 0, 0, 0, 0, 0, mode, 1, 0, 0, 0, 4096, 0)


def main():
    mountpoint, image, fault = sys.argv[1:]
    device = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={device},rootmode=40000,user_id=0,group_id=0,max_read={WRITE_MAX}"
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.mount(b"failing", os.fsencode(mountpoint), b"fuse", 6, options.encode()):
        sys.exit(f"{mountpoint}: {os.strerror(ctypes.get_errno())}")
    is_hard_disk = fault == "--hard-disk"
    disk = Disk(device, image, Actuator() if is_hard_disk else FaultInjector(fault))
    print("ready", flush=True)
    for _ in range(1 if is_hard_disk else THREADS):
        threading.Thread(target=disk.serve, daemon=is_hard_disk).start()
    if is_hard_disk:
        try:
            disk.model.serve_commands()
        finally:
            # The last process of a mount namespace unmounts it, and must not wait for itself then.
            os.close(device)


if __name__ == "__main__":
    main()
