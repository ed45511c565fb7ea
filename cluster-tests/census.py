"""Verifies the shards of every record by reading the drives' files directly.

    scripts/census [--all] [--json] DRIVE...

An independent implementation of src/storage/drive/FORMAT.md, src/storage/drive/files/FORMAT-files.md,
src/storage/drive/index/FORMAT-runs.md and src/storage/erasure/frame.rs. It writes nothing. Stop the server first.

A record is healthy if every drive in the row of its slot holds it and a shard with valid frame hashes.
Superseded records, which drives remove lazily, are counted separately. Prints unhealthy records
(with --all, every record), other damage, orphaned files and the totals. Damage includes wrong usage
counters, and records outside their row that no move explains.

Object names are encrypted. The cluster secret is read from SARSEN_CLUSTER_SECRET, SARSEN_STATE_DIR,
~/.sarsen/nodes or the shares on the given drives, which usually need SARSEN_ROOT_PASSWORD.

Exit code: 0 if all records are healthy and nothing is damaged, 1 otherwise, 2 for a usage error.

Requires Python 3.11 and `cryptography`. Verifies about 500 MB/s with the packages `anycrc` and `blake3`,
and 1 to 10 MB/s without.
"""

import argparse
import contextlib
import glob
import json
import os
import stat
import struct
import uuid
from collections import Counter, defaultdict

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

# --- BLAKE3 and CRC-64/NVME ---------------------------------------------------------------------

try:
    from blake3 import blake3 as _fast_blake3
except ImportError:
    _fast_blake3 = None

try:
    from anycrc import Model as _FastCrc
except ImportError:
    _FastCrc = None

IV = (0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19)
CHUNK_START, CHUNK_END, PARENT, ROOT, KEYED, CONTEXT, MATERIAL = 1, 2, 4, 8, 16, 32, 64
PERMUTATION = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)
LANES = (
    (0, 4, 8, 12),
    (1, 5, 9, 13),
    (2, 6, 10, 14),
    (3, 7, 11, 15),
    (0, 5, 10, 15),
    (1, 6, 11, 12),
    (2, 7, 8, 13),
    (3, 4, 9, 14),
)


def _compress(chain, block, length, counter, flags):
    """The compression function of the BLAKE3 paper, section 2.2; the first half of its output."""
    args = list(struct.unpack("<16I", block.ljust(64, b"\0")))
    v = [*chain, *IV[:4], counter & 0xFFFFFFFF, counter >> 32, length, flags]
    for _ in range(7):
        for lane, (a, b, c, d) in enumerate(LANES):
            for word, left, right in ((args[2 * lane], 16, 12), (args[2 * lane + 1], 8, 7)):
                v[a] = (v[a] + v[b] + word) & 0xFFFFFFFF
                x = v[d] ^ v[a]
                v[d] = (x >> left | x << 32 - left) & 0xFFFFFFFF
                v[c] = (v[c] + v[d]) & 0xFFFFFFFF
                x = v[b] ^ v[c]
                v[b] = (x >> right | x << 32 - right) & 0xFFFFFFFF
        args = [args[position] for position in PERMUTATION]
    return [v[i] ^ v[i + 8] for i in range(8)]


def _subtree(data, key, flags, chunk, root):
    """The chaining value of a subtree whose first chunk has the number `chunk`."""
    if len(data) <= 1024:
        chain = key
        for offset in range(0, max(len(data), 1), 64):
            block = data[offset : offset + 64]
            last = offset + 64 >= len(data)
            own = (CHUNK_START if offset == 0 else 0) | (CHUNK_END | root if last else 0)
            chain = _compress(chain, block, len(block), chunk, flags | own)
        return chain
    chunks = (len(data) - 1) // 1024
    left = 1 << chunks.bit_length() - 1
    halves = _subtree(data[: left * 1024], key, flags, chunk, 0)
    halves += _subtree(data[left * 1024 :], key, flags, chunk + left, 0)
    return _compress(key, struct.pack("<16I", *halves), 64, 0, flags | PARENT | root)


def _slow_blake3(data, key, flags):
    return struct.pack("<8I", *_subtree(bytes(data), key, flags, 0, ROOT))


def keyed_hash(key, data):
    if _fast_blake3:
        return _fast_blake3(data, key=key).digest()
    return _slow_blake3(data, list(struct.unpack("<8I", key)), KEYED)


def derive_key(context, data):
    if _fast_blake3:
        return _fast_blake3(data, derive_key_context=context).digest()
    key = _slow_blake3(context.encode(), list(IV), CONTEXT)
    return _slow_blake3(data, list(struct.unpack("<8I", key)), MATERIAL)


def _crc_tables():
    tables = [[0] * 256 for _ in range(8)]
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x9A6C9329AC4BC9B5 if crc & 1 else 0)
        tables[0][byte] = crc
    for byte in range(256):
        for n in range(1, 8):
            crc = tables[n - 1][byte]
            tables[n][byte] = crc >> 8 ^ tables[0][crc & 255]
    return tables


CRC = _crc_tables()


def _slow_crc64_nvme(data):
    """CRC-64/NVME, eight bytes a step."""
    t0, t1, t2, t3, t4, t5, t6, t7 = CRC
    crc = 0xFFFFFFFFFFFFFFFF
    whole = len(data) // 8
    for word in struct.unpack_from(f"<{whole}Q", data):
        crc ^= word
        crc = (
            t7[crc & 255]
            ^ t6[crc >> 8 & 255]
            ^ t5[crc >> 16 & 255]
            ^ t4[crc >> 24 & 255]
            ^ t3[crc >> 32 & 255]
            ^ t2[crc >> 40 & 255]
            ^ t1[crc >> 48 & 255]
            ^ t0[crc >> 56]
        )
    for byte in data[whole * 8 :]:
        crc = crc >> 8 ^ t0[(crc ^ byte) & 255]
    return crc ^ 0xFFFFFFFFFFFFFFFF


crc64_nvme = _FastCrc("CRC64-NVME").calc if _FastCrc else _slow_crc64_nvme


def self_test():
    """Checks the published test vectors, so that a bug here is not reported as damage."""
    assert crc64_nvme(b"123456789") == _slow_crc64_nvme(b"123456789") == 0xAE8B14860A799888
    data = bytes(i % 251 for i in range(3073))
    key = list(struct.unpack("<8I", b"whats the Elvish word for friend"))
    assert _slow_blake3(b"", list(IV), 0).hex().startswith("af1349b9f5f9a1a6a0404dea36dcc949")
    assert _slow_blake3(data, key, KEYED).hex().startswith("68dede9bef00ba89e43f31a6825f4cf433389fed")


# --- Reading bytes ------------------------------------------------------------------------------


class Damaged(Exception):
    """Data on a drive is invalid."""


class FieldReader:
    """Reads fields sequentially. Raises `Damaged` past the end."""

    def __init__(self, data, offset=0):
        self.data, self.offset = data, offset

    def bytes(self, length):
        end = self.offset + length
        if length < 0 or end > len(self.data):
            raise Damaged("truncated")
        self.offset, result = end, self.data[self.offset : end]
        return bytes(result)

    def number(self, length, order="little"):
        return int.from_bytes(self.bytes(length), order)

    def varint(self):
        value = 0
        for shift in range(0, 70, 7):
            byte = self.number(1)
            value |= (byte & 127) << shift
            if byte < 128:
                return value
        raise Damaged("a varint is too long")

    def length_prefixed(self):
        return self.bytes(self.varint())

    def done(self):
        return self.offset == len(self.data)


def read_file(path):
    """Reads a regular file without following symlinks."""
    file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    with os.fdopen(file, "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise Damaged("not a plain file")
        return file.read()


def format_seq(seq):
    packed, sequence = struct.unpack(">QQ", seq)
    return f"{packed >> 48}.{packed & (1 << 48) - 1}.{sequence}"


def invert(data):
    return bytes(255 - byte for byte in data)


# --- The cluster secret (src/cluster/cluster-state/secret.rs) -------------------------------------------

SHARE_LEN, SHARE_HEADER_LEN, COPY_ID_LEN = 51, 19, 17
# The checksum context and the entry length of each file with shares.
SHARE_FILES = {
    "sarsen.share": ("sarsen shares v1", SHARE_LEN),
    "sarsen.secret": ("sarsen secret copies v1", COPY_ID_LEN + SHARE_HEADER_LEN + SHARE_LEN),
}


def multiply(a, b):
    """In GF(2^8) modulo x^8+x^4+x^3+x^2+1."""
    product = 0
    for bit in range(8):
        product ^= a * (b >> bit & 1)
        a = a << 1 ^ 0x11D * (a >> 7)
    return product


def combine(points):
    """The values at zero of the polynomials through these points, by Lagrange."""
    secret = bytes(32)
    for x, values in points.items():
        weight = 1
        for other in points.keys() - {x}:
            weight = next(q for q in range(256) if multiply(q, other ^ x) == multiply(weight, other))
        secret = bytes(byte ^ multiply(weight, y) for byte, y in zip(secret, values))
    return secret


def read_shares(path, name):
    context, length = SHARE_FILES[name]
    deployment = uuid.UUID(read_identity(path)["deployment"]).bytes
    content = read_file(os.path.join(path, name))
    if derive_key(context, deployment + content[:-32]) != content[-32:]:
        raise Damaged(f"{name} is damaged")
    return [content[offset : offset + length] for offset in range(0, len(content) - 32, length)]


def combine_shares(entries):
    """Combines entries that end with a share and agree before it. Returns each such prefix with its value."""
    groups = defaultdict(dict)
    for entry in entries:
        share = entry[-SHARE_LEN:]
        groups[entry[:-SHARE_LEN], share[1], share[3:SHARE_HEADER_LEN]][share[2]] = share[SHARE_HEADER_LEN:]
    combined = []
    for (prefix, threshold, check), points in groups.items():
        value = combine(dict(list(points.items())[:threshold]))
        if derive_key("sarsen 2026-11-23 cluster secret check v1", value)[:16] == check:
            combined.append(prefix + value)
    return combined


def read_all_shares(paths, name):
    shares = []
    for path in paths:
        with contextlib.suppress(Damaged, OSError):
            shares += read_shares(path, name)
    return shares


def find_copies(paths):
    """Returns each copy that `sarsen.secret` yields on these drives, as kind (1), salt (16) and value (32)."""
    return combine_shares(combine_shares(read_all_shares(paths, "sarsen.secret")))


def list_candidate_secrets(paths, variables):
    directories = [glob.escape(variables["SARSEN_STATE_DIR"])] if "SARSEN_STATE_DIR" in variables else []
    if "HOME" in variables:
        directories.append(os.path.join(glob.escape(variables["HOME"]), ".sarsen/nodes/*/*"))
    for directory in directories:
        for file in glob.glob(os.path.join(directory, "cluster-secret")):
            with contextlib.suppress(OSError, ValueError):
                yield bytes.fromhex(read_file(file).decode())
    yield from combine_shares(read_all_shares(paths, "sarsen.share"))
    password = variables.get("SARSEN_ROOT_PASSWORD")
    for copy in find_copies(paths):
        is_encrypted, salt, value = copy[0], copy[1:COPY_ID_LEN], copy[COPY_ID_LEN:]
        if not is_encrypted:
            yield value
        elif password:
            key = Argon2id(salt=salt, length=32, iterations=3, lanes=1, memory_cost=65536).derive(password.encode())
            yield bytes(a ^ b for a, b in zip(value, key))


def key_material(identity, secret):
    """Returns the input of a drive's keys, or None if it is encrypted with another secret."""
    ids = uuid.UUID(identity["deployment"]).bytes + uuid.UUID(identity["drive"]).bytes
    material = ids + derive_key("sarsen 2026-12-26 drives v1", secret or b"")
    return material if derive_key("sarsen drive key check v2", material)[:16].hex() == identity["check"] else None


def find_secret(paths, variables=os.environ):
    """Returns the cluster secret, or None if it is unavailable."""
    if "SARSEN_CLUSTER_SECRET" in variables:
        return bytes.fromhex(variables["SARSEN_CLUSTER_SECRET"])
    for secret in list_candidate_secrets(paths, variables):
        for path in paths:
            with contextlib.suppress(Damaged, OSError, ValueError, KeyError):
                if key_material(read_identity(path), secret):
                    return secret
    return None


# --- One drive ----------------------------------------------------------------------------------

FORMAT_LEVEL = 9
NEWEST_FORMAT_LEVEL = 10
CHECKSUM_FIELD = b',\n  "checksum": "'
DELETED_ENTRY = None
OBJECT, MARKER, TOMBSTONE = 1, 2, 3
NOWHERE, INLINE, FILE, PARTS = 0, 1, 2, 3
RECORD, FENCE, WATERMARK, FLOOR, DROP, META, DRIVE_STATE, GENERATION = range(1, 9)
FIRST_BATCH = 4096
LOOK_AHEAD = 24 << 20
SLOTS = 1024
META_PREFIX, BUCKET_USAGE_PREFIX, SLOT_USAGE_PREFIX = (bytes(8) + bytes([space]) for space in (9, 10, 12))
LAYOUT_KEY = META_PREFIX + b"store/layout"
# The indices of the usage counters that are compared with the records.
RECOUNTED = BYTES, VERSIONS, MARKERS = 0, 3, 4


class Record:
    """One drive's copy of a version record."""

    def __init__(self, key, value):
        fields = FieldReader(value)
        self.key = key
        self.record_key, self.created_seq, self.seq = key[:-32], invert(key[-32:-16]), invert(key[-16:])
        head = fields.bytes(96)
        (self.kind, self.location, _, _, version, self.k, self.m, self.rotation) = head[:8]
        self.header = head
        # Includes the namespace, in the high 6 bits.
        self.slot = int.from_bytes(head[10:12], "little")
        self.size = int.from_bytes(head[48:56], "little")
        self.data = head[80:96]
        # Identifies the version that a newer record supersedes: the null version, or the one with this `created_seq`.
        self.version = (self.record_key, self.created_seq if version else None)
        self.segment, self.offset = fields.number(8), fields.number(4)
        self.record_len, self.inline_len = fields.number(4), fields.number(4)
        self.files, self.extents, self.frame = (), (), b""


class Extent:
    """A byte range with its own frames, from a record's metadata (src/storage/store/record/metadata.rs)."""

    def __init__(self, fields):
        self.number, self.size = fields.number(2), fields.number(8)
        self.data = fields.bytes(16)
        self.k, self.m, self.rotation, self.location = fields.bytes(4)
        fields.bytes(8 + 16)
        flags = fields.number(1)
        if flags & 1:
            fields.bytes(3)
            fields.bytes(fields.number(4))
        self.salt = fields.bytes(16) if flags & 2 else None
        self.has_crc_frames = bool(flags & 4)

    def frames(self):
        """The stripe and the shard's length of every frame, in order."""
        block = self.size if self.location == INLINE else 1 << 20
        for stripe, offset in enumerate(range(0, self.size, block)):
            yield stripe, -(-min(block, self.size - offset) // self.k)

    def check(self, deployment, position, frames):
        """Returns whether `frames` are valid for the drive at `position`."""
        index = (position + self.rotation) % (self.k + self.m)
        material = deployment + self.data + struct.pack("<I", self.number)
        context = "sarsen shard frames v2" if self.has_crc_frames else "sarsen 2026-11-23 shard frames v1"
        part_key = derive_key(context, material)
        offset = 0
        for stripe, length in self.frames():
            shard = frames[offset + 32 : offset + 32 + length]
            fields = struct.pack("<QIBBB", stripe, length, index, self.k, self.m)
            if self.has_crc_frames:
                crc = struct.pack("<Q", crc64_nvme(shard))
                checksum = crc + keyed_hash(part_key, fields + crc)[:24]
            else:
                checksum = keyed_hash(keyed_hash(part_key, fields), shard)
            if checksum != frames[offset : offset + 32]:
                return False
            offset += 32 + length
        return offset == len(frames)


def extents_of(tail):
    fields = FieldReader(tail)
    if not FORMAT_LEVEL <= fields.number(1) <= NEWEST_FORMAT_LEVEL:
        raise Damaged("unknown metadata format")
    extents = []
    while not fields.done():
        tag, content = fields.number(1), FieldReader(fields.bytes(fields.number(4)))
        while tag == 5 and not content.done():
            extents.append(Extent(content))
    return extents


def read_identity(path):
    text = read_file(os.path.join(path, "sarsen.json"))
    body, found, rest = text.rpartition(CHECKSUM_FIELD)
    checksum = derive_key("sarsen drive identity v1", body).hex().encode()
    if not found or rest != checksum + b'"\n}\n':
        raise Damaged("sarsen.json is damaged")
    identity = json.loads(text)
    if identity.get("level", 0) < FORMAT_LEVEL:
        raise Damaged("the drive was written by an earlier development build")
    return identity


class Drive:
    """The contents of one drive and the damage found in them."""

    def __init__(self, path, secret):
        self.path, self.damage, self.records, self.generations = path, [], {}, {}
        self.segments, self.layout = {}, None
        identity = read_identity(path)
        self.derive_keys(identity, secret)
        index = os.path.join(path, "index")
        if link := identity.get("metadata"):
            index = os.path.join(link["path"], identity["drive"])
        self.runs_dir = os.path.join(index, "runs")
        for name in SHARE_FILES:
            if os.path.exists(os.path.join(path, name)):
                self.guard("secret share", read_shares, path, name)
        self.table, self.tail = {}, {}
        manifest = self.read_manifest()
        if manifest:
            self.read_log(manifest)
            for run in reversed(manifest["runs"]):
                self.guard(f"run {run['id']:016x}", self.read_run, run)
            if not self.damage and not manifest["rebuilding"]:
                self.guard("usage counters", check_usage, self.table, manifest)
        self.table.update(self.tail)
        for key, value in sorted(self.table.items()):
            if value is not DELETED_ENTRY:
                self.guard(f"entry {key.hex()}", self.read_entry, key, value)

    def guard(self, label, read, *arguments):
        try:
            return read(*arguments)
        except (Damaged, OSError, ValueError, IndexError, struct.error) as error:
            self.damage.append(f"{label}: {error}")
            return None

    def file(self, *names):
        return read_file(os.path.join(self.path, *names))

    def derive_keys(self, identity, secret):
        self.deployment = uuid.UUID(identity["deployment"]).bytes
        self.id = uuid.UUID(identity["drive"]).bytes
        self.number, self.is_standalone = identity["number"], identity["standalone"]
        self.material = key_material(identity, secret)
        if not self.material:
            raise Damaged("the drive is encrypted and the cluster secret is unavailable")
        self.cipher = algorithms.AES(self.key("sarsen drive stream v2"))

    def key(self, context):
        return derive_key(context, self.material)

    def decrypt(self, key, data, mac_len, clear=0, position=b""):
        """Decrypts and verifies data that ends with its MAC. The first `clear` bytes are plaintext."""
        data, mac = bytes(data[:-mac_len]), bytes(data[-mac_len:])
        data = data[:clear] + Cipher(self.cipher, modes.CTR(mac[:16])).decryptor().update(data[clear:])
        if keyed_hash(key, data + position)[:mac_len] != mac:
            raise Damaged("checksum mismatch")
        return data

    def decrypt_name(self, context, ciphertext):
        return self.decrypt(self.key(context), ciphertext, 16)

    def decrypt_record(self, entry):
        """Decrypts a log record, starting at its length fields."""
        return FieldReader(self.decrypt(self.key("sarsen drive log row v1"), entry[24:], 32, clear=16))

    # The manifest

    def read_manifest(self):
        names = [name for name in os.listdir(os.path.join(self.path, "index")) if name.startswith("MANIFEST-")]
        for name in sorted(names, reverse=True):
            manifest = self.guard(name, self.parse_manifest, name)
            if manifest:
                return manifest
        self.damage.append("no manifest can be read")
        return None

    def parse_manifest(self, name):
        fields = FieldReader(self.decrypt(self.key("sarsen drive manifest v1"), self.file("index", name), 32, clear=8))
        if fields.bytes(8) != b"sarsenm1" or name != f"MANIFEST-{fields.number(8):016x}":
            raise Damaged("wrong magic or manifest number")
        rebuilding, _ = fields.number(8), fields.number(8)
        begin = [fields.number(8) for _ in range(4)]
        fields.bytes(16 * 8)
        for length in (10, 10, 26, 32, 18):
            fields.bytes(length * fields.number(4))
        runs = []
        for _ in range(fields.number(4)):
            run = {field: fields.number(8) for field in ("id", "entries", "marks", "bytes")}
            runs.append({**run, "first": fields.length_prefixed(), "last": fields.length_prefixed()})
        if not fields.done():
            raise Damaged("trailing bytes")
        return {"begin": begin, "runs": runs, "rebuilding": rebuilding}

    # Runs

    def read_run(self, run):
        data = read_file(os.path.join(self.runs_dir, f"{run['id']:016x}.run"))
        number = struct.pack("<Q", run["id"])
        root = self.key("sarsen drive index run v1")
        key = keyed_hash(root, b"run." + number)
        label = f"run {run['id']:016x}"

        def section(begin, length, code, position):
            return self.decrypt(key, data[begin : begin + length], 16, position=struct.pack("<BQ", code, position))

        footer = FieldReader(section(len(data) - 80, 80, 4, 0))
        if footer.bytes(8) != b"sarsenr1":
            raise Damaged("not a run")
        stored = [footer.number(8) for _ in range(7)]
        blocks, filter_at, filter_len, index_len = stored[3:]
        if stored[:3] != [run["id"], run["entries"], run["marks"]] or len(data) != run["bytes"]:
            raise Damaged("run does not match the manifest")
        if filter_at + filter_len + index_len + 80 != len(data):
            raise Damaged("section lengths do not match the file size")
        index = FieldReader(section(filter_at + filter_len, index_len, 3, 0))
        if (index.length_prefixed(), index.length_prefixed()) != (run["first"], run["last"]):
            raise Damaged("key range does not match the manifest")
        lines = self.guard(f"{label} filter", section, filter_at, filter_len, 2, 0)
        filter_key = keyed_hash(root, b"filter")
        offset, entries, before = 0, 0, None
        for position in range(blocks):
            index.length_prefixed()
            length = index.varint()
            body = self.guard(label, section, offset, length, 1, position)
            offset += length
            if body is None:
                continue
            for entry_key, value in block_entries(body):
                if before is not None and entry_key <= before:
                    raise Damaged("entries are out of order")
                before, entries = entry_key, entries + 1
                if lines is not None and not filter_has(lines, filter_key, entry_key):
                    self.damage.append(f"{label}: the filter lacks {entry_key.hex()}")
                self.table[entry_key] = value
        if offset != filter_at or not index.done():
            raise Damaged("index does not match the blocks")

    # The log

    def segment(self, number):
        if number not in self.segments:
            self.segments[number] = self.file("index", "log", f"{number:016x}.log")
        return self.segments[number]

    def read_log(self, manifest):
        number, offset, batch, chain = manifest["begin"]
        names = os.listdir(os.path.join(self.path, "index", "log"))
        numbers = sorted(int(name[:16], 16) for name in names if name.endswith(".log"))
        numbers = [known for known in numbers if known >= number]
        state = {"next": batch, "chain": chain}
        if not numbers or numbers[0] != number:
            if (number, offset, batch) != (1, FIRST_BATCH, 1) or numbers:
                self.damage.append("the log's tail is missing")
        for known in numbers:
            begin = offset if known == number else FIRST_BATCH
            self.guard(f"segment {known:016x}", self.read_segment, known, begin, state)

    def read_segment(self, number, offset, state):
        data = memoryview(self.segment(number))
        header = FieldReader(data[:4096])
        if crc64_nvme(data[:4088]) != int.from_bytes(data[4088:4096], "little"):
            raise Damaged("header checksum mismatch")
        if header.bytes(8) != b"sarsens1" or header.bytes(16) != self.id:
            raise Damaged("not a segment of this drive")
        stored, nonce, length = (header.number(8) for _ in range(3))
        if (stored, length) != (number, len(data)):
            raise Damaged("wrong segment number or length")
        gap = None
        while offset + 256 <= len(data) and (gap is None or offset < gap + LOOK_AHEAD):
            batch = parse_batch(data, offset, self.id, nonce)
            if batch is None or batch["number"] < state["next"]:
                gap, offset = (offset if gap is None else gap), offset + 4096
                continue
            if gap is not None or batch["chain"] != state["chain"]:
                self.damage.append(f"segment {number:016x}: a batch before {batch['number']} is damaged")
            self.apply(number, offset + 256, batch["body"])
            state.update(next=batch["number"] + 1, chain=batch["crc"])
            gap, start, offset = None, offset, offset + batch["length"]
            if self.is_standalone and data[offset : offset + 4096] == parity_of(data[start:offset]):
                offset += 4096

    def apply(self, segment, base, body):
        fields = FieldReader(body)
        while not fields.done():
            offset = fields.offset
            kind = fields.number(4)
            entry = FieldReader(fields.bytes(fields.number(4) - 8))
            if kind == RECORD:
                entry.bytes(16)
                key_len, files, tail, inline = (entry.number(4) for _ in range(4))
                record_len = 168 + key_len + 16 * files + tail + 32
                entry = self.decrypt_record(body[offset : offset + record_len])
                _, created_seq, seq, head = (entry.bytes(length) for length in (16, 16, 16, 96))
                key = entry.bytes(key_len) + invert(created_seq) + invert(seq)
                position = struct.pack("<QIIII", segment, base + offset, record_len, inline, 0)
                self.tail[key] = head + position
            elif kind == DROP:
                entry.bytes(12)
                self.tail[self.decrypt_name("sarsen drive log drop v2", entry.bytes(entry.number(4)))] = DELETED_ENTRY
            elif kind == META:
                key_len, value_len = entry.number(4), entry.number(4)
                if META_PREFIX + entry.bytes(key_len) == LAYOUT_KEY:
                    value = self.decrypt_name("sarsen drive log value v2", entry.bytes(value_len))
                    self.tail[LAYOUT_KEY] = b"\x10" + value
            elif kind == GENERATION:
                key, generation = bytes(8) + b"\x08" + entry.bytes(16), entry.bytes(4)
                gone = generation == b"\xff" * 4
                self.tail[key] = DELETED_ENTRY if gone else b"\x11" + generation

    # Records and shards

    def read_entry(self, key, value):
        if key[:8] != bytes(8):
            record = Record(key, value)
            self.guard(f"record {name_of(record)}", self.read_record, record)
        elif key[8] == 8:
            self.generations[key[9:]] = int.from_bytes(value[1:], "little")
        elif key == LAYOUT_KEY:
            self.layout = json.loads(value[1:])

    def read_record(self, record):
        segment = memoryview(self.segment(record.segment))
        fields = self.decrypt_record(segment[record.offset : record.offset + record.record_len])
        key_len, files, tail, inline = (fields.number(4) for _ in range(4))
        seqs, head = (fields.bytes(16), fields.bytes(16)), fields.bytes(96)
        name = fields.bytes(key_len)
        if (name, seqs, head, inline) != (
            record.record_key,
            (record.created_seq, record.seq),
            record.header,
            record.inline_len,
        ):
            raise Damaged("record does not match the index")
        record.files = tuple(fields.bytes(16) for _ in range(files))
        record.metadata = fields.bytes(tail)
        end = record.offset + record.record_len
        record.frame = bytes(segment[end : end + inline])
        if record.location != NOWHERE:
            record.extents = extents_of(record.metadata)
        self.records[record.key] = record

    def has_shards(self, record, position):
        """Returns whether this drive has valid shards of the record for a position in its row."""
        good = [self.has_extent(record, extent, position) for extent in record.extents]
        return all(good)

    def has_extent(self, record, extent, position):
        if extent.location == INLINE:
            return extent.check(self.deployment, position, record.frame)
        label = f"shard of {name_of(record)}"
        frames = self.guard(label, self.read_shard, record, extent.data)
        if frames is None:
            return False
        if extent.check(self.deployment, position, frames):
            return True
        self.damage.append(f"{label}: a frame is damaged")
        return False

    def shard_name(self, data):
        return f"{uuid.UUID(bytes=data)}.{self.generations.get(data, 0)}"

    def read_shard(self, record, data):
        content = self.file("shards", f"{data[0]:02x}", self.shard_name(data))
        if derive_key("sarsen shard file header v1", content[:4064]) != content[4064:4096]:
            raise Damaged("header checksum mismatch")
        fields = FieldReader(content)
        if fields.bytes(8) != b"SARSENSH" or fields.number(2, "big") != 1:
            raise Damaged("not a shard file")
        key_len = fields.number(2, "big")
        if (fields.bytes(16), fields.bytes(16), fields.bytes(16)) != (self.deployment, self.id, data):
            raise Damaged("shard ID mismatch")
        length = fields.number(8, "big")
        if (
            self.decrypt_name("sarsen shard file register v2", fields.bytes(key_len)) != record.record_key
            and record.location != PARTS
        ):
            raise Damaged("shard belongs to another key")
        if length != len(content) - 4096:
            raise Damaged("length does not match the header")
        return content[4096:]

    def orphans(self):
        """Returns the shard files that no record references."""
        found = set()
        for fan_out in range(256):
            found.update(os.listdir(os.path.join(self.path, "shards", f"{fan_out:02x}")))
        return sorted(found - {self.shard_name(data) for record in self.records.values() for data in record.files})

    def read_default_shape(self):
        """Returns the number of drives and the width in the registry, or None if it is unreadable."""
        with contextlib.suppress(Damaged, OSError, ValueError, KeyError):
            registry = json.loads(self.file("sarsen.registry"))
            return len(registry["drives"]), registry["code"]["width"]
        return None


def read_counters(table, prefix):
    """Returns the usage counters in one key space, by bucket ID, slot and index."""
    counters = Counter()
    for key, value in table.items():
        if key.startswith(prefix) and value is not DELETED_ENTRY and value[0] == 0x15:
            fields = FieldReader(value, 1)
            bucket, slot, bitmap = key[9:17], int.from_bytes(key[17:], "big"), fields.varint()
            counters.update({(bucket, slot, index): fields.varint() for index in range(64) if bitmap >> index & 1})
    return counters


def count_usage(table):
    """Computes the `RECOUNTED` counters of each slot from the records, in the form of `read_counters`."""
    records = [Record(key, value) for key, value in table.items() if any(key[:8]) and value is not DELETED_ENTRY]
    newest = {record.version: record for record in sorted(records, key=lambda record: record.seq)}
    counters = Counter()
    for record in newest.values():
        bucket, is_object_key, slot = record.key[:8], record.key[8] == 1, record.slot
        if record.kind != TOMBSTONE:
            shard = 0 if record.location == NOWHERE else -(-record.size // record.k)
            counters[bytes(8), slot, BYTES] += record.record_len + 180 + shard
        if is_object_key and record.kind == OBJECT:
            counters[bucket, slot, BYTES] += record.size
            counters[bucket, slot, VERSIONS] += record.version[1] is not None
        elif is_object_key and record.kind == MARKER:
            counters[bucket, slot, MARKERS] += 1
    return counters


def check_usage(table, manifest):
    """Raises `Damaged` if the runs have usage counters that are stamped as exact, but are wrong."""
    if table.get(BUCKET_USAGE_PREFIX + bytes(8)) != struct.pack("<BBQQB", 0x13, 2, *manifest["begin"][2:], 3):
        return
    stored, counted, sums = read_counters(table, SLOT_USAGE_PREFIX), count_usage(table), Counter()
    for key in sorted(stored | counted):
        bucket, slot, index = key
        if index in RECOUNTED and stored[key] != counted[key]:
            raise Damaged(f"counter {index} of bucket {bucket.hex()}, slot {slot} is {stored[key]}, not {counted[key]}")
        if any(bucket):
            sums[bucket, 0, index] += stored[key]
    if sums != read_counters(table, BUCKET_USAGE_PREFIX):
        raise Damaged("the counters of a bucket are not the sum of its slots")


def block_entries(body):
    restarts = int.from_bytes(body[-4:], "little")
    end = len(body) - 4 - 4 * restarts
    fields, key = FieldReader(body[:end]), b""
    while not fields.done():
        shared, own, value = fields.varint(), fields.varint(), fields.varint()
        key = key[:shared] + fields.bytes(own)
        yield key, DELETED_ENTRY if value == 0 else fields.bytes(value - 1)


def filter_has(lines, filter_key, key):
    record_key = key[:-32] if len(key) > 32 else key
    position, bits = struct.unpack_from("<QQ", keyed_hash(filter_key, record_key))
    count = len(lines) // 64
    line = position * count >> 64
    whole = int.from_bytes(lines[line * 64 : line * 64 + 64], "little")
    return all(whole >> (bits >> 9 * i & 511) & 1 for i in range(6))


def parity_of(batch):
    """The block that follows a batch on a standalone drive."""
    parity = (1 << 8 * 4096) - 1
    for offset in range(0, len(batch), 4096):
        parity ^= int.from_bytes(batch[offset : offset + 4096], "little")
    return parity.to_bytes(4096, "little")


def parse_batch(data, offset, drive, nonce):
    """Returns the batch at `offset`, or None unless it is intact and belongs to this drive and segment."""
    fields = FieldReader(data[offset : offset + 256])
    if fields.bytes(8) != b"sarsenb1" or fields.bytes(16) != drive or fields.number(8) != nonce:
        return None
    number, chain = fields.number(8), fields.number(8)
    length, body = fields.number(4), fields.number(4)
    batch = bytes(data[offset : offset + length])
    crc = int.from_bytes(batch[248:256], "little")
    if len(batch) != length or length < 256 + body or crc64_nvme(batch[:248] + batch[256:]) != crc:
        return None
    return {"number": number, "chain": chain, "length": length, "crc": crc, "body": batch[256 : 256 + body]}


# --- All drives ---------------------------------------------------------------------------------


def name_of(record):
    bucket, space, name = int.from_bytes(record.record_key[:8], "big"), record.record_key[8], record.record_key[9:]
    key, _, rest = name.partition(b"\0")
    space = {1: "object", 2: "upload", 3: "part"}.get(space, str(space))
    part = f" {rest.hex()}" if rest else ""
    text = key.decode("utf-8", "replace")
    return f"{space} {bucket:016x}/{text!r}{part} created_seq {format_seq(record.created_seq)} seq {format_seq(record.seq)}"


def find_rows(members):
    """Returns the rows of the namespaces in use by stored slot number, given drives of one deployment."""
    if layouts := [drive.layout for drive in members if drive.layout]:
        newest, rows = max(layouts, key=lambda layout: layout["revision"]), {}
        for table in filter(None, (newest, newest.get("previous"))):
            distinct, indices = table["rows"]
            rows.update(enumerate((distinct[index] for index in indices), table.get("namespace", 0) * SLOTS))
        return rows
    shapes = filter(None, (drive.read_default_shape() for drive in members))
    count, width = min(shapes, default=(len(members), len(members)))
    return {slot: {"drives": [(slot * width + position) % count for position in range(width)]} for slot in range(SLOTS)}


def list_moving_drives(row):
    """Returns the targets, sources and released drives of a row."""
    targets = [target for _, _, target in row.get("moves", [])]
    sources = [source for arrival in row.get("arrivals", {}).values() for source in arrival["sources"]]
    return [int(drive) for drive in (*targets, *sources, *row.get("released", {}))]


def check_records(drives):
    """Yields a result for each record in its row, and adds misplaced records to the damage of their drive."""
    by_deployment = defaultdict(list)
    for drive in drives:
        by_deployment[drive.deployment].append(drive)
    for members in by_deployment.values():
        rows, copies = find_rows(members), defaultdict(list)
        last_namespace = max((drive.layout or {}).get("last_namespace", 0) for drive in members)
        for drive in members:
            for key, record in drive.records.items():
                if not (row := rows.get(record.slot)):
                    # Records of an earlier width remain until the drive purges their namespace.
                    if record.slot // SLOTS > last_namespace:
                        drive.damage.append(f"record {name_of(record)}: no layout has its namespace")
                elif drive.number in row["drives"]:
                    copies[key].append((drive, record))
                elif drive.number not in list_moving_drives(row):
                    drive.damage.append(f"record {name_of(record)}: the drive is not in the row of slot {record.slot}")
        newest = {}
        for key, replicas in copies.items():
            version = replicas[0][1].version
            newest[version] = min(newest.get(version, key), key)
        for key, replicas in sorted(copies.items()):
            yield check_record(replicas, rows, replaced=newest[replicas[0][1].version] != key)


def check_record(replicas, rows, replaced):
    record = replicas[0][1]
    kinds = {OBJECT: "object", MARKER: "marker", TOMBSTONE: "tombstone"}
    placed = {NOWHERE: "nowhere", INLINE: "inline", FILE: "file", PARTS: "parts"}
    matching = [
        (drive, copy)
        for drive, copy in replicas
        if (copy.header, copy.files, copy.metadata) == (record.header, record.files, record.metadata)
    ]
    shards = sum(drive.has_shards(copy, rows[record.slot]["drives"].index(drive.number)) for drive, copy in matching)
    drives = record.k + record.m
    return {
        "record": name_of(record),
        "kind": kinds.get(record.kind, "unknown"),
        "placed": placed.get(record.location, "unknown"),
        "size": record.size,
        "drives": drives,
        "records": len(matching),
        "shards": shards,
        "needs": record.k if record.extents else 1,
        "healthy": shards == drives and len(replicas) == drives,
        "superseded": replaced,
    }


def open_drives(paths):
    drives, errors, secret = [], [], find_secret(paths)
    for path in paths:
        try:
            drives.append(Drive(path, secret))
        except (Damaged, OSError, ValueError, KeyError) as error:
            errors.append(f"{path}: {error}")
    return drives, errors


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("drives", nargs="+", metavar="DRIVE")
    parser.add_argument("--all", action="store_true", help="also print healthy and superseded records")
    parser.add_argument("--json", action="store_true", help="print one JSON document")
    options = parser.parse_args()
    self_test()
    drives, damage = open_drives(options.drives)
    findings = list(check_records(drives))
    for drive in drives:
        damage += [f"{drive.path}: {line}" for line in drive.damage]
    orphans = {drive.path: drive.orphans() for drive in drives}
    live = [record for record in findings if not record["superseded"]]
    healthy = sum(record["healthy"] for record in live)
    lost = sum(record["shards"] < record["needs"] for record in live)
    totals = {
        "records": len(live),
        "healthy": healthy,
        "lost": lost,
        "superseded": len(findings) - len(live),
        "orphans": sum(map(len, orphans.values())),
        "damage": len(damage),
    }
    if options.json:
        records = findings if options.all else [record for record in live if not record["healthy"]]
        print(json.dumps({"records": records, "damage": damage, "orphans": orphans, "sums": totals}, indent=1))
    else:
        for record in findings:
            if options.all or not (record["healthy"] or record["superseded"]):
                state = "healthy" if record["healthy"] else "LOST" if record["shards"] < record["needs"] else "degraded"
                state = "superseded" if record["superseded"] else state
                print(
                    f"{state}: {record['record']}: {record['kind']} {record['placed']} {record['size']} bytes: "
                    f"records {record['records']}/{record['drives']}, shards {record['shards']}/{record['drives']}"
                )
        for line in damage:
            print(f"damaged: {line}")
        for path, names in orphans.items():
            for name in names:
                print(f"orphan: {path}: {name}")
        print(", ".join(f"{name} {count}" for name, count in totals.items()))
    return 0 if healthy == len(live) and not damage else 1
