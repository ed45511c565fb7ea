//! The clients of the key servers that the configuration names.

use kms::{KeyServer, ServerConfig};

use crate::config::Config;
use crate::tls::client_config;

/// Connects to none of them: a node starts while its key server is down.
pub(crate) fn key_servers(config: &Config) -> Vec<Box<dyn KeyServer>> {
    let client = |server: &ServerConfig| server.client(client_config(&server.ca_paths));
    config.keys.servers.iter().map(client).collect()
}
