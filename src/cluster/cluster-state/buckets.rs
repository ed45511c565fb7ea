//! Bucket configuration, creation and deletion.

use std::collections::BTreeSet;

use drive::FormatLevel;
use lifecycle::Rules;
use s3_types::{
    CorsRule, NotificationRule, ObjectOwnership, PublicAccessBlock, VersioningExclusions, Website,
};
use serde::{Deserialize, Serialize};
use stored_types::tenants::Scope;
use types::{BucketId, BucketName, Epoch, ObjectLockConfig};

use crate::command::Command;
use crate::command_error::CommandError;
use crate::indexed_map::{IndexKey, IndexedMap, IndexedRecord, RecordGuard};
use crate::replication::{Replication, ReplicationChange};
use crate::shared::Shared;
use crate::state::State;

/// A bucket's versioning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versioning {
    /// Never switched on.
    Off,
    /// Every write makes a version.
    Enabled,
    /// Writes replace the null version; older versions stay.
    Suspended,
}

/// Selects the server-managed key that encrypts an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// SSE-S3: the server chooses the key.
    SseS3,
    /// SSE-KMS with the named master key, or with the default key if `None`.
    SseKms(Option<String>),
}

/// The new value of one bucket setting; see [`Command::SetBucketSetting`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketSetting {
    /// Enables object lock, which cannot be undone, and replaces the default retention.
    ObjectLock(ObjectLockConfig),
    /// The lifecycle rules.
    Lifecycle(Option<Rules>),
    /// Changes the replication rules or remote targets.
    Replication(ReplicationChange),
    /// The CORS rules.
    Cors(Option<Shared<Vec<CorsRule>>>),
    /// The website configuration.
    Website(Option<Shared<Website>>),
    /// The public access block.
    PublicAccessBlock(Option<PublicAccessBlock>),
    /// The object ownership.
    Ownership(Option<ObjectOwnership>),
    /// Whether the bucket's ACL is `public-read`.
    PublicAcl(bool),
    /// Enables versioning, except for these keys. [`Command::SetVersioning`] removes them.
    VersioningExclusions(Shared<VersioningExclusions>),
    /// The notification rules.
    Notification(Option<Shared<Vec<NotificationRule>>>),
    /// Both limits of the quota. [`Command::SetBucketQuota`] changes only the size limit.
    Quota {
        /// The size limit in bytes.
        bytes: Option<u64>,
        /// The limit on versions, delete markers and open uploads.
        objects: Option<u64>,
    },
}

impl BucketSetting {
    /// Returns the setting for these notification rules. An empty list removes it.
    pub fn notification(rules: Vec<NotificationRule>) -> Self {
        Self::Notification((!rules.is_empty()).then(|| rules.into()))
    }

    /// Returns the format level that introduced the setting.
    pub(crate) fn required_level(&self) -> FormatLevel {
        match self {
            Self::ObjectLock(_)
            | Self::Lifecycle(_)
            | Self::Cors(_)
            | Self::Website(_)
            | Self::PublicAccessBlock(_)
            | Self::Ownership(_)
            | Self::PublicAcl(_)
            | Self::VersioningExclusions(_)
            | Self::Notification(_)
            | Self::Quota { .. } => FormatLevel::BASELINE,
            Self::Replication(change) => change.required_level(),
        }
    }

    /// Returns whether the change removes a setting, which size limits never prevent.
    pub(crate) fn is_removal(&self) -> bool {
        match self {
            Self::ObjectLock(_) => false,
            Self::Lifecycle(rules) => rules.is_none(),
            Self::Replication(change) => change.is_exempt_from_limits(),
            Self::Cors(rules) => rules.is_none(),
            Self::Website(website) => website.is_none(),
            Self::PublicAccessBlock(block) => block.is_none(),
            Self::Ownership(ownership) => ownership.is_none(),
            Self::PublicAcl(is_public) => !is_public,
            Self::VersioningExclusions(_) => false,
            Self::Notification(rules) => rules.is_none(),
            Self::Quota { bytes, objects } => bytes.is_none() && objects.is_none(),
        }
    }

    fn apply(&self, bucket: &mut Bucket) {
        match self {
            Self::ObjectLock(config) => bucket.object_lock = Some(*config),
            Self::Lifecycle(rules) => bucket.lifecycle.clone_from(rules),
            Self::Replication(change) => {
                bucket.update_replication(|replication| replication.apply(change))
            }
            Self::Cors(rules) => bucket.cors.clone_from(rules),
            Self::Website(website) => bucket.website.clone_from(website),
            Self::Notification(rules) => bucket.notification.clone_from(rules),
            Self::PublicAccessBlock(block) => bucket.public_access_block = *block,
            Self::Ownership(ownership) => bucket.ownership = *ownership,
            Self::PublicAcl(is_public) => bucket.public_acl = *is_public,
            Self::Quota { bytes, objects } => {
                bucket.quota = *bytes;
                bucket.object_quota = *objects;
            }
            Self::VersioningExclusions(exclusions) => {
                bucket.versioning = Versioning::Enabled;
                bucket.versioning_exclusions = Some(exclusions.clone());
            }
        }
    }
}

/// The configuration and deletion state of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    id: u64,
    /// The epoch of the entry that created the bucket.
    created_epoch: Epoch,
    /// The creation time in Unix milliseconds.
    pub created_ms: u64,
    /// The versioning state.
    pub versioning: Versioning,
    /// The object lock configuration. Once it is set, versioning stays enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_lock: Option<ObjectLockConfig>,
    /// The keys that keep no versions. Only set while versioning is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub versioning_exclusions: Option<Shared<VersioningExclusions>>,
    /// The tags, as key-value pairs.
    pub tags: Vec<(String, String)>,
    /// The bucket policy, as submitted.
    pub policy: Option<String>,
    /// The restrictions on public policies and ACLs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public_access_block: Option<PublicAccessBlock>,
    /// The object ownership, which determines whether ACLs are enforced, ignored or rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<ObjectOwnership>,
    /// Whether the stored ACL is `public-read`. It counts only while [`Self::has_acls`] holds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public_acl: bool,
    /// The replication rules and remote targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Shared<Replication>>,
    /// The CORS rules, which replace the server-wide list of origins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors: Option<Shared<Vec<CorsRule>>>,
    /// The website configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub website: Option<Shared<Website>>,
    /// The default encryption, for requests that specify none.
    pub encryption: Option<Encryption>,
    /// The submitted `BucketKeyEnabled` value. It is only reported back, because a bucket key is
    /// always used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket_key: Option<bool>,
    /// The maximum total size of all versions, in bytes.
    pub quota: Option<u64>,
    /// The maximum number of versions, delete markers and open uploads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object_quota: Option<u64>,
    /// The lifecycle rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle: Option<Rules>,
    /// The notification rules; never an empty list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notification: Option<Shared<Vec<NotificationRule>>>,
    /// Whether the bucket is closed to new writes while a deletion checks that it is empty.
    pub deleting: bool,
    /// The epoch at which `deleting` was last set.
    pub closed_epoch: Epoch,
    /// The last principal, other than an administrator, that created or enlarged it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub charged_to: Option<String>,
    /// The [ID](crate::Identities::user_id) that the principal had at that time.
    #[serde(default, skip_serializing_if = "crate::user_ids::is_unassigned")]
    pub(crate) charged_to_id: u64,
}

impl Bucket {
    pub(crate) fn update_replication(&mut self, update: impl FnOnce(&mut Replication)) {
        let mut replication = self.replication.take().unwrap_or_default();
        update(replication.make_mut());
        let is_empty = *replication == Replication::default();
        self.replication = (!is_empty).then_some(replication);
    }

    /// Returns the bucket's ID. A bucket that is deleted and created again gets a new one.
    pub fn id(&self) -> BucketId {
        BucketId::from_u64(self.id)
    }

    /// Returns the epoch of the entry that created the bucket.
    pub fn created_epoch(&self) -> Epoch {
        self.created_epoch
    }

    /// Returns the name and ID of the principal that the bucket is charged to.
    pub fn owner(&self) -> Option<(&str, u64)> {
        Some((self.charged_to.as_deref()?, self.charged_to_id))
    }

    /// Returns whether the bucket has a size limit or an object limit.
    pub fn has_quota(&self) -> bool {
        self.quota.is_some() || self.object_quota.is_some()
    }

    /// Returns whether the object ownership enables ACLs. They are off unless it is set.
    pub fn has_acls(&self) -> bool {
        self.ownership.is_some_and(ObjectOwnership::enables_acls)
    }

    /// Returns the notification rules, if any.
    pub fn notification_rules(&self) -> &[NotificationRule] {
        self.notification.as_ref().map_or(&[], |rules| rules)
    }

    /// Enables object lock and the versioning that it requires.
    pub(crate) fn enable_object_lock(&mut self) {
        self.versioning = Versioning::Enabled;
        self.object_lock.get_or_insert_default();
        self.versioning_exclusions = None;
    }

    /// Fails if the settings contradict each other.
    fn check_consistent(&self) -> Result<(), CommandError> {
        if let Some(replication) = &self.replication {
            replication.check_consistent(self.versioning == Versioning::Enabled)?;
        }
        let keeps_all_versions =
            self.versioning == Versioning::Enabled && self.versioning_exclusions.is_none();
        if self.object_lock.is_some() && !keeps_all_versions {
            Err(CommandError::ObjectLockNeedsVersioning)
        } else {
            Ok(())
        }
    }

    /// Returns whether `key` keeps no versions although versioning is enabled.
    pub fn is_excluded_from_versioning(&self, key: &str) -> bool {
        self.versioning_exclusions
            .as_ref()
            .is_some_and(|exclusions| {
                let matches = |prefix: &String| auth::wildcard_match(&format!("{prefix}*"), key);
                exclusions.folders && key.ends_with('/') || exclusions.prefixes.iter().any(matches)
            })
    }

    /// Applies the bucket setting that `command` carries.
    pub(crate) fn configure(&mut self, command: &Command) {
        match command {
            Command::SetVersioning { versioning, .. } => {
                self.versioning = *versioning;
                self.versioning_exclusions = None;
            }
            Command::SetBucketTags { tags, .. } => self.tags.clone_from(tags),
            Command::SetBucketPolicy { policy, .. } => self.policy.clone_from(policy),
            Command::SetBucketEncryption {
                encryption,
                bucket_key,
                ..
            } => {
                self.encryption = encryption.clone();
                self.bucket_key = *bucket_key;
            }
            Command::SetBucketQuota { quota, .. } => self.quota = *quota,
            Command::SetBucketSetting { setting, .. } => setting.apply(self),
            _ => {}
        }
    }
}

impl IndexedRecord for Bucket {
    fn index_keys(&self) -> BTreeSet<IndexKey> {
        let mut keys = BTreeSet::from([IndexKey::BucketId(self.id)]);
        keys.extend(self.deleting.then_some(IndexKey::Deleting));
        keys.extend(self.replication.as_ref().map(|_| IndexKey::HasReplication));
        keys.extend(self.has_quota().then_some(IndexKey::HasQuota));
        keys.extend(self.lifecycle.as_ref().map(|_| IndexKey::HasLifecycle));
        keys.extend(
            self.notification
                .as_ref()
                .map(|_| IndexKey::HasNotification),
        );
        keys
    }

    fn charged_to(&self) -> Option<&str> {
        self.charged_to.as_deref()
    }
}

impl IndexedMap<Bucket> {
    /// Returns the bucket with this ID, and its name.
    pub fn by_id(&self, id: BucketId) -> Option<(&String, &Bucket)> {
        self.find(IndexKey::BucketId(id.as_u64())).next()
    }

    /// Returns the names and IDs of the internal bucket and all others, sorted by name. Work that
    /// protects or rewrites stored data must use this instead of [`Self::iter`].
    pub fn with_internal(&self) -> impl Iterator<Item = (&str, BucketId)> {
        let others = self.iter();
        let others = others.map(|(name, bucket)| (name.as_str(), bucket.id()));
        std::iter::once((BucketName::INTERNAL, BucketId::INTERNAL)).chain(others)
    }

    /// Returns the name of a bucket, which may be the internal one, or `None` if it was deleted.
    pub fn name_of(&self, id: BucketId) -> Option<&str> {
        match id {
            BucketId::INTERNAL => Some(BucketName::INTERNAL),
            _ => self.by_id(id).map(|(name, _)| name.as_str()),
        }
    }
}

impl State {
    /// Changes a bucket, unless its settings would then contradict each other.
    pub(crate) fn update_bucket(
        &mut self,
        name: &str,
        update: impl FnOnce(&mut Bucket),
    ) -> Result<(), CommandError> {
        let mut bucket = self.active_bucket_mut(name)?;
        let mut updated = Bucket::clone(&bucket);
        update(&mut updated);
        updated.check_consistent()?;
        // The writes to excluded keys were not queued for replication.
        let exclusions = &bucket.versioning_exclusions;
        if exclusions.is_some() && *exclusions != updated.versioning_exclusions {
            updated.update_replication(Replication::repeat_scans);
        }
        *bucket = updated;
        Ok(())
    }

    /// Counts a bucket against the limits of `principal` from now on.
    pub(crate) fn charge_bucket(&mut self, name: &str, principal: &str) {
        let id = self.identities.user_id(principal).unwrap_or(0);
        if let Some(mut bucket) = self.buckets.get_mut(name) {
            bucket.charged_to = Some(principal.to_owned());
            bucket.charged_to_id = id;
        }
    }

    pub(crate) fn create_bucket(
        &mut self,
        epoch: Epoch,
        id: u64,
        name: &str,
        created_ms: u64,
    ) -> Result<(), CommandError> {
        if !BucketId::RANGE.contains(&id) {
            return Err(CommandError::InvalidBucketId);
        }
        if self.buckets.contains_key(name) {
            return Err(CommandError::BucketExists);
        }
        let bucket = Bucket {
            id,
            created_epoch: epoch,
            created_ms,
            versioning: Versioning::Off,
            object_lock: None,
            versioning_exclusions: None,
            tags: Vec::new(),
            policy: None,
            public_access_block: None,
            ownership: None,
            public_acl: false,
            replication: None,
            cors: None,
            website: None,
            encryption: None,
            bucket_key: None,
            quota: None,
            object_quota: None,
            lifecycle: None,
            notification: None,
            deleting: false,
            closed_epoch: Epoch::ZERO,
            charged_to: None,
            charged_to_id: 0,
        };
        self.buckets.insert(name.to_owned(), bucket.into());
        Ok(())
    }

    pub(crate) fn close_bucket(
        &mut self,
        epoch: Epoch,
        name: &str,
        id: u64,
    ) -> Result<(), CommandError> {
        let mut bucket = self.bucket_with_id_mut(name, id)?;
        if !bucket.deleting {
            bucket.deleting = true;
            bucket.closed_epoch = epoch;
        }
        Ok(())
    }

    /// Deletes or reopens a bucket. The emptiness check is valid only if the bucket has been closed
    /// continuously from epoch `since`.
    pub(crate) fn finish_bucket_deletion(
        &mut self,
        name: &str,
        id: u64,
        empty: bool,
        since: Epoch,
    ) -> Result<(), CommandError> {
        let mut bucket = self.bucket_with_id_mut(name, id)?;
        if !bucket.deleting || bucket.closed_epoch > since {
            return if empty {
                Err(CommandError::Conflict)
            } else {
                Ok(())
            };
        }
        bucket.deleting = false;
        let is_on_standby = bucket.standby_target().is_some();
        drop(bucket);
        if empty {
            self.retain_quota(name);
            self.buckets.remove(name);
            if self.format_level >= FormatLevel::V10 {
                self.end_rate_allowance(Scope::Bucket, name);
            }
            if let Some(site) = self.sites.standby.as_mut().filter(|_| is_on_standby) {
                site.deleted_buckets.insert(name.to_owned());
            }
        }
        Ok(())
    }

    fn bucket_with_id_mut(
        &mut self,
        name: &str,
        id: u64,
    ) -> Result<RecordGuard<'_, Bucket>, CommandError> {
        self.buckets
            .get_mut(name)
            .filter(|bucket| bucket.id == id)
            .ok_or(CommandError::NoSuchBucket)
    }

    fn active_bucket_mut(&mut self, name: &str) -> Result<RecordGuard<'_, Bucket>, CommandError> {
        let bucket = self
            .buckets
            .get_mut(name)
            .ok_or(CommandError::NoSuchBucket)?;
        if bucket.deleting {
            Err(CommandError::BucketDeleting)
        } else {
            Ok(bucket)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create(name: &str, id: u64) -> Command {
        Command::CreateBucket {
            name: name.into(),
            id,
            created_ms: 1,
            object_lock: false,
        }
    }

    /// Otherwise one deletion could reopen the bucket, and a concurrent one could delete it along
    /// with the objects written since.
    #[test]
    fn deletion_is_rejected_if_bucket_was_reopened_during_check() {
        let mut state = State::default();
        state.apply(5, &create("abc", 5)).unwrap();
        let close =
            |state: &mut State, index| state.close_bucket(Epoch::new(0, index), "abc", 5).unwrap();
        close(&mut state, 6);
        close(&mut state, 7);
        state
            .finish_bucket_deletion("abc", 5, false, Epoch::from_u64(7))
            .unwrap();
        assert_eq!(
            state.finish_bucket_deletion("abc", 5, true, Epoch::from_u64(6)),
            Err(CommandError::Conflict)
        );
        close(&mut state, 10);
        assert_eq!(
            state.finish_bucket_deletion("abc", 5, true, Epoch::from_u64(6)),
            Err(CommandError::Conflict)
        );
        state
            .finish_bucket_deletion("abc", 5, false, Epoch::from_u64(6))
            .unwrap();
        close(&mut state, 13);
        state
            .finish_bucket_deletion("abc", 5, true, Epoch::from_u64(10))
            .unwrap();
        assert!(state.buckets.is_empty());
    }

    #[test]
    fn bucket_id_outside_the_range_is_rejected() {
        for id in [0, BucketId::INTERNAL.as_u64(), 1 << 56 | 5, u64::MAX] {
            let result = State::default().apply(5, &create("abc", id));
            assert_eq!(result, Err(CommandError::InvalidBucketId));
        }
    }

    #[test]
    fn internal_bucket_is_found_only_on_request() {
        let mut state = State::default();
        state.apply(5, &create("000", 5)).unwrap();
        let buckets = &state.buckets;
        let all = Vec::from_iter(buckets.with_internal());
        assert!(all.is_sorted() && all.len() == 2);
        for (name, id) in all {
            assert_eq!(buckets.name_of(id), Some(name));
            assert_eq!(buckets.contains_key(name), id != BucketId::INTERNAL);
            assert_eq!(buckets.by_id(id).is_some(), id != BucketId::INTERNAL);
        }
        assert_eq!(buckets.name_of(BucketId::from_u64(6)), None);
    }

    #[test]
    fn change_for_another_bucket_id_is_refused() {
        let mut state = State::default();
        state.apply(5, &create("abc", 5)).unwrap();
        let set_quota = |id| {
            let name = "abc".to_owned();
            let quota = Some(1);
            Command::SetBucketQuota { name, quota }.for_bucket("abc", BucketId::from_u64(id))
        };
        assert_eq!(
            state.apply(6, &set_quota(4)),
            Err(CommandError::NoSuchBucket)
        );
        assert_eq!(state.buckets["abc"].quota, None);
        state.apply(7, &set_quota(5)).unwrap();
        assert_eq!(state.buckets["abc"].quota, Some(1));
    }

    #[test]
    fn object_lock_requires_enabled_versioning_at_all_times() {
        let mut state = State::default();
        state.apply(5, &create("abc", 5)).unwrap();
        let name = || "abc".to_owned();
        let lock = Command::SetBucketSetting {
            name: name(),
            setting: BucketSetting::ObjectLock(ObjectLockConfig::default()),
        };
        let [enable, suspend] = [Versioning::Enabled, Versioning::Suspended].map(|versioning| {
            let name = name();
            Command::SetVersioning { name, versioning }
        });
        let rejected = Err(CommandError::ObjectLockNeedsVersioning);
        assert_eq!(state.apply(7, &lock), rejected);
        assert_eq!(state.buckets["abc"].object_lock, None);
        state.apply(8, &enable).unwrap();
        state.apply(9, &lock).unwrap();
        assert_eq!(state.apply(10, &suspend), rejected);
        assert_eq!(state.buckets["abc"].versioning, Versioning::Enabled);
    }

    #[test]
    fn recreated_bucket_gets_new_id() {
        let mut state = State::default();
        state.apply(5, &create("abc", 5)).unwrap();
        let id = state.buckets["abc"].id();
        assert_eq!(
            state.apply(6, &create("abc", 6)),
            Err(CommandError::BucketExists)
        );
        let id_packed = id.as_u64();
        state
            .apply(
                7,
                &Command::BeginDeleteBucket {
                    name: "abc".into(),
                    id: id_packed,
                },
            )
            .unwrap();
        let tags = Command::SetBucketTags {
            name: "abc".into(),
            tags: Vec::new(),
        };
        assert_eq!(state.apply(8, &tags), Err(CommandError::BucketDeleting));
        let end = Command::EndDeleteBucket {
            name: "abc".into(),
            id: id_packed,
            empty: true,
            since: Epoch::from_u64(7),
        };
        state.apply(9, &end).unwrap();
        assert_eq!(state.apply(10, &end), Err(CommandError::NoSuchBucket));
        state.apply(11, &create("abc", 11)).unwrap();
        assert_ne!(state.buckets["abc"].id(), id);
    }
}
