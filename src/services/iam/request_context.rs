//! The per-request authorization context: the caller and the values of condition keys.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::{
    Action, ConditionValues, Denied, Identity, Permit, PolicySet, Resource, authorize,
    authorize_self_service, is_administrator,
};
use cluster_state::{ANONYMOUS_PRINCIPAL, Bucket, Principal, ROOT_PRINCIPAL, State};
use http::HeaderMap;
use http::header::{REFERER, USER_AGENT};
use parking_lot::Mutex;
use s3_types::{ErrorCode, S3Error};
use types::{BucketName, ObjectKey, Timestamp};

use crate::authenticator::AuthenticatedRequest;
use crate::federation::Claims;
use crate::guardrails::Guardrails;
use crate::key_owner::AccessKeyOwner;
use crate::policy_cache::PolicyCache;
use crate::simulator::AccessSimulator;

/// How long a loop over buckets or keys may evaluate policies before it yields.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// How many prefixes are tried to find one that the caller may list or upload to.
const LISTING_PREFIXES_MAX: usize = 16;
const TIME_KEYS: [&str; 2] = ["aws:CurrentTime", "aws:EpochTime"];
const GROUP_KEYS: [&str; 2] = ["aws:groups", "ldap:groups"];

/// The origin of a request.
#[derive(Debug, Clone, Copy)]
pub struct ClientConnection {
    /// The client's IP address.
    pub address: IpAddr,
    /// Whether the client uses TLS.
    pub secure: bool,
    /// Whether it is known to use TLS 1.3. Any other secure client counts as using TLS 1.2.
    pub is_tls13: bool,
}

/// The caller and condition key values of one request. Handlers obtain permits from it.
pub struct RequestContext {
    identity: Identity,
    /// Root's name, if the caller uses one of root's service accounts or sessions.
    root_name: Option<String>,
    key_owner: Option<Arc<AccessKeyOwner>>,
    context: ConditionValues,
    /// Whether a client-supplied condition value exceeds the length limit, which denies the
    /// request.
    is_overlong: bool,
    policies: Arc<PolicyCache>,
    /// When the request last yielded between decisions.
    slice_started: Mutex<Instant>,
}

impl RequestContext {
    pub(crate) fn new(
        request: &AuthenticatedRequest,
        policies: Arc<PolicyCache>,
        context: impl FnOnce() -> ConditionValues,
    ) -> Self {
        let identity = request.identity.clone();
        let root = request
            .state
            .root
            .as_ref()
            .map(|root| root.access_key.as_str());
        let key = identity.access_key().map(|key| key.as_str());
        let mut conditions = ConditionValues::default();
        let mut is_overlong = false;
        // No policy applies to the root credential, only to root's service accounts and sessions.
        if key.is_none() || key != root {
            conditions = context();
            conditions.limit_work();
            is_overlong = conditions.is_overlong();
            set_owner_keys(&mut conditions, request.key_owner.as_deref());
        }
        let is_for_root = matches!(identity, Identity::Root(_)) && key != root;
        Self {
            root_name: root.filter(|_| is_for_root).map(str::to_owned),
            identity,
            key_owner: request.key_owner.clone(),
            context: conditions,
            is_overlong,
            policies,
            slice_started: Mutex::new(Instant::now()),
        }
    }

    /// Returns the caller's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the name of the user who owns the caller's credential, also if that is root.
    pub fn user_name(&self) -> Option<&str> {
        let own = self.identity.access_key().map(|key| key.as_str());
        self.identity.user().or(self.root_name.as_deref()).or(own)
    }

    /// Returns the name of an LDAP or OIDC user at their provider.
    pub fn login_name(&self) -> Option<&str> {
        let owner = self.key_owner()?;
        let login = owner.login.as_deref();
        login.or_else(|| display_name(owner.claims()?))
    }

    /// Returns whether the caller is the holder of a share link.
    pub fn is_link(&self) -> bool {
        self.key_owner().is_some_and(|key| key.is_link)
    }

    /// Returns the principal whose limits apply when this caller changes the cluster state.
    ///
    /// Administrators are the callers who could raise the limits, or grant themselves that right.
    pub fn principal(&self, state: &State) -> Principal {
        let is_allowed = |action| self.authorize(state, action, Resource::Service).is_ok();
        if is_administrator(is_allowed) {
            return Principal::Administrator;
        }
        Principal::Tenant(self.principal_name().to_owned())
    }

    /// Returns the name of the user behind the caller's access key or session.
    pub fn principal_name(&self) -> &str {
        match &self.identity {
            Identity::Anonymous => ANONYMOUS_PRINCIPAL,
            Identity::User(_, name) => name,
            Identity::Root(_) => ROOT_PRINCIPAL,
        }
    }

    /// Returns the deployment's guardrails.
    pub fn guardrails(&self) -> Guardrails {
        *self.policies.guardrails.read()
    }

    /// Returns the policy of a bucket, unless a public access block restricts it.
    pub fn unrestricted_policy(
        &self,
        state: &State,
        name: &BucketName,
    ) -> Option<Arc<auth::Policy>> {
        if self.guardrails().restricts_public_policy(state, name) {
            return None;
        }
        self.policies.for_bucket(state, name)?.ok()
    }

    /// Returns a simulator for this caller. `context` holds the request's [`base_conditions`].
    pub fn simulate_caller(
        &self,
        state: &State,
        context: ConditionValues,
        now: Timestamp,
    ) -> AccessSimulator {
        let key = self.identity.access_key().map(|key| key.as_str());
        let credential = key.zip(self.key_owner());
        AccessSimulator::new(state, Arc::clone(&self.policies), credential, context, now)
    }

    /// Returns a simulator for the user or service account `name`, or else for an anonymous caller.
    /// Returns `None` if the name is unknown.
    pub fn simulate_other(
        &self,
        state: &State,
        name: Option<&str>,
        context: ConditionValues,
        now: Timestamp,
    ) -> Option<AccessSimulator> {
        let key_owner = match name {
            Some(name) => Some(AccessKeyOwner::for_simulation(name, state)?),
            None => None,
        };
        let cache = Arc::clone(&self.policies);
        let credential = name.zip(key_owner.as_ref());
        Some(AccessSimulator::new(state, cache, credential, context, now))
    }

    pub(crate) fn key_owner(&self) -> Option<&AccessKeyOwner> {
        self.key_owner.as_deref()
    }

    /// Returns the same caller and request, with the current time and group memberships.
    pub(crate) fn with_current_state(
        &self,
        key_owner: Option<Arc<AccessKeyOwner>>,
        now: Timestamp,
    ) -> Self {
        let mut ctx = self.without_keys(&[TIME_KEYS, GROUP_KEYS].concat());
        set_time(&mut ctx.context, now);
        if let Some(key_owner) = &key_owner {
            set_groups(&mut ctx.context, key_owner);
        }
        ctx.key_owner = key_owner;
        ctx
    }

    /// Returns whether a bucket's policy could allow an anonymous caller one of `actions` on some
    /// object, given what is known of the request so far.
    ///
    /// # Errors
    ///
    /// As for [`Self::policy_set`].
    pub fn could_allow_anonymous(
        &self,
        state: &State,
        actions: &[Action],
        bucket: &BucketName,
    ) -> Result<bool, S3Error> {
        let policy_set = self.policy_set(state, &Resource::Bucket(bucket.clone()))?;
        Ok(policy_set.bucket.is_some_and(|policy| {
            let mut actions = actions.iter();
            actions.any(|action| policy.could_allow_anonymous(*action, bucket, &self.context))
        }))
    }

    /// Fails if a policy explicitly denies the action, whether or not another one allows it.
    pub fn check_not_denied(
        &self,
        state: &State,
        action: Action,
        resource: &Resource,
    ) -> Result<(), S3Error> {
        let policy_set = self.policy_set(state, resource)?;
        self.check_not_denied_by(&policy_set, action, resource, &ConditionValues::default())
    }

    /// Authorizes an action on a resource under the policies in `state`.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if the policies do not allow it or cannot be evaluated.
    pub fn authorize(
        &self,
        state: &State,
        action: Action,
        resource: Resource,
    ) -> Result<Permit, S3Error> {
        let policy_set = self.policy_set(state, &resource)?;
        self.decide(|| authorize(&self.identity, action, resource, &policy_set, &self.context))
    }

    /// Authorizes an action under the given policies, with additional condition values.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if the policies do not allow it.
    pub fn authorize_with(
        &self,
        policy_set: &PolicySet,
        action: Action,
        resource: Resource,
        extra: &ConditionValues,
    ) -> Result<Permit, S3Error> {
        let mut context = Cow::Borrowed(&self.context);
        if !extra.is_empty() {
            context.to_mut().extend(extra);
        }
        self.decide(|| authorize(&self.identity, action, resource, policy_set, &context))
    }

    /// Authorizes a listing of the keys that start with `prefix`, with or without `/` as the
    /// delimiter.
    pub fn authorize_listing(
        &self,
        policy_set: &PolicySet,
        bucket: &BucketName,
        prefix: &str,
    ) -> Option<Permit> {
        let mut keys = ConditionValues::default();
        keys.set("s3:prefix", prefix);
        keys.set("s3:max-keys", "1000");
        let list = |keys: &ConditionValues| {
            let resource = Resource::Bucket(bucket.clone());
            self.authorize_with(policy_set, Action::ListBucket, resource, keys)
                .ok()
        };
        list(&keys).or_else(|| {
            keys.set("s3:delimiter", "/");
            list(&keys)
        })
    }

    /// Authorizes a listing of some prefix that the caller's policies name.
    pub fn authorize_named_prefix(&self, state: &State, bucket: &BucketName) -> Option<Permit> {
        let policy_set = self
            .policy_set(state, &Resource::Bucket(bucket.clone()))
            .ok()?;
        let policies = policy_set.inline.iter().chain(policy_set.user.iter());
        policies
            .chain(&policy_set.bucket)
            .flat_map(|policy| policy.listing_prefixes(bucket, &self.context))
            .take(LISTING_PREFIXES_MAX)
            .find_map(|prefix| self.authorize_listing(&policy_set, bucket, &prefix))
    }

    /// Returns whether the caller may upload to the whole bucket, or to a prefix that their
    /// policies name.
    pub fn may_upload_to(&self, state: &State, bucket: &BucketName) -> bool {
        let Ok(policy_set) = self.policy_set(state, &Resource::Bucket(bucket.clone())) else {
            return false;
        };
        let policies = policy_set.inline.iter().chain(policy_set.user.iter());
        policies
            .chain(&policy_set.bucket)
            .flat_map(|policy| policy.named_prefixes(bucket, &self.context))
            .take(LISTING_PREFIXES_MAX)
            // A policy that covers all objects also matches an object named `*`.
            .chain(["*".to_owned()])
            .filter_map(|prefix| ObjectKey::parse(&prefix).ok())
            .map(|key| Resource::Object(bucket.clone(), key))
            .any(|object| self.authorize(state, Action::PutObject, object).is_ok())
    }

    /// Authorizes an action on the caller's own account, which is allowed by default.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if the caller is anonymous, a policy denies the action, or the credential's
    /// inline policy does not allow it.
    pub fn authorize_self_service(&self, state: &State, action: Action) -> Result<Permit, S3Error> {
        let policy_set = self.policy_set(state, &Resource::Service)?;
        self.decide(|| authorize_self_service(&self.identity, action, &policy_set, &self.context))
    }

    /// Runs a decision, and explains a denial that is due to the work budget or a missing privilege.
    fn decide<T>(&self, decision: impl FnOnce() -> Result<T, Denied>) -> Result<T, S3Error> {
        let overruns = self.context.overruns();
        decision().map_err(|denied| match denied {
            _ if self.context.overruns() != overruns => over_budget(),
            Denied::ByPolicy => ErrorCode::AccessDenied.into(),
            Denied::Unprivileged(action) => {
                let message = format!("Access Denied. {}", action.privilege_hint());
                S3Error::new(ErrorCode::AccessDenied, message)
            }
        })
    }

    /// Yields to other tasks once the request has used its time slice.
    ///
    /// Call this before each decision of a loop over buckets or keys.
    pub async fn yield_if_busy(&self) {
        loop {
            let started = *self.slice_started.lock();
            if started.elapsed() < TIME_SLICE {
                return;
            }
            tokio::task::yield_now().await;
            // Concurrent futures of one request share the slice that the first of them starts.
            let mut current = self.slice_started.lock();
            if *current == started {
                *current = Instant::now();
                return;
            }
        }
    }

    /// Runs the decisions for one bucket of a listing, after yielding if necessary.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if the caller's own policies exceed the work budget, because the listing
    /// would be incomplete. If the bucket has a policy, an overrun hides only that bucket:
    /// otherwise its owner could break the listings of all users.
    pub async fn decide_listed<T>(
        &self,
        bucket: &Bucket,
        decisions: impl FnOnce() -> T,
    ) -> Result<T, S3Error> {
        self.yield_if_busy().await;
        let overruns = self.context.overruns();
        let result = decisions();
        if self.context.overruns() == overruns || bucket.policy.is_some() {
            Ok(result)
        } else {
            Err(over_budget())
        }
    }

    /// Returns the same caller with one additional condition value.
    #[must_use]
    pub fn with_key(&self, key: &str, value: &str) -> Self {
        let mut context = self.context.clone();
        context.set(key, value);
        self.with_context(context)
    }

    /// Returns the same caller with additional values of condition keys.
    #[must_use]
    pub fn with_keys(&self, extra: &ConditionValues) -> Self {
        let mut context = self.context.clone();
        context.extend(extra);
        self.with_context(context)
    }

    /// Returns the same caller without the values of these condition keys.
    #[must_use]
    pub fn without_keys(&self, keys: &[&str]) -> Self {
        let mut context = self.context.clone();
        for key in keys {
            context.remove(key);
        }
        self.with_context(context)
    }

    fn with_context(&self, context: ConditionValues) -> Self {
        Self {
            identity: self.identity.clone(),
            root_name: self.root_name.clone(),
            key_owner: self.key_owner.clone(),
            context,
            is_overlong: self.is_overlong,
            policies: Arc::clone(&self.policies),
            slice_started: Mutex::new(Instant::now()),
        }
    }

    /// Checks for an explicit Deny in the given policies, ignoring Allow statements.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if a policy denies the action.
    pub fn check_not_denied_by(
        &self,
        policy_set: &PolicySet,
        action: Action,
        resource: &Resource,
        extra: &ConditionValues,
    ) -> Result<(), S3Error> {
        let user = self.identity.user();
        let mut context = self.context.clone();
        context.extend(extra);
        let mut policies = policy_set
            .user
            .iter()
            .chain(&policy_set.inline)
            .chain(&policy_set.bucket);
        let denies = |policy: &Arc<auth::Policy>| policy.denies(user, action, resource, &context);
        self.decide(|| {
            if policies.any(denies) {
                Err(Denied::ByPolicy)
            } else {
                Ok(())
            }
        })
    }

    /// Returns whether a resource in the named policy can match the bucket or its objects.
    pub fn policy_mentions_bucket(&self, state: &State, policy: &str, bucket: &BucketName) -> bool {
        self.policies
            .by_name(state, policy)
            .is_some_and(|policy| policy.mentions_bucket(bucket))
    }

    /// Returns the policies that apply to this caller and resource.
    ///
    /// # Errors
    ///
    /// `AccessDenied` if a policy is missing or unparsable, or a condition value is too long.
    pub fn policy_set(&self, state: &State, resource: &Resource) -> Result<PolicySet, S3Error> {
        if self.is_overlong {
            let reason =
                "The value of a policy condition key, such as the Referer header, is too long.";
            return Err(S3Error::new(ErrorCode::AccessDenied, reason));
        }
        let policy_set = self.policies.policy_set(
            state,
            &self.identity,
            self.key_owner.as_deref(),
            resource.bucket(),
        );
        policy_set.ok_or_else(|| ErrorCode::AccessDenied.into())
    }
}

/// Returns the claim of an OIDC user that serves best as a display name.
pub fn display_name(claims: &Claims) -> Option<&str> {
    let names = ["jwt:preferred_username", "jwt:email", "jwt:name"];
    let name = names.iter().find_map(|name| claims.get(*name)?.first());
    name.map(String::as_str)
}

fn over_budget() -> S3Error {
    let reason = "Access denied: the policies are too expensive to evaluate for this request. \
               Use fewer or simpler wildcards.";
    S3Error::new(ErrorCode::AccessDenied, reason)
}

/// Sets the condition keys that describe the caller. `key_owner` is `None` for an anonymous one.
pub(crate) fn set_owner_keys(context: &mut ConditionValues, key_owner: Option<&AccessKeyOwner>) {
    let Some(key_owner) = key_owner else {
        context.set("aws:PrincipalType", "Anonymous");
        return;
    };
    let principal_type = match &key_owner.session {
        Some(_) => "AssumedRole",
        None => "User",
    };
    context.set("aws:PrincipalType", principal_type);
    for (key, values) in key_owner.claims().into_iter().flatten() {
        values.iter().for_each(|value| context.set(key, value));
    }
    if let Some(name) = key_owner.owner.user() {
        set_name(context, name);
        set_groups(context, key_owner);
        if let Some(login) = key_owner.login.as_deref() {
            context.set("ldap:user", name);
            // Leave an empty login unset, so that the policy variable does not resolve.
            if !login.is_empty() {
                context.set("ldap:username", login);
            }
        }
    }
}

/// Sets the condition keys that hold the user's name.
pub(crate) fn set_name(context: &mut ConditionValues, name: &str) {
    context.set("aws:username", name);
    context.set("aws:userid", name);
    context.set("aws:PrincipalArn", format!("arn:aws:iam:::user/{name}"));
}

fn set_groups(context: &mut ConditionValues, key_owner: &AccessKeyOwner) {
    let [all_groups, ldap_groups] = GROUP_KEYS;
    for group in key_owner.groups.iter() {
        context.set(all_groups, group.as_str());
        if key_owner.login.is_some() {
            context.set(ldap_groups, group.as_str());
        }
    }
}

fn set_time(context: &mut ConditionValues, now: Timestamp) {
    for key in TIME_KEYS {
        context.set(key, now.as_secs().to_string());
    }
}

/// Returns the condition values common to all requests: source IP, TLS, time, user agent and
/// referrer.
pub fn base_conditions(
    headers: &HeaderMap,
    caller: ClientConnection,
    now: Timestamp,
) -> ConditionValues {
    let mut context = ConditionValues::default();
    context.set("aws:SourceIp", caller.address.to_canonical().to_string());
    context.set("aws:SecureTransport", caller.secure.to_string());
    if caller.secure {
        context.set("s3:TlsVersion", if caller.is_tls13 { "1.3" } else { "1.2" });
    }
    set_time(&mut context, now);
    for (name, key) in [(USER_AGENT, "aws:UserAgent"), (REFERER, "aws:Referer")] {
        if let Some(value) = headers.get(name) {
            context.set(key, String::from_utf8_lossy(value.as_bytes()));
        }
    }
    context
}
