//! `sarsen cluster-state backup`: saves a running node's cluster state to a file.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use futures_util::future::LocalBoxFuture;
use server_config::RemoteNode;
use support::sync_parent;

use crate::operator_client::{NodeAdminError, OperatorRequest, send_request};

/// The failure of a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The node did not return a backup.
    #[error(transparent)]
    Request(#[from] NodeAdminError),
    /// The backup file could not be written.
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, #[source] io::Error),
}

/// Fetches a backup from a running node and writes it to a new file. Returns the text to print.
///
/// # Errors
///
/// Fails if the request fails, or if the file exists or cannot be written.
pub fn back_up<'a>(
    contact: &'a RemoteNode,
    path: &'a Path,
) -> LocalBoxFuture<'a, Result<String, BackupError>> {
    Box::pin(async move {
        let file_error = |source| BackupError::File(path.to_owned(), source);
        // Create the file first, so that a bad path fails immediately.
        let mut file = new_file(path).map_err(file_error)?;
        let backup = send_request(contact, &OperatorRequest::BackUpState).await;
        let saved = backup.map_err(BackupError::from).and_then(|backup| {
            let written = write_durably(&mut file, path, &backup);
            written.map(|()| backup.len()).map_err(file_error)
        });
        if saved.is_err() {
            // Do not leave an incomplete backup behind.
            let _ = fs::remove_file(path);
        }
        let bytes = saved?;
        // The backup is complete even if the node does not respond again.
        let location = send_request(contact, &OperatorRequest::SecretLocation).await;
        let location = location.map(|location| {
            let location = String::from_utf8_lossy(&location);
            format!("On {}, the secret is {location}.\n", contact.node)
        });
        Ok(format!(
            "{}: {bytes} bytes. Restoring this backup requires the cluster secret.\n{}",
            path.display(),
            location.unwrap_or_default()
        ))
    })
}

fn new_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Writes `bytes`, then syncs the file and its directory.
fn write_durably(file: &mut File, path: &Path, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.sync_all()?;
    sync_parent(path)
}
