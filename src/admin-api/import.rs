//! Takes in what [`crate::export`] gives out, here or on a MinIO: one by one, and says of each what became of it.
//! Each entry takes the permit that its own request would: else whoever may import may do everything.

use std::collections::{BTreeMap, BTreeSet};

use auth::Action;
use cluster_state::{AssignMode, Credential, IdentityChange, PolicyTarget};
use s3_types::{ErrorCode, S3Error};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::archive::{Files, unpack};
use crate::context::{AdminContext, AdminResponse, empty_response, from_json, json_response};
use crate::delegation;
use crate::export::FOLDER;
use crate::op::{Realm, normalize_name, split_names};
use crate::policies::{self, check_name};
use crate::service_accounts::{self, Attributes};
use crate::users::{self, NewUser, check_credential};

const MAPPINGS_SKIPPED: &str = "Nobody gets policies while one that denies something cannot be given. Mend that, and import again.";

/// How clients want to hear what became of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportResponse {
    /// Whether all of it was taken in.
    StatusOnly,
    /// What was, and what was not.
    Report,
}

/// By kind, what was taken in and what was not.
#[derive(Default, Serialize)]
struct Report {
    added: BTreeMap<&'static str, Vec<Value>>,
    skipped: BTreeMap<&'static str, Vec<Value>>,
    failed: BTreeMap<&'static str, Vec<Value>>,
    #[serde(skip)]
    first_error: Option<S3Error>,
}

impl Report {
    fn has_failed(&self, kind: &str, name: &str) -> bool {
        self.failed
            .get(kind)
            .is_some_and(|failed| failed.iter().any(|item| item["name"] == name))
    }

    /// Notes what became of something, which `entry` names.
    fn record(&mut self, kind: &'static str, entry: Value, result: Result<(), S3Error>) {
        let Err(error) = result else {
            self.added.entry(kind).or_default().push(entry);
            return;
        };
        // Policies of somebody are entered under the name.
        let name = entry.as_object().and_then(|mapping| mapping.keys().next());
        let name = name.map(String::as_str).or(entry.as_str());
        let failed = json!({ "name": name, "message": error.message });
        self.failed.entry(kind).or_default().push(failed);
        self.first_error.get_or_insert(error);
    }
}

#[derive(Deserialize)]
pub(crate) struct GroupEntry {
    #[serde(default)]
    status: String,
    #[serde(default)]
    members: Option<BTreeSet<String>>,
}

#[derive(Deserialize)]
pub(crate) struct Mapping {
    policy: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServiceAccountEntry {
    parent: String,
    secret_key: String,
    #[serde(flatten)]
    attributes: Attributes,
}

/// Takes in an archive. What is there already by the same name is replaced.
pub(crate) async fn import_iam(
    format: ImportResponse,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    let files = unpack(&ctx.body)?;
    let mut report = Report::default();
    // Whoever signs in with tokens has policies by these: what they are called is not known here.
    let (ldap_users, unsupported) = parse_file::<Mapping>(&files, "stsuser_mappings")?
        .into_iter()
        .partition::<BTreeMap<_, _>, _>(|(name, _)| Realm::Ldap.contains(name));
    let users = parse_file(&files, "user_mappings")?
        .into_iter()
        .chain(ldap_users);
    let groups = parse_file(&files, "group_mappings")?.into_iter();
    let users = users.map(|(name, mapping)| (PolicyTarget::User(normalize_name(&name)), mapping));
    let groups =
        groups.map(|(name, mapping)| (PolicyTarget::Group(normalize_name(&name)), mapping));
    let mappings = users.chain(groups).collect();
    let policies = parse_file::<Value>(&files, "policies")?;
    for (name, policy) in &policies {
        let result = self::import_policy(name, policy, ctx).await;
        report.record("policies", name.as_str().into(), result);
    }
    for (name, new) in parse_file::<NewUser>(&files, "users")? {
        let result = import_user(&name, new, ctx).await;
        report.record("users", name.into(), result);
    }
    for (name, entry) in parse_file::<GroupEntry>(&files, "groups")? {
        let result = import_group(&name, entry, ctx).await;
        report.record("groups", name.into(), result);
    }
    for (name, key) in parse_file::<ServiceAccountEntry>(&files, "svcaccts")? {
        let result = self::import_service_account(&name, key, ctx).await;
        report.record("serviceAccounts", name.into(), result);
    }
    assign_all(mappings, &policies, &mut report, ctx).await;
    let unsupported: Vec<Value> = unsupported
        .into_iter()
        .map(|(name, mapping)| json!({ name: split_names(&mapping.policy) }))
        .collect();
    if !unsupported.is_empty() {
        report.skipped.insert("stsPolicies", unsupported);
    }
    match (format, report.first_error.take()) {
        (ImportResponse::StatusOnly, Some(error)) => Err(error),
        (ImportResponse::StatusOnly, None) => Ok(empty_response()),
        (ImportResponse::Report, _) => json_response(&report),
    }
}

/// What a file of the archive says of each name. One that is not there says nothing.
fn parse_file<T: DeserializeOwned>(
    files: &Files,
    name: &str,
) -> Result<BTreeMap<String, T>, S3Error> {
    match files.get(&format!("{FOLDER}{name}.json")) {
        Some(file) => Ok(from_json::<Option<_>>(file)?.unwrap_or_default()),
        None => Ok(BTreeMap::new()),
    }
}

/// Gives everybody their policies, or nobody: without what denies, that which allows would allow more than it did there.
async fn assign_all(
    mappings: Vec<(PolicyTarget, Mapping)>,
    policies: &BTreeMap<String, Value>,
    report: &mut Report,
    ctx: &AdminContext,
) {
    let has_effect = |effect, mapping: &Mapping| {
        split_names(&mapping.policy)
            .iter()
            .any(|name| may_have_effect(effect, name, policies, ctx))
    };
    let (mut denying, others): (Vec<_>, Vec<_>) = mappings
        .into_iter()
        .partition(|(_, mapping)| has_effect("Deny", mapping));
    // A crash may end this anywhere.
    denying.sort_by_cached_key(|(_, mapping)| has_effect("Allow", mapping));
    let mut is_safe = denying
        .iter()
        .all(|(target, mapping)| can_assign(target, mapping, report, ctx));
    let all = denying
        .into_iter()
        .map(|item| (item, true))
        .chain(others.into_iter().map(|item| (item, false)));
    for ((target, mapping), is_denying) in all {
        let (kind, entry) = match &target {
            PolicyTarget::User(name) => (
                "userPolicies",
                json!({ name: split_names(&mapping.policy) }),
            ),
            PolicyTarget::Group(name) => (
                "groupPolicies",
                json!({ name: split_names(&mapping.policy) }),
            ),
        };
        let result = match is_safe {
            true => assign(target, &mapping, ctx).await,
            false => Err(S3Error::new(
                ErrorCode::XMinioIAMActionNotAllowed,
                MAPPINGS_SKIPPED,
            )),
        };
        is_safe &= result.is_ok() || !is_denying;
        report.record(kind, entry, result);
    }
}

/// Whether a policy of the archive, or else of this deployment, may have a statement with this effect.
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

/// Whether all was taken in that it takes to give somebody these policies.
fn can_assign(
    target: &PolicyTarget,
    mapping: &Mapping,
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
    mapping: &Mapping,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    ctx.authorize(Action::AttachUserOrGroupPolicy)?;
    let (assignment, policies) = (AssignMode::Replace, split_names(&mapping.policy));
    ctx.change_iam(IdentityChange::AssignPolicies {
        target,
        mode: assignment,
        policies,
    })
    .await
}

async fn import_policy(name: &str, policy: &Value, ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::CreatePolicy)?;
    policies::put(name.to_owned(), policy.to_string(), ctx).await
}

async fn import_user(name: &str, new: NewUser, ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::CreateUser)?;
    let credential = Credential {
        access_key: name.to_owned(),
        secret_key: new.secret_key,
    };
    check_credential(&credential)?;
    users::set(credential, new.status != "disabled", ctx).await
}

async fn import_group(name: &str, entry: GroupEntry, ctx: &AdminContext) -> Result<(), S3Error> {
    ctx.authorize(Action::AddUserToGroup)?;
    ctx.authorize(match entry.status.as_str() {
        "disabled" => Action::DisableGroup,
        _ => Action::EnableGroup,
    })?;
    check_name(name)?;
    let (group, users) = (name.to_owned(), entry.members.unwrap_or_default());
    ctx.change_iam(IdentityChange::AddGroupMembers { group, users })
        .await?;
    let (name, enabled) = (name.to_owned(), entry.status != "disabled");
    ctx.change_iam(IdentityChange::EnableGroup { name, enabled })
        .await
}

async fn import_service_account(
    name: &str,
    entry: ServiceAccountEntry,
    ctx: &AdminContext,
) -> Result<(), S3Error> {
    let credential = Credential {
        access_key: name.to_owned(),
        secret_key: entry.secret_key,
    };
    let mut key = service_accounts::new_account(credential, None);
    entry.attributes.apply_to(&mut key, ctx.now.as_millis())?;
    for action in [Action::CreateServiceAccount, Action::UpdateServiceAccount] {
        service_accounts::authorize_with_lifetime(action, &key, false, ctx)?;
    }
    check_credential(&key.credential)?;
    // Whose parent is not known here stays out: it may have been less than root there.
    key.owner = match Realm::Ldap.contains(&entry.parent) {
        true => {
            let user = ctx.sync_ldap_user(&entry.parent).await?;
            Some(user.ok_or(ErrorCode::XMinioAdminNoSuchUser)?)
        }
        false => Some(entry.parent).filter(|owner| owner != ctx.root_access_key()),
    };
    let existing = ctx.state.identities.service_accounts.get(name);
    delegation::check_key(existing, &key, ctx)?;
    let (key, replaces) = (Box::new(key), existing.map(|existing| existing.revision));
    ctx.change_iam(IdentityChange::SetServiceAccount { key, replaces })
        .await
}
