//! Issues temporary credentials.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admission::Connection;
use auth::{
    Action, ConditionValues, Endpoint, Owner, PayloadHash, RequestView, SecretKey, Session,
    VerifiedSignature,
};
use bytes::Bytes;
use cluster_state::{
    ClusterState, Command, Credential, FormatLevel, IdentityChange, Principal, State, Suspension,
};
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderName, SERVER};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::Full;
use iam::{
    ClientConnection, ExternalLogin, Iam, IncomingBody, REQUEST_ID, RequestInfo, map_propose_error,
    new_request_id, read_body, request_span,
};
use s3_types::{Domains, ErrorCode, GrantType, NewSession, Query, S3Error, assume_role_result};
use sha2::{Digest, Sha256};
use tracing::Instrument;
use types::Timestamp;

use crate::providers::oidc::{self, OidcUser};
use crate::providers::{IdentityProviders, certificate};
use crate::request::{AuthMethod, StsRequest};

const FORM_CONTENT_TYPE: &[u8] = b"application/x-www-form-urlencoded";
/// Maximum size of a request form including its policy, in bytes.
const FORM_MAX: usize = 16 * 1024;
/// The session duration if neither the request nor a setting specifies one.
const DEFAULT_DURATION: Duration = Duration::from_secs(3600);
const CONTENT_SHA256: HeaderName = HeaderName::from_static("x-amz-content-sha256");

/// The authenticated caller of an STS request.
struct StsCaller {
    grant: GrantType,
    owner: Owner,
    /// The claims that policy conditions can use.
    claims: BTreeMap<String, Vec<String>>,
    /// The cluster state at the time of authentication.
    state: Arc<State>,
    /// The latest allowed expiry of the session.
    max_expiry: Option<Timestamp>,
    /// The expiry of the OIDC token, which also ends a session of the default duration.
    token_expiry: Option<Timestamp>,
}

/// HTTP handler for the STS API.
pub struct StsHandler {
    iam: Arc<Iam>,
    cluster_state: Arc<ClusterState>,
    fixed_duration: Option<Duration>,
    providers: IdentityProviders,
}

impl StsHandler {
    /// Creates the handler, and makes `providers` the identity providers that `iam` trusts.
    ///
    /// `fixed_duration` overrides the session duration that clients request.
    pub fn new(
        iam: Arc<Iam>,
        cluster_state: Arc<ClusterState>,
        fixed_duration: Option<Duration>,
        providers: IdentityProviders,
    ) -> Self {
        iam.set_issuers(providers.issuers());
        iam.set_enabled_providers(providers.names());
        Self {
            iam,
            cluster_state,
            fixed_duration,
            providers,
        }
    }

    /// Returns whether a request is for STS and not for S3, which shares the endpoint.
    pub fn handles<B>(request: &Request<B>) -> bool {
        let query = request.uri().query().unwrap_or_default();
        let names = query.split('&').map(|pair| pair.split('=').next());
        let names: Vec<&str> = names.flatten().collect();
        let content_type = request.headers().get(CONTENT_TYPE);
        let is_form = content_type
            .is_some_and(|content_type| content_type.as_bytes().starts_with(FORM_CONTENT_TYPE));
        let is_for_root = request.method() == Method::POST && request.uri().path() == "/";
        is_for_root && (names.contains(&"Action") || is_form && !names.contains(&"delete"))
    }

    /// Handles one request.
    pub async fn call(
        &self,
        request: Request<IncomingBody>,
        caller: ClientConnection,
    ) -> Response<Full<Bytes>> {
        let (parts, incoming) = request.into_parts();
        let id = new_request_id();
        let span = request_span(id);
        let mut served = RequestInfo {
            request_id: Some(id),
            ..RequestInfo::default()
        };
        let id = id.to_string();
        let result = self.issue_credentials(&parts, incoming, caller, &id, &mut served);
        let result = result.instrument(span).await;
        let error_status = result.as_ref().err().map(|error| error.code.status());
        served.record_error(result.as_ref().err(), &parts);
        let document = result.unwrap_or_else(|error| error.to_sts_xml(&id));
        let mut response = Response::new(Full::from(document));
        response.extensions_mut().insert(served);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
        headers.insert(SERVER, HeaderValue::from_static("Sarsen"));
        if let Ok(id) = HeaderValue::from_str(&id) {
            headers.insert(REQUEST_ID, id);
        }
        if let Some(status) = error_status {
            // Unread body bytes would be parsed as the next request.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
            *response.status_mut() = status;
        }
        response
    }

    async fn issue_credentials(
        &self,
        parts: &Parts,
        body: IncomingBody,
        caller: ClientConnection,
        id: &str,
        served: &mut RequestInfo,
    ) -> Result<String, S3Error> {
        let body = read_body(body, FORM_MAX).await?;
        let now = self.cluster_state.now();
        let text = str::from_utf8(&body).map_err(|_| ErrorCode::InvalidParameterValue)?;
        let query = parts.uri.query().unwrap_or_default();
        let form = Query::parse(&format!("{query}&{text}"))?;
        let request = StsRequest::parse(&form)?;
        let explicit_duration = self.fixed_duration.or(request.duration);
        let duration = explicit_duration.unwrap_or(DEFAULT_DURATION);
        let mut context = iam::base_conditions(&parts.headers, caller, now);
        context.set("sts:DurationSeconds", duration.as_secs().to_string());
        match (parts.extensions.get::<ExternalLogin>(), &request.auth) {
            (Some(external), AuthMethod::Ldap(login, _)) => external.begin(login),
            (Some(external), AuthMethod::CustomToken(..)) => external.begin(""),
            _ => {}
        }
        let authenticated = self.authenticate(&request.auth, parts, &body, context, caller, now);
        let authenticated = authenticated.await.inspect_err(|error| {
            served.failed_login = match (error.code, &request.auth) {
                (_, AuthMethod::Signature) => None,
                (ErrorCode::AccessDenied, AuthMethod::Ldap(login, _)) => Some(login.clone()),
                (ErrorCode::AccessDenied, _) => Some(String::new()),
                _ => None,
            };
        })?;
        Connection::of(parts)?.mark_authenticated();
        let name = Credential::random().map_err(|_| ErrorCode::InternalError)?;
        let token_expiry = authenticated
            .token_expiry
            .filter(|_| explicit_duration.is_none());
        let limits = authenticated.max_expiry.into_iter().chain(token_expiry);
        let expiry = limits.fold(expiry_after(now, duration), Timestamp::min);
        let since = authenticated
            .state
            .identities
            .sessions_since(&authenticated.owner, request.revoke_type.as_deref());
        let session = Session {
            access_key: name.access_key,
            owner: authenticated.owner,
            generation: since.ok_or(ErrorCode::InvalidClientTokenId)?.as_u64(),
            expires_ms: expiry.as_millis(),
            policy: request.policy,
            revoke_type: request.revoke_type,
            claims: authenticated.claims,
        };
        let key = self.cluster_state.session_key(now).await;
        let (key_id, key) = key.map_err(|error| map_propose_error(&error))?;
        let (token, secret) = key.issue(key_id, &session);
        self.iam.sessions().record(&session, now);
        let login = match &request.auth {
            AuthMethod::Ldap(login, _) => Some(login.as_str()),
            _ => iam::display_name(&session.claims),
        };
        let root = authenticated.state.root.as_ref();
        let root = root.map(|root| root.access_key.as_str());
        served.issued = Some(Box::new(iam::IssuedSession {
            user: session.owner.user().or(root).unwrap_or_default().to_owned(),
            login: login.unwrap_or_default().to_owned(),
            access_key: session.access_key.clone(),
        }));
        tracing::debug!(owner = ?session.owner, session = session.access_key, ?duration, "issued temporary credentials");
        let federated = match (&session.owner, authenticated.grant) {
            // MinIO's format is `custom:<user>`.
            (Owner::Federated(name, _), GrantType::CustomToken) => Some(name.replacen('=', ":", 1)),
            (Owner::Federated(name, _), _) => name.split_once('=').map(|(_, name)| name.to_owned()),
            (Owner::Root | Owner::User(_), _) => None,
        };
        let credentials = NewSession {
            access_key: &session.access_key,
            secret_key: secret.reveal(),
            token: &token,
            expiration: expiry,
            grant: authenticated.grant,
            subject: federated.as_deref(),
        };
        Ok(assume_role_result(&credentials, id))
    }

    /// Authenticates the caller by the method that the request uses.
    async fn authenticate(
        &self,
        method: &AuthMethod,
        parts: &Parts,
        body: &[u8],
        mut context: ConditionValues,
        caller: ClientConnection,
        now: Timestamp,
    ) -> Result<StsCaller, S3Error> {
        self.iam.check_staleness()?;
        if !matches!(method, AuthMethod::Signature) {
            self.iam.check_not_replaced()?;
        }
        let mut claims = BTreeMap::new();
        let mut token_expiry = None;
        let mut state = None;
        let (grant, owner, max_expiry) = match method {
            AuthMethod::Signature => {
                let (owner, state) = self.verify_signature(parts, body, context, now).await?;
                return Ok(StsCaller {
                    grant: GrantType::Role,
                    owner,
                    claims: BTreeMap::new(),
                    state,
                    max_expiry: None,
                    token_expiry: None,
                });
            }
            AuthMethod::Oidc(credentials, grant) => {
                let state = self.cluster_state.view();
                let federated =
                    oidc::authenticate(&self.providers.oidc, credentials, &state.identities, now)
                        .await?;
                self.bind_issuer(&federated, now).await?;
                claims = federated.claims;
                token_expiry = Some(federated.token_expiry);
                for (key, values) in &claims {
                    values.iter().for_each(|value| context.set(key, value));
                }
                if self.iam.denies_web_identity(&federated.owner, context) {
                    return Err(ErrorCode::AccessDenied.into());
                }
                (*grant, federated.owner, None)
            }
            AuthMethod::Ldap(login, password) => {
                let (user, recorded) = self.authenticate_ldap(login, password, caller).await?;
                state = Some(recorded);
                (GrantType::Ldap, user, None)
            }
            AuthMethod::Certificate if !self.providers.certificates => {
                return Err(S3Error::not_implemented(
                    "AssumeRoleWithCertificate without IDENTITY_TLS_ENABLE",
                ));
            }
            AuthMethod::Certificate => {
                let (federated, max_expiry) =
                    certificate::authenticate(parts.extensions.get(), now)?;
                (GrantType::Certificate, federated, Some(max_expiry))
            }
            AuthMethod::CustomToken(token, role) => {
                let not_configured = || S3Error::not_implemented("A custom token without a plugin");
                let plugin = self.providers.plugin.as_ref().ok_or_else(not_configured)?;
                let (federated, duration) = plugin.authenticate(token, role.as_deref()).await?;
                (
                    GrantType::CustomToken,
                    federated,
                    Some(expiry_after(now, duration)),
                )
            }
        };
        let state = state.unwrap_or_else(|| self.cluster_state.view());
        if let Owner::Federated(_, policies) = &owner {
            iam::bind_policies(&mut claims, policies, &state.identities);
        }
        Ok(StsCaller {
            grant,
            owner,
            claims,
            state,
            max_expiry,
            token_expiry,
        })
    }

    /// Authenticates an LDAP user and records them in the cluster state. A user without policies is
    /// rejected.
    async fn authenticate_ldap(
        &self,
        login: &str,
        password: &SecretKey,
        caller: ClientConnection,
    ) -> Result<(Owner, Arc<State>), S3Error> {
        let ldap = self.providers.ldap.as_ref();
        let not_configured = || S3Error::not_implemented("LDAP login without a configured server");
        let ldap = ldap.ok_or_else(not_configured)?;
        let ldap_user = ldap.authenticate(login, password, caller.address).await?;
        let is_replaced = ldap_user.suspend_predecessors(&self.cluster_state).await;
        if is_replaced.map_err(|error| map_propose_error(&error))? {
            let message = Suspension::Replaced.message();
            return Err(S3Error::new(ErrorCode::AccessDenied, message));
        }
        let state = self.cluster_state.view();
        let groups = ldap_user.groups.keys().cloned().collect();
        if state
            .identities
            .ldap_policies(&ldap_user.dn, &groups)
            .is_empty()
        {
            return Err(ErrorCode::AccessDenied.into());
        }
        let principal = Principal::Tenant(ldap_user.dn.clone());
        let stored = ldap_user.store(&self.cluster_state, principal).await;
        stored.map_err(|error| map_propose_error(&error))?;
        let state = self.cluster_state.view();
        // A namesake may have taken the record while this login was in progress.
        let stored = state.identities.users.get(&ldap_user.dn);
        let id = ldap_user.identity.id;
        if stored.is_some_and(|user| id.is_some() && user.ldap_id.is_some() && user.ldap_id != id) {
            return Err(ErrorCode::AccessDenied.into());
        }
        Ok((Owner::User(ldap_user.dn), state))
    }

    /// Records the issuer of an OIDC user's provider, if it has changed. While the former issuer's
    /// users have rights that this user could inherit by name, the login fails instead.
    async fn bind_issuer(&self, user: &OidcUser, now: Timestamp) -> Result<(), S3Error> {
        let state = self.cluster_state.view();
        if state.format_level < FormatLevel::V10
            || state.identities.issuers.get(&user.provider) == Some(&user.issuer)
        {
            return Ok(());
        }
        let (provider, issuer) = (user.provider.clone(), user.issuer.clone());
        if state.has_rights_of_former_issuer(&provider, &issuer, now.as_millis()) {
            tracing::warn!(
                provider,
                issuer,
                "rejected a login, because the issuer of the OIDC provider has changed; run `sarsen idp openid rebind`"
            );
            let message = "The issuer of the OIDC provider has changed, and the former one's users \
                           have access keys, grants or jobs. An administrator must restore it, or \
                           run `sarsen idp openid rebind`.";
            return Err(S3Error::new(ErrorCode::ServiceUnavailable, message));
        }
        tracing::info!(provider, issuer, "recording the issuer of an OIDC provider");
        let change = IdentityChange::BindIssuer { provider, issuer };
        let now_ms = now.as_millis();
        let proposed = self
            .cluster_state
            .propose(Command::Identity { change, now_ms });
        let result = proposed.await.map(drop);
        result.map_err(|error| map_propose_error(&error))
    }

    /// Authenticates a signed `AssumeRole` request, and returns the cluster state that was used.
    ///
    /// Only the permanent credential of a user or root is accepted. Otherwise a session could renew
    /// itself forever.
    async fn verify_signature(
        &self,
        parts: &Parts,
        body: &[u8],
        context: ConditionValues,
        now: Timestamp,
    ) -> Result<(Owner, Arc<State>), S3Error> {
        let mut headers = parts.headers.clone();
        if !headers.contains_key(AUTHORIZATION) {
            return Err(ErrorCode::AccessDenied.into());
        }
        // STS clients sign the payload hash as for S3, but do not send the header.
        let hash = PayloadHash::Sha256(Sha256::digest(body).into());
        let text = HeaderValue::try_from(hash.to_text()).map_err(|_| ErrorCode::InternalError)?;
        headers.entry(CONTENT_SHA256).or_insert(text);
        let view = RequestView {
            method: &parts.method,
            path: parts.uri.path(),
            query: parts.uri.query().unwrap_or_default(),
            headers: &headers,
        };
        let domains = Domains::default();
        let identified = self.iam.authenticate(&view, &domains, Endpoint::STS, now);
        let identified = identified.await.map_err(|error| match error.code {
            ErrorCode::InvalidAccessKeyId | ErrorCode::InvalidTokenId => {
                S3Error::new(ErrorCode::InvalidClientTokenId, error.message)
            }
            _ => error,
        })?;
        let identified = identified.require_sigv4()?;
        self.iam
            .admit(Connection::of(parts)?, &identified, None)
            .await?;
        if identified.verified.as_ref().map(VerifiedSignature::payload) != Some(hash) {
            return Err(ErrorCode::XAmzContentSHA256Mismatch.into());
        }
        if !identified.uses_primary_key() {
            return Err(ErrorCode::AccessDenied.into());
        }
        let requester = self.iam.request_context(&identified, || context);
        requester.authorize_self_service(&identified.state, Action::AssumeRole)?;
        let user = identified.identity.user();
        let owner = user.map_or(Owner::Root, |user| Owner::User(user.to_owned()));
        Ok((owner, identified.state))
    }
}

/// Returns `now + duration`, saturating.
fn expiry_after(now: Timestamp, duration: Duration) -> Timestamp {
    let life_ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_millis(now.as_millis().saturating_add(life_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_only_sts_posts_to_root_path() {
        let form = "application/x-www-form-urlencoded; charset=utf-8";
        for (method, uri, content_type, expected) in [
            (Method::POST, "/", form, true),
            (Method::POST, "/?Action=AssumeRoleWithCertificate", "", true),
            (Method::POST, "/?delete", form, false),
            (Method::POST, "/", "multipart/form-data", false),
            (Method::POST, "/bucket", form, false),
            (Method::GET, "/", form, false),
        ] {
            let request = Request::builder().method(&method).uri(uri);
            let request = request.header(CONTENT_TYPE, content_type).body(()).unwrap();
            assert_eq!(
                StsHandler::handles(&request),
                expected,
                "{method} {uri} {content_type}"
            );
        }
    }
}
