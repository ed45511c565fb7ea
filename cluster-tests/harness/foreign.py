"""Helpers for versions that come from another deployment."""

import uuid

from harness.iam import new_policy, new_user, statement

ETAG = "0123456789abcdef0123456789abcdef"
# The actions of the policy that MinIO documents for the user on a replication target.
TARGET_BUCKET_ACTIONS = """GetReplicationConfiguration ListBucket ListBucketMultipartUploads GetBucketLocation
    GetBucketVersioning GetBucketObjectLockConfiguration GetEncryptionConfiguration""".split()
TARGET_OBJECT_ACTIONS = """GetReplicationConfiguration ReplicateTags AbortMultipartUpload GetObject GetObjectVersion
    GetObjectVersionTagging PutObject PutObjectRetention PutBucketObjectLockConfiguration PutObjectLegalHold
    DeleteObject ReplicateObject ReplicateDelete""".split()


def replication_user(server, without=None):
    """Creates a user with MinIO's policy for replication targets, except for one action. Returns the name."""
    statements = [
        statement("Allow", [f"s3:{action}" for action in actions if action != without], "*")
        for actions in (TARGET_BUCKET_ACTIONS, TARGET_OBJECT_ACTIONS)
    ]
    return new_user(server, new_policy(server, *statements))[0]


def at(nanos, year=2020):
    return f"{year}-01-02T03:04:05.{nanos:09}Z"


class Foreign:
    """Sends the requests that replicate one version."""

    def __init__(self, server, bucket, mtime, version=None, key="k", replica=True, **credentials):
        self.server, self.path, self.mtime, self.credentials = server, f"/{bucket}/{key}", mtime, credentials
        self.id = version or str(uuid.uuid4())
        self.params = {"Bucket": bucket, "Key": key, "VersionId": self.id}
        self.headers = {"x-minio-source-replication-request": "true"}
        if replica:
            self.headers["x-amz-replication-status"] = "REPLICA"

    def send(self, method, headers, payload=b"", query=None):
        query, headers = query or f"versionId={self.id}", {**self.headers, **headers}
        return self.server.signed_request(
            method, self.path, headers=headers, payload=payload, query=query, **self.credentials
        )

    def put(self, data=b"kept", headers=()):
        identity = {"x-minio-source-mtime": self.mtime, "x-minio-source-etag": ETAG}
        return self.send("PUT", {**identity, **dict(headers)}, data)[0]

    def update(self, headers):
        copy = {"x-amz-copy-source": f"{self.path}?versionId={self.id}", "x-amz-tagging-directive": "REPLACE"}
        return self.put(b"", {**copy, **headers})

    def mark(self):
        return self.send("DELETE", {"x-minio-source-deletemarker": "true", "x-minio-source-mtime": self.mtime})[0]

    def remove(self, headers=()):
        return self.send("DELETE", dict(headers))[0]


def tags(text, time):
    return {"x-amz-tagging": text, "x-minio-source-replication-tagging-timestamp": time}


def retention(mode, until, time):
    return {
        "x-amz-object-lock-mode": mode,
        "x-amz-object-lock-retain-until-date": until,
        "x-minio-source-replication-retention-timestamp": time,
    }
