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
}

/// A setting and its new value, or `None` to remove it.
type Change<'a> = (&'a Setting, Option<&'a Entry>);

/// The settings of both deployments.
pub(crate) struct Settings {
    buckets: BTreeSet<String>,
    source: Snapshot,
    target: Snapshot,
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
        })
    }

    /// Returns whether lifecycle rules on the target can create delete markers in a bucket.
    pub(crate) fn target_has_lifecycle(&self, bucket: &str) -> bool {
        let setting = Setting::Bucket(bucket.to_owned(), BucketSetting::Lifecycle);
        self.target.0.contains_key(&setting)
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
        } else if is_unsupported && !setting.is_safe_to_drop() {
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

    /// Reports every setting that differs.
    pub(crate) fn report_differences(&self, context: &Context, state: &State) {
        self.report(context, state, |setting| {
            let message = match (self.source.value(setting), self.target.value(setting)) {
                (None, _) => "exists only on the target",
                (_, None) => "is missing on the target",
                _ => "has another value on the target",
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
                let has_substitute = entry.is_some_and(|it| it.canonical.is_none())
                    && self.target.value(setting).is_some()
                    && !state.is_untouched(&setting.to_string(), self.target.value(setting));
                let kind = match has_substitute || setting.is_advisory() {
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
            match self.decide(setting, to, state, own) {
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
    /// Returns whether the setting is only reported, because the operator has to set it up again.
    fn is_advisory(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, BucketSetting::Replication)
                | Self::Identity(IdentityKind::OidcMapping, _)
        )
    }

    /// Returns whether an outdated value is worse than none, if the current one is unsupported:
    /// it would expire objects or admit a key that the source no longer does.
    fn is_safe_to_drop(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, BucketSetting::Lifecycle | BucketSetting::Notification)
                | Self::Identity(IdentityKind::AccessKey, _)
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
