//! Listing and revocation of STS sessions (decision 0016).

use std::collections::BTreeMap;

use admin_types::access_keys::{AccessKeyInfo, OidcProviderKeys, OidcUserKeys, UserKeys};
use auth::{Action, Owner, Session, normalize_name};
use cluster_state::{FormatLevel, IdentityChange, RevocationTarget};
use http::Method;
use s3_types::{ErrorCode, Query, S3Error};
use settings::DEFAULT_TARGET;

use crate::context::AdminContext;
use crate::iam::account::merged_policy;
use crate::iam::service_accounts::accounts_of_user;
use crate::iam::{KeyTypes, Realm, UserFilter};
use crate::response::{AdminResponse, format_time, no_content_response};

/// Maximum length of a `TokenRevokeType`, in bytes.
pub(crate) const REVOKE_TYPE_LEN_MAX: usize = 128;
/// Maximum length of a user name including its provider prefix, in bytes.
const USER_LEN_MAX: usize = 512;

/// Selects the sessions to revoke.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RevokeRequest {
    /// The sessions with the same owner and revoke type as the calling session (a logout).
    OwnType,
    /// The sessions of a user (`None`: the caller) with a revoke type (`None`: all).
    User(Option<String>, Option<String>),
    /// The sessions of a federated user (`None`: all) with a revoke type (`None`: all). The name
    /// may have a provider prefix, as in `openid-staff=ann`.
    FederatedUser(Option<String>, Option<String>),
}

impl RevokeRequest {
    /// Parses a `revoke-tokens/<realm>` request.
    pub(crate) fn parse(
        method: &Method,
        realm: &str,
        query: &Query,
    ) -> Result<Option<Self>, S3Error> {
        if method != Method::POST || !["builtin", "ldap", "openid"].contains(&realm) {
            return Ok(None);
        }
        let value = |name: &str| query.value(name).filter(|value| !value.is_empty());
        let user = value("user").map(str::to_owned);
        let kind = value("tokenRevokeType").map(str::to_owned);
        let is_all = value("fullRevoke") == Some("true");
        let is_long =
            |text: &Option<String>, max| text.as_ref().is_some_and(|text| text.len() > max);
        Ok(Some(match (&user, &kind) {
            (None, None) if !is_all => Self::OwnType,
            _ if is_all == kind.is_some() => {
                return Err(invalid("Give either tokenRevokeType or fullRevoke=true."));
            }
            _ if is_long(&user, USER_LEN_MAX) || is_long(&kind, REVOKE_TYPE_LEN_MAX) => {
                return Err(invalid("The name is too long."));
            }
            (_, Some(kind)) if kind.contains(char::is_control) => {
                return Err(invalid(
                    "tokenRevokeType must not contain control characters.",
                ));
            }
            _ if realm == "openid" => Self::FederatedUser(user, kind),
            _ => Self::User(user.as_deref().map(normalize_name), kind),
        }))
    }

    pub(crate) async fn handle(self, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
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
        let is_sign_out = ctx.is_console && matches!(self, Self::OwnType);
        let single = session.filter(|_| is_sign_out && ctx.state.format_level >= FormatLevel::V10);
        let (subject, kind) = match self {
            Self::OwnType => {
                let kind = session.and_then(|session| session.revoke_type.clone());
                (
                    Some(target_of(None)),
                    Some(kind.ok_or_else(|| {
                        invalid("The request is not signed by a session with a TokenRevokeType.")
                    })?),
                )
            }
            Self::User(user, kind) => (Some(target_of(user)), kind),
            Self::FederatedUser(name, kind) => (name.map(RevocationTarget::Federated), kind),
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
            (None, Some(_)) => return Err(invalid("tokenRevokeType requires a user.")),
        })
        .await?;
        Ok(no_content_response())
    }
}

fn invalid(reason: &'static str) -> S3Error {
    S3Error::new(ErrorCode::XMinioAdminInvalidArgument, reason)
}

/// Returns the unrevoked sessions that any node knows of.
async fn active_sessions(only: Option<&str>, ctx: &AdminContext) -> impl Iterator<Item = Session> {
    let all = ctx
        .deployment
        .sessions(only.map(str::to_owned))
        .await
        .into_values();
    all.filter(|session| ctx.state.identities.is_session_valid(session))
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
    if key_types.sessions && ctx.check_not_denied(Action::ListTemporaryAccounts).is_ok() {
        for session in active_sessions(only, ctx).await {
            by_owner
                .entry(owner_of(&session, ctx).to_owned())
                .or_default()
                .push(describe(&session, ctx));
        }
    }
    by_owner
}

/// Describes one session.
pub(crate) async fn info(name: &str, ctx: &AdminContext) -> Result<AdminResponse, S3Error> {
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
        Owner::User(name) if Realm::Ldap.contains(name) => Some("ldap".to_owned()),
        Owner::Root | Owner::User(_) => Some("builtin".to_owned()),
    };
    ctx.encrypted_json_response(&info).await
}

/// Lists the sessions and service accounts of the users of one OIDC provider, or of all.
pub(crate) async fn list_oidc(
    only: Option<&str>,
    user_filter: &UserFilter,
    key_types: KeyTypes,
    ctx: &AdminContext,
) -> Result<AdminResponse, S3Error> {
    ctx.authorize(Action::ListServiceAccounts)?;
    let mut providers: BTreeMap<String, Vec<OidcUserKeys>> = BTreeMap::new();
    let mut by_owner = list_by_owner(key_types, None, ctx).await;
    let keys = ctx.state.identities.service_accounts.values();
    for key in keys.filter(|key| key_types.service_accounts && key.federated.is_some()) {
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
        let is_selected = match user_filter {
            UserFilter::All => true,
            UserFilter::Only(names) if names.is_empty() => name == ctx.parent_user(),
            UserFilter::Only(names) => names.contains(&name) || names.contains(subject),
        };
        if is_selected && only.is_none_or(|only| only.eq_ignore_ascii_case(provider)) {
            let entry = OidcUserKeys {
                user: name.clone(),
                subject: subject.to_owned(),
                keys: UserKeys {
                    service_accounts: if key_types.service_accounts {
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
    ctx.encrypted_json_response(&providers.collect::<Vec<_>>())
        .await
}
