"""The S3 and admin API routes, with the permissions that they require."""

import json
import re
from collections.abc import Iterator
from typing import Any

from harness import ROOT

# The query of a request whose response streams until the client disconnects.
LISTEN = "events=s3%3AObjectCreated%3APut"

# S3 operations on bucket `B` with object `k`: name, method, path, query and actions. Any one action
# is sufficient; those prefixed with + are required in addition.
S3 = [
    ("ListBuckets", "GET", "/", "", "ListAllMyBuckets ListBucket GetBucketLocation"),
    ("CreateBucket", "PUT", "/B", "", "CreateBucket"),
    ("HeadBucket", "HEAD", "/B", "", "ListBucket"),
    ("DeleteBucket", "DELETE", "/B", "", "DeleteBucket"),
    ("GetBucketLocation", "GET", "/B", "location", "GetBucketLocation ListBucket"),
    ("GetBucketVersioning", "GET", "/B", "versioning", "GetBucketVersioning"),
    ("PutBucketVersioning", "PUT", "/B", "versioning", "PutBucketVersioning"),
    ("GetObjectLockConfiguration", "GET", "/B", "object-lock", "GetBucketObjectLockConfiguration"),
    ("PutObjectLockConfiguration", "PUT", "/B", "object-lock", "PutBucketObjectLockConfiguration"),
    ("GetBucketTagging", "GET", "/B", "tagging", "GetBucketTagging"),
    ("PutBucketTagging", "PUT", "/B", "tagging", "PutBucketTagging"),
    ("DeleteBucketTagging", "DELETE", "/B", "tagging", "PutBucketTagging"),
    ("GetBucketPolicy", "GET", "/B", "policy", "GetBucketPolicy"),
    ("GetBucketPolicyStatus", "GET", "/B", "policyStatus", "GetBucketPolicyStatus"),
    ("PutBucketPolicy", "PUT", "/B", "policy", "PutBucketPolicy"),
    ("DeleteBucketPolicy", "DELETE", "/B", "policy", "DeleteBucketPolicy"),
    ("GetBucketEncryption", "GET", "/B", "encryption", "GetEncryptionConfiguration"),
    ("PutBucketEncryption", "PUT", "/B", "encryption", "PutEncryptionConfiguration"),
    ("DeleteBucketEncryption", "DELETE", "/B", "encryption", "PutEncryptionConfiguration"),
    ("GetBucketLifecycleConfiguration", "GET", "/B", "lifecycle", "GetLifecycleConfiguration"),
    ("PutBucketLifecycleConfiguration", "PUT", "/B", "lifecycle", "PutLifecycleConfiguration"),
    ("DeleteBucketLifecycle", "DELETE", "/B", "lifecycle", "PutLifecycleConfiguration"),
    ("GetBucketNotificationConfiguration", "GET", "/B", "notification", "GetBucketNotification"),
    ("PutBucketNotificationConfiguration", "PUT", "/B", "notification", "PutBucketNotification"),
    ("ListenBucketNotification", "GET", "/B", LISTEN, "ListenBucketNotification"),
    ("ListenNotification", "GET", "/", LISTEN, "ListenNotification"),
    ("GetBucketReplication", "GET", "/B", "replication", "GetReplicationConfiguration"),
    ("PutBucketReplication", "PUT", "/B", "replication", "PutReplicationConfiguration"),
    ("DeleteBucketReplication", "DELETE", "/B", "replication", "PutReplicationConfiguration"),
    ("CheckBucketReplication", "GET", "/B", "replication-check", "GetReplicationConfiguration"),
    ("GetBucketReplicationMetrics", "GET", "/B", "replication-metrics=2", "GetReplicationConfiguration"),
    ("ResetBucketReplication", "PUT", "/B", "replication-reset", "ResetBucketReplicationState"),
    ("GetBucketReplicationResyncStatus", "GET", "/B", "replication-reset-status", "ResetBucketReplicationState"),
    ("GetBucketCors", "GET", "/B", "cors", "GetBucketCORS"),
    ("PutBucketCors", "PUT", "/B", "cors", "PutBucketCORS"),
    ("DeleteBucketCors", "DELETE", "/B", "cors", "PutBucketCORS"),
    ("GetPublicAccessBlock", "GET", "/B", "publicAccessBlock", "GetBucketPublicAccessBlock"),
    ("PutPublicAccessBlock", "PUT", "/B", "publicAccessBlock", "PutBucketPublicAccessBlock"),
    ("DeletePublicAccessBlock", "DELETE", "/B", "publicAccessBlock", "PutBucketPublicAccessBlock"),
    ("GetBucketOwnershipControls", "GET", "/B", "ownershipControls", "GetBucketOwnershipControls"),
    ("PutBucketOwnershipControls", "PUT", "/B", "ownershipControls", "PutBucketOwnershipControls"),
    ("DeleteBucketOwnershipControls", "DELETE", "/B", "ownershipControls", "PutBucketOwnershipControls"),
    ("GetBucketAcl", "GET", "/B", "acl", "GetBucketAcl"),
    ("PutBucketAcl", "PUT", "/B", "acl", "PutBucketAcl"),
    ("GetAbsentConfiguration", "GET", "/B", "accelerate", "GetAccelerateConfiguration"),
    ("GetAbsentConfiguration", "GET", "/B", "logging", "GetBucketLogging"),
    ("GetAbsentConfiguration", "GET", "/B", "requestPayment", "GetBucketRequestPayment"),
    ("PutBucketWebsite", "PUT", "/B", "website", "PutBucketWebsite"),
    ("GetBucketWebsite", "GET", "/B", "website", "GetBucketWebsite"),
    ("DeleteBucketWebsite", "DELETE", "/B", "website", "DeleteBucketWebsite"),
    ("ListObjects", "GET", "/B", "", "ListBucket"),
    ("ListObjectsV2", "GET", "/B", "list-type=2", "ListBucket"),
    ("ListObjectVersions", "GET", "/B", "versions", "ListBucketVersions"),
    ("ListMultipartUploads", "GET", "/B", "uploads", "ListBucketMultipartUploads"),
    ("DeleteObjects", "POST", "/B", "delete", "DeleteObject"),
    ("GetObject", "GET", "/B/k", "", "GetObject"),
    ("GetObject", "GET", "/B/k", "versionId=null", "GetObjectVersion GetObject"),
    ("HeadObject", "HEAD", "/B/k", "", "GetObject"),
    ("PutObject", "PUT", "/B/new", "", "PutObject"),
    ("CopyObject", "PUT", "/B/copy", "", "PutObject +GetObject"),
    ("DeleteObject", "DELETE", "/B/gone", "", "DeleteObject"),
    ("DeleteObject", "DELETE", "/B/gone", "versionId=null", "DeleteObjectVersion"),
    ("GetObjectAttributes", "GET", "/B/k", "attributes", "GetObjectAttributes"),
    ("GetObjectTagging", "GET", "/B/k", "tagging", "GetObjectTagging"),
    ("PutObjectTagging", "PUT", "/B/k", "tagging", "PutObjectTagging"),
    ("DeleteObjectTagging", "DELETE", "/B/k", "tagging", "DeleteObjectTagging"),
    ("GetObjectRetention", "GET", "/B/k", "retention", "GetObjectRetention"),
    ("PutObjectRetention", "PUT", "/B/k", "retention", "PutObjectRetention"),
    ("GetObjectLegalHold", "GET", "/B/k", "legal-hold", "GetObjectLegalHold"),
    ("PutObjectLegalHold", "PUT", "/B/k", "legal-hold", "PutObjectLegalHold"),
    ("GetObjectAcl", "GET", "/B/k", "acl", "GetObjectAcl"),
    ("PutObjectAcl", "PUT", "/B/k", "acl", "PutObjectAcl"),
    ("CreateMultipartUpload", "POST", "/B/up", "uploads", "PutObject"),
    ("UploadPart", "PUT", "/B/up", "partNumber=1&uploadId=none", "PutObject"),
    ("UploadPartCopy", "PUT", "/B/up", "partNumber=1&uploadId=none", "PutObject +GetObject"),
    ("ListParts", "GET", "/B/up", "uploadId=none", "ListMultipartUploadParts"),
    ("CompleteMultipartUpload", "POST", "/B/up", "uploadId=none", "PutObject"),
    ("AbortMultipartUpload", "DELETE", "/B/up", "uploadId=none", "AbortMultipartUpload"),
]

# Admin requests follow from the OpenAPI document: each operation is called with its required
# parameters, and needs one of its `x-actions`. The two tables below hold the exceptions.

# Queries that make a request valid, harmless or short.
ADMIN_QUERIES = {
    "POST heal/{scope}": "clientToken=none",
    "POST parity/apply": "dry-run=true",
    "GET rate-limit": "user=none",
    "PUT rate-limits": "user=none",
    "DELETE rate-limits": "user=none",
    "GET get-config-kv": "key=api",
    "DELETE clear-config-history-kv": "restoreId=1",
    "PUT restore-config-history-kv": "restoreId=1",
    "GET idp/ldap/list-access-keys": "userDN=nobody",
    "POST idp/openid/rebind": "configName=none&users=keep",
    "POST kms/v1/key/rotate": "key-id=none",
    "POST update": "updateURL=&type=2",
    "GET trace": "s3=true",
    "GET log": "node=none",
    "GET metrics": "n=1",
    "POST speedtest": "size=1&concurrent=1&duration=100ms",
    "POST speedtest/object": "size=1&concurrent=1&duration=100ms",
    "POST speedtest/drive": "filesize=1",
    "POST speedtest/net": "duration=100ms",
    "POST profile": "profilerType=cpu&duration=100ms",
}
# The operations whose permission depends on the request or the caller: queries, and actions as for
# S3. A lower-case word before the actions changes who may call the route:
# - `own`: a self-service route, allowed unless a policy denies it.
# - `person`: denied to STS sessions even if their policy allows the action.
# - `root`: for root only.
# - `any`: for every authenticated caller, even if a policy denies the action.
# - `link`: only for the credential of a share link.
# - `primary`: only for the credential that a standby has issued to its primary.
ADMIN_CASES = {
    "PUT set-user-status": {
        "accessKey=nobody&status=enabled": "person EnableUser",
        "accessKey=nobody&status=disabled": "DisableUser",
    },
    "PUT set-group-status": {
        "group=none&status=enabled": "person EnableGroup",
        "group=none&status=disabled": "DisableGroup",
    },
    "DELETE remove-canned-policy": {"name=none": "person DeletePolicy"},
    "PUT set-user-or-group-policy": {"userOrGroup=nobody&policyName=readonly": "person AttachUserOrGroupPolicy"},
    "GET export-iam": {"": "person ExportIAM"},
    "GET accountinfo": {"": "own s3:ListAllMyBuckets"},
    "GET usage/history": {"": "own DataUsageInfo"},
    "GET usage/report": {"": "own DataUsageInfo"},
    "GET usage/csv": {"": "own DataUsageInfo"},
    "PUT add-service-account": {"": "own CreateServiceAccount"},
    "PUT idp/ldap/add-service-account": {"": "own CreateServiceAccount"},
    "GET list-service-accounts": {"": "own ListServiceAccounts", "user=nobody": "ListServiceAccounts"},
    "GET list-access-keys-bulk": {"all=true": "ListUsers +ListServiceAccounts", "users=nobody": "ListServiceAccounts"},
    "GET idp/ldap/list-access-keys-bulk": {"all=true": "ListUsers +ListServiceAccounts"},
    "GET idp/openid/list-access-keys-bulk": {"all=true": "ListUsers +ListServiceAccounts"},
    "POST revoke-tokens/{realm}": {
        "fullRevoke=true&user=nobody": "RemoveServiceAccount",
        "tokenRevokeType=any&user=nobody": "RemoveServiceAccount",
    },
    "GET access/bucket": {"bucket=none": "ListUsers +GetUser +GetPolicy"},
    "GET bulk-jobs": {"": "any GetUser", "all=true": "ListBatchJobs"},
    "POST share-links": {"": "own CreateServiceAccount"},
    "GET share-links": {
        "": "own ListServiceAccounts",
        "user=nobody": "ListServiceAccounts",
        "all=true": "ListUsers +ListServiceAccounts",
    },
    "GET share-links/self": {"": "link ListServiceAccounts"},
    "PUT standby/progress": {"": "primary ConfigUpdate"},
    "GET fault-tolerance": {"": "ServerInfo", "bucket=none&key=none": "InspectData +ServerInfo"},
    "POST lifecycle/dry-run": {"bucket=none": "s3:PutLifecycleConfiguration +s3:ListBucketVersions"},
    "GET prefix-usage": {"bucket=none": "s3:ListBucket s3:ListBucketVersions +s3:ListBucketMultipartUploads"},
    "POST service": {
        "action=restart&dry-run=true": "ServiceRestart",
        "action=stop&dry-run=true": "ServiceStop",
        "action=unfreeze&dry-run=true": "ServiceFreeze",
    },
}
# The operations of the OpenAPI document, by method and route.
ADMIN_OPERATIONS: dict[str, Any] = {
    f"{method.upper()} {re.sub('^/minio/(admin/v3/)?', '', path)}": operation
    for path, item in json.loads((ROOT / "docs/reference/openapi.json").read_text())["paths"].items()
    for method, operation in item.items()
}


def admin_requests(name: str, operation: Any) -> Iterator[tuple[str, str, str, str]]:
    """Yields the method, path, query and actions of the requests that test one operation."""
    method, route = name.split()
    # Nothing has the name `none`, so destructive requests fail after authorization.
    required = [it for it in operation.get("parameters", []) if it["required"]]
    values = {it["name"]: it["schema"].get("enum", ["none"]) for it in required}
    first = {key: choices[0] for key, choices in values.items()}
    query = "&".join(f"{it['name']}={first[it['name']]}" for it in required if it["in"] == "query")
    is_for_root = "Only for root" in operation.get("description", "")
    actions = " ".join(action.removeprefix("admin:") for action in operation["x-actions"])
    actions = "root ConfigUpdate" if is_for_root else actions or "any GetUser"
    cases = ADMIN_CASES.get(name, {ADMIN_QUERIES.get(name, query): actions})
    for realm in values.get("realm", [""]):
        for case in cases.items():
            yield method, route.format_map({**first, "realm": realm}), *case


ADMIN = [request for item in ADMIN_OPERATIONS.items() for request in admin_requests(*item)]


def source(path):
    return (ROOT / "src" / path).read_text().partition("#[cfg(test)]")[0]
