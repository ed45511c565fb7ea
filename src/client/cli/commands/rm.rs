//! `rm`: removes objects, versions, incomplete uploads and local files.

use std::fmt::Display;
use std::fs;
use std::io::stdin;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use http::{HeaderMap, HeaderValue};
use s3_client::{Deletion, NULL_VERSION, S3Client, now};
use serde_json::json;
use types::Timestamp;

use crate::chunk_stream::RemoteObject;
use crate::commands::{AgeFilter, parse_rewind};
use crate::delete::{BatchDeleter, DeleteOutcome};
use crate::error::Error;
use crate::list::{BucketLister, Depth, EntryKind, ListEntry, ListMode};
use crate::location::{Location, RemotePath};
use crate::session::{Resource, Session};

/// Arguments of `rm`.
#[derive(Args)]
pub(crate) struct RmArgs {
    /// Remove everything in a folder or bucket. Requires --force.
    #[arg(short, long)]
    recursive: bool,
    /// Confirm a bulk removal, and ignore objects that do not exist.
    #[arg(long)]
    force: bool,
    /// Allow removing the objects of all buckets on a server.
    #[arg(long)]
    dangerous: bool,
    /// Remove all versions. Requires --force.
    #[arg(long)]
    versions: bool,
    /// With --versions, remove only versions created up to TIME: a duration such as 7d, or a UTC
    /// time.
    #[arg(long, value_name = "TIME", requires = "versions", value_parser = |text: &str| parse_rewind(text, now()))]
    rewind: Option<Timestamp>,
    /// Remove only noncurrent versions. Requires --force.
    #[arg(long)]
    non_current: bool,
    /// Remove this object version.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "versions", "non_current"])]
    version_id: Option<String>,
    /// Also remove versions that are in governance retention.
    #[arg(long)]
    bypass: bool,
    /// Abort incomplete multipart uploads.
    #[arg(short = 'I', long, conflicts_with_all = ["versions", "non_current", "version_id"])]
    incomplete: bool,
    /// Permanently remove all versions of the key and of everything below it, in one request.
    /// Requires --force.
    #[arg(long, requires = "force", conflicts_with_all = ["recursive", "versions", "non_current", "version_id", "incomplete", "dry_run", "older_than", "newer_than"])]
    purge: bool,
    /// Show what would be removed without removing it.
    #[arg(long, alias = "fake")]
    dry_run: bool,
    /// Read additional paths from standard input, one per line.
    #[arg(long)]
    stdin: bool,
    #[command(flatten)]
    age: AgeFilter,
    /// ALIAS/BUCKET/KEY, or a file.
    #[arg(value_name = "PATH", required_unless_present = "stdin")]
    paths: Vec<String>,
}

impl RmArgs {
    pub(crate) async fn run(mut self, session: &Session) -> Result<(), Error> {
        let is_bulk = self.recursive || self.versions || self.non_current || self.stdin;
        if is_bulk && !self.force && !self.dry_run {
            let message =
                "this can remove many objects: add --force to confirm, or --dry-run to list them";
            return Err(Error::Usage(message.to_owned()));
        }
        if self.stdin {
            let text = support::read_text(stdin()).map_err(Error::Input)?;
            self.paths.extend(text.lines().map(str::to_owned));
        }
        let remove = async |path: &str| {
            let mut failed = 0;
            match session.parse_local(path) {
                _ if self.purge => purge(session, &session.parse_remote(path)?).await?,
                Some(file) => self.remove_file(session, &file)?,
                None => {
                    self.remove(session, &session.parse_remote(path)?, &mut failed)
                        .await?
                }
            }
            match failed {
                0 => Ok(()),
                failed => Err(Error::PartialFailure(failed)),
            }
        };
        session.for_each(&self.paths, remove).await
    }

    /// Removes a local file or symbolic link. Directories are refused, because a path with an
    /// undefined alias could name one.
    fn remove_file(&self, session: &Session, path: &Path) -> Result<(), Error> {
        let metadata = fs::symlink_metadata(path).map_err(Error::file(path))?;
        let name = path.display();
        if metadata.is_dir() {
            return Err(Error::Usage(format!(
                "`{name}` is a local directory, not an alias: remove it with the system's rm"
            )));
        }
        if self.versions || self.non_current || self.incomplete || self.version_id.is_some() {
            return Err(Error::Usage(format!(
                "`{name}` is a local file, and has neither versions nor uploads"
            )));
        }
        let modified = ListEntry::from_file(String::new(), &metadata).modified;
        if !self.age.matches(modified, now()) {
            return Ok(());
        }
        if self.dry_run {
            return print_dry_run(session, &name, None, modified);
        }
        fs::remove_file(path).map_err(Error::file(path))?;
        print_removed(session, &name, None, None)
    }

    /// Finds an object or version in a listing. HeadObject fails for an SSE-C object without its
    /// key, and for a caller who may delete the object but not read it.
    async fn find_listed(
        &self,
        client: &Arc<S3Client>,
        target: &RemotePath,
    ) -> Result<Option<ListEntry>, Error> {
        let mode = match self.version_id {
            Some(_) => ListMode::Versions,
            None => ListMode::Objects,
        };
        let name = target.key.rsplit('/').next().unwrap_or_default();
        let mut lister =
            BucketLister::with_prefix(Arc::clone(client), target, mode, Depth::Shallow);
        while let Some(entry) = lister.next().await? {
            let version = entry.version.as_ref().map(|version| &version.id);
            if entry.name == name && version == self.version_id.as_ref() {
                return Ok(Some(entry));
            }
            // A key sorts before all keys that it is a prefix of.
            if entry.name != name && entry.kind == EntryKind::File {
                break;
            }
        }
        Ok(None)
    }

    /// Looks up the object or version to remove. Returns `None` if it is missing and `--force`
    /// allows that.
    async fn find(
        &self,
        session: &Session,
        client: &Arc<S3Client>,
        target: &RemotePath,
    ) -> Result<Option<ListEntry>, Error> {
        let version = self.version_id.clone();
        match RemoteObject::stat(Arc::clone(client), target.clone(), version).await {
            Ok(object) => Ok(Some(object.entry)),
            // The version is a delete marker.
            Err(error) if self.version_id.is_some() && error.code() == "MethodNotAllowed" => {
                Ok(Some(ListEntry::default()))
            }
            Err(error) if error.is_not_found() => {
                let location = Location::Remote(target.clone());
                let is_folder = self.version_id.is_none()
                    && matches!(session.stat(&location, None).await, Ok(Resource::Folder));
                if is_folder {
                    Err(folder_error(target))
                } else if self.force {
                    // The response to HeadObject does not tell a missing key from a missing bucket.
                    match self.find_listed(client, target).await {
                        Err(error) if error.code() != "AccessDenied" => Err(error),
                        _ => Ok(None),
                    }
                } else {
                    Err(error)
                }
            }
            Err(Error::Client(error)) if matches!(error.status(), Some(400 | 403)) => {
                match self.find_listed(client, target).await {
                    Ok(Some(entry)) => Ok(Some(entry)),
                    // Without an age filter the entry is not needed, and the server decides.
                    Err(_) if self.age.is_unset() && !self.dry_run => {
                        Ok(Some(ListEntry::default()))
                    }
                    _ => Err(error.into()),
                }
            }
            Err(error) => Err(error),
        }
    }

    async fn remove(
        &self,
        session: &Session,
        target: &RemotePath,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let client = session.client(&target.alias)?;
        if target.bucket.is_empty() {
            if !(self.recursive && self.dangerous) {
                return Err(Error::Usage(format!(
                    "`{target}` refers to all buckets: specify one, or add --recursive --force \
                     --dangerous"
                )));
            }
            for (bucket, _) in client.list_buckets().await? {
                self.remove_all(session, &client, &target.join(&bucket), failed)
                    .await?;
            }
            return Ok(());
        }
        if self.recursive || self.versions || self.non_current || self.incomplete {
            return if (target.key.is_empty() || target.key.ends_with('/')) && !self.recursive {
                Err(folder_error(target))
            } else {
                self.remove_all(session, &client, target, failed).await
            };
        }
        if target.key.is_empty() {
            return Err(folder_error(target));
        }
        let Some(entry) = self.find(session, &client, target).await? else {
            return Ok(());
        };
        if !self.age.matches(entry.modified, now()) {
            return Ok(());
        }
        let version = self.version_id.as_deref();
        if self.dry_run {
            return print_dry_run(session, target, version, entry.modified);
        }
        let deletion = self.to_deletion(target.key.clone(), self.version_id.clone(), &entry);
        if deletion.etag.is_some() {
            let mut deleter = BatchDeleter::new(&session.program, client, target);
            deleter.bypass_governance = self.bypass;
            deleter.add(deletion).await?;
            return self.print_outcomes(session, deleter.flush().await?, failed);
        }
        let mut headers = HeaderMap::new();
        if self.bypass {
            headers.insert(
                "x-amz-bypass-governance-retention",
                HeaderValue::from_static("true"),
            );
        }
        let deleted = target.on(&client).delete_object(version, &headers).await?;
        print_removed(session, target, version, deleted.marker_id.as_deref())
    }

    /// Removes the selected versions or uploads of a key and, with `--recursive`, of all keys under
    /// it.
    async fn remove_all(
        &self,
        session: &Session,
        client: &Arc<S3Client>,
        target: &RemotePath,
        failed: &mut usize,
    ) -> Result<(), Error> {
        let mode = match (self.versions || self.non_current, self.incomplete) {
            (true, _) => self
                .rewind
                .map_or(ListMode::Versions, ListMode::VersionsUntil),
            (false, true) => ListMode::Uploads,
            (false, false) => ListMode::Objects,
        };
        let base = target.key.rsplit('/').next().unwrap_or_default().to_owned();
        let folder = target.key[..target.key.len() - base.len()].to_owned();
        let mut lister =
            BucketLister::with_prefix(Arc::clone(client), target, mode, Depth::Recursive)
                .read_ahead();
        let mut deleter = BatchDeleter::new(&session.program, Arc::clone(client), target);
        deleter.bypass_governance = self.bypass;
        while let Some(entry) = lister.next().await? {
            // `a` matches `a` and, with --recursive, `a/b`, but never `ab`.
            let in_scope = entry.name.strip_prefix(&base).is_some_and(|rest| {
                rest.is_empty() || self.recursive && (base.is_empty() || rest.starts_with('/'))
            });
            let current = entry
                .version
                .as_ref()
                .is_some_and(|version| version.is_latest);
            if !in_scope || self.non_current && current || !self.age.matches(entry.modified, now())
            {
                continue;
            }
            let key = format!("{folder}{}", entry.name);
            let version = entry.version.as_ref().map(|version| version.id.clone());
            if self.dry_run {
                print_dry_run(
                    session,
                    &RemotePath {
                        key,
                        ..target.clone()
                    },
                    version.as_deref(),
                    entry.modified,
                )?;
            } else if mode == ListMode::Uploads {
                let object = RemotePath {
                    key,
                    ..target.clone()
                };
                object.on(client).abort_upload(entry.upload_id()).await?;
                print_removed(session, &object, None, None)?;
            } else {
                let outcomes = deleter.add(self.to_deletion(key, version, &entry)).await?;
                self.print_outcomes(session, outcomes, failed)?;
            }
        }
        let outcomes = deleter.flush().await?;
        self.print_outcomes(session, outcomes, failed)
    }

    /// Returns the deletion of `entry`. If a filter has selected it, the deletion spares a write
    /// that replaces it meanwhile, which only a version ID other than `null` rules out.
    fn to_deletion(&self, key: String, version: Option<String>, entry: &ListEntry) -> Deletion {
        let is_filtered = !self.age.is_unset() || self.non_current || self.rewind.is_some();
        let is_replaceable = version.as_deref().is_none_or(|id| id == NULL_VERSION);
        let etag =
            (is_filtered && is_replaceable && !entry.etag.is_empty()).then(|| entry.etag.clone());
        let modified = etag.is_some().then_some(entry.modified);
        Deletion {
            key,
            version,
            etag,
            modified,
        }
    }

    fn print_outcomes(
        &self,
        session: &Session,
        outcomes: Vec<DeleteOutcome>,
        failed: &mut usize,
    ) -> Result<(), Error> {
        for DeleteOutcome {
            object,
            version,
            result,
        } in outcomes
        {
            match result {
                Ok(marker) => {
                    print_removed(session, &object, version.as_deref(), marker.as_deref())?
                }
                Err(error) => {
                    session.output.print_error(&session.program, &error);
                    *failed += 1;
                }
            }
        }
        Ok(())
    }
}

fn folder_error(target: &RemotePath) -> Error {
    Error::Usage(format!(
        "`{target}` is a folder: add --recursive --force to remove its contents"
    ))
}

/// Removes all versions at and below a key with MinIO's forced delete.
async fn purge(session: &Session, target: &RemotePath) -> Result<(), Error> {
    if target.key.is_empty() {
        return Err(Error::Usage(format!(
            "`{target}` has no key: use `rb --force` to remove a bucket"
        )));
    }
    let client = session.client(&target.alias)?;
    let mut headers = HeaderMap::new();
    headers.insert("x-minio-force-delete", HeaderValue::from_static("true"));
    target.on(&client).delete_object(None, &headers).await?;
    print_removed(session, target, None, None)
}

/// Reports a removed object or version, or the delete marker that was created.
fn print_removed(
    session: &Session,
    object: &dyn Display,
    version: Option<&str>,
    marker: Option<&str>,
) -> Result<(), Error> {
    let (action, version) = match marker {
        Some(_) => ("Created delete marker", marker),
        None => ("Removed", version),
    };
    let record = json!({
        "key": object.to_string(), "versionID": version.unwrap_or_default(), "deleteMarker": marker.is_some(), "modTime": null, "dryRun": false,
    });
    session
        .output
        .print(record, format_line(action, object, version))
}

/// Reports what a dry run would remove.
fn print_dry_run(
    session: &Session,
    object: &dyn Display,
    version: Option<&str>,
    modified: Timestamp,
) -> Result<(), Error> {
    let record = json!({
        "key": object.to_string(), "versionID": version.unwrap_or_default(), "deleteMarker": false, "modTime": s3_types::iso8601(modified), "dryRun": true,
    });
    session
        .output
        .print(record, format_line("Would remove", object, version))
}

fn format_line(action: &str, object: &dyn Display, version: Option<&str>) -> String {
    match version {
        Some(version) => format!("{action} `{object}` (versionId={version})."),
        None => format!("{action} `{object}`."),
    }
}

/// Deletes all object versions in a bucket and aborts its multipart uploads.
pub(crate) async fn empty_bucket(client: &Arc<S3Client>, bucket: &RemotePath) -> Result<(), Error> {
    // Deletions without conditions cause no warning, which would name the program.
    let mut deleter = BatchDeleter::new("", Arc::clone(client), bucket);
    let mut lister = BucketLister::in_folder(
        Arc::clone(client),
        bucket,
        ListMode::Versions,
        Depth::Recursive,
    );
    loop {
        let outcomes = match lister.next().await? {
            Some(entry) => {
                let deletion = Deletion {
                    key: entry.name,
                    version: entry.version.map(|version| version.id),
                    ..Deletion::default()
                };
                deleter.add(deletion).await?
            }
            None => {
                let outcomes = deleter.flush().await?;
                outcomes
                    .into_iter()
                    .try_for_each(|outcome| outcome.result.map(drop))?;
                break;
            }
        };
        outcomes
            .into_iter()
            .try_for_each(|outcome| outcome.result.map(drop))?;
    }
    let mut uploads = BucketLister::in_folder(
        Arc::clone(client),
        bucket,
        ListMode::Uploads,
        Depth::Recursive,
    );
    while let Some(upload) = uploads.next().await? {
        let object = bucket.join(&upload.name);
        object.on(client).abort_upload(upload.upload_id()).await?;
    }
    Ok(())
}
