//! `mirror --remove`: removes entries from the target once their absence from the source is proven.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::{StreamExt, TryStreamExt, stream};
use s3_client::Deletion;

use super::FolderSync;
use crate::chunk_stream::RemoteObject;
use crate::copy::{CopyQueue, copy_record};
use crate::delete::{BatchDeleter, DeleteOutcome};
use crate::error::Error;
use crate::list::{Depth, DirWalker, ListEntry};
use crate::location::Location;
use crate::output::Output;

/// How many names are looked up in the source concurrently.
pub(super) const LOOKUP_CONCURRENCY: usize = 16;

impl FolderSync<'_> {
    /// Removes `extra`, the target's names that a complete listing of the source did not have.
    pub(super) async fn remove_extra(
        &self,
        copies: &mut CopyQueue,
        mut extra: Vec<String>,
        source_empty: bool,
    ) -> Result<(), Error> {
        // Drain even if `extra` is empty, so that failures do not carry over to the next bucket.
        let all_copied = copies.drain().await;
        extra.retain(|name| {
            let checked = self.target.check_not_under_symlink(name);
            let checked = checked.and_then(|()| check_no_dangling_link(self.source, name));
            checked
                .inspect_err(|error| copies.report_failure(error))
                .is_ok()
        });
        if extra.is_empty() {
            return Ok(());
        }
        let confirmed = async {
            self.check_all_copied(all_copied)?;
            self.check_not_emptied(&extra, source_empty)?;
            self.confirm_absent(extra).await
        };
        match confirmed.await {
            Ok(names) => {
                let operations = &self.args.metrics.operations;
                operations.fetch_add(names.len() as u64, Relaxed);
                self.remove_all(copies, &names).await
            }
            Err(reason) => {
                self.report_nothing_removed(copies, &reason);
                Ok(())
            }
        }
    }

    /// If a renamed file failed to copy, removing its old name would leave no copy.
    pub(super) fn check_all_copied(&self, all_copied: bool) -> Result<(), Error> {
        if all_copied || self.args.skip_errors {
            return Ok(());
        }
        let message = "some copies failed; add --skip-errors to remove anyway";
        Err(Error::Usage(message.to_owned()))
    }

    pub(super) fn report_nothing_removed(&self, copies: &CopyQueue, reason: &Error) {
        let message = format!("nothing was removed from `{}`: {reason}", self.target);
        copies.report_failure(&Error::Usage(message));
    }

    pub(super) fn report_removed(&self, copies: &CopyQueue, path: &Location) -> Result<(), Error> {
        let dry_run = self.args.dry_run;
        let done = if dry_run { "Would remove" } else { "Removed" };
        let mut record = copy_record("", path, 0, copies.totals());
        record["dryRun"] = dry_run.into();
        copies.print(record, format!("{done} `{path}`."))
    }

    /// Fails if the source looks like a mistyped prefix, a new deployment or a bare mount point.
    fn check_not_emptied(&self, extra: &[String], source_empty: bool) -> Result<(), Error> {
        let refuse = |folder: &Location, flag: &str| {
            Err(Error::Usage(format!(
                "there is no file or object to mirror in `{folder}`. Check its name and mounts, \
                 or add {flag} to empty it on the target too"
            )))
        };
        let is_mirrored = |entry: &ListEntry| !self.args.is_excluded(entry);
        // The source may have been unmounted since it was listed.
        let source_empty = match self.source {
            Location::Local(root) => !has_file(root, "", &is_mirrored)? || source_empty,
            Location::Remote(_) => source_empty,
        };
        match self.source {
            _ if self.args.allow_empty_source => Ok(()),
            _ if source_empty => refuse(self.source, "--allow-empty-source"),
            Location::Local(root) if !self.args.allow_empty_dirs => {
                match find_emptied_dir(root, extra, &is_mirrored)? {
                    Some(dir) => refuse(&self.source.join(dir)?, "--allow-empty-dirs"),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// Returns the names that a direct lookup does not find either. A listing can be outdated, and
    /// MinIO's omits `a/b` if there is an object `a`.
    async fn confirm_absent(&self, names: Vec<String>) -> Result<Vec<String>, Error> {
        let lookups = stream::iter(names).map(|name| async move {
            if !self.is_in_source(&name).await? {
                return Ok::<_, Error>(Some(name));
            }
            let path = self.source.join(&name)?;
            let message = format!("`{path}` exists but was not listed: its copy was not removed.");
            Output::print_warning(&self.session.program, &message);
            Ok(None)
        });
        let absent: Vec<_> = lookups.buffered(LOOKUP_CONCURRENCY).try_collect().await?;
        Ok(absent.into_iter().flatten().collect())
    }

    pub(super) async fn is_in_source(&self, name: &str) -> Result<bool, Error> {
        use ErrorKind::{InvalidFilename, NotADirectory, NotFound};
        match self.source.target_for(name) {
            // The source cannot have an entry of this name.
            Err(_) | Ok(None) => Ok(false),
            Ok(Some(Location::Local(path))) => match fs::metadata(&path) {
                Err(error)
                    if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) =>
                {
                    Ok(false)
                }
                metadata => Ok(metadata.map_err(Error::file(&path))?.is_file()),
            },
            Ok(Some(Location::Remote(remote))) => {
                let client = self.session.client(&remote.alias)?;
                match RemoteObject::stat(client, remote, None).await {
                    Err(error) if error.is_not_found() => Ok(false),
                    found => found.map(|_| true),
                }
            }
        }
    }

    /// Removes the entries, and prints each outcome as soon as it is known.
    async fn remove_all(&self, copies: &CopyQueue, names: &[String]) -> Result<(), Error> {
        let dry_run = self.args.dry_run;
        let report = |location: Location, result: Result<(), Error>| {
            if let Err(error) = result {
                copies.report_failure(&error);
                return Ok(());
            }
            self.report_removed(copies, &location)
        };
        if let (Location::Remote(remote), false) = (self.target, dry_run) {
            let report = |outcome: DeleteOutcome| {
                report(Location::Remote(outcome.object), outcome.result.map(drop))
            };
            let mut deleter = BatchDeleter::new(
                &self.session.program,
                self.session.client(&remote.alias)?,
                remote,
            );
            for name in names {
                let deletion = Deletion {
                    key: remote.join(name).key,
                    ..Deletion::default()
                };
                let outcomes = deleter.add(deletion).await?;
                outcomes.into_iter().try_for_each(report)?;
            }
            return deleter.flush().await?.into_iter().try_for_each(report);
        }
        for name in names {
            let location = self.target.join(name)?;
            let result = match &location {
                Location::Local(path) if !dry_run => {
                    fs::remove_file(path).map_err(Error::file(path))
                }
                _ => Ok(()),
            };
            report(location, result)?;
        }
        Ok(())
    }
}

/// Returns a directory below `root` that would contain one of `names`, and exists without files.
fn find_emptied_dir<'a>(
    root: &Path,
    names: &'a [String],
    is_mirrored: &impl Fn(&ListEntry) -> bool,
) -> Result<Option<&'a str>, Error> {
    let mut dirs = BTreeSet::new();
    for name in names.iter().filter(|name| !name.ends_with('/')) {
        dirs.extend(name.match_indices('/').map(|(end, _)| &name[..=end]));
    }
    for dir in dirs {
        if let Ok(Location::Local(path)) = Location::Local(root.to_owned()).join(dir)
            && path.is_dir()
            && !has_file(root, dir, is_mirrored)?
        {
            return Ok(Some(dir));
        }
    }
    Ok(None)
}

/// Returns whether `dir`, which is empty or ends with a slash, has a mirrored file at any depth.
fn has_file(
    root: &Path,
    dir: &str,
    is_mirrored: &impl Fn(&ListEntry) -> bool,
) -> Result<bool, Error> {
    let mut walker = DirWalker::new(&root.join(dir), Depth::Recursive)?;
    while let Some(mut entry) = walker.next()? {
        entry.name.insert_str(0, dir);
        if is_mirrored(&entry) {
            return Ok(true);
        }
    }
    Ok(false)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_existing_directory_without_mirrored_files_counts_as_emptied() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["used/deep", "used/mount/lost+found"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        for file in ["used/deep/file", "used/mount/.keep"] {
            fs::write(root.path().join(file), "").unwrap();
        }
        let is_mirrored = |entry: &ListEntry| entry.name != "used/mount/.keep";
        for (name, emptied) in [
            ("used/mount/a/b", Some("used/mount/")),
            ("used/mount/", None),
            ("used/gone", None),
            ("gone/a", None),
            ("../a", None),
        ] {
            let names = [name.to_owned()];
            let found = find_emptied_dir(root.path(), &names, &is_mirrored);
            assert_eq!(found.unwrap(), emptied, "{name}");
        }
    }
}
