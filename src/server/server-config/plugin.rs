//! Configuration of MinIO's identity plugin, an external service that validates custom tokens.

use auth::SecretKey;
use iam::provider_config::PluginConfig;
use settings::table::identity_plugin as keys;

use crate::error::Error;
use crate::variables::Variables;

/// Reads the configuration, or `None` if it is unset or disabled.
pub(crate) fn read(
    vars: &Variables,
    warnings: &mut Vec<String>,
) -> Result<Option<PluginConfig>, Error> {
    let enabled = vars.get(&keys::ENABLE)?;
    let Some(endpoint) = vars.value(&keys::URL).filter(|_| enabled) else {
        return Ok(None);
    };
    let policies = vars.require(&keys::ROLE_POLICY, &endpoint)?;
    let parse_policies = |text: &str| {
        keys::ROLE_POLICY
            .parse(text)
            .filter(|names| !names.is_empty())
    };
    let policies = policies.parse_with(parse_policies, "a list of policies")?;
    let uri = endpoint.parse(&keys::URL)?;
    if uri.scheme_str() == Some("http") {
        let name = &endpoint.name;
        warnings.push(format!(
            "{name} is plain HTTP: a man in the middle could read tokens and forge identities"
        ));
    }
    Ok(Some(PluginConfig {
        url: uri,
        authorization: vars.optional(&keys::AUTH_TOKEN)?.map(SecretKey::new),
        role: vars.optional(&keys::ROLE_ID)?,
        policies,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(pairs: &[(&str, &str)]) -> Result<Option<PluginConfig>, String> {
        let vars = Variables::for_group(&keys::GROUP, "", pairs);
        read(&vars, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn plugin_needs_url_and_policies() {
        let url = ("URL", "https://a/b");
        let role = ("ROLE_POLICY", "readonly,mine");
        assert_eq!(read_with(&[role]), Ok(None));
        assert_eq!(read_with(&[url, role, ("ENABLE", "off")]), Ok(None));
        let error = read_with(&[url]).unwrap_err();
        assert!(
            error.contains("no MINIO_IDENTITY_PLUGIN_ROLE_POLICY"),
            "{error}"
        );
        for invalid in [[url, ("ROLE_POLICY", ",")], [("URL", "a"), role]] {
            assert!(read_with(&invalid).is_err(), "{invalid:?}");
        }
        let plugin = read_with(&[url, role, ("AUTH_TOKEN", "canary")]);
        let plugin = plugin.unwrap().unwrap();
        assert_eq!(plugin.policies.len(), 2);
        assert!(!format!("{plugin:?}").contains("canary"));
    }
}
