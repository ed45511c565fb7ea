//! State shared by all commands: configuration, clients and output options.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;

use parking_lot::Mutex;
use s3_client::{ApiRequest, Endpoint, S3Client, TlsVerification, TransportOptions};

use crate::chunk_stream::RemoteObject;
use crate::config::{Alias, Config};
use crate::error::Error;
use crate::list::{BucketLister, Depth, DirWalker, EntryKind, ListEntry, ListMode, Listing};
use crate::location::{Location, RemotePath, base_name, looks_remote, path_to_str};
use crate::output::Output;

/// The context of one client invocation.
pub(crate) struct Session {
    /// The name under which the program was invoked.
    pub(crate) program: String,
    pub(crate) output: Output,
    pub(crate) config: Config,
    pub(crate) verification: TlsVerification,
    pub(crate) transport: TransportOptions,
    pub(crate) clients: Mutex<BTreeMap<String, Arc<S3Client>>>,
}

/// The file, object or folder at a [`Location`].
#[derive(Clone)]
pub(crate) enum Resource {
    File(PathBuf, ListEntry),
    Object(RemoteObject),
    Folder,
}

impl Session {
    /// Runs `action` for each argument. A failure is printed, and does not stop the others.
    pub(crate) async fn for_each(
        &self,
        arguments: &[String],
        mut action: impl AsyncFnMut(&str) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut failed = 0;
        for argument in arguments {
            match action(argument.as_str()).await {
                Ok(()) => {}
                Err(error @ Error::Output(_)) => return Err(error),
                Err(Error::PartialFailure(count)) => failed += count,
                Err(error) => {
                    self.output.print_error(&self.program, &error);
                    failed += 1;
                }
            }
        }
        match failed {
            0 => Ok(()),
            failed => Err(Error::PartialFailure(failed)),
        }
    }

    /// Parses a local or remote path.
    pub(crate) fn parse_location(&self, text: &str) -> Location {
        Location::parse(text, |name| self.config.alias(name).is_some())
    }

    /// Parses the target of a copy. Rejects a local path that [`looks_remote`], so that a missing
    /// alias does not turn an upload into a local copy.
    pub(crate) fn parse_target(&self, text: &str, may_be_server: bool) -> Result<Location, Error> {
        let target = self.parse_location(text);
        let is_dir = |name: &str| Path::new(name).is_dir();
        if matches!(target, Location::Remote(_)) || !looks_remote(text, may_be_server, is_dir) {
            return Ok(target);
        }
        let name = text.split('/').next().unwrap_or_default();
        Err(Error::Usage(if name.ends_with(':') {
            format!("`{text}` is a URL: use ALIAS/BUCKET/KEY, and see `alias list`")
        } else {
            format!(
                "unknown alias `{name}`: add it with `alias set {name} URL KEY SECRET`, or write \
                 `./{text}` for a new local directory"
            )
        }))
    }

    /// Parses a path that is certainly local, because it starts with `/`, `.` or an existing
    /// directory, or is a bare file name. Any other path may start with a mistyped alias.
    pub(crate) fn parse_local(&self, text: &str) -> Option<PathBuf> {
        let Location::Local(path) = self.parse_location(text) else {
            return None;
        };
        let first = text.split_once('/').map_or("", |(first, _)| first);
        (first.is_empty() || Path::new(first).is_dir()).then_some(path)
    }

    /// Parses a path that must start with a known alias.
    pub(crate) fn parse_remote(&self, text: &str) -> Result<RemotePath, Error> {
        match self.parse_location(text) {
            Location::Remote(remote) => Ok(remote),
            Location::Local(_) => {
                let name = text.split('/').next().unwrap_or_default();
                Err(Error::UnknownAlias(name.to_owned()))
            }
        }
    }

    /// Prints a warning, unless it is empty.
    pub(crate) fn warn(&self, warning: &str) {
        if !warning.is_empty() {
            Output::print_warning(&self.program, warning);
        }
    }

    /// Sends a request, and prints the warning in its response, if any.
    pub(crate) async fn send_and_warn(
        &self,
        client: &S3Client,
        request: &ApiRequest,
    ) -> Result<(), Error> {
        self.warn(client.send(request).await?.header(s3_types::WARNING_HEADER));
        Ok(())
    }

    /// Parses a remote path that must include a bucket, and returns it with its client.
    pub(crate) fn resolve_bucket(&self, text: &str) -> Result<(Arc<S3Client>, RemotePath), Error> {
        let remote = self.parse_remote(text)?;
        remote.require_bucket()?;
        Ok((self.client(&remote.alias)?, remote))
    }

    /// Returns the client for an alias, creating it on first use.
    pub(crate) fn client(&self, name: &str) -> Result<Arc<S3Client>, Error> {
        let mut clients = self.clients.lock();
        if let Some(client) = clients.get(name) {
            return Ok(Arc::clone(client));
        }
        let client = Arc::new(self.new_client(name, &self.config.alias(name).unwrap_or_default())?);
        clients.insert(name.to_owned(), Arc::clone(&client));
        Ok(client)
    }

    /// Returns the directory of the CA certificates that the user trusts.
    pub(crate) fn ca_dir(&self) -> PathBuf {
        self.config.directory().join("certs/CAs")
    }

    /// Creates an uncached client for an alias that need not be in the configuration.
    pub(crate) fn new_client(&self, name: &str, alias: &Alias) -> Result<S3Client, Error> {
        self.client_with(name, alias, self.transport.clone())
    }

    /// Like [`Self::new_client`], with other transport options than those of the command line.
    pub(crate) fn client_with(
        &self,
        name: &str,
        alias: &Alias,
        transport: TransportOptions,
    ) -> Result<S3Client, Error> {
        let invalid = |reason: &dyn std::fmt::Display| {
            Error::Usage(format!(
                "invalid alias `{name}`: {reason}. Update it with `alias set {name} URL KEY \
                 SECRET`"
            ))
        };
        let endpoint = Endpoint {
            name: name.to_owned(),
            url: alias.url.clone(),
            access_key: alias.access_key.clone(),
            secret_key: alias.secret_key.clone(),
            session_token: alias.session_token.clone(),
            region: None,
            virtual_hosted: match alias.path.as_str() {
                "on" => Some(false),
                "off" | "dns" => Some(true),
                _ => None,
            },
        };
        // Loading the system CA certificates is slow, and unnecessary for plain HTTP.
        let verification = if alias.url.starts_with("http://") {
            TlsVerification::Disabled
        } else {
            self.verification
        };
        let tls = s3_client::tls_config(verification, &self.ca_dir())?;
        S3Client::new(&endpoint, tls, transport).map_err(|reason| invalid(&reason))
    }

    /// Formats a location as `mc` does in JSON output: an absolute path or an unencoded URL.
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

    /// Returns whether `location` is `folder` or lies inside it.
    ///
    /// Resolves symlinked directories, but cannot detect two URLs for the same deployment.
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

    /// Looks up a location. A remote path with a trailing slash is a folder even if it is empty.
    pub(crate) async fn stat(
        &self,
        location: &Location,
        version: Option<&str>,
    ) -> Result<Resource, Error> {
        let remote = match location {
            Location::Local(path) => {
                let metadata = fs::metadata(path).map_err(Error::file(path))?;
                let name = base_name(path_to_str(path)?).to_owned();
                return Ok(if metadata.is_dir() {
                    Resource::Folder
                } else {
                    Resource::File(path.clone(), ListEntry::from_file(name, &metadata))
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
                    // Report the missing object, also if the user lacks permission to list.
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

    /// Fails if a folder below a bucket has no entry, which is how a mistyped prefix looks.
    pub(crate) async fn check_prefix_exists(
        &self,
        folder: &Location,
        mode: ListMode,
    ) -> Result<(), Error> {
        if !matches!(folder, Location::Remote(remote) if !remote.key.is_empty()) {
            return Ok(());
        }
        let mut list = self.list_with_mode(folder, mode, Depth::Shallow)?;
        match list.next().await? {
            Some(_) => Ok(()),
            None => Err(Error::Usage(format!(
                "there is no object below `{folder}`: check the name with `ls`"
            ))),
        }
    }

    /// Like [`Self::stat`], but returns the key's versions, newest first, if `mode` selects any.
    /// The result is never empty.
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
            _ => {
                if location.ends_with_slash() {
                    self.check_prefix_exists(location, mode).await?;
                }
                return Ok(vec![self.stat(location, version).await?]);
            }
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
                // A key sorts before all keys that it is a prefix of, so no more versions follow.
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
                "`{remote}` has no such version: use `ls --versions` to list its versions"
            ))),
        }
    }

    /// Returns the first result of [`Self::stat_versions`], for modes with one version per key.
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
            .expect("stat_versions never returns an empty list"))
    }

    /// Lists the current objects or files in a folder.
    pub(crate) fn list(&self, folder: &Location, depth: Depth) -> Result<Listing, Error> {
        self.list_with_mode(folder, ListMode::Objects, depth)
    }

    /// Lists a folder in the given mode. A local file counts as its own single version.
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
                Listing::Remote(Box::new(BucketLister::in_folder(
                    self.client(&remote.alias)?,
                    remote,
                    mode,
                    depth,
                )))
            }
        })
    }

    /// Converts an entry of `folder`'s listing into a [`Resource`] without sending a request.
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

/// Makes a path absolute and resolves symlinked directories. Trailing components need not exist.
fn canonicalize_dirs(path: &Path) -> Result<PathBuf, Error> {
    let path = absolute(path).map_err(Error::file(path))?;
    let existing = path.ancestors().find(|ancestor| ancestor.is_dir());
    let existing = existing.unwrap_or(Path::new("/"));
    let canonical = fs::canonicalize(existing).map_err(Error::file(existing))?;
    Ok(canonical.join(path.strip_prefix(existing).unwrap_or(&path)))
}

fn rewind_unsupported(file: &Location) -> Error {
    Error::Usage(format!(
        "`{file}` is a local path and has no versions: omit --rewind"
    ))
}
