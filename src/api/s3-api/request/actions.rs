//! Maps operations to policy actions.

use auth::Action;
use s3_types::{Op, UnsetConfiguration};
use types::VersionId;

/// Returns the action that an operation requires.
///
/// Returns `None` for an unimplemented operation. Authenticated callers then get `NotImplemented`,
/// and anonymous ones `AccessDenied`.
pub(crate) fn required_action(op: &Op) -> Option<Action> {
    Some(match op {
        Op::ListBuckets(_) => Action::ListAllMyBuckets,
        Op::CreateBucket(_) => Action::CreateBucket,
        Op::HeadBucket(_) | Op::ListObjects(_) | Op::ListObjectsV2(_) => Action::ListBucket,
        Op::DeleteBucket(_) => Action::DeleteBucket,
        Op::GetBucketLocation(_) => Action::GetBucketLocation,
        Op::GetBucketVersioning(_) => Action::GetBucketVersioning,
        Op::PutBucketVersioning(_) => Action::PutBucketVersioning,
        Op::GetObjectLockConfiguration(_) => Action::GetBucketObjectLockConfiguration,
        Op::PutObjectLockConfiguration(_) => Action::PutBucketObjectLockConfiguration,
        Op::GetBucketTagging(_) => Action::GetBucketTagging,
        Op::PutBucketTagging(_) | Op::DeleteBucketTagging(_) => Action::PutBucketTagging,
        Op::GetBucketPolicy(_) => Action::GetBucketPolicy,
        Op::GetBucketPolicyStatus(_) => Action::GetBucketPolicyStatus,
        Op::PutBucketPolicy(_) => Action::PutBucketPolicy,
        Op::DeleteBucketPolicy(_) => Action::DeleteBucketPolicy,
        Op::GetBucketEncryption(_) => Action::GetEncryptionConfiguration,
        Op::PutBucketEncryption(_) | Op::DeleteBucketEncryption(_) => {
            Action::PutEncryptionConfiguration
        }
        Op::GetBucketLifecycleConfiguration(_) => Action::GetLifecycleConfiguration,
        Op::PutBucketLifecycleConfiguration(_) | Op::DeleteBucketLifecycle(_) => {
            Action::PutLifecycleConfiguration
        }
        Op::GetBucketNotificationConfiguration(_) => Action::GetBucketNotification,
        Op::PutBucketNotificationConfiguration(_) => Action::PutBucketNotification,
        Op::ListenBucketNotification(_) => Action::ListenBucketNotification,
        Op::ListenNotification(_) => Action::ListenNotification,
        Op::GetBucketReplication(_)
        | Op::CheckBucketReplication(_)
        | Op::GetBucketReplicationMetrics(_) => Action::GetReplicationConfiguration,
        Op::PutBucketReplication(_) | Op::DeleteBucketReplication(_) => {
            Action::PutReplicationConfiguration
        }
        Op::ResetBucketReplication(_) | Op::GetBucketReplicationResyncStatus(_) => {
            Action::ResetBucketReplicationState
        }
        Op::GetBucketCors(_) => Action::GetBucketCORS,
        Op::PutBucketCors(_) | Op::DeleteBucketCors(_) => Action::PutBucketCORS,
        Op::GetPublicAccessBlock(_) => Action::GetBucketPublicAccessBlock,
        Op::PutPublicAccessBlock(_) | Op::DeletePublicAccessBlock(_) => {
            Action::PutBucketPublicAccessBlock
        }
        Op::GetBucketOwnershipControls(_) => Action::GetBucketOwnershipControls,
        Op::PutBucketOwnershipControls(_) | Op::DeleteBucketOwnershipControls(_) => {
            Action::PutBucketOwnershipControls
        }
        Op::GetBucketAcl(_) => Action::GetBucketAcl,
        Op::PutBucketAcl(_) => Action::PutBucketAcl,
        Op::GetAbsentConfiguration(op) => unset_config_action(op.kind),
        Op::GetBucketWebsite(_) => Action::GetBucketWebsite,
        Op::PutBucketWebsite(_) => Action::PutBucketWebsite,
        Op::DeleteBucketWebsite(_) => Action::DeleteBucketWebsite,
        Op::ListObjectVersions(_) => Action::ListBucketVersions,
        Op::ListMultipartUploads(_) => Action::ListBucketMultipartUploads,
        // Each key in the body is authorized separately; the request itself needs no permit.
        Op::DeleteObjects(_) => Action::DeleteObject,
        Op::GetObject(op) | Op::HeadObject(op) => {
            by_version(op.version, Action::GetObject, Action::GetObjectVersion)
        }
        Op::DeleteObject(op) => by_version(
            op.version,
            Action::DeleteObject,
            Action::DeleteObjectVersion,
        ),
        Op::GetObjectAttributes(op) => by_version(
            op.version,
            Action::GetObjectAttributes,
            Action::GetObjectVersionAttributes,
        ),
        Op::GetObjectTagging(op) => by_version(
            op.version,
            Action::GetObjectTagging,
            Action::GetObjectVersionTagging,
        ),
        Op::PutObjectTagging(op) => by_version(
            op.version,
            Action::PutObjectTagging,
            Action::PutObjectVersionTagging,
        ),
        Op::DeleteObjectTagging(op) => by_version(
            op.version,
            Action::DeleteObjectTagging,
            Action::DeleteObjectVersionTagging,
        ),
        Op::GetObjectRetention(_) => Action::GetObjectRetention,
        Op::PutObjectRetention(_) => Action::PutObjectRetention,
        Op::GetObjectLegalHold(_) => Action::GetObjectLegalHold,
        Op::PutObjectLegalHold(_) => Action::PutObjectLegalHold,
        Op::GetObjectAcl(op) => by_version(
            op.version,
            Action::GetObjectAcl,
            Action::GetObjectVersionAcl,
        ),
        Op::PutObjectAcl(op) => by_version(
            op.version,
            Action::PutObjectAcl,
            Action::PutObjectVersionAcl,
        ),
        Op::PutObject(_)
        | Op::PostObject(_)
        | Op::CopyObject(_)
        | Op::CreateMultipartUpload(_)
        | Op::UploadPart(_)
        | Op::UploadPartCopy(_)
        | Op::CompleteMultipartUpload(_) => Action::PutObject,
        Op::ListParts(_) => Action::ListMultipartUploadParts,
        Op::AbortMultipartUpload(_) => Action::AbortMultipartUpload,
        Op::NotImplemented(_) => return None,
    })
}

/// Selects the action for the current version or for an explicit version ID.
fn by_version(version: Option<VersionId>, current: Action, explicit: Action) -> Action {
    match version {
        None => current,
        Some(_) => explicit,
    }
}

fn unset_config_action(kind: UnsetConfiguration) -> Action {
    match kind {
        UnsetConfiguration::Accelerate => Action::GetAccelerateConfiguration,
        UnsetConfiguration::Logging => Action::GetBucketLogging,
        UnsetConfiguration::RequestPayment => Action::GetBucketRequestPayment,
    }
}
