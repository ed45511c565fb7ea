//! `cp` and `mv`: from anywhere to anywhere.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use clap::Args;
use http::HeaderValue;
use s3_types::{ChecksumAlgorithm, TagTarget};

use crate::chunk_stream::RemoteObject;
use crate::commands::find::parse_size;
use crate::commands::{AgeFilter, RewindArgs};
use crate::copy::{CopyOptions, CopyQueue, MAX_SINGLE_PUT_LEN};
use crate::error::Error;
use crate::list::{BucketLister, Depth, ListEntry, ListMode};
use crate::location::{Location, base_name};
use crate::s3_client::now;
use crate::session::{Resource, Session};
use crate::sse::SseWriteArgs;
use crate::tags;
use crate::upload::{PartOptions, parse_attributes};

/// The least that S3 takes as a part, but for the last one.
const MIN_PART_LEN: u64 = 5 << 20;

/// What is kept with new objects.
#[derive(Args)]
pub(crate) struct NewObjectArgs {
    /// Headers and metadata: `Cache-Control=max-age=90;owner=ann`.
    #[arg(
        long,
        value_name = "NAME=VALUE;...",
        default_value = "",
        hide_default_value = true
    )]
    attr: String,
    /// Tags: `project=x&year=2026`.
    #[arg(long, value_name = "NAME=VALUE&...")]
    tags: Option<String>,
    /// Such as STANDARD or REDUCED_REDUNDANCY.
    #[arg(long, alias = "sc", value_name = "CLASS")]
    storage_class: Option<String>,
    /// The sum that is kept: CRC32C, which is the rule, CRC32, CRC64NVME, SHA1 or SHA256.
    #[arg(long, value_name = "SUM", value_parser = parse_algorithm)]
    checksum: Option<ChecksumAlgorithm>,
    #[command(flatten)]
    pub(super) sse: SseWriteArgs,
}

fn parse_algorithm(text: &str) -> Result<ChecksumAlgorithm, &'static str> {
    ChecksumAlgorithm::parse(text).ok_or("--help names those that there are")
}

impl NewObjectArgs {
    pub(crate) fn copy_options(&self) -> Result<CopyOptions, Error> {
        let mut headers = parse_attributes(&self.attr)?;
        if let Some(class) = &self.storage_class {
            let value = HeaderValue::from_str(class);
            let value =
                value.map_err(|_| Error::Usage(format!("`{class}` is no storage class")))?;
            headers.insert("x-amz-storage-class", value);
        }
        let tags = self
            .tags
            .as_deref()
            .map(|text| tags::header(&tags::parse(text, TagTarget::Object)?));
        Ok(CopyOptions {
            headers,
            tags: tags.transpose()?,
            algorithm: self.checksum,
            ..CopyOptions::default()
        })
    }
}

/// How what is large is sent.
#[derive(Args)]
pub(crate) struct MultipartArgs {
    /// How long each part of an upload is, from 5MiB to 5GiB. There can be 10000.
    #[arg(short = 's', long, value_name = "SIZE", value_parser = parse_part_size)]
    part_size: Option<u64>,
    /// How many parts of an upload are sent at the same time, and are in memory; 4 is the rule.
    #[arg(short = 'P', long, visible_alias = "parallel", value_name = "PARTS")]
    concurrent: Option<NonZeroUsize>,
}

fn parse_part_size(text: &str) -> Result<u64, String> {
    let len =
        Some(parse_size(text)?).filter(|len| (MIN_PART_LEN..=MAX_SINGLE_PUT_LEN).contains(len));
    len.ok_or_else(|| "it must be from 5MiB to 5GiB".to_owned())
}

impl MultipartArgs {
    pub(crate) fn part_options(&self) -> PartOptions {
        PartOptions {
            len: self.part_size,
            concurrency: self.concurrent,
        }
    }
}

/// How copies are made.
#[derive(Args)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    pub(super) object: NewObjectArgs,
    /// Keep mode, owner and times of files with their objects, and give them back. Settings of buckets are not copied.
    #[arg(short = 'a', long)]
    pub(super) preserve: bool,
    /// Make each object by one request. All of it is in memory then, up to 5GiB.
    #[arg(long)]
    disable_multipart: bool,
    /// How many things are copied at the same time; 16 is the rule.
    #[arg(long, value_name = "COPIES")]
    max_workers: Option<NonZeroUsize>,
}

impl TransferArgs {
    pub(crate) fn copy_options(&self) -> Result<CopyOptions, Error> {
        Ok(CopyOptions {
            preserve_attrs: self.preserve,
            disable_multipart: self.disable_multipart,
            concurrency: self.max_workers,
            ..self.object.copy_options()?
        })
    }
}

/// Copies or moves.
#[derive(Args)]
pub(crate) struct CpArgs {
    /// Also folders, with all that is in them. `a` is copied as a folder, `a/` without it.
    #[arg(short, long)]
    recursive: bool,
    /// This version of the source.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    when: RewindArgs,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    #[command(flatten)]
    multipart: MultipartArgs,
    /// What breaks off goes on next time, whether this is said or not.
    #[arg(short = 'c', long = "continue", hide = true)]
    _continue: bool,
    /// Checksums are looked at, whether this is said or not.
    #[arg(long = "md5", hide = true)]
    _md5: bool,
    /// Sources, and last the target: ALIAS/BUCKET/KEY or files.
    #[arg(value_name = "PATH", num_args = 2.., required = true)]
    pub(super) paths: Vec<String>,
}

impl CpArgs {
    pub(crate) async fn run(
        mut self,
        session: &Arc<Session>,
        remove_source: bool,
    ) -> Result<(), Error> {
        if remove_source && (self.when.list_mode().is_rewind() || self.version_id.is_some()) {
            return Err(Error::Usage(
                "a move would remove what is there now, of which --rewind and --version-id make no copy: use cp"
                    .to_owned(),
            ));
        }
        let target = self.paths.pop().unwrap_or_default();
        let target = session.parse_location(&target);
        if let Location::Remote(remote) = &target {
            remote.require_bucket()?;
        }
        let into_folder = is_folder(session, &target).await;
        if self.paths.len() > 1 && !into_folder && !self.recursive {
            return Err(Error::Usage(format!(
                "`{target}` is no folder, and several things cannot have one name: write {target}/"
            )));
        }
        let options = CopyOptions {
            remove_source,
            parts: self.multipart.part_options(),
            ..self.transfer.copy_options()?
        };
        let mut job = CopyJob {
            session,
            copies: CopyQueue::new(session, options),
            used_targets: (remove_source && self.paths.len() > 1).then(BTreeSet::new),
            remove_source,
        };
        for path in &self.paths {
            if let Err(error) = self.copy_path(&mut job, path, &target, into_folder).await {
                job.copies.report_failure(&error);
            }
        }
        job.copies.finish().await
    }

    /// Copies all that a path names.
    async fn copy_path(
        &self,
        job: &mut CopyJob<'_>,
        path: &str,
        target: &Location,
        into_folder: bool,
    ) -> Result<(), Error> {
        let (session, now) = (job.session, now());
        let source = session.parse_location(path);
        let (version, mode) = (self.version_id.as_deref(), self.when.list_mode());
        let resource = session.stat_version(&source, version, mode).await?;
        if let Resource::File(_, entry) | Resource::Object(RemoteObject { entry, .. }) = &resource {
            let to = if into_folder {
                target.join(base_name(path))?
            } else {
                target.clone()
            };
            if self.age.matches(entry.modified, now) {
                job.add(resource, to).await?;
            }
            // A key may begin other keys, too.
            if !self.recursive || !is_folder(session, &source).await {
                return Ok(());
            }
        }
        if !self.recursive {
            return Err(Error::Usage(format!(
                "`{path}` is a folder: add --recursive to copy what is in it"
            )));
        }
        // As in rsync: with a slash it is about what is in the folder.
        let target = match path.ends_with('/') || matches!(base_name(path), "." | "..") {
            true => target.clone(),
            false => target.join(base_name(path))?,
        };
        let mut list = session.list_with_mode(&source, mode, Depth::Recursive)?;
        while let Some(entry) = list.next().await? {
            if self.age.matches(entry.modified, now)
                && let Err(error) = job.add_entry(entry, &source, &target).await
            {
                job.copies.report_failure(&error);
            }
        }
        Ok(())
    }
}

/// The copies of one command.
struct CopyJob<'a> {
    session: &'a Session,
    copies: CopyQueue,
    remove_source: bool,
    /// The targets so far, where two things that are moved could have the same.
    used_targets: Option<BTreeSet<String>>,
}

impl CopyJob<'_> {
    async fn add(&mut self, from: Resource, to: Location) -> Result<(), Error> {
        if let Some(used_targets) = &mut self.used_targets
            && !used_targets.insert(to.to_string())
        {
            return Err(Error::Usage(format!(
                "two things cannot be moved to `{to}`: one of them stays"
            )));
        }
        self.copies.add(from, to).await;
        Ok(())
    }

    /// Copies something of a folder's list.
    async fn add_entry(
        &mut self,
        entry: ListEntry,
        source: &Location,
        target: &Location,
    ) -> Result<(), Error> {
        let Some(to) = target.target_for(&entry.name)? else {
            return Ok(());
        };
        if self.remove_source {
            source.check_not_under_symlink(&entry.name)?;
            // A key may be called like a folder.
            if self.session.is_ancestor(source, &to)? && !self.session.is_ancestor(&to, source)? {
                return Err(Error::Usage(format!(
                    "`{to}` lies in `{source}`, which cannot be moved onto itself"
                )));
            }
        }
        self.add(self.session.resolve_entry(source, entry)?, to)
            .await
    }
}

/// Whether something that is copied there keeps its name.
async fn is_folder(session: &Session, target: &Location) -> bool {
    match target {
        _ if target.ends_with_slash() => true,
        Location::Local(path) => path.is_dir(),
        Location::Remote(remote) => {
            let Ok(client) = session.client(&remote.alias) else {
                return false;
            };
            let mut lister =
                BucketLister::in_folder(client, remote, ListMode::Objects, Depth::Shallow);
            // Whoever may not list says by a slash what they mean.
            matches!(lister.next().await, Ok(Some(_)))
        }
    }
}
