//! Imports an IAM archive from [`super::export`] or from MinIO, and reports the result of each
//! entry.
//!
//! Each entry requires the same permission as the equivalent single request. Otherwise
//! `admin:ImportIAM` would grant full control.

mod hold;

use std::collections::BTreeMap;

use admin_types::iam::AddUserRequest;
use admin_types::iam_archive::{
    GroupEntry, IamImportReport, ImportFailure, ImportItem, ImportedServiceAccount, MappingEntry,
};
use auth::{Action, normalize_name};
use cluster_state::{AssignMode, Credential, IdentityChange, PolicyTarget};
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::hold::Hold;
use crate::archive::{Files, unpack};
use crate::context::{AdminContext, delegation};
use crate::iam::Realm;
use crate::iam::export::FOLDER;
use crate::iam::policies::{self, check_name};
use crate::iam::service_accounts;
use crate::iam::users::{self, check_credential};
use crate::request::{from_json, split_names};
use crate::response::{AdminResponse, empty_response, json_response};

const MAPPINGS_SKIPPED: &str = "No policies are attached while a policy with a Deny statement cannot be attached. Fix that \
     error and import again.";
const USER_HELD: &str = "The user stays disabled, because only a part of their policies and groups was imported. Fix \
     the other errors and import again, or enable the user.";

/// The response format of an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportResponse {
    /// Success, or the first error (`import-iam`).
    StatusOnly,
    /// The result of each entry (`import-iam-v2`).
    Report,
}

/// The import results, grouped by entry type.
#[derive(Default)]
struct Report {
    results: IamImportReport,
    first_error: Option<S3Error>,
}

impl Report {
    fn has_failed(&self, kind: &str, name: &str) -> bool {
        let failed = self.results.failed.get(kind);
        failed.is_some_and(|failed| failed.iter().any(|item| item.name == name))
    }

    /// Records the result of importing `item`.
    fn record(&mut self, kind: &str, item: ImportItem, result: Result<(), S3Error>) {
        let Err(error) = result else {
            let added = self.results.added.entry(kind.to_owned());
            added.or_default().push(item);
            return;
        };
        let name = match item {
            ImportItem::Name(name) => name,
            ImportItem::Mapping(mapping) => mapping.into_keys().next().unwrap_or_default(),
        };
        let message = error.message.to_string();
        let failed = self.results.failed.entry(kind.to_owned());
        failed.or_default().push(ImportFailure { name, message });
        self.first_error.get_or_insert(error);
    }
}

fn mapping_item(name: &str, mapping: &MappingEntry) -> ImportItem {
    ImportItem::Mapping([(name.to_owned(), split_names(&mapping.policy))].into())
}

/// The entries that determine the permissions of users.
struct Archive {
    policies: BTreeMap<String, Value>,
    users: BTreeMap<String, AddUserRequest>,
    groups: BTreeMap<String, GroupEntry>,
    mappings: Vec<(PolicyTarget, MappingEntry)>,
}

/// Imports an archive. Existing entries with the same name are replaced.
pub(crate) async fn import_iam(
    format: ImportResponse,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let files = unpack(&ctx.body)?;
    let mut report = Report::default();
    // Only LDAP mappings apply. Other STS users get their policies from their tokens, and MinIO's
    // names for them have no meaning here.
    let (ldap_users, unsupported) = parse_file::<MappingEntry>(&files, "stsuser_mappings")?
        .into_iter()
        .partition::<BTreeMap<_, _>, _>(|(name, _)| Realm::Ldap.contains(name));
    let users = parse_file(&files, "user_mappings")?
        .into_iter()
        .chain(ldap_users);
    let groups = parse_file(&files, "group_mappings")?.into_iter();
    let users = users.map(|(name, mapping)| (PolicyTarget::User(normalize_name(&name)), mapping));
    let groups =
        groups.map(|(name, mapping)| (PolicyTarget::Group(normalize_name(&name)), mapping));
    let archive = Archive {
        mappings: users.chain(groups).collect(),
        policies: parse_file(&files, "policies")?,
        users: parse_file(&files, "users")?,
        groups: parse_file(&files, "groups")?,
    };
    let keys = parse_file::<ImportedServiceAccount>(&files, "svcaccts")?;
    let holds = hold::select(&archive, ctx);
    start_holds(&holds, ctx).await?;
    for (name, policy) in &archive.policies {
        let result = self::import_policy(name, policy, ctx).await;
        report.record("policies", ImportItem::Name(name.clone()), result);
    }
    for (name, new) in &archive.users {
        let result = import_user(name, new, holds.contains_key(name), ctx).await;
        report.record("users", ImportItem::Name(name.clone()), result);
    }
    for (name, entry) in archive.groups {
        let result = import_group(&name, entry, ctx).await;
        report.record("groups", ImportItem::Name(name), result);
    }
    for (name, key) in keys {
        let result = self::import_service_account(&name, key, ctx).await;
        report.record("serviceAccounts", ImportItem::Name(name), result);
    }
    assign_all(archive.mappings, &archive.policies, &mut report, ctx).await;
    end_holds(&holds, &archive.users, &mut report, ctx).await;
    let unsupported: Vec<ImportItem> = unsupported
        .into_iter()
        .map(|(name, mapping)| mapping_item(&name, &mapping))
        .collect();
    if !unsupported.is_empty() {
        let skipped = &mut report.results.skipped;
        skipped.insert("stsPolicies".to_owned(), unsupported);
    }
    match (format, report.first_error.take()) {
        (ImportResponse::StatusOnly, Some(error)) => Err(error),
        (ImportResponse::StatusOnly, None) => Ok(empty_response()),
        (ImportResponse::Report, _) => json_response(&report.results),
    }
}

/// Parses a file of the archive into entries by name. A missing file counts as empty.
fn parse_file<T: DeserializeOwned>(
    files: &Files,
    name: &str,
) -> Result<BTreeMap<String, T>, S3Error> {
    match files.get(&format!("{FOLDER}{name}.json")) {
        Some(file) => Ok(from_json::<Option<_>>(file)?.unwrap_or_default()),
        None => Ok(BTreeMap::new()),
    }
}

/// Attaches the policies, those with Deny statements first, and attaches no more once one of those
/// fails.
///
/// Without the Deny statements, the Allow statements would grant more than on the source.
async fn assign_all(
    mappings: Vec<(PolicyTarget, MappingEntry)>,
    policies: &BTreeMap<String, Value>,
    report: &mut Report,
    ctx: &AdminContext,
) {
    let has_effect = |effect, mapping: &MappingEntry| {
        split_names(&mapping.policy)
            .iter()
            .any(|name| may_have_effect(effect, name, policies, ctx))
    };
    let (mut denying, others): (Vec<_>, Vec<_>) = mappings
        .into_iter()
        .partition(|(_, mapping)| has_effect("Deny", mapping));
    // Deny-only mappings go first, because a crash can interrupt the import at any point.
    denying.sort_by_cached_key(|(_, mapping)| has_effect("Allow", mapping));
    let mut is_safe = denying
        .iter()
        .all(|(target, mapping)| can_assign(target, mapping, report, ctx));
    let all = denying
        .into_iter()
        .map(|item| (item, true))
        .chain(others.into_iter().map(|item| (item, false)));
    for ((target, mapping), is_denying) in all {
        let (kind, item) = match &target {
            PolicyTarget::User(name) => ("userPolicies", mapping_item(name, &mapping)),
            PolicyTarget::Group(name) => ("groupPolicies", mapping_item(name, &mapping)),
        };
        let result = if is_safe {
            assign(target, &mapping, ctx).await
        } else {
            Err(S3Error::new(
                ErrorCode::XMinioIAMActionNotAllowed,
                MAPPINGS_SKIPPED,
            ))
        };
        is_safe &= result.is_ok() || !is_denying;
        report.record(kind, item, result);
    }
}

/// Returns whether a policy may have a statement with `effect`. The archive's version takes
/// precedence over the stored one.
fn may_have_effect(
    effect: &str,
    name: &str,
    archive: &BTreeMap<String, Value>,
    ctx: &AdminContext,
) -> bool {
    let stored = || {
        policies::policy_text(&ctx.state.identities, name)
            .map(|text| policies::policy_json(&text).to_string())
    };
    let text = archive.get(name).map(Value::to_string).or_else(stored);
    text.is_some_and(|text| text.contains(&format!("\"{effect}\"")))
}

/// Returns whether the policies and the group that a mapping refers to were imported.
fn can_assign(
    target: &PolicyTarget,
    mapping: &MappingEntry,
    report: &Report,
    ctx: &AdminContext,
) -> bool {
    let state = ctx.cluster_state.view();
    let exists = |name: &String| {
        !report.has_failed("policies", name)
            && policies::policy_text(&state.identities, name).is_some()
    };
    split_names(&mapping.policy).iter().all(exists)
        && !matches!(target, PolicyTarget::Group(name) if report.has_failed("groups", name))
}

async fn assign(
    target: PolicyTarget,
    mapping: &MappingEntry,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    ctx.authorize(Action::AttachUserOrGroupPolicy)?;
    policies::assign(
        target,
        AssignMode::Replace,
        split_names(&mapping.policy),
        ctx,
    )
    .await
}

async fn import_policy(name: &str, policy: &Value, ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::CreatePolicy)?;
    policies::put(name.to_owned(), policy.to_string(), ctx).await
}

async fn import_user(
    name: &str,
    new: &AddUserRequest,
    is_held: bool,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    ctx.authorize(Action::CreateUser)?;
    let credential = Credential {
        access_key: name.to_owned(),
        secret_key: new.secret_key.clone(),
    };
    check_credential(&credential)?;
    users::set(credential, new.status != "disabled" && !is_held, ctx).await
}

async fn set_enabled(name: &str, enabled: bool, ctx: &AdminContext) -> Result<(), S3Error> {
    let name = name.to_owned();
    ctx.change_iam(IdentityChange::EnableUser { name, enabled })
        .await
}

/// Disables the held users that are enabled.
async fn start_holds(holds: &BTreeMap<String, Hold>, ctx: &AdminContext) -> Result<(), S3Error> {
    let users = &ctx.state.identities.users;
    let is_enabled = |name: &&String| users.get(name).is_some_and(|user| user.enabled);
    for name in Vec::from_iter(holds.keys().filter(is_enabled)) {
        ctx.authorize(Action::DisableUser)?;
        ctx.authorize(Action::EnableUser)?;
        delegation::check_may_grant(ctx)?;
        set_enabled(name, false, ctx).await?;
    }
    Ok(())
}

/// Gives each held user the status in the archive, or else the one from before.
async fn end_holds(
    holds: &BTreeMap<String, Hold>,
    users: &BTreeMap<String, AddUserRequest>,
    report: &mut Report,
    ctx: &AdminContext,
) {
    for (name, hold) in holds {
        let entry = users
            .get(name)
            .filter(|_| !report.has_failed("users", name));
        let was_enabled = ctx
            .state
            .identities
            .users
            .get(name)
            .is_some_and(|user| user.enabled);
        let result = match entry {
            _ if !entry.map_or(was_enabled, |entry| entry.status != "disabled") => continue,
            _ if !hold.is_settled(name, report, ctx) => Err(S3Error::new(
                ErrorCode::XMinioIAMActionNotAllowed,
                USER_HELD,
            )),
            Some(entry) => import_user(name, entry, false, ctx).await,
            None => set_enabled(name, true, ctx).await,
        };
        if result.is_err() {
            report.record("users", ImportItem::Name(name.clone()), result);
        }
    }
}

async fn import_group(name: &str, entry: GroupEntry, ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::AddUserToGroup)?;
    ctx.authorize(match entry.status.as_str() {
        "disabled" => Action::DisableGroup,
        _ => Action::EnableGroup,
    })?;
    check_name(name)?;
    let group = name.to_owned();
    let users = entry.members.unwrap_or_default();
    ctx.change_iam(IdentityChange::AddGroupMembers { group, users })
        .await?;
    let name = name.to_owned();
    let enabled = entry.status != "disabled";
    ctx.change_iam(IdentityChange::EnableGroup { name, enabled })
        .await
}

async fn import_service_account(
    name: &str,
    entry: ImportedServiceAccount,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let credential = Credential {
        access_key: name.to_owned(),
        secret_key: entry.secret_key,
    };
    let mut key = service_accounts::new_account(credential, None);
    service_accounts::apply_attributes(entry.attributes, &mut key, ctx.now.as_millis())?;
    for action in [Action::CreateServiceAccount, Action::UpdateServiceAccount] {
        service_accounts::authorize_with_lifetime(action, &key, false, ctx)?;
    }
    check_credential(&key.credential)?;
    // An unknown parent is an error. Falling back to root could widen the account's access.
    key.owner = if Realm::Ldap.contains(&entry.parent) {
        let user = ctx.sync_ldap_user(&entry.parent).await?;
        Some(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?)
    } else {
        Some(entry.parent).filter(|owner| owner != ctx.root_access_key())
    };
    let existing = ctx.state.identities.service_accounts.get(name);
    delegation::check_key(existing, &key, ctx)?;
    let key = Box::new(key);
    let replaces = existing.map(|existing| existing.revision);
    ctx.change_iam(IdentityChange::SetServiceAccount { key, replaces })
        .await
}
