"""Helpers for server-side encryption, including offline decryption of drives."""

import base64
import contextlib
import hashlib
import hmac
import itertools
import json
import struct
import warnings

import boto3
from botocore.config import Config
from Crypto.Cipher import AES

import census
from harness import MIB, PASSWORD, REGION, USER, assert_equal, map_files, shard_files
from harness.tls import TlsServer, install_certificate

KEY, OTHER = b"k" * 32, b"o" * 32
CANARY = b"a canary sings in the mine "
INSECURE = b"must be made over a secure connection"


def sse_c_params(key, prefix=""):
    # boto3 encodes the key itself only for some operations.
    md5 = base64.b64encode(hashlib.md5(key).digest()).decode()
    return {
        f"{prefix}SSECustomerAlgorithm": "AES256",
        f"{prefix}SSECustomerKey": base64.b64encode(key).decode(),
        f"{prefix}SSECustomerKeyMD5": md5,
    }


def sse_c_headers(key, prefix=""):
    names = (f"x-amz-{prefix}server-side-encryption-customer-{name}" for name in ("algorithm", "key", "key-md5"))
    return dict(zip(names, sse_c_params(key).values()))


def connect(server, **config):
    warnings.filterwarnings("ignore", message="Unverified HTTPS")
    return boto3.client(
        "s3",
        endpoint_url=f"https://{server.address}",
        region_name=REGION,
        verify=False,
        aws_access_key_id=USER,
        aws_secret_access_key=PASSWORD,
        config=Config(s3={"addressing_style": "path"}, retries={"max_attempts": 1}, **config),
    )


def new_tls_server():
    server = TlsServer()
    certificates = server.home / "certs"
    server.flags = ["--certs-dir", str(certificates)]
    install_certificate(certificates, "sse")
    return server


# An independent implementation of src/common/crypto/FORMAT.md.


def hkdf(key, salt, info):
    return hmac.digest(hmac.digest(salt, key, "sha256"), info + b"\1", "sha256")


def child_key(key, label):
    return hkdf(key, b"", b"sarsen child v1" + label)


def bucket_key(key, label, scope):
    """Derives a bucket key from a static master key, or from the root or a random version of the built-in keyring."""
    source, name, wrapped = itertools.islice(parse_strings(label[8:]), 3)
    if source == b"built-in":
        return child_key(child_key(child_key(key, name), wrapped), scope)
    assert_equal(
        (source, wrapped),
        (b"static", hkdf(key, b"", b"sarsen fingerprint v1")[:8]),
        "source and fingerprint of the master key",
    )
    return child_key(key, scope)


def gcm_decrypt(key, nonce, encrypted, aad=b""):
    cipher = AES.new(key, AES.MODE_GCM, nonce=nonce)
    cipher.update(aad)
    return cipher.decrypt_and_verify(encrypted[:-16], encrypted[-16:])


def length_prefixed(value):
    return struct.pack("<Q", len(value)) + value


def data_key(parent_key, envelope, deployment, record, metadata):
    bucket, name = record.record_key[:8], record.record_key[9:].partition(b"\0")[0]
    context = deployment + bucket[::-1] + length_prefixed(name) + b"".join(map(length_prefixed, metadata))
    if envelope[1] != 1:
        parent_key = bucket_key(parent_key, envelope[114:], deployment + bucket[::-1])
    wrapping = hkdf(parent_key, envelope[2:34], b"sarsen wrap v1" + hashlib.sha256(context).digest())
    key = gcm_decrypt(wrapping, bytes(12), envelope[66:114], envelope[:2] + envelope[114:])
    assert_equal(hkdf(key, b"", b"sarsen commit v1"), envelope[34:66], "key commitment in the envelope")
    return key


def run_key(key, number, size, salt, copied_key=None):
    info = struct.pack("<HQ", number, size)
    if copied_key:
        return bytes(a ^ b for a, b in zip(copied_key, hkdf(key, salt, b"sarsen pad v1" + info), strict=True))
    return hkdf(key, salt, b"sarsen run v1" + info)


def decrypt_run(key, number, salt, encrypted, copied_key=None):
    packages = [encrypted[offset : offset + 65_552] for offset in range(0, len(encrypted), 65_552)]
    size = len(encrypted) - 16 * len(packages)
    key = run_key(key, number, size, salt, copied_key)
    last = len(packages) - 1
    return b"".join(
        gcm_decrypt(key, bytes(7) + struct.pack(">I?", offset, offset == last), package)
        for offset, package in enumerate(packages)
    )


def parse_sections(metadata):
    found, offset = {}, 1
    while offset < len(metadata):
        tag, length = struct.unpack_from("<BI", metadata, offset)
        found[tag], offset = metadata[offset + 5 : offset + 5 + length], offset + 5 + length
    return found


def parse_strings(section):
    offset = 0
    while offset < len(section):
        (length,) = struct.unpack_from("<I", section, offset)
        yield section[offset + 4 : offset + 4 + length]
        offset += 4 + length


def read_extent(drives, record, extent):
    """Reassembles an extent from its data shards."""
    by_shard = {}
    for drive in drives:
        copy = drive.records[record.key]
        frames = copy.frame if extent.location == 1 else drive.read_shard(copy, extent.data)
        by_shard[(drive.number + extent.rotation) % (extent.k + extent.m)] = frames
    data, offset = b"", 0
    for _stripe, length in extent.frames():
        block = b"".join(by_shard[shard][offset + 32 : offset + 32 + length] for shard in range(extent.k))
        data, offset = data + block[: min(MIB, extent.size - len(data))], offset + 32 + length
    return data


def open_drives(server):
    secret = census.find_secret(server.drives, server.secret_variables())
    return [census.Drive(str(drive), secret) for drive in server.drives]


def random_key_versions(drive, secret):
    """The random versions of built-in keys in a drive's `sarsen.keys`, oldest first."""
    record, key = (drive / "sarsen.keys").read_bytes(), census.derive_key("sarsen 2026-11-23 ledger records v1", secret)
    _, versions = json.loads(gcm_decrypt(key, record[9:21], record[21:], b"sarsen.keys" + record[:9]))
    return [bytes(version["material"]) for version in sorted(versions.values(), key=lambda it: it["entry"])]


def decrypt_objects(server, parent_key):
    """Decrypts all objects on a stopped server's drives. Returns (plaintext, record) by key."""
    drives, found = open_drives(server), {}
    for record in drives[0].records.values():
        sections = parse_sections(record.metadata)
        if 8 not in sections or record.record_key[8] != 1:
            continue
        metadata = [*parse_strings(sections.get(1, b"")), b"", b"", *parse_strings(sections.get(2, b""))]
        key = data_key(parent_key, sections[8], drives[0].deployment, record, metadata)
        copied_keys = dict(struct.iter_unpack("<H32s", sections.get(150, b"")))
        runs = [
            decrypt_run(
                key, extent.number, extent.salt, read_extent(drives, record, extent), copied_keys.get(extent.number)
            )
            for extent in record.extents
        ]
        found[record.record_key[9:].partition(b"\0")[0].decode()] = b"".join(runs), record
    return found


def assert_start_fails(server, message, untouched=None):
    """Asserts that startup fails with `message` and writes nothing to `untouched` (default: all
    drives), and that `server --check` predicts it. Returns the last log line.
    """

    def files():
        return {path: path.stat().st_mtime_ns for drive in untouched or server.drives for path in drive.rglob("*")}

    before = files()
    assert not server.passes_check(), f"server --check missed the error: {message}"
    try:
        server.start()
    except AssertionError as error:
        line = str(error).splitlines()[-1]
        assert_equal((message in line, files()), (True, before), str(error))
        return line
    raise AssertionError(f"the server started; expected the error: {message}")


def start_without_master_key(server, message):
    """Starts the server after abandoning the master key that the startup error `message` asks for."""
    server.variables["SARSEN_KMS_LOST_KEYS"] = assert_start_fails(server, message).rpartition("SARSEN_KMS_LOST_KEYS=")[
        2
    ]
    server.start()
    del server.variables["SARSEN_KMS_LOST_KEYS"]


def assert_not_on_disk(server, *secrets, roots=None):
    for home in roots or [server.home]:
        for path, content in map_files(home, lambda path: path.read_bytes()):
            for secret in secrets:
                assert_equal(secret in content, False, f"whether {path} contains {secret}")


def md5_etag(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def writable_memory(process):
    """Yields the contents of the process's writable mappings."""
    with open(f"/proc/{process.pid}/maps") as maps, open(f"/proc/{process.pid}/mem", "rb", buffering=0) as content:
        for span, permissions, *_ in map(str.split, maps.readlines()):
            start, end = (int(bound, 16) for bound in span.split("-"))
            # The region may have been unmapped.
            with contextlib.suppress(OSError):
                if permissions.startswith("rw"):
                    content.seek(start)
                    yield content.read(end - start)


def shard_paths(drive):
    return set(shard_files(drive))
