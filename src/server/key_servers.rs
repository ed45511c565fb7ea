//! Clients for the configured key servers.

use kms::{KeyServer, ServerConfig};

use crate::config::Config;
use crate::tls::client_config;

/// Creates the clients without connecting, so that a node can start while a key server is down.
pub(crate) fn key_servers(config: &Config) -> Vec<Box<dyn KeyServer>> {
    let client = |server: &ServerConfig| server.client(client_config(&server.ca_paths));
    config.keys.servers.iter().map(client).collect()
}
