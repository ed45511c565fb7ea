"""Helpers for versions that come from another deployment."""

from harness.iam import new_policy, new_user, statement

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
