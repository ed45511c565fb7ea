//! Caches parsed policies and collects those that apply to a request.

use std::borrow::Borrow;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use auth::{AccessKey, Identity, MalformedPolicy, Owner, Policy, PolicySet, PublicAcls, built_in};
use cluster_state::State;
use parking_lot::{Mutex, RwLock};
use types::{BucketId, BucketName, Epoch};

use crate::guardrails::Guardrails;
use crate::key_owner::{AccessKeyOwner, AttachedPolicies};

/// Maximum number of cached policies of each kind.
const CACHE_ENTRIES_MAX: usize = 4096;

/// Memory for the parsed policies of sessions, and again for those of service accounts.
const CREDENTIAL_POLICY_BYTES_MAX: usize = 16 << 20;
/// Memory for parsed bucket policies.
const BUCKET_POLICY_BYTES_MAX: usize = 64 << 20;

/// Parsed policies by key `K`, each with a version `V` that reveals when it is outdated.
struct VersionedCache<K, V> {
    bytes_max: usize,
    cache: Mutex<CacheState<K, V>>,
}

struct CacheState<K, V> {
    entries: HashMap<K, (V, Arc<Policy>)>,
    /// The size of all policies inserted since the cache was last cleared.
    bytes: usize,
}

impl<K: Hash + Eq, V: PartialEq + Clone> VersionedCache<K, V> {
    fn new(bytes_max: usize) -> Self {
        let entries = HashMap::new();
        let cache = Mutex::new(CacheState { entries, bytes: 0 });
        Self { bytes_max, cache }
    }

    /// Returns the cached policy, or parses it. `version_len` is the heap size of `version`.
    fn get_or_parse<Q>(
        &self,
        key: &Q,
        version: &V,
        version_len: usize,
        parse: impl FnOnce() -> Result<Policy, MalformedPolicy>,
    ) -> Result<Arc<Policy>, MalformedPolicy>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ToOwned<Owned = K> + ?Sized,
    {
        if let Some((cached_version, policy)) = self.cache.lock().entries.get(key)
            && cached_version == version
        {
            return Ok(Arc::clone(policy));
        }
        // Parsed without the lock, so that one caller's large policy does not block the others.
        let policy = Arc::new(parse()?);
        let size = policy.memory_size() + version_len;
        let mut cache = self.cache.lock();
        if cache.entries.len() >= CACHE_ENTRIES_MAX
            || cache.bytes.saturating_add(size) > self.bytes_max
        {
            cache.entries.clear();
            cache.bytes = 0;
        }
        cache.bytes = cache.bytes.saturating_add(size);
        let entry = (version.clone(), Arc::clone(&policy));
        cache.entries.insert(key.to_owned(), entry);
        Ok(policy)
    }
}

/// Caches of parsed policies. Bucket and session policies are versioned by their text, named and
/// service account policies by the Raft entry that wrote them.
pub(crate) struct PolicyCache {
    buckets: VersionedCache<BucketId, String>,
    sessions: VersionedCache<String, String>,
    named: VersionedCache<String, Epoch>,
    service_accounts: VersionedCache<String, Epoch>,
    /// The current guardrails, which decide whether a public bucket policy applies.
    pub(crate) guardrails: RwLock<Guardrails>,
}

impl Default for PolicyCache {
    fn default() -> Self {
        Self {
            buckets: VersionedCache::new(BUCKET_POLICY_BYTES_MAX),
            sessions: VersionedCache::new(CREDENTIAL_POLICY_BYTES_MAX),
            // Only administrators create these, and cached users keep them in memory anyway.
            named: VersionedCache::new(usize::MAX),
            service_accounts: VersionedCache::new(CREDENTIAL_POLICY_BYTES_MAX),
            guardrails: RwLock::default(),
        }
    }
}

impl PolicyCache {
    /// Returns all policies that apply to a caller, including that of `bucket`.
    ///
    /// Returns `None` if one is missing or unparsable. It might contain a Deny, so the request must
    /// be denied.
    pub(crate) fn policy_set(
        &self,
        state: &State,
        identity: &Identity,
        key_owner: Option<&AccessKeyOwner>,
        bucket: Option<&BucketName>,
    ) -> Option<PolicySet> {
        let mut policy_set = PolicySet::default();
        let identities = &state.identities;
        let root = state.root.as_ref().map(|root| root.access_key.as_str());
        let key = identity.access_key().map(AccessKey::as_str);
        if let Some(session) = identity.session() {
            if let Some(text) = &session.policy {
                let parse = || Policy::parse_for_identity(text);
                let policy =
                    self.sessions
                        .get_or_parse(&session.access_key, text, text.len(), parse);
                policy_set.inline = Some(ok_or_log(&session.access_key, policy)?);
            }
        } else if let Some(key) = key.filter(|key| Some(*key) != identity.user().or(root))
            && state.sites.primary_credential(key).is_none()
        {
            // The key belongs to a service account.
            let account = identities.service_accounts.get(key)?;
            if let Some(text) = &account.policy {
                let parse = || Policy::parse_for_identity(text);
                let policy = self
                    .service_accounts
                    .get_or_parse(key, &account.revision, 0, parse);
                policy_set.inline = Some(ok_or_log(key, policy)?);
            }
        }
        // The holder of a share link is a stranger, whom a bucket's Deny binds like any other.
        if matches!(identity, Identity::Root(_)) && !key_owner.is_some_and(|key| key.is_link) {
            return Some(policy_set);
        }
        if let Some(key_owner) = key_owner {
            if key_owner.has_lost_policy(state) {
                return None;
            }
            policy_set.user =
                key_owner.policies(state, || self.attached_to(state, &key_owner.owner))?;
        }
        policy_set.acls = bucket.and_then(|name| self.effective_acls(state, name));
        if let Some(name) = bucket
            && let Some(policy) = self.for_bucket(state, name)
        {
            let policy = ok_or_log(name.as_str(), policy)?;
            // Without the bucket policy and the ACLs, nothing allows an anonymous request.
            let is_restricted = *identity == Identity::Anonymous
                && self.guardrails.read().restricts_public_policy(state, name)
                && policy.is_public();
            policy_set.bucket = (!is_restricted).then_some(policy);
            policy_set.acls = policy_set.acls.filter(|_| !is_restricted);
        }
        Some(policy_set)
    }

    /// Returns [`Guardrails::effective_acls`], without taking the lock if the bucket has no ACLs.
    ///
    /// A standby ignores ACLs. Those of its objects are not the primary's, and cannot be revoked.
    pub(crate) fn effective_acls(&self, state: &State, name: &BucketName) -> Option<PublicAcls> {
        let bucket = state
            .buckets
            .get(name.as_str())
            .filter(|bucket| bucket.has_acls() && !state.is_standby())?;
        self.guardrails.read().effective_acls(bucket)
    }

    /// Returns the policy of a bucket, or `None` if it has none.
    pub(crate) fn for_bucket(
        &self,
        state: &State,
        name: &BucketName,
    ) -> Option<Result<Arc<Policy>, MalformedPolicy>> {
        let bucket = state.buckets.get(name.as_str())?;
        let text = bucket.policy.as_ref()?;
        let parse = || Policy::parse_for_bucket(text, name);
        Some(
            self.buckets
                .get_or_parse(&bucket.id(), text, text.len(), parse),
        )
    }

    fn attached_to(&self, state: &State, owner: &Owner) -> AttachedPolicies {
        let names = attached_policy_names(state, owner)?;
        // Disabling a group must not grant access, so its Deny statements stay in force.
        let denials = disabled_group_policies(state, owner)
            .map(|name| Some(Arc::new(self.by_name(state, name)?.only_denials())));
        names
            .into_iter()
            .map(|name| self.by_name(state, name))
            .chain(denials)
            .collect()
    }

    pub(crate) fn by_name(&self, state: &State, name: &str) -> Option<Arc<Policy>> {
        let policy = match state.identities.policies.get(name) {
            Some(policy) => {
                let parse = || Policy::parse_for_identity(&policy.text.decompress());
                self.named.get_or_parse(name, &policy.revision, 0, parse)
            }
            None => {
                let text = built_in(name)?;
                self.named
                    .get_or_parse(name, &Epoch::ZERO, 0, || Policy::parse_for_identity(text))
            }
        };
        ok_or_log(name, policy)
    }
}

/// Returns the names of the policies of an account and its enabled groups; `None` if it is unknown.
pub(crate) fn attached_policy_names<'a>(
    state: &'a State,
    owner: &'a Owner,
) -> Option<BTreeSet<&'a str>> {
    let identities = &state.identities;
    Some(match owner {
        Owner::Root => BTreeSet::new(),
        Owner::User(name) => identities.effective_policies(identities.users.get(name)?),
        Owner::Federated(_, names) => names.iter().map(String::as_str).collect(),
    })
}

/// Returns the names of the policies attached to the disabled groups of a user.
pub(crate) fn disabled_group_policies<'a>(
    state: &'a State,
    owner: &Owner,
) -> impl Iterator<Item = &'a String> {
    let user = match owner {
        Owner::User(name) => state.identities.users.get(name),
        Owner::Root | Owner::Federated(..) => None,
    };
    user.into_iter()
        .flat_map(|user| &user.groups)
        .filter_map(|name| state.identities.groups.get(name))
        .filter(|group| !group.enabled)
        .flat_map(|group| &group.policies)
}

fn ok_or_log(name: &str, parsed: Result<Arc<Policy>, MalformedPolicy>) -> Option<Arc<Policy>> {
    let log = |error: &MalformedPolicy| tracing::error!(%error, name, "failed to parse policy");
    parsed.inspect_err(log).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_session_policies_stay_within_their_memory() {
        const WILDCARDS: usize = 1900;
        /// A parsed `?` takes at least this many bytes.
        const WILDCARD_SIZE: usize = 32;
        let arn = format!("arn:aws:s3:::{}", "?".repeat(WILDCARDS));
        let text =
            format!(r#"{{"Statement":{{"Effect":"Allow","Action":"s3:*","Resource":"{arn}"}}}}"#);
        let parsed = Policy::parse_for_identity(&text).unwrap();
        let sessions = PolicyCache::default().sessions;
        for session in 0..1000 {
            let name = session.to_string();
            let policy = sessions.get_or_parse(&name, &text, text.len(), || Ok(parsed.clone()));
            assert!(policy.is_ok());
            let cached = sessions.cache.lock().entries.len();
            assert!(
                (1..=CREDENTIAL_POLICY_BYTES_MAX / (WILDCARDS * WILDCARD_SIZE)).contains(&cached)
            );
        }
    }
}
