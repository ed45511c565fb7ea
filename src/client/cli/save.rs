//! Writes a stream to a local file atomically.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind::{InvalidInput, PermissionDenied};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use support::{AtomicFile, sync_parent};

use crate::chunk_stream::ChunkStream;
use crate::error::Error;
use crate::file_attrs::FileAttrs;

/// How a written file takes its place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Commit {
    Replace,
    /// Also syncs the file and its directory. A move needs this before it removes the source.
    ReplaceDurably,
    /// Syncs likewise, and fails if the file exists.
    Create,
}

/// Writes `stream` to a temporary file and renames it to `path`.
pub(crate) async fn save_to_file(
    mut stream: ChunkStream,
    path: &Path,
    attrs: &FileAttrs,
    commit: Commit,
) -> Result<(), Error> {
    if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        // A folder marker object becomes a directory.
        if stream.next().await?.is_some_and(|bytes| !bytes.is_empty()) {
            let path = path.display();
            return Err(Error::Usage(format!(
                "cannot save `{path}`: the name denotes a folder, but the object is not empty"
            )));
        }
        return fs::create_dir_all(path).map_err(Error::file(path));
    }
    let existing = fs::metadata(path).ok();
    if existing
        .as_ref()
        .is_some_and(|metadata| !metadata.is_file())
    {
        // Write to a device or pipe in place, since a rename would replace it.
        let file = File::options().write(true).open(path);
        return write_stream(&mut stream, &file.map_err(Error::file(path))?, path).await;
    }
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    let parent = parent.unwrap_or(Path::new("."));
    fs::create_dir_all(parent).map_err(Error::file(parent))?;
    let temporary = AtomicFile::create(path, 0o666).map_err(Error::file(path))?;
    let file = temporary.as_file();
    // Set permissions before writing, so that private data is never exposed.
    if let Some(existing) = existing {
        // Not every file system supports modes.
        let _ = file.set_permissions(Permissions::from_mode(existing.mode() & 0o777));
    }
    attrs.restore(file).map_err(Error::file(path))?;
    write_stream(&mut stream, file, path).await?;
    attrs.restore(file).map_err(Error::file(path))?;
    if commit == Commit::Create {
        return temporary.commit_new().map_err(Error::file(path));
    }
    let durable = commit == Commit::ReplaceDurably;
    if durable {
        file.sync_all().map_err(Error::file(path))?;
    }
    temporary.commit_unsynced().map_err(Error::file(path))?;
    if durable {
        match sync_parent(path) {
            // The directory is unreadable, or the file system cannot sync directories.
            Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput) => {}
            synced => synced.map_err(Error::file(parent))?,
        }
    }
    Ok(())
}

async fn write_stream(stream: &mut ChunkStream, mut file: &File, path: &Path) -> Result<(), Error> {
    while let Some(bytes) = stream.next().await? {
        file.write_all(&bytes).map_err(Error::file(path))?;
    }
    Ok(())
}
