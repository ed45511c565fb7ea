"""Writes the sources of copies, and shows on which path a server copies them."""

import collections
import contextlib
import dataclasses
from collections.abc import Iterator
from typing import Any

from harness import KIB, body, map_files, wait_until
from harness.admin_api import admin_request
from harness.encryption import md5_etag
from harness.metrics import MetricsPage
from harness.multipart import PART, complete_upload, create_upload, etag_of, upload_parts


@dataclasses.dataclass(frozen=True)
class Shape:
    """The data of an object by part number. A single-part object is part 0."""

    parts: dict[int, bytes]

    @property
    def data(self) -> bytes:
        return b"".join(self.parts.values())

    @property
    def etag(self) -> str:
        """Its ETag without SSE-C and SSE-KMS."""
        return md5_etag(self.data) if 0 in self.parts else etag_of(self.parts)

    def put(self, s3: Any, bucket: str, key: str, algorithm: str = "CRC32", **params: Any) -> dict[str, Any]:
        """Writes the object with a checksum, and returns the last response."""
        if 0 in self.parts:
            return s3.put_object(Bucket=bucket, Key=key, Body=self.data, ChecksumAlgorithm=algorithm, **params)
        customer_key = {name: value for name, value in params.items() if name.startswith("SSECustomer")}
        upload = create_upload(s3, bucket, key, ChecksumAlgorithm=algorithm, **params)
        parts = upload_parts(s3, bucket, key, upload, self.parts, ChecksumAlgorithm=algorithm, **customer_key)
        return complete_upload(s3, bucket, key, upload, parts, **customer_key)


SINGLE = Shape({0: body("single part", 200 * KIB)})
MULTIPART = Shape({1: body("first part", PART + 1), 3: body("last part", 200 * KIB)})


def wait_committed(*servers: Any) -> None:
    """Waits until every drive has committed its shard files. A response needs only a quorum."""
    staging = [drive / "tmp" for server in servers for drive in server.drives]
    wait_until("no file is staged", lambda: not any(any(map_files(path, bool)) for path in staging))


def count_uploads(server: Any, bucket: str) -> int:
    """Counts the open uploads of a bucket. Unlike a listing, a lifecycle dry run sees those of copies."""
    rules = b"""<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter/><AbortIncompleteMultipartUpload>
        <DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>"""
    return int(admin_request(server, "POST", "lifecycle/dry-run", rules, f"bucket={bucket}")["scanned"])


def wait_for_no_uploads(server: Any, bucket: str) -> None:
    wait_until("no upload is left", lambda: count_uploads(server, bucket) == 0)


@contextlib.contextmanager
def counted_paths(server: Any) -> Iterator[collections.Counter[str]]:
    """Yields a counter that afterwards has the paths of the block's copies. The server needs public metrics."""

    def counts() -> collections.Counter[str]:
        return collections.Counter(MetricsPage(server, "v2/metrics/node").by("path", "sarsen_copies_total"))

    wait_committed(server)
    before, paths = counts(), collections.Counter[str]()
    yield paths
    paths.update(counts() - before)


def copy_path(server: Any, s3: Any, **params: Any) -> tuple[str, dict[str, Any]]:
    """Sends CopyObject, or UploadPartCopy if `params` name an upload. Returns the path that it took, and its result."""
    with counted_paths(server) as paths:
        response = (s3.upload_part_copy if "UploadId" in params else s3.copy_object)(**params)
    [path] = paths
    return path, response
