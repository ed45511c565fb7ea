"""Replication rules, sample data, and the comparison of two sites."""

import difflib
import hashlib
import json
import pprint

from harness import KIB, MIB, PASSWORD, USER, assert_equal, body, wait_until
from harness.cli import Client
from harness.foreign import Foreign, at
from harness.multipart import complete_upload, create_upload, upload_parts
from harness.object_lock import in_days, lock_params, put_version
from harness.s3 import get_tags

# How long a loaded machine may take to replicate a few objects, including a back-off.
REPLICATION_SECONDS = 180
COMPARED_FIELDS = (
    "ContentType CacheControl Metadata ETag ServerSideEncryption ObjectLockMode ObjectLockRetainUntilDate"
).split()


def remote_url(server, bucket="", user=USER, secret=PASSWORD):
    return server.endpoint.replace("://", f"://{user}:{secret}@") + (f"/{bucket}" if bucket else "")


def site_client(server, program=None):
    """Returns a command-line client with the alias `site`: the built-in one, or `program`."""
    client = Client(server)
    client.program = program or client.program
    client.variables["MC_HOST_site"] = remote_url(server)
    return client


class Sites(Client):
    """A command-line client with an alias for each of the given servers."""

    def __init__(self, **servers):
        super().__init__(next(iter(servers.values())), "sarsen")
        self.variables |= {f"MC_HOST_{name}": remote_url(server) for name, server in servers.items()}

    def add_standby(self, *arguments):
        self("standby", "add", "--report-seconds=1", *arguments)

    def wait_complete(self, alias):
        code, output, stderr = self.run("standby", "status", "--quiet", "--wait", "--timeout=100s", alias)
        assert code == 0, output.decode() + stderr


def add_rule(source, bucket, target, target_bucket, *flags, program=None):
    remote = remote_url(target, target_bucket)
    site_client(source, program)("replicate", "add", f"site/{bucket}", "--remote-bucket", remote, *flags)


def fetch_json(server, bucket, query):
    status, _, text = server.signed_request("GET", f"/{bucket}", query=query)
    assert status == 200, text
    return json.loads(text)


def totals(server, bucket):
    """Returns the counters of all targets of a bucket."""
    return fetch_json(server, bucket, "replication-metrics=2")["currStats"]


def wait_idle(server, bucket):
    """Waits until no scan is running and nothing is queued. Returns the latest scan of each target."""

    def scans():
        return fetch_json(server, bucket, "replication-reset-status=")["target"]

    def is_idle():
        is_scanning = any(scan["resyncStatus"] == "Ongoing" for scan in scans())
        return not is_scanning and totals(server, bucket)["pendingReplicationCount"] == 0

    wait_until(f"the replication of {bucket} is idle", is_idle, REPLICATION_SECONDS)
    return scans()


def status_of(s3, version):
    return s3.head_object(**version).get("ReplicationStatus")


def wait_for_status(s3, version, status):
    wait_until(f"{version} is {status}", lambda: status_of(s3, version) == status, REPLICATION_SECONDS)


def reject_null_version(source, target, bucket, replica, key):
    """Imports a null version that the target rejects, because it has a later one."""
    for server, name, year in (target, replica, 2021), (source, bucket, 2020):
        version = Foreign(server, name, at(0, year), "null", key=key, replica=False)
        assert version.send("PUT", {"x-minio-source-mtime": version.mtime}, b"%d" % year)[0] == 200
    wait_for_status(source.client(), version.params, "FAILED")
    return version.params


def listing(s3, bucket):
    """Returns the objects and the delete markers of a bucket, each in listing order."""
    fields = ("Key", "VersionId", "LastModified", "IsLatest", "ETag", "Size")
    pages = list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket))
    return [
        [tuple(item.get(field) for field in fields) for page in pages for item in page.get(kind, [])]
        for kind in ("Versions", "DeleteMarkers")
    ]


def describe(s3, bucket):
    """Returns the listing, and the data, metadata, tags and lock of each version."""
    objects, markers = listing(s3, bucket)
    details = {}
    for key, version, *_ in objects:
        found = s3.get_object(Bucket=bucket, Key=key, VersionId=version)
        details[key, version] = {
            **{field: found.get(field) for field in COMPARED_FIELDS},
            "hold": found.get("ObjectLockLegalHoldStatus") == "ON",
            "tags": get_tags(s3, bucket, key, VersionId=version),
            "data": hashlib.sha256(found["Body"].read()).hexdigest(),
        }
    return objects, markers, details


def wait_equal(one, other, view=describe):
    """Waits until two (client, bucket) pairs have the same `view`."""

    def is_equal():
        try:
            return listing(*one) == listing(*other) and view(*one) == view(*other)
        except one[0].exceptions.ClientError:
            # A version was deleted after it was listed.
            return False

    try:
        wait_until("both sites are equal", is_equal, REPLICATION_SECONDS)
    except AssertionError:
        ours, theirs = (pprint.pformat(view(*site), width=200).splitlines() for site in (one, other))
        raise AssertionError("\n".join(["the sites differ:", *difflib.unified_diff(ours, theirs, n=1)])) from None


def set_tags(s3, version, **tags):
    s3.put_object_tagging(**version, Tagging={"TagSet": [{"Key": key, "Value": tags[key]} for key in tags]})


def set_hold(s3, version, status):
    s3.put_object_legal_hold(**version, LegalHold={"Status": status})


def write_samples(s3, bucket):
    """Writes every kind of version to a bucket with object lock. Returns some of them by name."""
    headers = {"ContentType": "text/x-a", "CacheControl": "no-cache", "Metadata": {"colour": "red"}}
    samples = {
        "old": put_version(s3, bucket, "history", b"old"),
        "tagged": put_version(s3, bucket, "history", b"new", Tagging="a=b%20c", **headers),
        "held": put_version(s3, bucket, "held", ObjectLockLegalHoldStatus="ON"),
        "governed": put_version(s3, bucket, "governed", **lock_params("GOVERNANCE")),
        "retained": put_version(s3, bucket, "retained", **lock_params("COMPLIANCE")),
        "hidden": put_version(s3, bucket, "hidden"),
    }
    samples["marker"] = {**samples["hidden"], "VersionId": s3.delete_object(Bucket=bucket, Key="hidden")["VersionId"]}
    put_version(s3, bucket, "deleted")
    s3.delete_object(Bucket=bucket, Key="deleted")
    put_version(s3, bucket, "a b+c%/ü?&=", b"")
    put_version(s3, bucket, "sse-s3", body(1, 200 * KIB), ServerSideEncryption="AES256")
    samples["sse-kms"] = put_version(s3, bucket, "sse-kms", b"secret", ServerSideEncryption="aws:kms")
    for key, options in (("parts", {}), ("encrypted-parts", {"ServerSideEncryption": "AES256"})):
        upload = create_upload(s3, bucket, key, **options, **headers)
        parts = upload_parts(s3, bucket, key, upload, {1: body(1, 5 * MIB), 3: body(1, KIB)})
        version = complete_upload(s3, bucket, key, upload, parts)["VersionId"]
        samples[key] = {"Bucket": bucket, "Key": key, "VersionId": version}
    return samples


def change_samples(s3, samples):
    """Changes and deletes some of the versions of `write_samples`."""
    set_tags(s3, samples["hidden"], added="yes")
    s3.delete_object_tagging(**samples["tagged"])
    set_hold(s3, samples["tagged"], "ON")
    for name in ("sse-kms", "parts"):
        set_tags(s3, samples[name], added="yes")
    s3.put_object_retention(**samples["retained"], Retention={"Mode": "COMPLIANCE", "RetainUntilDate": in_days(2)})
    set_hold(s3, samples["held"], "OFF")
    for name in ("old", "held", "marker"):
        s3.delete_object(**samples[name])
    s3.delete_object(**samples["governed"], BypassGovernanceRetention=True)


class SiteConsumer:
    """A second site for `EventFaults`. It must end with the listing of the versioned bucket."""

    def __init__(self, server):
        self.server, self.s3 = server, server.client()

    def subscribe(self, scenario):
        self.s3.create_bucket(Bucket="replica")
        self.s3.put_bucket_versioning(Bucket="replica", VersioningConfiguration={"Status": "Enabled"})
        add_rule(scenario.lab.nodes[0], scenario.versioned, self.server, "replica")

    def begin_outage(self, _):
        self.server.kill()

    def end_outage(self):
        if self.server.process.poll() is not None:
            self.server.start()

    def verify(self, scenario):
        node, bucket = scenario.lab.nodes[0], scenario.versioned
        wait_idle(node, bucket)
        wait_equal((node.s3, bucket), (self.s3, "replica"))
        assert_equal(site_client(node)("replicate", "backlog", "--full", f"site/{bucket}"), "", "backlog")
        objects, markers = listing(self.s3, "replica")
        return f"both sites have the same {len(objects)} versions and {len(markers)} delete markers"
