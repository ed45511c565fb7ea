"""The rows that write, read, copy and delete objects."""

import concurrent.futures
import dataclasses
import re
import urllib.parse
from typing import Any

from bench.deployment import BUCKET, Client, Deployment
from bench.row import (
    SMALL,
    Objects,
    Result,
    Row,
    Sizes,
    Trial,
    add_failures,
    clients_text,
    first_path,
    new_name,
    size_text,
    target,
    verify,
    verify_count,
)
from harness import KIB, MIB

# The values of the load program's --payload, whose help names the clients that send each.
PAYLOADS = {
    "signed-chunks": "signed chunks",
    "signed-chunks-crc32": "signed chunks and CRC32 trailer",
    "crc32-trailer": "CRC32 trailer",
    "sha256-crc32": "SHA-256 and CRC32",
}
# The part size of the AWS CLI, and the smallest that S3 allows.
PART, MIN_PART = 8 * MIB, 5 * MIB
# Written objects that are read back, if they are small.
SAMPLES = 16


def describe(name: str, size: int, clients: int, payload: str) -> dict[str, Any]:
    """Returns the fields of a row that transfers `size` bytes per operation."""
    suffix = "" if payload == "unsigned" else f", {PAYLOADS.get(payload, payload)}"
    label = f"{name} {size_text(size)}, {clients_text(clients)}{suffix}"
    return {"label": label, "size": size, "unit": "MiB/s" if size > MIB else "op/s"}


def read_back(server: Deployment, result: Result, written: int = 0, **flags: Any) -> Result:
    """Reads some written objects, then removes all if they are large. By default, each operation wrote one."""
    written = written or result["ops"] + result["errors"]
    samples = SAMPLES if flags["size"] <= MIB else 1
    add_failures(result, server.measure("get", **flags, keys=written, shuffle=1, ops=samples, check="full"))
    if flags["size"] > SMALL:
        server.measure("delete", **flags, clients=16, ops=written)
        server.discard_deleted_data()
    return result


def write_row(sizes: Sizes, op: str, size: int, clients: int, payload: str = "unsigned", **fields: Any) -> Row:
    def measure(trial: Trial) -> Result:
        flags: dict[str, Any] = {"prefix": f"{new_name()}/", "size": size}
        # The limit bounds the disk space. Hashing beforehand leaves the shared cores to the server.
        limits = {"ops": max(sizes.huge // size, 1), "prehash": op == "put" and size > MIB}
        result = trial.load(op, **flags, **limits, clients=clients, payload=payload, part_size=PART)
        if "crc32" in payload and not result["errors"]:
            headers = {"x-amz-checksum-mode": "ENABLED"}
            stored = trial.server.request("HEAD", first_path(flags["prefix"]), headers=headers).headers
            verify(stored["x-amz-checksum-crc32"], "the checksum was not stored")
        return read_back(trial.server, result, **flags)

    if "crc32" in payload:
        fields["feature"] = "signed checksums" if payload == "signed-chunks-crc32" else "checksums"
    return Row(measure=measure, **describe("PUT" if op == "put" else "Multipart", size, clients, payload), **fields)


def read_row(objects: Objects, clients: int, length: int = 0, payload: str = "unsigned", **fields: Any) -> Row:
    """Reads whole objects, or ranges of `length` bytes."""

    def measure(trial: Trial) -> Result:
        op = "range" if length else "get"
        if objects.size > SMALL:
            # The other rows may have displaced the objects from the page cache.
            trial.server.run("get", **objects.flags, clients=4, ops=objects.keys, shuffle=0)
        return trial.load(op, **objects.flags, clients=clients, part_size=length or None, payload=payload)

    fields |= describe("GET", length or objects.size, clients, payload)
    if length:
        fields["label"] = f"Range GET {size_text(length)} of {size_text(objects.size)}, {clients_text(clients)}"
    return Row(measure=measure, datasets=(objects,), **fields)


def start_upload(server: Deployment, prefix: str) -> str:
    """Starts a multipart upload of the first key, and returns the query that names it."""
    return upload_query(server.request("POST", first_path(prefix), "uploads=").response)


def upload_query(response: bytes) -> str:
    found = re.findall(r"<UploadId>(.+?)</UploadId>", response.decode())
    verify(len(found) == 1, f"the response names {len(found)} uploads")
    return f"uploadId={urllib.parse.quote(found[0], safe='')}"


def list_etags(response: bytes) -> list[str]:
    return re.findall(r"<ETag>.+?</ETag>", response.decode())


def complete_upload(client: Client, prefix: str, query: str, etags: list[str]) -> None:
    parts = "".join(f"<Part><PartNumber>{number}</PartNumber>{etag}</Part>" for number, etag in enumerate(etags, 1))
    document = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    client.send(first_path(prefix), query, document, method="POST")
    # The status is 200 even after an error.
    verify(b"<CompleteMultipartUploadResult" in client.response, f"completing failed: {client.response[:300]!r}")


def list_parts(server: Deployment, prefix: str, query: str, count: int) -> list[str]:
    etags = list_etags(server.request("GET", first_path(prefix), query).response)
    verify(len(etags) == count, f"the upload has {len(etags)} parts instead of {count}")
    return etags


def part_rows(sizes: Sizes) -> list[Row]:
    # One page of ListParts has them all.
    count = min(max(sizes.huge // (2 * MIN_PART), 2), 1000)
    size = count * MIN_PART

    def upload_parts(server: Deployment, prefix: str) -> tuple[str, list[str]]:
        query = start_upload(server, prefix)
        server.run("part", prefix=prefix, query=query, part_size=MIN_PART, clients=4, ops=count)
        return query, list_parts(server, prefix, query, count)

    def measure_parts(trial: Trial) -> Result:
        server, prefix = trial.server, f"{new_name()}/"
        query = start_upload(server, prefix)
        result = trial.load("part", prefix=prefix, query=query, part_size=MIN_PART, clients=4, ops=count)
        etags = list_parts(server, prefix, query, result["ops"])
        with Client(server, server.ports[0]) as client:
            complete_upload(client, prefix, query, etags)
        return read_back(server, result, 1, prefix=prefix, size=len(etags) * MIN_PART)

    def measure_completion(trial: Trial) -> Result:
        prefix = f"{new_name()}/"
        query, etags = upload_parts(trial.server, prefix)
        result = trial.repeat(lambda client, _: complete_upload(client, prefix, query, etags), limit=1)
        return read_back(trial.server, result, prefix=prefix, size=size)

    def write_object(server: Deployment) -> None:
        with Client(server, server.ports[0]) as client:
            complete_upload(client, "parts/", *upload_parts(server, "parts/"))

    return [
        Row(measure=measure_parts, **describe("UploadPart", MIN_PART, 4, "unsigned")),
        Row(f"CompleteMultipartUpload, {count:,} parts", measure_completion, unit="ms"),
        Row(
            f"HEAD, {count:,} parts, 16 clients",
            lambda trial: trial.load("head", prefix="parts/", size=size, clients=16),
            (write_object,),
        ),
    ]


@dataclasses.dataclass(frozen=True)
class MultipartObjects(Objects):
    """A dataset that is uploaded in parts of the AWS CLI's size."""

    def __call__(self, deployment: Deployment) -> None:
        deployment.run("multipart", prefix=self.prefix, size=self.size, part_size=PART, ops=self.keys)
        deployment.run("get", **self.flags, ops=self.keys, shuffle=0)


def copy_row(source: Objects, clients: int, limit: int, suffix: str = "", **fields: Any) -> Row:
    def measure(trial: Trial) -> Result:
        flags: dict[str, Any] = {"prefix": f"{new_name()}/", "size": source.size, "source": source.first_path}
        request = {"method": "PUT", "body": "", "header": f"x-amz-copy-source:{source.first_path}"}
        result = trial.load("request", **flags, **request, expect="<ETag>", clients=clients, keys=limit, ops=limit)
        return read_back(trial.server, result, **flags)

    fields |= describe("CopyObject", source.size, clients, "unsigned")
    fields["label"] += suffix
    return Row(measure=measure, datasets=(source,), **fields)


def large_copy_rows(huge: Objects, part_size: int, suffix: str, **fields: Any) -> list[Row]:
    """Returns the rows that copy `huge`. UploadPartCopy uses ranges of `part_size`."""
    path = huge.first_path

    def measure_part_copy(trial: Trial) -> Result:
        server, prefix = trial.server, f"{new_name()}/"
        query = start_upload(server, prefix)

        def copy_part(first: int) -> str:
            span = f"bytes={first}-{min(first + part_size, huge.size) - 1}"
            headers = {"x-amz-copy-source": path, "x-amz-copy-source-range": span}
            number = f"partNumber={first // part_size + 1}&{query}"
            port = list(server.processes)[first // part_size % len(server.processes)]
            response = server.request("PUT", first_path(prefix), number, port=port, headers=headers).response
            verify(etags := list_etags(response), f"copying a part failed: {response[:300]!r}")
            return etags[0]

        def copy(client: Client, _: int) -> None:
            # A server may close a connection that stays unused for as long as the parts take.
            client.connection.close()
            with concurrent.futures.ThreadPoolExecutor(4) as pool:
                complete_upload(client, prefix, query, list(pool.map(copy_part, range(0, huge.size, part_size))))

        return read_back(server, trial.repeat(copy, limit=1), prefix=prefix, size=huge.size, source=path)

    def measure_copy_onto_itself(trial: Trial) -> Result:
        name = new_name()

        def copy(client: Client, number: int) -> None:
            headers = {"x-amz-metadata-directive": "REPLACE", "x-amz-meta-copy": f"{name}-{number}"}
            client.send(path, headers=headers | {"x-amz-copy-source": path})
            verify(list_etags(client.response), f"copying failed: {client.response[:300]!r}")

        result = trial.repeat(copy)
        stored = trial.server.request("HEAD", path).headers["x-amz-meta-copy"]
        verify(stored == f"{name}-{result['ops'] - 1}", "the metadata was not replaced")
        return add_failures(result, trial.server.measure("get", **huge.flags, ops=1, check="full"))

    text = size_text(huge.size)
    return [
        copy_row(huge, 1, 1, suffix, targets=target(4), **fields),
        Row(f"UploadPartCopy {text}, 4 clients{suffix}", measure_part_copy, (huge,), huge.size, "MiB/s"),
        Row(
            f"Copy {text} onto itself{suffix}",
            measure_copy_onto_itself,
            (huge,),
            unit="ms",
            targets=target(1.2),
            **fields,
        ),
    ]


def copy_rows(sizes: Sizes) -> list[Row]:
    return [
        copy_row(Objects("copied/", 64 * KIB, 1), 16, sizes.huge // (64 * KIB)),
        *large_copy_rows(Objects("huge/", sizes.huge, 1), max(sizes.large, MIN_PART), "", is_headline=True),
        *large_copy_rows(MultipartObjects("huge-parts/", sizes.huge, 1), PART, ", multipart source"),
    ]


def delete_rows(sizes: Sizes) -> list[Row]:
    count = min(sizes.objects, 1000)

    def measure_single(trial: Trial) -> Result:
        prefix = f"{new_name()}/"
        written = trial.load("put", prefix=prefix, size=SMALL, clients=64)
        result = trial.load("delete", prefix=prefix, clients=64, ops=written["ops"], seconds=None)
        if not add_failures(result, written)["errors"]:
            verify_count(trial.server, prefix, 0)
        return result

    def measure_batch(trial: Trial) -> Result:
        prefix = f"{new_name()}/"
        trial.server.fill(count, SMALL, prefix=prefix)
        keys = "".join(f"<Object><Key>{prefix}{number:08}</Key></Object>" for number in range(count))

        def delete(client: Client, _: int) -> None:
            client.send(f"/{BUCKET}", "delete=", f"<Delete>{keys}</Delete>".encode(), method="POST")
            verify(client.response.count(b"<Deleted>") == count, f"keys were not deleted: {client.response[:300]!r}")

        result = trial.repeat(delete, limit=1)
        verify_count(trial.server, prefix, 0)
        return result

    return [
        Row("DELETE 4 KiB, 64 clients", measure_single),
        Row(f"DeleteObjects, {count:,} keys", measure_batch, unit="ms"),
    ]


def small_objects(sizes: Sizes) -> Objects:
    return Objects("small/", SMALL, sizes.objects)


def list_rows(sizes: Sizes) -> list[Row]:
    small = small_objects(sizes)
    medium = Objects("medium/", 256 * KIB, min(64, sizes.objects))
    mebibyte = Objects("mebibyte/", MIB, min(32, sizes.objects))
    large = Objects("large/", sizes.large, min(4, sizes.objects))
    large_get = target(1.1, 1.3) | {"4x4-down": 0.8}
    return [
        write_row(sizes, "put", SMALL, 1),
        write_row(sizes, "put", SMALL, 64, is_quick=True, is_headline=True),
        *(write_row(sizes, "put", SMALL, 64, payload) for payload in [*PAYLOADS, "presigned"]),
        write_row(sizes, "put", medium.size, 16, is_quick=True),
        write_row(sizes, "put", MIB, 16),
        write_row(sizes, "put", large.size, 1, targets=target(1.3), is_headline=True),
        write_row(sizes, "put", large.size, 4, is_quick=True, is_headline=True),
        *(write_row(sizes, "put", large.size, 4, payload) for payload in PAYLOADS),
        write_row(sizes, "multipart", large.size, 4),
        write_row(sizes, "multipart", large.size, 4, "sha256-crc32"),
        *part_rows(sizes),
        read_row(small, 1),
        read_row(small, 64, is_quick=True, is_headline=True),
        read_row(small, 64, payload="presigned"),
        read_row(medium, 16),
        read_row(mebibyte, 16, is_quick=True),
        read_row(large, 1, targets=large_get, is_quick=True),
        read_row(large, 4, targets=large_get, is_quick=True, is_headline=True),
        read_row(large, 16, MIB, is_quick=True),
        read_row(large, 16, 100),
        read_row(mebibyte, 16, 100),
        Row("HEAD 4 KiB, 64 clients", lambda trial: trial.load("head", **small.flags, clients=64), (small,)),
        Row(
            "GET of a missing key, 64 clients",
            lambda trial: trial.load(
                "request", prefix="none/", keys=1 << 20, clients=64, status=404, expect="NoSuchKey"
            ),
        ),
        *copy_rows(sizes),
        *delete_rows(sizes),
    ]
