//! Listings of buckets and local directories, in bytewise key order.

use std::collections::VecDeque;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use s3_client::{ApiResponse, ListKind, ListPage, ListQuery, PageEntry, S3Client};
use s3_types::parse_http_date;
use tokio::task::{JoinHandle, spawn};
use types::Timestamp;

use crate::error::Error;
use crate::location::{RemotePath, path_to_str};

/// An object, file, folder or multipart upload in a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ListEntry {
    /// The name relative to the listed folder. Folder names end with a slash.
    pub(crate) name: String,
    pub(crate) kind: EntryKind,
    pub(crate) size: u64,
    pub(crate) modified: Timestamp,
    /// The unquoted ETag or, for an incomplete multipart upload, the upload ID.
    pub(crate) etag: String,
    pub(crate) storage_class: String,
    pub(crate) version: Option<VersionInfo>,
}

/// The type of a listing entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum EntryKind {
    #[default]
    File,
    /// A directory or common prefix.
    Folder,
}

/// The version fields of a ListObjectVersions entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VersionInfo {
    pub(crate) id: String,
    pub(crate) is_latest: bool,
    pub(crate) is_delete_marker: bool,
}

impl ListEntry {
    /// Returns the ID of an incomplete multipart upload.
    pub(crate) fn upload_id(&self) -> &str {
        &self.etag
    }

    /// Creates an entry from a HeadObject response.
    pub(crate) fn from_head(name: &str, head: &ApiResponse) -> Self {
        let class = match head.header("x-amz-storage-class") {
            "" => "STANDARD",
            class => class,
        };
        Self {
            name: name.to_owned(),
            kind: EntryKind::File,
            size: head.header("content-length").parse().unwrap_or(0),
            modified: parse_http_date(head.header("last-modified")).unwrap_or_default(),
            etag: head.header("etag").trim_matches('"').to_owned(),
            storage_class: class.to_owned(),
            version: None,
        }
    }

    /// Creates an entry from file metadata.
    pub(crate) fn from_file(name: String, metadata: &fs::Metadata) -> Self {
        Self {
            name,
            size: metadata.len(),
            modified: metadata.modified().map(Timestamp::from).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Returns whether this is a delete marker, which has no content or metadata to fetch.
    pub(crate) fn is_delete_marker(&self) -> bool {
        self.version
            .as_ref()
            .is_some_and(|version| version.is_delete_marker)
    }

    fn from_page(entry: PageEntry, operation: ListKind) -> Self {
        let listed = entry.version;
        Self {
            name: listed.key,
            kind: EntryKind::File,
            size: listed.size,
            modified: listed.modified,
            etag: match operation {
                ListKind::Uploads => listed.id.clone(),
                _ => listed.etag,
            },
            storage_class: entry.storage_class,
            version: (operation == ListKind::Versions).then_some(VersionInfo {
                id: listed.id,
                is_latest: entry.is_latest,
                is_delete_marker: listed.is_delete_marker,
            }),
        }
    }

    fn folder(name: String) -> Self {
        Self {
            name,
            kind: EntryKind::Folder,
            ..Self::default()
        }
    }
}

/// Selects what a listing returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListMode {
    Objects,
    /// All versions, including delete markers.
    Versions,
    /// The version of each key that was current at this time. Folders are included if they contain
    /// any version, regardless of its time.
    ObjectsAt(Timestamp),
    /// All versions created up to this time.
    VersionsUntil(Timestamp),
    /// Incomplete multipart uploads.
    Uploads,
}

impl ListMode {
    fn operation(self) -> ListKind {
        match self {
            Self::Objects => ListKind::Objects,
            Self::Versions | Self::ObjectsAt(_) | Self::VersionsUntil(_) => ListKind::Versions,
            Self::Uploads => ListKind::Uploads,
        }
    }

    /// Returns whether the listing shows an earlier point in time.
    pub(crate) fn is_rewind(self) -> bool {
        matches!(self, Self::ObjectsAt(_) | Self::VersionsUntil(_))
    }

    /// Returns whether `entry` belongs in the listing.
    ///
    /// Versions arrive grouped by key, newest first. `last_resolved_key` is the last key whose
    /// version at the cutoff has been seen, so that its older versions are skipped.
    fn includes(self, entry: &ListEntry, last_resolved_key: &mut Option<String>) -> bool {
        match self {
            _ if entry.kind == EntryKind::Folder => true,
            Self::Objects | Self::Versions | Self::Uploads => true,
            Self::VersionsUntil(cutoff) => entry.modified <= cutoff,
            Self::ObjectsAt(cutoff) if entry.modified > cutoff => false,
            Self::ObjectsAt(_) => {
                let previous = last_resolved_key.replace(entry.name.clone());
                previous.as_ref() != Some(&entry.name) && !entry.is_delete_marker()
            }
        }
    }
}

/// Whether a listing descends into folders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Each subfolder is a single entry.
    Shallow,
    Recursive,
}

/// A lazily read remote or local listing.
pub(crate) enum Listing {
    Remote(Box<BucketLister>),
    Local(DirWalker),
}

impl Listing {
    /// Returns the next entry, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<ListEntry>, Error> {
        match self {
            Self::Remote(lister) => lister.next().await,
            Self::Local(walker) => walker.next(),
        }
    }
}

/// A paginated bucket listing.
pub(crate) struct BucketLister {
    client: Arc<S3Client>,
    bucket: String,
    /// Length of the folder prefix that is stripped from each key.
    folder_len: usize,
    mode: ListMode,
    /// The request for the next page, or `None` after the last page.
    next_page: Option<ListQuery>,
    reads_ahead: bool,
    /// The response to `next_page`, if it has been requested.
    requested_page: Option<JoinHandle<Result<ListPage, s3_client::Error>>>,
    page: VecDeque<ListEntry>,
    /// State for [`ListMode::includes`], kept here because a key's versions can span pages.
    last_resolved_key: Option<String>,
}

impl BucketLister {
    /// Lists the contents of a folder, with names relative to it.
    pub(crate) fn in_folder(
        client: Arc<S3Client>,
        folder: &RemotePath,
        mode: ListMode,
        depth: Depth,
    ) -> Self {
        let mut prefix = folder.key.clone();
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        let folder_len = prefix.len();
        Self::new(client, &folder.bucket, prefix, folder_len, mode, depth)
    }

    /// Lists the keys that start with `start.key`, with names relative to its parent folder.
    pub(crate) fn with_prefix(
        client: Arc<S3Client>,
        start: &RemotePath,
        mode: ListMode,
        depth: Depth,
    ) -> Self {
        let folder_len = start.key.rfind('/').map_or(0, |slash| slash + 1);
        Self::new(
            client,
            &start.bucket,
            start.key.clone(),
            folder_len,
            mode,
            depth,
        )
    }

    fn new(
        client: Arc<S3Client>,
        bucket: &str,
        prefix: String,
        folder_len: usize,
        mode: ListMode,
        depth: Depth,
    ) -> Self {
        let mut query = ListQuery::new(mode.operation(), &prefix);
        query.is_delimited = depth == Depth::Shallow;
        Self {
            client,
            bucket: bucket.to_owned(),
            folder_len,
            mode,
            next_page: Some(query),
            reads_ahead: false,
            requested_page: None,
            page: VecDeque::new(),
            last_resolved_key: None,
        }
    }

    /// Requests each page while the caller works on the previous one.
    pub(crate) fn read_ahead(self) -> Self {
        Self {
            reads_ahead: true,
            ..self
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<ListEntry>, Error> {
        while self.page.is_empty() {
            let Some(query) = self.next_page.take() else {
                return Ok(None);
            };
            self.fetch_page(&query).await?;
        }
        Ok(self.page.pop_front())
    }

    async fn fetch_page(&mut self, query: &ListQuery) -> Result<(), Error> {
        let page = match self.requested_page.take() {
            Some(requested) => requested.await??,
            None => self.client.list_page(&self.bucket, query).await?,
        };
        if let Some(next) = page.next.clone().filter(|_| self.reads_ahead) {
            let client = Arc::clone(&self.client);
            let bucket = self.bucket.clone();
            let request = async move { client.list_page(&bucket, &next).await };
            self.requested_page = Some(spawn(request));
        }
        let objects = page.entries.into_iter();
        let objects = objects.map(|entry| ListEntry::from_page(entry, self.mode.operation()));
        let folders = page.prefixes.into_iter().map(ListEntry::folder);
        let mut entries: Vec<_> = objects.chain(folders).collect();
        for entry in &mut entries {
            if entry.name.is_char_boundary(self.folder_len) {
                entry.name.drain(..self.folder_len);
            }
        }
        if self.mode == ListMode::Objects {
            entries.sort_by(|a, b| a.name.cmp(&b.name));
        }
        entries.retain(|entry| self.mode.includes(entry, &mut self.last_resolved_key));
        self.page = entries.into();
        self.next_page = page.next;
        Ok(())
    }
}

/// A directory listing. Follows symbolic links and skips special files such as sockets.
pub(crate) struct DirWalker {
    depth: Depth,
    /// The directories being traversed, root first.
    stack: Vec<Directory>,
}

struct Directory {
    /// The path relative to the root.
    name: String,
    path: PathBuf,
    /// Device and inode number, used to detect symbolic link loops.
    id: (u64, u64),
    /// Unvisited names in reverse order. Directory names end with a slash so that they sort like
    /// object keys.
    remaining: Vec<String>,
}

impl Directory {
    fn open(name: String, path: PathBuf) -> Result<Self, Error> {
        let metadata = fs::metadata(&path).map_err(Error::file(&path))?;
        let mut remaining = Vec::new();
        for entry in fs::read_dir(&path).map_err(Error::file(&path))? {
            let path = entry.map_err(Error::file(&path))?.path();
            let name = path_to_str(Path::new(path.file_name().unwrap_or_default()))?;
            remaining.push(if path.is_dir() {
                format!("{name}/")
            } else {
                name.to_owned()
            });
        }
        remaining.sort_by(|a, b| b.cmp(a));
        let id = (metadata.dev(), metadata.ino());
        Ok(Self {
            name,
            path,
            id,
            remaining,
        })
    }
}

impl DirWalker {
    pub(crate) fn new(root: &Path, depth: Depth) -> Result<Self, Error> {
        let root = Directory::open(String::new(), root.to_owned())?;
        Ok(Self {
            depth,
            stack: vec![root],
        })
    }

    pub(crate) fn next(&mut self) -> Result<Option<ListEntry>, Error> {
        while let Some(directory) = self.stack.last_mut() {
            let Some(entry) = directory.remaining.pop() else {
                self.stack.pop();
                continue;
            };
            let name = format!("{}{entry}", directory.name);
            let path = directory.path.join(&entry);
            if !entry.ends_with('/') {
                match fs::metadata(&path) {
                    Ok(metadata) if metadata.is_file() => {
                        return Ok(Some(ListEntry::from_file(name, &metadata)));
                    }
                    // `NotFound` is skipped: the file was just removed or is a dangling link.
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(Error::file(&path)(error));
                    }
                    _ => {}
                }
            } else if self.depth == Depth::Shallow {
                return Ok(Some(ListEntry::folder(name)));
            } else {
                let child = Directory::open(name, path)?;
                if self.stack.iter().any(|ancestor| ancestor.id == child.id) {
                    let path = child.path.display();
                    return Err(Error::Usage(format!(
                        "symbolic link loop: `{path}` points to one of its parent directories"
                    )));
                }
                self.stack.push(child);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tempfile::tempdir;

    use super::*;

    fn names(root: &Path, depth: Depth) -> Result<Vec<String>, Error> {
        let mut walker = DirWalker::new(root, depth)?;
        let mut names = Vec::new();
        while let Some(entry) = walker.next()? {
            names.push(entry.name);
        }
        Ok(names)
    }

    #[test]
    fn lists_files_in_key_order() {
        let dir = tempdir().unwrap();
        let path = dir.path();
        for name in ["a/b", "a-c", "a.d", "a0", "z/y/x"] {
            fs::create_dir_all(path.join(name).parent().unwrap()).unwrap();
            fs::write(path.join(name), name).unwrap();
        }
        symlink(path.join("a"), path.join("l")).unwrap();
        let all = names(path, Depth::Recursive).unwrap();
        assert_eq!(all, ["a-c", "a.d", "a/b", "a0", "l/b", "z/y/x"]);
        assert!(all.is_sorted());
        let top_level = names(path, Depth::Shallow).unwrap();
        assert_eq!(top_level, ["a-c", "a.d", "a/", "a0", "l/", "z/"]);
        symlink(path.join("z"), path.join("z/y/up")).unwrap();
        assert!(names(path, Depth::Recursive).is_err(), "symbolic link loop");
        assert!(
            names(&path.join("none"), Depth::Shallow)
                .err()
                .unwrap()
                .is_not_found()
        );
    }
}
