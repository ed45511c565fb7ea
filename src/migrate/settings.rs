//! Reconciles identities and bucket settings with a three-way comparison: the source, the target,
//! and what an earlier pass left on the target.

mod bucket;
mod identity;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use s3_client::{Error, S3Client};
use serde_json::Value;

use self::bucket::BucketSetting;
use self::identity::IdentityKind;
use crate::context::{Context, OwnData};
use crate::report::FindingKind;
use crate::state::State;

/// Names an identity or a bucket setting. Its text is the key in the [`State`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Identity(IdentityKind, String),
    Bucket(String, BucketSetting),
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(kind, name) => write!(f, "{} {name}", kind.label()),
            Self::Bucket(name, setting) => write!(f, "{} of bucket {name}", setting.label()),
        }
    }
}

/// The value of a setting. It may contain a secret key.
#[derive(Clone, Default)]
struct Entry {
    /// The document that sets the value.
    document: String,
    /// A form that is equal on two servers if the meaning is. `None` if nothing can be set.
    canonical: Option<String>,
    /// Why the value, or a part of it, does not carry over.
    obstacle: Option<String>,
}

impl Entry {
    /// Creates an entry from a document in canonical form.
    fn new(document: String) -> Self {
        Self {
            canonical: Some(document.clone()),
            document,
            obstacle: None,
        }
    }

    fn unsupported(obstacle: impl fmt::Display) -> Self {
        Self {
            obstacle: Some(obstacle.to_string()),
            ..Self::default()
        }
    }
}

/// The settings that one deployment has.
#[derive(Default)]
struct Snapshot(BTreeMap<Setting, Entry>);

impl Snapshot {
    async fn read(
        context: &Context,
        client: &S3Client,
        buckets: &BTreeSet<String>,
    ) -> Result<Self, Error> {
        let mut entries = identity::read(client).await?;
        entries.extend(bucket::read(client, buckets, &context.target_arns).await?);
        Ok(Self(entries))
    }

    fn value(&self, setting: &Setting) -> Option<&str> {
        self.0.get(setting)?.canonical.as_deref()
    }
}

/// When a setting is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timing {
    /// Before the copy.
    Early,
    /// After the copy, on which it would act.
    Late,
    /// Like [`Self::Late`], and removed again for the copy of a later pass.
    Paused,
}

/// The point of a pass at which settings are applied.
#[derive(Clone, Copy)]
pub(crate) enum Stage<'a> {
    /// Before versions are copied. Settings that would act on them are removed from these buckets.
    BeforeCopy(&'a BTreeSet<String>),
    AfterCopy,
}

/// What a pass does with one setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    None,
    /// Sets or removes it.
    Change,
    /// Keeps it, although the source does not have it.
    KeepOwn,
    /// Keeps it, because it was changed on the target.
    KeepConflict,
    /// Leaves it as it is, because the source's value would be harmful, for this reason.
    Withhold(&'static str),
}

/// A setting and its new value, or `None` to remove it.
type Change<'a> = (&'a Setting, Option<&'a Entry>);

/// The settings of both deployments.
pub(crate) struct Settings {
    buckets: BTreeSet<String>,
    source: Snapshot,
    target: Snapshot,
    /// The source's values that must not be applied, with the reasons.
    withheld: BTreeMap<Setting, &'static str>,
}

impl Settings {
    /// Reads all identities, and the settings of `buckets`.
    pub(crate) async fn read(context: &Context, buckets: BTreeSet<String>) -> Result<Self, Error> {
        let (source, target) = tokio::try_join!(
            Snapshot::read(context, &context.source, &buckets),
            Snapshot::read(context, &context.target, &buckets),
        )?;
        Ok(Self {
            buckets,
            source,
            target,
            withheld: BTreeMap::new(),
        })
    }

    /// Returns whether lifecycle rules on the target can create delete markers in a bucket.
    pub(crate) fn target_has_lifecycle(&self, bucket: &str) -> bool {
        let setting = Setting::Bucket(bucket.to_owned(), BucketSetting::Lifecycle);
        self.target.0.contains_key(&setting) || self.source.0.contains_key(&setting)
    }

    /// Returns whether `access_key` belongs to a user or service account of the source, not to root.
    pub(crate) fn source_has_identity(&self, access_key: &str) -> bool {
        let setting = |kind| Setting::Identity(kind, access_key.to_owned());
        [IdentityKind::User, IdentityKind::AccessKey]
            .map(setting)
            .iter()
            .any(|it| self.source.0.contains_key(it))
    }

    /// Withholds the lifecycle rules of a bucket that lacks versions. They could expire a version
    /// whose successor has yet to arrive, and the delete marker would hide that.
    pub(crate) fn withhold_lifecycle(&mut self, bucket: &str) {
        let setting = Setting::Bucket(bucket.to_owned(), BucketSetting::Lifecycle);
        self.withheld
            .insert(setting, "the bucket's copy is incomplete. Migrate again");
    }

    /// Withholds the settings that would delete, expose or lock the target's own data in a bucket.
    pub(crate) fn protect_own_data(&mut self, bucket: &str) {
        use BucketSetting::{Lifecycle, ObjectLock, Policy, Versioning};
        for kind in [Lifecycle, ObjectLock, Policy, Versioning] {
            let reason = "it would act on the target's own objects. Set it by hand";
            self.withheld
                .insert(Setting::Bucket(bucket.to_owned(), kind), reason);
        }
    }

    /// Withholds what could grant more on the target than on the source, or than it does now.
    pub(crate) fn withhold_unsafe_grants(&mut self, context: &Context, state: &State) {
        let overwrites = context.options.own_data == OwnData::Overwrite;
        let root = Setting::Identity(IdentityKind::User, context.target.access_key().to_owned());
        let is_foreign = |it: &Setting| match self.target.value(it) {
            Some(value) => {
                !overwrites && !state.knows(&it.to_string()) && Some(value) != self.source.value(it)
            }
            None => *it == root,
        };
        let mut withheld = Vec::new();
        for (setting, entry) in &self.source.0 {
            if (*setting == root && is_foreign(&root))
                || identity::references(setting, entry).iter().any(is_foreign)
            {
                let reason = "it is or refers to a name that has another meaning on the target, such as \
                              that of root. Rename one of them";
                withheld.push((setting.clone(), reason));
            } else if state.is_lost {
                let reason = "the record of earlier passes is lost, so it may have been removed from the \
                              target on purpose. Set it by hand";
                withheld.push((setting.clone(), reason));
            }
        }
        self.withheld.extend(withheld);
    }

    /// Returns whether the source may keep several versions of a key in a bucket.
    pub(crate) fn source_is_versioned(&self, bucket: &str) -> bool {
        let setting = Setting::Bucket(bucket.to_owned(), BucketSetting::Versioning);
        self.source.0.contains_key(&setting)
    }

    /// Returns the master keys that the source's buckets encrypt with by default.
    pub(crate) fn master_keys(&self) -> impl Iterator<Item = String> {
        self.source.0.iter().filter_map(|entry| match entry {
            (Setting::Bucket(_, BucketSetting::Encryption), entry) => bucket::master_key(entry),
            _ => None,
        })
    }

    fn all(&self) -> BTreeSet<&Setting> {
        self.source.0.keys().chain(self.target.0.keys()).collect()
    }

    /// Returns the value that a setting should have at `stage`, or `None` to leave it alone.
    fn intended<'a>(&'a self, setting: &Setting, stage: Stage<'_>) -> Option<Option<&'a Entry>> {
        let entry = self.source.0.get(setting);
        let entry = entry.filter(|entry| entry.canonical.is_some());
        let (Setting::Bucket(name, kind), Stage::BeforeCopy(paused)) = (setting, stage) else {
            return Some(entry);
        };
        match kind.timing() {
            Timing::Early => Some(entry),
            Timing::Paused if paused.contains(name) => Some(None),
            _ => None,
        }
    }

    fn decide(&self, setting: &Setting, to: Option<&Entry>, state: &State, own: OwnData) -> Action {
        let (name, current) = (setting.to_string(), self.target.value(setting));
        let is_unsupported =
            self.source.0.contains_key(setting) && self.source.value(setting).is_none();
        if current == to.and_then(|entry| entry.canonical.as_deref()) {
            Action::None
        } else if let Some(reason) = self.withheld.get(setting).filter(|_| to.is_some()) {
            Action::Withhold(reason)
        } else if is_unsupported && !setting.is_safe_to_drop()
            || self.has_substitute(setting, state)
        {
            // The earlier value, or the operator's substitute, is closer than none.
            Action::KeepOwn
        } else if own == OwnData::Keep && to.is_none() {
            // The target's own clients may have come to depend on it.
            Action::KeepOwn
        } else if own == OwnData::Overwrite || state.is_untouched(&name, current) {
            Action::Change
        } else if to.is_none() && !state.knows(&name) {
            Action::KeepOwn
        } else {
            Action::KeepConflict
        }
    }

    /// Returns whether the operator has replaced a value that does not carry over.
    fn has_substitute(&self, setting: &Setting, state: &State) -> bool {
        let current = self.target.value(setting);
        let is_rejected = |entry: &Entry| match setting {
            Setting::Identity(IdentityKind::Policy, _) => entry.obstacle.is_some(),
            _ => entry.canonical.is_none(),
        };
        self.source.0.get(setting).is_some_and(is_rejected)
            && current.is_some()
            && current != self.source.value(setting)
            && !state.is_untouched(&setting.to_string(), current)
    }

    /// Discards the record of a bucket that the target does not have.
    pub(crate) fn forget_bucket(bucket: &str, state: &mut State) {
        for kind in BucketSetting::ALL {
            state.confirm(Setting::Bucket(bucket.to_owned(), kind).to_string(), None);
        }
    }

    /// Changes the target's settings as `stage` requires. Rejected changes are reported.
    pub(crate) async fn apply(
        &mut self,
        context: &Context,
        state: &mut State,
        stage: Stage<'_>,
    ) -> Result<(), Error> {
        let mut changes: Vec<Change<'_>> = Vec::new();
        for setting in self.all() {
            let Some(to) = self.intended(setting, stage) else {
                continue;
            };
            if self.decide(setting, to, state, context.options.own_data) == Action::Change {
                let value = to.and_then(|entry| entry.canonical.as_deref());
                state.begin_change(setting.to_string(), self.target.value(setting), value);
                changes.push((setting, to));
            }
        }
        let mut known: BTreeSet<Setting> = self.all().into_iter().cloned().collect();
        if !changes.is_empty() {
            state.save(context).await?;
            identity::apply(context, &changes, &self.target).await?;
            bucket::apply(context, &changes, self).await?;
            let changed: Vec<_> = changes.iter().map(|(it, _)| (*it).clone()).collect();
            let after = Snapshot::read(context, &context.target, &self.buckets).await?;
            let count = changed
                .iter()
                .filter(|it| after.value(it) != self.target.value(it));
            let count = count.count() as u64;
            context.reporter.count(|it| it.settings_changed += count);
            self.target = after;
            known.extend(changed);
        }
        for setting in known {
            let (current, intended) = (self.target.value(&setting), self.intended(&setting, stage));
            if intended.is_some_and(|to| to.and_then(|it| it.canonical.as_deref()) == current) {
                state.confirm(setting.to_string(), current);
            }
        }
        state.save(context).await
    }

    /// Reports what a pass would leave different, and counts what it would change.
    pub(crate) fn report_forecast(&self, context: &Context, state: &State) {
        let count = self.report(context, state, |_| {});
        context.reporter.count(|it| it.settings_changed = count);
    }

    /// Reports what no pass changes.
    pub(crate) fn report_obstacles(&self, context: &Context, state: &State) {
        self.report(context, state, |_| {});
    }

    /// Reports every setting that differs.
    pub(crate) fn report_differences(&self, context: &Context, state: &State) {
        self.report(context, state, |setting| {
            let message = match (self.source.value(setting), self.target.value(setting)) {
                (None, _) => "exists only on the target",
                (_, None) => "is missing on the target",
                _ => "has another value on the target, which stays in force",
            };
            context
                .reporter
                .report(FindingKind::Difference, setting, message);
        });
    }

    /// Reports what no pass changes. Calls `on_change` for the other differences, and counts them.
    fn report(&self, context: &Context, state: &State, on_change: impl Fn(&Setting)) -> u64 {
        let (reporter, own, mut count) = (&context.reporter, context.options.own_data, 0);
        for setting in self.all() {
            let entry = self.source.0.get(setting);
            if let Some(obstacle) = entry.and_then(|entry| entry.obstacle.as_ref()) {
                let kind = match self.has_substitute(setting, state) || setting.is_advisory() {
                    true => FindingKind::Warning,
                    false => FindingKind::Difference,
                };
                reporter.report(
                    kind,
                    setting,
                    format_args!("does not carry over: {obstacle}"),
                );
            }
            let to = self.intended(setting, Stage::AfterCopy).flatten();
            let is_outdated = state.is_untouched(&setting.to_string(), self.target.value(setting));
            match self.decide(setting, to, state, own) {
                Action::Withhold(reason) => reporter.report(
                    FindingKind::Difference,
                    setting,
                    format_args!("is not applied: {reason}"),
                ),
                Action::KeepOwn
                    if own == OwnData::Refuse
                        && setting.governs_data()
                        && (entry.is_none() || is_outdated) =>
                {
                    let message = "is not the source's, but stays in force. Remove or replace it";
                    reporter.report(FindingKind::Difference, setting, message);
                }
                Action::Change if entry.is_none_or(|it| it.obstacle.is_none()) => {
                    count += 1;
                    on_change(setting);
                }
                Action::KeepOwn if entry.is_none() => {
                    let message = "exists only on the target, and is kept";
                    reporter.report(FindingKind::Warning, setting, message);
                }
                Action::KeepConflict => {
                    let kind = match own {
                        OwnData::Keep => FindingKind::Warning,
                        _ => FindingKind::Difference,
                    };
                    let message = "was changed on the target, and is kept; --overwrite replaces it";
                    reporter.report(kind, setting, message);
                }
                _ => {}
            }
        }
        count
    }
}

impl Setting {
    /// Returns whether the setting can expose or delete objects.
    fn governs_data(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, BucketSetting::Policy | BucketSetting::Lifecycle)
        )
    }

    /// Returns whether the setting is only reported, because the operator has to set it up again.
    fn is_advisory(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, BucketSetting::Replication)
                | Self::Identity(IdentityKind::OidcMapping, _)
        )
    }

    /// Returns whether an outdated value is worse than none, if the current one is unsupported:
    /// it would expire objects or grant access that the source no longer does.
    fn is_safe_to_drop(&self) -> bool {
        matches!(
            self,
            Self::Bucket(
                _,
                BucketSetting::Lifecycle | BucketSetting::Notification | BucketSetting::Policy
            ) | Self::Identity(IdentityKind::AccessKey, _)
        )
    }
}

/// Sorts the lists of strings in a policy, which MinIO returns in varying order.
fn sort_policy(policy: &mut Value) {
    match policy {
        Value::Array(items) if items.iter().all(Value::is_string) => {
            items.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
        }
        Value::Array(items) => items.iter_mut().for_each(sort_policy),
        Value::Object(fields) => {
            fields.sort_keys();
            fields.values_mut().for_each(sort_policy);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_only_what_a_pass_left_on_the_target() {
        let setting = Setting::Identity(IdentityKind::User, "alice".to_owned());
        let snapshot = |value: Option<&str>| {
            let entry = value.map(|value| (setting.clone(), Entry::new(value.to_owned())));
            Snapshot(entry.into_iter().collect())
        };
        for (source, target, left, expected) in [
            (Some("a"), Some("a"), None, Action::None),
            (Some("a"), None, None, Action::Change),
            (Some("b"), Some("a"), Some("a"), Action::Change),
            (None, Some("a"), Some("a"), Action::Change),
            (None, Some("a"), None, Action::KeepOwn),
            (Some("a"), Some("b"), None, Action::KeepConflict),
            (Some("a"), Some("b"), Some("a"), Action::KeepConflict),
            (Some("a"), None, Some("a"), Action::KeepConflict),
            (None, Some("b"), Some("a"), Action::KeepConflict),
        ] {
            let settings = Settings {
                buckets: BTreeSet::new(),
                source: snapshot(source),
                target: snapshot(target),
                withheld: BTreeMap::new(),
            };
            let mut state = State::default();
            state.confirm(setting.to_string(), left);
            let decide =
                |own| settings.decide(&setting, settings.source.0.get(&setting), &state, own);
            assert_eq!(
                decide(OwnData::Refuse),
                expected,
                "{source:?} {target:?} {left:?}"
            );
            assert_eq!(
                decide(OwnData::Overwrite) == Action::Change,
                source != target
            );
            assert!(source.is_some() || decide(OwnData::Keep) != Action::Change);
        }
    }
}
