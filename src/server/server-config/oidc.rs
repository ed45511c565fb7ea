//! Configuration of OIDC providers.

use auth::SecretKey;
use iam::provider_config::{CodeFlowConfig, OidcConfig};
use settings::table::identity_openid as keys;

use crate::error::Error;
use crate::variables::Variables;

/// Reads one provider, or `None` if it is unset or disabled.
///
/// `target` is the variable suffix: `_NAME`, or empty for the default provider.
pub(crate) fn read(
    vars: &Variables,
    target: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<OidcConfig>, Error> {
    let vars = vars.scoped(&keys::GROUP, target);
    let enabled = vars.get(&keys::ENABLE)?;
    let Some(config_url) = vars.value(&keys::CONFIG_URL).filter(|_| enabled) else {
        return Ok(None);
    };
    let discovery_url = config_url.parse(&keys::CONFIG_URL)?;
    if discovery_url.scheme_str() == Some("http") {
        let name = &config_url.name;
        warnings.push(format!(
            "{name} is plain HTTP: a man in the middle could forge identities and policies"
        ));
    }
    let client = vars.require(&keys::CLIENT_ID, &config_url)?;
    let claim = vars.get(&keys::CLAIM_NAME)?;
    Ok(Some(OidcConfig {
        name: target.trim_start_matches('_').to_lowercase(),
        discovery_url,
        client_id: client.value,
        policy_claim: vars.optional(&keys::CLAIM_PREFIX)?.unwrap_or_default() + &claim,
        use_userinfo: vars.get(&keys::CLAIM_USERINFO)?,
        role_policies: vars.optional(&keys::ROLE_POLICY)?,
        code_flow: CodeFlowConfig {
            display_name: vars.optional(&keys::DISPLAY_NAME)?,
            client_secret: vars.optional(&keys::CLIENT_SECRET)?.map(SecretKey::new),
            scopes: vars.optional(&keys::SCOPES)?.map(Vec::from_iter),
            redirect_uri: vars.optional(&keys::REDIRECT_URI)?,
            is_redirect_dynamic: vars.get(&keys::REDIRECT_URI_DYNAMIC)?,
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(pairs: &[(&str, &str)]) -> Result<Option<OidcConfig>, String> {
        let vars = Variables::for_group(&keys::GROUP, "_B", pairs);
        read(&vars, "_B", &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn provider_needs_url_and_client_id() {
        let url = ("CONFIG_URL", "https://idp/.well-known/openid-configuration");
        let client = ("CLIENT_ID", "sarsen");
        assert_eq!(read_with(&[client]), Ok(None));
        assert_eq!(read_with(&[url, client, ("ENABLE", "off")]), Ok(None));
        for invalid in [&[url][..], &[client, ("CONFIG_URL", "idp")]] {
            assert!(read_with(invalid).is_err(), "{invalid:?}");
        }
        let provider = read_with(&[url, client]).unwrap().unwrap();
        assert_eq!(
            (provider.policy_claim.as_str(), provider.role_policies),
            ("policy", None)
        );
        assert_eq!(provider.name, "b");
        let role = ("ROLE_POLICY", "readonly, diagnostics");
        let provider = read_with(&[url, client, role]).unwrap().unwrap();
        assert_eq!(provider.role_policies.map(|role| role.len()), Some(2));
    }
}
