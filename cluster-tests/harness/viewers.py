"""Clients that download slowly, and nodes that believe they have little memory."""

import asyncio
import pathlib
import re
import resource
import socket
import ssl
import time
import zlib
from dataclasses import dataclass

from harness import KIB

BYTES_PER_SECOND = 128 * KIB
# How many viewers wait for their response headers at a time.
ARRIVALS_MAX = 1000


def memory_limit_prefix(size):
    """Returns a command prefix under which a server sizes its limits for `size` bytes. Requires root.

    Only its private view of the cgroup files changes. Nothing enforces the limit.
    """
    script = 'mount -t tmpfs none /sys/fs/cgroup && echo "$0" > /sys/fs/cgroup/memory.max && exec "$@"'
    return ["unshare", "--mount", "sh", "-c", script, str(size)]


def peak_memory(server):
    """Returns the highest resident size of a server so far, in bytes."""
    status = pathlib.Path(f"/proc/{server.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) * KIB


def unsent_bytes(port):
    """Returns the bytes that the kernel has queued on the connections accepted at a port."""
    rows = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(int(row[4].partition(":")[0], 16) for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "01")


@dataclass
class Download:
    """A GET request, and the body that it must return."""

    host: str
    port: int
    target: str
    body: bytes
    headers: str = ""
    virtual_host: str = ""
    is_tls: bool = False


async def send_request(download):
    """Connects, sends the request, and returns the streams of the connection."""
    host = download.virtual_host or f"{download.host}:{download.port}"
    # HTTP/1.0 has no chunks, so the body ends with the connection.
    request = f"GET {download.target} HTTP/1.0\r\nHost: {host}\r\n{download.headers}\r\n".encode()
    connection = socket.socket()
    # Over loopback, the kernel would otherwise accept megabytes on behalf of a client that reads nothing.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 * KIB)
    # Blocks, so that the request follows at once. The server evicts connections that send nothing.
    connection.connect((download.host, download.port))
    if not download.is_tls:
        connection.sendall(request)
        return await asyncio.open_connection(sock=connection, limit=8 * KIB)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection(sock=connection, limit=8 * KIB, ssl=context, server_hostname="a")
    writer.write(request)
    return reader, writer


async def view(download, arrivals, started, resume):
    """Receives the headers, waits for `resume`, and then reads the body at a viewer's rate."""
    async with arrivals:
        reader, writer = await send_request(download)
        head = await reader.readuntil(b"\r\n\r\n")
    try:
        assert head.split()[1] in (b"200", b"206"), (head, await reader.read(1000))
        started.release()
        await resume.wait()
        begun, size, checksum = time.monotonic(), 0, 0
        while data := await reader.read(BYTES_PER_SECOND):
            size, checksum = size + len(data), zlib.crc32(data, checksum)
            if (ahead := begun + size / BYTES_PER_SECOND - time.monotonic()) > 0.5:
                await asyncio.sleep(ahead)
        return size, checksum
    finally:
        writer.transport.abort()


def watch(downloads, when_connected, while_reading):
    """Runs one viewer for each download, and checks what it receives.

    `when_connected` is called once all of them have their headers and have stalled. `while_reading`
    is then called repeatedly until they have finished.
    """

    async def run():
        arrivals, started, resume = asyncio.Semaphore(ARRIVALS_MAX), asyncio.Semaphore(0), asyncio.Event()
        async with asyncio.TaskGroup() as group:
            viewers = [group.create_task(view(download, arrivals, started, resume)) for download in downloads]
            for _ in viewers:
                await started.acquire()
            await asyncio.to_thread(when_connected)
            resume.set()
            while not all(viewer.done() for viewer in viewers):
                await asyncio.to_thread(while_reading)
                await asyncio.sleep(0.5)
        return [viewer.result() for viewer in viewers]

    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    expected = {body: (len(body), zlib.crc32(body)) for body in {download.body for download in downloads}}
    received = asyncio.run(run())
    wrong = [(item.target, got) for item, got in zip(downloads, received) if got != expected[item.body]]
    assert not wrong, f"{len(wrong)} of {len(downloads)} viewers received another body, such as {wrong[0]}"
