//! The permission that a request needs, and what it may depend on.

use std::collections::BTreeSet;

use admin_types::routes::{Permission, Route, action_names};
use auth::{Action, ConditionValues, Identity, Resource};
use cluster_state::{ServiceAccount, State};
use types::BucketName;

/// The permission that one request needs. It starts as that of its row.
#[derive(Debug)]
pub(crate) struct Access {
    /// The caller must be allowed at least one of these actions.
    pub(crate) any_of: Vec<Action>,
    /// What policies are evaluated against.
    pub(crate) resource: Resource,
    /// The prefix of a request that is authorized like a listing; see [`listing_conditions`].
    pub(crate) listed_prefix: Option<String>,
    /// Whether the caller acts on their own account, which is allowed unless explicitly denied.
    pub(crate) is_self_service: bool,
    /// Whether the request is denied, whatever policies allow.
    pub(crate) is_denied: bool,
    /// Whether the body has the lifetime of a service account, which policies can limit. Until it
    /// is parsed, it is enough that the shortest lifetime is allowed.
    pub(crate) has_lifetime: bool,
}

impl Access {
    pub(crate) fn of(route: &Route, caller: &Caller<'_>) -> Self {
        Self {
            any_of: match route.permission {
                Permission::Selected => Vec::new(),
                _ => parse_actions(route.actions),
            },
            resource: Resource::Service,
            listed_prefix: None,
            is_self_service: false,
            is_denied: match route.permission {
                Permission::AnyOf | Permission::AnyOfUnlessDenied | Permission::Selected => false,
                Permission::Root => !caller.is_root,
                Permission::Primary => !caller.is_primary_site(),
                // The holder of a link must not learn the owner's name or policies.
                Permission::Anyone => caller.is_link(),
                Permission::Link => !caller.is_link(),
            },
            has_lifetime: false,
        }
    }

    /// Requires one of the actions of a row with [`Permission::Selected`].
    pub(crate) fn select(&mut self, action: Action) {
        self.any_of = vec![action];
    }

    /// Lets policies limit the request to the only bucket that it affects, if the name is valid.
    pub(crate) fn set_bucket(&mut self, name: &str) {
        self.resource = BucketName::parse(name).map_or(Resource::Service, Resource::Bucket);
    }
}

/// Returns the condition values of a recursive listing of `prefix`, with pages of the default size.
pub(crate) fn listing_conditions(prefix: &str) -> ConditionValues {
    let mut conditions = ConditionValues::default();
    conditions.set("s3:prefix", prefix);
    conditions.set("s3:max-keys", "1000");
    conditions
}

/// Returns the actions in a column of the table. An unknown name grants nothing.
pub(crate) fn parse_actions(names: &str) -> Vec<Action> {
    let find = |name: String| Action::ALL.iter().find(|action| action.as_str() == name);
    action_names(names).filter_map(find).copied().collect()
}

/// An authenticated caller.
pub(crate) struct Caller<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) state: &'a State,
    /// See [`account_name`](crate::context::account_name).
    pub(crate) account: &'a str,
    /// Whether the root credential itself signed the request.
    pub(crate) is_root: bool,
    /// Whether the console gateway built the request.
    pub(crate) is_console: bool,
    /// The master key of a request that names none.
    pub(crate) default_master_key: &'a str,
}

impl Caller<'_> {
    /// Returns whether the caller may act on their own account without an Allow.
    ///
    /// A service account may not. Otherwise it could escape its policy by creating a less
    /// restricted service account. Nor may a session that does not act as its user: it must not see
    /// any secret key.
    pub(crate) fn has_self_service(&self) -> bool {
        let is_restricted_session = self.is_session() && self.identity.user() != Some(self.account);
        !self.is_service_account() && !is_restricted_session
    }

    /// Returns whether `user` is the caller's own account, with self-service rights.
    pub(crate) fn is_user(&self, user: &str) -> bool {
        self.has_self_service() && user == self.account
    }

    /// Like [`Self::is_user`], for a list that selects the caller if it is empty.
    pub(crate) fn is_each_user(&self, users: &BTreeSet<String>) -> bool {
        self.has_self_service() && users.iter().all(|user| user == self.account)
    }

    /// Returns whether a service account belongs to the caller, who has self-service rights.
    pub(crate) fn owns_key(&self, access_key: &str) -> bool {
        let root = self
            .state
            .root
            .as_ref()
            .map(|root| root.access_key.as_str());
        let key = self.state.identities.service_accounts.get(access_key);
        let owner = key.and_then(|key| key.owner.as_deref().or(root));
        owner.is_some_and(|owner| self.is_user(owner))
    }

    pub(crate) fn is_session(&self) -> bool {
        self.identity.session().is_some()
    }

    pub(crate) fn is_service_account(&self) -> bool {
        let keys = &self.state.identities.service_accounts;
        keys.contains_key(self.account)
    }

    fn access_key(&self) -> &str {
        self.identity.access_key().map_or("", |key| key.as_str())
    }

    /// Returns whether a service account signed the request, and satisfies `condition`.
    fn is_key(&self, condition: fn(&ServiceAccount) -> bool) -> bool {
        let keys = &self.state.identities.service_accounts;
        keys.get(self.access_key()).is_some_and(condition)
    }

    fn is_link(&self) -> bool {
        self.is_key(ServiceAccount::is_link)
    }

    /// Returns whether the caller has the restrictions of a link in the S3 API.
    pub(crate) fn has_link_name(&self) -> bool {
        self.is_key(ServiceAccount::has_link_name)
    }

    fn is_primary_site(&self) -> bool {
        let sites = &self.state.sites;
        sites.primary_credential(self.access_key()).is_some()
    }
}
