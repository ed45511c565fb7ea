//! Runs the server-side subcommands.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write, stdout};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use server_admin::operator::{self, NodeAdminError, OperatorRequest};
use server_cluster::recovery::{self, RecoverError};
use server_config::{Command, PoolAction, RemoteNode};
use server_http::tls;
use tokio::runtime::Runtime;

use crate::startup::{self, serve};

/// The failure of a subcommand. Displays as one line.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The server did not start.
    #[error(transparent)]
    Serve(#[from] startup::Error),
    /// A request to a running node failed.
    #[error(transparent)]
    NodeAdmin(#[from] NodeAdminError),
    /// Recovering or restoring the cluster state failed.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// A certificate could not be created or is invalid.
    #[error(transparent)]
    Certs(#[from] server_certs::Error),
    /// The operator did not confirm the loss of a pool.
    #[error("not confirmed, so nothing was changed: type `yes`, or pass --yes")]
    AbandonDeclined,
    /// The backup file could not be written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An operating system call failed.
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// Runs a subcommand to completion and prints its output. Creates its own async runtime.
///
/// # Errors
///
/// Returns a [`CommandError`] to print before exiting with a failure status.
pub fn run(command: Command) -> Result<(), CommandError> {
    let output = match command {
        Command::Serve(config) => return Ok(serve(*config)?),
        Command::Certs(certs) => tls::command::run(&certs)?,
        Command::Backup(contact, file) => back_up(&contact, &file)?,
        Command::Pool(contact, command) => send_pool_command(&contact, command)?,
        Command::AbandonPool { contact, pool, yes } => abandon_pool(&contact, pool, yes)?,
        Command::Restore(config, file, consent) => {
            Runtime::new()?.block_on(recovery::restore(&config, &file, consent))?
        }
        Command::Recover(config, recovery, consent) => {
            Runtime::new()?.block_on(recovery::recover(&config, recovery, consent))?
        }
    };
    Ok(stdout().write_all(output.as_bytes())?)
}

fn send_pool_command(contact: &RemoteNode, command: PoolAction) -> Result<String, CommandError> {
    let output = Runtime::new()?.block_on(operator::send_request(
        contact,
        &OperatorRequest::Pools(command),
    ))?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

fn abandon_pool(contact: &RemoteNode, pool: u16, confirmed: bool) -> Result<String, CommandError> {
    let loss = send_pool_command(contact, PoolAction::PreviewAbandon(pool))?;
    stdout().write_all(loss.as_bytes())?;
    if !confirmed {
        writeln!(stdout(), "Type `yes` to abandon pool {pool}:")?;
        let mut response = String::new();
        io::stdin().read_line(&mut response)?;
        if response.trim() != "yes" {
            return Err(CommandError::AbandonDeclined);
        }
    }
    send_pool_command(contact, PoolAction::Abandon(pool))
}

/// Fetches a cluster state backup from a running node and writes it to a new file.
fn back_up(contact: &RemoteNode, path: &Path) -> Result<String, CommandError> {
    let file_error = |source| CommandError::File {
        path: path.to_owned(),
        source,
    };
    // Create the file first, so that a bad path fails immediately.
    let mut file = new_file(path).map_err(file_error)?;
    let runtime = Runtime::new()?;
    let backup = runtime.block_on(operator::send_request(
        contact,
        &OperatorRequest::BackUpState,
    ));
    let saved = backup.map_err(CommandError::from).and_then(|backup| {
        let written = write_durably(&mut file, path, &backup);
        written.map(|()| backup.len()).map_err(file_error)
    });
    if saved.is_err() {
        // Do not leave an incomplete backup behind.
        let _ = fs::remove_file(path);
    }
    let bytes = saved?;
    // The backup is complete even if the node does not respond again.
    let location = runtime.block_on(operator::send_request(
        contact,
        &OperatorRequest::SecretLocation,
    ));
    let location = location.map(|location| {
        let location = String::from_utf8_lossy(&location);
        format!("On {}, the secret is {location}.\n", contact.node)
    });
    Ok(format!(
        "{}: {bytes} bytes. Restoring this backup requires the cluster secret.\n{}",
        path.display(),
        location.unwrap_or_default()
    ))
}

fn new_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Writes `bytes`, then syncs the file and its directory.
fn write_durably(file: &mut File, path: &Path, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()?;
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
