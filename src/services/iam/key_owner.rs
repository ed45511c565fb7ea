//! Resolves access keys to their owners.
//!
//! In the cluster state this information is spread over many allocations, and with many users most
//! accesses miss the CPU cache. It is therefore collected once per key and cached.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock, Weak};

use admission::Account;
use auth::{AccessKey, Owner, Policy, Scope, SecretKey, Session, SigningKey};
use cluster_state::{
    ChangeToken, Credential, FederatedGrant, Identities, Shared, State, Suspension, User,
};
use parking_lot::Mutex;
use types::Timestamp;

use crate::federation::{Claims, has_lost_policy};

/// The name of LDAP among the identity providers.
pub const LDAP_PROVIDER: &str = "ldap";
/// The cache is cleared when it holds this many access keys.
const CACHED_KEYS_MAX: usize = 40_000;

/// The owner, secret and status of an access key.
pub(crate) struct AccessKeyOwner {
    pub(crate) owner: Owner,
    pub(crate) secret: SecretKey,
    pub(crate) session: Option<Session>,
    /// Set for a service account of a federated user.
    pub(crate) grant: Option<Box<FederatedGrant>>,
    /// The ID of the key that signed the session's token.
    pub(crate) token_key_id: u64,
    /// The owner's login name, for an LDAP user.
    pub(crate) login: Option<String>,
    pub(crate) groups: Shared<BTreeSet<String>>,
    pub(crate) suspension: Option<Suspension>,
    /// Whether the key has the restrictions of a share link.
    pub(crate) is_link: bool,
    is_service_account: bool,
    enabled: bool,
    expires_ms: Option<u64>,
    /// The most recently used signing key, so that it is derived once per day and region. Sessions
    /// are not cached and derive it for each request.
    signing_key: Mutex<Option<SigningKey>>,
    /// The version of the IAM state that this value was built from.
    version: ChangeToken<Identities>,
    policies: OnceLock<AttachedPolicies>,
    /// The account of the requests that are signed in their headers.
    pub(crate) account: OnceLock<Account>,
}

/// The policies of a user and their groups; `None` if one is missing or unparsable.
pub(crate) type AttachedPolicies = Option<Arc<[Arc<Policy>]>>;

impl AccessKeyOwner {
    fn new(owner: Owner, secret: SecretKey, state: &State) -> Self {
        let (user, enabled) = match &owner {
            Owner::User(name) => {
                let user = state.identities.users.get(name);
                (user, user.is_some_and(User::is_active))
            }
            Owner::Root | Owner::Federated(..) => (None, true),
        };
        Self {
            login: user.and_then(|user| user.login.clone()),
            groups: user.map(User::all_groups).unwrap_or_default(),
            suspension: user.and_then(User::suspension),
            owner,
            secret,
            session: None,
            is_link: false,
            is_service_account: false,
            grant: None,
            token_key_id: 0,
            enabled,
            expires_ms: None,
            signing_key: Mutex::default(),
            version: state.identities.change_token(),
            policies: OnceLock::new(),
            account: OnceLock::new(),
        }
    }

    /// Resolves the access key of root, the primary site, a user or a service account.
    fn for_access_key(name: &str, state: &State) -> Option<Self> {
        let new = |owner, credential: &Credential| {
            Self::new(owner, SecretKey::new(credential.secret_key.clone()), state)
        };
        let root = state.root.as_ref()?;
        if name == root.access_key {
            return Some(new(Owner::Root, root));
        }
        if let Some(credential) = state.sites.primary_credential(name) {
            return Some(new(Owner::Root, credential));
        }
        // An LDAP user has no secret key of their own.
        let user = state.identities.users.get(name);
        if let Some(user) = user.filter(|user| user.login.is_none()) {
            return Some(new(Owner::User(name.to_owned()), &user.credential));
        }
        let key = state.identities.service_accounts.get(name)?;
        let key_owner = new(key.to_owner(), &key.credential);
        Some(Self {
            enabled: key_owner.enabled && key.enabled && !state.is_key_revoked(key),
            is_link: key.has_link_name(),
            is_service_account: true,
            grant: key.federated.clone(),
            expires_ms: key.expires_ms,
            ..key_owner
        })
    }

    /// Resolves an access key or the name of an LDAP user. The result must not verify signatures.
    pub(crate) fn for_simulation(name: &str, state: &State) -> Option<Self> {
        Self::for_access_key(name, state).or_else(|| {
            state.identities.users.get(name)?;
            let owner = Owner::User(name.to_owned());
            Some(Self::new(owner, SecretKey::new(String::new()), state))
        })
    }

    /// Resolves a session. Returns `None` if it was revoked.
    pub(crate) fn for_session(
        session: Session,
        secret: SecretKey,
        token_key_id: u64,
        state: &State,
    ) -> Option<Self> {
        let is_valid = state.identities.is_session_valid(&session)
            && state.session_keys.get(token_key_id).is_some();
        let key_owner = is_valid.then(|| Self::new(session.owner.clone(), secret, state))?;
        let session = Some(session);
        Some(Self {
            session,
            token_key_id,
            ..key_owner
        })
    }

    /// Returns whether this is the credential of root or of the primary site, or a session of root
    /// without a policy, as the console uses. Root's other credentials are made for other callers.
    pub(crate) fn is_root_itself(&self) -> bool {
        let has_policy = self.session.iter().any(|session| session.policy.is_some());
        matches!(self.owner, Owner::Root) && !self.is_service_account && !has_policy
    }

    pub(crate) fn is_enabled(&self, now: Timestamp) -> bool {
        self.enabled && self.expires_ms.is_none_or(|end| end > now.as_millis())
    }

    /// Returns the owner's external identity provider; `None` for root and local users.
    pub(crate) fn provider(&self) -> Option<&str> {
        match &self.owner {
            Owner::Federated(name, _) => name.split('=').next(),
            Owner::Root | Owner::User(_) => self.login.as_ref().map(|_| LDAP_PROVIDER),
        }
    }

    /// Returns the claims of a session, or of the session that created a federated user's key.
    pub(crate) fn claims(&self) -> Option<&Claims> {
        let of_session = self.session.as_ref().map(|session| &session.claims);
        of_session.or(self.grant.as_ref().map(|grant| &grant.claims))
    }

    /// Returns whether one of a federated owner's policies has been removed since the login.
    pub(crate) fn has_lost_policy(&self, state: &State) -> bool {
        matches!((&self.owner, self.claims()), (Owner::Federated(_, names), Some(claims))
            if has_lost_policy(claims, names, &state.identities))
    }

    /// Returns the owner's policies in `state`. Bypasses the cache if the IAM state has changed.
    pub(crate) fn policies(
        &self,
        state: &State,
        look_up: impl FnOnce() -> AttachedPolicies,
    ) -> AttachedPolicies {
        if self.version == state.identities.change_token() {
            self.policies.get_or_init(look_up).clone()
        } else {
            look_up()
        }
    }

    pub(crate) fn signing_key(&self, scope: &Scope) -> SigningKey {
        let mut last = self.signing_key.lock();
        last.take_if(|key| key.scope() != scope);
        let derive = || SigningKey::derive(&self.secret, scope.clone());
        last.get_or_insert_with(derive).clone()
    }
}

/// Resolved access keys. Cleared whenever the cluster state changes.
#[derive(Default)]
pub(crate) struct KeyOwnerCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    state: Weak<State>,
    by_key: HashMap<AccessKey, Arc<AccessKeyOwner>>,
}

impl KeyOwnerCache {
    pub(crate) fn get(&self, key: &AccessKey, state: &Arc<State>) -> Option<Arc<AccessKeyOwner>> {
        let mut cache = self.0.lock();
        if cache.state.as_ptr() != Arc::as_ptr(state) || cache.by_key.len() >= CACHED_KEYS_MAX {
            cache.state = Arc::downgrade(state);
            cache.by_key = HashMap::new();
        }
        if let Some(key_owner) = cache.by_key.get(key) {
            return Some(Arc::clone(key_owner));
        }
        let key_owner = Arc::new(AccessKeyOwner::for_access_key(key.as_str(), state)?);
        cache.by_key.insert(key.clone(), Arc::clone(&key_owner));
        Some(key_owner)
    }
}
