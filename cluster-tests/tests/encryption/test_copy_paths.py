"""Copies that keep the ciphertext of their source give the same results as those that encode it again."""

import base64
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import KIB, MIB, Server, assert_error, body, crc32, shard_files, wait_until
from harness.cluster.lab import Lab
from harness.copies import copy_path, wait_committed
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
from harness.healing import PUBLIC_METRICS, flip_bit, run_census
from harness.key_rotation import finish_rewrap, json_request, restart, run_batch, static_keys
from harness.metrics import MetricsPage
from harness.multipart import PART, complete_upload, create_upload, upload_parts
from harness.s3 import get_tags, set_versioning

DATA = body("copy paths", 200 * KIB)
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


@pytest.mark.slow
@pytest.mark.parametrize("is_in_place", [True, False])
def test_copy_between_all_encryption_modes(is_in_place):
    server = new_tls_server()
    server.variables = {**PUBLIC_METRICS, "SARSEN_KMS_AUTO_ENCRYPTION": "off"}
    with server:
        s3 = connect(server)
        json_request(server, "POST", "kms/v1/key/create", "key-id=other")
        origin = server.bucket(s3)
        bucket = origin if is_in_place else server.bucket(s3)
        for source, target in itertools.product(MODES, repeat=2):
            key, own = f"{source} to {target}", customer_key(target)
            at = {"Bucket": bucket, "Key": key}
            original = s3.put_object(Bucket=origin, Key=key, Body=DATA, ChecksumAlgorithm="CRC32", **MODES[source][0])
            copied = {"CopySource": {"Bucket": origin, "Key": key}, **customer_key(source, "CopySource")}
            path, response = copy_path(server, s3, **at, **copied, **REPLACE, **MODES[target][0])
            assert path == expected_path(source, target, is_in_place), key
            if not is_in_place:
                s3.delete_object(Bucket=origin, Key=key)

            got, result = s3.get_object(**at, **own, ChecksumMode="ENABLED"), response["CopyObjectResult"]
            assert got["Body"].read() == DATA, key
            assert read(s3, bucket, key, **own, Range="bytes=65000-140000") == DATA[65_000:140_001], key
            assert (got["Metadata"], got["ETag"]) == ({"new": "1"}, result["ETag"]), key
            assert got["ChecksumCRC32"] == result["ChecksumCRC32"] == crc32(DATA), key
            assert got.get("ServerSideEncryption") == MODES[target][0].get("ServerSideEncryption"), key
            assert got.get("SSEKMSKeyId", "").endswith("other") == (target == "other kms"), key
            if target in ("plain", "s3"):
                assert got["ETag"] == md5_etag(DATA), key
            else:
                assert got["ETag"] not in (md5_etag(DATA), original["ETag"]), key
            if own:
                assert_error("InvalidRequest", s3.get_object, **at)
                wrong = OTHER if target == "c" else KEY
                assert_error("AccessDenied", s3.get_object, **at, **sse_c_params(wrong))
        server.stop()
        run_census(server)


def test_copy_needs_the_key_of_its_source():
    server = new_tls_server()
    with server:
        s3 = connect(server)
        bucket = server.bucket(s3)
        s3.put_object(Bucket=bucket, Key="k", Body=DATA, **sse_c_params(KEY))
        for key in ("k", "copy"):
            at = {"Bucket": bucket, "Key": key, "CopySource": f"{bucket}/k", **sse_c_params(OTHER)}
            assert_error("InvalidRequest", s3.copy_object, **at)
            assert_error("AccessDenied", s3.copy_object, **at, **sse_c_params(OTHER, "CopySource"))
        assert read(s3, bucket, "k", **sse_c_params(KEY)) == DATA


def test_copy_onto_itself_is_a_new_write_with_the_same_files():
    with Receiver("Main") as receiver, Server(variables={**PUBLIC_METRICS, **receiver.variables()}) as server:
        s3, bucket = server.client(), server.bucket()
        at = {"Bucket": bucket, "Key": "k"}
        etag = s3.put_object(**at, Body=DATA, Metadata={"old": "1"}, Tagging="a=1")["ETag"]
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
        assert (got["Body"].read(), got["ETag"], got["Metadata"]) == (DATA, etag, {"new": "1"})
        assert (get_tags(s3, bucket, "k"), shard_files(*server.drives)) == ({"b": "2"}, files)
        s3.delete_object(**at)
        wait_until("the files are removed", lambda: not shard_files(*server.drives))


def test_copy_streams_if_it_needs_the_plaintext_or_another_code(node):
    s3, bucket, parts = node.client(), node.bucket(), {1: body(1, PART), 2: DATA}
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
        assert copy(node, bucket, "k", key, s3, **REPLACE, **params) == "streamed"
        got = s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
        assert (got["Body"].read(), got["ETag"]) == (data, md5_etag(data))
        assert ("ChecksumSHA1" in got) == ("ChecksumAlgorithm" in params)
    assert copy(node, bucket, "copy", "same checksum", s3, ChecksumAlgorithm="SHA1") == "on_drives"

    upload = create_upload(s3, bucket, "k")
    complete_upload(s3, bucket, "k", upload, upload_parts(s3, bucket, "k", upload, parts))
    at = {"Bucket": bucket, "Key": "parts", "UploadId": create_upload(s3, bucket, "parts")}
    for number, first, end in ((1, 0, PART), (2, PART, PART + len(DATA)), (3, 1, PART + 1)):
        source = {"CopySource": f"{bucket}/k", "CopySourceRange": f"bytes={first}-{end - 1}"}
        copied = s3.upload_part_copy(**at, PartNumber=number, **source)["CopyPartResult"]
        assert copied["ETag"] == md5_etag((parts[1] + DATA)[first:end])
    for key in ("copy", "k"):
        assert copy(node, bucket, "k", key, s3, **REPLACE) == "streamed"
        got = s3.get_object(Bucket=bucket, Key=key)
        assert (got["Body"].read(), got["ETag"]) == (parts[1] + DATA, md5_etag(parts[1] + DATA))


def test_each_version_has_files_of_its_own(node):
    s3, bucket = node.client(), node.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=DATA)
    set_versioning(s3, bucket, "Enabled")
    assert copy(node, bucket, "k", "k", s3, **REPLACE) == "on_drives"
    second = s3.head_object(Bucket=bucket, Key="k")["VersionId"]
    set_versioning(s3, bucket, "Suspended")
    assert copy(node, bucket, "k?versionId=null", "k", s3) == "in_place"
    listed = s3.list_object_versions(Bucket=bucket)["Versions"]
    assert [(entry["VersionId"], entry["IsLatest"]) for entry in listed] == [("null", True), (second, False)]
    assert copy(node, bucket, f"k?versionId={second}", "k", s3) == "on_drives"
    s3.delete_object(Bucket=bucket, Key="k", VersionId=second)
    wait_until("one version has files", lambda: len(shard_files(*node.drives)) == len(node.drives))
    assert read(s3, bucket, "k") == DATA


@pytest.mark.slow
def test_copies_follow_rotations_and_rewraps_independently():
    with Server(variables={**PUBLIC_METRICS, **static_keys(1)}) as server:
        s3, bucket = server.client(), server.bucket()
        for key in ("source", "edited"):
            s3.put_object(Bucket=bucket, Key=key, Body=DATA)
        assert copy(server, bucket, "source", "early", s3) == "on_drives"
        restart(server, {**PUBLIC_METRICS, **static_keys(2, 1)})
        assert copy(server, bucket, "source", "late", s3) == "on_drives"
        assert copy(server, bucket, "edited", "edited", s3, **REPLACE) == "in_place"

        server.stop()
        server.variables = static_keys(2)
        start_without_master_key(server, "SARSEN_KMS_SECRET_KEY has only static/mine#")
        assert [read(s3, bucket, key) for key in ("late", "edited")] == [DATA, DATA]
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
        assert decrypted == dict.fromkeys(("source", "edited", "early", "late", "rewrapped"), DATA)


def test_copy_of_an_object_that_a_job_has_moved_to_another_key_has_the_right_etag(node):
    s3, bucket = node.client(), node.bucket()
    json_request(node, "POST", "kms/v1/key/create", "key-id=other")
    s3.put_object(Bucket=bucket, Key="k", Body=DATA)
    assert run_batch(node, bucket, "other") == 1
    for key, path in (("copy", "streamed"), ("k", "in_place")):
        assert copy(node, bucket, "k", key, s3, ServerSideEncryption="AES256") == path
        got = s3.get_object(Bucket=bucket, Key=key)
        assert (got["Body"].read(), got["ETag"]) == (DATA, md5_etag(DATA))


@pytest.mark.parametrize("damage", ["flip", "remove"])
def test_damaged_shards_are_never_copied(node, damage):
    s3, bucket = node.client(), node.bucket()

    def put_damaged(key, drives):
        wait_committed(node)
        before = shard_files(*drives)
        s3.put_object(Bucket=bucket, Key=key, Body=DATA)
        wait_committed(node)
        files = shard_files(*drives).keys() - before
        assert len(files) == len(drives)
        for path in files:
            if damage == "flip":
                path.write_bytes(flip_bit(path.read_bytes(), 50_000))
            else:
                path.unlink()

    for number, drive in enumerate(node.drives):
        put_damaged(f"source{number}", [drive])
        assert copy(node, bucket, f"source{number}", f"copy{number}", s3) == "streamed"
        s3.delete_object(Bucket=bucket, Key=f"source{number}")
        assert read(s3, bucket, f"copy{number}") == DATA
        wait_until("the source is removed", lambda: len(shard_files(*node.drives)) == 4 * (number + 1))

    put_damaged("edited", node.drives[:2])
    assert copy(node, bucket, "edited", "edited", s3, **REPLACE) == ("in_place" if damage == "flip" else "streamed")
    assert read(s3, bucket, "edited") == DATA
    s3.delete_object(Bucket=bucket, Key="edited")
    wait_until("the object is removed", lambda: len(shard_files(*node.drives)) == 16)

    put_damaged("lost", node.drives[:3])
    for key in ("none", "lost") if damage == "remove" else ("none",):
        assert_error("InternalError", s3.copy_object, Bucket=bucket, Key=key, CopySource=f"{bucket}/lost", **REPLACE)
    assert_error("NoSuchKey", s3.get_object, Bucket=bucket, Key="none")
    s3.delete_object(Bucket=bucket, Key="lost")
    wait_until("the lost object is removed", lambda: len(shard_files(*node.drives)) == 16)
    node.stop()
    run_census(node)


def test_copy_streams_while_a_drive_is_offline(node):
    s3, bucket = node.client(), node.bucket()
    s3.put_object(Bucket=bucket, Key="k", Body=DATA)
    wait_committed(node)
    node.stop()
    node.drives[0].rename(node.home / "offline")
    node.start()
    assert copy(node, bucket, "k", "copy", s3) == "streamed"
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k", **REPLACE)
    assert [read(s3, bucket, key) for key in ("k", "copy")] == [DATA, DATA]


@pytest.mark.also_on_cluster
def test_copy_during_overwrites_has_the_data_of_one_write(server):
    s3, bucket, done = server.client(), server.bucket(), threading.Event()
    bodies = {md5_etag(data): data for data in (body(number, 200 * KIB) for number in range(20))}
    s3.put_object(Bucket=bucket, Key="k", Body=bodies[min(bodies)])

    def copy_repeatedly(key):
        while not done.is_set():
            result = s3.copy_object(Bucket=bucket, Key=key, CopySource=f"{bucket}/k", **REPLACE)["CopyObjectResult"]
            got = s3.get_object(Bucket=bucket, Key=key)
            assert got["Body"].read() == bodies[got["ETag"]]
            assert key == "k" or got["ETag"] == result["ETag"]

    with ThreadPoolExecutor() as pool:
        copiers = [pool.submit(copy_repeatedly, key) for key in ("k", "k", "copy")]
        try:
            for data in bodies.values():
                s3.put_object(Bucket=bucket, Key="k", Body=data)
        finally:
            done.set()
        for copier in copiers:
            copier.result()
    assert read(s3, bucket, "k") in bodies.values()


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "drives"), [(4, 4), (3, 7)])
def test_cluster_copies_on_the_drives_and_survives_a_node(nodes, drives):
    data = body("cluster", 6 * MIB + 1)
    with Lab(nodes, drives) as lab:
        first, *others = lab.start().nodes
        lab.wait_healed()
        bucket = first.bucket()
        first.s3.put_object(Bucket=bucket, Key="source", Body=data)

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
