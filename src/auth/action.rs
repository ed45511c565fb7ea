//! What can be allowed or denied.

macro_rules! actions {
    ($($service:literal { $($(#[$doc:meta])* $name:ident)* })*) => {
        /// An action of S3's policy language (Service Authorization Reference, "Actions,
        /// resources, and condition keys for Amazon S3"), or of the admin API. Closed: a route
        /// without an action cannot be written.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Action {
            $($($(#[$doc])* $name,)*)*
        }

        impl Action {
            /// Every action, for tests that walk them.
            pub const ALL: &[Action] = &[$($(Action::$name,)*)*];

            /// The name in policies, with its prefix.
            pub fn as_str(self) -> &'static str {
                match self { $($(Self::$name => concat!($service, ":", stringify!($name)),)*)* }
            }
        }
    };
}

/// Some of all actions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ActionSet([u64; 4]);

const _: () = assert!(Action::ALL.len() <= 256, "there is a bit for each");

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
    /// Whether it is one of S3, and so done to a resource.
    pub fn is_s3(self) -> bool {
        self.as_str().starts_with("s3:")
    }

    /// Whether it is done to objects, not to their bucket.
    pub fn is_on_object(self) -> bool {
        let name = self.as_str();
        self.is_s3()
            && !name.contains("Bucket")
            && (name.contains("Object") || name.contains("Multipart"))
    }

    /// Returns whether it is an admin action that policies can limit to buckets.
    pub(crate) fn is_admin_on_bucket(self) -> bool {
        matches!(
            self,
            Self::ExportBucketMetadata
                | Self::GetBucketQuota
                | Self::ImportBucketMetadata
                | Self::SetBucketQuota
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
        /// Give up a multipart upload.
        AbortMultipartUpload
        /// Make a bucket.
        CreateBucket
        /// Delete a bucket.
        DeleteBucket
        /// Take a bucket's policy away.
        DeleteBucketPolicy
        /// Take a bucket's website configuration away.
        DeleteBucketWebsite
        /// Delete an object, or hide it behind a marker.
        DeleteObject
        /// Take the tags of an object away.
        DeleteObjectTagging
        /// Delete one version for good.
        DeleteObjectVersion
        /// Take the tags of a version away.
        DeleteObjectVersionTagging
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
        /// Read who pays.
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
        /// Set a bucket's ACL.
        PutBucketAcl
        /// Set a bucket's policy.
        PutBucketPolicy
        /// Set a bucket's tags, or take them away.
        PutBucketTagging
        /// Set a bucket's versioning.
        PutBucketVersioning
        /// Set a bucket's encryption, or take it away.
        PutEncryptionConfiguration
        /// Write an object, whole or in parts.
        PutObject
        /// Set an object's ACL.
        PutObjectAcl
        /// Set an object's tags.
        PutObjectTagging
        /// Set a version's ACL.
        PutObjectVersionAcl
        /// Set a version's tags.
        PutObjectVersionTagging
    }
    "admin" {
        /// Make users members of a group.
        AddUserToGroup
        /// Change the policies of a user or group.
        AttachUserOrGroupPolicy
        /// End a batch job.
        CancelBatchJob
        /// Read and change settings.
        ConfigUpdate
        /// Read what the nodes log.
        ConsoleLog
        /// Make a policy, or replace one.
        CreatePolicy
        /// Make access keys for others.
        CreateServiceAccount
        /// Make a user, or give one another secret.
        CreateUser
        /// Read what buckets hold.
        DataUsageInfo
        /// Empty pools of drives.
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
        /// Read the settings of buckets at once.
        ExportBucketMetadata
        /// Read all users, groups, policies and keys at once, secrets among them.
        ExportIAM
        /// Have keys given free that clients change.
        ForceUnlock
        /// Read how much a bucket may hold.
        GetBucketQuota
        /// Read who is in a group.
        GetGroup
        /// Read a policy.
        GetPolicy
        /// Read what a user has.
        GetUser
        /// Heal, and read what is healed.
        Heal
        /// Make buckets, and set their settings at once.
        ImportBucketMetadata
        /// Make users, groups, policies and keys at once.
        ImportIAM
        /// Read what drives have of any object.
        InspectData
        /// Make a master key, as older clients do.
        KMSCreateKey
        /// Try a master key, likewise.
        KMSKeyStatus
        /// List batch jobs, and read how far they are.
        ListBatchJobs
        /// List the groups.
        ListGroups
        /// List the access keys of others.
        ListServiceAccounts
        /// List the policies.
        ListUserPolicies
        /// List the users.
        ListUsers
        /// Diagnose the deployment, and measure how fast it is.
        OBDInfo
        /// Read on what the nodes spend time.
        Profiling
        /// Read the pages of metrics.
        Prometheus
        /// Measure what a client can send.
        BandwidthMonitor
        /// Look at the sessions of others.
        ListTemporaryAccounts
        /// Spread objects over pools.
        Rebalance
        /// Remove the access keys of others.
        RemoveServiceAccount
        /// Remove members from a group, or remove an empty group.
        RemoveUserFromGroup
        /// Read how the deployment is.
        ServerInfo
        /// Follow the requests of clients.
        ServerTrace
        /// Let clients wait, or go on.
        ServiceFreeze
        /// Restart the nodes.
        ServiceRestart
        /// Stop the nodes.
        ServiceStop
        /// Set how much a bucket may hold.
        SetBucketQuota
        /// Start a batch job, or a re-wrap.
        StartBatchJob
        /// Read how its drives are.
        StorageInfo
        /// Read which keys clients change.
        TopLocksInfo
        /// Change the policies of a user or group, likewise.
        UpdatePolicyAssociation
        /// Change the access keys of others.
        UpdateServiceAccount
    }
    "kms" {
        /// List what can be asked about keys.
        API
        /// Make a master key.
        CreateKey
        /// Read objects of SSE-KMS under a master key. Everybody may, unless it is denied.
        Decrypt
        /// Write them, likewise.
        GenerateDataKey
        /// Try a master key.
        KeyStatus
        /// List master keys.
        ListKeys
        /// Read how key sources have answered.
        Metrics
        /// Give a master key a new version.
        RotateKey
        /// Read how the key source is.
        Status
        /// Read the version of the API for keys.
        Version
    }
    "sts" {
        /// Get temporary credentials.
        AssumeRole
        /// Get them by a token of an OpenID provider.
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
