"""Multipart uploads: real sizes, lists, checksums, copies, and many clients at once."""

import base64
import concurrent.futures
import hashlib
import io
import threading
import time
import zlib

import pytest
from boto3.s3.transfer import TransferConfig

from harness import MIB, Server, assert_equal, assert_error, body, crc32, shard_files
from harness.multipart import PART, complete_upload, create_upload, etag_of, upload_parts

pytestmark = [pytest.mark.smoke, pytest.mark.also_on_cluster]


class RepeatingReader(io.RawIOBase):
    """A long file of random bytes that needs no memory."""

    def __init__(self, size):
        self.block, self.size, self.offset = body("repeated", MIB + 1), size, 0

    def readable(self):
        return True

    def readinto(self, out):
        count = min(len(out), self.size - self.offset, len(self.block) - self.offset % len(self.block))
        start = self.offset % len(self.block)
        out[:count] = self.block[start : start + count]
        self.offset += count
        return count


class Digest:
    """A sink that hashes the bytes written to it."""

    def __init__(self):
        self.sha, self.size = hashlib.sha256(), 0

    def write(self, data):
        self.sha.update(data)
        self.size += len(data)


@pytest.mark.slow
def test_one_gibibyte_round_trips(server):
    bucket, s3, size = server.bucket(), server.client(), 1024 * MIB
    config = TransferConfig(max_concurrency=4)
    s3.upload_fileobj(io.BufferedReader(RepeatingReader(size), MIB), bucket, "big", Config=config)
    head = s3.head_object(Bucket=bucket, Key="big")
    assert_equal(head["ContentLength"], size, "object size")
    assert_equal(head["ETag"].endswith('-128"'), True, f"ETag {head['ETag']} has 128 parts")
    want, source = hashlib.sha256(), RepeatingReader(size)
    for piece in iter(lambda: source.read(MIB), b""):
        want.update(piece)
    down = server.home / "big"
    s3.download_file(bucket, "big", str(down), Config=config)
    got = hashlib.sha256()
    with open(down, "rb") as file:
        for piece in iter(lambda: file.read(MIB), b""):
            got.update(piece)
    down.unlink()
    assert_equal(got.hexdigest(), want.hexdigest(), "SHA-256 of a download with 4 threads")
    got = Digest()
    for piece in s3.get_object(Bucket=bucket, Key="big")["Body"].iter_chunks(MIB):
        got.write(piece)
    assert_equal((got.sha.hexdigest(), got.size), (want.hexdigest(), size), "SHA-256 and size of a download in one GET")
    s3.delete_object(Bucket=bucket, Key="big")


def test_parts_are_listed_replaced_and_completed(server):
    bucket, s3 = server.bucket(), server.client()
    upload = create_upload(s3, bucket, "k/ü", ContentType="text/x", Metadata={"colour": "grey"})
    parts = {1: body("1", PART), 7: body("7", PART + 1), 10_000: b"end"}
    upload_parts(s3, bucket, "k/ü", upload, {7: body("old", PART)})
    uploaded = upload_parts(s3, bucket, "k/ü", upload, parts)
    listed = s3.list_parts(Bucket=bucket, Key="k/ü", UploadId=upload)
    assert_equal(
        [(part["PartNumber"], part["Size"], part["ETag"]) for part in listed["Parts"]],
        [(part["PartNumber"], len(parts[part["PartNumber"]]), part["ETag"]) for part in uploaded],
        "parts in ListParts",
    )
    page = s3.list_parts(Bucket=bucket, Key="k/ü", UploadId=upload, MaxParts=1, PartNumberMarker=1)
    assert_equal(
        [page["IsTruncated"], page["NextPartNumberMarker"], page["Parts"][0]["PartNumber"]],
        [True, 7, 7],
        "ListParts page after part 1",
    )
    pages = s3.get_paginator("list_parts").paginate(Bucket=bucket, Key="k/ü", UploadId=upload, MaxParts=1)
    assert_equal(
        [part["PartNumber"] for page in pages for part in page.get("Parts", [])],
        [1, 7, 10_000],
        "part numbers from paginated ListParts",
    )
    assert_equal("Contents" in s3.list_objects_v2(Bucket=bucket), False, "ListObjectsV2 shows the open upload")
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="k/ü")
    response = complete_upload(s3, bucket, "k/ü", upload, uploaded)
    assert_equal(response["ETag"], etag_of(parts), "ETag")
    full = b"".join(parts.values())
    got = s3.get_object(Bucket=bucket, Key="k/ü")
    assert_equal(got["Body"].read() == full, True, "content of the completed object matches")
    assert_equal(
        (got["ContentType"], got["Metadata"]),
        ("text/x", {"colour": "grey"}),
        "content type and metadata of the completed object",
    )
    seam = s3.get_object(Bucket=bucket, Key="k/ü", Range=f"bytes={PART - 2}-{PART + 2}")
    assert_equal(seam["Body"].read(), full[PART - 2 : PART + 3], "range across a part boundary")
    again = complete_upload(s3, bucket, "k/ü", upload, uploaded)
    assert_equal(again["ETag"], response["ETag"], "ETag of a repeated completion")
    for call, params in [
        (s3.list_parts, {}),
        (s3.abort_multipart_upload, {}),
        (s3.upload_part, {"PartNumber": 1, "Body": b""}),
    ]:
        assert_error("NoSuchUpload", call, Bucket=bucket, Key="k/ü", UploadId=upload, **params)


def test_invalid_completions_are_rejected(server):
    bucket, s3 = server.bucket(), server.client()
    upload = create_upload(s3, bucket, "k")
    uploaded = upload_parts(s3, bucket, "k", upload, {1: b"small", 2: body("2", PART), 3: b"last"})
    one, two, three = uploaded
    for code, params in [
        ("EntityTooSmall", uploaded),
        ("InvalidPartOrder", [three, two]),
        ("InvalidPartOrder", [two, two]),
        ("InvalidPart", [{**two, "ETag": one["ETag"]}]),
        ("InvalidPart", [two, {**three, "PartNumber": 4}]),
        ("MalformedXML", []),
    ]:
        assert_error(code, complete_upload, s3, bucket, "k", upload, params)
    for bad in ("x", "null", "00000000-0000-0001-0000-000000000001"):
        assert_error("NoSuchUpload", s3.list_parts, Bucket=bucket, Key="k", UploadId=bad)
        assert_error("NoSuchUpload", complete_upload, s3, bucket, "k", bad, [two])
    assert_error("NoSuchUpload", s3.list_parts, Bucket=bucket, Key="other", UploadId=upload)
    assert_error(
        "InvalidArgument", s3.upload_part, Bucket=bucket, Key="k", UploadId=upload, PartNumber=10_001, Body=b""
    )
    assert_error("InvalidRequest", complete_upload, s3, bucket, "k", upload, [two], MpuObjectSize=5)
    unquoted = [{**part, "ETag": part["ETag"].strip('"')} for part in (two, three)]
    complete_upload(s3, bucket, "k", upload, unquoted, MpuObjectSize=PART + 4)
    assert_equal(
        s3.head_object(Bucket=bucket, Key="k")["ContentLength"],
        PART + 4,
        "size of an object completed from a subset of its parts",
    )
    empty = create_upload(s3, bucket, "empty")
    complete_upload(s3, bucket, "empty", empty, upload_parts(s3, bucket, "empty", empty, {5: b""}))
    assert_equal(
        s3.get_object(Bucket=bucket, Key="empty")["Body"].read(), b"", "content of an object with one empty part"
    )


def test_aborted_upload_is_gone_and_frees_its_space(server):
    bucket, s3 = server.bucket(), server.client()
    upload = create_upload(s3, bucket, "k")
    before = shard_bytes(server)
    upload_parts(s3, bucket, "k", upload, {number: body(str(number), PART) for number in range(1, 5)})
    s3.abort_multipart_upload(Bucket=bucket, Key="k", UploadId=upload)
    assert_error("NoSuchUpload", s3.list_parts, Bucket=bucket, Key="k", UploadId=upload)
    # A client repeats the request if the response is lost.
    s3.abort_multipart_upload(Bucket=bucket, Key="k", UploadId=upload)
    assert_error("NoSuchUpload", s3.abort_multipart_upload, Bucket=bucket, Key="other", UploadId=upload)
    for _ in range(100):
        if shard_bytes(server) <= before:
            break
        threading.Event().wait(0.1)
    assert_equal(shard_bytes(server) <= before, True, "shard files are removed after the abort")
    s3.delete_bucket(Bucket=bucket)


def shard_bytes(server):
    return sum(shard_files(*server.drives).values())


def test_part_checksums_combine_into_the_object_checksum(server):
    bucket, s3 = server.bucket(), server.client()
    parts = {1: body("a", PART), 2: body("b", 1000)}
    full = b"".join(parts.values())
    checksums = {
        "CRC32": lambda data: zlib.crc32(data).to_bytes(4, "big"),
        "SHA1": lambda data: hashlib.sha1(data).digest(),
        "SHA256": lambda data: hashlib.sha256(data).digest(),
    }
    for algorithm, checksum in checksums.items():
        key = f"composite-{algorithm}"
        upload = create_upload(s3, bucket, key, ChecksumAlgorithm=algorithm)
        uploaded = upload_parts(s3, bucket, key, upload, parts, ChecksumAlgorithm=algorithm)
        listed = s3.list_parts(Bucket=bucket, Key=key, UploadId=upload)
        assert_equal((listed["ChecksumAlgorithm"], listed["ChecksumType"]), (algorithm, "COMPOSITE"), key)
        field = f"Checksum{algorithm}"
        assert_equal([part[field] for part in listed["Parts"]], [part[field] for part in uploaded], key)
        bare = [{"PartNumber": part["PartNumber"], "ETag": part["ETag"]} for part in uploaded]
        assert_error("InvalidRequest", complete_upload, s3, bucket, key, upload, bare)
        wrong = base64.b64encode(checksum(b"x")).decode()
        assert_error(
            "InvalidPart", complete_upload, s3, bucket, key, upload, [{**uploaded[0], field: wrong}, uploaded[1]]
        )
        response = complete_upload(s3, bucket, key, upload, uploaded)
        composite = base64.b64encode(checksum(b"".join(checksum(data) for data in parts.values()))).decode()
        assert_equal((response[field], response["ChecksumType"]), (f"{composite}-2", "COMPOSITE"), key)
        head = s3.head_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        assert_equal((head[field], head["ChecksumType"]), (f"{composite}-2", "COMPOSITE"), f"checksum in HEAD of {key}")
    upload = create_upload(s3, bucket, "full", ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
    uploaded = upload_parts(s3, bucket, "full", upload, parts, ChecksumAlgorithm="CRC32")
    want = crc32(full)
    assert_error(
        "BadDigest",
        complete_upload,
        s3,
        bucket,
        "full",
        upload,
        uploaded,
        ChecksumCRC32="AAAAAA==",
        ChecksumType="FULL_OBJECT",
    )
    assert_error("InvalidRequest", complete_upload, s3, bucket, "full", upload, uploaded, ChecksumType="COMPOSITE")
    response = complete_upload(s3, bucket, "full", upload, uploaded, ChecksumCRC32=want, ChecksumType="FULL_OBJECT")
    assert_equal(
        (response["ChecksumCRC32"], response["ChecksumType"]),
        (want, "FULL_OBJECT"),
        "full-object checksum of the completion",
    )
    assert_error(
        "InvalidRequest", create_upload, s3, bucket, "k", ChecksumAlgorithm="SHA256", ChecksumType="FULL_OBJECT"
    )
    upload = create_upload(s3, bucket, "k", ChecksumAlgorithm="SHA256")
    assert_error(
        "InvalidRequest",
        s3.upload_part,
        Bucket=bucket,
        Key="k",
        UploadId=upload,
        PartNumber=1,
        Body=b"x",
        ChecksumAlgorithm="CRC32",
    )
    assert_error(
        "BadDigest",
        s3.upload_part,
        Bucket=bucket,
        Key="k",
        UploadId=upload,
        PartNumber=1,
        Body=b"x",
        ChecksumSHA256=base64.b64encode(bytes(32)).decode(),
    )
    assert_error(
        "BadDigest",
        s3.upload_part,
        Bucket=bucket,
        Key="k",
        UploadId=create_upload(s3, bucket, "k"),
        PartNumber=1,
        Body=b"x",
        ContentMD5=base64.b64encode(bytes(16)).decode(),
    )


def test_uploads_are_listed_in_pages(server):
    bucket, s3 = server.bucket(), server.client()
    created = [(key, create_upload(s3, bucket, key)) for key in ("b", "a/2", "a", "a/1", "a", "x y+ü", "a")]
    created.sort(key=lambda pair: pair[0].encode())
    listed = s3.list_multipart_uploads(Bucket=bucket)
    assert_equal([(upload["Key"], upload["UploadId"]) for upload in listed["Uploads"]], created, "listed uploads")
    assert_equal(listed["Uploads"][0]["StorageClass"], "STANDARD", "storage class")
    pages = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, MaxUploads=2)
    assert_equal(
        [(upload["Key"], upload["UploadId"]) for page in pages for upload in page["Uploads"]],
        created,
        "uploads from a paginated listing",
    )
    rolled = s3.list_multipart_uploads(Bucket=bucket, Delimiter="/")
    assert_equal(
        ([upload["Key"] for upload in rolled["Uploads"]], rolled["CommonPrefixes"]),
        (["a", "a", "a", "b", "x y+ü"], [{"Prefix": "a/"}]),
        "uploads and common prefixes with a delimiter",
    )
    after_key = s3.list_multipart_uploads(Bucket=bucket, KeyMarker="a", Prefix="a")
    assert_equal([upload["Key"] for upload in after_key["Uploads"]], ["a/1", "a/2"], "uploads after KeyMarker")
    after_upload = s3.list_multipart_uploads(Bucket=bucket, KeyMarker="a", UploadIdMarker=created[0][1], MaxUploads=1)
    assert_equal(
        (after_upload["Uploads"][0]["UploadId"], after_upload["IsTruncated"]),
        (created[1][1], True),
        "first upload after UploadIdMarker",
    )
    s3.delete_bucket(Bucket=bucket)
    assert_error("NoSuchBucket", s3.list_multipart_uploads, Bucket=bucket)


def test_parts_are_read_by_their_number(server):
    bucket, s3 = server.bucket(), server.client()
    upload = create_upload(s3, bucket, "k")
    parts = {2: body("2", PART), 3: body("3", PART + 5), 9: b"end"}
    complete_upload(s3, bucket, "k", upload, upload_parts(s3, bucket, "k", upload, parts))
    start, size = 0, sum(map(len, parts.values()))
    for number, data in enumerate(parts.values(), 1):
        got = s3.get_object(Bucket=bucket, Key="k", PartNumber=number)
        assert_equal(got["Body"].read() == data, True, f"content of part {number} matches")
        end = start + len(data)
        head = s3.head_object(Bucket=bucket, Key="k", PartNumber=number)
        assert_equal(
            (head["ContentLength"], head["PartsCount"], got["PartsCount"]),
            (len(data), 3, 3),
            f"length and PartsCount of part {number}",
        )
        assert_equal(got["ContentRange"], f"bytes {start}-{end - 1}/{size}", f"Content-Range of part {number}")
        start = end
    assert_error("InvalidPartNumber", s3.get_object, Bucket=bucket, Key="k", PartNumber=4)
    s3.put_object(Bucket=bucket, Key="whole", Body=b"whole")
    full = s3.get_object(Bucket=bucket, Key="whole", PartNumber=1)
    assert_equal((full["Body"].read(), "PartsCount" in full), (b"whole", False), "part 1 of a non-multipart object")


def test_get_part_returns_its_own_checksum_or_none(server):
    """boto3 rejects a mismatch. Regression: an empty last part had the checksum of the full object."""
    s3, bucket = server.client(), server.bucket()

    def part_checksum(key, number):
        got = s3.get_object(Bucket=bucket, Key=key, PartNumber=number, ChecksumMode="ENABLED")
        got["Body"].read()
        return got.get("ChecksumCRC32"), got.get("ChecksumType")

    for encryption in ({}, {"ServerSideEncryption": "aws:kms"}):
        for kind in ("COMPOSITE", "FULL_OBJECT"):
            for parts in ({3: b"alone"}, {2: body("summed", PART), 7: b"last"}, {1: body("summed", PART), 2: b""}):
                upload = create_upload(s3, bucket, "k", ChecksumAlgorithm="CRC32", ChecksumType=kind, **encryption)
                complete_upload(
                    s3,
                    bucket,
                    "k",
                    upload,
                    upload_parts(s3, bucket, "k", upload, parts, ChecksumAlgorithm="CRC32"),
                    ChecksumType=kind,
                )
                for number, data in enumerate(parts.values(), 1):
                    has_one = kind == "COMPOSITE" or data == b"".join(parts.values())
                    assert_equal(
                        part_checksum("k", number),
                        (crc32(data), kind) if has_one else (None, kind),
                        f"{kind} {encryption}: checksum of part {number} of {list(parts)}",
                    )
    s3.put_object(Bucket=bucket, Key="whole", Body=b"whole", ChecksumAlgorithm="CRC32")
    assert_equal(
        part_checksum("whole", 1), (crc32(b"whole"), "FULL_OBJECT"), "checksum of part 1 of a non-multipart object"
    )


def test_conditional_completion_has_one_winner(server):
    bucket, threads = server.bucket(), 8
    clients = [server.client() for _ in range(threads)]
    ready = threading.Barrier(threads)

    def race(number):
        s3, data = clients[number], body(f"racer {number}", PART)
        upload = create_upload(s3, bucket, "k")
        uploaded = upload_parts(s3, bucket, "k", upload, {1: data})
        ready.wait()
        try:
            complete_upload(s3, bucket, "k", upload, uploaded, IfNoneMatch="*")
            return data
        except s3.exceptions.ClientError as error:
            assert_equal(error.response["Error"]["Code"], "PreconditionFailed", "error code of a losing completion")
            return None

    with concurrent.futures.ThreadPoolExecutor(threads) as pool:
        winners = [data for data in pool.map(race, range(threads)) if data]
    assert_equal(len(winners), 1, "number of successful completions")
    s3 = clients[0]
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["Body"].read() == winners[0],
        True,
        "the object has the content of the successful completion",
    )
    upload = create_upload(s3, bucket, "k")
    uploaded = upload_parts(s3, bucket, "k", upload, {1: b"next"})
    assert_error("PreconditionFailed", complete_upload, s3, bucket, "k", upload, uploaded, IfMatch='"other"')
    complete_upload(s3, bucket, "k", upload, uploaded, IfMatch=s3.head_object(Bucket=bucket, Key="k")["ETag"])
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k")["Body"].read(), b"next", "content after a completion with If-Match"
    )


def test_upload_resumes_after_a_restart(server):
    bucket, s3 = server.bucket(), server.client()
    upload = create_upload(s3, bucket, "resumed")
    parts = {1: body("r1", PART), 2: body("r2", PART), 3: body("r3", 17)}
    upload_parts(s3, bucket, "resumed", upload, {1: parts[1], 2: parts[2]})
    server.kill()
    server.start()
    listed = s3.list_parts(Bucket=bucket, Key="resumed", UploadId=upload)["Parts"]
    assert_equal([part["PartNumber"] for part in listed], [1, 2], "parts after kill -9")
    uploaded = [{"PartNumber": part["PartNumber"], "ETag": part["ETag"]} for part in listed]
    uploaded += upload_parts(s3, bucket, "resumed", upload, {3: parts[3]})
    complete_upload(s3, bucket, "resumed", upload, uploaded)
    got = s3.get_object(Bucket=bucket, Key="resumed")["Body"].read()
    assert_equal(got == b"".join(parts.values()), True, "content of the resumed upload matches")


def test_stale_uploads_are_aborted():
    with Server(
        variables={"MINIO_API_STALE_UPLOADS_EXPIRY": "3s", "SARSEN_API_STALE_UPLOADS_CLEANUP_INTERVAL": "1s"}
    ) as server:
        bucket, s3 = server.bucket(), server.client()
        upload = create_upload(s3, bucket, "k")
        uploaded = upload_parts(s3, bucket, "k", upload, {1: body("stale", MIB)})
        complete_upload(
            s3,
            bucket,
            "whole",
            quick := create_upload(s3, bucket, "whole"),
            upload_parts(s3, bucket, "whole", quick, {1: b"in time"}),
        )
        assert_equal(len(shard_files(*server.drives)) >= 4, True, "the uploaded part has shard files")
        deadline = time.monotonic() + 20
        while "Uploads" in s3.list_multipart_uploads(Bucket=bucket):
            assert_equal(time.monotonic() < deadline, True, "the stale upload is aborted before the deadline")
            time.sleep(0.2)
        assert_error("NoSuchUpload", complete_upload, s3, bucket, "k", upload, uploaded)
        while any(size > MIB // 4 for size in shard_files(*server.drives).values()):
            assert_equal(time.monotonic() < deadline, True, "the shard files are removed before the deadline")
            time.sleep(0.2)
        assert_equal(
            s3.get_object(Bucket=bucket, Key="whole")["Body"].read(), b"in time", "content of the completed upload"
        )
