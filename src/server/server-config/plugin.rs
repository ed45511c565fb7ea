//! Configuration of MinIO's identity plugin, an external service that validates custom tokens.

use std::collections::BTreeSet;

use admin_api::PluginConfig;
use auth::SecretKey;

use crate::error::Error;
use crate::settings::Setting;
use crate::values::{parse_bool, parse_http_url, parse_names};

/// Reads the configuration, or `None` if it is unset or disabled. `value` takes names without
/// `IDENTITY_PLUGIN_`.
pub(crate) fn read(
    value: &dyn Fn(&str) -> Option<Setting>,
    warnings: &mut Vec<String>,
) -> Result<Option<PluginConfig>, Error> {
    let enabled = match value("ENABLE") {
        Some(setting) => setting.parse_with(parse_bool, "on or off")?,
        None => true,
    };
    let Some(endpoint) = value("URL").filter(|_| enabled) else {
        return Ok(None);
    };
    let policies = value("ROLE_POLICY");
    let policies = policies.ok_or_else(|| endpoint.requires("IDENTITY_PLUGIN_ROLE_POLICY"))?;
    let parse_policies = |text: &str| Some(parse_names(text)).filter(|names| !names.is_empty());
    let policies: BTreeSet<String> = policies.parse_with(parse_policies, "a list of policies")?;
    let uri = endpoint.parse_with(parse_http_url, "a URL")?;
    if uri.scheme_str() == Some("http") {
        let name = &endpoint.name;
        warnings.push(format!(
            "{name} is plain HTTP: a man in the middle could read tokens and forge identities"
        ));
    }
    let text = |name: &str| value(name).map(|setting| setting.value);
    Ok(Some(PluginConfig {
        url: uri,
        authorization: text("AUTH_TOKEN").map(SecretKey::new),
        role: text("ROLE_ID"),
        policies,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_with(pairs: &[(&str, &str)]) -> Result<Option<PluginConfig>, String> {
        let value = |key: &str| {
            let (name, value) = pairs.iter().find(|(name, _)| *name == key)?;
            Some(Setting {
                name: format!("MINIO_IDENTITY_PLUGIN_{name}"),
                value: (*value).to_owned(),
            })
        };
        read(&value, &mut Vec::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn plugin_needs_url_and_policies() {
        let (url, role) = (("URL", "https://a/b"), ("ROLE_POLICY", "readonly,mine"));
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
