//! Translates policies from MinIO's meaning to Sarsen's, and back.

use std::collections::{BTreeMap, BTreeSet};

use auth::{BUILT_IN, MinioPolicy, Policy, Statements, built_in};
use bucket_settings::SettingKind;
use s3_client::Error;
use serde_json::Value;

use super::identity::{IdentityKind, members, policy_entry, status, with_field};
use super::rights::{self, Changes};
use super::{Entry, Setting, Snapshot, bucket};
use crate::context::Context;
use crate::report::{FindingKind, Reporter};
use crate::site::SiteInfo;
use crate::state::State;

/// MinIO's releases before this month ignore a disabled group. `RELEASE.2025-01-20` denies its
/// members everything, and the others are assumed to.
const DISABLED_GROUPS_IGNORED_BEFORE: &str = "2024-03";

/// The changes to the source's settings, and what the operator should know about them.
#[derive(Default)]
pub(super) struct Translations {
    pub(super) adds_implied_actions: bool,
    /// The source's values of the settings that were changed.
    originals: BTreeMap<Setting, Option<String>>,
    /// Each has a kind, a subject and a message.
    findings: Vec<(FindingKind, String, String)>,
    /// How many of the findings are warnings about lost rights.
    rights_warnings: u64,
}

impl Translations {
    /// Makes MinIO's settings grant no more on Sarsen, and compares the rights of each credential.
    pub(super) async fn from_minio(
        source: &mut Snapshot,
        context: &Context,
        state: &State,
        with_identities: bool,
    ) -> Result<Self, Error> {
        let adds = context.options.add_implied_actions || state.adds_implied_actions();
        let mut this = Self {
            adds_implied_actions: adds,
            ..Self::default()
        };
        let blocked = members_of_disabled_groups(source);
        if !blocked.is_empty() && blocks_disabled_groups(context).await? {
            // The drives do not show which release has last run on them.
            let (server, remedy) = if context.options.source_is_stopped {
                ("a current MinIO", "run `sarsen admin user enable`")
            } else {
                ("MinIO", "remove them from that group there")
            };
            for (user, group) in blocked {
                let reason = format!(
                    "{server} denies everything to the members of the disabled group {group}. If \
                     the user should have access, {remedy}"
                );
                let user = Setting::Identity(IdentityKind::User, user);
                this.disable(source, &user, FindingKind::Warning, &reason);
            }
        }
        let minio = source.clone();
        let built_ins = BUILT_IN.map(|it| Setting::Identity(IdentityKind::Policy, it.0.to_owned()));
        let mut settings = BTreeSet::from_iter(minio.0.keys());
        settings.extend(built_ins.iter().filter(|_| with_identities));
        let mut with_additions = minio.clone();
        for setting in settings {
            if let Some((entry, changes)) = translate(&minio, setting, adds) {
                let message = format!("to work as on MinIO, it {}", changes.join("; "));
                this.add(FindingKind::Warning, setting, message);
                this.replace(source, setting, entry);
            }
            if !adds && let Some((entry, _)) = translate(&minio, setting, true) {
                set(&mut with_additions, setting, entry);
            }
        }
        let changes = rights::compare(&minio, source, &context.source);
        let at_best = (!adds).then(|| rights::compare(&minio, &with_additions, &context.source));
        let loss_kind = if context.options.accepts_differences {
            FindingKind::Warning
        } else {
            FindingKind::Difference
        };
        this.add_losses(&changes, at_best.as_ref().unwrap_or(&changes), loss_kind);
        this.prevent_gains(source, &changes);
        Ok(this)
    }

    /// Undoes the translation of the settings that a pass has copied from MinIO.
    pub(super) fn to_minio(source: &mut Snapshot, target: &Snapshot, state: &State) -> Self {
        let mut this = Self::default();
        let settings = BTreeSet::from_iter(source.0.keys().chain(target.0.keys()).cloned());
        for setting in &settings {
            let name = setting.to_string();
            if state.is_original(&name, source.value(setting))
                && state.is_untouched(&name, target.value(setting))
            {
                this.replace(source, setting, target.0.get(setting).cloned());
            } else if let Some(policy) = read_policy(source, setting)
                && let Some(document) = policy.without_additions()
            {
                let entry = to_entry(source, setting, Some(document));
                this.replace(source, setting, entry);
            }
        }
        this
    }

    /// Returns the settings that were changed.
    pub(super) fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.originals.keys()
    }

    /// Returns the source's value of a setting, if it was changed.
    pub(super) fn original(&self, setting: &Setting) -> Option<Option<&str>> {
        self.originals.get(setting).map(Option::as_deref)
    }

    pub(super) fn report(&self, reporter: &Reporter) {
        for (kind, subject, message) in &self.findings {
            reporter.report(*kind, subject, message);
        }
        reporter.count(|progress| progress.rights_warnings += self.rights_warnings);
    }

    fn add(&mut self, kind: FindingKind, subject: &Setting, message: String) {
        self.findings.push((kind, subject.to_string(), message));
    }

    fn replace(&mut self, source: &mut Snapshot, setting: &Setting, entry: Option<Entry>) {
        let original = source.value(setting).map(str::to_owned);
        self.originals.entry(setting.clone()).or_insert(original);
        set(source, setting, entry);
    }

    fn disable(&mut self, source: &mut Snapshot, setting: &Setting, kind: FindingKind, why: &str) {
        if source.value(setting).is_some() && status(&source.json(setting)) == "enabled" {
            let entry = source.0.get(setting);
            let entry = entry.map(|entry| with_field(entry, "status", &"disabled".into()));
            self.replace(source, setting, entry);
            self.add(kind, setting, format!("is copied as disabled: {why}"));
        }
    }

    /// Names each credential's losses that additions would prevent, and the credentials of each
    /// loss that remains `at_best`.
    fn add_losses(&mut self, changes: &Changes, at_best: &Changes, kind: FindingKind) {
        let mut unavoidable = BTreeMap::<&str, Vec<String>>::new();
        for (setting, change) in changes {
            let is_unattached = matches!(setting, Setting::Identity(IdentityKind::Policy, _));
            let mut avoidable = BTreeMap::new();
            for (&label, resources) in &change.lost {
                let remaining = at_best.get(setting).and_then(|best| best.lost.get(label));
                let restored = remaining.map_or_else(|| resources.clone(), |it| resources - it);
                if restored.len() < resources.len() && !is_unattached {
                    let names = unavoidable.entry(label).or_default();
                    names.push(rights::describe_holder(setting));
                }
                if !restored.is_empty() {
                    avoidable.insert(label, restored);
                }
            }
            if !avoidable.is_empty() {
                // Only a user of an identity provider can have a policy that is not attached.
                let kind = if is_unattached {
                    FindingKind::Warning
                } else {
                    kind
                };
                let message = format!(
                    "loses {}. Add --add-implied-actions, or else --accept-differences",
                    rights::describe(&avoidable)
                );
                self.add_loss(kind, rights::describe_holder(setting), message);
            }
        }
        for (label, names) in unavoidable {
            let mut message = format!("will lose {label}");
            if !self.adds_implied_actions {
                message += ". --add-implied-actions does not restore that";
            }
            self.add_loss(FindingKind::Warning, names.join(", "), message);
        }
    }

    fn add_loss(&mut self, kind: FindingKind, subject: String, message: String) {
        self.rights_warnings += u64::from(kind == FindingKind::Warning);
        self.findings.push((kind, subject, message));
    }

    /// Disables the credentials that the translation leaves with more rights than on MinIO.
    fn prevent_gains(&mut self, source: &mut Snapshot, changes: &Changes) {
        for (setting, change) in changes.iter().filter(|it| !it.1.gained.is_empty()) {
            let gain = format!(
                "would gain {}, because a condition has another result than on MinIO. Change the \
                 policy there",
                rights::describe(&change.gained)
            );
            if let Setting::Identity(IdentityKind::User | IdentityKind::AccessKey, _) = setting {
                let reason = format!("it {gain}");
                self.disable(source, setting, FindingKind::Difference, &reason);
            } else {
                let subject = rights::describe_holder(setting);
                self.findings.push((FindingKind::Difference, subject, gain));
            }
        }
    }
}

fn set(snapshot: &mut Snapshot, setting: &Setting, entry: Option<Entry>) {
    snapshot.0.remove(setting);
    snapshot.0.extend(entry.map(|it| (setting.clone(), it)));
}

/// Returns a disabled group of each user who is in one.
fn members_of_disabled_groups(source: &Snapshot) -> BTreeMap<String, String> {
    let mut groups = BTreeMap::new();
    for setting in source.0.keys() {
        if let Setting::Identity(IdentityKind::Group, name) = setting
            && let group = source.json(setting)
            && status(&group) == "disabled"
        {
            groups.extend(members(&group).into_iter().map(|user| (user, name.clone())));
        }
    }
    groups
}

async fn blocks_disabled_groups(context: &Context) -> Result<bool, Error> {
    let info = SiteInfo::fetch(&context.source).await?;
    let version = info.version();
    Ok(!version.starts_with("20") || version >= DISABLED_GROUPS_IGNORED_BEFORE)
}

/// Returns the policy that a setting is or contains, unless the target rejects it.
pub(super) fn read_policy(snapshot: &Snapshot, setting: &Setting) -> Option<MinioPolicy> {
    match setting {
        Setting::Identity(IdentityKind::Policy, name) => {
            MinioPolicy::for_identity(snapshot.value(setting).or_else(|| built_in(name))?)
        }
        Setting::Identity(IdentityKind::AccessKey, _) => {
            MinioPolicy::for_identity(&snapshot.json(setting)["sessionPolicy"].to_string())
        }
        Setting::Bucket(_, SettingKind::Policy) => {
            MinioPolicy::for_bucket(snapshot.value(setting)?)
        }
        _ => None,
    }
}

/// Returns the translated entry of a setting and the changes, unless it needs none.
fn translate(
    minio: &Snapshot,
    setting: &Setting,
    adds: bool,
) -> Option<(Option<Entry>, Vec<String>)> {
    let translation = read_policy(minio, setting)?.translate(adds)?;
    let entry = to_entry(minio, setting, translation.document);
    Some((entry, translation.changes))
}

/// Returns the entry of a setting with another policy. `None` stands for one without statements.
fn to_entry(snapshot: &Snapshot, setting: &Setting, document: Option<String>) -> Option<Entry> {
    let (kind, name) = match setting {
        Setting::Bucket(name, kind) => return bucket::to_entry(*kind, name, &document?, &[]),
        Setting::Identity(kind, name) => (*kind, name),
    };
    let document = document.unwrap_or_else(|| Statements::default().to_placeholder());
    let policy: Value = serde_json::from_str(&document).unwrap_or_default();
    if kind == IdentityKind::Policy {
        return policy_entry(name, policy);
    }
    Some(match Policy::validate_for_identity(&document) {
        Ok(()) => with_field(snapshot.0.get(setting)?, "sessionPolicy", &policy),
        Err(error) => Entry::unsupported(error),
    })
}
