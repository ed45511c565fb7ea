"""Requests that try to exhaust a node, and a bounded flood of them over loopback."""

import asyncio
import contextlib
import json
import multiprocessing
import resource
import socket

from harness.iam import policy, statement

# Requests whose body the server needs before it can authorize them. The body never follows.
TAGGING_HEAD = b"PUT /no-such-bucket/k?tagging HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n"
FORM_HEAD = (
    b"POST /no-such-bucket HTTP/1.1\r\nHost: a\r\nContent-Length: 999\r\n"
    b"Content-Type: multipart/form-data; boundary=b\r\n\r\n"
)
# A flood opens at most this many connections in total.
CONNECTIONS_MAX = 60_000


def public_bucket(server, action, effect="Allow"):
    """Creates a bucket whose policy has one statement about everyone."""
    bucket = server.bucket()
    document = policy(statement(effect, [action], f"{bucket}/*", Principal="*"))
    server.client().put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
    return bucket


def bulk_delete(keys, version=None):
    """Returns a DeleteObjects document. Keys are not escaped."""
    version = f"<VersionId>{version}</VersionId>" if version else ""
    return f"<Delete>{''.join(f'<Object><Key>{key}</Key>{version}</Object>' for key in keys)}</Delete>".encode()


@contextlib.contextmanager
def open_connections(server, requests):
    """Sends each request on its own connection, without reading the responses."""
    with contextlib.ExitStack() as stack:
        connections = []
        for request in requests:
            connection = stack.enter_context(socket.socket())
            connections.append(connection)
            connection.settimeout(30)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.connect(("127.0.0.1", server.port))
            connection.sendall(request)
        yield connections


def admission(server, metric, limit):
    return server.sample("node", f'sarsen_admission_{metric}{{limit="{limit}"')


def wait_for_responses(connections):
    """Waits until a response has begun on each connection, without reading it."""
    for connection in connections:
        connection.recv(1, socket.MSG_PEEK)


async def run_flood(port, request, clients, hold_seconds, seconds, opened):
    loop = asyncio.get_running_loop()

    async def client():
        while opened.value < CONNECTIONS_MAX:
            await asyncio.sleep(0)
            with socket.socket() as connection, contextlib.suppress(OSError):
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                opened.value += 1
                # Blocks, so that the request follows at once. Otherwise the other clients' turns
                # would come first, and the server would evict a connection that has sent nothing.
                connection.settimeout(5)
                connection.connect(("127.0.0.1", port))
                connection.setblocking(False)
                await loop.sock_sendall(connection, request)
                if hold_seconds:
                    await asyncio.sleep(hold_seconds)
                else:
                    await loop.sock_recv(connection, 4096)

    await asyncio.wait([asyncio.create_task(client()) for _ in range(clients)], timeout=seconds)


def flood_main(*arguments):
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    asyncio.run(run_flood(*arguments))


@contextlib.contextmanager
def flood(server, request, clients, seconds, hold_seconds=0):
    """Sends `request` from concurrent clients in another process, for at most `seconds`.

    Each client reconnects when the server responds or closes the connection. With `hold_seconds`,
    it reads nothing and reconnects after that time. Yields a counter of the connections opened.
    """
    context = multiprocessing.get_context("fork")
    opened = context.RawValue("i")
    process = context.Process(target=flood_main, args=(server.port, request, clients, hold_seconds, seconds, opened))
    process.start()
    try:
        yield opened
    finally:
        process.kill()
        process.join()
    if opened.value < clients:
        raise AssertionError(f"the flood opened only {opened.value} connections")
