//! The actions that policies allow or deny.

macro_rules! actions {
    ($($service:literal { $($(#[$doc:meta])* $name:ident)* })*) => {
        /// A policy action of S3 (Service Authorization Reference, "Actions, resources, and
        /// condition keys for Amazon S3"), or of the admin, KMS or STS API. Every route must name
        /// one.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Action {
            $($($(#[$doc])* $name,)*)*
        }

        impl Action {
            /// All actions.
            pub const ALL: &[Action] = &[$($(Action::$name,)*)*];

            /// Returns the name used in policies, such as `s3:GetObject`.
            pub fn as_str(self) -> &'static str {
                match self { $($(Self::$name => concat!($service, ":", stringify!($name)),)*)* }
            }
        }
    };
}

/// A bit set of actions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ActionSet([u64; 4]);

const _: () = assert!(
    Action::ALL.len() <= 256,
    "ActionSet needs one bit per action"
);

impl ActionSet {
    pub(crate) fn contains(self, action: Action) -> bool {
        let [word, bit] = Self::bit_position(action);
        self.0.get(word).is_some_and(|word| word >> bit & 1 == 1)
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Action> {
        let all = Action::ALL.iter().copied();
        all.filter(move |action| self.contains(*action))
    }

    fn bit_position(action: Action) -> [usize; 2] {
        let index = action as usize;
        [index / 64, index % 64]
    }
}

impl FromIterator<Action> for ActionSet {
    fn from_iter<I: IntoIterator<Item = Action>>(actions: I) -> Self {
        let mut set = Self::default();
        for [word, bit] in actions.into_iter().map(Self::bit_position) {
            if let Some(word) = set.0.get_mut(word) {
                *word |= 1 << bit;
            }
        }
        set
    }
}

impl Action {
    /// Returns whether this is an S3 action, and therefore applies to a resource.
    pub fn is_s3(self) -> bool {
        self.as_str().starts_with("s3:")
    }

    /// Returns whether the action applies to objects rather than to their bucket.
    pub fn is_on_object(self) -> bool {
        let name = self.as_str();
        self.is_s3()
            && !name.contains("Bucket")
            && ["Object", "Multipart", "Replicate", "Retention"]
                .iter()
                .any(|word| name.contains(word))
    }

    /// Returns whether only an administrator can grant the action, because it can rewrite history
    /// or destroy the copy at another site.
    pub fn is_privileged(self) -> bool {
        matches!(
            self,
            Self::ReplicateDelete | Self::ReplicateObject | Self::ReplicateTags
        )
    }

    /// Returns the remedy for a caller who lacks this privileged action.
    pub fn privilege_hint(self) -> String {
        format!(
            "Wildcards such as s3:* and bucket policies do not grant {}. An administrator must \
             name it in a policy of the user or group.",
            self.as_str()
        )
    }

    /// Returns the actions whose Deny also denies this one.
    ///
    /// Denying an object also denies its versions, which MinIO policies rely on, and its
    /// attributes, which reveal much about its content.
    pub fn denied_with(self) -> &'static [Self] {
        match self {
            Self::GetObjectVersion | Self::GetObjectAttributes => &[Self::GetObject],
            Self::DeleteObjectVersion => &[Self::DeleteObject],
            Self::GetObjectVersionAttributes => &[
                Self::GetObjectAttributes,
                Self::GetObjectVersion,
                Self::GetObject,
            ],
            Self::GetObjectVersionTagging => &[Self::GetObjectTagging],
            Self::PutObjectVersionTagging => &[Self::PutObjectTagging],
            Self::DeleteObjectVersionTagging => &[Self::DeleteObjectTagging],
            Self::GetObjectVersionAcl => &[Self::GetObjectAcl],
            Self::PutObjectVersionAcl => &[Self::PutObjectAcl],
            _ => &[],
        }
    }

    /// Returns whether it is an admin action that policies can limit to buckets.
    pub(crate) fn is_admin_on_bucket(self) -> bool {
        matches!(
            self,
            Self::ExportBucketMetadata
                | Self::GetBucketQuota
                | Self::ImportBucketMetadata
                | Self::SetBucketQuota
                | Self::GetBucketTarget
                | Self::SetBucketTarget
                | Self::ReplicationDiff
        )
    }

    /// Returns whether policies can limit it to master keys.
    pub(crate) fn is_on_master_key(self) -> bool {
        matches!(
            self,
            Self::CreateKey
                | Self::Decrypt
                | Self::GenerateDataKey
                | Self::KeyStatus
                | Self::KMSCreateKey
                | Self::KMSKeyStatus
                | Self::ListKeys
                | Self::RotateKey
        )
    }

    /// Returns whether an action on a bucket leaves the bucket unchanged.
    pub(crate) fn only_reads_bucket(self) -> bool {
        let verbs = ["s3:Get", "s3:List", "admin:Get", "admin:Export"];
        verbs.iter().any(|verb| self.as_str().starts_with(verb))
    }
}

actions! {
    "s3" {
        /// Abort a multipart upload.
        AbortMultipartUpload
        /// Delete a version, or shorten its retention, despite GOVERNANCE retention.
        BypassGovernanceRetention
        /// Create a bucket.
        CreateBucket
        /// Delete a bucket.
        DeleteBucket
        /// Delete a bucket's CORS rules. MinIO's name: AWS uses `PutBucketCORS`.
        DeleteBucketCors
        /// Delete a bucket's policy.
        DeleteBucketPolicy
        /// Delete a bucket's website configuration.
        DeleteBucketWebsite
        /// Delete an object, or create a delete marker.
        DeleteObject
        /// Delete an object's tags.
        DeleteObjectTagging
        /// Permanently delete a version.
        DeleteObjectVersion
        /// Delete a version's tags.
        DeleteObjectVersionTagging
        /// Delete a bucket together with its objects.
        ForceDeleteBucket
        /// Read whether transfer acceleration is on.
        GetAccelerateConfiguration
        /// Read a bucket's ACL.
        GetBucketAcl
        /// Read a bucket's CORS rules.
        GetBucketCORS
        /// Read a bucket's region.
        GetBucketLocation
        /// Read a bucket's logging.
        GetBucketLogging
        /// Read a bucket's notifications.
        GetBucketNotification
        /// Read a bucket's Object Lock.
        GetBucketObjectLockConfiguration
        /// Read a bucket's ownership controls.
        GetBucketOwnershipControls
        /// Read a bucket's policy.
        GetBucketPolicy
        /// Read whether a bucket's policy is public.
        GetBucketPolicyStatus
        /// Read a bucket's public access block.
        GetBucketPublicAccessBlock
        /// Read a bucket's Requester Pays setting.
        GetBucketRequestPayment
        /// Read a bucket's tags.
        GetBucketTagging
        /// Read a bucket's versioning.
        GetBucketVersioning
        /// Read a bucket's website.
        GetBucketWebsite
        /// Read a bucket's encryption.
        GetEncryptionConfiguration
        /// Read a bucket's lifecycle.
        GetLifecycleConfiguration
        /// Read an object.
        GetObject
        /// Read an object's ACL.
        GetObjectAcl
        /// Read an object's attributes.
        GetObjectAttributes
        /// Read a version's legal hold.
        GetObjectLegalHold
        /// Read a version's retention.
        GetObjectRetention
        /// Read an object's tags.
        GetObjectTagging
        /// Read a version.
        GetObjectVersion
        /// Read a version's ACL.
        GetObjectVersionAcl
        /// Read a version's attributes.
        GetObjectVersionAttributes
        /// Read a version's tags.
        GetObjectVersionTagging
        /// Read a bucket's replication.
        GetReplicationConfiguration
        /// Set or remove a bucket's replication rules.
        PutReplicationConfiguration
        /// Start a resync of a bucket's replication, or read its progress.
        ResetBucketReplicationState
        /// List all buckets.
        ListAllMyBuckets
        /// List a bucket's objects.
        ListBucket
        /// List a bucket's uploads.
        ListBucketMultipartUploads
        /// List a bucket's versions.
        ListBucketVersions
        /// List an upload's parts.
        ListMultipartUploadParts
        /// Stream the events of a bucket.
        ListenBucketNotification
        /// Stream the events of all buckets.
        ListenNotification
        /// Set a bucket's ACL.
        PutBucketAcl
        /// Set or delete a bucket's CORS rules.
        PutBucketCORS
        /// Set or delete a bucket's notification rules.
        PutBucketNotification
        /// Enable Object Lock on a bucket, or change its default retention.
        PutBucketObjectLockConfiguration
        /// Set or delete a bucket's ownership controls.
        PutBucketOwnershipControls
        /// Set a bucket's policy.
        PutBucketPolicy
        /// Set or delete a bucket's public access block.
        PutBucketPublicAccessBlock
        /// Set or delete a bucket's tags.
        PutBucketTagging
        /// Set a bucket's versioning.
        PutBucketVersioning
        /// Set a bucket's website configuration.
        PutBucketWebsite
        /// Set or delete a bucket's default encryption.
        PutEncryptionConfiguration
        /// Set or delete a bucket's lifecycle rules.
        PutLifecycleConfiguration
        /// Write an object, including by multipart upload.
        PutObject
        /// Set an object's ACL.
        PutObjectAcl
        /// Place or lift a legal hold.
        PutObjectLegalHold
        /// Set a version's retention.
        PutObjectRetention
        /// Set an object's tags.
        PutObjectTagging
        /// Set a version's ACL.
        PutObjectVersionAcl
        /// Set a version's tags.
        PutObjectVersionTagging
        /// Apply a delete marker or a version deletion from another deployment.
        ReplicateDelete
        /// Write a version with the ID and modification time that it has in another deployment.
        ReplicateObject
        /// Apply the tags that a version has in another deployment.
        ReplicateTags
    }
    "admin" {
        /// Add users to a group.
        AddUserToGroup
        /// Change the policies of a user or group.
        AttachUserOrGroupPolicy
        /// Cancel a batch job.
        CancelBatchJob
        /// Read and change settings.
        ConfigUpdate
        /// Read server logs.
        ConsoleLog
        /// Create or replace a policy.
        CreatePolicy
        /// Create service accounts for other users.
        CreateServiceAccount
        /// Create a user, or change a user's secret key.
        CreateUser
        /// Read bucket usage.
        DataUsageInfo
        /// Decommission pools.
        Decommission
        /// Remove a policy.
        DeletePolicy
        /// Remove a user.
        DeleteUser
        /// Read the definition of a batch job.
        DescribeBatchJob
        /// Disable a group.
        DisableGroup
        /// Disable a user.
        DisableUser
        /// Enable a group.
        EnableGroup
        /// Enable a user.
        EnableUser
        /// Export bucket configuration.
        ExportBucketMetadata
        /// Export all users, groups, policies and keys, including secrets.
        ExportIAM
        /// Force the release of per-key write locks.
        ForceUnlock
        /// Read a bucket's quota.
        GetBucketQuota
        /// List a bucket's remote targets.
        GetBucketTarget
        /// Read a group's details.
        GetGroup
        /// Read a policy.
        GetPolicy
        /// Read a user's details.
        GetUser
        /// Start healing and read its status.
        Heal
        /// Import buckets and their configuration.
        ImportBucketMetadata
        /// Import users, groups, policies and keys.
        ImportIAM
        /// Inspect the on-drive state of any object.
        InspectData
        /// Create a master key through the legacy admin route.
        KMSCreateKey
        /// Test a master key through the legacy admin route.
        KMSKeyStatus
        /// List batch jobs and read their progress.
        ListBatchJobs
        /// List the storage tiers.
        ListTier
        /// Read the state of site replication.
        SiteReplicationInfo
        /// List the groups.
        ListGroups
        /// List the service accounts of other users.
        ListServiceAccounts
        /// List the policies.
        ListUserPolicies
        /// List the users.
        ListUsers
        /// Run diagnostics and speed tests.
        OBDInfo
        /// Profile the nodes.
        Profiling
        /// Read Prometheus metrics.
        Prometheus
        /// Measure client bandwidth.
        BandwidthMonitor
        /// List the sessions of other users.
        ListTemporaryAccounts
        /// Rebalance objects across pools.
        Rebalance
        /// Remove the service accounts of other users.
        RemoveServiceAccount
        /// Remove members from a group, or remove an empty group.
        RemoveUserFromGroup
        /// Search and verify the audit history of all users and buckets.
        ReadAuditHistory
        /// Read the deployment's status.
        ServerInfo
        /// Trace requests.
        ServerTrace
        /// Freeze or unfreeze client requests.
        ServiceFreeze
        /// Update the nodes to another release.
        ServerUpdate
        /// Restart the nodes.
        ServiceRestart
        /// Stop the nodes.
        ServiceStop
        /// Set a bucket's quota.
        SetBucketQuota
        /// Add, change or remove a bucket's remote target.
        SetBucketTarget
        /// List the versions that are not replicated yet.
        ReplicationDiff
        /// Start a batch job, or a re-wrap.
        StartBatchJob
        /// Read drive status.
        StorageInfo
        /// List the keys that are being written.
        TopLocksInfo
        /// Attach policies to a user or group, or detach them.
        UpdatePolicyAssociation
        /// Change the service accounts of other users.
        UpdateServiceAccount
    }
    "kms" {
        /// List the KMS API's endpoints.
        API
        /// Create a master key.
        CreateKey
        /// Read SSE-KMS objects under a master key. Allowed unless explicitly denied.
        Decrypt
        /// Write SSE-KMS objects under a master key. Allowed unless explicitly denied.
        GenerateDataKey
        /// Test a master key.
        KeyStatus
        /// List master keys.
        ListKeys
        /// Read KMS request metrics.
        Metrics
        /// Rotate a master key.
        RotateKey
        /// Read KMS status.
        Status
        /// Read the KMS API version.
        Version
    }
    "sts" {
        /// Get temporary credentials.
        AssumeRole
        /// Get temporary credentials with an OIDC token.
        AssumeRoleWithWebIdentity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_names_are_prefixed_and_distinct() {
        assert_eq!(Action::GetObject.as_str(), "s3:GetObject");
        assert_eq!(Action::CreateUser.as_str(), "admin:CreateUser");
        let mut names: Vec<&str> = Action::ALL.iter().map(|a| a.as_str()).collect();
        names.dedup();
        assert_eq!(names.len(), Action::ALL.len());
    }
}
