//! Binds the credentials of federated users to the issuer and the policies that they were given
//! for. The credentials hold only names, which an administrator can reuse.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

use cluster_state::Identities;
use s3_types::S3Error;

/// The claim with the creation times of the user's policies, in the order of their names.
const POLICIES_CLAIM: &str = "sarsen:policies";

/// The claims of a federated user, by key.
pub type Claims = BTreeMap<String, Vec<String>>;

/// An identity provider whose name may have belonged to another issuer before.
pub trait Issuer: Send + Sync {
    /// Fetches the `iss` claim that the provider's tokens have now. `None` if it is unavailable.
    fn fetch_name(&self) -> Pin<Box<dyn Future<Output = Option<String>> + Send + '_>>;

    /// Returns whether a credential with these claims was issued for one of this issuer's users.
    ///
    /// # Errors
    ///
    /// `ServiceUnavailable` if that cannot be determined now.
    fn has_issued<'a>(
        &'a self,
        claims: &'a Claims,
    ) -> Pin<Box<dyn Future<Output = Result<bool, S3Error>> + Send + 'a>>;
}

/// Records in the claims of a new session which stored policies `names` refer to.
pub fn bind_policies(claims: &mut Claims, names: &BTreeSet<String>, identities: &Identities) {
    let times = Vec::from_iter(names.iter().map(|name| creation_time(name, identities)));
    if times.iter().any(|time| !time.is_empty()) {
        claims.insert(POLICIES_CLAIM.to_owned(), vec![times.join(",")]);
    }
}

/// Returns whether a policy was removed after [`bind_policies`], even if its name is in use again.
pub(crate) fn has_lost_policy(
    claims: &Claims,
    names: &BTreeSet<String>,
    identities: &Identities,
) -> bool {
    let times = claims.get(POLICIES_CLAIM).into_iter().flatten();
    let mut bound = times.flat_map(|times| times.split(',')).zip(names);
    bound.any(|(time, name)| !time.is_empty() && time != creation_time(name, identities))
}

/// Returns an empty string for a built-in or missing policy.
fn creation_time(name: &str, identities: &Identities) -> String {
    let policy = identities.policies.get(name);
    policy.map_or_else(String::new, |policy| policy.created_ms.to_string())
}
