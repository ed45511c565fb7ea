//! Exports the identities, and imports an archive of Sarsen or MinIO with a result for each entry.
//!
//! A user's rights come from several entries, so an import tries all of them on a draft of the
//! state, and then commits them together. If a rejected entry could have restricted someone, it
//! commits only what takes access away.

mod commit;
mod entry;

use std::collections::BTreeMap;

use admin_types::iam_archive::{
    IamImportReport, ImportFailure, ImportItem, ImportedServiceAccount, MappingEntry, REVOCATIONS,
    SHARE_LINKS, archive_path,
};
use admin_types::links::LINK_ACCOUNT_NAME;
use admin_types::routes;
use admin_types::routes::parameters::{Realm, split_names};
use auth::{Identity, Statements, normalize_name};
use cluster_state::{
    Command, IdentityChange, Limits, PolicyTarget, Principal, ProposeError, State,
};
use iam::{RootKeys, export_identities, map_propose_error};
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::entry::{Entry, Subject};
use crate::archive::{Files, pack, unpack};
use crate::context::AdminContext;
use crate::context::delegation::CredentialLimits;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::policies::policy_text;
use crate::iam::realm_of;
use crate::request::from_json;
use crate::response::{AdminResponse, zip_response};

const SKIPPED: &str = "The entry was skipped, because a rejected one may restrict the access that \
    it grants. Correct that entry, and import again.";

impl Handler for routes::ExportIam {
    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        access.is_denied |= CredentialLimits::of(caller.identity, caller.state).is_limited();
    }

    /// Exports the identities. Root's access keys are shown only to root and to its own sessions
    /// and service accounts, which backup jobs use.
    async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
        let root_keys = match ctx.requester.identity() {
            Identity::Root(_) => RootKeys::Included,
            _ => RootKeys::Omitted,
        };
        Ok(zip_response(pack(export_identities(
            &ctx.state, root_keys,
        ))?))
    }
}

impl Handler for routes::ImportIam {
    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let (_, first_error) = import(ctx).await?;
        first_error.map_or(Ok(()), Err)
    }
}

impl Handler for routes::ImportIamWithReport {
    async fn handle(self, ctx: &AdminContext) -> Result<IamImportReport, S3Error> {
        Ok(import(ctx).await?.0)
    }
}

/// Imports an archive, and returns the report and the first error in it. Existing entries with the
/// same name are replaced.
async fn import(ctx: &AdminContext) -> Result<(IamImportReport, Option<S3Error>), S3Error> {
    let files = unpack(&ctx.body)?;
    let policies = parse_file(&files, "policies")?;
    let mut report = IamImportReport::default();
    let mut entries = read_entries(&files, &policies, &mut report, ctx).await?;
    let before = ctx.cluster_state.view();
    let mut draft = Draft {
        state: State::clone(&before),
        changes: Vec::new(),
        principal: ctx.requester.principal(&ctx.state),
        limits: ctx.cluster_state.limits(),
    };
    // The archive's version of a policy takes precedence.
    let may_deny = |name: &String| {
        let text = policies.get(name).map(Value::to_string);
        let stored = || Some(policy_text(&before.identities, name)?.into_owned());
        Statements::of(&text.or_else(stored).unwrap_or_default()).has_deny()
    };
    let mut unresolved = Vec::new();
    for entry in &mut entries {
        ctx.requester.yield_if_busy().await;
        if !draft.add(entry, &may_deny, ctx) {
            unresolved.push(&*entry);
        }
    }
    let is_needed = |entry: &&Entry| entry.may_restrict(&draft.state.identities, &may_deny);
    let outcome = if unresolved.iter().any(is_needed) {
        Err(S3Error::new(ErrorCode::XMinioIAMActionNotAllowed, SKIPPED))
    } else {
        let after = &draft.state.identities;
        commit::commit(draft.changes, &entries, &before.identities, after, ctx).await
    };
    if let Err(error) = &outcome {
        if error.code == ErrorCode::ServiceUnavailable {
            return Err(error.clone());
        }
        let restrictions = Vec::from_iter(entries.iter().flat_map(|entry| entry.restrictions(ctx)));
        for change in restrictions {
            // The report names the entry as failed either way.
            let _ = ctx.change_iam(change).await;
        }
    }
    let first_error = entries.iter().find_map(|entry| entry.changes.clone().err());
    for entry in entries {
        record(&mut report, entry, outcome.as_ref().err());
    }
    Ok((report, first_error.or(outcome.err())))
}

/// Parses a file of the archive. A missing file counts as empty.
fn parse_file<T: DeserializeOwned + Default>(files: &Files, name: &str) -> Result<T, S3Error> {
    match files.get(&archive_path(name)) {
        Some(file) => Ok(from_json::<Option<_>>(file)?.unwrap_or_default()),
        None => Ok(T::default()),
    }
}

/// Checks each entry on its own, and adds those that do not apply here to `report`. An entry
/// follows those that it refers to.
async fn read_entries(
    files: &Files,
    policies: &BTreeMap<String, Value>,
    report: &mut IamImportReport,
    ctx: &AdminContext,
) -> Result<Vec<Entry>, S3Error> {
    type Named<T> = BTreeMap<String, T>;
    let mut skip = |kind: &str, item| {
        report
            .skipped
            .entry(kind.to_owned())
            .or_default()
            .push(item)
    };
    let mut mappings = Vec::new();
    for file in ["user_mappings", "stsuser_mappings", "group_mappings"] {
        for (name, mapping) in parse_file::<Named<MappingEntry>>(files, file)? {
            match file {
                "group_mappings" => {
                    mappings.push((PolicyTarget::Group(normalize_name(&name)), mapping))
                }
                // Other STS users get their policies from their tokens, and MinIO's names for them
                // have no meaning here.
                "stsuser_mappings" if realm_of(&name) != Realm::Ldap => {
                    let item = ImportItem::Mapping([(name, split_names(&mapping.policy))].into());
                    skip("stsPolicies", item);
                }
                _ => mappings.push((PolicyTarget::User(normalize_name(&name)), mapping)),
            }
        }
    }
    let keys: Named<ImportedServiceAccount> = parse_file(files, "svcaccts")?;
    // A link would open whatever bucket has its name now.
    let (links, keys): (Named<_>, Named<_>) = keys
        .into_iter()
        .partition(|(_, key)| key.attributes.name.as_deref() == Some(LINK_ACCOUNT_NAME));
    let listed: Named<Value> = parse_file(files, SHARE_LINKS)?;
    for name in links.into_keys().chain(listed.into_keys()) {
        skip("serviceAccounts", ImportItem::Name(name));
    }
    let users: Named<_> = parse_file(files, "users")?;
    let groups: Named<_> = parse_file(files, "groups")?;
    let revocations: Vec<IdentityChange> = parse_file(files, REVOCATIONS)?;
    let mut entries = Vec::new();
    entries.extend((!revocations.is_empty()).then(|| Entry::revocations(revocations, ctx)));
    for (name, document) in policies {
        ctx.requester.yield_if_busy().await;
        entries.push(Entry::policy(name, document, ctx));
    }
    for (name, user) in &users {
        ctx.requester.yield_if_busy().await;
        entries.push(Entry::user(name, user, ctx));
    }
    let attached: Named<MappingEntry> = parse_file(files, "group_mappings")?;
    for (name, group) in groups {
        let attached = attached.get(&name).map(|entry| split_names(&entry.policy));
        entries.push(Entry::group(name, group, attached.unwrap_or_default(), ctx));
    }
    for (target, mapping) in mappings {
        ctx.requester.yield_if_busy().await;
        entries.push(Entry::mapping(target, mapping, ctx).await);
    }
    for (name, key) in keys {
        ctx.requester.yield_if_busy().await;
        entries.push(Entry::key(name, key, ctx).await);
    }
    Ok(entries)
}

/// The state that the entries lead to, and the changes that do so.
struct Draft {
    state: State,
    changes: Vec<IdentityChange>,
    principal: Principal,
    limits: Limits,
}

impl Draft {
    /// Adds the changes, unless the cluster state would reject one of them.
    fn try_apply(&mut self, changes: Vec<IdentityChange>, now_ms: u64) -> Result<(), S3Error> {
        let mut state = self.state.clone();
        for change in changes.iter().cloned() {
            let command = Command::Limited {
                principal: self.principal.clone(),
                limits: self.limits,
                command: Box::new(Command::Identity { change, now_ms }),
            };
            let applied = state.apply(0, &command);
            applied.map_err(|cause| map_propose_error(&ProposeError::Rejected(cause)))?;
        }
        self.state = state;
        self.changes.extend(changes);
        Ok(())
    }

    /// Adds an entry, or else a substitute that grants no more. Returns whether either succeeded.
    fn add(
        &mut self,
        entry: &mut Entry,
        may_deny: &(dyn Fn(&String) -> bool + Sync),
        ctx: &AdminContext,
    ) -> bool {
        let now_ms = ctx.now.as_millis();
        let Ok(changes) = entry.changes.clone() else {
            return self.close(entry, ctx);
        };
        let Err(error) = self.try_apply(changes.clone(), now_ms) else {
            return true;
        };
        // A member or an Allow that is missing takes nothing from the rest of the entry.
        let identities = &self.state.identities;
        let mut rest = changes;
        for change in &mut rest {
            match change {
                IdentityChange::AddGroupMembers { users, .. } => {
                    users.retain(|name| identities.users.contains_key(name));
                }
                IdentityChange::AssignPolicies { policies, .. } => {
                    policies
                        .retain(|name| policy_text(identities, name).is_some() || may_deny(name));
                }
                _ => {}
            }
        }
        entry.changes = Err(error);
        self.try_apply(rest, now_ms).is_ok() || self.close(entry, ctx)
    }

    /// Ends the access that the predecessor of a rejected policy, user or key grants.
    fn close(&mut self, entry: &Entry, ctx: &AdminContext) -> bool {
        let restrictions = entry.restrictions(ctx);
        !restrictions.is_empty() && self.try_apply(restrictions, ctx.now.as_millis()).is_ok()
    }
}

/// Adds the result of an entry to the report. `failure` is why the changes were not committed.
fn record(report: &mut IamImportReport, entry: Entry, failure: Option<&S3Error>) {
    let (kind, name) = entry.subject.describe();
    let (kind, name) = (kind.to_owned(), name.to_owned());
    let error = match &entry.changes {
        Ok(changes) => failure.filter(|_| !changes.is_empty()),
        Err(error) => Some(error),
    };
    if let Some(error) = error {
        let message = error.message.to_string();
        let failed = report.failed.entry(kind).or_default();
        return failed.push(ImportFailure { name, message });
    }
    let item = match entry.subject {
        Subject::Mapping(_, policies) => ImportItem::Mapping([(name, policies)].into()),
        _ => ImportItem::Name(name),
    };
    report.added.entry(kind).or_default().push(item);
}
