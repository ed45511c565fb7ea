//! Listing and revocation of STS sessions (decision 0016).

use std::collections::BTreeMap;

use admin_types::access_keys::{AccessKeyInfo, OidcProviderKeys, OidcUserKeys, UserKeys};
use admin_types::routes;
use admin_types::routes::parameters::{KeyTypes, Realm, SessionRealm, invalid_argument};
use auth::{Action, Owner, Session, normalize_name};
use cluster_state::{FormatLevel, IdentityChange, RevocationTarget};
use futures_util::future::join_all;
use s3_types::{ErrorCode, S3Error};
use server_node::local_node::LocalNode;
use settings::DEFAULT_TARGET;
use sts::REVOKE_TYPE_LEN_MAX;
use types::NodeId;

use crate::cluster::ClusterAdmin;
use crate::cluster::calls::{NodeHandler, PEER_TIMEOUT};
use crate::context::AdminContext;
use crate::handler::Handler;
use crate::handler::access::{Access, Caller};
use crate::iam::account::merged_policy;
use crate::iam::realm_of;
use crate::iam::service_accounts::{accounts_of_user, listing_action};
use crate::response::format_time;

/// Maximum length of a user name including its provider prefix, in bytes.
const USER_LEN_MAX: usize = 512;

/// Selects the sessions to revoke.
enum Revocation {
    /// The sessions with the same owner and revoke type as the calling session (a logout).
    OwnType,
    /// The sessions of a user (`None`: the caller) with a revoke type (`None`: all).
    User(Option<String>, Option<String>),
    /// The sessions of a federated user (`None`: all) with a revoke type (`None`: all). The name
    /// may have a provider prefix, as in `openid-staff=ann`.
    FederatedUser(Option<String>, Option<String>),
}

impl Revocation {
    fn of(request: &routes::RevokeSessions) -> Result<Self, S3Error> {
        let (user, kind) = (request.user.clone(), request.revoke_type.clone());
        let is_all = request.all_types;
        let is_long =
            |text: &Option<String>, max| text.as_ref().is_some_and(|text| text.len() > max);
        Ok(match (&user, &kind) {
            (None, None) if !is_all => Self::OwnType,
            _ if is_all == kind.is_some() => {
                return Err(invalid_argument(
                    "Give either tokenRevokeType or fullRevoke=true.",
                ));
            }
            _ if is_long(&user, USER_LEN_MAX) || is_long(&kind, REVOKE_TYPE_LEN_MAX) => {
                return Err(invalid_argument("The name is too long."));
            }
            (_, Some(kind)) if kind.contains(char::is_control) => {
                return Err(invalid_argument(
                    "tokenRevokeType must not contain control characters.",
                ));
            }
            _ if request.realm == SessionRealm::Openid => Self::FederatedUser(user, kind),
            _ => Self::User(user.as_deref().map(normalize_name), kind),
        })
    }
}

impl Handler for routes::RevokeSessions {
    fn validate(&self) -> Result<(), S3Error> {
        Revocation::of(self).map(drop)
    }

    fn refine(&self, caller: &Caller<'_>, access: &mut Access) {
        match Revocation::of(self) {
            Ok(Revocation::OwnType) => {
                // Any session may revoke itself.
                access.is_self_service = !caller.is_service_account();
                if caller.is_console {
                    // A user who may sign in may sign out, even if a policy denies all admin
                    // actions.
                    access.any_of.push(Action::AssumeRole);
                }
            }
            Ok(Revocation::User(user, _)) => {
                access.is_self_service = caller.is_user(user.as_deref().unwrap_or(caller.account));
            }
            Ok(Revocation::FederatedUser(..)) | Err(_) => {}
        }
    }

    async fn handle(self, ctx: &AdminContext) -> Result<(), S3Error> {
        let revocation = Revocation::of(&self)?;
        let session = ctx.requester.identity().session();
        let target_of = |user: Option<String>| match (&user, session.map(|session| &session.owner))
        {
            (None, Some(Owner::Federated(name, _))) => RevocationTarget::Federated(name.clone()),
            _ => match user
                .as_deref()
                .map_or(ctx.parent_user(), |user| ctx.resolve_user_name(user))
            {
                root if root == ctx.root_access_key() => RevocationTarget::Root,
                user => RevocationTarget::User(user.to_owned()),
            },
        };
        let is_sign_out = ctx.is_console && matches!(revocation, Revocation::OwnType);
        let single = session.filter(|_| is_sign_out && ctx.state.format_level >= FormatLevel::V10);
        let (subject, kind) = match revocation {
            Revocation::OwnType => {
                let kind = session.and_then(|session| session.revoke_type.clone());
                (
                    Some(target_of(None)),
                    Some(kind.ok_or_else(|| {
                        invalid_argument(
                            "The request is not signed by a session with a TokenRevokeType.",
                        )
                    })?),
                )
            }
            Revocation::User(user, kind) => (Some(target_of(user)), kind),
            Revocation::FederatedUser(name, kind) => (name.map(RevocationTarget::Federated), kind),
        };
        ctx.change_iam(match (subject, kind) {
            (Some(owner), Some(kind)) => match single {
                Some(session) => IdentityChange::RevokeSession {
                    owner,
                    kind,
                    access_key: session.access_key.clone(),
                    expires_ms: session.expires_ms,
                },
                None => IdentityChange::RevokeSessionsOfKind { owner, kind },
            },
            (Some(RevocationTarget::Root), None) => IdentityChange::RevokeSessions { owner: None },
            (Some(RevocationTarget::User(name)), None) => {
                IdentityChange::RevokeSessions { owner: Some(name) }
            }
            (Some(RevocationTarget::Federated(name)), None) => {
                IdentityChange::RevokeFederatedSessions { name: Some(name) }
            }
            (None, None) => IdentityChange::RevokeFederatedSessions { name: None },
            (None, Some(_)) => return Err(invalid_argument("tokenRevokeType requires a user.")),
        })
        .await
    }
}

/// Returns a page of sessions after an access key. The last page is empty.
impl NodeHandler for routes::GetSession {
    type Input = (String, Option<String>);
    type Output = Vec<Session>;

    async fn execute((after, only): Self::Input, node: &LocalNode) -> Result<Self::Output, String> {
        Ok(node.sessions(&after, only.as_deref()))
    }
}

/// Lists one node's sessions. If a request fails, returns the pages received so far.
async fn sessions_of(node: NodeId, only: Option<&str>, admin: &ClusterAdmin) -> Vec<Session> {
    let mut all: Vec<Session> = Vec::new();
    loop {
        let after = all
            .last()
            .map_or_else(String::new, |last| last.access_key.clone());
        let page =
            admin.ask::<routes::GetSession>(node, (after, only.map(str::to_owned)), PEER_TIMEOUT);
        match page.await {
            Ok(page) if !page.is_empty() => all.extend(page),
            _ => return all,
        }
    }
}

/// Returns the unrevoked sessions that any live node knows of. `only` selects one access key, user
/// or federated user.
async fn active_sessions(only: Option<&str>, ctx: &AdminContext) -> impl Iterator<Item = Session> {
    let nodes = ctx.admin.live_node_ids().into_iter();
    let all = join_all(nodes.map(|node| sessions_of(node, only, &ctx.admin))).await;
    let all = all.into_iter().flatten();
    let by_key = BTreeMap::from_iter(all.map(|session| (session.access_key.clone(), session)));
    by_key
        .into_values()
        .filter(|session| ctx.state.identities.is_session_valid(session))
}

fn owner_of<'a>(session: &'a Session, ctx: &'a AdminContext) -> &'a str {
    match &session.owner {
        Owner::Root => ctx.root_access_key(),
        Owner::User(name) | Owner::Federated(name, _) => name,
    }
}

fn describe(session: &Session, ctx: &AdminContext) -> AccessKeyInfo {
    let owner = owner_of(session, ctx);
    let is_disabled = ctx
        .state
        .identities
        .users
        .get(owner)
        .is_some_and(|user| !user.is_active());
    AccessKeyInfo {
        access_key: session.access_key.clone(),
        parent_user: owner.to_owned(),
        account_status: if is_disabled { "off" } else { "on" }.to_owned(),
        implied_policy: session.policy.is_none(),
        expiration: Some(format_time(session.expires_ms)),
        ..AccessKeyInfo::default()
    }
}

/// Returns the sessions to include in a listing, by owner name.
pub(crate) async fn list_by_owner(
    key_types: KeyTypes,
    only: Option<&str>,
    ctx: &AdminContext,
) -> BTreeMap<String, Vec<AccessKeyInfo>> {
    let mut by_owner: BTreeMap<String, Vec<AccessKeyInfo>> = BTreeMap::new();
    if key_types.has_sessions() && ctx.check_not_denied(Action::ListTemporaryAccounts).is_ok() {
        for session in active_sessions(only, ctx).await {
            by_owner
                .entry(owner_of(&session, ctx).to_owned())
                .or_default()
                .push(describe(&session, ctx));
        }
    }
    by_owner
}

impl Handler for routes::GetSession {
    async fn handle(self, ctx: &AdminContext) -> Result<AccessKeyInfo, S3Error> {
        info(&self.access_key, ctx).await
    }
}

/// Describes one session.
pub(crate) async fn info(name: &str, ctx: &AdminContext) -> Result<AccessKeyInfo, S3Error> {
    let session = active_sessions(Some(name), ctx)
        .await
        .find(|session| session.access_key == name);
    let session = session.ok_or(ErrorCode::XMinioAdminNoSuchAccessKey)?;
    ctx.authorize(Action::ListTemporaryAccounts)?;
    let mut info = describe(&session, ctx);
    let implied = || merged_policy(&session.owner, &ctx.state.identities).to_string();
    info.policy = Some(session.policy.clone().unwrap_or_else(implied));
    info.user_type = Some("STS".to_owned());
    info.user_provider = match &session.owner {
        Owner::Federated(name, _) => name.split(['-', '=']).next().map(str::to_owned),
        Owner::User(name) if realm_of(name) == Realm::Ldap => Some("ldap".to_owned()),
        Owner::Root | Owner::User(_) => Some("builtin".to_owned()),
    };
    Ok(info)
}

impl Handler for routes::ListOidcKeys {
    fn refine(&self, _: &Caller<'_>, access: &mut Access) {
        access.select(listing_action(self.all));
    }

    async fn handle(self, ctx: &AdminContext) -> Result<Vec<OidcProviderKeys>, S3Error> {
        let key_types = self.types;
        let only = self.provider.as_deref().filter(|_| !self.all_providers);
        ctx.authorize(Action::ListServiceAccounts)?;
        let mut providers: BTreeMap<String, Vec<OidcUserKeys>> = BTreeMap::new();
        let mut by_owner = list_by_owner(key_types, None, ctx).await;
        let keys = ctx.state.identities.service_accounts.values();
        for key in keys.filter(|key| key_types.has_service_accounts() && key.federated.is_some()) {
            by_owner.entry(ctx.owner_of(key).to_owned()).or_default();
        }
        for (name, sessions) in by_owner {
            let Some((provider, subject)) = name
                .strip_prefix("openid")
                .and_then(|rest| rest.split_once('='))
            else {
                continue;
            };
            let provider = provider.strip_prefix('-').unwrap_or(DEFAULT_TARGET);
            let is_selected = match &self.users {
                _ if self.all => true,
                names if names.is_empty() => name == ctx.parent_user(),
                // Subjects are case-sensitive, even if they look like DNs.
                names => names.contains(&name) || names.contains(subject),
            };
            if is_selected && only.is_none_or(|only| only.eq_ignore_ascii_case(provider)) {
                let entry = OidcUserKeys {
                    user: name.clone(),
                    subject: subject.to_owned(),
                    keys: UserKeys {
                        service_accounts: if key_types.has_service_accounts() {
                            accounts_of_user(&name, ctx)
                        } else {
                            Vec::new()
                        },
                        sts_keys: sessions,
                    },
                };
                providers
                    .entry(provider.to_owned())
                    .or_default()
                    .push(entry);
            }
        }
        let providers = providers
            .into_iter()
            .map(|(config_name, users)| OidcProviderKeys { config_name, users });
        Ok(providers.collect())
    }
}
