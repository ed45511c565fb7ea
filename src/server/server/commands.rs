//! Runs the server-side subcommands.

use std::fs::File;
use std::io;
use std::io::{Write, stdout};
use std::sync::Arc;

use admin::backup::{BackupError, back_up};
use admin::update::{Process, build_info, serve_install};
use node_join::recovery;
use node_join::recovery::RecoverError;
use release::{Manifest, RUNNING_BINARY};
use serde_json::json;
use server_config::Command;
use server_http::tls;
use server_telemetry::log_buffer::LogBuffer;
use server_telemetry::logging;
use tokio::runtime::Runtime;

use crate::startup;
use crate::startup::serve;

/// The failure of a subcommand. Displays as one line.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The server did not start.
    #[error(transparent)]
    Serve(#[from] startup::Error),
    /// Recovering or restoring the cluster state failed.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// A certificate could not be created or is invalid.
    #[error(transparent)]
    Certs(#[from] server_host::certs::Error),
    /// The backup could not be fetched or written.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A release was rejected or could not be written.
    #[error("cannot install the release: {0}")]
    Install(io::Error),
    /// An operating system call failed.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Runs a subcommand to completion and prints its output. Creates its own async runtime.
///
/// # Errors
///
/// Returns a [`CommandError`] to print before exiting with a failure status.
pub fn run(command: Command, process: Process) -> Result<(), CommandError> {
    let output = match command {
        Command::Serve(config) => return Ok(serve(*config, &Arc::new(process))?),
        Command::Check(config) => {
            startup::check(&config)?;
            format!("{}\n", json!(build_info()))
        }
        Command::ReleaseManifest => {
            let manifest = Manifest::describe(build_info(), File::open(RUNNING_BINARY)?)?;
            format!("{:#}\n", json!(manifest))
        }
        Command::InstallRelease(program, config) => serve_install(&program, &config, io::stdin())
            .map_err(CommandError::Install)?
            .to_owned(),
        Command::Certs(certs) => tls::command::run(&certs)?,
        Command::Backup(contact, file) => Runtime::new()?.block_on(back_up(&contact, &file))?,
        Command::Restore(config, file, consent) => {
            let runtime = Runtime::new()?;
            let (_, config) = runtime.block_on(startup::locate_drives(&config))?;
            logging::start(&config.output, &LogBuffer::new()).map_err(startup::Error::from)?;
            runtime.block_on(recovery::restore(&config, &file, consent))?
        }
        Command::Recover(config, recovery, consent) => {
            let runtime = Runtime::new()?;
            let (_, config) = runtime.block_on(startup::locate_drives(&config))?;
            logging::start(&config.output, &LogBuffer::new()).map_err(startup::Error::from)?;
            runtime.block_on(recovery::recover(&config, recovery, consent))?
        }
    };
    Ok(stdout().write_all(output.as_bytes())?)
}
