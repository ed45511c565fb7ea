//! Handlers for users, groups, policies and credentials.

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

use admin_types::routes::parameters::Realm;
use cluster_state::is_distinguished_name;

/// Returns the realm in which a user or group name has its form.
fn realm_of(name: &str) -> Realm {
    if is_distinguished_name(name) {
        Realm::Ldap
    } else {
        Realm::Builtin
    }
}
