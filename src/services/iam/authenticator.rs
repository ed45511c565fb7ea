//! Authenticates requests against the credentials in the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admin_types::standby::{REPLACED_SITE_REFUSAL, SiteRole};
use auth::{
    AccessKey, Action, ConditionValues, Endpoint, FormClaim, Identity, Owner, RequestView,
    Resource, SecretKey, SessionKey, SignatureClaim, VerifiedSignature, verify_metrics_token,
};
use cluster_state::{ClusterState, State};
use parking_lot::RwLock;
use s3_types::{Domains, ErrorCode, S3Error};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use types::Timestamp;

use crate::error::map_auth_error;
use crate::federation::Issuer;
use crate::guardrails::Guardrails;
use crate::key_owner::{AccessKeyOwner, KeyOwnerCache};
use crate::pause::{PAUSE_THRESHOLD, PauseDetector};
use crate::policy_cache::PolicyCache;
use crate::request_context::{RequestContext, set_name};
use crate::session_registry::SessionRegistry;

/// Maximum number of requests that may wait for the Raft leader to confirm that a key is unknown.
/// It keeps a client that invents keys from blocking others while the leader is unreachable.
const UNKNOWN_KEY_LOOKUPS_MAX: usize = 32;
/// How long after a process pause requests wait for missed changes. After that, the node is treated
/// as partitioned.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Authenticates requests and creates the [`RequestContext`] that authorizes them.
pub struct Iam {
    pub(crate) cluster_state: Arc<ClusterState>,
    key_owners: KeyOwnerCache,
    providers: RwLock<BTreeSet<String>>,
    issuers: RwLock<BTreeMap<String, Arc<dyn Issuer>>>,
    policies: Arc<PolicyCache>,
    sessions: SessionRegistry,
    pauses: PauseDetector,
    unknown_key_lookups: Semaphore,
    staleness_max: Option<Duration>,
    root_disabled: AtomicBool,
}

/// The reason for rejecting a metrics request.
#[derive(Debug, PartialEq, Eq)]
pub enum ScrapeError {
    /// The bearer token is not valid. Holds the access key that it names, if it names one.
    InvalidToken(String),
    /// There is no token, or its user may not read metrics.
    Denied,
    /// The token is not root's, and this site is a replaced primary.
    SiteReplaced,
}

/// A request whose signature was verified, or an anonymous request.
pub struct AuthenticatedRequest {
    /// The caller.
    pub identity: Identity,
    /// The verified signature; `None` for an anonymous request.
    pub verified: Option<VerifiedSignature>,
    /// The cluster state at the time of authentication.
    pub state: Arc<State>,
    pub(crate) key_owner: Option<Arc<AccessKeyOwner>>,
}

impl AuthenticatedRequest {
    fn from_signature(
        verified: VerifiedSignature,
        key_owner: Arc<AccessKeyOwner>,
        state: Arc<State>,
    ) -> Self {
        Self {
            identity: Identity::from_verified(
                &verified,
                key_owner.owner.clone(),
                key_owner.session.clone(),
            ),
            verified: Some(verified),
            state,
            key_owner: Some(key_owner),
        }
    }

    /// Rejects Signature Version 2, which covers neither the whole query nor the body.
    ///
    /// # Errors
    ///
    /// `InvalidRequest` if the request was signed with SigV2.
    pub fn require_sigv4(self) -> Result<Self, S3Error> {
        if self
            .verified
            .as_ref()
            .is_some_and(VerifiedSignature::is_version_2)
        {
            Err(map_auth_error(&auth::Error::UnsupportedMechanism))
        } else {
            Ok(self)
        }
    }

    /// Returns the owner of the caller's credential. An anonymous caller has none, and neither has
    /// the holder of a presigned URL or form.
    pub(crate) fn credential_holder(&self) -> Option<&AccessKeyOwner> {
        let signature = self.verified.as_ref()?;
        let is_delegated = signature.is_presigned() || signature.is_form();
        self.key_owner.as_deref().filter(|_| !is_delegated)
    }

    /// Returns whether the caller is the holder of a share link.
    pub fn is_link(&self) -> bool {
        self.key_owner.as_ref().is_some_and(|key| key.is_link)
    }

    /// Returns whether a user or root signed with their own access key, rather than with a service
    /// account or session.
    pub fn uses_primary_key(&self) -> bool {
        let key = self.identity.access_key().map(AccessKey::as_str);
        let root = self
            .state
            .root
            .as_ref()
            .map(|root| root.access_key.as_str());
        key.is_some() && key == self.identity.user().or(root)
    }
}

impl Iam {
    /// Creates an authenticator that uses the node's current cluster state.
    ///
    /// A partitioned node rejects requests once its state is older than `staleness_max`, if set.
    pub fn new(cluster_state: Arc<ClusterState>, staleness_max: Option<Duration>) -> Self {
        Self {
            cluster_state,
            key_owners: KeyOwnerCache::default(),
            providers: RwLock::default(),
            issuers: RwLock::default(),
            policies: Arc::default(),
            unknown_key_lookups: Semaphore::new(UNKNOWN_KEY_LOOKUPS_MAX),
            sessions: SessionRegistry::default(),
            pauses: PauseDetector::default(),
            staleness_max,
            root_disabled: AtomicBool::new(false),
        }
    }

    /// Sets whether to reject the root credential, and root's sessions and service accounts.
    pub fn set_root_disabled(&self, root_disabled: bool) {
        self.root_disabled.store(root_disabled, Ordering::Relaxed);
    }

    /// Returns the value of [`Self::set_root_disabled`].
    pub fn is_root_disabled(&self) -> bool {
        self.root_disabled.load(Ordering::Relaxed)
    }

    /// Returns the deployment's guardrails.
    pub fn guardrails(&self) -> Guardrails {
        *self.policies.guardrails.read()
    }

    /// Sets the deployment's guardrails.
    pub fn set_guardrails(&self, guardrails: Guardrails) {
        *self.policies.guardrails.write() = guardrails;
    }

    /// Sets the identity providers whose users are accepted.
    ///
    /// A provider is named by the prefix of its users' names, or by
    /// [`LDAP_PROVIDER`](crate::LDAP_PROVIDER). A disabled provider can no longer report that a
    /// user was removed, so the sessions and keys of its users are rejected.
    pub fn set_enabled_providers(&self, providers: BTreeSet<String>) {
        *self.providers.write() = providers;
    }

    /// Sets the issuers of the providers that have one, by provider name.
    pub fn set_issuers(&self, issuers: BTreeMap<String, Arc<dyn Issuer>>) {
        *self.issuers.write() = issuers;
    }

    /// Returns the issuer of an enabled provider, if it has one.
    pub fn issuer(&self, provider: &str) -> Option<Arc<dyn Issuer>> {
        self.issuers.read().get(provider).cloned()
    }

    /// Rejects a credential from the time when its provider's name belonged to another issuer.
    async fn check_issuer(&self, key_owner: &AccessKeyOwner) -> Result<(), S3Error> {
        if let Some(issuer) = key_owner.provider().and_then(|name| self.issuer(name))
            && let Some(claims) = key_owner.claims()
            && !issuer.has_issued(claims).await?
        {
            let reason = "Your identity provider was replaced by another one; sign in again.";
            return Err(S3Error::new(ErrorCode::InvalidAccessKeyId, reason));
        }
        Ok(())
    }

    /// Checks that this site serves callers other than root.
    ///
    /// # Errors
    ///
    /// `ServiceUnavailable` on a replaced primary, whose users and policies nobody can change.
    pub fn check_not_replaced(&self) -> Result<(), S3Error> {
        self.check_site(&self.cluster_state.view(), None)
    }

    /// On a replaced primary, admits only root and the new primary.
    fn check_site(&self, state: &State, caller: Option<&AccessKeyOwner>) -> Result<(), S3Error> {
        if self.cluster_state.site_role(state) != SiteRole::Replaced
            || caller.is_some_and(AccessKeyOwner::is_root_itself)
        {
            return Ok(());
        }
        Err(S3Error::new(
            ErrorCode::ServiceUnavailable,
            REPLACED_SITE_REFUSAL,
        ))
    }

    fn check_enabled(&self, key_owner: &AccessKeyOwner, now: Timestamp) -> Result<(), S3Error> {
        let is_disabled_root = self.is_root_disabled() && matches!(key_owner.owner, Owner::Root)
            // The import acts as root, and no other administrator may have arrived yet.
            && !self.cluster_state.view().import.phase.is_partial();
        let reason = match key_owner.provider() {
            _ if is_disabled_root && self.check_not_replaced().is_err() => {
                "Root access is disabled, and this site serves only root because its standby was promoted. Restart it with SARSEN_API_ROOT_ACCESS=on."
            }
            _ if is_disabled_root => {
                "Root access is disabled by API_ROOT_ACCESS=off or `api root_access=off`; use another administrator."
            }
            _ if !key_owner.is_enabled(now) => match key_owner.suspension {
                Some(suspension) => suspension.message(),
                None if key_owner.is_link => "The share link has expired or is no longer valid.",
                None => "Your account is disabled; please contact your administrator.",
            },
            // A former primary has such keys, which its successor neither has nor can revoke.
            _ if key_owner.grant.is_some() && self.cluster_state.view().is_standby() => {
                "The access keys of OIDC users do not work on a standby. Create one on the primary site."
            }
            Some(provider) if !self.providers.read().contains(provider) => {
                "Your identity provider is disabled or not configured on this node."
            }
            _ => return Ok(()),
        };
        Err(S3Error::new(ErrorCode::InvalidAccessKeyId, reason))
    }

    /// Returns the sessions that this node has issued or seen.
    pub fn sessions(&self) -> &SessionRegistry {
        &self.sessions
    }

    /// Detects process pauses for as long as the future is polled. Never returns.
    pub async fn run_pause_detector(&self) {
        self.pauses.run().await;
    }

    /// Waits until the changes missed during a recent process pause are applied.
    async fn catch_up(&self) {
        if self.cluster_state.staleness() <= PAUSE_THRESHOLD {
            return;
        }
        let deadline = self.pauses.tick().map(|resumed| resumed + CATCH_UP_TIMEOUT);
        if let Some(deadline) = deadline.filter(|deadline| *deadline > Instant::now()) {
            let _ = timeout_at(deadline, self.cluster_state.barrier()).await;
        }
    }

    /// Checks that this node's cluster state is recent enough for access decisions.
    ///
    /// # Errors
    ///
    /// `ServiceUnavailable` if it is older than the configured maximum.
    pub fn check_staleness(&self) -> Result<(), S3Error> {
        match self.staleness_max {
            Some(max) if self.cluster_state.staleness() > max => {
                let reason = "This node cannot reach the cluster and its IAM state is stale; retry on \
                     another node.";
                Err(S3Error::new(ErrorCode::ServiceUnavailable, reason))
            }
            _ => Ok(()),
        }
    }

    /// Authenticates a request by its `Authorization` header or presigned query.
    ///
    /// # Errors
    ///
    /// Fails if the credential is unknown, disabled or expired, if the signature is invalid, or if
    /// the cluster state is stale or unavailable.
    pub async fn authenticate(
        &self,
        view: &RequestView<'_>,
        domains: &Domains,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<AuthenticatedRequest, S3Error> {
        let claim = SignatureClaim::parse(view).map_err(|error| map_auth_error(&error))?;
        let verify = |key_owner: &AccessKeyOwner| match &claim {
            SignatureClaim::Anonymous => Err(auth::Error::SignatureMismatch),
            SignatureClaim::V4(claim) => {
                let key = key_owner.signing_key(claim.scope());
                claim.verify(view, &key, endpoint, now)
            }
            SignatureClaim::V2(claim) => {
                let bucket = domains.bucket_from_headers(view.headers);
                claim.verify(view, bucket.as_deref(), &key_owner.secret, now)
            }
        };
        self.verify_credential(claim.credential(), verify, now)
            .await
    }

    /// Authenticates a POST Object request by the signature of its policy field.
    ///
    /// # Errors
    ///
    /// As for [`Self::authenticate`].
    pub async fn authenticate_form(
        &self,
        fields: &BTreeMap<String, String>,
        endpoint: Endpoint<'_>,
        now: Timestamp,
    ) -> Result<AuthenticatedRequest, S3Error> {
        let claim = FormClaim::parse(fields).map_err(|error| map_auth_error(&error))?;
        let verify = |key_owner: &AccessKeyOwner| {
            claim
                .as_ref()
                .ok_or(auth::Error::SignatureMismatch)?
                .verify(&key_owner.secret, endpoint)
        };
        self.verify_credential(claim.as_ref().map(FormClaim::credential), verify, now)
            .await
    }

    /// Looks up an access key and optional session token, and verifies the signature with their
    /// secret.
    async fn verify_credential(
        &self,
        credential: Option<(&AccessKey, Option<&str>)>,
        verify: impl FnOnce(&AccessKeyOwner) -> Result<VerifiedSignature, auth::Error>,
        now: Timestamp,
    ) -> Result<AuthenticatedRequest, S3Error> {
        self.catch_up().await;
        self.check_staleness()?;
        let Some((claimed, token)) = credential else {
            let state = self.cluster_state.view();
            self.check_site(&state, None)?;
            return Ok(AuthenticatedRequest {
                identity: Identity::Anonymous,
                verified: None,
                state,
                key_owner: None,
            });
        };
        let resolved = match token {
            None => self.resolve_access_key(claimed).await,
            Some(token) => self.resolve_session(claimed, token, now).await,
        };
        // The new primary may have issued the credential. The code still counts as a failed login.
        let (state, key_owner) = resolved.map_err(|error| match self.check_not_replaced() {
            Ok(()) => error,
            Err(refusal) => S3Error::new(error.code, refusal.message),
        })?;
        let verified = verify(&key_owner).map_err(|error| map_auth_error(&error))?;
        let request = AuthenticatedRequest::from_signature(verified, Arc::clone(&key_owner), state);
        self.check_site(&request.state, request.credential_holder())?;
        self.check_enabled(&key_owner, now)?;
        self.check_issuer(&key_owner).await?;
        if let Some(session) = &key_owner.session {
            self.sessions.record(session, now);
        }
        Ok(request)
    }

    /// Checks that the credential of a request in progress is still valid, and returns the caller
    /// with the current cluster state.
    ///
    /// The age of the signature is not checked again, so an upload may outlast its presigned URL.
    ///
    /// # Errors
    ///
    /// Fails if the credential has since been removed, disabled, revoked or changed, or has
    /// expired.
    pub async fn reauthenticate(
        &self,
        ctx: &RequestContext,
        now: Timestamp,
    ) -> Result<(RequestContext, Arc<State>), S3Error> {
        self.catch_up().await;
        self.check_staleness()?;
        let state = self.cluster_state.view();
        let Some((key, before)) = ctx.identity().access_key().zip(ctx.key_owner()) else {
            self.check_site(&state, None)?;
            return Ok((ctx.with_current_state(None, now), state));
        };
        let current = self.revalidate(key, before, &state, now)?;
        Ok((ctx.with_current_state(Some(current), now), state))
    }

    /// Returns the current owner of a credential that was verified earlier, if it is still valid.
    pub(crate) fn revalidate(
        &self,
        key: &AccessKey,
        before: &AccessKeyOwner,
        state: &Arc<State>,
        now: Timestamp,
    ) -> Result<Arc<AccessKeyOwner>, S3Error> {
        let current = match &before.session {
            Some(session) if session.expires_ms <= now.as_millis() => {
                return Err(map_auth_error(&auth::Error::ExpiredToken));
            }
            Some(session) => {
                let session = session.clone();
                let secret = before.secret.clone();
                let current =
                    AccessKeyOwner::for_session(session, secret, before.token_key_id, state);
                Arc::new(current.ok_or(ErrorCode::InvalidTokenId)?)
            }
            None => self
                .key_owners
                .get(key, state)
                .filter(|current| current.owner == before.owner)
                .ok_or(ErrorCode::InvalidAccessKeyId)?,
        };
        if current.secret != before.secret {
            return Err(map_auth_error(&auth::Error::SignatureMismatch));
        }
        self.check_site(state, Some(&*current))?;
        self.check_enabled(&current, now)?;
        Ok(current)
    }

    /// Creates the authorization context of a request. `context` is not called for the root
    /// credential, to which no policy applies.
    pub fn request_context(
        &self,
        request: &AuthenticatedRequest,
        context: impl FnOnce() -> ConditionValues,
    ) -> RequestContext {
        RequestContext::new(request, Arc::clone(&self.policies), context)
    }

    /// Checks that a Prometheus bearer token belongs to a user who may read metrics.
    ///
    /// Uses only local state, however stale, so that a partitioned node can still report the
    /// partition in its metrics.
    ///
    /// # Errors
    ///
    /// See [`ScrapeError`].
    pub fn authorize_scrape(
        &self,
        token: &str,
        context: ConditionValues,
        now: Timestamp,
    ) -> Result<(), ScrapeError> {
        let state = self.cluster_state.view();
        let key_owner = |key: &AccessKey| {
            let key_owner = self.key_owners.get(key, &state);
            key_owner.filter(|key_owner| self.check_enabled(key_owner, now).is_ok())
        };
        let mut claimed = String::new();
        let verified = verify_metrics_token(token, now, |key| {
            claimed = match self.key_owners.get(key, &state) {
                Some(_) => key.as_str().to_owned(),
                None => crate::redact_unknown_key(key.as_str()).into_owned(),
            };
            Some(key_owner(key)?.secret.clone())
        });
        let found =
            verified.and_then(|verified| Some((key_owner(verified.access_key())?, verified)));
        let (key_owner, verified) = found.ok_or(ScrapeError::InvalidToken(claimed))?;
        self.check_site(&state, Some(&*key_owner))
            .map_err(|_| ScrapeError::SiteReplaced)?;
        let scraper = AuthenticatedRequest::from_signature(verified, key_owner, Arc::clone(&state));
        let ctx = self.request_context(&scraper, || context);
        let permit = ctx.authorize(&state, Action::Prometheus, Resource::Service);
        permit.map(drop).map_err(|_| ScrapeError::Denied)
    }

    /// Returns whether the policies of a federated user deny `sts:AssumeRoleWithWebIdentity`.
    pub fn denies_web_identity(&self, owner: &Owner, mut context: ConditionValues) -> bool {
        let (Owner::Federated(name, policies), state) = (owner, self.cluster_state.view()) else {
            return false;
        };
        set_name(&mut context, name);
        context.limit_work();
        let mut policies = policies
            .iter()
            .filter_map(|policy| self.policies.by_name(&state, policy));
        let action = Action::AssumeRoleWithWebIdentity;
        policies.any(|policy| policy.denies(Some(name), action, &Resource::Service, &context))
    }

    /// Returns the caller's secret key, which encrypts confidential admin API payloads.
    pub fn secret(&self, request: &AuthenticatedRequest) -> Option<SecretKey> {
        request
            .key_owner
            .as_ref()
            .map(|key_owner| key_owner.secret.clone())
    }

    /// Looks up the owner of a long-term access key.
    async fn resolve_access_key(
        &self,
        claimed: &AccessKey,
    ) -> Result<(Arc<State>, Arc<AccessKeyOwner>), S3Error> {
        let find = |state: &Arc<State>| match state.root {
            Some(_) => Ok(self.key_owners.get(claimed, state)),
            None => Err(ErrorCode::ServiceUnavailable.into()),
        };
        let found = self.find_with_barrier(find).await?;
        found.ok_or_else(|| ErrorCode::InvalidAccessKeyId.into())
    }

    /// Verifies a session token and looks up its owner.
    ///
    /// The Raft leader is contacted only for a token that is authentic, or whose signing key may be
    /// too new for this node.
    async fn resolve_session(
        &self,
        claimed: &AccessKey,
        token: &str,
        now: Timestamp,
    ) -> Result<(Arc<State>, Arc<AccessKeyOwner>), S3Error> {
        let invalid = || map_auth_error(&auth::Error::InvalidToken);
        let id = SessionKey::key_id_of(token).ok_or_else(invalid)?;
        let find = |state: &Arc<State>| {
            if state.session_keys.may_be_unreplicated(id) {
                return Ok(None);
            }
            let key = state.session_keys.get(id).ok_or_else(invalid)?;
            let (session, secret) = key
                .verify(token, now)
                .map_err(|error| map_auth_error(&error))?;
            if session.access_key == claimed.as_str() {
                Ok(AccessKeyOwner::for_session(session, secret, id, state).map(Arc::new))
            } else {
                Err(ErrorCode::InvalidTokenId.into())
            }
        };
        let found = self.find_with_barrier(find).await?;
        found.ok_or_else(|| ErrorCode::InvalidTokenId.into())
    }

    /// Runs a lookup, and on a miss repeats it after a read barrier, because the credential may
    /// just have been created through another node.
    async fn find_with_barrier(
        &self,
        find: impl Fn(&Arc<State>) -> Result<Option<Arc<AccessKeyOwner>>, S3Error>,
    ) -> Result<Option<(Arc<State>, Arc<AccessKeyOwner>)>, S3Error> {
        let state = self.cluster_state.view();
        if let Some(key_owner) = find(&state)? {
            return Ok(Some((state, key_owner)));
        }
        let busy = |_| S3Error::from(ErrorCode::SlowDown);
        let _permit = self.unknown_key_lookups.try_acquire().map_err(busy)?;
        if let Err(error) = self.cluster_state.barrier().await {
            tracing::warn!(%error, "failed to refresh cluster state for an unknown access key");
            return Err(ErrorCode::ServiceUnavailable.into());
        }
        let state = self.cluster_state.view();
        let found = find(&state)?;
        Ok(found.map(|key_owner| (state, key_owner)))
    }
}

#[cfg(test)]
mod tests;
