//! Whoever names a provider hears of a mistake, and not the first guest.

use std::net::IpAddr;
use std::time::Duration;

use admin::{Ldap, OpenId, port_of};
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::config::{Guests, Webhook, Webhooks};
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

/// Refuses webhooks that are new and lead to one of `nodes`: each record would be the cause of another one.
pub(super) async fn check_apart(
    old: &Webhooks,
    new: &Webhooks,
    nodes: &[String],
) -> Result<(), String> {
    let resolve = async |place: &str| -> Vec<(IpAddr, u16)> {
        let found = timeout(RESOLVE_WAIT, lookup_host(place)).await;
        let found = found.into_iter().flatten().flatten();
        found
            .map(|at| (at.ip().to_canonical(), at.port()))
            .collect()
    };
    let known = |hook: &&Webhook| old.audit.contains(hook) || old.log.contains(hook);
    for hook in new.audit.iter().chain(&new.log).filter(|hook| !known(hook)) {
        let (host, port) = (
            hook.endpoint.host().unwrap_or_default(),
            port_of(&hook.endpoint),
        );
        let there = resolve(&format!("{host}:{port}")).await;
        let ours = join_all(nodes.iter().map(|node| resolve(node))).await;
        if ours.iter().flatten().any(|at| there.contains(at)) {
            return Err(format!(
                "{}: {host}:{port} is a node of this deployment",
                hook.name
            ));
        }
    }
    Ok(())
}

fn refusal(what: &str, host: &str, error: &std::io::Error) -> String {
    format!("the {what} at {host} cannot be asked: {error}; with enable=off it is kept for later")
}
