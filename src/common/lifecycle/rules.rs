//! The lifecycle configuration of a bucket (S3 User Guide, "Lifecycle configuration elements").

use std::ops::Deref;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The key and value of an object tag.
pub type Tag = (String, String);

/// The rules of a bucket, in the order in which they were submitted. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Rule>", into = "Vec<Rule>")]
pub struct Rules(Arc<[Rule]>);

/// A filter and the actions for the objects that match it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The name, which is unique within the bucket.
    pub id: String,
    /// Whether the rule has any effect.
    pub enabled: bool,
    /// The objects to which the rule applies.
    pub filter: Filter,
    /// Whether the rule was submitted without a `Filter` element. It is returned the same way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_legacy_prefix: bool,
    /// When current versions expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Expiration>,
    /// When noncurrent versions are removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub noncurrent: Option<NoncurrentExpiration>,
    /// The age at which incomplete multipart uploads are aborted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abort_upload_days: Option<u32>,
    /// Whether an object that expires is removed permanently, with all its older versions. MinIO's
    /// `ExpiredObjectAllVersions`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expires_all_versions: bool,
    /// The age at which a current delete marker is removed, with all the versions that it hides.
    /// MinIO's `DelMarkerExpiration`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge_deleted_days: Option<u32>,
    /// Whether the rule was submitted with `varies_by_storage_class` as the minimum size for
    /// transitions. No rule has transitions, but clients wait until they read the value back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transition_minimum_varies: bool,
}

/// Conditions that must all hold. A delete marker has no tags and a size of zero.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The start of the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The tags that the version must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<Tag>,
    /// An exclusive lower bound of the size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub larger_than: Option<u64>,
    /// An exclusive upper bound of the size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smaller_than: Option<u64>,
}

/// The action for current versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiration {
    /// Expires objects at this age, and removes delete markers of this age that hide no version.
    Days(u32),
    /// Expires objects of any age from this time on, in Unix milliseconds.
    Date(u64),
    /// If true, removes delete markers that hide no version.
    DeleteMarker(bool),
}

/// The action for noncurrent versions. At least one field is set, and both must be satisfied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoncurrentExpiration {
    /// How long a version must have been noncurrent.
    pub days: Option<u32>,
    /// How many of the newest noncurrent versions are kept, including delete markers.
    pub keep: Option<u32>,
}

impl Rule {
    /// Returns whether the rule has an action for versions, as opposed to uploads.
    pub fn expires_versions(&self) -> bool {
        self.expiration.is_some() || self.noncurrent.is_some() || self.purge_deleted_days.is_some()
    }

    /// Returns the age at which uploads are aborted. No upload meets a condition on tags or size.
    pub fn effective_abort_days(&self) -> Option<u32> {
        let can_match = self.filter.tags.is_empty() && !self.filter.has_size_bound();
        self.abort_upload_days.filter(|_| can_match)
    }

    /// Describes a part of the rule that its filter leaves without effect.
    pub fn warning(&self) -> Option<&'static str> {
        let filter = &self.filter;
        let bounds = filter.larger_than.zip(filter.smaller_than);
        let is_for_markers = self.purge_deleted_days.is_some()
            || self.expiration == Some(Expiration::DeleteMarker(true));
        if bounds.is_some_and(|(lower, upper)| lower >= upper) {
            Some("matches nothing, because its size range is empty")
        } else if is_for_markers && !(filter.tags.is_empty() && filter.matches_size(0)) {
            Some("matches no delete markers, because they have neither tags nor a size")
        } else if self.abort_upload_days != self.effective_abort_days() {
            Some("aborts no uploads, because it filters by tags or size")
        } else {
            None
        }
    }
}

impl Filter {
    /// Returns the key prefix, which is empty if the filter has none.
    pub fn key_prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// Returns whether the filter has a bound on the size.
    pub fn has_size_bound(&self) -> bool {
        self.larger_than.is_some() || self.smaller_than.is_some()
    }

    pub(crate) fn matches_size(&self, size: u64) -> bool {
        self.larger_than.is_none_or(|bound| size > bound)
            && self.smaller_than.is_none_or(|bound| size < bound)
    }

    /// Returns whether a version has the filter's tags. Calls `tags` only if the filter has any.
    pub(crate) fn matches_tags<'a>(&self, tags: impl FnOnce() -> &'a [Tag]) -> bool {
        self.tags.is_empty() || {
            let tags = tags();
            self.tags.iter().all(|tag| tags.contains(tag))
        }
    }
}

impl Rules {
    /// Returns the enabled rules whose prefix matches `key`.
    pub(crate) fn for_key(&self, key: &str) -> impl Iterator<Item = &Rule> {
        self.iter()
            .filter(move |rule| rule.enabled && key.starts_with(rule.filter.key_prefix()))
    }

    /// Returns the sorted, disjoint key prefixes below which versions can expire.
    pub fn version_prefixes(&self) -> Vec<&str> {
        self.disjoint_prefixes(Rule::expires_versions)
    }

    /// Returns the sorted, disjoint key prefixes below which multipart uploads can be aborted.
    pub fn upload_prefixes(&self) -> Vec<&str> {
        self.disjoint_prefixes(|rule| rule.effective_abort_days().is_some())
    }

    fn disjoint_prefixes(&self, is_relevant: impl Fn(&Rule) -> bool) -> Vec<&str> {
        let rules = self.iter().filter(|rule| rule.enabled && is_relevant(rule));
        let mut prefixes: Vec<&str> = rules.map(|rule| rule.filter.key_prefix()).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, kept| later.starts_with(*kept));
        prefixes
    }
}

impl Deref for Rules {
    type Target = [Rule];

    fn deref(&self) -> &[Rule] {
        &self.0
    }
}

impl From<Vec<Rule>> for Rules {
    fn from(rules: Vec<Rule>) -> Self {
        Self(rules.into())
    }
}

impl From<Rules> for Vec<Rule> {
    fn from(rules: Rules) -> Self {
        rules.to_vec()
    }
}
