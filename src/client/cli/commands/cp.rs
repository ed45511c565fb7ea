//! `cp` and `mv`: copy and move files and objects.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use clap::Args;
use clap::builder::BoolishValueParser;
use http::{HeaderMap, HeaderValue};
use s3_client::now;
use s3_types::{ChecksumAlgorithm, TagTarget};
use types::{ObjectLock, Retention, RetentionMode, RetentionPeriod};

use crate::chunk_stream::RemoteObject;
use crate::commands::find::parse_size;
use crate::commands::retention::{parse_mode, parse_period};
use crate::commands::{AgeFilter, RewindArgs};
use crate::copy::{CopyOptions, CopyQueue, MAX_SINGLE_PUT_LEN};
use crate::error::Error;
use crate::list::{BucketLister, Depth, ListEntry, ListMode};
use crate::location::{Location, base_name};
use crate::object_attrs::lock_headers;
use crate::session::{Resource, Session};
use crate::sse::SseWriteArgs;
use crate::tags;
use crate::upload::{PartOptions, parse_attributes};

/// S3's minimum size for every part except the last.
const MIN_PART_LEN: u64 = 5 << 20;

/// Flags that set the properties of new objects.
#[derive(Args)]
pub(crate) struct NewObjectArgs {
    /// Headers and metadata to set, such as `Cache-Control=max-age=90;owner=ann`.
    #[arg(
        long,
        value_name = "NAME=VALUE;...",
        default_value = "",
        hide_default_value = true
    )]
    attr: String,
    /// Tags to set, such as `project=x&year=2026`.
    #[arg(long, value_name = "NAME=VALUE&...")]
    pub(super) tags: Option<String>,
    /// Storage class, such as STANDARD or REDUCED_REDUNDANCY.
    #[arg(long, alias = "sc", value_name = "CLASS")]
    pub(super) storage_class: Option<String>,
    /// Checksum algorithm: CRC32C (default), CRC32, CRC64NVME, SHA1, SHA256, SHA512, MD5,
    /// XXHASH64, XXHASH3 or XXHASH128.
    #[arg(long, value_name = "ALGORITHM", value_parser = parse_algorithm)]
    checksum: Option<ChecksumAlgorithm>,
    #[command(flatten)]
    pub(super) sse: SseWriteArgs,
}

fn parse_algorithm(text: &str) -> Result<ChecksumAlgorithm, &'static str> {
    ChecksumAlgorithm::parse(text).ok_or("unknown checksum algorithm; see --help")
}

impl NewObjectArgs {
    pub(crate) fn copy_options(&self) -> Result<CopyOptions, Error> {
        let mut headers = parse_attributes(&self.attr)?;
        if let Some(class) = &self.storage_class {
            let value = HeaderValue::from_str(class);
            let value =
                value.map_err(|_| Error::Usage(format!("invalid storage class `{class}`")))?;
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

/// Flags that tune multipart uploads.
#[derive(Args)]
pub(crate) struct MultipartArgs {
    /// Multipart upload part size, from 5MiB to 5GiB. An upload can have at most 10000 parts.
    #[arg(short = 's', long, value_name = "SIZE", value_parser = parse_part_size)]
    part_size: Option<u64>,
    /// Number of parts uploaded concurrently (default: 4). Parts that do not come from a file are held
    /// in memory.
    #[arg(short = 'P', long, visible_alias = "parallel", value_name = "PARTS")]
    concurrent: Option<NonZeroUsize>,
}

fn parse_part_size(text: &str) -> Result<u64, String> {
    let len =
        Some(parse_size(text)?).filter(|len| (MIN_PART_LEN..=MAX_SINGLE_PUT_LEN).contains(len));
    len.ok_or_else(|| "expected a size from 5MiB to 5GiB".to_owned())
}

impl MultipartArgs {
    pub(crate) fn part_options(&self) -> PartOptions {
        PartOptions {
            len: self.part_size,
            concurrency: self.concurrent,
        }
    }
}

/// Flags shared by `cp`, `mv` and `mirror`.
#[derive(Args)]
pub(crate) struct TransferArgs {
    #[command(flatten)]
    pub(super) object: NewObjectArgs,
    /// Preserve file mode, owner and timestamps. `mirror` also copies retention, legal holds, the
    /// storage class and changes of tags. Bucket settings are not copied.
    #[arg(short = 'a', long)]
    pub(super) preserve: bool,
    /// Upload each object in a single request. A file is read twice. An object from another alias is
    /// held in memory, and can have up to 5GiB.
    #[arg(long)]
    disable_multipart: bool,
    /// Number of concurrent copies (default: 16).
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

/// Flags that lock the copies.
#[derive(Args)]
struct LockArgs {
    /// Retention mode of the copies: governance or compliance.
    #[arg(long, value_name = "MODE", requires = "retention_duration", value_parser = parse_mode)]
    retention_mode: Option<RetentionMode>,
    /// Retention period of the copies, such as 30d or 1y.
    #[arg(long, value_name = "VALIDITY", requires = "retention_mode", value_parser = parse_period)]
    retention_duration: Option<RetentionPeriod>,
    /// Legal hold status of the copies: on or off.
    #[arg(long, value_name = "STATUS", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    legal_hold: Option<bool>,
}

impl LockArgs {
    fn headers(&self) -> HeaderMap {
        let retention = self.retention_mode.zip(self.retention_duration);
        lock_headers(ObjectLock {
            retention: retention.map(|(mode, period)| Retention {
                mode,
                until: period.end(now()),
            }),
            legal_hold: self.legal_hold,
        })
    }
}

/// Arguments of `cp` and `mv`.
#[derive(Args)]
pub(crate) struct CpArgs {
    /// Copy folders recursively. `a` copies the folder itself, `a/` only its contents.
    #[arg(short, long)]
    recursive: bool,
    /// Skip each source whose target exists. `mv` keeps those sources.
    #[arg(short = 'n', long)]
    no_clobber: bool,
    /// Use the target as the name of the copy, even if a folder has that name.
    #[arg(short = 'T', long, conflicts_with = "recursive")]
    no_target_directory: bool,
    /// Copy this version of the source.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "rewind"])]
    version_id: Option<String>,
    /// Copy files from inside a ZIP object, such as ALIAS/BUCKET/archive.zip/FILE.
    #[arg(long, conflicts_with_all = ["version_id", "rewind"])]
    pub(super) zip: bool,
    #[command(flatten)]
    when: RewindArgs,
    #[command(flatten)]
    age: AgeFilter,
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
    #[command(flatten)]
    multipart: MultipartArgs,
    #[command(flatten)]
    lock: LockArgs,
    /// Ignored; interrupted uploads resume automatically.
    #[arg(short = 'c', long = "continue", hide = true)]
    _continue: bool,
    /// Ignored; checksums are always verified.
    #[arg(long = "md5", hide = true)]
    _md5: bool,
    /// One or more sources followed by the target: ALIAS/BUCKET/KEY or local paths.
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
                "mv with --rewind or --version-id would remove the current version without \
                 copying it: use cp"
                    .to_owned(),
            ));
        }
        if remove_source && self.zip {
            let message = "mv cannot remove a file from a ZIP object: use cp";
            return Err(Error::Usage(message.to_owned()));
        }
        let target = self.paths.pop().unwrap_or_default();
        let target = session.parse_target(&target, false)?;
        let lock_headers = self.lock.headers();
        if let Location::Remote(remote) = &target {
            remote.require_bucket()?;
        } else if !lock_headers.is_empty() {
            let message = format!("`{target}` is a local path, which cannot be locked");
            return Err(Error::Usage(message));
        }
        let into_folder = !self.no_target_directory && is_folder(session, &target).await;
        if self.paths.len() > 1 && !into_folder && !self.recursive {
            return Err(Error::Usage(format!(
                "multiple sources require a folder as the target, and `{target}` is not one: use \
                 {target}/"
            )));
        }
        let mut options = CopyOptions {
            remove_source,
            keeps_existing: self.no_clobber,
            is_source_in_zip: self.zip,
            parts: self.multipart.part_options(),
            ..self.transfer.copy_options()?
        };
        options.headers.extend(lock_headers);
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

    /// Queues the copies for one source argument.
    async fn copy_path(
        &self,
        job: &mut CopyJob<'_>,
        path: &str,
        target: &Location,
        into_folder: bool,
    ) -> Result<(), Error> {
        let session = job.session;
        let now = now();
        let source = session.parse_location(path);
        let version = self.version_id.as_deref();
        let mode = self.when.list_mode();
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
            // An object's key can also be a folder prefix.
            if !self.recursive || !is_folder(session, &source).await {
                return Ok(());
            }
        }
        if !self.recursive {
            return Err(Error::Usage(format!(
                "`{path}` is a folder: add --recursive to copy its contents"
            )));
        }
        // As in rsync, a trailing slash copies only the folder's contents.
        let target = if path.ends_with('/') || matches!(base_name(path), "." | "..") {
            target.clone()
        } else {
            target.join(base_name(path))?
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
    /// Targets queued so far. Tracked only when moving several sources, which could collide.
    used_targets: Option<BTreeSet<String>>,
}

impl CopyJob<'_> {
    async fn add(&mut self, from: Resource, to: Location) -> Result<(), Error> {
        if let Some(used_targets) = &mut self.used_targets
            && !used_targets.insert(to.to_string())
        {
            return Err(Error::Usage(format!(
                "multiple sources have the target `{to}`: only the first is moved"
            )));
        }
        self.copies.add(from, to).await;
        Ok(())
    }

    /// Queues the copy of an entry in `source`'s listing.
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
            // The target may be an object with the same name as the source folder.
            if self.session.is_ancestor(source, &to)? && !self.session.is_ancestor(&to, source)? {
                return Err(Error::Usage(format!(
                    "`{to}` is inside `{source}`, which cannot be moved onto itself"
                )));
            }
        }
        self.add(self.session.resolve_entry(source, entry)?, to)
            .await
    }
}

/// Returns whether `target` is a folder, in which copies keep their source names.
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
            // Users who lack permission to list must mark a folder with a trailing slash.
            matches!(lister.next().await, Ok(Some(_)))
        }
    }
}
