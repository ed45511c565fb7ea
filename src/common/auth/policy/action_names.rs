//! The action names that policies may contain.

use crate::action::Action;

/// Bucket actions that policies may name even if they are not implemented. All `EXTRA_` lists
/// come from the S3 Service Authorization Reference and from MinIO.
const EXTRA_BUCKET_ACTIONS: [&str; 3] = [
    "s3:HeadBucket",
    "s3:PutAccelerateConfiguration",
    "s3:PutBucketLogging",
];
const EXTRA_OBJECT_ACTIONS: [&str; 4] = [
    "s3:GetObjectVersionForReplication",
    "s3:PutObjectFanOut",
    "s3:ResetBucketReplicationState",
    "s3:RestoreObject",
];
const EXTRA_SERVER_ACTIONS: &str = "\
    admin:BandwidthMonitor admin:CancelBatchJob admin:ClusterInfo admin:ConfigUpdate admin:ConsoleLog \
    admin:DataUsageInfo admin:Decommission admin:DescribeBatchJob \
    admin:DriveInfo admin:ExportBucketMetadata admin:ExportIAM admin:ForceUnlock admin:GenerateBatchJob \
    admin:GetBucketQuota admin:GetBucketTarget admin:Heal admin:ImportBucketMetadata admin:ImportIAM \
    admin:InspectData admin:KMSCreateKey admin:KMSKeyStatus admin:LicenseInfo admin:ListBatchJobs \
    admin:ListTemporaryAccounts admin:ListTier admin:OBDInfo admin:PoolInfo admin:PoolList admin:Profiling \
    admin:Prometheus admin:Rebalance admin:ReplicationDiff admin:ServerInfo \
    admin:ServerTrace admin:ServerUpdate admin:ServiceFreeze admin:ServiceRestart admin:ServiceStop \
    admin:SetBucketQuota admin:SetBucketTarget admin:SetInfo admin:SetTier admin:SiteReplicationAdd \
    admin:SiteReplicationDisable admin:SiteReplicationInfo admin:SiteReplicationOperation \
    admin:SiteReplicationRemove admin:SiteReplicationResync admin:StartBatchJob admin:StorageInfo \
    admin:TopLocksInfo \
    kms:API kms:AssignPolicy kms:AuditLog kms:CreateKey kms:DeleteIdentity kms:DeleteKey kms:DeletePolicy \
    kms:DescribeIdentity kms:DescribePolicy kms:DescribeSelfIdentity kms:ErrorLog kms:GetPolicy kms:ImportKey \
    kms:KeyStatus kms:ListIdentities kms:ListKeys kms:ListPolicies kms:Metrics kms:SetPolicy kms:Status kms:Version";

/// Pairs of actions where denying the first also denies the second, but not the reverse. This
/// applies to the `Action` of a Deny and the `NotAction` of an Allow.
///
/// The first three pairs are one permission in MinIO. The others reach the same operation by
/// different routes.
pub(super) const IMPLIED_DENIALS: [(Action, Action); 10] = [
    (Action::AddUserToGroup, Action::RemoveUserFromGroup),
    (Action::EnableGroup, Action::DisableGroup),
    (Action::EnableUser, Action::DisableUser),
    (
        Action::AttachUserOrGroupPolicy,
        Action::UpdatePolicyAssociation,
    ),
    (
        Action::UpdatePolicyAssociation,
        Action::AttachUserOrGroupPolicy,
    ),
    (Action::CreateKey, Action::KMSCreateKey),
    (Action::KMSCreateKey, Action::CreateKey),
    (Action::KeyStatus, Action::KMSKeyStatus),
    (Action::KMSKeyStatus, Action::KeyStatus),
    (Action::Status, Action::KMSKeyStatus),
];

/// Returns the names of the S3 actions on objects, or of those on buckets.
pub(super) fn s3_actions(on_objects: bool) -> impl Iterator<Item = &'static str> {
    let implemented = Action::ALL.iter();
    let implemented =
        implemented.filter(move |action| action.is_s3() && action.is_on_object() == on_objects);
    let extra: &[&str] = if on_objects {
        &EXTRA_OBJECT_ACTIONS
    } else {
        &EXTRA_BUCKET_ACTIONS
    };
    implemented
        .map(|action| action.as_str())
        .chain(extra.iter().copied())
}

/// Returns the names of all actions of Sarsen and MinIO.
pub(super) fn all() -> impl Iterator<Item = &'static str> {
    let implemented = Action::ALL.iter().map(|action| action.as_str());
    let extra = EXTRA_BUCKET_ACTIONS.into_iter().chain(EXTRA_OBJECT_ACTIONS);
    implemented
        .chain(extra)
        .chain(EXTRA_SERVER_ACTIONS.split_whitespace())
}
