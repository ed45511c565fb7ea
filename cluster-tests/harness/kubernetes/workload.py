"""A client that writes through the Service, and checks every acknowledged write."""

import contextlib
import random
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from harness import KIB, NO_RETRIES, REGION
from harness.kubernetes.node import poll

THREADS = 2
SIZES = (1, 4 * KIB, 200 * KIB, 1100 * KIB)


def generate_content(key):
    generator = random.Random(key)
    return generator.randbytes(generator.choice(SIZES))


class Workload:
    """Retries only connection errors and 503. Any other error, such as a 404, fails the test."""

    def __init__(self, node, endpoint, access_key, secret_key, bucket):
        self.node, self.bucket, self.keys = node, bucket, []
        self.retry_seconds, self.slowest, self.errors = 0, 0, []
        self.s3 = boto3.Session(access_key, secret_key, region_name=REGION).client(
            "s3", endpoint_url=endpoint, config=Config(connect_timeout=3, read_timeout=15, proxies={}, **NO_RETRIES)
        )
        # The Service picks a pod for each connection.
        self.s3.meta.events.register("before-send", lambda request, **_: request.headers.update(Connection="close"))

    def retry(self, request):
        started = time.monotonic()
        while True:
            try:
                return request()
            except (BotoCoreError, ClientError) as error:
                is_response = isinstance(error, ClientError)
                is_final = is_response and error.response["ResponseMetadata"]["HTTPStatusCode"] != 503
                if is_final or time.monotonic() - started > self.retry_seconds:
                    raise
                self.errors.append("503" if is_response else type(error).__name__)
                time.sleep(0.5)
            finally:
                self.slowest = max(self.slowest, time.monotonic() - started)

    def check_object(self, key):
        content = self.retry(lambda: self.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read())
        assert content == generate_content(key), f"the content of {key} differs"

    def check_listing(self):
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket)
        listed = self.retry(lambda: set(pages.search("Contents[].Key")))
        assert listed == set(self.keys), f"the listing differs in {listed ^ set(self.keys)}"

    def write_and_read(self, stop):
        while not stop.wait(0.5):
            key = uuid.uuid4().hex
            self.retry(lambda: self.s3.put_object(Bucket=self.bucket, Key=key, Body=generate_content(key)))
            self.keys.append(key)
            self.check_object(random.choice(self.keys))

    @contextlib.contextmanager
    def running(self, retry_seconds=30):
        """Writes before, during and after the block, and then reads all objects back."""
        self.retry_seconds, self.slowest, self.errors = retry_seconds, 0, []
        stop = threading.Event()
        with ThreadPoolExecutor(THREADS, initializer=self.node.enter_network) as pool:
            writers = [pool.submit(self.write_and_read, stop) for _ in range(THREADS)]

            def wait_for_writes():
                count = len(self.keys) + 10
                poll("writes succeed", lambda: len(self.keys) >= count or any(it.done() for it in writers))

            try:
                wait_for_writes()
                yield
                wait_for_writes()
            finally:
                stop.set()
                for writer in writers:
                    writer.result()
            list(pool.map(self.check_object, self.keys))
            pool.submit(self.check_listing).result()
        retries = {error: self.errors.count(error) for error in set(self.errors)}
        print(f"{len(self.keys)} objects verified; slowest request {self.slowest:.1f} s; retries {retries}")
