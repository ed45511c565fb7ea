//! Which rule selects a version, and whether each target has it.

use cluster_state::{ActiveRule, Bucket, RemoteTarget};
use store::{ObjectMetadata, Receipt, ReceiptState, TargetId};
use types::{RecordHeader, RecordKind, VersionId};

/// The value of `x-amz-replication-status` on a source version, in ascending order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The target has acknowledged the version with its present tags and lock.
    Completed,
    /// It has not yet.
    Pending,
    /// The latest attempt was refused.
    Failed,
}

impl Status {
    /// Returns the name in S3's API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "COMPLETED",
            Self::Pending => "PENDING",
            Self::Failed => "FAILED",
        }
    }
}

/// Why a version is not sent to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Skip {
    /// No rule matches its key and tags, or the key is excluded from versioning.
    NoRule,
    /// The rule does not replicate delete markers.
    DeleteMarker,
    /// A lifecycle rule added the marker.
    Lifecycle,
    /// It predates a rule that does not replicate existing objects.
    ExistingObject,
    /// It came from another site.
    Replica,
}

impl Skip {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::NoRule => "no-rule",
            Self::DeleteMarker => "delete-marker",
            Self::Lifecycle => "lifecycle",
            Self::ExistingObject => "existing-object",
            Self::Replica => "replica",
        }
    }
}

pub(crate) fn targets_of(bucket: &Bucket) -> impl Iterator<Item = &RemoteTarget> {
    bucket
        .replication
        .iter()
        .flat_map(|replication| replication.all_targets())
}

/// Returns the rule with the highest priority that matches a key with these tags.
pub(crate) fn matching_rule<'a>(
    bucket: &'a Bucket,
    target: &'a RemoteTarget,
    key: &str,
    tags: &[(String, String)],
) -> Option<&'a ActiveRule> {
    if bucket.is_excluded_from_versioning(key) && !target.is_standby() {
        return None;
    }
    let matches = |ActiveRule { rule, .. }: &&ActiveRule| {
        key.starts_with(&rule.prefix) && rule.tags.iter().all(|tag| tags.contains(tag))
    };
    let rules = bucket
        .replication
        .as_ref()?
        .rules_of(&target.arn)
        .filter(matches);
    rules.max_by_key(|active| active.rule.priority)
}

/// Returns whether a new object with these tags is replicated to any target.
pub fn is_selected(bucket: &Bucket, key: &str, tags: &[(String, String)]) -> bool {
    targets_of(bucket).any(|target| matching_rule(bucket, target, key, tags).is_some())
}

/// Checks that a version's age and origin make it eligible under a matching rule.
fn check_due(
    active: &ActiveRule,
    target: &RemoteTarget,
    header: &RecordHeader,
) -> Result<(), Skip> {
    let is_existing = header.modified.as_millis() < active.since_ms;
    if is_existing && !active.rule.existing_objects {
        return Err(Skip::ExistingObject);
    }
    // A replica is sent only to fill or restore a site. A routine scan would undo the deletions
    // and expirations at the other site of a pair.
    let is_resynced = target
        .resync
        .as_ref()
        .is_some_and(|resync| header.modified.as_millis() <= resync.before_ms);
    let is_filled = target.is_catching_up() && (is_existing || is_resynced);
    if header.is_replica() && !is_filled && !target.is_standby() {
        return Err(Skip::Replica);
    }
    Ok(())
}

/// Returns the number of the resync that a version's receipt must have seen, or 0.
fn required_resync(target: &RemoteTarget, header: &RecordHeader) -> u32 {
    let resync = target.resync.as_ref();
    let resync = resync.filter(|resync| header.modified.as_millis() <= resync.before_ms);
    resync.map_or(target.rebuilt_resync, |resync| resync.number)
}

/// A version or delete marker, with the replication settings of its bucket.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    bucket: &'a Bucket,
    pub(crate) key: &'a str,
    pub(crate) header: &'a RecordHeader,
    pub(crate) metadata: &'a ObjectMetadata,
}

impl<'a> Version<'a> {
    /// Combines a version with its bucket.
    pub fn new(
        bucket: &'a Bucket,
        key: &'a str,
        header: &'a RecordHeader,
        metadata: &'a ObjectMetadata,
    ) -> Self {
        Self {
            bucket,
            key,
            header,
            metadata,
        }
    }

    /// Returns the most severe status at any target, or `None` if the version is not replicated.
    pub fn status(self) -> Option<Status> {
        targets_of(self.bucket)
            .filter_map(|target| self.status_at(target))
            .max()
    }

    /// Returns whether a target may still lack the version, so that it must not expire.
    ///
    /// `is_queued` returns whether the key may have queue entries for a target. A new version that is
    /// dated before its rule has one, but no status.
    pub fn is_unreplicated(self, is_queued: &dyn Fn(TargetId) -> bool) -> bool {
        targets_of(self.bucket).any(|target| match self.assess(target) {
            Ok(status) => status != Status::Completed,
            Err(skip) => skip == Skip::ExistingObject && is_queued(TargetId(target.id)),
        })
    }

    /// Returns whether the version is a replica, and the target treats those differently.
    pub(crate) fn is_replica_for(self, target: &RemoteTarget) -> bool {
        self.header.is_replica() && !target.is_standby()
    }

    pub(crate) fn is_marker(self) -> bool {
        self.header.kind == RecordKind::DeleteMarker
    }

    /// Returns the rule that sends the version to a target.
    pub(crate) fn rule(self, target: &'a RemoteTarget) -> Result<&'a ActiveRule, Skip> {
        let active = matching_rule(self.bucket, target, self.key, &self.metadata.tags)
            .ok_or(Skip::NoRule)?;
        if self.is_marker() && !active.rule.delete_markers {
            return Err(Skip::DeleteMarker);
        }
        // A new target receives the objects that had expired, and must not serve them as current.
        let since_ms = if target.since_ms == 0 {
            active.since_ms
        } else {
            target.since_ms
        };
        let is_sent = target.is_standby() || self.header.modified.as_millis() < since_ms;
        if self.metadata.receipts.contains(&Receipt::EXPIRY) && !is_sent {
            return Err(Skip::Lifecycle);
        }
        Ok(active)
    }

    pub(crate) fn status_at(self, target: &'a RemoteTarget) -> Option<Status> {
        self.assess(target).ok()
    }

    /// Returns the status at a target, or why the version has none.
    pub(crate) fn assess(self, target: &'a RemoteTarget) -> Result<Status, Skip> {
        let active = self.rule(target)?;
        let Some(receipt) = self.receipt(target) else {
            return check_due(active, target, self.header).map(|()| Status::Pending);
        };
        // The metadata of a replica also changes through replication, which queues nothing.
        let is_unchanged = || self.is_replica_for(target) || receipt.digest == self.digest();
        Ok(match receipt.state {
            ReceiptState::Failed => Status::Failed,
            ReceiptState::Completed if self.is_current(receipt, target) && is_unchanged() => {
                Status::Completed
            }
            _ => Status::Pending,
        })
    }

    pub(crate) fn receipt(self, target: &RemoteTarget) -> Option<&'a Receipt> {
        let mut receipts = self.metadata.receipts.iter();
        receipts.find(|receipt| receipt.target == target.id)
    }

    /// Returns whether no resync has cast doubt on a receipt.
    pub(crate) fn is_current(self, receipt: &Receipt, target: &RemoteTarget) -> bool {
        receipt.resync >= required_resync(target, self.header)
    }

    /// Returns the receipt for sending the version as it is now.
    pub(crate) fn completed(self, target: &RemoteTarget, remote_version: String) -> Receipt {
        Receipt {
            target: target.id,
            state: ReceiptState::Completed,
            resync: target.resync.as_ref().map_or(0, |resync| resync.number),
            digest: self.digest(),
            remote_version,
        }
    }

    /// Identifies the state of the version. Receipts store the result, so the input is permanent.
    ///
    /// The change times distinguish a change that was undone from none. The tags and lock are
    /// included too, because a merge of two changes with the same time can alter them.
    fn digest(self) -> u64 {
        let changed = &self.metadata.changed;
        let created = Some(self.header.precise_modified());
        let mut hasher = blake3::Hasher::new();
        for time in [created, changed.tags, changed.retention, changed.legal_hold] {
            hasher.update(&time.map_or(0, |time| time.as_nanos()).to_le_bytes());
        }
        let lock = self.metadata.lock;
        let tags = &self.metadata.tags;
        let retention = lock
            .retention
            .map(|retention| (retention.mode.as_str(), retention.until.as_millis()));
        hasher.update(
            serde_json::json!([tags, retention, lock.legal_hold])
                .to_string()
                .as_bytes(),
        );
        // A null version can be replaced within its millisecond.
        if self.header.version == VersionId::Null {
            hasher.update(self.header.etag.to_string().as_bytes());
        }
        let mut digest = [0; 8];
        hasher.finalize_xof().fill(&mut digest);
        u64::from_le_bytes(digest)
    }
}
