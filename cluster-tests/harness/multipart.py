"""Helpers for multipart uploads."""

import hashlib

from harness import MIB

PART = 5 * MIB


def create_upload(s3, bucket, key, **kwargs):
    return s3.create_multipart_upload(Bucket=bucket, Key=key, **kwargs)["UploadId"]


def upload_parts(s3, bucket, key, upload, parts, **kwargs):
    """Uploads `parts` (number -> bytes). Returns the part list for CompleteMultipartUpload."""
    uploaded = []
    for number, data in sorted(parts.items()):
        response = s3.upload_part(Bucket=bucket, Key=key, UploadId=upload, PartNumber=number, Body=data, **kwargs)
        checksums = {
            name: value for name, value in response.items() if name.startswith("Checksum") and name != "ChecksumType"
        }
        uploaded.append({"PartNumber": number, "ETag": response["ETag"], **checksums})
    return uploaded


def complete_upload(s3, bucket, key, upload, uploaded, **kwargs):
    return s3.complete_multipart_upload(
        Bucket=bucket, Key=key, UploadId=upload, MultipartUpload={"Parts": uploaded}, **kwargs
    )


def etag_of(parts):
    digests = b"".join(hashlib.md5(data).digest() for _, data in sorted(parts.items()))
    return f'"{hashlib.md5(digests).hexdigest()}-{len(parts)}"'
