//! `mirror` and `diff`: synchronize and compare folders.

use std::sync::Arc;

use clap::Args;
use http::Method;
use s3_client::{ApiRequest, now};
use serde_json::json;
use tokio::time::sleep;
use types::BucketName;

use crate::buckets;
use crate::commands::cp::TransferArgs;
use crate::commands::{AgeFilter, WATCH_INTERVAL};
use crate::compare::{MergedListing, differs, glob_matches};
use crate::copy::{CopyOptions, CopyQueue, copy_record};
use crate::delete::BatchDeleter;
use crate::error::Error;
use crate::file_attrs::FileAttrs;
use crate::list::{Depth, ListEntry, Listing};
use crate::location::Location;
use crate::output::Output;
use crate::session::{Resource, Session};

/// Arguments of `mirror`.
#[derive(Args)]
pub(crate) struct MirrorArgs {
    /// Overwrite target entries that differ from the source.
    #[arg(long, alias = "force")]
    overwrite: bool,
    /// Remove target entries that are not in the source.
    #[arg(long)]
    remove: bool,
    /// Let --remove empty the target when the source has no files or objects.
    #[arg(long, requires = "remove")]
    allow_empty_source: bool,
    /// Keep polling for changes. Implies --overwrite.
    #[arg(short, long)]
    watch: bool,
    /// Show the changes without making them.
    #[arg(long, alias = "fake")]
    dry_run: bool,
    /// Exclude names that match a pattern, such as `*.tmp` or `cache/*`.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Exclude objects of this storage class.
    #[arg(long, value_name = "CLASS")]
    exclude_storageclass: Vec<String>,
    /// Region for new buckets.
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    /// When mirroring a whole server, exclude buckets that match a pattern.
    #[arg(long, value_name = "PATTERN")]
    exclude_bucket: Vec<String>,
    /// Print the totals instead of each copy.
    #[arg(long)]
    summary: bool,
    /// Ignored; transient failures are always retried.
    #[arg(long = "retry")]
    _retry: bool,
    /// Apply --remove even if some copies failed. A failed copy never stops the other copies.
    #[arg(long)]
    skip_errors: bool,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or a directory.
    pub(super) source: String,
    /// ALIAS, ALIAS/BUCKET/FOLDER, or a directory.
    pub(super) target: String,
}

/// Returns the buckets to mirror if the source or the target is a whole server. The subdirectories
/// of a local source stand for buckets.
async fn list_source_buckets(
    session: &Session,
    source: &Location,
    target: &Location,
) -> Result<Option<Vec<String>>, Error> {
    match (source, target) {
        (Location::Remote(server), _) if server.bucket.is_empty() => {
            let buckets = session.client(&server.alias)?.list_buckets().await?;
            Ok(Some(buckets.into_iter().map(|(name, _)| name).collect()))
        }
        (Location::Local(_), Location::Remote(server)) if server.bucket.is_empty() => {
            let (mut list, mut names) = (session.list(source, Depth::Shallow)?, Vec::new());
            while let Some(entry) = list.next().await? {
                let Some(name) = entry.name.strip_suffix('/') else {
                    return Err(Error::Usage(format!(
                        "`{}` would be in no bucket: move it to a subdirectory, or mirror to \
                         {target}/BUCKET",
                        source.join(&entry.name)?
                    )));
                };
                names.push(name.to_owned());
            }
            Ok(Some(names))
        }
        _ => Ok(None),
    }
}

/// Returns whether `source` could be mirrored to a whole server.
fn may_hold_buckets(source: &Location) -> bool {
    let is_bucket = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        entry.path().is_dir() && BucketName::parse(&name.to_string_lossy()).is_ok()
    };
    match source {
        Location::Remote(remote) => remote.bucket.is_empty(),
        Location::Local(path) => path
            .read_dir()
            .is_ok_and(|entries| entries.flatten().all(is_bucket)),
    }
}

impl MirrorArgs {
    pub(crate) async fn run(mut self, session: &Arc<Session>) -> Result<(), Error> {
        self.overwrite |= self.watch;
        let source = session.parse_location(&self.source);
        let target = session.parse_target(&self.target, may_hold_buckets(&source))?;
        loop {
            let result = self.sync_once(session, &source, &target).await;
            if !self.watch {
                return result;
            }
            if let Err(error) = result {
                session.output.print_error(&session.program, &error);
            }
            sleep(WATCH_INTERVAL).await;
        }
    }

    async fn sync_once(
        &self,
        session: &Arc<Session>,
        source: &Location,
        target: &Location,
    ) -> Result<(), Error> {
        if self.remove
            && (session.is_ancestor(source, target)? || session.is_ancestor(target, source)?)
        {
            return Err(Error::Usage(format!(
                "`{source}` and `{target}` overlap: omit --remove"
            )));
        }
        let options = CopyOptions {
            summary: self.summary,
            ..self.transfer.copy_options()?
        };
        let mut copies = CopyQueue::new(session, options);
        match list_source_buckets(session, source, target).await? {
            Some(names) => {
                for name in names {
                    if self
                        .exclude_bucket
                        .iter()
                        .any(|pattern| glob_matches(pattern, &name))
                    {
                        continue;
                    }
                    self.sync_folder(
                        session,
                        &mut copies,
                        &source.join(&name)?,
                        &target.join(&name)?,
                    )
                    .await?;
                }
            }
            None => {
                self.sync_folder(session, &mut copies, source, target)
                    .await?
            }
        }
        copies.finish().await
    }

    async fn sync_folder(
        &self,
        session: &Session,
        copies: &mut CopyQueue,
        source: &Location,
        target: &Location,
    ) -> Result<(), Error> {
        let source_list = session.list(source, Depth::Recursive)?;
        let mut merged = MergedListing::new(
            source_list,
            self.prepare_target(session, source, target).await?,
        );
        let (mut extra, mut source_empty, now) = (Vec::new(), true, now());
        loop {
            let (entry, existing) = match merged.next().await? {
                (None, None) => break,
                (None, Some(existing)) => {
                    if self.remove && !self.is_excluded(&existing) {
                        extra.push(existing.name);
                    }
                    continue;
                }
                (Some(entry), existing) => (entry, existing),
            };
            let is_folder_marker = entry.name.is_empty() || entry.name.ends_with('/');
            source_empty &= is_folder_marker || self.is_excluded(&entry);
            let same = existing
                .as_ref()
                .is_some_and(|existing| !differs(&entry, existing));
            if same || self.is_excluded(&entry) || !self.age.matches(entry.modified, now) {
                continue;
            }
            if self.transfer.preserve
                && existing
                    .as_ref()
                    .is_some_and(|existing| existing.size == entry.size)
                && has_preserved_mtime(session, source, target, &entry).await?
            {
                continue;
            }
            let to = match target.target_for(&entry.name) {
                Ok(None) => continue,
                Ok(Some(to)) if existing.is_none() || self.overwrite => to,
                Ok(Some(to)) => {
                    copies.report_failure(&Error::Usage(format!(
                        "`{to}` already exists and differs: add --overwrite"
                    )));
                    continue;
                }
                Err(error) => {
                    copies.report_failure(&error);
                    continue;
                }
            };
            if self.dry_run {
                let from = source.join(&entry.name)?;
                let mut record = copy_record(&from.to_string(), &to, entry.size, copies.totals());
                record["dryRun"] = true.into();
                session
                    .output
                    .print(record, format!("Would copy `{from}` -> `{to}`"))?;
                continue;
            }
            copies.add(session.resolve_entry(source, entry)?, to).await;
        }
        let extra = self
            .filter_removable(copies, (source, target), extra, source_empty)
            .await;
        self.remove_all(session, copies, target, extra).await
    }

    /// Returns the target-only names that are safe to remove, and reports an error for the rest.
    async fn filter_removable(
        &self,
        copies: &mut CopyQueue,
        (source, target): (&Location, &Location),
        mut extra: Vec<String>,
        source_empty: bool,
    ) -> Vec<String> {
        // Drain even if `extra` is empty, so that failures do not carry over to the next bucket.
        let all_copied = self.remove && copies.drain().await;
        let check = |name: &str| {
            target.check_not_under_symlink(name)?;
            check_no_dangling_link(source, name)
        };
        extra.retain(|name| {
            check(name)
                .inspect_err(|error| copies.report_failure(error))
                .is_ok()
        });
        if extra.is_empty() {
            return extra;
        }
        let reason = match all_copied || self.skip_errors {
            // If a renamed file failed to copy, removing its old name would leave no copy.
            false => Some("some copies failed; add --skip-errors to remove anyway".to_owned()),
            // A mistyped prefix, a bare mount point and a new deployment all look like this.
            true => (source_empty && !self.allow_empty_source).then(|| {
                format!(
                    "there is no file or object to mirror in `{source}`. Check its name and \
                     mounts, or add --allow-empty-source to empty the target"
                )
            }),
        };
        if let Some(reason) = reason {
            copies.report_failure(&Error::Usage(format!(
                "nothing was removed from `{target}`: {reason}"
            )));
            return Vec::new();
        }
        extra
    }

    fn is_excluded(&self, entry: &ListEntry) -> bool {
        self.exclude
            .iter()
            .any(|pattern| glob_matches(pattern, &entry.name))
            || self.exclude_storageclass.contains(&entry.storage_class)
    }

    /// Lists the target, or returns `None` if it did not exist. Creates a missing bucket.
    async fn prepare_target(
        &self,
        session: &Session,
        source: &Location,
        target: &Location,
    ) -> Result<Option<Listing>, Error> {
        let remote = match target {
            Location::Local(path) if !path.exists() => return Ok(None),
            Location::Local(_) => return session.list(target, Depth::Recursive).map(Some),
            Location::Remote(remote) => remote,
        };
        remote.require_bucket()?;
        let client = session.client(&remote.alias)?;
        match client
            .send(&ApiRequest::new(Method::HEAD, &remote.bucket, ""))
            .await
        {
            Err(error) if error.is_not_found() => {}
            // Ignore other errors: a user with write access may lack permission for HeadBucket.
            _ => return session.list(target, Depth::Recursive).map(Some),
        }
        if !self.dry_run {
            let region = client.select_region(&remote.bucket, self.region.as_deref());
            client
                .send(&buckets::create_request(&remote.bucket, &region))
                .await?;
        }
        warn_about_settings(session, source, target).await?;
        Ok(None)
    }

    /// Removes the target-only entries. Called only after the source has been listed completely.
    async fn remove_all(
        &self,
        session: &Session,
        copies: &CopyQueue,
        target: &Location,
        extra: Vec<String>,
    ) -> Result<(), Error> {
        let report = |name: &str| {
            let location = target.join(name)?;
            let done = if self.dry_run {
                "Would remove"
            } else {
                "Removed"
            };
            let mut record = copy_record("", &location, 0, copies.totals());
            record["dryRun"] = self.dry_run.into();
            session
                .output
                .print(record, format!("{done} `{location}`."))
        };
        let remote = match target {
            Location::Remote(remote) if !self.dry_run => remote,
            _ => {
                for name in extra {
                    if let (Location::Local(path), false) = (target.join(&name)?, self.dry_run) {
                        std::fs::remove_file(&path).map_err(Error::file(&path))?;
                    }
                    report(&name)?;
                }
                return Ok(());
            }
        };
        let mut deleter = BatchDeleter::new(session.client(&remote.alias)?, remote);
        let mut outcomes = Vec::new();
        for name in &extra {
            outcomes.extend(deleter.add(remote.join(name).key, None).await?);
        }
        outcomes.extend(deleter.flush().await?);
        for (name, done) in extra.iter().zip(outcomes) {
            done.result?;
            report(name)?;
        }
        Ok(())
    }
}

/// Warns if the source bucket has settings that a newly created target bucket lacks.
async fn warn_about_settings(
    session: &Session,
    source: &Location,
    target: &Location,
) -> Result<(), Error> {
    let Location::Remote(remote) = source else {
        return Ok(());
    };
    let client = session.client(&remote.alias)?;
    let settings = buckets::configured_settings(&client, &remote.bucket).await;
    if !settings.is_empty() {
        let message = format!(
            "`{target}` is created without these settings of `{source}`: {}. Copy bucket \
             settings with `admin cluster bucket export` and `import`.",
            settings.join(", ")
        );
        Output::print_warning(&session.program, &message);
    }
    Ok(())
}

/// Fails if `name` is missing from the source because of a dangling symbolic link, such as a link
/// to an unmounted disk.
fn check_no_dangling_link(source: &Location, name: &str) -> Result<(), Error> {
    let Ok(Location::Local(path)) = source.join(name) else {
        return Ok(());
    };
    match path
        .ancestors()
        .find(|ancestor| ancestor.is_symlink() && !ancestor.exists())
    {
        Some(link) => Err(Error::Usage(format!(
            "`{}` is a dangling symbolic link: the copy of `{name}` was not removed",
            link.display()
        ))),
        None => Ok(()),
    }
}

/// Returns whether the local file has the mtime stored with the object. If so, it looks older than
/// the object only because of `--preserve`.
async fn has_preserved_mtime(
    session: &Session,
    source: &Location,
    target: &Location,
    entry: &ListEntry,
) -> Result<bool, Error> {
    let (from, to) = (
        session.resolve_entry(source, entry.clone())?,
        target.join(&entry.name)?,
    );
    let (Resource::Object(object), Location::Local(path)) = (from, to) else {
        return Ok(false);
    };
    Ok(FileAttrs::from_object(object).await?.modified() == FileAttrs::from_file(&path)?.modified())
}

/// Arguments of `diff`.
#[derive(Args)]
pub(crate) struct DiffArgs {
    /// ALIAS/BUCKET/FOLDER, or a directory.
    first: String,
    /// ALIAS/BUCKET/FOLDER, or a directory.
    second: String,
}

impl DiffArgs {
    pub(crate) async fn run(self, session: &Session) -> Result<(), Error> {
        let (first, second) = (
            session.parse_location(&self.first),
            session.parse_location(&self.second),
        );
        let list = |location| session.list(location, Depth::Recursive);
        let mut merged = MergedListing::new(list(&first)?, Some(list(&second)?));
        loop {
            // The numeric codes match those of `mc`.
            let (sign, code, name) = match merged.next().await? {
                (None, None) => return Ok(()),
                (Some(entry), None) => ("<", 5, entry.name),
                (None, Some(entry)) => (">", 6, entry.name),
                (Some(left), Some(right)) if left.size != right.size => ("!", 2, left.name),
                _ => continue,
            };
            let (left, right) = (first.join(&name)?, second.join(&name)?);
            let path = if sign == ">" { &right } else { &left };
            let line = format!("{sign} {path}");
            let left = if sign == ">" {
                String::new()
            } else {
                session.url(&left)?
            };
            let right = if sign == "<" {
                String::new()
            } else {
                session.url(&right)?
            };
            session.output.print(
                json!({ "first": left, "second": right, "diff": code }),
                line,
            )?;
        }
    }
}
