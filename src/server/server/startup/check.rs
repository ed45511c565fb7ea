//! The steps of startup that commands run without starting the server.

use admin::setup_file;
use admin::update::RESTART_CHECK_VARIABLE;
use server_config::{Config, Tls};
use server_host::interfaces;
use server_http::tls::Certificates;
use server_import::use_data_dirs;
use server_telemetry::logging;
use tokio::runtime::Runtime;
use types::NodeId;

use super::Error;
use super::ports::{configured_id, tls_acceptor};

/// Returns this node's number in the arguments, and `config` with the directories of its drives.
pub(crate) async fn locate_drives(config: &Config) -> Result<(NodeId, Config), Error> {
    let node = configured_id(config, &interfaces()).await?;
    let mut config = config.clone();
    use_data_dirs(&mut config, node).await?;
    Ok((node, config))
}

/// Runs the steps of startup that change nothing. The server may be running meanwhile. Blocks.
pub(crate) fn check(config: &Config) -> Result<(), Error> {
    logging::filter(&config.output.filter)?;
    // An invalid file does not stop the node, and so must not prevent a restart or rollback.
    if let Some(path) = &config.setup_file
        && std::env::var_os(RESTART_CHECK_VARIABLE).is_none()
    {
        setup_file::load(path, &config.startup_env)?.check()?;
    }
    erasure::self_test().map_err(|_| Error::SelfTest)?;
    let interfaces = interfaces();
    // The other modes generate missing files.
    if let Tls::Files(_) = config.tls {
        tls_acceptor(
            config,
            Certificates::load(&config.tls, &interfaces)?.as_ref(),
        )?;
    }
    let (node, config) = Runtime::new()?.block_on(locate_drives(config))?;
    Ok(node_join::check_drives(&config, node)?)
}
