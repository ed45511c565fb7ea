//! Evaluates rules against the versions of a key (S3 User Guide, "Expiring objects").

use std::time::Duration;

use types::{RecordHeader, RecordKind, Timestamp, VersionId};

use crate::rules::{Expiration, Rule, Rules, Tag};

/// The length of the days in which rules are expressed. Only development servers change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DayLength {
    millis: u64,
}

impl Default for DayLength {
    fn default() -> Self {
        Self { millis: 86_400_000 }
    }
}

impl DayLength {
    /// Returns `None` unless `length` is between one second and 24 hours.
    pub fn new(length: Duration) -> Option<Self> {
        let millis = u64::try_from(length.as_millis()).ok()?;
        let is_valid = (1000..=Self::default().millis).contains(&millis);
        is_valid.then_some(Self { millis })
    }

    /// Returns the length.
    pub fn as_duration(self) -> Duration {
        Duration::from_millis(self.millis)
    }

    /// Adds `days` to `start`, and rounds up to the next midnight UTC.
    fn midnight_after(self, start: Timestamp, days: u32) -> Timestamp {
        let day_number = start.as_millis() / self.millis + u64::from(days) + 1;
        Timestamp::from_millis(day_number.saturating_mul(self.millis))
    }
}

/// The time at which rules are evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock {
    /// The current time.
    pub now: Timestamp,
    /// The length of a day.
    pub day: DayLength,
}

impl Clock {
    /// Returns the clock as it will be in `days` days.
    #[must_use]
    pub fn after_days(self, days: u32) -> Self {
        let millis = self.day.millis * u64::from(days);
        let now = Timestamp::from_millis(self.now.as_millis().saturating_add(millis));
        Self { now, ..self }
    }
}

/// A bucket's versioning, which determines the effect of expiring a current version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Versioning {
    /// The version is removed.
    Off,
    /// A delete marker replaces the null version.
    Suspended,
    /// A delete marker is added.
    Enabled,
}

/// The properties of a version that rules depend on, apart from its key and tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// The version ID.
    pub id: VersionId,
    /// The time of creation.
    pub modified: Timestamp,
    /// The size in bytes.
    pub size: u64,
    /// Whether the version is a delete marker.
    pub is_marker: bool,
}

impl From<&RecordHeader> for Version {
    fn from(header: &RecordHeader) -> Self {
        Self {
            id: header.version,
            modified: header.modified,
            size: header.size,
            is_marker: header.kind == RecordKind::DeleteMarker,
        }
    }
}

/// The effect of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionKind {
    /// Removes the current version permanently.
    DeleteObject,
    /// Hides the current version behind a new delete marker.
    AddDeleteMarker,
    /// Removes a noncurrent version or delete marker permanently.
    DeleteVersion,
    /// Removes a delete marker that is the only version of its key.
    RemoveDeleteMarker,
    /// Aborts an incomplete multipart upload.
    AbortUpload,
}

impl ActionKind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 5] = [
        Self::DeleteObject,
        Self::AddDeleteMarker,
        Self::DeleteVersion,
        Self::RemoveDeleteMarker,
        Self::AbortUpload,
    ];

    /// Returns the name used in the admin API, metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::DeleteObject => "delete-object",
            Self::AddDeleteMarker => "add-delete-marker",
            Self::DeleteVersion => "delete-version",
            Self::RemoveDeleteMarker => "remove-delete-marker",
            Self::AbortUpload => "abort-upload",
        }
    }
}

/// A change that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action<'a> {
    /// The effect.
    pub kind: ActionKind,
    /// The index of the affected version in the evaluated list.
    pub index: usize,
    /// The first rule that requires the change.
    pub rule: &'a Rule,
    /// Whether this removes the current version by its ID. It must be skipped if any older version
    /// remains, which would otherwise become current.
    pub ends_history: bool,
}

impl<'a> Action<'a> {
    /// Creates an action that does not depend on earlier ones.
    pub fn new(kind: ActionKind, index: usize, rule: &'a Rule) -> Self {
        Self {
            kind,
            index,
            rule,
            ends_history: false,
        }
    }
}

/// The time at which a rule takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline<'a> {
    /// The time.
    pub at: Timestamp,
    /// The rule.
    pub rule: &'a Rule,
}

impl Rule {
    /// Returns when an object that matches the filter expires while it is current.
    fn object_deadline(&self, modified: Timestamp, day: DayLength) -> Option<Timestamp> {
        match self.expiration? {
            Expiration::Days(days) => Some(day.midnight_after(modified, days)),
            Expiration::Date(millis) => Some(Timestamp::from_millis(millis)),
            Expiration::DeleteMarker(_) => None,
        }
    }

    /// Returns whether a delete marker that is the only version of its key is due.
    fn is_marker_due(&self, modified: Timestamp, clock: Clock) -> bool {
        match self.expiration {
            Some(Expiration::Days(days)) => clock.day.midnight_after(modified, days) <= clock.now,
            Some(Expiration::DeleteMarker(is_enabled)) => is_enabled,
            Some(Expiration::Date(_)) | None => false,
        }
    }

    /// Returns whether all versions of a key are due, the last of which was written at `modified`.
    fn is_purge_due(&self, current: &Version, modified: Timestamp, clock: Clock) -> bool {
        let deadline = if current.is_marker {
            self.purge_deleted_days
                .map(|days| clock.day.midnight_after(modified, days))
        } else {
            self.object_deadline(modified, clock.day)
                .filter(|_| self.expires_all_versions)
        };
        deadline.is_some_and(|at| at <= clock.now)
    }

    /// Returns the changes that remove all versions of a key, oldest first.
    fn purge(&self, versions: &[Version]) -> Vec<Action<'_>> {
        let remove = |(index, version): (usize, &Version)| Action {
            kind: match (index, version.is_marker) {
                (0, true) => ActionKind::RemoveDeleteMarker,
                (0, false) => ActionKind::DeleteObject,
                _ => ActionKind::DeleteVersion,
            },
            index,
            rule: self,
            ends_history: index == 0,
        };
        versions.iter().enumerate().rev().map(remove).collect()
    }

    /// Returns whether a version is due that became noncurrent at `since`, and that has `newer`
    /// noncurrent successors.
    fn is_noncurrent_due(&self, since: Timestamp, newer: usize, clock: Clock) -> bool {
        self.noncurrent.is_some_and(|noncurrent| {
            let is_old = |days| clock.day.midnight_after(since, days) <= clock.now;
            noncurrent.days.is_none_or(is_old) && newer >= noncurrent.keep.unwrap_or(0) as usize
        })
    }
}

impl Rules {
    /// Returns the changes that are due for a key, oldest version first.
    ///
    /// `versions` is the key's entire history, newest first. `tags_of` returns the tags of the
    /// object at an index, and is called only if they decide whether a rule applies.
    ///
    /// Applied in order, no change invalidates a later one. Further changes may be due afterwards.
    pub fn due_actions<'t>(
        &self,
        key: &str,
        versions: &[Version],
        versioning: Versioning,
        clock: Clock,
        mut tags_of: impl FnMut(usize) -> &'t [Tag],
    ) -> Vec<Action<'_>> {
        let Some(current) = versions.first() else {
            return Vec::new();
        };
        let rules: Vec<&Rule> = self.for_key(key).collect();
        let mut find_rule = |index: usize, version: &Version, is_due: &dyn Fn(&Rule) -> bool| {
            rules.iter().copied().find(|rule| {
                let tags = || {
                    if version.is_marker {
                        &[][..]
                    } else {
                        tags_of(index)
                    }
                };
                is_due(rule)
                    && rule.filter.matches_size(version.size)
                    && rule.filter.matches_tags(tags)
            })
        };
        // Clocks differ between nodes, so an older version may have the latest timestamp.
        let times = versions.iter().map(|version| version.modified);
        let latest = times.fold(current.modified, Ord::max);
        if let Some(rule) = find_rule(0, current, &|rule| {
            // A delete marker has size 0, which must not subject large objects to a rule for small ones.
            let is_in_range = |version: &Version| rule.filter.matches_size(version.size);
            rule.is_purge_due(current, latest, clock)
                && (!current.is_marker || versions.iter().all(is_in_range))
        }) {
            return rule.purge(versions);
        }
        let current_rule = find_rule(0, current, &|rule| {
            if current.is_marker {
                versions.len() == 1 && rule.is_marker_due(current.modified, clock)
            } else {
                !rule.expires_all_versions
                    && rule
                        .object_deadline(current.modified, clock.day)
                        .is_some_and(|at| at <= clock.now)
            }
        });
        let is_replaced = |version: &Version| match versioning {
            Versioning::Off | Versioning::Suspended => version.id == VersionId::Null,
            Versioning::Enabled => false,
        };
        let mut actions = Vec::new();
        let pairs = versions.iter().zip(versions.iter().skip(1));
        for (newer, (successor, version)) in pairs.enumerate().rev() {
            // Clocks differ between nodes, so the successor may have the earlier timestamp.
            let since = successor.modified.max(version.modified);
            let kind = ActionKind::DeleteVersion;
            let index = newer + 1;
            let is_due = |rule: &Rule| rule.is_noncurrent_due(since, newer, clock);
            let rule = find_rule(index, version, &is_due);
            let rule = rule.or(current_rule.filter(|_| is_replaced(version)));
            actions.extend(rule.map(|rule| Action::new(kind, index, rule)));
        }
        let kind = match (current.is_marker, is_replaced(current)) {
            (true, _) => ActionKind::RemoveDeleteMarker,
            (false, true) => ActionKind::DeleteObject,
            (false, false) => ActionKind::AddDeleteMarker,
        };
        let index = 0;
        actions.extend(current_rule.map(|rule| Action::new(kind, index, rule)));
        actions
    }

    /// Returns when an object expires if it stays the current version.
    pub fn expiry(
        &self,
        key: &str,
        size: u64,
        tags: &[Tag],
        modified: Timestamp,
        day: DayLength,
    ) -> Option<Deadline<'_>> {
        self.earliest(key, |rule| {
            let matches = rule.filter.matches_size(size) && rule.filter.matches_tags(|| tags);
            rule.object_deadline(modified, day).filter(|_| matches)
        })
    }

    /// Returns when a multipart upload is aborted unless it is completed.
    pub fn upload_deadline(
        &self,
        key: &str,
        initiated: Timestamp,
        day: DayLength,
    ) -> Option<Deadline<'_>> {
        self.earliest(key, |rule| {
            Some(day.midnight_after(initiated, rule.effective_abort_days()?))
        })
    }

    fn earliest(
        &self,
        key: &str,
        deadline_of: impl Fn(&Rule) -> Option<Timestamp>,
    ) -> Option<Deadline<'_>> {
        let deadlines = self.for_key(key).filter_map(|rule| {
            let at = deadline_of(rule)?;
            Some(Deadline { at, rule })
        });
        deadlines.min_by_key(|deadline| deadline.at)
    }
}

#[cfg(test)]
mod tests;
