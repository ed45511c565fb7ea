//! Whoever names a provider hears of a mistake, and not the first guest.

use std::net::IpAddr;
use std::time::Duration;

use admin::{Ldap, OpenId, port_of};
use futures_util::future::join_all;
use http::Uri;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::{Config, Guests};
use crate::tls::client_config;

/// A name that takes longer to resolve is taken for somebody else's.
const RESOLVE_WAIT: Duration = Duration::from_secs(2);

/// Asks those that are new or changed. One that is down keeps nobody from changing something else.
pub(super) async fn probe(old: Guests, new: Guests) -> Result<(), String> {
    let (providers, directory) = (old.openid, old.ldap);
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

/// Whom a node asks by this configuration: by name, with host and port.
fn asked(config: &Config) -> Vec<(&str, String)> {
    let at = |place: &Uri| format!("{}:{}", place.host().unwrap_or_default(), port_of(place));
    let (hooks, guests) = (&config.webhooks, &config.guests);
    let hooks = hooks.audit.iter().chain(&hooks.log);
    let hooks = hooks.map(|hook| (&*hook.name, at(&hook.endpoint)));
    let providers = guests.openid.iter();
    let providers = providers.map(|it| ("identity_openid", at(&it.description)));
    let plugin = guests.plugin.iter();
    let plugin = plugin.map(|it| ("identity_plugin", at(&it.place)));
    let directory = guests.ldap.iter();
    let directory = directory.map(|it| ("identity_ldap", format!("{}:{}", it.host, it.port)));
    let all = hooks.chain(providers).chain(plugin).chain(directory);
    all.collect()
}

/// Refuses places that are new and lead to one of `nodes`: each record of an audit would be the cause of another one.
pub(super) async fn check_apart(
    old: &Config,
    new: &Config,
    nodes: &[String],
) -> Result<(), String> {
    let resolve = async |place: &str| -> Vec<(IpAddr, u16)> {
        let found = timeout(RESOLVE_WAIT, lookup_host(place)).await;
        let found = found.into_iter().flatten().flatten();
        found
            .map(|at| (at.ip().to_canonical(), at.port()))
            .collect()
    };
    let known = asked(old);
    for (name, place) in asked(new).iter().filter(|it| !known.contains(it)) {
        let ours = join_all(nodes.iter().map(|node| resolve(node))).await;
        let is_ours = |(ip, port): &(IpAddr, u16)| {
            // On each node these lead to itself.
            let is_itself = ip.is_loopback() || ip.is_unspecified();
            let mut ours = ours.iter().flatten();
            ours.any(|at| at.1 == *port && (is_itself || at.0 == *ip))
        };
        if resolve(place).await.iter().any(is_ours) {
            return Err(format!("{name}: {place} is a node of this deployment"));
        }
    }
    Ok(())
}

fn refusal(what: &str, host: &str, error: &std::io::Error) -> String {
    format!("the {what} at {host} cannot be asked: {error}; with enable=off it is kept for later")
}
