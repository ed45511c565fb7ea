"""SSE-C, SSE-S3 and SSE-KMS. Drives hold no plaintext, and an independent decoder can decrypt them."""

import base64
import hashlib
import hmac
import itertools
import pathlib
import struct
import time

from Crypto.Cipher import AES

import census
from harness import KIB, MIB, Server, assert_equal, assert_error, body
from harness.encryption import (
    CANARY,
    INSECURE,
    KEY,
    OTHER,
    assert_not_on_disk,
    assert_start_fails,
    child_key,
    connect,
    data_key,
    decrypt_objects,
    hkdf,
    md5_etag,
    new_tls_server,
    open_drives,
    parse_sections,
    run_key,
    sse_c_headers,
    sse_c_params,
    start_without_master_key,
    writable_memory,
)

PLAIN = {"SARSEN_KMS_AUTO_ENCRYPTION": "off"}


def test_sse_c_objects_require_the_customer_key():
    with new_tls_server() as server:
        s3 = connect(server)
        s3.create_bucket(Bucket="sealed")
        for size in (0, 1, 64 * KIB, 100 * KIB, 128 * KIB, 3 * MIB + 5):
            data, params = body("sse", size), {"Bucket": "sealed", "Key": f"k{size}"}
            put = s3.put_object(
                Body=data, Metadata={"a": "b"}, ChecksumAlgorithm="SHA256", **params, **sse_c_params(KEY)
            )
            md5 = base64.b64encode(hashlib.md5(KEY).digest()).decode()
            assert_equal((put["SSECustomerAlgorithm"], put["SSECustomerKeyMD5"]), ("AES256", md5))
            got = s3.get_object(**params, **sse_c_params(KEY), ChecksumMode="ENABLED")
            assert_equal(got["Body"].read(), data, f"content of the {size}-byte object")
            sha256 = base64.b64encode(hashlib.sha256(data).digest()).decode()
            assert_equal((got["ChecksumSHA256"], put["ChecksumSHA256"], got["Metadata"]), (sha256, sha256, {"a": "b"}))
            head = s3.head_object(**params, **sse_c_params(KEY))
            assert_equal((head["ContentLength"], head["ETag"], head["SSECustomerKeyMD5"]), (size, put["ETag"], md5))
            for first, last in ((0, 0), (size // 2, size - 1), (65_530, 65_545), (1, 2 * MIB)):
                if first <= last and first < size:
                    got = s3.get_object(Range=f"bytes={first}-{last}", **params, **sse_c_params(KEY))
                    assert_equal(
                        got["Body"].read(), data[first : last + 1], f"range {first}-{last} of the {size}-byte object"
                    )
            assert_error("InvalidRequest", s3.get_object, **params)
            assert_error("400", s3.head_object, **params)
            assert_error("AccessDenied", s3.get_object, **params, **sse_c_params(OTHER))
            assert_error("403", s3.head_object, **params, **sse_c_params(OTHER))
        assert_equal(
            [entry["Size"] for entry in s3.list_objects_v2(Bucket="sealed", Prefix="k3")["Contents"]],
            [3 * MIB + 5],
            "listed object size",
        )
        s3.put_object(Bucket="sealed", Key="plain", Body=b"x")
        assert_error("InvalidRequest", s3.get_object, Bucket="sealed", Key="plain", **sse_c_params(KEY))
        assert_error(
            "InvalidArgument", s3.put_object, Bucket="sealed", Key="short", Body=b"x", **sse_c_params(b"short")
        )
        assert_error(
            "InvalidEncryptionAlgorithmError",
            s3.put_object,
            Bucket="sealed",
            Key="x",
            **sse_c_params(KEY) | {"SSECustomerAlgorithm": "AES128"},
        )
        assert_error(
            "BadDigest",
            s3.put_object,
            Bucket="sealed",
            Key="md5",
            Body=b"x",
            ContentMD5="AAAAAAAAAAAAAAAAAAAAAA==",
            **sse_c_params(KEY),
        )
        attributes = s3.get_object_attributes(
            Bucket="sealed", Key="k1", ObjectAttributes=["ObjectSize"], **sse_c_params(KEY)
        )
        assert_equal(attributes["ObjectSize"], 1)
        for code, fields in (("InvalidRequest", {}), ("AccessDenied", sse_c_params(OTHER))):
            assert_error(
                code,
                s3.get_object_attributes,
                Bucket="sealed",
                Key="k1",
                ObjectAttributes=["ObjectSize", "Checksum"],
                **fields,
            )


def test_copies_and_parts_are_reencrypted():
    with new_tls_server() as server:
        s3, data = connect(server), body("sse copy", 6 * MIB + 7)
        s3.create_bucket(Bucket="sealed")
        s3.put_object(Bucket="sealed", Key="one", Body=data, **sse_c_params(KEY))
        source = {"Bucket": "sealed", "Key": "one"}
        assert_error("InvalidRequest", s3.copy_object, Bucket="sealed", Key="x", CopySource=source)
        for name, key in (("plain", None), ("other", OTHER), ("one", OTHER)):
            params = sse_c_params(key) if key else {}
            s3.copy_object(Bucket="sealed", Key=name, CopySource=source, **sse_c_params(KEY, "CopySource"), **params)
            assert_equal(s3.get_object(Bucket="sealed", Key=name, **params)["Body"].read(), data, name)
        target = {"Bucket": "sealed", "Key": "parts"}
        upload = {
            **target,
            "UploadId": s3.create_multipart_upload(ChecksumAlgorithm="CRC32", **target, **sse_c_params(KEY))[
                "UploadId"
            ],
        }
        assert_error("InvalidRequest", s3.upload_part, PartNumber=1, Body=b"x", ChecksumAlgorithm="CRC32", **upload)
        assert_error(
            "InvalidRequest",
            s3.upload_part,
            PartNumber=1,
            Body=b"x",
            ChecksumAlgorithm="CRC32",
            **upload,
            **sse_c_params(OTHER),
        )
        parts = [
            s3.upload_part(PartNumber=1, Body=data, ChecksumAlgorithm="CRC32", **upload, **sse_c_params(KEY)),
            s3.upload_part_copy(
                PartNumber=2,
                CopySource=source,
                CopySourceRange="bytes=10-70009",
                **upload,
                **sse_c_params(OTHER, "CopySource"),
                **sse_c_params(KEY),
            )["CopyPartResult"],
        ]
        parts = [
            {"PartNumber": number, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}
            for number, part in enumerate(parts, 1)
        ]
        listed = s3.list_parts(**upload, **sse_c_params(KEY))["Parts"]
        assert_equal(
            [(part["Size"], part["ChecksumCRC32"]) for part in listed],
            [(size, part["ChecksumCRC32"]) for size, part in zip((len(data), 70_000), parts)],
            "sizes and checksums of the listed parts",
        )
        s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload, **sse_c_params(KEY))
        result = s3.get_object_attributes(ObjectAttributes=["ObjectParts"], **target, **sse_c_params(KEY))[
            "ObjectParts"
        ]["Parts"]
        assert_equal(
            [part["ChecksumCRC32"] for part in result],
            [part["ChecksumCRC32"] for part in parts],
            "part checksums in GetObjectAttributes",
        )
        full = data + data[10:70_010]
        assert_equal(
            s3.get_object(**target, **sse_c_params(KEY))["Body"].read(), full, "content of the multipart object"
        )
        for first, last in ((6 * MIB, 6 * MIB + 99), (6 * MIB + 7, 6 * MIB + 7), (65_536, len(full) - 1)):
            got = s3.get_object(Range=f"bytes={first}-{last}", **target, **sse_c_params(KEY))
            assert_equal(got["Body"].read(), full[first : last + 1], f"range {first}-{last} of the multipart object")
        assert_equal(
            s3.get_object(PartNumber=2, **target, **sse_c_params(KEY))["Body"].read(),
            data[10:70_010],
            "content of part 2",
        )
        path = server.home / "large"
        path.write_bytes(data * 3)
        s3.upload_file(str(path), "sealed", "large", ExtraArgs=sse_c_params(KEY))
        s3.download_file("sealed", "large", str(path) + ".back", ExtraArgs=sse_c_params(KEY))
        assert_equal(pathlib.Path(f"{path}.back").read_bytes(), data * 3, "content after upload_file and download_file")


def test_sse_c_upload_without_a_checksum_completes_without_the_key():
    with new_tls_server() as server:
        s3 = connect(server)
        params = {"Bucket": server.bucket(s3), "Key": "k"}
        upload = {**params, "UploadId": s3.create_multipart_upload(**params, **sse_c_params(KEY))["UploadId"]}
        sent = s3.upload_part(PartNumber=1, Body=b"part", ChecksumAlgorithm="CRC32", **upload, **sse_c_params(KEY))
        part = {"PartNumber": 1, "ETag": sent["ETag"], "ChecksumCRC32": sent["ChecksumCRC32"]}
        for wrong, key in (({"ChecksumCRC32": "AAAAAA=="}, sse_c_params(KEY)), ({"ETag": md5_etag(b"other")}, {})):
            assert_error(
                "InvalidPart", s3.complete_multipart_upload, MultipartUpload={"Parts": [part | wrong]}, **upload, **key
            )
        s3.complete_multipart_upload(MultipartUpload={"Parts": [part]}, **upload)
        assert_equal(s3.get_object(**params, **sse_c_params(KEY))["Body"].read(), b"part")
        assert_equal(
            s3.get_object_attributes(ObjectAttributes=["ObjectSize"], **params, **sse_c_params(KEY))["ObjectSize"], 4
        )


def test_presigned_urls_support_sse_c():
    with new_tls_server() as server:
        s3, data = connect(server, signature_version="s3v4"), body("presigned", 100 * KIB)
        params = {"Bucket": server.bucket(s3), "Key": "k"}

        def request(method, signed, sent, payload=None):
            url = s3.generate_presigned_url(
                f"{method.lower()}_object", {**params, **(sse_c_params(signed) if signed else {})}
            )
            status, _, response = server.raw_request(
                method, url.partition(server.address)[2], payload, sse_c_headers(sent) if sent else {}
            )
            return status, response

        assert_equal(request("PUT", KEY, KEY, data)[0], 200, "status of the presigned PUT")
        assert_equal(request("GET", KEY, KEY), (200, data), "response to the presigned GET")
        assert_equal(
            s3.get_object(**params, **sse_c_params(KEY))["Body"].read(), data, "content read with a header-signed GET"
        )
        assert_equal(
            [request("GET", *keys)[0] for keys in ((None, None), (OTHER, OTHER), (OTHER, KEY))],
            [400, 403, 403],
            "statuses of presigned GETs with a missing, wrong or mismatched key",
        )


def test_keys_are_rejected_without_tls(server):
    # boto3 itself does not send them.
    s3, bucket = server.client(), server.bucket()
    s3.put_object(Bucket=bucket, Key="source", Body=b"x")
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    copy = {"x-amz-copy-source": f"/{bucket}/source", **sse_c_headers(KEY, "copy-source-")}
    for payload, headers, query in (
        (b"x", sse_c_headers(KEY), ""),
        (b"", copy, ""),
        (b"", copy, f"partNumber=1&uploadId={upload}"),
    ):
        status, _, response = server.signed_request("PUT", f"/{bucket}/k", payload, headers, query)
        assert_equal((status, b"<Code>InvalidRequest<" in response, INSECURE in response), (400, True, True), response)


def test_independent_decoder_decrypts_the_drives():
    expected = {f"canary {size}": (CANARY * (size // len(CANARY) + 1))[:size] for size in (500, 100 * KIB, 2 * MIB + 1)}
    with new_tls_server() as server:
        s3 = connect(server)
        s3.create_bucket(Bucket="sealed")
        for name, data in expected.items():
            s3.put_object(
                Bucket="sealed", Key=name, Body=data, ContentType="text/plain", Metadata={"x": "y"}, **sse_c_params(KEY)
            )
        server.stop()
        assert_not_on_disk(server, CANARY, KEY, base64.b64encode(KEY))
        found = decrypt_objects(server, KEY)
        assert_equal({name: data for name, (data, _) in found.items()}, expected, "decrypted objects")


SSE_S3 = {"ServerSideEncryption": "AES256"}


def test_sse_s3_round_trips_with_md5_etags(server):
    s3, bucket = server.client(), server.bucket()
    for size in (0, 1, 100 * KIB, 3 * MIB + 5):
        data, params = body("sse-s3", size), {"Bucket": bucket, "Key": f"k{size}"}
        put = s3.put_object(
            Body=data, ContentMD5=base64.b64encode(hashlib.md5(data).digest()).decode(), **SSE_S3, **params
        )
        got, head = s3.get_object(**params), s3.head_object(**params)
        assert_equal(got["Body"].read(), data, f"content of the {size}-byte object")
        assert_equal(
            [(result["ServerSideEncryption"], result["ETag"]) for result in (put, got, head)],
            [("AES256", md5_etag(data))] * 3,
            "encryption and ETag of PUT, GET and HEAD",
        )
        if size > 70_000:
            got = s3.get_object(Range="bytes=65530-65545", **params)
            assert_equal(got["Body"].read(), data[65_530:65_546], "content of a ranged GET")
    listed = {entry["Key"]: entry["ETag"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    assert_equal(listed["k1"], md5_etag(body("sse-s3", 1)), "ETag in ListObjectsV2")
    versions = {entry["Key"]: entry["ETag"] for entry in s3.list_object_versions(Bucket=bucket)["Versions"]}
    assert_equal(versions, listed, "ETags in ListObjectVersions")
    assert_error(
        "BadDigest",
        s3.put_object,
        Bucket=bucket,
        Key="md5",
        Body=b"x",
        ContentMD5="AAAAAAAAAAAAAAAAAAAAAA==",
        **SSE_S3,
    )
    assert_error("InvalidArgument", s3.put_object, Bucket=bucket, Key="x", Body=b"x", ServerSideEncryption="AES128")
    tag = listed["k1"]
    s3.put_object(Bucket=bucket, Key="k1", Body=b"second", IfMatch=tag, **SSE_S3)
    assert_error("PreconditionFailed", s3.put_object, Bucket=bucket, Key="k1", Body=b"third", IfMatch=tag, **SSE_S3)
    assert_error("PreconditionFailed", s3.get_object, Bucket=bucket, Key="k1", IfMatch=tag)
    assert_equal(
        s3.get_object(Bucket=bucket, Key="k1", IfMatch=md5_etag(b"second"))["Body"].read(),
        b"second",
        "content of GET with a matching If-Match",
    )
    assert_error("304", s3.head_object, Bucket=bucket, Key="k1", IfNoneMatch=md5_etag(b"second"))
    source = {"Bucket": bucket, "Key": "k1"}
    assert_error(
        "PreconditionFailed", s3.copy_object, Bucket=bucket, Key="copy", CopySource=source, CopySourceIfMatch=tag
    )
    for name, options in (("copy", SSE_S3), ("unasked", {}), ("k1", SSE_S3)):
        copy = s3.copy_object(
            Bucket=bucket, Key=name, CopySource=source, CopySourceIfMatch=md5_etag(b"second"), **options
        )
        assert_equal(copy["CopyObjectResult"]["ETag"], md5_etag(b"second"), name)
        got = s3.get_object(Bucket=bucket, Key=name)
        assert_equal((got["Body"].read(), got.get("ServerSideEncryption")), (b"second", "AES256"), name)


def test_sse_s3_parts_have_plaintext_etags():
    with Server(variables=PLAIN) as server:
        s3, bucket = server.client(), server.bucket()
        parts = [body("part one", 5 * MIB), body("part two", 100_000)]
        full, tags = b"".join(parts), []
        for name, params in (("sealed", SSE_S3), ("plain", {})):
            upload = s3.create_multipart_upload(Bucket=bucket, Key=name, **params)
            assert_equal(
                upload.get("ServerSideEncryption"),
                params.get("ServerSideEncryption"),
                "encryption reported by CreateMultipartUpload",
            )
            target = {"Bucket": bucket, "Key": name, "UploadId": upload["UploadId"]}
            sent = [s3.upload_part(PartNumber=number, Body=part, **target) for number, part in enumerate(parts, 1)]
            assert_equal(
                [part["ETag"] for part in sent], [md5_etag(part) for part in parts], "ETags returned by UploadPart"
            )
            fields = [{"PartNumber": number, "ETag": part["ETag"]} for number, part in enumerate(sent, 1)]
            assert_equal(
                [part["ETag"] for part in s3.list_parts(**target)["Parts"]],
                [part["ETag"] for part in fields],
                "ETags in ListParts",
            )
            result = s3.complete_multipart_upload(MultipartUpload={"Parts": fields}, **target)
            again = s3.complete_multipart_upload(MultipartUpload={"Parts": fields}, **target)
            assert_equal(
                again | {"ResponseMetadata": None},
                result | {"ResponseMetadata": None},
                "response to a repeated completion",
            )
            got = s3.get_object(Bucket=bucket, Key=name)
            assert_equal((got["Body"].read(), got["ETag"]), (full, result["ETag"]), name)
            assert_equal(
                s3.get_object(Bucket=bucket, Key=name, PartNumber=2)["Body"].read(), parts[1], "content of part 2"
            )
            tags.append(result["ETag"])
        assert_equal(tags[0], tags[1], "ETags of the encrypted and the unencrypted object")
        s3.put_object(Bucket=bucket, Key="sealed", Body=b"x", IfMatch=tags[0])


def test_reuploaded_part_has_different_ciphertext(server):
    """With SSE-KMS, a part's ETag is derived from the salt of its key."""
    s3, params = server.client(), {"Bucket": server.bucket(), "Key": "k"}
    for size in (16, 100 * KIB, 3 * MIB + 5):
        data = body("again", size)
        upload = {
            "UploadId": s3.create_multipart_upload(ServerSideEncryption="aws:kms", **params)["UploadId"],
            **params,
        }
        tags = [s3.upload_part(PartNumber=1, Body=data, **upload)["ETag"] for _ in range(3)]
        assert_equal(
            len({md5_etag(data), *tags}),
            4,
            f"distinct values among the MD5 of {size} plaintext bytes and the ETags {tags}",
        )
        assert_error(
            "InvalidPart",
            s3.complete_multipart_upload,
            MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tags[0]}]},
            **upload,
        )
        s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tags[-1]}]}, **upload)
        assert_equal(s3.get_object(**params)["Body"].read(), data, f"content of the {size}-byte object")


def test_copy_converts_between_all_encryption_modes():
    context = base64.b64encode(b'{"a":"b"}').decode()
    kinds = {
        None: {},
        "AES256": SSE_S3,
        "aws:kms": {"ServerSideEncryption": "aws:kms", "SSEKMSEncryptionContext": context},
        "own": sse_c_params(KEY),
    }
    server = new_tls_server()
    server.variables = PLAIN
    with server:
        s3, data = connect(server), body("kinds", 200 * KIB)
        bucket = server.bucket(s3)

        def repeat_sse_header(request, **_):
            """Repeats the SSE header on completion, as minio-go does."""
            if "ServerSideEncryption" in params:
                request.headers["x-amz-server-side-encryption"] = params["ServerSideEncryption"]

        s3.meta.events.register("before-sign.s3.CompleteMultipartUpload", repeat_sse_header)
        for (source, first), (target, params) in itertools.product(kinds.items(), repeat=2):
            s3.put_object(Bucket=bucket, Key="source", Body=data, **first)
            own = sse_c_params(KEY) if target == "own" else {}
            copied = {"CopySource": f"{bucket}/source", **(sse_c_params(KEY, "CopySource") if source == "own" else {})}
            full = s3.copy_object(Bucket=bucket, Key="whole", **copied, **params)
            upload = s3.create_multipart_upload(Bucket=bucket, Key="parts", **params)
            assert_equal(
                [result.get("SSEKMSEncryptionContext") for result in (full, upload)],
                [params.get("SSEKMSEncryptionContext")] * 2,
                "encryption context in the responses",
            )
            at = {"Bucket": bucket, "Key": "parts", "UploadId": upload["UploadId"], **own}
            tag = s3.upload_part_copy(PartNumber=1, **copied, **at)["CopyPartResult"]["ETag"]
            s3.complete_multipart_upload(MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]}, **at)
            for key in ("whole", "parts"):
                got = s3.get_object(Bucket=bucket, Key=key, **own)
                size = s3.get_object_attributes(Bucket=bucket, Key=key, ObjectAttributes=["ObjectSize"], **own)[
                    "ObjectSize"
                ]
                kind = "own" if "SSECustomerAlgorithm" in got else got.get("ServerSideEncryption")
                assert_equal(
                    (got["Body"].read() == data, size, kind),
                    (True, len(data), target),
                    f"{key}, from {source} to {target}",
                )


def test_bucket_default_encryption_applies():
    with Server(variables=PLAIN) as server:
        s3, bucket = server.client(), server.bucket()
        assert_error("ServerSideEncryptionConfigurationNotFoundError", s3.get_bucket_encryption, Bucket=bucket)
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
        s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=rules)
        result = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
        assert_equal(result, rules, "bucket encryption configuration")
        assert_equal(
            s3.put_object(Bucket=bucket, Key="k", Body=b"x")["ServerSideEncryption"],
            "AES256",
            "encryption of a PUT with the bucket default",
        )
        params = {
            "Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "none"}}]
        }
        assert_error(
            "KMS.NotFoundException", s3.put_bucket_encryption, Bucket=bucket, ServerSideEncryptionConfiguration=params
        )
        default = s3.put_object(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="aws:kms")["SSEKMSKeyId"]
        for spelling in (default, default.removeprefix("arn:aws:kms:")):
            params = {
                "Rules": [
                    {
                        "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": spelling},
                        "BucketKeyEnabled": True,
                    }
                ]
            }
            s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=params)
            assert_equal(
                s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"],
                params,
                "bucket encryption configuration with a KMS key ID",
            )
            assert_equal(s3.put_object(Bucket=bucket, Key="k", Body=b"x")["SSEKMSKeyId"], default, spelling)
        s3.delete_bucket_encryption(Bucket=bucket)
        assert_equal(
            s3.put_object(Bucket=bucket, Key="k", Body=b"x").get("ServerSideEncryption"),
            None,
            "encryption of a PUT after the bucket default was deleted",
        )


def test_static_master_keys_are_added_and_removed():
    def keys(*names):
        return ",".join(f"{name}:{base64.b64encode(name.encode() * 32).decode()}" for name in names)

    data, secret = CANARY * 30_000, b"s" * 32
    variables = {"SARSEN_KMS_SECRET_KEY": keys("a"), "SARSEN_CLUSTER_SECRET": secret.hex()}
    with Server(variables=variables) as server:
        s3, bucket = server.client(), server.bucket()
        assert_equal(
            s3.put_object(Bucket=bucket, Key="old", Body=data)["ServerSideEncryption"], "AES256", "default encryption"
        )
        for params in ({}, {"SSEKMSKeyId": "a", "SSEKMSEncryptionContext": base64.b64encode(b'{"x":"y"}').decode()}):
            result = s3.put_object(Bucket=bucket, Key="named", Body=data, ServerSideEncryption="aws:kms", **params)
            assert_equal(
                (result["ServerSideEncryption"], result["SSEKMSKeyId"]),
                ("aws:kms", "arn:aws:kms:a"),
                "encryption and key ID of an SSE-KMS PUT",
            )
            assert_equal(
                s3.get_object(Bucket=bucket, Key="named")["Body"].read(), data, "content of the SSE-KMS object"
            )
        assert_error(
            "KMS.NotFoundException",
            s3.put_object,
            Bucket=bucket,
            Key="x",
            Body=b"x",
            ServerSideEncryption="aws:kms",
            SSEKMSKeyId="b",
        )
        server.stop()
        assert_not_on_disk(server, CANARY, hashlib.md5(data).digest(), b"a" * 32, base64.b64encode(b"a" * 32))
        found = decrypt_objects(server, b"a" * 32)
        assert_equal(
            {name: data for name, (data, _) in found.items()}, {"old": data, "named": data}, "decrypted objects"
        )
        root, record = census.derive_key("sarsen 2026-12-24 keyring v1", secret), found["old"][1]
        location = record.record_key[:8][::-1] + bytes(2) + b"old"
        tweak = hashlib.sha256(hkdf(root, b"", b"sarsen tweak v1") + location).digest()[:16]
        etag_cipher = AES.new(hkdf(root, b"", b"sarsen veil v1"), AES.MODE_ECB)
        etag = bytes(
            a ^ b for a, b in zip(tweak, etag_cipher.decrypt(bytes(a ^ b for a, b in zip(tweak, record.header[64:80]))))
        )
        assert_equal(etag, hashlib.md5(data).digest(), "ETag")
        result, run = parse_sections(record.metadata), struct.pack("<HQ", 0, len(data)) + record.extents[0].salt
        bound = result[8][34:66] + bytes(16) + struct.pack("<Q", len(data)) + record.header[64:80] + run
        assert_equal(result[9], hmac.digest(hkdf(root, b"", b"sarsen bind v1"), bound, "sha256")[:16], "version MAC")
        server.variables["SARSEN_KMS_SECRET_KEY"] = keys("b", "a")
        server.start()
        assert_equal(
            s3.get_object(Bucket=bucket, Key="old")["Body"].read(),
            data,
            "content of an object encrypted with the old key",
        )
        s3.put_object(Bucket=bucket, Key="new", Body=data)
        server.stop()
        del server.variables["SARSEN_KMS_SECRET_KEY"]
        assert_start_fails(server, ", but SARSEN_KMS_SECRET_KEY is not set; configure the key until")
        server.variables["SARSEN_KMS_SECRET_KEY"] = keys("b")
        start_without_master_key(server, "objects need the master key static/a#")
        assert_not_on_disk(server, b"static/", roots=server.drives)
        server.stop()
        server.start()
        assert_equal(
            s3.get_object(Bucket=bucket, Key="new")["Body"].read(),
            data,
            "content of an object encrypted with the new key",
        )
        assert_error("KMS.NotFoundException", s3.get_object, Bucket=bucket, Key="old")


def test_object_keys_are_wiped_from_memory_after_use():
    master, data = body("master", 32), body("wiped", 200 * KIB)
    with Server(
        variables={"SARSEN_KMS_SECRET_KEY": f"a:{base64.b64encode(master).decode()}", "SARSEN_KMS_CACHE_EXPIRY": "1s"}
    ) as server:
        s3, bucket = server.client(), server.bucket()
        s3.put_object(Bucket=bucket, Key="k", Body=data)
        assert_equal(s3.get_object(Bucket=bucket, Key="k")["Body"].read(), data)
        time.sleep(5)
        spans = list(writable_memory(server.process))
        server.stop()
        record, deployment = decrypt_objects(server, master)["k"][1], open_drives(server)[0].deployment
        key = data_key(master, parse_sections(record.metadata)[8], deployment, record, [b"", b""])
        keys = {
            "master": master,
            "bucket": child_key(master, deployment + record.record_key[:8][::-1]),
            "data": key,
            "run": run_key(key, 0, len(data), record.extents[0].salt),
        }
        assert_equal(
            [name for name, key in keys.items() if any(key in span for span in spans)],
            ["master"],
            "keys found in process memory",
        )
