//! Which rule selects a version, and whether each target has it.

use cluster_state::{ActiveRule, Bucket, RemoteTarget, Replication};
use store::{ObjectMetadata, Receipt, ReceiptState};
use types::{RecordHeader, RecordKind};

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

/// Returns the replication of a bucket, unless the key keeps no versions and so is not replicated.
pub(crate) fn replication_of<'a>(bucket: &'a Bucket, key: &str) -> Option<&'a Replication> {
    let replication = bucket.replication.as_deref()?;
    (!bucket.is_excluded_from_versioning(key)).then_some(replication)
}

/// Returns the rule with the highest priority that matches a key with these tags.
pub(crate) fn matching_rule<'a>(
    replication: &'a Replication,
    target: &'a RemoteTarget,
    key: &str,
    tags: &[(String, String)],
) -> Option<&'a ActiveRule> {
    let matches = |ActiveRule { rule, .. }: &&ActiveRule| {
        key.starts_with(&rule.prefix) && rule.tags.iter().all(|tag| tags.contains(tag))
    };
    let rules = replication.rules_of(&target.arn).filter(matches);
    rules.max_by_key(|active| active.rule.priority)
}

/// Returns whether a new object with these tags is replicated to any target.
pub fn is_selected(bucket: &Bucket, key: &str, tags: &[(String, String)]) -> bool {
    replication_of(bucket, key).is_some_and(|replication| {
        let mut targets = replication.targets.iter();
        targets.any(|target| matching_rule(replication, target, key, tags).is_some())
    })
}

/// Returns whether a rule covers a version that it matches, given its age and origin.
pub(crate) fn is_due(active: &ActiveRule, target: &RemoteTarget, header: &RecordHeader) -> bool {
    let is_covered = active.rule.existing_objects || header.modified.as_millis() >= active.since_ms;
    // A replica is sent back only by a resync, which restores a site that has lost it.
    is_covered && (!header.is_replica() || required_resync(target, header) > 0)
}

/// Returns the number of the resync that a version's receipt must have seen, or 0.
fn required_resync(target: &RemoteTarget, header: &RecordHeader) -> u32 {
    let resync = target.resync.as_ref();
    let resync = resync.filter(|resync| header.modified.as_millis() <= resync.before_ms);
    resync.map_or(0, |resync| resync.number)
}

/// A version or delete marker, with the replication settings of its bucket.
#[derive(Clone, Copy)]
pub struct Version<'a> {
    replication: Option<&'a Replication>,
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
            replication: replication_of(bucket, key),
            key,
            header,
            metadata,
        }
    }

    /// Returns the most severe status at any target, or `None` if the version is not replicated.
    pub fn status(self) -> Option<Status> {
        self.statuses().map(|(_, status)| status).max()
    }

    /// Returns whether a target may still lack the version, so that it must not expire.
    pub fn is_unreplicated(self) -> bool {
        self.status() > Some(Status::Completed)
    }

    pub(crate) fn statuses(self) -> impl Iterator<Item = (&'a RemoteTarget, Status)> {
        let targets = self.replication.into_iter().flat_map(|it| &it.targets);
        targets.filter_map(move |target| Some((target, self.status_at(target)?)))
    }

    pub(crate) fn is_marker(self) -> bool {
        self.header.kind == RecordKind::DeleteMarker
    }

    /// Returns the rule that sends the version to a target.
    pub(crate) fn rule(self, target: &'a RemoteTarget) -> Option<&'a ActiveRule> {
        let active = matching_rule(self.replication?, target, self.key, &self.metadata.tags)?;
        let is_exempt = self.metadata.receipts.contains(&Receipt::EXEMPT);
        (!is_exempt && (!self.is_marker() || active.rule.delete_markers)).then_some(active)
    }

    pub(crate) fn status_at(self, target: &'a RemoteTarget) -> Option<Status> {
        let active = self.rule(target)?;
        let Some(receipt) = self.receipt(target) else {
            return is_due(active, target, self.header).then_some(Status::Pending);
        };
        // The metadata of a replica also changes through replication, which queues nothing.
        let is_unchanged = || self.header.is_replica() || receipt.digest == self.digest();
        Some(match receipt.state {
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
        let (lock, tags) = (self.metadata.lock, &self.metadata.tags);
        let retention = lock
            .retention
            .map(|it| (it.mode.as_str(), it.until.as_millis()));
        hasher.update(
            serde_json::json!([tags, retention, lock.legal_hold])
                .to_string()
                .as_bytes(),
        );
        let mut digest = [0; 8];
        hasher.finalize_xof().fill(&mut digest);
        u64::from_le_bytes(digest)
    }
}
