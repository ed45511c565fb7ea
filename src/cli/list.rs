//! What there is in a bucket or directory, in the order of keys: byte by byte.

use std::collections::VecDeque;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::url_decode;
use http::Method;
use s3_types::{Element, parse_http_date, parse_iso8601};
use types::Timestamp;

use crate::error::Error;
use crate::location::{RemotePath, path_to_str};
use crate::request::{ApiRequest, ApiResponse, child_text};
use crate::s3_client::S3Client;

/// Something in a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ListEntry {
    /// Below what was listed; folders end with a slash.
    pub(crate) name: String,
    pub(crate) kind: EntryKind,
    pub(crate) size: u64,
    pub(crate) modified: Timestamp,
    /// Without quotes. Of an open upload: its id.
    pub(crate) etag: String,
    pub(crate) storage_class: String,
    pub(crate) version: Option<VersionInfo>,
}

/// What was found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum EntryKind {
    #[default]
    File,
    /// Names that begin with the same folder.
    Folder,
}

/// A version in a list of versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VersionInfo {
    pub(crate) id: String,
    pub(crate) is_latest: bool,
    pub(crate) is_delete_marker: bool,
}

impl ListEntry {
    /// An object, by what the server says of it alone.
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

    /// A file.
    pub(crate) fn from_file(name: String, metadata: &fs::Metadata) -> Self {
        let modified = metadata
            .modified()
            .ok()
            .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        let millis = modified.unwrap_or_default().as_millis();
        Self {
            name,
            size: metadata.len(),
            modified: Timestamp::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)),
            ..Self::default()
        }
    }

    /// Whether it is the mark of a deletion, of which nothing can be asked.
    pub(crate) fn is_delete_marker(&self) -> bool {
        self.version
            .as_ref()
            .is_some_and(|version| version.is_delete_marker)
    }

    fn folder(name: String) -> Self {
        Self {
            name,
            kind: EntryKind::Folder,
            ..Self::default()
        }
    }
}

/// What a list is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ListMode {
    Objects,
    /// Each with its delete markers.
    Versions,
    /// The version that each key had then. Folders are those that have any version.
    ObjectsAt(Timestamp),
    /// Those that were made by then.
    VersionsUntil(Timestamp),
    /// Those that nobody has ended.
    Uploads,
}

impl ListMode {
    /// Whether it is about an earlier time.
    pub(crate) fn is_rewind(self) -> bool {
        matches!(self, Self::ObjectsAt(_) | Self::VersionsUntil(_))
    }

    /// Whether an entry belongs to the list. Versions come by key, the newest first;
    /// `settled` keeps the last key of which it is known what it was.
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

/// How far down a list goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Folders are one entry each.
    Shallow,
    Recursive,
}

/// A list that is read as far as somebody wants to.
pub(crate) enum Listing {
    Remote(BucketLister),
    Local(DirWalker),
}

impl Listing {
    /// The next entry.
    pub(crate) async fn next(&mut self) -> Result<Option<ListEntry>, Error> {
        match self {
            Self::Remote(lister) => lister.next().await,
            Self::Local(walker) => walker.next(),
        }
    }
}

/// The list of a bucket.
pub(crate) struct BucketLister {
    client: Arc<S3Client>,
    bucket: String,
    prefix: String,
    /// How much of each key is the folder that is listed.
    folder_len: usize,
    mode: ListMode,
    depth: Depth,
    /// The parameters of the next page; `None` after the last one.
    next_page: Option<Vec<(&'static str, String)>>,
    page: VecDeque<ListEntry>,
    /// For [`Of::takes`]: the versions of a key may be on several pages.
    last_resolved_key: Option<String>,
}

impl BucketLister {
    /// What is below a folder, by names below it.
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
        Self::new(client, (&folder.bucket, prefix, folder_len), mode, depth)
    }

    /// All of one key, by its last name.
    pub(crate) fn with_prefix(
        client: Arc<S3Client>,
        start: &RemotePath,
        mode: ListMode,
        depth: Depth,
    ) -> Self {
        let folder_len = start.key.rfind('/').map_or(0, |slash| slash + 1);
        Self::new(
            client,
            (&start.bucket, start.key.clone(), folder_len),
            mode,
            depth,
        )
    }

    fn new(
        client: Arc<S3Client>,
        (bucket, prefix, folder_len): (&str, String, usize),
        mode: ListMode,
        depth: Depth,
    ) -> Self {
        Self {
            client,
            bucket: bucket.to_owned(),
            prefix,
            folder_len,
            mode,
            depth,
            next_page: Some(Vec::new()),
            page: VecDeque::new(),
            last_resolved_key: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<ListEntry>, Error> {
        while self.page.is_empty() {
            let Some(markers) = self.next_page.take() else {
                return Ok(None);
            };
            self.fetch_page(markers).await?;
        }
        Ok(self.page.pop_front())
    }

    /// Fetches a page.
    async fn fetch_page(&mut self, markers: Vec<(&'static str, String)>) -> Result<(), Error> {
        let (root, operation) = match self.mode {
            ListMode::Objects => ("ListBucketResult", ("list-type", "2")),
            ListMode::Versions | ListMode::ObjectsAt(_) | ListMode::VersionsUntil(_) => {
                ("ListVersionsResult", ("versions", ""))
            }
            ListMode::Uploads => ("ListMultipartUploadsResult", ("uploads", "")),
        };
        let mut request =
            ApiRequest::new(Method::GET, &self.bucket, "").query(operation.0, operation.1);
        request = request
            .query("prefix", &self.prefix)
            .query("encoding-type", "url");
        if self.depth == Depth::Shallow {
            request = request.query("delimiter", "/");
        }
        // A page that ends with a folder names no version, and AWS refuses a marker that is empty.
        for (name, value) in markers.iter().filter(|(_, value)| !value.is_empty()) {
            request = request.query(name, value);
        }
        let document = self.client.send(&request).await?.parse_xml(root)?;
        let encoded = child_text(&document, "EncodingType") == "url";
        let decode = |value: &str| match encoded {
            true => url_decode(value).ok_or_else(|| Error::InvalidResponse(self.bucket.clone())),
            false => Ok(value.to_owned()),
        };
        let mut page = Vec::with_capacity(document.children.len());
        for child in &document.children {
            let Some((key, mut entry)) = parse_entry(child) else {
                continue;
            };
            let key = decode(key)?;
            key.get(self.folder_len..)
                .unwrap_or(&key)
                .clone_into(&mut entry.name);
            page.push(entry);
        }
        if self.mode == ListMode::Objects {
            // Folders stand behind the objects of their page.
            page.sort_by(|a, b| a.name.cmp(&b.name));
        }
        page.retain(|entry| self.mode.includes(entry, &mut self.last_resolved_key));
        self.page = page.into();
        if child_text(&document, "IsTruncated") == "true" {
            let marker = decode(child_text(&document, "NextKeyMarker"))?;
            let field = |name| child_text(&document, name).to_owned();
            self.next_page = Some(match self.mode {
                ListMode::Objects => vec![("continuation-token", field("NextContinuationToken"))],
                ListMode::Versions | ListMode::ObjectsAt(_) | ListMode::VersionsUntil(_) => vec![
                    ("key-marker", marker),
                    ("version-id-marker", field("NextVersionIdMarker")),
                ],
                ListMode::Uploads => vec![
                    ("key-marker", marker),
                    ("upload-id-marker", field("NextUploadIdMarker")),
                ],
            });
        }
        Ok(())
    }
}

/// An entry and its key; `None` for what is about the list.
fn parse_entry(element: &Element) -> Option<(&str, ListEntry)> {
    let field = |name| child_text(element, name);
    let time = |name| parse_iso8601(field(name)).unwrap_or_default();
    let name = element.name.as_str();
    if name == "CommonPrefixes" {
        return Some((field("Prefix"), ListEntry::folder(String::new())));
    }
    let version = (name != "Contents").then(|| VersionInfo {
        id: field("VersionId").to_owned(),
        is_latest: field("IsLatest") == "true",
        is_delete_marker: name == "DeleteMarker",
    });
    let entry = match name {
        "Contents" | "Version" | "DeleteMarker" => ListEntry {
            size: field("Size").parse().unwrap_or(0),
            modified: time("LastModified"),
            etag: field("ETag").trim_matches('"').to_owned(),
            storage_class: field("StorageClass").to_owned(),
            version,
            ..ListEntry::default()
        },
        "Upload" => ListEntry {
            modified: time("Initiated"),
            etag: field("UploadId").to_owned(),
            storage_class: field("StorageClass").to_owned(),
            ..ListEntry::default()
        },
        _ => return None,
    };
    Some((field("Key"), entry))
}

/// The list of a directory. Links are followed, and sockets and their like are left out.
pub(crate) struct DirWalker {
    depth: Depth,
    /// The directories that are open, from the top down.
    stack: Vec<Directory>,
}

struct Directory {
    /// Below the top.
    name: String,
    path: PathBuf,
    /// Device and number, by which a link to a directory above is found out.
    id: (u64, u64),
    /// What is left, the next one last. Names of directories end with a slash: so their order is that of keys.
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
            let (name, path) = (
                format!("{}{entry}", directory.name),
                directory.path.join(&entry),
            );
            if !entry.ends_with('/') {
                match fs::metadata(&path) {
                    Ok(metadata) if metadata.is_file() => {
                        return Ok(Some(ListEntry::from_file(name, &metadata)));
                    }
                    // It was removed meanwhile, or is a link to nothing.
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
                        "`{path}` leads to a directory above itself"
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
        assert!(names(path, Depth::Recursive).is_err(), "a circle");
        assert!(
            names(&path.join("none"), Depth::Shallow)
                .err()
                .unwrap()
                .is_not_found()
        );
    }

    #[test]
    fn parses_every_entry_type() {
        let document = "<R><Name>b</Name><Contents><Key>a</Key><Size>5</Size><ETag>&quot;x&quot;</ETag></Contents>\
            <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes><DeleteMarker><Key>d</Key><VersionId>v</VersionId>\
            <IsLatest>true</IsLatest></DeleteMarker><Upload><Key>u</Key><UploadId>id</UploadId></Upload></R>";
        let document = Element::parse(document.as_bytes(), "R", 1000).unwrap();
        let entries: Vec<(&str, ListEntry)> =
            document.children.iter().filter_map(parse_entry).collect();
        assert_eq!(
            entries.iter().map(|(key, _)| *key).collect::<Vec<_>>(),
            ["a", "c/", "d", "u"]
        );
        assert_eq!((entries[0].1.size, entries[0].1.etag.as_str()), (5, "x"));
        assert_eq!(entries[1].1.kind, EntryKind::Folder);
        assert!(
            entries[2]
                .1
                .version
                .as_ref()
                .is_some_and(|version| version.is_delete_marker && version.is_latest)
        );
        assert_eq!(entries[3].1.etag, "id");
    }
}
