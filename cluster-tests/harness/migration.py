"""Runs `sarsen migrate`, fills a source for it, and describes a deployment independently of it."""

import datetime
import hashlib
import json
import re
import uuid

from harness import PASSWORD, SECRET, USER, assert_equal, body
from harness.cli import Client
from harness.multipart import PART, complete_upload, create_upload, upload_parts

STATE_BUCKET = "sarsen-migration"
ADD_IMPLIED = "--add-implied-actions"
UNTIL = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(days=2)
ODD_KEYS = ["dir/", "dir/x", "a b+c%41&d=e?f#g", "ünï/çödé/✓", "tab\tand<xml>'\"", "glob[*]/\\?", "dir-1", "dir.2"]
READ_PLAIN = {
    "Version": "2012-10-17",
    "Statement": [{"Effect": "Allow", "Action": ["s3:ListBucket", "s3:GetObject"], "Resource": "arn:aws:s3:::plain*"}],
}
# The fields of a GetObject response that a migration keeps.
KEPT_FIELDS = (
    "ETag ContentLength ContentType CacheControl ContentDisposition ContentEncoding ContentLanguage ExpiresString"
    " Metadata ObjectLockMode ObjectLockRetainUntilDate ObjectLockLegalHoldStatus TagCount"
).split()


class Migration(Client):
    """A client with the aliases `old` and `new`."""

    def __init__(self, old, new):
        super().__init__(new, "sarsen")
        self.old, self.new = old, new
        self.variables["MC_INSECURE"] = "on"
        for name, server in (("old", old), ("new", new)):
            self.variables[f"MC_HOST_{name}"] = server.endpoint.replace("//", f"//{USER}:{PASSWORD}@")

    def migrate(self, *flags, code=0):
        """Runs a pass and checks its exit code. Returns its summary, if any, and its findings as text."""
        got, output, stderr = self.run("migrate", "--json", *flags, "old", "new", seconds=600)
        records = [json.loads(line) for line in output.splitlines()]
        findings = [
            f"{it['type']}: {it['subject']}: {it['message']}" if "subject" in it else it["error"]["message"]
            for it in records
            if it.get("type") not in ("progress", "summary")
        ]
        assert got == code, f"exit code {got}\n" + "\n".join(
            [*sorted(findings, key=lambda it: it.startswith("warning"))[:30], stderr[-500:]]
        )
        assert SECRET.encode() not in output and PASSWORD.encode() not in output
        return next((it for it in records if it.get("type") == "summary"), None), findings

    def assert_in_sync(self, *flags):
        """Checks that the deployments are equal, and that another pass has nothing to do."""
        assert_same(inventory(self.new), inventory(self.old))
        summary, _ = self.migrate(*flags)
        assert_equal(changes(summary), (0, 0, 0, 0), "changes of a repeated pass")


def changes(summary):
    """Returns the numbers of versions copied, updated and removed, and of settings changed."""
    return tuple(summary[name] for name in ("versionsCopied", "versionsUpdated", "versionsRemoved", "settingsChanged"))


def assert_found(findings, *parts):
    assert any(all(part in line for part in parts) for line in findings), f"{parts} not in {findings}"


def without_rights(findings):
    """Omits the warnings about policies that work differently on MinIO."""
    return [it for it in findings if not re.match("warning: .*: (to work as on MinIO|will lose)", it)]


def assert_same(got, want):
    for name in sorted({*got, *want}):
        assert got.get(name) == want.get(name), f"{name}:\n got {got.get(name)}\nwant {want.get(name)}"


def put_multipart(s3, bucket, key, sizes=(PART + 1, 7), step=1, **options):
    """Uploads parts of these sizes, whose numbers are multiples of `step`."""
    checksum = {name: options[name] for name in options if name == "ChecksumAlgorithm"}
    upload = create_upload(s3, bucket, key, **options)
    parts = {step * index: body(index, size) for index, size in enumerate(sizes, 1)}
    return complete_upload(s3, bucket, key, upload, upload_parts(s3, bucket, key, upload, parts, **checksum))


def put_foreign(minio, bucket, key, data, **source):
    """Writes a version as replication does, so that its time and ETag can be chosen."""
    headers = {f"x-minio-source-{name}": value for name, value in {"replication-request": "true", **source}.items()}
    status, _, text = minio.signed_request("PUT", f"/{bucket}/{key}", data, headers, f"versionId={uuid.uuid4()}")
    assert_equal(status, 200, text)


def set_versioning(s3, bucket, status):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def populate(migration):
    """Gives the source identities, and the buckets `plain`, `history`, `locked` and `empty`."""
    s3 = migration.old.client(request_checksum_calculation="when_required")
    for bucket in ("plain", "history", "empty"):
        s3.create_bucket(Bucket=bucket)
    for key in ODD_KEYS:
        s3.put_object(Bucket="plain", Key=key, Body=b"" if key.endswith("/") else key.encode())
    headers = {"CacheControl": "no-store", "ContentDisposition": "inline", "ContentLanguage": "en", "Expires": UNTIL}
    described = {"ContentType": "text/x", "Metadata": {"owner": "ann"}, "Tagging": "a=b%20c&d=%2B", **headers}
    s3.put_object(Bucket="plain", Key="described", Body=b"text", ChecksumAlgorithm="SHA256", **described)
    s3.put_object(Bucket="plain", Key="sse", Body=body(1, 200_000), ServerSideEncryption="AES256")
    put_multipart(s3, "plain", "multipart-sse", ServerSideEncryption="AES256", **described)
    put_multipart(s3, "plain", "one-part", [9], ChecksumAlgorithm="CRC32")

    s3.put_object(Bucket="history", Key="doc", Body=b"before versioning")
    set_versioning(s3, "history", "Enabled")
    for number in range(3):
        s3.put_object(Bucket="history", Key="doc", Body=body(number, 10), Tagging=f"n={number}")
        s3.delete_object(Bucket="history", Key="gone")
        s3.put_object(Bucket="history", Key="gone", Body=body(number, 10))
    s3.put_object(Bucket="history", Key="folder/")
    put_multipart(s3, "history", "multipart", ChecksumAlgorithm="CRC32")
    set_versioning(s3, "history", "Suspended")
    s3.delete_object(Bucket="history", Key="gone")

    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="locked", Key="free", Body=b"before the default retention")
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        lock = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": UNTIL}
        s3.put_object(Bucket="locked", Key=mode.lower(), Body=b"locked", ChecksumAlgorithm="CRC32", **lock)
    s3.put_object(Bucket="locked", Key="held", Body=b"held", ChecksumAlgorithm="CRC32", ObjectLockLegalHoldStatus="ON")

    (migration.home / "policy.json").write_text(json.dumps(READ_PLAIN))
    for command in (
        "retention set --default governance 30d old/locked",
        "ilm rule add old/history --noncurrent-expire-days 400",
        "quota set old/plain --size 1GiB",
        "tag set old/plain team=red&cost=7",
        "encrypt set sse-s3 old/history",
        "anonymous set download old/empty",
        "admin policy create old read-plain policy.json",
        f"admin user add old alice {SECRET}",
        f"admin user add old bob {SECRET}",
        f"admin user add old carol {SECRET}",
        "admin user disable old carol",
        "admin group add old readers bob carol",
        "admin policy attach old readwrite --user alice",
        "admin policy attach old read-plain --group readers",
        f"admin user svcacct add old alice --access-key alice-key --secret-key {SECRET} --policy policy.json",
        f"admin user svcacct add old {USER} --access-key root-key --secret-key {SECRET}",
    ):
        migration(*command.split())


def list_versions(server, bucket):
    """Returns a bucket's versions and delete markers: key, ID, time, whether current, and ETag."""
    pages = server.client().get_paginator("list_object_versions").paginate(Bucket=bucket)
    entries = [it for page in pages for kind in ("DeleteMarkers", "Versions") for it in page.get(kind, [])]
    versions = [(it["Key"], it["VersionId"], it["LastModified"], it["IsLatest"], it.get("ETag")) for it in entries]
    # The sort is stable, so it keeps the order of each key's versions.
    return sorted(versions, key=lambda it: (it[0], it[4] is None))


def inventory(server):
    """Returns the listing of every bucket, and the data and attributes of every version."""
    s3, found = server.client(), {}
    for bucket in {it["Name"] for it in s3.list_buckets()["Buckets"]} - {STATE_BUCKET}:
        found[bucket] = list_versions(server, bucket)
        for key, version, _, _, etag in found[bucket]:
            if etag:
                target = {"Bucket": bucket, "Key": key, "VersionId": version}
                response = s3.get_object(**target)
                tags = s3.get_object_tagging(**target)["TagSet"] if response.get("TagCount") else []
                found[f"{bucket}/{key}@{version}"] = {
                    **{name: response[name] for name in KEPT_FIELDS if name in response},
                    "data": hashlib.sha256(response["Body"].read()).hexdigest(),
                    "tags": {it["Key"]: it["Value"] for it in tags},
                }
    return found
