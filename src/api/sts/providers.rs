//! Identity providers, which authenticate federated users for the STS API.

pub(crate) mod certificate;
pub(crate) mod ldap;
pub(crate) mod oidc;
pub(crate) mod plugin;
pub(crate) mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use iam::{Issuer, LDAP_PROVIDER};

use self::ldap::LdapProvider;
use self::oidc::OidcProvider;
use self::plugin::IdentityPlugin;

/// Prefix of the role ARNs of identity providers.
pub const ROLE_ARN_PREFIX: &str = "arn:minio:iam:::role/";

/// The configured external identity providers.
#[derive(Default)]
pub struct IdentityProviders {
    /// The OIDC providers.
    pub oidc: Vec<Arc<OidcProvider>>,
    /// The LDAP provider.
    pub ldap: Option<Arc<LdapProvider>>,
    /// The identity plugin for custom tokens.
    pub plugin: Option<IdentityPlugin>,
    /// Whether authentication by client certificate is enabled.
    pub certificates: bool,
}

impl IdentityProviders {
    /// Returns the provider names, as they appear in the names of federated users.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        let singles = [
            (LDAP_PROVIDER, self.ldap.is_some()),
            (plugin::PROVIDER_NAME, self.plugin.is_some()),
            (certificate::PROVIDER_NAME, self.certificates),
        ];
        let singles = singles.into_iter().filter(|(_, is_enabled)| *is_enabled);
        let singles = singles.map(|(name, _)| name.to_owned());
        singles
            .chain(self.oidc.iter().map(|oidc| oidc.provider_name()))
            .collect()
    }

    /// Returns the OIDC providers by name.
    pub(crate) fn issuers(&self) -> BTreeMap<String, Arc<dyn Issuer>> {
        let all = self.oidc.iter();
        all.map(|oidc| (oidc.provider_name(), Arc::clone(oidc) as Arc<dyn Issuer>))
            .collect()
    }
}
