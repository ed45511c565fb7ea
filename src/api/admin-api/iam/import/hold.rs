//! Selects the users whom an IAM import keeps disabled until all of their entries are stored.
//!
//! A user's permissions come from several entries, each of which is a separate change. If two of
//! them allow what the other denies, no order of the changes is safe.

use std::collections::{BTreeMap, BTreeSet};

use cluster_state::{Identities, PolicyTarget, User};

use super::{Archive, Report, may_have_effect};
use crate::context::AdminContext;
use crate::iam::policies::{policy_json, policy_text};
use crate::request::split_names;

/// The entries of an archive that determine the permissions of one local user.
#[derive(Default)]
pub(super) struct Hold {
    /// Each entry's kind in the report, and its name.
    entries: BTreeSet<(&'static str, String)>,
    /// How many of them change the user's permissions.
    changes: usize,
    /// Whether a policy that the user has, or will have, may contain a Deny statement.
    has_deny: bool,
    /// Whether the archive changes the text of such a policy.
    changes_policy: bool,
}

impl Hold {
    /// Returns whether the user has either all permissions of the archive, or those from before.
    pub(super) fn is_settled(&self, name: &str, report: &Report, ctx: &AdminContext) -> bool {
        let has_failed = |(kind, name): &(&str, String)| report.has_failed(kind, name);
        if !self.entries.iter().any(has_failed) {
            return true;
        }
        let before = attachments(&ctx.state.identities, name);
        let now = ctx.cluster_state.view();
        before.is_some() && before == attachments(&now.identities, name) && !self.changes_policy
    }
}

/// Returns a user's policies, each with whether its Allow statements apply.
fn attachments(identities: &Identities, name: &str) -> Option<BTreeSet<(String, bool)>> {
    let user = identities.users.get(name)?;
    let groups = user
        .groups
        .iter()
        .filter_map(|name| identities.groups.get(name));
    let sources = groups.map(|group| (&group.policies, group.enabled));
    let all = sources
        .chain([(&user.policies, true)])
        .flat_map(|(names, is_enabled)| names.iter().map(move |name| (name.clone(), is_enabled)));
    Some(all.collect())
}

/// An archive, indexed for the lookups of each user.
struct Index<'a> {
    archive: &'a Archive,
    identities: &'a Identities,
    user_policies: BTreeMap<&'a str, BTreeSet<String>>,
    group_policies: BTreeMap<&'a str, BTreeSet<String>>,
    /// By user, the groups of the archive that list them.
    memberships: BTreeMap<&'a str, Vec<&'a String>>,
    changed_policies: BTreeSet<&'a str>,
    denying_policies: BTreeSet<&'a str>,
}

/// Returns the users who could temporarily get access that neither the deployment nor the archive
/// grants them.
pub(super) fn select(archive: &Archive, ctx: &AdminContext) -> BTreeMap<String, Hold> {
    let index = Index::new(archive, ctx);
    let users = &ctx.state.identities.users;
    let names: BTreeSet<&String> = users.keys().chain(archive.users.keys()).collect();
    let select = |name: &String| {
        let stored = users.get(name);
        // The LDAP server determines the status of its users, and a caller cannot disable itself.
        if stored.is_some_and(|user| user.login.is_some()) || name == ctx.parent_user() {
            return None;
        }
        let hold = index.describe(name, stored);
        (hold.has_deny && hold.changes > 1).then(|| (name.clone(), hold))
    };
    names.into_iter().filter_map(select).collect()
}

impl<'a> Index<'a> {
    fn new(archive: &'a Archive, ctx: &'a AdminContext) -> Self {
        let identities = &ctx.state.identities;
        let mut user_policies = BTreeMap::new();
        let mut group_policies = BTreeMap::new();
        for (target, mapping) in &archive.mappings {
            let names = split_names(&mapping.policy);
            match target {
                PolicyTarget::User(name) => user_policies.insert(name.as_str(), names),
                PolicyTarget::Group(name) => group_policies.insert(name.as_str(), names),
            };
        }
        let mut memberships = BTreeMap::<_, Vec<_>>::new();
        for (group, entry) in &archive.groups {
            for member in entry.members.iter().flatten() {
                memberships.entry(member.as_str()).or_default().push(group);
            }
        }
        let changed = archive.policies.iter().filter(|(name, policy)| {
            policy_text(identities, name).is_some_and(|text| policy_json(&text) != **policy)
        });
        let none = BTreeMap::new();
        let names = identities.policies.keys().chain(archive.policies.keys());
        let denying = names.map(String::as_str).filter(|name| {
            may_have_effect("Deny", name, &archive.policies, ctx)
                || may_have_effect("Deny", name, &none, ctx)
        });
        Self {
            archive,
            identities,
            user_policies,
            group_policies,
            memberships,
            changed_policies: changed.map(|(name, _)| name.as_str()).collect(),
            denying_policies: denying.collect(),
        }
    }

    fn describe(&self, name: &str, stored: Option<&User>) -> Hold {
        let mut hold = Hold::default();
        if let Some(entry) = self.archive.users.get(name) {
            let is_in_place = stored
                .is_some_and(|user| user.enabled && user.credential.secret_key == entry.secret_key);
            hold.changes += usize::from(!is_in_place);
        }
        let attached = stored.map(|user| &user.policies);
        let mut policies = BTreeSet::from_iter(attached.into_iter().flatten());
        if let Some(new) = self.user_policies.get(name) {
            hold.entries.insert(("userPolicies", name.to_owned()));
            hold.changes += usize::from(attached != Some(new));
            policies.extend(new);
        }
        let mut groups = BTreeSet::from_iter(stored.into_iter().flat_map(|user| &user.groups));
        for group in self.memberships.get(name).into_iter().flatten() {
            hold.changes += usize::from(groups.insert(*group));
        }
        for name in groups {
            let group = self.identities.groups.get(name);
            let attached = group.map(|group| &group.policies);
            policies.extend(attached.into_iter().flatten());
            if let Some(entry) = self.archive.groups.get(name) {
                hold.entries.insert(("groups", name.clone()));
                let is_enabled = entry.status != "disabled";
                hold.changes += usize::from(group.is_some_and(|group| group.enabled != is_enabled));
            }
            if let Some(new) = self.group_policies.get(name.as_str()) {
                hold.entries.insert(("groupPolicies", name.clone()));
                hold.changes += usize::from(attached != Some(new));
                policies.extend(new);
            }
        }
        for name in policies {
            hold.entries.insert(("policies", name.clone()));
            hold.has_deny |= self.denying_policies.contains(name.as_str());
            if self.changed_policies.contains(name.as_str()) {
                hold.changes += 1;
                hold.changes_policy = true;
            }
        }
        hold
    }
}
