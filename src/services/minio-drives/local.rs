//! A MinIO drive in this machine's file system.
//!
//! Paths are opened one component at a time, without following symbolic links, so that none leaves
//! the drive.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, statat, unlinkat};
use rustix::io::Errno;
use uuid::Uuid;

use crate::files::{
    DIRECTORY_SUFFIX, DriveError, DriveFiles, Entry, Layout, Listing, METADATA_LEN_MAX,
    RESPONSE_LEN_MAX, SARSEN_DIR, SYSTEM_BUCKET, Space,
};

/// `NONBLOCK` keeps a named pipe from blocking the caller.
const READ: OFlags = OFlags::RDONLY
    .union(OFlags::CLOEXEC)
    .union(OFlags::NONBLOCK);

/// A MinIO drive on this machine. Its methods need a Tokio runtime.
#[derive(Debug, Clone)]
pub struct LocalDrive {
    root: Arc<Path>,
    name: String,
}

impl LocalDrive {
    /// Creates the drive whose directory is `root`, without accessing it.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        Self {
            name: root.display().to_string(),
            root: root.into(),
        }
    }

    /// Sets the name for messages, which is otherwise the drive's path.
    #[must_use]
    pub fn named(self, name: String) -> Self {
        Self { name, ..self }
    }

    /// Returns whether MinIO has formatted the drive. It blocks.
    pub fn holds_minio(&self) -> bool {
        self.root.join(SYSTEM_BUCKET).join("format.json").exists()
    }

    fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(OwnedFd) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, DriveError>> {
        let root = Arc::clone(&self.root);
        let blocking = move || {
            let root = rustix::fs::open(&*root, READ | OFlags::DIRECTORY, Mode::empty());
            let root = root.map_err(|error| DriveError::Failed(error.to_string()))?;
            call(root).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => DriveError::NotFound,
                // This process lacks a resource, which says nothing about the drive.
                _ if is_exhausted(&error) => DriveError::Unreachable(error.to_string()),
                _ => DriveError::Failed(error.to_string()),
            })
        };
        async move {
            let result = tokio::task::spawn_blocking(blocking).await;
            result.map_err(|error| DriveError::Unreachable(error.to_string()))?
        }
        .boxed()
    }
}

impl DriveFiles for LocalDrive {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(
        &self,
        dir: String,
        after: String,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Listing, DriveError>> {
        self.run(move |root| match if_found(open_path(root, &dir))? {
            Some(dir) => list(&dir, &after, layout),
            None => Ok(Listing::default()),
        })
    }

    fn entries(
        &self,
        dir: String,
        names: Vec<String>,
        layout: Layout,
    ) -> BoxFuture<'_, Result<Vec<Entry>, DriveError>> {
        self.run(move |root| {
            let Some(parent) = if_found(open_path(root, &dir))? else {
                return Ok(vec![Entry::Absent; names.len()]);
            };
            let (mut entries, mut len) = (Vec::with_capacity(names.len()), 0);
            for name in &names {
                check_name(name, dir.is_empty())?;
                let entry = match if_found(describe(&parent, name, layout)) {
                    Ok(entry) => entry.unwrap_or(Entry::Absent),
                    Err(error) if is_exhausted(&error) => return Err(error),
                    Err(error) => Entry::Failed(error.to_string()),
                };
                if let Entry::Directory { metadata, .. } = &entry {
                    len += metadata.as_ref().map_or(0, Bytes::len);
                }
                entries.push(entry);
                if len >= RESPONSE_LEN_MAX {
                    break;
                }
            }
            Ok(entries)
        })
    }

    fn read(
        &self,
        path: String,
        offset: u64,
        len: u32,
    ) -> BoxFuture<'_, Result<Bytes, DriveError>> {
        self.run(move |root| {
            let len = len as usize;
            if len > RESPONSE_LEN_MAX {
                return Err(io::Error::other("the range is too long; read it in pieces"));
            }
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", &path));
            check_name(name, dir.is_empty())?;
            let mut file = File::from(open(&open_path(root, dir)?, name, READ)?);
            file.seek(SeekFrom::Start(offset))?;
            read_up_to(file, len)
        })
    }

    fn remove(&self, path: String, layout: Layout) -> BoxFuture<'_, Result<(), DriveError>> {
        self.run(move |root| remove(root, &path, layout))
    }

    fn space(&self) -> BoxFuture<'_, Result<Space, DriveError>> {
        self.run(|root| {
            let stat = rustix::fs::fstatvfs(root)?;
            Ok(Space {
                total: stat.f_blocks.saturating_mul(stat.f_frsize),
                available: stat.f_bavail.saturating_mul(stat.f_frsize),
            })
        })
    }
}

fn is_exhausted(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn check_name(name: &str, at_root: bool) -> io::Result<()> {
    if matches!(name, "" | "." | "..") || name.contains('/') || (at_root && name == SARSEN_DIR) {
        return Err(io::Error::other("the path is not one of MinIO's"));
    }
    Ok(())
}

/// Opens an entry of `dir`. A file in the place of a directory counts as not found.
fn open(dir: &OwnedFd, name: &str, flags: OFlags) -> io::Result<OwnedFd> {
    match openat(dir, name, flags | OFlags::NOFOLLOW, Mode::empty()) {
        Err(Errno::LOOP | Errno::NOTDIR) if file_type(dir, name)? == FileType::Symlink => {
            Err(io::Error::other(format!(
                "{name} is a symbolic link, which is not followed; replace it with its target"
            )))
        }
        Err(Errno::NOTDIR | Errno::NAMETOOLONG) => Err(io::ErrorKind::NotFound.into()),
        result => Ok(result?),
    }
}

fn open_path(root: OwnedFd, path: &str) -> io::Result<OwnedFd> {
    let mut names = path.split_terminator('/').enumerate();
    names.try_fold(root, |dir, (depth, name)| {
        check_name(name, depth == 0)?;
        open(&dir, name, READ | OFlags::DIRECTORY)
    })
}

fn file_type(dir: &OwnedFd, name: impl rustix::path::Arg) -> io::Result<FileType> {
    let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileType::from_raw_mode(stat.st_mode))
}

fn read_up_to(file: File, len: usize) -> io::Result<Bytes> {
    let mut data = Vec::with_capacity(len);
    while data.len() < len {
        if rustix::io::read(&file, rustix::buffer::spare_capacity(&mut data))? == 0 {
            break;
        }
    }
    data.truncate(len);
    Ok(data.into())
}

/// Calls `visit` with each entry of `dir` until it returns true, and returns whether it did.
fn find_entry(
    dir: &OwnedFd,
    mut visit: impl FnMut(&str, FileType) -> io::Result<bool>,
) -> io::Result<bool> {
    for entry in Dir::new(dir.try_clone()?)? {
        let entry = entry?;
        let kind = match entry.file_type() {
            FileType::Unknown => file_type(dir, entry.file_name())?,
            kind => kind,
        };
        let name = entry.file_name().to_string_lossy();
        if !matches!(&*name, "." | "..") && visit(&name, kind)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Collects the smallest names of a directory, in memory that does not depend on its size.
#[derive(Default)]
struct Page {
    text: Vec<u8>,
    names: Vec<Range<usize>>,
    /// The smallest name that was dropped.
    dropped: Option<Vec<u8>>,
}

impl Page {
    /// Limit on the number of names, which bounds the memory for short ones.
    const NAMES_MAX: usize = 1 << 17;

    fn add(&mut self, name: &[u8]) {
        if self.dropped.as_deref().is_none_or(|dropped| name < dropped) {
            self.push(name);
        }
        if self.text.len() > 2 * RESPONSE_LEN_MAX || self.names.len() > 2 * Self::NAMES_MAX {
            self.sort_and_truncate();
        }
    }

    fn push(&mut self, name: &[u8]) {
        self.names
            .push(self.text.len()..self.text.len() + name.len());
        self.text.extend_from_slice(name);
        self.text.push(0);
    }

    fn sort_and_truncate(&mut self) {
        let text = std::mem::take(&mut self.text);
        let mut names = std::mem::take(&mut self.names);
        names.sort_unstable_by_key(|name| &text[name.clone()]);
        for name in names.into_iter().map(|name| &text[name]) {
            if self.text.len() + name.len() >= RESPONSE_LEN_MAX
                || self.names.len() == Self::NAMES_MAX
            {
                self.dropped = Some(name.to_vec());
                break;
            }
            self.push(name);
        }
    }
}

fn list(dir: &OwnedFd, after: &str, layout: Layout) -> io::Result<Listing> {
    let mut page = Page::default();
    let mut add = |name: &str| {
        if name > after {
            page.add(name.as_bytes());
        }
    };
    find_entry(dir, |name, kind| {
        match (layout, kind) {
            (Layout::Plain, FileType::Directory) => add(&format!("{name}/")),
            (Layout::Plain, FileType::RegularFile) | (_, FileType::Symlink) => add(name),
            (Layout::Erasure, FileType::Directory) => {
                add(name);
                if let Some(stem) = name.strip_suffix(DIRECTORY_SUFFIX) {
                    add(&format!("{stem}/"));
                }
            }
            _ => {}
        }
        Ok(false)
    })?;
    page.sort_and_truncate();
    Ok(Listing {
        names: page.text.into(),
        truncated: page.dropped.is_some(),
    })
}

fn describe(parent: &OwnedFd, name: &str, layout: Layout) -> io::Result<Entry> {
    if layout == Layout::Erasure {
        let dir = open(parent, name, READ | OFlags::DIRECTORY)?;
        let metadata = match read_metadata(&dir, "xl.meta")? {
            None => read_metadata(&dir, "xl.json")?,
            metadata => metadata,
        };
        let has_children = find_entry(&dir, |name, kind| {
            Ok(kind != FileType::RegularFile && !holds_only_shards(&dir, name))
        })?;
        return Ok(Entry::Directory {
            metadata,
            has_children,
            modified_nanos: 0,
        });
    }
    let file = File::from(open(parent, name, READ)?);
    let stat = file.metadata()?;
    let nanos = stat.mtime().saturating_mul(1_000_000_000);
    let modified_nanos = nanos.saturating_add(stat.mtime_nsec());
    if stat.is_file() {
        let size = stat.len();
        return Ok(Entry::File {
            size,
            modified_nanos,
        });
    }
    let dir = OwnedFd::from(file);
    let has_children = find_entry(&dir, |_, _| Ok(true))?;
    Ok(Entry::Directory {
        metadata: read_metadata(&dir, "fs.json")?,
        has_children,
        modified_nanos,
    })
}

/// Reads a whole file. A directory of that name is a key, and not metadata.
fn read_metadata(dir: &OwnedFd, name: &str) -> io::Result<Option<Bytes>> {
    let Some(file) = if_found(open(dir, name, READ))?.map(File::from) else {
        return Ok(None);
    };
    let stat = file.metadata()?;
    match usize::try_from(stat.len()) {
        _ if stat.is_dir() => Ok(None),
        Ok(len) if len <= METADATA_LEN_MAX => read_up_to(file, len).map(Some),
        _ => Err(io::Error::other(format!("{name} is too large"))),
    }
}

fn is_uuid(name: &str) -> bool {
    Uuid::try_parse(name).is_ok()
}

/// Returns whether `name` is a version's data directory, and not a key that looks like one.
fn holds_only_shards(parent: &OwnedFd, name: &str) -> bool {
    let is_other = |name: &str, kind| Ok(kind != FileType::RegularFile || !is_shard_file(name));
    is_uuid(name)
        && open(parent, name, READ | OFlags::DIRECTORY)
            .and_then(|dir| find_entry(&dir, is_other))
            .is_ok_and(|found| !found)
}

fn is_shard_file(name: &str) -> bool {
    name.starts_with("part.") || name == "xl.meta.bkp"
}

fn remove(root: OwnedFd, path: &str, layout: Layout) -> io::Result<()> {
    let names: Vec<&str> = path.split('/').collect();
    for (depth, name) in names.iter().enumerate() {
        check_name(name, depth == 0)?;
    }
    let Some((last, [_, ..])) = names.split_last() else {
        return Err(io::Error::other("the path is a bucket, and not an object"));
    };
    let mut dirs = vec![root];
    for name in &names {
        let parent = &dirs[dirs.len() - 1];
        match if_found(open(parent, name, READ | OFlags::DIRECTORY))? {
            Some(dir) => dirs.push(dir),
            None => break,
        }
    }
    match (layout, dirs.get(names.len() - 1..)) {
        (Layout::Erasure, Some([_, object])) => remove_versions(object)?,
        (Layout::Plain, Some([parent])) => remove_file(parent, last)?,
        _ => {}
    }
    for (parent, name) in dirs.iter().zip(&names).skip(1).rev() {
        remove_if_empty(parent, name)?;
    }
    Ok(())
}

fn remove_versions(object: &OwnedFd) -> io::Result<()> {
    // The metadata goes first: shards without it are invisible.
    remove_file(object, "xl.meta")?;
    remove_file(object, "xl.json")?;
    let remove_shard = |dir: &OwnedFd, name: &str| {
        if is_shard_file(name) {
            remove_file(dir, name)?;
        }
        Ok(false)
    };
    find_entry(object, |name, kind| {
        if kind == FileType::Directory && is_uuid(name) {
            if let Some(dir) = if_found(open(object, name, READ | OFlags::DIRECTORY))? {
                find_entry(&dir, |name, _| remove_shard(&dir, name))?;
            }
            remove_if_empty(object, name)?;
        }
        remove_shard(object, name)
    })?;
    Ok(())
}

fn remove_file(dir: &OwnedFd, name: &str) -> io::Result<()> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::NOENT | Errno::ISDIR | Errno::NAMETOOLONG) => Ok(()),
        result => Ok(result?),
    }
}

fn remove_if_empty(dir: &OwnedFd, name: &str) -> io::Result<()> {
    match unlinkat(dir, name, AtFlags::REMOVEDIR) {
        Err(
            Errno::NOENT
            | Errno::NOTEMPTY
            | Errno::EXIST
            | Errno::NOTDIR
            | Errno::BUSY
            | Errno::NAMETOOLONG,
        ) => Ok(()),
        result => Ok(result?),
    }
}
