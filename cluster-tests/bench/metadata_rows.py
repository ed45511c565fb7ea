"""The rows for listings, buckets, tags and object locks."""

import datetime
import itertools
from collections.abc import Callable
from typing import Any

from bench.deployment import BUCKET, Client, Deployment, content_md5
from bench.object_rows import read_back, small_objects, start_upload, upload_query
from bench.row import SMALL, Objects, Result, Row, Sizes, Trial, add_failures, first_path, new_name, verify
from harness import KIB

# A bucket with object lock, and therefore with versioning.
LOCKED = "locked"
PAGE_KEYS = 1000
CLIENTS = 16
RETENTION_START, RETENTION_STEPS = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=7), itertools.count()


def request_row(label: str, path: str, query: str, expect: str, count: int | None = None, **fields: Any) -> Row:
    """Repeats a GET with one client. Its response must contain `expect`, if given exactly `count` times."""
    return Row(label, lambda trial: trial.load("request", path=path, query=query, expect=expect, count=count), **fields)


def folder_row(objects: Objects) -> Row:
    count = objects.keys // objects.fan
    query = f"delimiter=%2F&list-type=2&prefix={objects.prefix.replace('/', '%2F')}"
    return request_row(f"List {count:,} folders", f"/{BUCKET}", query, "<CommonPrefixes>", count, datasets=(objects,))


def open_upload_rows(count: int) -> list[Row]:
    path = first_path("open/")
    uploads = f"prefix={path.removeprefix(f'/{BUCKET}/').replace('/', '%2F')}&uploads="

    def write_parts(server: Deployment) -> None:
        server.run("part", prefix="open/", query=start_upload(server, "open/"), part_size=KIB, clients=16, ops=count)

    def measure(trial: Trial) -> Result:
        query = upload_query(trial.server.request("GET", f"/{BUCKET}", uploads).response)
        return trial.load("request", path=path, query=query, expect="<PartNumber>", count=count)

    return [
        Row(f"ListParts, {count:,} parts", measure, (write_parts,)),
        request_row("ListMultipartUploads", f"/{BUCKET}", uploads, "<UploadId>", 1, datasets=(write_parts,)),
    ]


def measure_bucket_creation(trial: Trial) -> Result:
    name = new_name()

    def create_and_delete(client: Client, number: int) -> None:
        client.send(f"/{name}-{number}")
        client.send(f"/{name}-{number}", status=204, method="DELETE")

    result = trial.repeat(create_and_delete)
    verify(name.encode() not in trial.server.request("GET", "/").response, "a deleted bucket is listed")
    return result


def subresource_rows(
    name: str, flags: dict[str, Any], new_value: Callable[[], tuple[str, str]], **fields: Any
) -> list[Row]:
    """Writes and reads a subresource. `new_value` returns a document, and a text that only this one contains."""
    flags = flags | {"query": f"{name.lower()}=", "clients": CLIENTS, "payload": "sha256"}

    def describe_write(document: str, ops: int) -> dict[str, Any]:
        header = f"content-md5:{content_md5(document.encode())}"
        return flags | {"method": "PUT", "body": document, "header": header, "ops": ops}

    def measure_write(trial: Trial) -> Result:
        document, text = new_value()
        # Once per key, so that every request changes something.
        result = trial.load("request", **describe_write(document, flags["keys"]))
        return add_failures(result, trial.server.measure("request", **flags, expect=text, ops=min(result["ops"], 16)))

    def measure_read(trial: Trial) -> Result:
        (document, text), keys = new_value(), min(flags["keys"], 32)
        trial.server.run("request", **describe_write(document, keys))
        return trial.load("request", **flags | {"keys": keys}, expect=text)

    return [
        Row(f"PutObject{name}, {CLIENTS} clients", measure_write, **fields),
        Row(f"GetObject{name}, {CLIENTS} clients", measure_read, **fields),
    ]


def new_tags() -> tuple[str, str]:
    value = new_name()
    return f"<Tagging><TagSet><Tag><Key>run</Key><Value>{value}</Value></Tag></TagSet></Tagging>", value


def new_retention_date() -> str:
    """Returns a future time that is later than all returned before, since retention can only grow."""
    return f"{RETENTION_START + datetime.timedelta(seconds=next(RETENTION_STEPS)):%Y-%m-%dT%H:%M:%S}"


def new_retention() -> tuple[str, str]:
    date = new_retention_date()
    return f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{date}Z</RetainUntilDate></Retention>", date


def measure_locked_put(trial: Trial) -> Result:
    flags: dict[str, Any] = {"bucket": LOCKED, "prefix": f"{new_name()}/", "size": SMALL}
    date = new_retention_date()
    headers = ["x-amz-object-lock-mode:GOVERNANCE", f"x-amz-object-lock-retain-until-date:{date}Z"]
    result = trial.load("put", **flags, header=headers, payload="sha256-crc32", clients=CLIENTS)
    add_failures(result, trial.server.measure("request", **flags, query="retention=", expect=date, ops=1))
    return read_back(trial.server, result, **flags)


def version_rows(count: int) -> list[Row]:
    keys = max(count // 2, 1)
    flags: dict[str, Any] = {"bucket": LOCKED, "prefix": "versions/"}

    def write_versions(server: Deployment) -> None:
        server.request("PUT", f"/{LOCKED}", headers={"x-amz-bucket-object-lock-enabled": "true"})
        for _ in range(2):
            # A repeated batch would add versions.
            server.run("put", **flags, size=SMALL, clients=32, ops=keys)

    fields: dict[str, Any] = {"datasets": (write_versions,), "feature": "versions"}
    query = "prefix=versions%2F&versions="
    return [
        request_row(f"List {2 * keys:,} versions", f"/{LOCKED}", query, "<Version>", 2 * keys, **fields),
        Row(f"PUT 4 KiB, {CLIENTS} clients, with retention", measure_locked_put, size=SMALL, **fields),
        *subresource_rows("Retention", flags | {"keys": keys}, new_retention, **fields),
    ]


def list_rows(sizes: Sizes) -> list[Row]:
    small, count = small_objects(sizes), min(sizes.objects, PAGE_KEYS)
    many_folders = Objects("many-folders/", SMALL, count, fan=1)
    fan = max(count // 10, 1)
    return [
        Row(f"List {count:,} keys", lambda trial: trial.load("page", **small.flags), (small,), is_quick=True),
        folder_row(many_folders),
        folder_row(Objects("few-folders/", SMALL, 10 * fan, fan)),
        *open_upload_rows(count),
        request_row("ListBuckets", "/", "", f"<Name>{BUCKET}</Name>", 1),
        Row("HeadBucket", lambda trial: trial.load("request", method="HEAD", path=f"/{BUCKET}")),
        Row("CreateBucket and DeleteBucket", measure_bucket_creation, unit="ms"),
        *subresource_rows("Tagging", many_folders.flags, new_tags, datasets=(many_folders,), feature="tags"),
        *version_rows(count),
    ]
