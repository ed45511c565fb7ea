"""Random operations on a bucket, and the history that every copy of it must have."""

import datetime
from dataclasses import dataclass, field

from botocore.exceptions import ClientError

from harness.lifecycle import put_rules, rule
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.replication import listing, set_hold, set_tags
from harness.s3 import get_tags, set_versioning

KEYS = ["a", "a-b", "a.b/c", "d/e f+%", "ü"]
# Only `expire` writes this key.
EXPIRING_KEY = "expiring"


@dataclass
class Version:
    """A version, or a delete marker if it has no data."""

    id: str
    data: bytes | None
    metadata: dict
    tags: dict
    hold: bool = False
    year: int | None = None
    # The sites on which a lifecycle rule removes it.
    expired_on: list = field(default_factory=list)


class BucketModel:
    """`kind` is `versioned`, `locked`, or `toggled` for a bucket whose versioning changes."""

    def __init__(self, name, rng, kind):
        self.name, self.rng, self.kind, self.versioning = name, rng, kind, None
        self.keys, self.log = {key: [] for key in [*KEYS, EXPIRING_KEY]}, []
        # MinIO does not replicate a bypass of the retention.
        self.may_bypass = True

    def create(self, s3):
        s3.create_bucket(Bucket=self.name, ObjectLockEnabledForBucket=self.kind == "locked")
        if self.kind != "toggled":
            self.versioning = "Enabled"
            set_versioning(s3, self.name, self.versioning)

    def run(self, s3, count):
        on_keys = [self.put] * 3 + [self.multipart, self.delete, self.delete]
        on_objects = [self.copy, self.tag, self.untag] + [self.hold, self.retain] * (self.kind == "locked")
        for _ in range(count):
            key = self.rng.choice(KEYS)
            version = self.rng.choice(self.keys[key] or [None])
            choices = on_keys + [self.toggle] * (self.kind == "toggled" and len(self.log) > count)
            if version:
                choices = choices + [self.purge] * 3 + on_objects * (version.data is not None)
            operation = self.rng.choice(choices)
            self.log.append((operation.__name__, key, version and version.id[-4:], self.versioning))
            operation(s3, key, version)

    def address(self, key, version):
        return {"Bucket": self.name, "Key": key, "VersionId": version.id}

    def add(self, key, response, data, metadata=None, tags=None):
        version = Version(response["VersionId"] if self.versioning == "Enabled" else "null", data, metadata, tags)
        others = [it for it in self.keys[key] if it.id != version.id]
        self.keys[key] = [version, *others] if data is not None or self.versioning else others

    def new_object(self):
        """Returns data, metadata and tags, and the request parameters for the last two."""
        number = str(len(self.log))
        data, tags = (
            self.rng.randbytes(self.rng.choice([0, 9, 9, 9, 3000, 200_000])),
            self.rng.choice([{}, {"t": number}]),
        )
        return (data, {"n": number}, tags), {"Metadata": {"n": number}} | ({"Tagging": f"t={number}"} if tags else {})

    def put(self, s3, key, _):
        content, options = self.new_object()
        self.add(key, s3.put_object(Bucket=self.name, Key=key, Body=content[0], **options), *content)

    def multipart(self, s3, key, _):
        content, options = self.new_object()
        upload = create_upload(s3, self.name, key, **options)
        parts = upload_parts(s3, self.name, key, upload, {1: content[0]})
        self.add(key, complete_upload(s3, self.name, key, upload, parts), *content)

    def delete(self, s3, key, _):
        # MinIO departs from S3 if there is no current object.
        if self.keys[key] and self.keys[key][0].data is not None:
            self.add(key, s3.delete_object(Bucket=self.name, Key=key), None)

    def toggle(self, s3, *_):
        self.versioning = "Suspended" if self.versioning == "Enabled" else "Enabled"
        set_versioning(s3, self.name, self.versioning)

    def purge(self, s3, key, version):
        if not version.hold and (self.may_bypass or not version.year):
            s3.delete_object(
                **self.address(key, version), **({"BypassGovernanceRetention": True} if version.year else {})
            )
            self.keys[key].remove(version)

    def copy(self, s3, key, version):
        other = self.rng.choice([it for it in KEYS if it != key])
        response = s3.copy_object(Bucket=self.name, Key=other, CopySource=self.address(key, version))
        self.add(other, response, version.data, version.metadata, version.tags)

    def tag(self, s3, key, version):
        version.tags = {"u": str(len(self.log))}
        set_tags(s3, self.address(key, version), **version.tags)

    def untag(self, s3, key, version):
        version.tags = {}
        s3.delete_object_tagging(**self.address(key, version))

    def hold(self, s3, key, version):
        version.hold = not version.hold
        set_hold(s3, self.address(key, version), "ON" if version.hold else "OFF")

    def retain(self, s3, key, version):
        version.year = self.rng.choice([None, 2190, 2191, 2192])
        retention = version.year and {"Mode": "GOVERNANCE", "RetainUntilDate": datetime.datetime(version.year, 1, 1)}
        s3.put_object_retention(**self.address(key, version), BypassGovernanceRetention=True, Retention=retention or {})

    def expire(self, s3, sites):
        """Writes versions, and a rule that removes the noncurrent ones from `sites` after one day."""
        for operation in [self.put, *self.rng.choices([self.put, self.put, self.delete], k=3), self.put]:
            operation(s3, EXPIRING_KEY, None)
        versions = self.keys[EXPIRING_KEY]
        if self.kind == "locked":
            self.hold(s3, EXPIRING_KEY, versions[-1])
        for version in versions[1:]:
            version.expired_on = [] if version.hold else sites
        put_rules(
            s3, self.name, rule("old", {"Prefix": EXPIRING_KEY}, NoncurrentVersionExpiration={"NoncurrentDays": 1})
        )

    def find_difference(self, site, s3):
        """Returns how the bucket on a site departs from the model, or None."""
        expected = [
            (key, version, index == 0)
            for key in sorted(self.keys)
            for index, version in enumerate(self.keys[key])
            if site not in version.expired_on
        ]
        try:
            for is_marker, listed in enumerate(listing(s3, self.name)):
                got = [(key, id, is_current) for key, id, _, is_current, *_ in listed]
                want = [(key, it.id, is_current) for key, it, is_current in expected if (it.data is None) == is_marker]
                if got != want:
                    ids = {it[1][-4:] for it in set(want) ^ set(got)}
                    log = [it for it in self.log if it[2] in ids]
                    return (
                        f"markers: {is_marker}, missing: {set(want) - set(got)}, extra: {set(got) - set(want)}, {log}"
                    )
            return next(
                filter(None, (self.compare(s3, key, it) for key, it, _ in expected if it.data is not None)), None
            )
        except ClientError as error:
            return str(error)

    def compare(self, s3, key, version):
        found = s3.get_object(**self.address(key, version))
        until = found.get("ObjectLockRetainUntilDate")
        for name, value in {
            "data": found["Body"].read(),
            "metadata": {name.lower(): value for name, value in found["Metadata"].items()},
            "tags": get_tags(s3, self.name, key, VersionId=version.id),
            "hold": found.get("ObjectLockLegalHoldStatus") == "ON",
            "year": until and until.year,
        }.items():
            if value != getattr(version, name):
                log = [it[0] for it in self.log if it[1:3] == (key, version.id[-4:])]
                return f"{key} {version.id}: {name} is {value!s:.40}, not {getattr(version, name)!s:.40}, after {log}"
        return None
