//! What all commands have in common: the servers that are known, and how to print.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::chunk_stream::RemoteObject;
use crate::config::{Alias, Config};
use crate::error::Error;
use crate::list::{BucketLister, Depth, DirWalker, EntryKind, ListEntry, ListMode, Listing};
use crate::location::{Location, RemotePath, base_name, path_to_str};
use crate::output::Output;
use crate::s3_client::{S3Client, TransportOptions};
use crate::tls::TlsVerification;

/// One run of the client.
pub(crate) struct Session {
    /// What it was called as.
    pub(crate) program: String,
    pub(crate) output: Output,
    pub(crate) config: Config,
    pub(crate) verification: TlsVerification,
    /// Whether each request is told.
    pub(crate) debug: bool,
    pub(crate) transport: TransportOptions,
    pub(crate) clients: Mutex<BTreeMap<String, Arc<S3Client>>>,
}

/// What is at a place.
#[derive(Clone)]
pub(crate) enum Resource {
    File(PathBuf, ListEntry),
    Object(RemoteObject),
    Folder,
}

impl Session {
    /// What a path names.
    pub(crate) fn parse_location(&self, text: &str) -> Location {
        Location::parse(text, |name| self.config.alias(name).is_some())
    }

    /// Something on a server.
    pub(crate) fn parse_remote(&self, text: &str) -> Result<RemotePath, Error> {
        match self.parse_location(text) {
            Location::Remote(remote) => Ok(remote),
            Location::Local(_) => {
                let name = text.split('/').next().unwrap_or_default();
                Err(Error::Usage(format!(
                    "`{name}` is no alias: `alias list` shows those that there are, `alias set {name} URL KEY SECRET` makes it one"
                )))
            }
        }
    }

    /// A bucket, or something in it.
    pub(crate) fn resolve_bucket(&self, text: &str) -> Result<(Arc<S3Client>, RemotePath), Error> {
        let remote = self.parse_remote(text)?;
        remote.require_bucket()?;
        Ok((self.client(&remote.alias)?, remote))
    }

    /// The server behind an alias.
    pub(crate) fn client(&self, name: &str) -> Result<Arc<S3Client>, Error> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(name) {
            return Ok(Arc::clone(client));
        }
        let client = Arc::new(self.new_client(name, &self.config.alias(name).unwrap_or_default())?);
        clients.insert(name.to_owned(), Arc::clone(&client));
        Ok(client)
    }

    /// A server that may not be in the configuration yet.
    pub(crate) fn new_client(&self, name: &str, alias: &Alias) -> Result<S3Client, Error> {
        let ca_dir = self.config.directory().join("certs/CAs");
        S3Client::new(
            name,
            alias,
            self.verification,
            &ca_dir,
            self.debug,
            self.transport.clone(),
        )
    }

    /// What `mc` calls a place in its fields: a whole path, or a URL that is not encoded.
    pub(crate) fn url(&self, location: &Location) -> Result<String, Error> {
        let remote = match location {
            Location::Local(path) => {
                return Ok(absolute(path)
                    .map_err(Error::file(path))?
                    .display()
                    .to_string());
            }
            Location::Remote(remote) => remote,
        };
        let slash = if remote.bucket.is_empty() { "" } else { "/" };
        Ok(format!(
            "{}/{}{slash}{}",
            self.client(&remote.alias)?.url(),
            remote.bucket,
            remote.key
        ))
    }

    /// Whether a place is a folder or lies in it, as far as can be told: wherever links to directories lead.
    pub(crate) fn is_ancestor(
        &self,
        folder: &Location,
        location: &Location,
    ) -> Result<bool, Error> {
        let (folder, location) = match (folder, location) {
            (Location::Local(folder), Location::Local(location)) => {
                return Ok(canonicalize_dirs(location)?.starts_with(canonicalize_dirs(folder)?));
            }
            (Location::Remote(_), Location::Remote(_)) => (self.url(folder)?, self.url(location)?),
            _ => return Ok(false),
        };
        let rest = location.strip_prefix(folder.trim_end_matches('/'));
        Ok(rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
    }

    /// What is there. A name with a slash at its end is a folder, whether there is anything in it or not.
    pub(crate) async fn stat(
        &self,
        location: &Location,
        version: Option<&str>,
    ) -> Result<Resource, Error> {
        let remote = match location {
            Location::Local(path) => {
                let metadata = fs::metadata(path).map_err(Error::file(path))?;
                let name = base_name(path_to_str(path)?).to_owned();
                return Ok(match metadata.is_dir() {
                    true => Resource::Folder,
                    false => Resource::File(path.clone(), ListEntry::from_file(name, &metadata)),
                });
            }
            Location::Remote(remote) if location.ends_with_slash() => {
                self.client(&remote.alias)?;
                return Ok(Resource::Folder);
            }
            Location::Remote(remote) => remote,
        };
        let client = self.client(&remote.alias)?;
        let object = RemoteObject::stat(
            Arc::clone(&client),
            remote.clone(),
            version.map(str::to_owned),
        )
        .await;
        match object {
            Err(error) if error.is_not_found() && version.is_none() => {
                let mut lister =
                    BucketLister::in_folder(client, remote, ListMode::Objects, Depth::Shallow);
                match lister.next().await {
                    Ok(Some(_)) => Ok(Resource::Folder),
                    // Whoever may not list hears only of the object.
                    Ok(None) => Err(error),
                    Err(other) => Err(if other.code() == "NoSuchBucket" {
                        other
                    } else {
                        error
                    }),
                }
            }
            object => object.map(Resource::Object),
        }
    }

    /// The same, or, if versions are asked for and the key has some, these: the newest first.
    pub(crate) async fn stat_versions(
        &self,
        location: &Location,
        version: Option<&str>,
        mode: ListMode,
    ) -> Result<Vec<Resource>, Error> {
        let remote = match location {
            Location::Remote(remote)
                if mode != ListMode::Objects && !location.ends_with_slash() =>
            {
                remote
            }
            Location::Local(_) if mode.is_rewind() => return Err(rewind_unsupported(location)),
            _ => return Ok(vec![self.stat(location, version).await?]),
        };
        let client = self.client(&remote.alias)?;
        let mut lister =
            BucketLister::with_prefix(Arc::clone(&client), remote, mode, Depth::Shallow);
        let mut versions = Vec::new();
        while let Some(entry) = lister.next().await? {
            if entry.name == base_name(&remote.key) {
                versions.push(Resource::Object(RemoteObject::from_listing(
                    Arc::clone(&client),
                    remote.clone(),
                    entry,
                )));
            } else if entry.kind == EntryKind::File {
                // A key comes before all that begin with it.
                break;
            }
        }
        if !versions.is_empty() {
            return Ok(versions);
        }
        match self
            .list_with_mode(location, mode, Depth::Shallow)?
            .next()
            .await?
        {
            Some(_) => Ok(vec![Resource::Folder]),
            None => Err(Error::Usage(format!(
                "`{remote}` has no such version: `ls --versions` shows those that there are"
            ))),
        }
    }

    /// The first of these, for whoever asks for one version of each key.
    pub(crate) async fn stat_version(
        &self,
        location: &Location,
        version: Option<&str>,
        mode: ListMode,
    ) -> Result<Resource, Error> {
        let resources = self.stat_versions(location, version, mode).await?;
        Ok(resources
            .into_iter()
            .next()
            .expect("to find nothing is an error"))
    }

    /// What is below a folder.
    pub(crate) fn list(&self, folder: &Location, depth: Depth) -> Result<Listing, Error> {
        self.list_with_mode(folder, ListMode::Objects, depth)
    }

    /// The same, or its versions. Each file is its only one.
    pub(crate) fn list_with_mode(
        &self,
        folder: &Location,
        mode: ListMode,
        depth: Depth,
    ) -> Result<Listing, Error> {
        Ok(match folder {
            Location::Local(_) if mode.is_rewind() => return Err(rewind_unsupported(folder)),
            Location::Local(path) => Listing::Local(DirWalker::new(path, depth)?),
            Location::Remote(remote) => {
                remote.require_bucket()?;
                Listing::Remote(BucketLister::in_folder(
                    self.client(&remote.alias)?,
                    remote,
                    mode,
                    depth,
                ))
            }
        })
    }

    /// Something in a list of a folder, as if it had been looked at.
    pub(crate) fn resolve_entry(
        &self,
        folder: &Location,
        entry: ListEntry,
    ) -> Result<Resource, Error> {
        Ok(match folder.join(&entry.name)? {
            _ if entry.kind == EntryKind::Folder => Resource::Folder,
            Location::Local(path) => Resource::File(path, entry),
            Location::Remote(remote) => Resource::Object(RemoteObject::from_listing(
                self.client(&remote.alias)?,
                remote,
                entry,
            )),
        })
    }
}

/// A whole path without links to directories. Its end need not be there.
fn canonicalize_dirs(path: &Path) -> Result<PathBuf, Error> {
    let path = absolute(path).map_err(Error::file(path))?;
    let existing = path.ancestors().find(|ancestor| ancestor.is_dir());
    let existing = existing.unwrap_or(Path::new("/"));
    let canonical = fs::canonicalize(existing).map_err(Error::file(existing))?;
    Ok(canonical.join(path.strip_prefix(existing).unwrap_or(&path)))
}

fn rewind_unsupported(file: &Location) -> Error {
    Error::Usage(format!(
        "`{file}` is on no server, and has no versions: leave out --rewind"
    ))
}
