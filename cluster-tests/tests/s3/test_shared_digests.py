"""Checksums that the server takes from another pass over the same bytes are still verified."""

import base64
import hashlib

import pytest

from census import crc64_nvme
from harness import KIB, MIB, Server, assert_error, body, sha256

pytestmark = pytest.mark.smoke


def encode(digest: bytes) -> str:
    return base64.b64encode(digest).decode()


def test_crc64_of_unencrypted_data_is_verified_and_returned() -> None:
    with Server(variables={"SARSEN_KMS_AUTO_ENCRYPTION": "off"}) as server:
        s3 = server.client()
        bucket = server.bucket(s3)
        upload = s3.create_multipart_upload(Bucket=bucket, Key="k", ChecksumAlgorithm="CRC64NVME")["UploadId"]
        for size in (0, 5 * KIB + 1, 2 * MIB + 1):
            data = body("crc", size)
            right, wrong = (encode((crc64_nvme(data) ^ flip).to_bytes(8)) for flip in (0, 1))
            for query in ("", f"partNumber=1&uploadId={upload}"):
                for declared, status in ((wrong, 400), (right, 200), (None, 200)):
                    headers = {"x-amz-checksum-crc64nvme": declared} if declared else {}
                    response = server.signed_request("PUT", f"/{bucket}/k", data, headers, query)
                    assert response[0] == status, response
                    assert status == 400 or response[1]["x-amz-checksum-crc64nvme"] == right


def test_sha256_checksum_that_repeats_the_payload_hash_is_verified(server: Server) -> None:
    s3 = server.client()
    bucket = server.bucket(s3)

    def put(payload: bytes, checksum: bytes) -> tuple[int, bytes]:
        headers = {"x-amz-checksum-sha256": encode(hashlib.sha256(checksum).digest())}
        status, _, text = server.signed_request("PUT", f"/{bucket}/k", b"data", headers, payload_hash=sha256(payload))
        return status, text

    assert b"XAmzContentSHA256Mismatch" in put(b"other", b"other")[1]
    assert b"BadDigest" in put(b"data", b"other")[1]
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="k")
    assert put(b"data", b"data")[0] == 200
    stored = s3.head_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")["ChecksumSHA256"]
    assert stored == encode(hashlib.sha256(b"data").digest())
