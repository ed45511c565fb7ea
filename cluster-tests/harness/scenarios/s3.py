"""S3 scenarios that run against both a single node and a cluster."""

import threading
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError

from harness import KIB, assert_equal, assert_error

RACERS, ROUNDS = 16, 20


def race(server, call, requests):
    """Sends `requests` concurrently. Returns their error codes, with None for success."""
    client, barrier = server.client(), threading.Barrier(len(requests))

    def run(arguments):
        barrier.wait()
        try:
            getattr(client, call)(**arguments)
            return None
        except ClientError as error:
            return error.response["Error"]["Code"]

    with ThreadPoolExecutor(len(requests)) as pool:
        return list(pool.map(run, requests))


def assert_one_winner(codes, losers):
    assert_equal(codes.count(None), 1, f"number of successful requests in {codes}")
    if not set(codes) - {None} <= losers:
        raise AssertionError(f"unexpected error codes: {set(codes)}")
    return codes.index(None)


def concurrent_if_none_match_has_one_winner(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    for number in range(ROUNDS):
        key, pad = f"lock-{number}", b"." * (200 * KIB if number % 4 == 0 else 1)
        bodies = [f"racer {racer}".encode() + pad for racer in range(RACERS)]
        codes = race(
            server, "put_object", [{"Bucket": bucket, "Key": key, "IfNoneMatch": "*", "Body": data} for data in bodies]
        )
        winner = assert_one_winner(codes, {"PreconditionFailed", "ConditionalRequestConflict"})
        assert_equal(
            s3.get_object(Bucket=bucket, Key=key)["Body"].read(), bodies[winner], "content stored by the successful PUT"
        )


def concurrent_if_match_has_one_winner(server):
    s3 = server.client()
    bucket = server.bucket(s3)
    etag = s3.put_object(Bucket=bucket, Key="head", Body=b"start")["ETag"]
    for number in range(ROUNDS):
        bodies = [f"round {number} racer {racer}".encode() for racer in range(RACERS)]
        codes = race(
            server, "put_object", [{"Bucket": bucket, "Key": "head", "IfMatch": etag, "Body": data} for data in bodies]
        )
        winner = assert_one_winner(codes, {"PreconditionFailed", "ConditionalRequestConflict"})
        got = s3.get_object(Bucket=bucket, Key="head")
        assert_equal(got["Body"].read(), bodies[winner], "content stored by the successful PUT")
        etag = got["ETag"]
    assert_error("PreconditionFailed", s3.put_object, Bucket=bucket, Key="head", IfMatch='"0"', Body=b"x")
    assert_error("NoSuchKey", s3.put_object, Bucket=bucket, Key="absent", IfMatch=etag, Body=b"x")
    assert_error("PreconditionFailed", s3.delete_object, Bucket=bucket, Key="head", IfMatch='"0"')
    s3.delete_object(Bucket=bucket, Key="head", IfMatch=etag)
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="head")
