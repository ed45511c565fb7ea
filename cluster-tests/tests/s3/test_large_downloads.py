"""Downloads that read ahead across parts, and run on several threads if cores are idle."""

import io

import pytest
from boto3.s3.transfer import TransferConfig

from harness import KIB, MIB, NO_RETRIES, Server, body, shard_files

DATA = body("large download", 13 * MIB + 7)
RANGES = [(0, len(DATA)), (400 * KIB, 700 * KIB), (MIB - 1, 7 * MIB + 1), (5 * MIB + 9, len(DATA) - 3)]


@pytest.mark.parametrize("workers", [2, 8])
@pytest.mark.parametrize("encryption", ["on", "off"])
def test_ranges_of_a_multipart_object_are_exact_despite_damaged_shards(encryption, workers):
    variables = {"SARSEN_KMS_AUTO_ENCRYPTION": encryption, "TOKIO_WORKER_THREADS": str(workers)}
    with Server(variables=variables) as server:
        s3, bucket = server.client(**NO_RETRIES), server.bucket()
        s3.upload_fileobj(io.BytesIO(DATA), bucket, "k", Config=TransferConfig(multipart_chunksize=5 * MIB))

        def assert_ranges():
            for start, end in RANGES:
                response = s3.get_object(Bucket=bucket, Key="k", Range=f"bytes={start}-{end - 1}")
                assert response["Body"].read() == DATA[start:end], f"{start}..{end}"

        assert_ranges()
        # Every drive is damaged, but no stripe in more than two shards.
        for stripe, drive in zip([0, 1, 2, 2], server.drives, strict=True):
            for path in shard_files(drive):
                with path.open("r+b") as shard:
                    shard.seek(stripe * 512 * KIB + 450 * KIB)
                    shard.write(b"bit rot")
        assert_ranges()
