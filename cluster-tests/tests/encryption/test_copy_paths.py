"""Copies that keep the ciphertext of their source give the same results as those that encode it again."""

import base64
import contextlib
import hashlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import MIB, Server, assert_error, body, shard_files, wait_until
from harness.cluster.lab import Lab
from harness.copies import MULTIPART, SINGLE, Shape, copy_path, wait_committed, wait_for_no_uploads
from harness.encryption import (
    KEY,
    OTHER,
    connect,
    decrypt_objects,
    md5_etag,
    new_tls_server,
    sse_c_params,
    start_without_master_key,
)
from harness.events import Receiver, event_rule, put_event_rules, summarize
from harness.healing import PUBLIC_METRICS, flip_bit, run_census, wait_healed
from harness.key_rotation import finish_rewrap, json_request, restart, run_batch, static_keys
from harness.metrics import MetricsPage
from harness.multipart import PART, complete_upload, create_upload
from harness.s3 import get_tags, set_versioning

DATA = SINGLE.data
EACH_SHAPE = pytest.mark.parametrize("shape", [SINGLE, MULTIPART], ids=["single", "multipart"])
REPLACE = {"MetadataDirective": "REPLACE", "Metadata": {"new": "1"}}
CONTEXT = base64.b64encode(b'{"a":"b"}').decode()
# The parameters of each mode, and the key under which it wraps data keys.
MODES = {
    "plain": ({}, None),
    "s3": ({"ServerSideEncryption": "AES256"}, "default"),
    "kms": ({"ServerSideEncryption": "aws:kms", "SSEKMSEncryptionContext": CONTEXT}, "default"),
    "other kms": ({"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "other"}, "other"),
    "c": (sse_c_params(KEY), KEY),
    "other c": (sse_c_params(OTHER), OTHER),
}


def customer_key(mode, prefix=""):
    key = MODES[mode][1]
    return sse_c_params(key, prefix) if isinstance(key, bytes) else {}


def expected_path(source, target, is_in_place):
    old, new = MODES[source][1], MODES[target][1]
    lacks_md5 = target == "s3" and source != "s3"
    if type(old) is not type(new) or lacks_md5 or (old != new and not is_in_place):
        return "streamed"
    return "in_place" if is_in_place else "on_drives"


def read(s3, bucket, key, **params):
    return s3.get_object(Bucket=bucket, Key=key, **params)["Body"].read()


def copy(server, bucket, source, key, s3=None, **params):
    return copy_path(server, s3 or server.client(), Bucket=bucket, Key=key, CopySource=f"{bucket}/{source}", **params)[
        0
    ]


@pytest.fixture
def node():
    with Server(variables=dict(PUBLIC_METRICS)) as server:
        yield server


@contextlib.contextmanager
def server_for_all_modes():
    server = new_tls_server()
    server.variables = {**PUBLIC_METRICS, "SARSEN_KMS_AUTO_ENCRYPTION": "off"}
    with server:
        json_request(server, "POST", "kms/v1/key/create", "key-id=other")
        yield server, connect(server)
        server.stop()
        run_census(server)


def assert_readable_only_in_mode(s3, at, mode, shape):
    """Asserts that an object has the data of `shape`, and returns the response to a GET."""
    own, data, label = customer_key(mode), shape.data, at["Key"]
    got = s3.get_object(**at, **own, ChecksumMode="ENABLED")
    assert got["Body"].read() == data, label
    # This range crosses chunks and, if there are any, parts.
    assert s3.get_object(**at, **own, Range="bytes=-300000")["Body"].read() == data[-300_000:], label
    assert s3.get_object(**at, **own, Range="bytes=65000-140000")["Body"].read() == data[65_000:140_001], label
    assert got.get("ServerSideEncryption") == MODES[mode][0].get("ServerSideEncryption"), label
    assert got.get("SSEKMSKeyId", "").endswith("other") == (mode == "other kms"), label
    if own:
        assert_error("InvalidRequest", s3.get_object, **at)
        assert_error("AccessDenied", s3.get_object, **at, **sse_c_params(OTHER if mode == "c" else KEY))
    return got


@pytest.mark.slow
@EACH_SHAPE
@pytest.mark.parametrize("is_in_place", [True, False])
def test_copy_between_all_encryption_modes(is_in_place, shape):
    with server_for_all_modes() as (server, s3):
        origin = server.bucket(s3)
        bucket = origin if is_in_place else server.bucket(s3)
        for source, target in itertools.product(MODES, repeat=2):
            key = f"{source} to {target}"
            at = {"Bucket": bucket, "Key": key}
            original = shape.put(s3, origin, key, **MODES[source][0])
            copied = {"CopySource": {"Bucket": origin, "Key": key}, **customer_key(source, "CopySource")}
            path, response = copy_path(server, s3, **at, **copied, **REPLACE, **MODES[target][0])
            assert path == expected_path(source, target, is_in_place), key
            if not is_in_place:
                s3.delete_object(Bucket=origin, Key=key)

            got, result = assert_readable_only_in_mode(s3, at, target, shape), response["CopyObjectResult"]
            assert (got["Metadata"], got["ETag"]) == ({"new": "1"}, result["ETag"]), key
            assert got["ChecksumCRC32"] == result["ChecksumCRC32"] == original["ChecksumCRC32"], key
            if target in ("plain", "s3"):
                assert got["ETag"] == shape.etag, key
            elif path == "in_place" and shape is MULTIPART:
                assert got["ETag"] == original["ETag"], key
            else:
                assert got["ETag"] not in (shape.etag, original["ETag"]), key


@pytest.mark.slow
def test_part_copy_between_all_encryption_modes():
    with server_for_all_modes() as (server, s3):
        origin, bucket = server.bucket(s3), server.bucket(s3)
        first, last = MULTIPART.parts[1], MULTIPART.parts[3]
        for source in MODES:
            MULTIPART.put(s3, origin, "parts", **MODES[source][0])
            SINGLE.put(s3, origin, "single", **MODES[source][0])
            last_parts = [("parts", f"bytes={len(first)}-{len(first + last) - 1}", last), ("single", "", DATA)]
            for target, (name, span, data) in itertools.product(MODES, last_parts):
                key, own = f"{source} {name} to {target}", customer_key(target)
                upload = create_upload(s3, bucket, key, **MODES[target][0])
                at, parts = {"Bucket": bucket, "Key": key}, []
                for number, part_source, part_span in ((2, "parts", f"bytes=0-{len(first) - 1}"), (3, name, span)):
                    copied = {"CopySource": f"{origin}/{part_source}", **customer_key(source, "CopySource")}
                    copied |= {"CopySourceRange": part_span} if part_span else {}
                    path, response = copy_path(server, s3, **at, UploadId=upload, PartNumber=number, **copied, **own)
                    assert path == expected_path(source, target, False), key
                    parts.append({"PartNumber": number, "ETag": response["CopyPartResult"]["ETag"]})
                complete_upload(s3, bucket, key, upload, parts, **own)
                shape = Shape({2: first, 3: data})
                got = assert_readable_only_in_mode(s3, at, target, shape)
                assert (got["ETag"] == shape.etag) == (target in ("plain", "s3")), key
                assert "ChecksumCRC64NVME" in got, key
                s3.delete_object(**at)


@EACH_SHAPE
def test_copy_needs_the_key_of_its_source(shape):
    server = new_tls_server()
    with server:
        s3 = connect(server)
        bucket = server.bucket(s3)
        shape.put(s3, bucket, "k", **sse_c_params(KEY))
        for key in ("k", "copy"):
            at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/k", **sse_c_params(OTHER)}
            part = {"UploadId": create_upload(s3, bucket, key, **sse_c_params(OTHER)), "PartNumber": 1}
            for send, params in ((s3.copy_object, at), (s3.upload_part_copy, at | part)):
                assert_error("InvalidRequest", send, **params)
                assert_error("AccessDenied", send, **params, **sse_c_params(OTHER, "CopySource"))
        assert read(s3, bucket, "k", **sse_c_params(KEY)) == shape.data


@EACH_SHAPE
def test_copy_onto_itself_is_a_new_write_with_the_same_files(shape):
    with Receiver("Main") as receiver, Server(variables={**PUBLIC_METRICS, **receiver.variables()}) as server:
        s3, bucket = server.client(), server.bucket()
        at = {"Bucket": bucket, "Key": "k"}
        etag = shape.put(s3, bucket, "k", Metadata={"old": "1"}, Tagging="a=1")["ETag"]
        put_event_rules(s3, bucket, event_rule(receiver.arn, ["s3:ObjectCreated:*"]))

        def state():
            revision = s3.head_object(**at)["ResponseMetadata"]["HTTPHeaders"]["x-sarsen-revision"]
            return s3.list_objects_v2(Bucket=bucket)["Contents"][0]["LastModified"], revision

        wait_committed(server)
        files, (modified, revision) = shard_files(*server.drives), state()
        for condition in ({"IfMatch": '"0"'}, {"IfNoneMatch": "*"}, {"CopySourceIfNoneMatch": etag}):
            assert_error("PreconditionFailed", s3.copy_object, **at, CopySource=f"{bucket}/k", **REPLACE, **condition)
        assert state() == (modified, revision)

        tags = {"TaggingDirective": "REPLACE", "Tagging": "b=2"}
        assert copy(server, bucket, "k", "k", IfMatch=etag, **REPLACE, **tags) == "in_place"
        assert state()[0] > modified and state()[1] != revision
        assert summarize(receiver.wait_for(bucket, 1)) == [("Copy", "k")]
        server.kill()
        server.start()
        got = s3.get_object(**at)
        assert (got["Body"].read(), got["ETag"], got["Metadata"]) == (shape.data, etag, {"new": "1"})
        assert (get_tags(s3, bucket, "k"), shard_files(*server.drives)) == ({"b": "2"}, files)
        s3.delete_object(**at)
        wait_until("the files are removed", lambda: not shard_files(*server.drives))


def test_copy_streams_only_if_it_is_small_or_needs_another_code(node):
    s3, bucket = node.client(), node.bucket()
    for key, (data, params) in itertools.product(
        ("k", "copy"),
        [
            (b"", {}),
            (b"inline", {}),
            (DATA, {"StorageClass": "REDUCED_REDUNDANCY"}),
            (DATA, {"ChecksumAlgorithm": "SHA1"}),
        ],
    ):
        s3.put_object(Bucket=bucket, Key="k", Body=data, ChecksumAlgorithm="CRC32")
        has_sha1 = "ChecksumAlgorithm" in params
        expected = expected_path("s3", "s3", key == "k") if has_sha1 else "streamed"
        assert copy(node, bucket, "k", key, s3, **REPLACE, **params) == expected
        got = s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        assert (got["Body"].read(), got["ETag"]) == (data, md5_etag(data))
        assert ("ChecksumSHA1" in got) == has_sha1


def test_part_copy_streams_unless_its_range_is_one_part_of_the_source(node):
    s3, bucket, data = node.client(), node.bucket(), MULTIPART.data
    MULTIPART.put(s3, bucket, "k", "SHA256")
    for algorithm, (first, end, expected) in itertools.product(
        ("SHA256", "SHA1"),
        [
            (0, PART + 1, "on_drives"),
            (PART + 1, len(data), "on_drives"),
            (0, PART, "streamed"),
            (1, PART + 2, "streamed"),
            (0, len(data), "streamed"),
        ],
    ):
        at = {"Bucket": bucket, "Key": "c", "UploadId": create_upload(s3, bucket, "c", ChecksumAlgorithm=algorithm)}
        source = {"CopySource": f"{bucket}/k", "CopySourceRange": f"bytes={first}-{end - 1}"}
        path, response = copy_path(node, s3, **at, PartNumber=7, **source)
        result, checksum = response["CopyPartResult"], hashlib.new(algorithm, data[first:end]).digest()
        assert (path, result["ETag"]) == (expected, md5_etag(data[first:end]))
        assert base64.b64decode(result[f"Checksum{algorithm}"]) == checksum
        s3.abort_multipart_upload(**at)


@EACH_SHAPE
def test_each_version_has_files_of_its_own(node, shape):
    s3, bucket = node.client(), node.bucket()
    shape.put(s3, bucket, "k")
    set_versioning(s3, bucket, "Enabled")
    assert copy(node, bucket, "k", "k", s3, **REPLACE) == "on_drives"
    second = s3.head_object(Bucket=bucket, Key="k")["VersionId"]
    set_versioning(s3, bucket, "Suspended")
    assert copy(node, bucket, "k?versionId=null", "k", s3) == "in_place"
    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [(entry["VersionId"], entry["IsLatest"]) for entry in listed] == [("null", True), (second, False)]
    assert copy(node, bucket, f"k?versionId={second}", "k", s3) == "on_drives"
    s3.delete_object(Bucket=bucket, Key="k", VersionId=second)
    wait_until("one version has files", lambda: len(shard_files(*node.drives)) == 4 * len(shape.parts))
    assert read(s3, bucket, "k") == shape.data


@pytest.mark.slow
@EACH_SHAPE
def test_copies_follow_rotations_and_rewraps_independently(shape):
    with Server(variables={**PUBLIC_METRICS, **static_keys(1)}) as server:
        s3, bucket = server.client(), server.bucket()
        for key in ("source", "edited"):
            shape.put(s3, bucket, key)
        assert copy(server, bucket, "source", "early", s3) == "on_drives"
        restart(server, {**PUBLIC_METRICS, **static_keys(2, 1)})
        assert copy(server, bucket, "source", "late", s3) == "on_drives"
        assert copy(server, bucket, "edited", "edited", s3, **REPLACE) == "in_place"

        server.stop()
        server.variables = static_keys(2)
        start_without_master_key(server, "SARSEN_KMS_SECRET_KEY has only static/mine#")
        assert [read(s3, bucket, key) for key in ("late", "edited")] == [shape.data] * 2
        for key in ("source", "new"):
            at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/source"}
            assert_error("KMS.InvalidCiphertextException", s3.copy_object, **at, **REPLACE)

        restart(server, {**PUBLIC_METRICS, **static_keys(3, 2, 1)})
        assert finish_rewrap(server)[:2] == (4, 0)
        restart(server, {**PUBLIC_METRICS, **static_keys(3)})
        assert copy(server, bucket, "early", "rewrapped", s3) == "on_drives"
        assert copy(server, bucket, "late", "late", s3, **REPLACE) == "in_place"
        server.stop()
        decrypted = {key: data for key, (data, _) in decrypt_objects(server, body(3, 32)).items()}
        assert decrypted == dict.fromkeys(("source", "edited", "early", "late", "rewrapped"), shape.data)


@EACH_SHAPE
def test_copy_of_an_object_that_a_job_has_moved_to_another_key_has_the_right_etag(node, shape):
    s3, bucket = node.client(), node.bucket()
    json_request(node, "POST", "kms/v1/key/create", "key-id=other")
    shape.put(s3, bucket, "k")
    assert run_batch(node, bucket, "other") == 1
    for key, path in (("copy", "streamed"), ("k", "in_place")):
        assert copy(node, bucket, "k", key, s3, ServerSideEncryption="AES256") == path
        got = s3.get_object(Bucket=bucket, Key=key)
        assert (got["Body"].read(), got["ETag"]) == (shape.data, shape.etag)


@EACH_SHAPE
@pytest.mark.parametrize("damage", ["flip", "remove"])
def test_damaged_shards_are_never_copied(node, damage, shape):
    s3, bucket, object_files = node.client(), node.bucket(), 4 * len(shape.parts)

    def put_damaged(key, drives, sizes=range(MIB)):
        """Damages the files with these sizes, which by default are those of the last part."""
        wait_committed(node)
        before = shard_files(*drives)
        shape.put(s3, bucket, key)
        wait_committed(node)
        # A scan that an earlier missing file has started would repair these before the copy.
        wait_healed(node)
        files = [path for path, size in shard_files(*drives).items() if path not in before and size in sizes]
        assert len(files) >= len(drives)
        for path in files:
            if damage == "flip":
                path.write_bytes(flip_bit(path.read_bytes(), 50_000))
            else:
                path.unlink()

    def wait_for_files_of(objects):
        wait_until("other files are removed", lambda: len(shard_files(*node.drives)) == objects * object_files)

    for number, drive in enumerate(node.drives):
        put_damaged(f"source{number}", [drive])
        assert copy(node, bucket, f"source{number}", f"copy{number}", s3) == "streamed"
        s3.delete_object(Bucket=bucket, Key=f"source{number}")
        got = s3.get_object(Bucket=bucket, Key=f"copy{number}")
        assert (got["Body"].read(), got["ETag"]) == (shape.data, shape.etag)
        wait_for_files_of(number + 1)

    put_damaged("edited", node.drives[:2], range(PART))
    assert copy(node, bucket, "edited", "edited", s3, **REPLACE) == ("in_place" if damage == "flip" else "streamed")
    assert read(s3, bucket, "edited") == shape.data
    s3.delete_object(Bucket=bucket, Key="edited")
    wait_for_files_of(4)

    for sizes, keys in ((range(MIB), ["none"]), (range(PART), ["lost"] * (damage == "remove"))):
        put_damaged("lost", node.drives[:3], sizes)
        for key in keys:
            at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/lost"}
            assert_error("InternalError", s3.copy_object, **at, **REPLACE)
        assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="none")
        s3.delete_object(Bucket=bucket, Key="lost")
        wait_for_files_of(4)
    wait_for_no_uploads(node, bucket)
    node.stop()
    run_census(node)


@EACH_SHAPE
def test_copy_streams_while_a_drive_is_offline(node, shape):
    s3, bucket = node.client(), node.bucket()
    shape.put(s3, bucket, "k")
    wait_committed(node)
    node.stop()
    node.drives[0].rename(node.home / "offline")
    node.start()
    assert copy(node, bucket, "k", "copy", s3) == "streamed"
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k", **REPLACE)
    for key in ("k", "copy"):
        got = s3.get_object(Bucket=bucket, Key=key)
        assert (got["Body"].read(), got["ETag"]) == (shape.data, shape.etag)


@pytest.mark.also_on_cluster
@EACH_SHAPE
def test_copy_during_overwrites_has_the_data_of_one_write(server, shape):
    s3, bucket, done = server.client(), server.bucket(), threading.Event()
    writes = [
        Shape({number: body(f"{seed} {number}", len(data)) for number, data in shape.parts.items()})
        for seed in range(20 // len(shape.parts))
    ]
    bodies = {write.etag: write.data for write in writes}
    writes[-1].put(s3, bucket, "k")

    def copy_repeatedly(key):
        while not done.is_set():
            result = s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{bucket}/k", **REPLACE)["CopyObjectResult"]
            got = s3.get_object(Bucket=bucket, Key=key)
            assert got["Body"].read() == bodies[got["ETag"]]
            assert key == "k" or got["ETag"] == result["ETag"]

    with ThreadPoolExecutor() as pool:
        copiers = [pool.submit(copy_repeatedly, key) for key in ("k", "k", "copy")]
        try:
            for write in writes:
                write.put(s3, bucket, "k")
        finally:
            done.set()
        for copier in copiers:
            copier.result()
    assert read(s3, bucket, "k") in bodies.values()


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "drives"), [(4, 4), (3, 7)])
@pytest.mark.parametrize("shape", [Shape({0: body("cluster", 6 * MIB + 1)}), MULTIPART], ids=["single", "multipart"])
def test_cluster_copies_on_the_drives_and_survives_a_node(nodes, drives, shape):
    data = shape.data
    with Lab(nodes, drives) as lab:
        first, *others = lab.start().nodes
        lab.wait_healed()
        bucket = first.bucket()
        shape.put(first.s3, bucket, "source")

        def traffic():
            pages = (MetricsPage(node, "v2/metrics/node") for node in lab.nodes)
            return sum(page.total("minio_inter_node_traffic_received_bytes") for page in pages)

        before = traffic()
        for node in lab.nodes:
            wait_committed(*lab.nodes)
            assert copy(node, bucket, "source", str(node)) == "on_drives"
            assert copy(node, bucket, "source", "source", **REPLACE) == "in_place"
        if nodes * drives == 16:
            assert traffic() - before < len(data), "all rows have the same drives"
        first.s3.delete_object(Bucket=bucket, Key="source")
        wait_committed(*lab.nodes)
        assert sum(node.metric("sarsen_bad_shards_total") for node in lab.nodes) == 0
        first.kill()
        s3 = others[0].client(retries={"max_attempts": 10, "mode": "standard"})
        assert copy(others[0], bucket, str(first), "degraded", s3) == "streamed"
        for key in (*map(str, lab.nodes), "degraded"):
            assert read(s3, bucket, key) == data, key
