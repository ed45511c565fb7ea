//! Configuration of OIDC providers.

use admin_api::{CodeFlowConfig, OidcConfig};
use auth::SecretKey;

use crate::error::Error;
use crate::settings::Setting;
use crate::values::{parse_bool, parse_http_url, parse_names};

/// Reads one provider, or `None` if it is unset or disabled.
///
/// `target` is the variable suffix: `_NAME`, or empty for the default provider. `value` takes names
/// without `IDENTITY_OPENID_` and that suffix.
pub(crate) fn read(
    target: &str,
    value: &dyn Fn(&str) -> Option<Setting>,
    warnings: &mut Vec<String>,
) -> Result<Option<OidcConfig>, Error> {
    let is_on = |name: &str, default: bool| match value(name) {
        Some(setting) => setting.parse_with(parse_bool, "on or off"),
        None => Ok(default),
    };
    let enabled = is_on("ENABLE", true)?;
    let Some(config_url) = value("CONFIG_URL").filter(|_| enabled) else {
        return Ok(None);
    };
    let discovery_url =
        config_url.parse_with(parse_http_url, "the URL of an OpenID configuration")?;
    if discovery_url.scheme_str() == Some("http") {
        let name = &config_url.name;
        warnings.push(format!(
            "{name} is plain HTTP: a man in the middle could forge identities and policies"
        ));
    }
    let client = value("CLIENT_ID");
    let client =
        client.ok_or_else(|| config_url.requires(&format!("IDENTITY_OPENID_CLIENT_ID{target}")))?;
    let text = |name: &str| value(name).map(|setting| setting.value);
    let claim = text("CLAIM_NAME").unwrap_or_else(|| "policy".to_owned());
    Ok(Some(OidcConfig {
        name: target.trim_start_matches('_').to_lowercase(),
        discovery_url,
        client_id: client.value,
        policy_claim: text("CLAIM_PREFIX").unwrap_or_default() + &claim,
        use_userinfo: is_on("CLAIM_USERINFO", false)?,
        role_policies: value("ROLE_POLICY").map(|role| parse_names(&role.value)),
        code_flow: CodeFlowConfig {
            display_name: text("DISPLAY_NAME"),
            client_secret: text("CLIENT_SECRET").map(SecretKey::new),
            scopes: text("SCOPES").map(|scopes| parse_names(&scopes).into_iter().collect()),
            redirect_uri: text("REDIRECT_URI"),
            // Earlier builds stored any value, so an invalid one must not invalidate the settings.
            is_redirect_dynamic: is_on("REDIRECT_URI_DYNAMIC", false).unwrap_or(false),
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(pairs: &[(&str, &str)]) -> Result<Option<OidcConfig>, String> {
        let value = |key: &str| {
            let (name, value) = pairs.iter().find(|(name, _)| *name == key)?;
            Some(Setting {
                name: format!("MINIO_IDENTITY_OPENID_{name}_B"),
                value: (*value).to_owned(),
            })
        };
        read("_B", &value, &mut Vec::new()).map_err(|error| error.to_string())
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
