"""A random history of objects, settings and identities on a real MinIO, and what a server makes of it."""

import base64
import contextlib
import hashlib
import json

from botocore.exceptions import ClientError

from harness import KIB, MIB, SECRET, USER
from harness.admin_api import admin_request
from harness.bucket_model import BucketModel
from harness.lifecycle import put_rules, rule
from harness.migration import UNTIL, inventory, list_versions
from harness.minio import KMS_KEY_NAME
from harness.multipart import PART, complete_upload, create_upload, upload_parts
from harness.rights import NO_VERSION

COMPRESSED_TYPE = "text/x-compressed"
COMPRESSION = {
    "MINIO_COMPRESSION_ENABLE": "on",
    "MINIO_COMPRESSION_MIME_TYPES": COMPRESSED_TYPE,
    "MINIO_COMPRESSION_ALLOW_ENCRYPTION": "on",
}
# Around MinIO's limits for compression, an encrypted package, inline data and an erasure block.
SIZES = [0, 1, 9, 4 * KIB, 4 * KIB + 1, 40_000, 64 * KIB, 128 * KIB, 256 * KIB + 1, MIB - 1, MIB, 2 * MIB + 3]
ENCRYPTIONS = [
    {},
    {},
    {"ServerSideEncryption": "AES256"},
    {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": KMS_KEY_NAME},
]
HEADERS = {"CacheControl": "no-store", "ContentDisposition": "inline", "ContentLanguage": "de", "Expires": UNTIL}
KINDS = ["versioned", "locked", "toggled"]
USERS, GROUPS, POLICIES = ["ann", "ben", "cem", "dia"], ["red", "blue"], ["one", "two", "three"]
ACTIONS = ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:GetObjectTagging", "s3:ListBucket"]
OTHER_SECRET = "another-secret-key"


def connect(server):
    """Returns a client that also sends the `Content-MD5` which older releases of MinIO require."""

    def add_md5(request, **_):
        if isinstance(request.body, bytes) and "Content-MD5" not in request.headers:
            request.headers["Content-MD5"] = base64.b64encode(hashlib.md5(request.body).digest()).decode()

    s3 = server.client(request_checksum_calculation="when_required")
    s3.meta.events.register("before-sign.s3", add_md5)
    return s3


class StorageModel(BucketModel):
    """Writes objects in each of the forms in which MinIO stores them."""

    def content(self, size):
        """Returns bytes that compress well, or not at all."""
        period = self.rng.choice([1009, size or 1])
        return (self.rng.randbytes(period) * (size // period + 1))[:size]

    def new_object(self):
        (_, metadata, tags), options = super().new_object()
        options |= self.rng.choice(ENCRYPTIONS) | self.rng.choice([{}, HEADERS])
        options |= self.rng.choice([{}, {"ContentType": COMPRESSED_TYPE}])
        options |= self.rng.choice([{}, {}, {"ChecksumAlgorithm": "CRC32"}, {"ChecksumAlgorithm": "SHA256"}])
        return (self.content(self.rng.choice(SIZES)), metadata, tags), options

    def multipart(self, s3, key, _):
        (last, *attributes), options = self.new_object()
        pieces = [self.content(PART + self.rng.randrange(3))] * (self.rng.random() < 0.3) + [last or b"x"]
        step = self.rng.choice([1, 1, 3])
        parts = {step * number: piece for number, piece in enumerate(pieces, 1)}
        checksum = {name: options[name] for name in options if name == "ChecksumAlgorithm"}
        upload = create_upload(s3, self.name, key, **options)
        uploaded = upload_parts(s3, self.name, key, upload, parts, **checksum)
        self.add(key, complete_upload(s3, self.name, key, upload, uploaded), b"".join(pieces), *attributes)

    def create(self, s3):
        super().create(s3)
        for key in ("private/probe", "public/probe"):
            s3.put_object(Bucket=self.name, Key=key, Body=b"probe")
        (data, *_), self.replaced = self.new_object()
        # MinIO 2024.02 can fail to return the tags of an object that was copied onto itself.
        self.replaced.pop("Tagging", None)
        s3.put_object(Bucket=self.name, Key="replaced", Body=data, **self.replaced)

    def replace_metadata(self, s3):
        """Copies an object onto itself, for which MinIO can keep its shards."""
        # With another content type, MinIO can forget that the data is compressed.
        options = self.replaced | {"Metadata": {"n": "replaced"}, "MetadataDirective": "REPLACE"}
        options.pop("ChecksumAlgorithm", None)
        s3.copy_object(Bucket=self.name, Key="replaced", CopySource=f"{self.name}/replaced", **options)


class History:
    """Changes the MinIO behind the alias `old` of `client`."""

    def __init__(self, client, rng):
        self.client, self.rng, self.s3 = client, rng, connect(client.old)
        self.models, self.access_keys = [], []

    def start(self):
        for kind in [*KINDS, "versioned"]:
            self.add_bucket(kind)
        for name in POLICIES:
            self.put_policy(name)
        for name in USERS:
            self.admin("user", "add", "old", name, SECRET)
            self.admin("policy", "attach", "old", self.rng.choice([*POLICIES, "readwrite"]), "--user", name)
        for name in GROUPS:
            self.admin("group", "add", "old", name, *self.rng.sample(USERS, 2))
            self.admin("policy", "attach", "old", self.rng.choice(POLICIES), "--group", name)
        for parent in (USER, *self.rng.sample(USERS, 2)):
            self.add_access_key(parent)
        self.run()

    def finish(self):
        """Continues the history, in which a bucket is now deleted and perhaps created again."""
        self.client("rb", "--force", f"old/{self.models.pop().name}")
        self.add_bucket("toggled", self.rng.choice([None, "late"]))
        self.run()
        for model in self.models:
            model.replace_metadata(self.s3)
        retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": self.rng.randrange(1, 99)}}
        self.s3.put_object_lock_configuration(
            Bucket=self.models[KINDS.index("locked")].name,
            ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": retention},
        )

    def add_bucket(self, kind, name=None):
        model = StorageModel(name or f"bucket-{len(self.models)}", self.rng, kind)
        model.create(self.s3)
        self.models.append(model)

    def run(self):
        for model in self.models:
            for _ in range(3):
                self.change_setting(model.name)
                model.run(self.s3, 8)
        for _ in range(10):
            self.change_identity()

    def change_setting(self, bucket):
        s3, number = self.s3, self.rng.randrange(100, 999)
        public = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"]}
        policy = {"Version": "2012-10-17", "Statement": [{**public, "Resource": [f"arn:aws:s3:::{bucket}/public/*"]}]}
        encryption = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
        changes = [
            lambda: s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "n", "Value": str(number)}]}),
            lambda: s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(policy)),
            lambda: s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=encryption),
            lambda: put_rules(s3, bucket, rule("old", {"Prefix": "d/"}, Expiration={"Days": number})),
            lambda: self.client("quota", "set", f"old/{bucket}", "--size", f"{number}GiB"),
        ]
        removals = [s3.delete_bucket_tagging, s3.delete_bucket_policy, s3.delete_bucket_lifecycle]
        self.rng.choice(changes)()
        if self.rng.random() < 0.4:
            self.rng.choice(removals)(Bucket=bucket)

    def admin(self, *arguments):
        self.client("admin", *arguments)

    def write_policy(self):
        """Writes a random policy, and returns the name of its file."""

        def statement(effect, count):
            buckets = self.rng.sample([model.name for model in self.models], count)
            resources = [f"arn:aws:s3:::{bucket}{suffix}" for bucket in buckets for suffix in ("", "/*")]
            return {"Effect": effect, "Action": self.rng.sample(ACTIONS, count), "Resource": resources}

        statements = [statement("Allow", 3), statement(self.rng.choice(["Allow", "Deny"]), 1)]
        (self.client.home / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        return "policy.json"

    def put_policy(self, name):
        self.admin("policy", "create", "old", name, self.write_policy())

    def add_access_key(self, parent):
        """Fails without effect if the parent has been removed."""
        self.access_keys.append(f"access-key-{len(self.access_keys)}")
        flags = ["--access-key", self.access_keys[-1], "--secret-key", SECRET]
        flags += self.rng.choice([[], ["--policy", self.write_policy()]])
        self.client.run("admin", "user", "svcacct", "add", "old", parent, *flags)

    def change_identity(self):
        user, group, policy, key = map(self.rng.choice, (USERS, GROUPS, POLICIES, self.access_keys))
        commands = [
            f"user add old {user} {self.rng.choice([SECRET, OTHER_SECRET])}",
            f"user {self.rng.choice(['disable', 'enable', 'remove'])} old {user}",
            f"group {self.rng.choice(['add', 'remove'])} old {group} {user}",
            f"policy {self.rng.choice(['attach', 'detach'])} old {policy} --user {user}",
            f"policy {self.rng.choice(['attach', 'detach'])} old {policy} --group {group}",
            f"policy create old {policy} {self.write_policy()}",
            f"user svcacct {self.rng.choice(['disable', 'enable', 'remove'])} old {key}",
            f"user svcacct edit old {key} --secret-key {OTHER_SECRET}",
        ]
        if self.rng.random() < 0.15:
            self.add_access_key(user)
        else:
            # MinIO rejects what the history has made impossible, such as disabling a removed user.
            self.client.run("admin", *self.rng.choice(commands).split())

    def describe(self, server):
        """Returns all that `server` serves: versions, bucket settings, and the rights of each credential."""
        found, s3 = inventory(server), server.client()
        for bucket in (model.name for model in self.models):
            found[f"settings of {bucket}"] = bucket_settings(server, s3, bucket)
            found[f"anonymous in {bucket}"] = [
                server.raw_request("GET", f"/{bucket}/{key}")[0] for key in ("", "private/probe", "public/probe")
            ]
        for name in [*USERS, *self.access_keys]:
            for secret in (SECRET, OTHER_SECRET):
                found[f"rights of {name} with {secret}"] = self.find_allowed(server, name, secret)
        return found

    def find_allowed(self, server, user, secret):
        """Returns the requests that a credential may send. None of them changes an object."""
        requests = [("GET", "/minio/admin/v3/list-users", "")]
        for bucket in (model.name for model in self.models):
            probe = f"/{bucket}/private/probe"
            requests += [("GET", f"/{bucket}", query) for query in ("list-type=2", "versions", "versioning")]
            requests += [("GET", probe, ""), ("GET", probe, "tagging"), ("POST", probe, "uploads")]
            requests += [("DELETE", f"/{bucket}/absent", f"versionId={NO_VERSION}")]
        allowed = []
        for method, path, query in requests:
            status, _, text = server.signed_request(method, path, query=query, user=user, secret=secret)
            assert status < 500, (method, path, query, text)
            if status != 403:
                allowed.append(f"{method} {path}?{query}")
        return allowed


def bucket_settings(server, s3, bucket):
    quota = admin_request(server, "GET", "get-bucket-quota", query=f"bucket={bucket}")
    found = {"quota": quota.get("size") or quota.get("quota") or 0}
    for name, select in {
        "bucket_versioning": lambda it: it.get("Status"),
        "bucket_tagging": lambda it: it["TagSet"],
        "object_lock_configuration": lambda it: it["ObjectLockConfiguration"],
        "bucket_lifecycle_configuration": lambda it: it["Rules"],
    }.items():
        with contextlib.suppress(ClientError):
            found[name] = select(getattr(s3, f"get_{name}")(Bucket=bucket))
    # Sarsen reports its default encryption for every bucket, but exports only what was set.
    exported = admin_request(server, "GET", "export-bucket-metadata", query=f"bucket={bucket}")
    return found | {"encryption": b"bucket-encryption.xml" in exported}


def optional_attributes(server, buckets):
    """Returns the encryption, checksum and first part of each version. Sarsen may add to those of MinIO."""
    s3, found = server.client(), {}
    for bucket in buckets:
        for key, version, _, _, etag in list_versions(server, bucket):
            if not etag:
                continue
            target = {"Bucket": bucket, "Key": key, "VersionId": version}
            head = s3.head_object(**target, ChecksumMode="ENABLED")
            for name in ("ServerSideEncryption", "ChecksumCRC32", "ChecksumSHA256"):
                # MinIO gives the copy of a multipart upload the checksum of parts that it does not have.
                if name in head and ("-" in etag or "-" not in head[name]):
                    found[f"{name} of {bucket}/{key}@{version}"] = head[name].partition("-")[0]
            if "-" in etag:
                found[f"first part of {bucket}/{key}@{version}"] = s3.head_object(**target, PartNumber=1)[
                    "ContentLength"
                ]
    return found
