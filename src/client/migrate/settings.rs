//! Reconciles identities and bucket settings with a three-way comparison: the source, the target,
//! and what an earlier pass left on the target.

mod admin_grants;
mod apply;
mod bucket;
mod excess;
mod identity;
mod identity_changes;
mod kept;
mod rights;
mod translation;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use admin_types::iam_archive::HOLD_POLICY_PREFIX;
use admin_types::routes::DescribeCaller;
use bucket_settings::SettingKind;
use s3_client::{Error, S3Client, ServerKind};
use serde_json::Value;

use self::admin_grants::{is_admin_grant, restricts};
pub(crate) use self::bucket::{resume_source, suspend_source};
use self::identity::IdentityKind;
pub(crate) use self::identity_changes::import_files;
use self::translation::Translations;
use crate::context::{Context, OwnData};
use crate::history::Hold;
use crate::report::FindingKind;
use crate::standby::PrimarySettings;
use crate::state::State;

/// How often the source is read before a pass gives up on a consistent view.
const READ_ATTEMPTS_MAX: usize = 5;

/// Names an identity or a bucket setting. Its text is the key in the [`State`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Identity(IdentityKind, String),
    Bucket(String, SettingKind),
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(kind, name) => write!(f, "{} {name}", kind.label()),
            Self::Bucket(name, setting) => write!(f, "{} of bucket {name}", setting.row().name),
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
#[derive(Clone, Default)]
struct Snapshot(BTreeMap<Setting, Entry>);

impl Snapshot {
    /// Reads the identities and the settings of `buckets` as they were at one instant. A mixture of
    /// two could grant what neither does. Also returns whether the deployment blocks public access.
    async fn read_source(
        context: &Context,
        buckets: &BTreeSet<String>,
        with_identities: bool,
    ) -> Result<(Self, bool), Error> {
        let source = &*context.source;
        let read_others = || async move {
            let is_sarsen = context.source_kind == ServerKind::Sarsen;
            let is_blocked = is_sarsen && blocks_public_access(source).await?;
            let mut identities = Self::default();
            if with_identities {
                identities.0 = identity::read(source, source.access_key(), true).await?;
            }
            Ok::<_, Error>((identities, is_blocked))
        };
        let (mut before, mut was_blocked) = read_others().await?;
        for _ in 0..READ_ATTEMPTS_MAX {
            let documents = bucket::read(source, context.source_kind, buckets, true).await?;
            let (mut after, is_blocked) = read_others().await?;
            // Applications create keys all the time, and a key has no more access than its user.
            let is_key = |setting: &Setting| {
                matches!(setting, Setting::Identity(IdentityKind::AccessKey, _))
            };
            let mut all = before.0.keys().chain(after.0.keys());
            if all.all(|setting| is_key(setting) || before.value(setting) == after.value(setting)) {
                let is_blocked = was_blocked || is_blocked;
                let block = is_blocked.then_some(bucket::DeploymentBlock::SourceOnly);
                after
                    .0
                    .extend(bucket::source_entries(context, documents, block));
                return Ok((after, is_blocked));
            }
            (before, was_blocked) = (after, is_blocked);
        }
        Err(Error::Config(format!(
            "the users or policies of `{}` keep changing, so they cannot be copied together with \
             the bucket policies. Migrate again later, or add --skip-identities",
            source.name()
        )))
    }

    async fn read_target(
        context: &Context,
        buckets: &BTreeSet<String>,
        with_identities: bool,
    ) -> Result<Self, Error> {
        let target = &*context.target;
        let documents = bucket::read(target, context.copier.target_kind, buckets, false).await?;
        let mut entries = bucket::entries(documents, &context.target_arns);
        if with_identities {
            entries.extend(identity::read(target, &context.target_root, false).await?);
        }
        Ok(Self(entries))
    }

    /// Returns the value of an identity, or `null`.
    fn json(&self, setting: &Setting) -> Value {
        serde_json::from_str(self.value(setting).unwrap_or_default()).unwrap_or_default()
    }

    /// Returns the document of a setting, or `""` if it is not set.
    fn document(&self, setting: &Setting) -> &str {
        self.0.get(setting).map_or("", |entry| &entry.document)
    }

    fn value(&self, setting: &Setting) -> Option<&str> {
        self.0.get(setting)?.canonical.as_deref()
    }
}

/// Returns whether a Sarsen deployment has `limits block_public_access` on.
pub(crate) async fn blocks_public_access(client: &S3Client) -> Result<bool, Error> {
    Ok(client.call(DescribeCaller).await?.blocks_public_access)
}

/// Returns whether the target has certainly not made a change.
pub(crate) fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Api(_)) && !error.is_retryable()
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
#[derive(Default)]
pub(crate) struct Settings {
    buckets: BTreeSet<String>,
    source: Snapshot,
    target: Snapshot,
    /// How `source` differs from what the source has stored.
    translations: Translations,
    /// The source's values that must not be applied, with the reasons.
    withheld: BTreeMap<Setting, &'static str>,
    /// Why settings that the source lacks are not removed.
    pub(crate) hold: Option<Hold>,
    follows_revocations: bool,
    with_identities: bool,
    pub(crate) source_blocks_public_access: bool,
    /// The versioning that a versioned bucket needs during a copy. MinIO accepts no foreign versions
    /// while it is suspended.
    versioning_for_copy: Option<Entry>,
}

impl Settings {
    /// Reads the settings of `buckets`, and optionally all identities.
    pub(crate) async fn read(
        context: &Context,
        state: &State,
        buckets: BTreeSet<String>,
        with_identities: bool,
    ) -> Result<Self, Error> {
        let ((mut source, source_blocks_public_access), target) = tokio::try_join!(
            Snapshot::read_source(context, &buckets, with_identities),
            Snapshot::read_target(context, &buckets, with_identities),
        )?;
        for name in &buckets {
            bucket::restore_suspended(
                &mut source,
                name,
                &state.history(name),
                &context.target_arns,
            );
        }
        let is_minio = context.copier.target_kind == ServerKind::Minio;
        let translations = if is_minio {
            Translations::to_minio(&mut source, &target, state)
        } else if context.source_kind == ServerKind::Minio {
            Translations::from_minio(&mut source, context, state, with_identities).await?
        } else {
            Translations::default()
        };
        Ok(Self {
            translations,
            buckets,
            source,
            target,
            follows_revocations: context.options.follows_revocations,
            with_identities,
            source_blocks_public_access,
            versioning_for_copy: is_minio.then(bucket::enabled_versioning),
            ..Self::default()
        })
    }

    /// Returns whether the source's identities or its settings of `bucket` differ from these.
    pub(crate) async fn is_outdated(
        &self,
        context: &Context,
        state: &State,
        bucket: &str,
    ) -> Result<bool, Error> {
        let buckets = BTreeSet::from([bucket.to_owned()]);
        let (mut fresh, _) = Snapshot::read_source(context, &buckets, self.with_identities).await?;
        bucket::restore_suspended(
            &mut fresh,
            bucket,
            &state.history(bucket),
            &context.target_arns,
        );
        let all = self.source.0.keys().chain(fresh.0.keys());
        Ok(all
            .filter(|setting| !matches!(setting, Setting::Bucket(name, _) if name != bucket))
            .any(|setting| {
                let original = self.translations.original(setting);
                original.unwrap_or(self.source.value(setting)) != fresh.value(setting)
            }))
    }

    /// Takes the source's settings from a primary site, and reads those of its standby.
    pub(crate) async fn read_standby(
        context: &Context,
        primary: PrimarySettings,
    ) -> Result<Self, Error> {
        let buckets = BTreeSet::from_iter(primary.buckets.keys().cloned());
        let with_identities = primary.identities.is_some();
        let target = Snapshot::read_target(context, &buckets, with_identities).await?;
        let is_blocked = primary.blocks_public_access;
        let block = if is_blocked && blocks_public_access(&context.target).await? {
            Some(bucket::DeploymentBlock::Both)
        } else {
            is_blocked.then_some(bucket::DeploymentBlock::SourceOnly)
        };
        let mut source = bucket::source_entries(context, primary.buckets, block);
        if let Some(files) = &primary.identities {
            let parsed = identity::parse_files(files, &primary.root_user, true);
            source.extend(parsed.map_err(Error::Source)?);
        }
        Ok(Self {
            buckets,
            source: Snapshot(source),
            target,
            with_identities,
            ..Self::default()
        })
    }

    async fn read_target(&self, context: &Context) -> Result<Snapshot, Error> {
        Snapshot::read_target(context, &self.buckets, self.with_identities).await
    }

    /// Returns whether a bucket has object lock on the source.
    pub(crate) fn source_has_lock(&self, bucket: &str) -> bool {
        self.source
            .0
            .contains_key(&Setting::Bucket(bucket.to_owned(), SettingKind::ObjectLock))
    }

    /// Returns whether the object ownership of a bucket enables ACLs on the source.
    pub(crate) fn source_has_acls(&self, bucket: &str) -> bool {
        let setting = Setting::Bucket(bucket.to_owned(), SettingKind::Ownership);
        let document = self.source.value(&setting).unwrap_or_default();
        s3_types::parse_ownership_controls(document.as_bytes())
            .is_ok_and(s3_types::ObjectOwnership::enables_acls)
    }

    /// Returns whether the source replicates a bucket, and so may pass deletions on.
    pub(crate) fn source_replicates(&self, bucket: &str) -> bool {
        self.source.0.contains_key(&Setting::Bucket(
            bucket.to_owned(),
            SettingKind::Replication,
        ))
    }

    /// Withholds the lifecycle rules that would expire versions as soon as they are applied. The
    /// source has kept those versions, and may read the rules differently. A stopped source is
    /// bound to be late, so its ordinary rules apply as long as it has the originals.
    pub(crate) async fn withhold_due_rules(
        &mut self,
        context: &Context,
        state: &State,
    ) -> Result<(), Error> {
        if context.options.applies_due_rules || context.copier.target_kind != ServerKind::Sarsen {
            return Ok(());
        }
        let options = &context.options;
        let is_late =
            options.source_is_stopped && options.own_data == OwnData::Overwrite && !options.moves;
        for name in &self.buckets {
            let setting = Setting::Bucket(name.clone(), SettingKind::Lifecycle);
            if let Some(rules) = self.intended(&setting, Stage::AfterCopy).flatten()
                && self.decide(&setting, Some(rules), state, options.own_data) == Action::Change
                && bucket::report_due_versions(context, name, rules).await?
                && (!is_late || bucket::has_disputed_rule(rules))
            {
                let reason = "it would expire versions at once that the source has kept. Correct the \
                              rules there, or add --apply-lifecycle";
                self.withheld.insert(setting, reason);
            }
        }
        Ok(())
    }

    /// On a target that is shared with others, withholds what would let the source's administrators
    /// control it. `has_own_buckets` makes it count as shared without identities of its own.
    pub(crate) fn withhold_admin_grants(
        &mut self,
        context: &Context,
        state: &State,
        has_own_buckets: bool,
    ) {
        let is_identity = |setting: &&Setting| matches!(setting, Setting::Identity(..));
        let differs = |setting: &&Setting| self.source.value(setting) != self.target.value(setting);
        let is_own = |setting: &Setting| {
            self.target.value(setting).is_some() && !state.knows(&setting.to_string())
        };
        let is_shared = has_own_buckets
            || self
                .target
                .0
                .keys()
                .filter(is_identity)
                .filter(differs)
                .any(is_own);
        if !is_shared
            || context.options.trusts_admins
            || context.options.own_data == OwnData::Overwrite
        {
            return;
        }
        let changes = self.source.0.iter().filter(|(setting, entry)| {
            is_identity(setting) && differs(setting) && entry.canonical.is_some()
        });
        let (grants, others): (Vec<_>, Vec<_>) = changes.partition(|(setting, entry)| {
            is_admin_grant(setting, entry, [&self.source, &self.target])
        });
        let mut withhold = |entries: &[(&Setting, _)], reason| {
            for (setting, _) in entries {
                self.withheld.entry((*setting).clone()).or_insert(reason);
            }
        };
        withhold(
            &grants,
            "it has root's or an administrator's rights, or redefines a built-in policy, and the \
             target has other users. Add --trust-admins or --skip-identities",
        );
        if grants
            .iter()
            .any(|(setting, entry)| restricts(setting, entry, &self.source))
        {
            withhold(
                &others,
                "a policy that may restrict it is not applied either",
            );
        }
    }

    /// Returns whether lifecycle rules on the target can create delete markers in a bucket.
    pub(crate) fn target_has_lifecycle(&self, bucket: &str) -> bool {
        let setting = Setting::Bucket(bucket.to_owned(), SettingKind::Lifecycle);
        self.target.0.contains_key(&setting) || self.source.0.contains_key(&setting)
    }

    /// Returns whether `access_key` belongs to a user or service account of the source, not to root.
    pub(crate) fn source_has_identity(&self, access_key: &str) -> bool {
        let setting = |kind| Setting::Identity(kind, access_key.to_owned());
        [IdentityKind::User, IdentityKind::AccessKey]
            .map(setting)
            .iter()
            .any(|setting| self.source.0.contains_key(setting))
    }

    /// Withholds the lifecycle rules of a bucket that lacks versions. They could expire a version
    /// whose successor has yet to arrive, and the delete marker would hide that.
    pub(crate) fn withhold_lifecycle(&mut self, bucket: &str) {
        let setting = Setting::Bucket(bucket.to_owned(), SettingKind::Lifecycle);
        self.withheld
            .insert(setting, "the bucket's copy is incomplete. Migrate again");
    }

    /// Withholds the settings that would delete, expose or lock the target's own data in a bucket.
    pub(crate) fn protect_own_data(&mut self, bucket: &str, state: &State) {
        use SettingKind::{Acl, Lifecycle, ObjectLock, Policy, Versioning};
        for kind in [Acl, Lifecycle, ObjectLock, Policy, Versioning] {
            let reason = "it would act on the target's own objects. Set it by hand";
            let setting = Setting::Bucket(bucket.to_owned(), kind);
            let values = self.source.value(&setting).zip(self.target.value(&setting));
            // The outdated copy may grant or expire what the source no longer does.
            if values.is_some_and(|(source, target)| source != target)
                && setting.governs_data()
                && self.is_revocable(&setting, state)
            {
                let entry = Entry::unsupported(reason);
                self.source.0.insert(setting.clone(), entry);
            }
            self.withheld.insert(setting, reason);
        }
    }

    /// Returns whether a pass that keeps the target's own data may still remove a setting.
    fn is_revocable(&self, setting: &Setting, state: &State) -> bool {
        self.follows_revocations && self.is_left_by_pass(setting, state)
    }

    /// Withholds what could grant more on the target than on the source, or than it does now.
    pub(crate) fn withhold_unsafe_grants(&mut self, context: &Context, state: &State) {
        let overwrites = context.options.own_data == OwnData::Overwrite;
        let root = Setting::Identity(IdentityKind::User, context.target_root.clone());
        let is_foreign = |setting: &Setting| match self.target.value(setting) {
            Some(value) => {
                !overwrites
                    && !state.knows(&setting.to_string())
                    && Some(value) != self.source.value(setting)
            }
            None => *setting == root,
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
        let setting = Setting::Bucket(bucket.to_owned(), SettingKind::Versioning);
        self.source.0.contains_key(&setting)
    }

    /// Returns the master keys that the source's buckets encrypt with by default.
    pub(crate) fn master_keys(&self) -> impl Iterator<Item = String> {
        self.source.0.iter().filter_map(|entry| match entry {
            (Setting::Bucket(_, SettingKind::Encryption), entry) => bucket::master_key(entry),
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
        match bucket::timing(*kind) {
            _ if *kind == SettingKind::Versioning && entry.is_some() && paused.contains(name) => {
                Some(self.versioning_for_copy.as_ref().or(entry))
            }
            Timing::Early => Some(entry),
            Timing::Paused if paused.contains(name) => Some(None),
            _ => None,
        }
    }

    fn decide(&self, setting: &Setting, to: Option<&Entry>, state: &State, own: OwnData) -> Action {
        let name = setting.to_string();
        let current = self.target.value(setting);
        let source = self.source.0.get(setting);
        let is_narrowed =
            source.is_some_and(|entry| entry.obstacle.as_deref() == Some(kept::KEPT_OBSTACLE));
        let is_unsupported = !is_narrowed && source.is_some_and(|entry| entry.canonical.is_none());
        let is_revoked = self.source.value(setting).is_none() && self.is_revocable(setting, state);
        if current == to.and_then(|entry| entry.canonical.as_deref()) {
            Action::None
        } else if let Some(reason) = self.withheld.get(setting).filter(|_| to.is_some()) {
            Action::Withhold(reason)
        } else if is_unsupported && !setting.is_safe_to_drop()
            || self.has_substitute(setting, state, own)
        {
            // The earlier value, or the operator's substitute, is closer than none.
            Action::KeepOwn
        } else if own == OwnData::Keep && to.is_none() && !is_narrowed && !is_revoked {
            // The target's own clients may have come to depend on it.
            Action::KeepOwn
        } else if own == OwnData::Overwrite || self.is_left_by_pass(setting, state) {
            let hold = self.hold.filter(|_| !self.source.0.contains_key(setting));
            hold.map_or(Action::Change, |hold| Action::Withhold(hold.explain()))
        } else if to.is_none() && !state.knows(&name) {
            Action::KeepOwn
        } else {
            Action::KeepConflict
        }
    }

    /// Returns whether the target's value is as an earlier pass left it.
    fn is_left_by_pass(&self, setting: &Setting, state: &State) -> bool {
        let (name, current) = (setting.to_string(), self.target.value(setting));
        let is_mapping = matches!(setting, Setting::Identity(kind, _) if kind.is_mapping());
        let is_held = match setting {
            Setting::Identity(IdentityKind::Policy, name) => name.starts_with(HOLD_POLICY_PREFIX),
            _ => is_mapping && current.is_some_and(|value| value.contains(HOLD_POLICY_PREFIX)),
        };
        // Release 0.1.0 copied share links.
        let is_copied_link = current == Some(identity::LINK) && state.knows(&name);
        state.is_untouched(&name, current) || is_held || is_copied_link
    }

    /// Returns whether the operator has replaced a value that does not carry over.
    fn has_substitute(&self, setting: &Setting, state: &State, own: OwnData) -> bool {
        let current = self.target.value(setting);
        let is_rejected = |entry: &Entry| match setting {
            Setting::Identity(IdentityKind::Policy, _)
            | Setting::Bucket(_, SettingKind::Policy) => entry.obstacle.is_some(),
            _ => entry.canonical.is_none(),
        };
        // Without a record, as on a standby, an outdated value would pass for one.
        (own != OwnData::Overwrite || state.is_stored())
            && self.source.0.get(setting).is_some_and(is_rejected)
            && current.is_some()
            && current != self.source.value(setting)
            && !self.is_left_by_pass(setting, state)
    }

    /// Discards the record of a bucket that the target does not have.
    pub(crate) fn forget_bucket(bucket: &str, state: &mut State) {
        let history = state.history_mut(bucket);
        history.verified_ms = None;
        history.is_complete = false;
        for &kind in SettingKind::ALL {
            state.confirm(Setting::Bucket(bucket.to_owned(), kind).to_string(), None);
        }
    }

    /// Reports what a pass would leave different, and counts what it would change.
    pub(crate) fn report_forecast(&self, context: &Context, state: &State) {
        let count = self.report(context, state, |_| {});
        context
            .reporter
            .count(|progress| progress.settings_changed = count);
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
        let reporter = &context.reporter;
        let own = context.options.own_data;
        self.translations.report(reporter);
        let mut count = 0;
        for setting in self.all() {
            let entry = self.source.0.get(setting);
            if let Some(obstacle) = entry.and_then(|entry| entry.obstacle.as_ref()) {
                let kind = if self.has_substitute(setting, state, own)
                    || setting.is_advisory()
                    || obstacle == identity::LINK_OBSTACLE
                {
                    FindingKind::Warning
                } else {
                    FindingKind::Difference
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
                Action::Withhold(reason) if entry.is_none() => reporter.report(
                    FindingKind::Difference,
                    setting,
                    format_args!("is not removed, because {reason}"),
                ),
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
                Action::Change if entry.is_none_or(|entry| entry.obstacle.is_none()) => {
                    count += 1;
                    on_change(setting);
                }
                Action::KeepOwn if entry.is_none() => {
                    let message = if state.knows(&setting.to_string()) {
                        "was removed from the source, and stays in force on the target"
                    } else {
                        "exists only on the target, and is kept"
                    };
                    reporter.report(FindingKind::Warning, setting, message);
                }
                Action::KeepConflict
                    if self.follows_revocations
                        && !state
                            .is_untouched(&setting.to_string(), self.source.value(setting)) =>
                {
                    let message = "was changed on both sides, and the target's value stays in \
                                   force. It may grant what the source has revoked; compare them";
                    reporter.report(FindingKind::Difference, setting, message);
                }
                Action::KeepConflict => {
                    let kind = match own {
                        OwnData::Keep => FindingKind::Warning,
                        _ => FindingKind::Difference,
                    };
                    let message = if context.options.source_is_stopped {
                        "was changed on the target, and is kept"
                    } else {
                        "was changed on the target, and is kept; --overwrite replaces it"
                    };
                    reporter.report(kind, setting, message);
                }
                _ => {}
            }
        }
        count
    }
}

impl Setting {
    fn is_bucket_policy(&self) -> bool {
        matches!(self, Self::Bucket(_, SettingKind::Policy))
    }

    /// Returns whether the setting can expose or delete objects.
    fn governs_data(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, SettingKind::Policy | SettingKind::Lifecycle)
        )
    }

    /// Returns whether the setting is only reported, because the operator has to set it up again.
    fn is_advisory(&self) -> bool {
        matches!(
            self,
            Self::Bucket(_, SettingKind::Replication)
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
                SettingKind::Lifecycle | SettingKind::Notification | SettingKind::Policy
            ) | Self::Identity(IdentityKind::AccessKey, _)
        )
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
                source: snapshot(source),
                target: snapshot(target),
                ..Settings::default()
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
