//! Writes a stream or an object to a local file atomically, on blocking threads.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind::{InvalidInput, PermissionDenied};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::try_join;
use indicatif::ProgressBar;
use support::{AtomicFile, sync_parent};
use tokio::task::spawn_blocking;

use crate::buffers::BLOCK_LEN;
use crate::chunk_stream::{ChunkStream, RemoteObject};
use crate::download::Download;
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

/// A path to write. The data goes to a temporary file, which is renamed once it is complete.
pub(crate) struct Destination {
    pub(crate) path: PathBuf,
    pub(crate) attrs: FileAttrs,
    pub(crate) commit: Commit,
}

/// An open [`Destination`].
enum OpenFile {
    Temporary(AtomicFile),
    /// A device or pipe, which a rename would replace.
    InPlace(File),
}

impl OpenFile {
    fn as_file(&self) -> &File {
        match self {
            Self::Temporary(temporary) => temporary.as_file(),
            Self::InPlace(file) => file,
        }
    }
}

impl Destination {
    /// Creates a destination that replaces an existing file, without attributes or syncs.
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            attrs: FileAttrs::default(),
            commit: Commit::Replace,
        }
    }

    pub(crate) async fn save_stream(self, mut stream: ChunkStream) -> Result<(), Error> {
        let first = stream.next().await?.unwrap_or_default();
        if self.is_folder() {
            return self.create_folder(&first);
        }
        let Some(second) = stream.next().await? else {
            // One handover to a blocking thread is enough for a small file.
            let save = move || {
                let output = self.open()?;
                let written = output.as_file().write_all(&first);
                written.map_err(Error::file(&self.path))?;
                self.finish(output)
            };
            return spawn_blocking(save).await?;
        };
        self.save_with(async move |file, _, path| {
            let file = write_chunk(file, first, &path).await?;
            write_stream(file, Some(second), stream, &path).await
        })
        .await
    }

    pub(crate) async fn save_object(
        self,
        object: RemoteObject,
        progress: Option<ProgressBar>,
    ) -> Result<(), Error> {
        if object.entry.size <= BLOCK_LEN as u64 || self.is_folder() {
            return self.save_stream(object.download(progress).await?).await;
        }
        let download = Download::start(object, 0, progress).await?;
        self.save_with(async move |file, is_seekable, path| {
            if is_seekable && let Some(ranges) = download.independent_ranges() {
                return download.write_ranges(ranges, file, &path).await;
            }
            let mut stream = download.into_stream();
            write_stream(file, stream.next().await?, stream, &path).await
        })
        .await
    }

    /// Opens the file, and commits it if `write` succeeds. That gets the file, whether it can be
    /// written in any order, and its path.
    async fn save_with<F>(self, write: impl FnOnce(File, bool, PathBuf) -> F) -> Result<(), Error>
    where
        F: Future<Output = Result<(), Error>>,
    {
        let (output, this) = spawn_blocking(move || (self.open(), self)).await?;
        let output = output?;
        let file = output.as_file().try_clone();
        let file = file.map_err(Error::file(&this.path))?;
        let is_seekable = matches!(output, OpenFile::Temporary(_));
        write(file, is_seekable, this.path.clone()).await?;
        spawn_blocking(move || this.finish(output)).await?
    }

    fn is_folder(&self) -> bool {
        self.path.as_os_str().as_encoded_bytes().ends_with(b"/")
    }

    /// Turns a folder marker object into a directory.
    fn create_folder(&self, content: &[u8]) -> Result<(), Error> {
        if !content.is_empty() {
            let path = self.path.display();
            return Err(Error::Usage(format!(
                "cannot save `{path}`: the name denotes a folder, but the object is not empty"
            )));
        }
        fs::create_dir_all(&self.path).map_err(Error::file(&self.path))
    }

    fn parent(&self) -> &Path {
        let parent = self.path.parent().filter(|parent| *parent != Path::new(""));
        parent.unwrap_or(Path::new("."))
    }

    fn open(&self) -> Result<OpenFile, Error> {
        let path = &self.path;
        let existing = fs::metadata(path).ok();
        if existing
            .as_ref()
            .is_some_and(|metadata| !metadata.is_file())
        {
            let file = File::options().write(true).open(path);
            return file.map(OpenFile::InPlace).map_err(Error::file(path));
        }
        fs::create_dir_all(self.parent()).map_err(Error::file(self.parent()))?;
        let temporary = AtomicFile::create(path, 0o666).map_err(Error::file(path))?;
        let file = temporary.as_file();
        // Set permissions before writing, so that private data is never exposed.
        if let Some(existing) = existing {
            // Not every file system supports modes.
            let _ = file.set_permissions(Permissions::from_mode(existing.mode() & 0o777));
        }
        self.attrs.restore(file).map_err(Error::file(path))?;
        Ok(OpenFile::Temporary(temporary))
    }

    fn finish(&self, output: OpenFile) -> Result<(), Error> {
        let OpenFile::Temporary(temporary) = output else {
            return Ok(());
        };
        let path = &self.path;
        let file = temporary.as_file();
        self.attrs.restore(file).map_err(Error::file(path))?;
        if self.commit == Commit::Create {
            return temporary.commit_new().map_err(Error::file(path));
        }
        let durable = self.commit == Commit::ReplaceDurably;
        if durable {
            file.sync_all().map_err(Error::file(path))?;
        }
        temporary.commit_unsynced().map_err(Error::file(path))?;
        if durable {
            match sync_parent(path) {
                // The directory is unreadable, or the file system cannot sync directories.
                Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput) => {}
                synced => synced.map_err(Error::file(self.parent()))?,
            }
        }
        Ok(())
    }
}

/// Appends `next` and the rest of `stream`. Each chunk is read while the previous one is written.
async fn write_stream(
    mut file: File,
    mut next: Option<Bytes>,
    mut stream: ChunkStream,
    path: &Path,
) -> Result<(), Error> {
    while let Some(chunk) = next {
        (file, next) = try_join(write_chunk(file, chunk, path), stream.next()).await?;
    }
    Ok(())
}

async fn write_chunk(mut file: File, chunk: Bytes, path: &Path) -> Result<File, Error> {
    let write = spawn_blocking(move || file.write_all(&chunk).map(|()| file));
    write.await?.map_err(Error::file(path))
}
