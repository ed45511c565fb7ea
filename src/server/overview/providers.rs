//! Whoever names a provider hears of a mistake, and not the first guest.

use admin::{Ldap, OpenId};

use crate::config::Guests;
use crate::tls::client_config;

/// Asks those that are new or changed. One that is down keeps nobody from changing something else.
pub(super) async fn probe(old: Option<Guests>, new: Guests) -> Result<(), String> {
    let (providers, directory) = old.map(|old| (old.openid, old.ldap)).unwrap_or_default();
    for provider in new.openid {
        if providers.contains(&provider) {
            continue;
        }
        let host = provider.description.host().unwrap_or_default().to_owned();
        let openid = OpenId::new(provider, client_config(&new.authorities));
        let probed = openid.probe().await;
        probed.map_err(|error| refusal("OpenID provider", &host, &error))?;
    }
    let changed = new.ldap.filter(|now| Some(now) != directory.as_ref());
    if let Some(changed) = changed {
        let host = changed.host.clone();
        let ldap = Ldap::new(changed, client_config(&new.authorities));
        let probed = ldap.probe().await;
        probed.map_err(|error| refusal("directory", &host, &error))?;
    }
    Ok(())
}

fn refusal(what: &str, host: &str, error: &std::io::Error) -> String {
    format!("the {what} at {host} cannot be asked: {error}; with enable=off it is kept for later")
}
