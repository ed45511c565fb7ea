//! The order in which a pass changes the target, so that it never grants more than the source.
//!
//! 1. Users and keys that the source lacks are removed.
//! 2. Each bucket is restricted to what both its old and its new settings grant.
//! 3. The other changes of identities are imported, which Sarsen does atomically.
//! 4. Users and keys that rejections have left with too much access are disabled or removed.
//! 5. The buckets get their new settings.

use std::collections::BTreeSet;

use s3_client::Error;

use super::excess::{self, Excess};
use super::identity::{self, IdentityKind};
use super::{Action, Change, Setting, Settings, Snapshot, Stage, bucket, identity_changes};
use crate::context::Context;
use crate::report::FindingKind;
use crate::state::State;

impl Settings {
    /// Changes the target's settings as `stage` requires. Rejected changes are reported.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if the target keeps granting more than the source.
    pub(crate) async fn apply(
        &mut self,
        context: &Context,
        state: &mut State,
        stage: Stage<'_>,
    ) -> Result<(), Error> {
        if self.translations.adds_implied_actions {
            state.keep_implied_actions();
        }
        self.disable_users_of_withheld_restrictions();
        if self.apply_once(context, state, stage).await? {
            self.apply_once(context, state, stage).await?;
        }
        Ok(())
    }

    /// Makes the copy of a user disabled, if a withheld setting would leave them more access.
    fn disable_users_of_withheld_restrictions(&mut self) {
        let differs = |setting: &&Setting| self.source.value(setting) != self.target.value(setting);
        let is_identity = |setting: &&Setting| matches!(setting, Setting::Identity(..));
        let withheld =
            BTreeSet::from_iter(self.withheld.keys().filter(is_identity).filter(differs));
        if withheld.is_empty() {
            return;
        }
        let mut predicted = self.source.0.clone();
        for &setting in &withheld {
            predicted.remove(setting);
            predicted.extend(
                self.target
                    .0
                    .get(setting)
                    .map(|old| (setting.clone(), old.clone())),
            );
        }
        for name in excess::find(&self.source, &Snapshot(predicted), &withheld).users {
            let setting = Setting::Identity(IdentityKind::User, name);
            if let Some(entry) = self.source.0.get_mut(&setting) {
                *entry = identity::disabled_user(entry);
                let reason = "a policy or group that restricts the user is not applied, so the user \
                              stays disabled";
                entry.obstacle = Some(reason.to_owned());
            }
        }
    }

    /// Returns whether the target has changed a bucket policy of its own accord, as Sarsen does when
    /// a user that it names is removed.
    async fn apply_once(
        &mut self,
        context: &Context,
        state: &mut State,
        stage: Stage<'_>,
    ) -> Result<bool, Error> {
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
        known.extend(self.translations.settings().cloned());
        let mut has_side_effects = false;
        if !changes.is_empty() {
            self.make_changes(context, state, &changes).await?;
            let changed =
                BTreeSet::from_iter(changes.iter().map(|(setting, _)| (*setting).clone()));
            let after = self.read_target(context).await?;
            for setting in &known {
                let (old, new) = (self.target.value(setting), after.value(setting));
                if old == new {
                    continue;
                }
                if !changed.contains(setting) {
                    if setting.is_bucket_policy() && old == self.source.value(setting) {
                        state.begin_change(setting.to_string(), old, new);
                        has_side_effects = true;
                    }
                    continue;
                }
                context
                    .reporter
                    .count(|progress| progress.settings_changed += 1);
                if !self.source.0.contains_key(setting) {
                    let message = "the source does not have it";
                    context
                        .reporter
                        .report(FindingKind::Removal, setting, message);
                }
            }
            self.target = after;
            known.extend(changed);
        }
        for setting in known {
            let current = self.target.value(&setting);
            let intended = self.intended(&setting, stage);
            if intended.is_some_and(|to| to.and_then(|entry| entry.canonical.as_deref()) == current)
            {
                state.confirm(setting.to_string(), current);
                if let Some(original) = self.translations.original(&setting) {
                    state.set_original(setting.to_string(), original);
                }
            }
        }
        state.save(context).await?;
        Ok(has_side_effects)
    }

    async fn make_changes(
        &self,
        context: &Context,
        state: &mut State,
        changes: &[Change<'_>],
    ) -> Result<(), Error> {
        let mut updates = bucket::plan(context, changes, self, state);
        state.save(context).await?;
        let changes = Vec::from_iter(changes.iter().filter_map(|(setting, entry)| match setting {
            Setting::Identity(kind, name) => Some((*kind, name.as_str(), *entry)),
            Setting::Bucket(..) => None,
        }));
        let mut too_open = Vec::new();
        if !changes.is_empty() {
            too_open = identity_changes::remove_credentials(context, &changes).await?;
            for (name, update) in &mut updates {
                update.restrict(context).await?;
                too_open.extend(update.is_too_open().then(|| format!("bucket {name}")));
            }
            let mut import = None;
            if too_open.is_empty() {
                import = Some(identity_changes::import(context, &changes, &self.target).await?);
            }
            too_open.extend(self.end_excess(context, state, &changes, import).await?);
        }
        if too_open.is_empty() {
            for (name, mut update) in updates {
                update.finish(context).await?;
                too_open.extend(update.is_too_open().then(|| format!("bucket {name}")));
                bucket::report_rejections(context, &name, update);
            }
        }
        if too_open.is_empty() {
            return Ok(());
        }
        too_open.dedup();
        Err(Error::Config(format!(
            "`{}` rejects the restrictions of {}, so nothing more is granted or copied there. \
             Restrict them by hand, or correct the cause",
            context.target.name(),
            too_open.join(", ")
        )))
    }

    /// Disables the users and removes the keys that have more access than on the source, because
    /// some `changes` have not arrived. Returns who still has.
    ///
    /// `import` is whether the target has accepted all imported entries, if there was an import.
    async fn end_excess(
        &self,
        context: &Context,
        state: &mut State,
        changes: &[identity_changes::Change<'_>],
        import: Option<bool>,
    ) -> Result<Vec<String>, Error> {
        let read = || identity::read(&context.target, &context.target_root, false);
        let mut target = Snapshot(read().await?);
        if let Some(is_accepted) = import
            && identity_changes::complete(context, changes, &target, is_accepted).await?
        {
            target = Snapshot(read().await?);
        }
        let pending = changes.iter().filter_map(|(kind, name, entry)| {
            let setting = Setting::Identity(*kind, (*name).to_owned());
            let wanted = entry.and_then(|entry| entry.canonical.as_deref());
            (target.value(&setting) != wanted).then_some(setting)
        });
        let pending = Vec::from_iter(pending);
        let Excess {
            users,
            keys,
            external,
        } = excess::find(&self.source, &target, &pending.iter().collect());
        for name in &users {
            let setting = Setting::Identity(IdentityKind::User, name.clone());
            let disabled = target.0.get(&setting).map(identity::disabled_user);
            let value = disabled.and_then(|entry| entry.canonical);
            state.allow(setting.to_string(), value.as_deref());
        }
        for name in &keys {
            let setting = Setting::Identity(IdentityKind::AccessKey, name.clone());
            state.allow(setting.to_string(), None);
        }
        // Sarsen closes the predecessor of an entry that it rejects.
        for setting in &pending {
            state.allow(setting.to_string(), target.value(setting));
        }
        state.save(context).await?;
        let mut left = identity_changes::shut_out(context, &users, &keys).await?;
        left.extend(external);
        Ok(left)
    }
}
