//! What there is in a bucket or directory, in the order of keys: byte by byte.

use std::collections::VecDeque;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use auth::decoded;
use http::Method;
use s3wire::{Element, parse_http_date, parse_iso8601};
use types::Timestamp;

use crate::ask::{Ask, Reply, text};
use crate::error::Error;
use crate::place::{Remote, utf8};
use crate::server::Server;

/// Something in a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Found {
    /// Below what was listed; folders end with a slash.
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) size: u64,
    pub(crate) modified: Timestamp,
    /// Without quotes. Of an open upload: its id.
    pub(crate) etag: String,
    pub(crate) class: String,
    pub(crate) version: Option<Version>,
}

/// What was found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    File,
    /// Names that begin with the same folder.
    Folder,
}

/// A version in a list of versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) id: String,
    pub(crate) is_latest: bool,
    pub(crate) is_marker: bool,
}

impl Found {
    /// An object, by what the server says of it alone.
    pub(crate) fn of_head(name: &str, head: &Reply) -> Self {
        let class = match head.header("x-amz-storage-class") {
            "" => "STANDARD",
            class => class,
        };
        Self {
            name: name.to_owned(),
            kind: Kind::File,
            size: head.header("content-length").parse().unwrap_or(0),
            modified: parse_http_date(head.header("last-modified")).unwrap_or_default(),
            etag: head.header("etag").trim_matches('"').to_owned(),
            class: class.to_owned(),
            version: None,
        }
    }

    /// A file.
    pub(crate) fn of_file(name: String, about: &fs::Metadata) -> Self {
        let modified = about
            .modified()
            .ok()
            .and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok());
        let millis = modified.unwrap_or_default().as_millis();
        Self {
            name,
            size: about.len(),
            modified: Timestamp::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)),
            ..Self::default()
        }
    }

    /// Whether it is the mark of a deletion, of which nothing can be asked.
    pub(crate) fn is_marker(&self) -> bool {
        self.version
            .as_ref()
            .is_some_and(|version| version.is_marker)
    }

    fn folder(name: String) -> Self {
        Self {
            name,
            kind: Kind::Folder,
            ..Self::default()
        }
    }
}

/// What a list is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Of {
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

impl Of {
    /// Whether it is about an earlier time.
    pub(crate) fn is_past(self) -> bool {
        matches!(self, Self::ObjectsAt(_) | Self::VersionsUntil(_))
    }

    /// Whether an entry belongs to the list. Versions come by key, the newest first;
    /// `settled` keeps the last key of which it is known what it was.
    fn takes(self, found: &Found, settled: &mut Option<String>) -> bool {
        match self {
            _ if found.kind == Kind::Folder => true,
            Self::Objects | Self::Versions | Self::Uploads => true,
            Self::VersionsUntil(then) => found.modified <= then,
            Self::ObjectsAt(then) if found.modified > then => false,
            Self::ObjectsAt(_) => {
                let before = settled.replace(found.name.clone());
                before.as_ref() != Some(&found.name) && !found.is_marker()
            }
        }
    }
}

/// How far down a list goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Folders are one entry each.
    Folder,
    Everything,
}

/// A list that is read as far as somebody wants to.
pub(crate) enum List {
    Remote(Pages),
    Local(Walk),
}

impl List {
    /// The next entry.
    pub(crate) async fn next(&mut self) -> Result<Option<Found>, Error> {
        match self {
            Self::Remote(pages) => pages.next().await,
            Self::Local(walk) => walk.next(),
        }
    }
}

/// The list of a bucket.
pub(crate) struct Pages {
    server: Arc<Server>,
    bucket: String,
    prefix: String,
    /// How much of each key is the folder that is listed.
    skip: usize,
    of: Of,
    depth: Depth,
    /// The parameters of the next page; `None` after the last one.
    next: Option<Vec<(&'static str, String)>>,
    page: VecDeque<Found>,
    /// For [`Of::takes`]: the versions of a key may be on several pages.
    settled: Option<String>,
}

impl Pages {
    /// What is below a folder, by names below it.
    pub(crate) fn below(server: Arc<Server>, folder: &Remote, of: Of, depth: Depth) -> Self {
        let mut prefix = folder.key.clone();
        if !prefix.is_empty() && !prefix.ends_with('/') {
            prefix.push('/');
        }
        let skip = prefix.len();
        Self::new(server, (&folder.bucket, prefix, skip), of, depth)
    }

    /// All of one key, by its last name.
    pub(crate) fn with_prefix(server: Arc<Server>, start: &Remote, of: Of, depth: Depth) -> Self {
        let skip = start.key.rfind('/').map_or(0, |slash| slash + 1);
        Self::new(server, (&start.bucket, start.key.clone(), skip), of, depth)
    }

    fn new(
        server: Arc<Server>,
        (bucket, prefix, skip): (&str, String, usize),
        of: Of,
        depth: Depth,
    ) -> Self {
        Self {
            server,
            bucket: bucket.to_owned(),
            prefix,
            skip,
            of,
            depth,
            next: Some(Vec::new()),
            page: VecDeque::new(),
            settled: None,
        }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Found>, Error> {
        while self.page.is_empty() {
            let Some(from) = self.next.take() else {
                return Ok(None);
            };
            self.turn(from).await?;
        }
        Ok(self.page.pop_front())
    }

    /// Fetches a page.
    async fn turn(&mut self, from: Vec<(&'static str, String)>) -> Result<(), Error> {
        let (root, first) = match self.of {
            Of::Objects => ("ListBucketResult", ("list-type", "2")),
            Of::Versions | Of::ObjectsAt(_) | Of::VersionsUntil(_) => {
                ("ListVersionsResult", ("versions", ""))
            }
            Of::Uploads => ("ListMultipartUploadsResult", ("uploads", "")),
        };
        let mut ask = Ask::new(Method::GET, &self.bucket, "").query(first.0, first.1);
        ask = ask
            .query("prefix", &self.prefix)
            .query("encoding-type", "url");
        if self.depth == Depth::Folder {
            ask = ask.query("delimiter", "/");
        }
        // A page that ends with a folder names no version, and AWS refuses a marker that is empty.
        for (name, value) in from.iter().filter(|(_, value)| !value.is_empty()) {
            ask = ask.query(name, value);
        }
        let document = self.server.ask(&ask).await?.document(root)?;
        let encoded = text(&document, "EncodingType") == "url";
        let plain = |value: &str| match encoded {
            true => decoded(value).ok_or_else(|| Error::Unclear(self.bucket.clone())),
            false => Ok(value.to_owned()),
        };
        let mut page = Vec::with_capacity(document.children.len());
        for child in &document.children {
            let Some((key, mut found)) = entry(child) else {
                continue;
            };
            let key = plain(key)?;
            key.get(self.skip..)
                .unwrap_or(&key)
                .clone_into(&mut found.name);
            page.push(found);
        }
        if self.of == Of::Objects {
            // Folders stand behind the objects of their page.
            page.sort_by(|a, b| a.name.cmp(&b.name));
        }
        page.retain(|found| self.of.takes(found, &mut self.settled));
        self.page = page.into();
        if text(&document, "IsTruncated") == "true" {
            let marker = plain(text(&document, "NextKeyMarker"))?;
            let also = |name| text(&document, name).to_owned();
            self.next = Some(match self.of {
                Of::Objects => vec![("continuation-token", also("NextContinuationToken"))],
                Of::Versions | Of::ObjectsAt(_) | Of::VersionsUntil(_) => vec![
                    ("key-marker", marker),
                    ("version-id-marker", also("NextVersionIdMarker")),
                ],
                Of::Uploads => vec![
                    ("key-marker", marker),
                    ("upload-id-marker", also("NextUploadIdMarker")),
                ],
            });
        }
        Ok(())
    }
}

/// An entry and its key; `None` for what is about the list.
fn entry(element: &Element) -> Option<(&str, Found)> {
    let field = |name| text(element, name);
    let time = |name| parse_iso8601(field(name)).unwrap_or_default();
    let name = element.name.as_str();
    if name == "CommonPrefixes" {
        return Some((field("Prefix"), Found::folder(String::new())));
    }
    let version = (name != "Contents").then(|| Version {
        id: field("VersionId").to_owned(),
        is_latest: field("IsLatest") == "true",
        is_marker: name == "DeleteMarker",
    });
    let found = match name {
        "Contents" | "Version" | "DeleteMarker" => Found {
            size: field("Size").parse().unwrap_or(0),
            modified: time("LastModified"),
            etag: field("ETag").trim_matches('"').to_owned(),
            class: field("StorageClass").to_owned(),
            version,
            ..Found::default()
        },
        "Upload" => Found {
            modified: time("Initiated"),
            etag: field("UploadId").to_owned(),
            class: field("StorageClass").to_owned(),
            ..Found::default()
        },
        _ => return None,
    };
    Some((field("Key"), found))
}

/// The list of a directory. Links are followed, and sockets and their like are left out.
pub(crate) struct Walk {
    depth: Depth,
    /// The directories that are open, from the top down.
    open: Vec<Directory>,
}

struct Directory {
    /// Below the top.
    name: String,
    path: PathBuf,
    /// Device and number, by which a link to a directory above is found out.
    id: (u64, u64),
    /// What is left, the next one last. Names of directories end with a slash: so their order is that of keys.
    rest: Vec<String>,
}

impl Directory {
    fn open(name: String, path: PathBuf) -> Result<Self, Error> {
        let about = fs::metadata(&path).map_err(Error::file(&path))?;
        let mut rest = Vec::new();
        for entry in fs::read_dir(&path).map_err(Error::file(&path))? {
            let path = entry.map_err(Error::file(&path))?.path();
            let name = utf8(Path::new(path.file_name().unwrap_or_default()))?;
            rest.push(if path.is_dir() {
                format!("{name}/")
            } else {
                name.to_owned()
            });
        }
        rest.sort_by(|a, b| b.cmp(a));
        let id = (about.dev(), about.ino());
        Ok(Self {
            name,
            path,
            id,
            rest,
        })
    }
}

impl Walk {
    pub(crate) fn new(top: &Path, depth: Depth) -> Result<Self, Error> {
        let top = Directory::open(String::new(), top.to_owned())?;
        Ok(Self {
            depth,
            open: vec![top],
        })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Found>, Error> {
        while let Some(directory) = self.open.last_mut() {
            let Some(entry) = directory.rest.pop() else {
                self.open.pop();
                continue;
            };
            let (name, path) = (
                format!("{}{entry}", directory.name),
                directory.path.join(&entry),
            );
            if !entry.ends_with('/') {
                match fs::metadata(&path) {
                    Ok(about) if about.is_file() => return Ok(Some(Found::of_file(name, &about))),
                    // It was removed meanwhile, or is a link to nothing.
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(Error::file(&path)(error));
                    }
                    _ => {}
                }
            } else if self.depth == Depth::Folder {
                return Ok(Some(Found::folder(name)));
            } else {
                let below = Directory::open(name, path)?;
                if self.open.iter().any(|above| above.id == below.id) {
                    let path = below.path.display();
                    return Err(Error::Usage(format!(
                        "`{path}` leads to a directory above itself"
                    )));
                }
                self.open.push(below);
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

    fn names(top: &Path, depth: Depth) -> Result<Vec<String>, Error> {
        let mut walk = Walk::new(top, depth)?;
        let mut names = Vec::new();
        while let Some(found) = walk.next()? {
            names.push(found.name);
        }
        Ok(names)
    }

    #[test]
    fn files_come_in_the_order_of_keys() {
        let home = tempdir().unwrap();
        let path = home.path();
        for name in ["a/b", "a-c", "a.d", "a0", "z/y/x"] {
            fs::create_dir_all(path.join(name).parent().unwrap()).unwrap();
            fs::write(path.join(name), name).unwrap();
        }
        symlink(path.join("a"), path.join("l")).unwrap();
        let all = names(path, Depth::Everything).unwrap();
        assert_eq!(all, ["a-c", "a.d", "a/b", "a0", "l/b", "z/y/x"]);
        assert!(all.is_sorted());
        let top = names(path, Depth::Folder).unwrap();
        assert_eq!(top, ["a-c", "a.d", "a/", "a0", "l/", "z/"]);
        symlink(path.join("z"), path.join("z/y/up")).unwrap();
        assert!(names(path, Depth::Everything).is_err(), "a circle");
        assert!(
            names(&path.join("none"), Depth::Folder)
                .err()
                .unwrap()
                .is_absent()
        );
    }

    #[test]
    fn entries_of_each_kind_are_read() {
        let document = "<R><Name>b</Name><Contents><Key>a</Key><Size>5</Size><ETag>&quot;x&quot;</ETag></Contents>\
            <CommonPrefixes><Prefix>c/</Prefix></CommonPrefixes><DeleteMarker><Key>d</Key><VersionId>v</VersionId>\
            <IsLatest>true</IsLatest></DeleteMarker><Upload><Key>u</Key><UploadId>id</UploadId></Upload></R>";
        let document = Element::parse(document.as_bytes(), "R", 1000).unwrap();
        let entries: Vec<(&str, Found)> = document.children.iter().filter_map(entry).collect();
        assert_eq!(
            entries.iter().map(|(key, _)| *key).collect::<Vec<_>>(),
            ["a", "c/", "d", "u"]
        );
        assert_eq!((entries[0].1.size, entries[0].1.etag.as_str()), (5, "x"));
        assert_eq!(entries[1].1.kind, Kind::Folder);
        assert!(
            entries[2]
                .1
                .version
                .as_ref()
                .is_some_and(|version| version.is_marker && version.is_latest)
        );
        assert_eq!(entries[3].1.etag, "id");
    }
}
