//! Handlers for users, groups, policies and credentials, and the query parameters that they share.

pub(crate) mod access;
pub(crate) mod account;
pub(crate) mod federated_keys;
pub(crate) mod groups;
pub(crate) mod import;
pub(crate) mod issuers;
pub(crate) mod links;
pub(crate) mod policies;
pub(crate) mod root;
pub(crate) mod service_accounts;
pub(crate) mod sessions;
pub(crate) mod users;

use std::collections::BTreeSet;

use auth::normalize_name;
use cluster_state::is_distinguished_name;
use s3_types::{ErrorCode, Query, S3Error};

/// The identity provider that manages a user or group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Realm {
    /// The built-in user database.
    Builtin,
    /// An LDAP server.
    Ldap,
}

impl Realm {
    /// Returns whether `name` has the form of a user or group name in this realm.
    pub(crate) fn contains(self, name: &str) -> bool {
        is_distinguished_name(name) == (self == Self::Ldap)
    }
}

/// The status of a user or group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccountStatus {
    Enabled,
    Disabled,
}

/// The response format of a policy info request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PolicyDetail {
    /// Only the policy document.
    Document,
    /// The document and its timestamps.
    WithDates,
}

/// Selects the users whose access keys are listed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UserFilter {
    All,
    /// These users, or the caller if the set is empty.
    Only(BTreeSet<String>),
}

impl UserFilter {
    /// Parses the filter. `param` is the query parameter that lists the users.
    pub(crate) fn parse(query: &Query, param: &str) -> Self {
        match query.value("all") {
            Some("true") => Self::All,
            _ => Self::Only(name_params(query, param)),
        }
    }

    /// Parses a filter of OIDC subjects, which are case-sensitive even if they look like DNs.
    pub(crate) fn parse_subjects(query: &Query) -> Self {
        if query.value("all") == Some("true") {
            return Self::All;
        }
        let pairs = query.pairs().filter(|(name, _)| *name == "users");
        Self::Only(pairs.map(|(_, subject)| subject.to_owned()).collect())
    }
}

/// The types of access keys that a listing includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyTypes {
    pub(crate) service_accounts: bool,
    pub(crate) sessions: bool,
}

impl KeyTypes {
    pub(crate) fn parse(query: &Query) -> Result<Self, S3Error> {
        let (service_accounts, sessions) = match query.value("listType").unwrap_or_default() {
            "" | "all" => (true, true),
            "svcacc-only" => (true, false),
            "sts-only" => (false, true),
            "users-only" => (false, false),
            _ => return Err(ErrorCode::XMinioAdminInvalidArgument.into()),
        };
        Ok(Self {
            service_accounts,
            sessions,
        })
    }
}

/// Selects the policy mappings to list. An empty filter selects all.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct EntityFilter {
    pub(crate) users: BTreeSet<String>,
    pub(crate) groups: BTreeSet<String>,
    pub(crate) policies: BTreeSet<String>,
}

/// Returns all values of a repeated query parameter as normalized names.
pub(crate) fn name_params(query: &Query, param: &str) -> BTreeSet<String> {
    let pairs = query.pairs().filter(|(name, _)| *name == param);
    pairs.map(|(_, value)| normalize_name(value)).collect()
}
