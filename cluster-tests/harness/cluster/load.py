"""A workload that writes, reads and lists a few keys through all nodes and records the history."""

import hashlib
import random
import threading
import time
from collections import Counter
from datetime import UTC, datetime

from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    ConnectTimeoutError,
    EndpointConnectionError,
    IncompleteReadError,
    ResponseStreamingError,
)

from harness import KIB, MIB, NO_RETRIES
from harness.cluster.history import INDETERMINATE_END, Event, assert_linearizable

KEYS, THREADS = 12, 8
SIZES = [64] * 6 + [9 * KIB] * 10 + [150 * KIB] * 3 + [MIB + KIB]
PAUSE_SECONDS = 0.01
# The relative frequency of each kind of request.
REQUEST_WEIGHTS = {"put": 30, "create": 12, "delete": 12, "read": 30, "head": 10, "list": 4, "page": 2}
PAGE_KEYS = 5
SHORT_TIMEOUTS = {**NO_RETRIES, "connect_timeout": 1, "read_timeout": 8, "max_pool_connections": 2 * THREADS}
RECOVERY_SECONDS = 30


class Load:
    """Runs clients inside a `with` block. `finish` reads all keys again and checks the history.

    A request succeeds, definitely fails (not recorded), or is indeterminate (a write may still take
    effect). `clients` maps names to S3 clients, `allowed_errors` lists acceptable error codes, and
    `rereads` is the number of retries for a truncated body. `pause` is the mean time in seconds
    between the requests of a thread.
    """

    def __init__(self, clients, bucket, seed, allowed_errors=(), rereads=0, pause=PAUSE_SECONDS):
        self.pause = pause
        self.clients, self.bucket, self.seed, self.allowed_errors, self.rereads = (
            clients,
            bucket,
            seed,
            allowed_errors,
            rereads,
        )
        self.events, self.counts, self.unexpected, self.failures = [], Counter(), [], []
        self.acknowledged = [time.monotonic()]
        self.stop, self.threads, self.unread = threading.Event(), [], set()

    def __enter__(self):
        """Starts the clients. The history accumulates over repeated uses."""
        self.stop.clear()
        # Each thread uses one node, so a hung node does not block the others.
        names = list(self.clients)
        self.threads = [
            threading.Thread(
                target=self.run_client, args=(names[number % len(names)], f"{len(self.events)}/{number}"), daemon=True
            )
            for number in range(THREADS)
        ]
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *error):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def run_client(self, name, number):
        rng, keys = random.Random(f"{self.seed}/{number}"), [f"key-{key:02}" for key in range(KEYS)]
        while not self.stop.wait(self.pause * 2 * rng.random()):
            key = rng.choice(keys)
            kind = "read" if key in self.unread else rng.choices(list(REQUEST_WEIGHTS), REQUEST_WEIGHTS.values())[0]
            # Bodies are unique, so a digest identifies its write.
            body = rng.randbytes(rng.choice(SIZES)) if kind in ("put", "create") else None
            if kind == "page":
                self.list_pages(name)
            else:
                self.request(name, kind, key, body)

    def read_first(self, names):
        """Reads every key through these clients. An unreadable key is not written until a read
        succeeds, since that would hide a loss.
        """
        keys = [f"key-{key:02}" for key in range(KEYS)]
        self.unread = set(keys)
        for name in names:
            for key in keys:
                self.request(name, "read", key)

    def list_pages(self, name):
        """Lists page by page until the end or the first failure."""
        cursor = {"after": "", "token": {}}
        while cursor and self.request(name, "page", cursor):
            pass

    def request(self, name, kind, key, body=None):
        """Sends and records one request. Returns whether it succeeded."""
        started, value = time.monotonic(), hashlib.md5(body).hexdigest() if body else None
        try:
            seen, retries = getattr(self, kind)(self.clients[name], key, body)
        except (BotoCoreError, ClientError) as error:
            self.record_failure(error, kind)
            not_applied = (
                isinstance(error, (EndpointConnectionError, ConnectTimeoutError))
                or error_code(error) in self.allowed_errors
            )
            if kind in ("put", "create", "delete") and not not_applied:
                self.events.append(Event(key, kind, started, INDETERMINATE_END, value, f"{name}: {error_code(error)}"))
            return False
        finished = time.monotonic()
        self.counts.update({kind: 1, "retries": retries})
        if kind == "read":
            self.unread.discard(key)
        if kind in ("put", "create", "delete"):
            self.acknowledged.append(finished)
            # A retried write may take effect more than once.
            self.events += [
                Event(key, kind, started, INDETERMINATE_END, value, f"{name}: earlier attempt") for _ in range(retries)
            ]
        self.events += [
            Event(key, event_kind, started, finished, value, f"{name}: {kind}") for key, event_kind, value in seen
        ]
        return True

    def put(self, s3, key, body):
        response = s3.put_object(Bucket=self.bucket, Key=key, Body=body)
        return [(key, "put", etag(response))], retries(response)

    def create(self, s3, key, body):
        try:
            response = s3.put_object(Bucket=self.bucket, Key=key, Body=body, IfNoneMatch="*")
            return [(key, "create", etag(response))], retries(response)
        except ClientError as error:
            if error_code(error) != "PreconditionFailed":
                raise
            return [(key, "refused", None)], retries(error.response)

    def delete(self, s3, key, _):
        return [(key, "delete", None)], retries(s3.delete_object(Bucket=self.bucket, Key=key))

    def read(self, s3, key, _):
        for attempt in range(self.rereads + 1):
            try:
                response = s3.get_object(Bucket=self.bucket, Key=key)
                return [(key, "read", hashlib.md5(response["Body"].read()).hexdigest())], attempt + retries(response)
            except ClientError as error:
                return not_found_result(error, key)
            except IncompleteReadError, ResponseStreamingError:
                if attempt == self.rereads:
                    raise

    def head(self, s3, key, _):
        try:
            response = s3.head_object(Bucket=self.bucket, Key=key)
        except ClientError as error:
            return not_found_result(error, key)
        return [(key, "read", etag(response))], retries(response)

    def list(self, s3, *_):
        """Records a listing as a read of every key, including absent ones."""
        response = s3.list_objects_v2(Bucket=self.bucket)
        listed = {item["Key"]: etag(item) for item in response.get("Contents", [])}
        keys = {f"key-{key:02}" for key in range(KEYS)} | set(listed)
        return [(key, "read", listed.get(key)) for key in keys], retries(response)

    def page(self, s3, cursor, _):
        """Records a page as a read of the keys in its range. Advances `cursor`, and clears it after the last page."""
        response = s3.list_objects_v2(Bucket=self.bucket, MaxKeys=PAGE_KEYS, **cursor["token"])
        listed, after = {item["Key"]: etag(item) for item in response.get("Contents", [])}, cursor["after"]
        if len(listed) > PAGE_KEYS or any(key <= after for key in listed):
            self.unexpected.append(f"page: {sorted(listed)} after {after!r}")
        keys = {key for number in range(KEYS) if (key := f"key-{number:02}") > after} | set(listed)
        if response["IsTruncated"]:
            cursor.update(
                after=max(listed, default=after), token={"ContinuationToken": response["NextContinuationToken"]}
            )
            keys = {key for key in keys if key <= cursor["after"]}
        else:
            cursor.clear()
        return [(key, "read", listed.get(key)) for key in keys], retries(response)

    def record_failure(self, error, kind):
        status = error.response["ResponseMetadata"]["HTTPStatusCode"] if isinstance(error, ClientError) else None
        self.counts[f"failed: {error_code(error)}"] += 1
        self.failures.append(f"{datetime.now(UTC):%H:%M:%S.%f} {kind}: {error}")
        if status not in (None, 503) and error_code(error) not in self.allowed_errors:
            self.unexpected.append(f"{kind}: {error}")

    def finish(self):
        """Reads and lists all keys through every client, checks the history and returns a summary."""
        deadline = time.monotonic() + RECOVERY_SECONDS
        for name in self.clients:
            for kind, key in [("list", None), *(("read", f"key-{key:02}") for key in range(KEYS))]:
                while not self.request(name, kind, key):
                    if time.monotonic() > deadline:
                        raise AssertionError(
                            f"{RECOVERY_SECONDS} s after the last fault, {kind} {key} through {name} still fails: {self}"
                        )
                    time.sleep(0.2)
        assert_linearizable(self.events)
        if self.unexpected:
            raise AssertionError(f"{len(self.unexpected)} unexpected responses: {self.unexpected[:3]}")
        return str(self)

    def requests(self):
        """Returns the number of successful requests."""
        return sum(self.counts[kind] for kind in REQUEST_WEIGHTS)

    def writes(self):
        """Returns the number of acknowledged writes."""
        return len(self.acknowledged) - 1

    def longest_pause(self):
        """Returns the longest interval between acknowledged writes."""
        return max((later - earlier for earlier, later in zip(self.acknowledged, self.acknowledged[1:])), default=0)

    def __str__(self):
        counts = ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()) if count)
        return f"{counts}; longest write stall {self.longest_pause():.1f} s"


def etag(response):
    return response["ETag"].strip('"')


def retries(response):
    return response["ResponseMetadata"].get("RetryAttempts", 0)


def error_code(error):
    """Returns the S3 error code or the exception's name."""
    return error.response["Error"]["Code"] if isinstance(error, ClientError) else type(error).__name__


def not_found_result(error, key):
    if error_code(error) not in ("NoSuchKey", "404"):
        raise error
    return [(key, "read", None)], retries(error.response)
