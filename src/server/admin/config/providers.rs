//! Validates identity providers and webhooks when they are configured, so that the administrator
//! sees mistakes before users do.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use http::Uri;
use server_config::{Config, IdentityConfig};
use server_host::certs::trust::client_config;
use server_host::interfaces;
use server_node::local_node::LocalNode;
use settings::Settings;
use sts::{LdapProvider, OidcProvider};
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::cluster::ClusterAdmin;
use crate::events::check_changed_targets;

/// A name that takes longer to resolve is assumed to be external.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tests the external endpoints that differ between `old` and `new`.
///
/// Fails if an OIDC provider, LDAP server or notification target does not respond, if a webhook
/// points to a node of this deployment, or if a bucket has a rule for a removed target.
pub(super) async fn probe_changed(
    old: &Settings,
    new: &Settings,
    admin: &ClusterAdmin,
) -> Result<(), String> {
    let config = &admin.config;
    let old = config.with_settings(old).unwrap_or_else(|_| config.clone());
    let new = config
        .with_settings(new)
        .map_err(|error| error.to_string())?;
    let state = admin.node.cluster_state.view();
    reject_self_references(&old, &new, &known_endpoints(&admin.node)).await?;
    check_changed_targets(&old, &new, &state).await?;
    probe(old.identity, new.identity).await
}

/// Returns every `host:port` that is known to reach a node of this deployment.
fn known_endpoints(node: &LocalNode) -> Vec<String> {
    let mut endpoints: Vec<String> = node.topology.addresses().into_values().collect();
    for address in &node.listening {
        let all = address.ip().is_unspecified().then(interfaces);
        let ips = all.into_iter().flatten().chain([address.ip()]);
        endpoints.extend(ips.map(|ip| SocketAddr::new(ip, address.port()).to_string()));
    }
    endpoints
}

/// Probes new and changed providers only, so that an outage of one does not block unrelated
/// changes.
async fn probe(old: IdentityConfig, new: IdentityConfig) -> Result<(), String> {
    let providers = old.oidc;
    let ldap_config = old.ldap;
    for provider in new.oidc {
        if providers.contains(&provider) {
            continue;
        }
        let host = provider.discovery_url.host().unwrap_or_default().to_owned();
        let openid = OidcProvider::new(provider, client_config(&new.ca_paths));
        let probed = openid.probe().await;
        probed.map_err(|error| probe_error("OpenID provider", &host, &error))?;
    }
    let changed = new.ldap.filter(|now| Some(now) != ldap_config.as_ref());
    if let Some(changed) = changed {
        let host = changed.host.clone();
        let ldap = LdapProvider::new(changed, client_config(&new.ca_paths));
        let probed = ldap.probe().await;
        probed.map_err(|error| probe_error("LDAP server", &host, &error))?;
    }
    Ok(())
}

/// Returns the setting name and `host:port` of each webhook and identity provider.
fn outbound_endpoints(config: &Config) -> Vec<(&str, String)> {
    let address = |endpoint: &Uri| {
        let is_secure = endpoint.scheme_str() == Some("https");
        let port = endpoint
            .port_u16()
            .unwrap_or(if is_secure { 443 } else { 80 });
        format!("{}:{port}", endpoint.host().unwrap_or_default())
    };
    let hooks = &config.webhooks;
    let identity = &config.identity;
    let hooks = hooks.audit.iter().chain(&hooks.log);
    let hooks = hooks.map(|hook| (&*hook.name, address(&hook.endpoint)));
    let providers = identity.oidc.iter();
    let providers = providers.map(|provider| ("identity_openid", address(&provider.discovery_url)));
    let plugin = identity.plugin.iter();
    let plugin = plugin.map(|plugin| ("identity_plugin", address(&plugin.url)));
    let ldap_config = identity.ldap.iter();
    let ldap_config =
        ldap_config.map(|ldap| ("identity_ldap", format!("{}:{}", ldap.host, ldap.port)));
    let all = hooks.chain(providers).chain(plugin).chain(ldap_config);
    all.collect()
}

/// Rejects new endpoints that resolve to one of `nodes`. An audit webhook there would produce a new
/// record for each one delivered.
async fn reject_self_references(
    old: &Config,
    new: &Config,
    nodes: &[String],
) -> Result<(), String> {
    let resolve = async |endpoint: &str| -> Vec<(IpAddr, u16)> {
        let found = timeout(RESOLVE_TIMEOUT, lookup_host(endpoint)).await;
        let found = found.into_iter().flatten().flatten();
        found
            .map(|address| (address.ip().to_canonical(), address.port()))
            .collect()
    };
    let known = outbound_endpoints(old);
    for (name, endpoint) in outbound_endpoints(new)
        .iter()
        .filter(|endpoint| !known.contains(endpoint))
    {
        let node_addresses = join_all(nodes.iter().map(|node| resolve(node))).await;
        let is_node = |(ip, port): &(IpAddr, u16)| {
            // These addresses refer to whichever node uses them.
            let is_local = ip.is_loopback() || ip.is_unspecified();
            let mut node_addresses = node_addresses.iter().flatten();
            node_addresses.any(|address| address.1 == *port && (is_local || address.0 == *ip))
        };
        if resolve(endpoint).await.iter().any(is_node) {
            return Err(format!("{name}: {endpoint} is a node of this deployment"));
        }
    }
    Ok(())
}

fn probe_error(kind: &str, host: &str, error: &std::io::Error) -> String {
    format!(
        "failed to query the {kind} at {host}: {error}; set enable=off to save the configuration \
         anyway"
    )
}
