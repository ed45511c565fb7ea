"""Sends the same requests with many credentials to a deployment, and records which are allowed.

The requests leave the deployment as they found it, as far as a later one could tell.
"""

import base64
import hashlib
import http.client
import itertools
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from harness import PASSWORD, SECRET, USER, sign
from harness.admin_api import admin_request, build_zip
from harness.migration import UNTIL

# `data` has versions and object lock, `delta` is empty, and `fresh` does not exist.
BUCKET, FOLDERS = "data", ("a", "b")
# A user without rights, in the group `idle`, for the admin requests.
IDLE = "idle"
NO_VERSION = "11111111-1111-4111-8111-111111111111"
TAGGING = "<Tagging><TagSet><Tag><Key>team</Key><Value>{}</Value></Tag></TagSet></Tagging>"
VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCKING = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
LIFECYCLE = (
    "<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status><Filter><Prefix>none/</Prefix></Filter>"
    "<Expiration><Days>900</Days></Expiration></Rule></LifecycleConfiguration>"
)
RETENTION = f"<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{UNTIL:%FT%TZ}</RetainUntilDate></Retention>"
IN_EVERY_FOLDER = (
    "GetObject GetObjectVersion GetObjectAttributes GetObjectVersionTagging PutObject DeleteObjectVersion"
    " ListObjects ListObjectVersions"
).split()


class Request(NamedTuple):
    method: str
    path: str
    query: str = ""
    body: str = ""
    headers: dict | None = None
    # What root sends after the request has succeeded.
    undo: Request | None = None


def fill(server):
    """Creates the buckets. Returns the IDs of the older and the current version in each folder."""
    s3 = server.client()
    s3.create_bucket(Bucket="delta")
    s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
    put = lambda folder: s3.put_object(Bucket=BUCKET, Key=f"{folder}/doc", Tagging=f"team={folder}")  # noqa: E731
    for folder in FOLDERS:
        s3.put_object(Bucket=BUCKET, Key=f"{folder}/held")
    import_identities(server, {}, {IDLE: []}, {"idle": ([IDLE], [])})
    return {folder: [put(folder)["VersionId"] for _ in range(2)] for folder in FOLDERS}


def object_requests(folder, old, current):
    doc, scratch, held = (f"/{BUCKET}/{folder}/{name}" for name in ("doc", "scratch", "held"))
    tags, version = TAGGING.format(folder), f"versionId={old}"
    attributes = {"x-amz-object-attributes": "ETag"}
    delete = f"<Delete><Object><Key>{folder}/gone</Key><VersionId>{NO_VERSION}</VersionId></Object></Delete>"
    upload = f"uploadId={base64.urlsafe_b64encode(f'{NO_VERSION}.{NO_VERSION}'.encode()).decode().rstrip('=')}"
    return {
        "GetObject": Request("GET", doc),
        "GetObject/current": Request("GET", doc, f"versionId={current}"),
        "GetObjectVersion": Request("GET", doc, version),
        "HeadObjectVersion": Request("HEAD", doc, version),
        "MissingKey": Request("GET", f"/{BUCKET}/{folder}/missing"),
        "GetObjectAttributes": Request("GET", doc, "attributes", headers=attributes),
        "GetObjectVersionAttributes": Request("GET", doc, f"attributes&{version}", headers=attributes),
        "GetObjectTagging": Request("GET", doc, "tagging"),
        "GetObjectVersionTagging": Request("GET", doc, f"tagging&{version}"),
        "PutObjectTagging": Request("PUT", doc, "tagging", tags),
        "PutObjectVersionTagging": Request("PUT", doc, f"tagging&{version}", tags),
        "DeleteObjectTagging": Request("DELETE", doc, "tagging", undo=Request("PUT", doc, "tagging", tags)),
        "DeleteObjectVersionTagging": Request(
            "DELETE", doc, f"tagging&{version}", undo=Request("PUT", doc, f"tagging&{version}", tags)
        ),
        "GetObjectRetention": Request("GET", held, "retention"),
        "PutObjectRetention": Request("PUT", held, "retention", RETENTION),
        "GetObjectLegalHold": Request("GET", held, "legal-hold"),
        "PutObjectLegalHold": Request("PUT", held, "legal-hold", "<LegalHold><Status>ON</Status></LegalHold>"),
        "PutObject": Request("PUT", scratch),
        "PutObject/tagged": Request("PUT", scratch, headers={"x-amz-tagging": f"team={folder}"}),
        "CopyObject": Request("PUT", scratch, headers={"x-amz-copy-source": doc}),
        "CopyObjectVersion": Request("PUT", scratch, headers={"x-amz-copy-source": f"{doc}?{version}"}),
        "CreateMultipartUpload": Request("POST", scratch, "uploads"),
        "ListParts": Request("GET", scratch, upload),
        "AbortMultipartUpload": Request("DELETE", scratch, upload),
        "DeleteObject": Request("DELETE", f"/{BUCKET}/{folder}/gone"),
        "DeleteObjectVersion": Request("DELETE", f"/{BUCKET}/{folder}/gone", f"versionId={NO_VERSION}"),
        "DeleteObjectsVersion": Request("POST", f"/{BUCKET}", "delete", delete),
        "ListObjects": Request("GET", f"/{BUCKET}", f"list-type=2&prefix={folder}%2Fd"),
        "ListObjects/metadata": Request("GET", f"/{BUCKET}", f"list-type=2&metadata=true&prefix={folder}%2Fd"),
        "ListObjectVersions": Request("GET", f"/{BUCKET}", f"prefix={folder}%2Fd&versions"),
    }


def requests(versions):
    """Returns the requests by name."""
    bucket = f"/{BUCKET}"
    found = {
        "ListBuckets": Request("GET", "/"),
        "HeadBucket": Request("HEAD", bucket),
        "ListObjects": Request("GET", bucket, "delimiter=%2F&list-type=2&prefix="),
        "ListObjectVersions": Request("GET", bucket, "delimiter=%2F&prefix=&versions"),
        "ListMultipartUploads": Request("GET", bucket, "prefix=none&uploads"),
        "CreateBucket": Request("PUT", "/fresh", undo=Request("DELETE", "/fresh")),
        "DeleteBucket": Request("DELETE", bucket),
        "ForceDeleteBucket": Request(
            "DELETE", "/delta", headers={"x-minio-force-delete": "true"}, undo=Request("PUT", "/delta")
        ),
        "PutBucketVersioning": Request("PUT", bucket, "versioning", VERSIONING),
        "PutBucketTagging": Request("PUT", bucket, "tagging", TAGGING.format("x")),
        "DeleteBucketTagging": Request("DELETE", bucket, "tagging"),
        "PutBucketLifecycle": Request("PUT", bucket, "lifecycle", LIFECYCLE),
        "DeleteBucketLifecycle": Request("DELETE", bucket, "lifecycle"),
        "DeleteBucketEncryption": Request("DELETE", bucket, "encryption"),
        "DeleteBucketReplication": Request("DELETE", bucket, "replication"),
        "PutBucketNotification": Request("PUT", bucket, "notification", "<NotificationConfiguration/>"),
        "PutObjectLockConfiguration": Request("PUT", bucket, "object-lock", LOCKING),
        "PutBucketAcl": Request("PUT", bucket, "acl", headers={"x-amz-acl": "private"}),
        "PutBucketPolicy": Request("PUT", bucket, "policy", "{}"),
        "ListenBucketNotification": Request("GET", bucket, "events=s3%3AObjectCreated%3A%2A&ping=1"),
        "ListenNotification": Request("GET", "/", "events=s3%3AObjectCreated%3A%2A&ping=1"),
    }
    admin = "/minio/admin/v3"
    members = f'{{"group":"idle","members":["{IDLE}"],"isRemove":true}}'
    found |= {
        "admin:DisableUser": Request("PUT", f"{admin}/set-user-status", f"accessKey={IDLE}&status=disabled"),
        "admin:EnableUser": Request("PUT", f"{admin}/set-user-status", f"accessKey={IDLE}&status=enabled"),
        "admin:RemoveUserFromGroup": Request(
            "PUT",
            f"{admin}/update-group-members",
            body=members,
            undo=Request("PUT", f"{admin}/update-group-members", body=members.replace("true", "false")),
        ),
        "admin:GetBucketQuota": Request("GET", f"{admin}/get-bucket-quota", f"bucket={BUCKET}"),
    }
    settings = "location versioning tagging lifecycle encryption replication notification object-lock policy"
    for name in f"{settings} policyStatus acl cors website accelerate logging requestPayment".split():
        found[f"GetBucket/{name}"] = Request("GET", bucket, name)
    for folder, ids in versions.items():
        for name, request in object_requests(folder, *ids).items():
            if folder == FOLDERS[0] or name in IN_EVERY_FOLDER:
                found[f"{name} {folder}"] = request
    return found


def send(server, request, user):
    """Returns the status and the body. `user` is None for an anonymous request."""
    payload = request.body.encode()
    headers = dict(request.headers or {})
    if payload:
        headers["content-md5"] = base64.b64encode(hashlib.md5(payload).digest()).decode()
    if user:
        secret = PASSWORD if user == USER else SECRET
        headers = sign(request.method, server.address, request.path, request.query, headers, payload, secret, user)
    connection = http.client.HTTPConnection(server.host, server.port, timeout=30)
    try:
        target = urllib.parse.quote(request.path) + (f"?{request.query}" if request.query else "")
        connection.request(request.method, target, payload, headers)
        response = connection.getresponse()
        is_stream = response.status == 200 and "events=" in request.query
        return response.status, b"" if is_stream else response.read()
    finally:
        connection.close()


def is_allowed(server, request, user):
    status, text = send(server, request, user)
    assert status < 500 or status == 501, (request, user, text)
    if status < 300 and request.undo:
        assert send(server, request.undo, USER)[0] < 300, request.undo
    return status != 403 and b"<Code>AccessDenied</Code>" not in text


def find_allowed(server, all_requests, users):
    """Returns the names of the requests that each user is allowed."""
    streams = [(user, name) for user in users for name in all_requests if name.startswith("Listen")]
    others = [name for name in all_requests if not name.startswith("Listen")]
    allowed = {user: {name for name in others if is_allowed(server, all_requests[name], user)} for user in users}
    # MinIO answers a stream only after a second.
    with ThreadPoolExecutor(32) as threads:
        results = threads.map(lambda it: is_allowed(server, all_requests[it[1]], it[0]), streams)
        for user, name in itertools.compress(streams, results):
            allowed[user].add(name)
    return allowed


def import_identities(server, policies, users, groups=None, keys=None):
    """Creates identities in one request.

    `users` has the policy names of each user, `groups` the members and the policy names of each
    group, and `keys` the parent and the policy of each service account.
    """
    groups, keys = groups or {}, keys or {}
    mapping = lambda names: {"version": 1, "policy": ",".join(names)}  # noqa: E731
    files = {
        "policies": policies,
        "users": {name: {"secretKey": SECRET, "status": "enabled"} for name in users},
        "groups": {name: {"version": 1, "status": "enabled", "members": it[0]} for name, it in groups.items()},
        "user_mappings": {name: mapping(names) for name, names in users.items() if names},
        "group_mappings": {name: mapping(it[1]) for name, it in groups.items() if it[1]},
        "svcaccts": {
            name: {
                "parent": parent,
                "accessKey": name,
                "secretKey": SECRET,
                "status": "on",
                "sessionPolicy": policy,
                "claims": {},
            }
            for name, (parent, policy) in keys.items()
        },
    }
    archive = build_zip({f"iam-assets/{name}.json": entries for name, entries in files.items()})
    admin_request(server, "PUT", "import-iam", archive)
