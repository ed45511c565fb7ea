//! `cp` and `mv`: from anywhere to anywhere.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;

use clap::Args;
use http::HeaderValue;
use s3wire::{ChecksumAlgorithm, Tagged};

use crate::ciphers::Sealing;
use crate::commands::find::bytes;
use crate::commands::{Age, When};
use crate::copy::{Copies, Manner, WHOLE_LEN_MAX};
use crate::error::Error;
use crate::flow::Object;
use crate::list::{Depth, Found, Of, Pages};
use crate::place::{Place, last_name};
use crate::server::now;
use crate::session::{Session, Thing};
use crate::tags;
use crate::upload::{Parts, attributes};

/// The least that S3 takes as a part, but for the last one.
const PART_LEN_MIN: u64 = 5 << 20;

/// What is kept with new objects.
#[derive(Args)]
pub(crate) struct Kept {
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
    #[arg(long, value_name = "SUM", value_parser = algorithm)]
    checksum: Option<ChecksumAlgorithm>,
    #[command(flatten)]
    pub(super) sealing: Sealing,
}

fn algorithm(text: &str) -> Result<ChecksumAlgorithm, &'static str> {
    ChecksumAlgorithm::parse(text).ok_or("--help names those that there are")
}

impl Kept {
    pub(crate) fn manner(&self) -> Result<Manner, Error> {
        let mut headers = attributes(&self.attr)?;
        if let Some(class) = &self.storage_class {
            let value = HeaderValue::from_str(class);
            let value =
                value.map_err(|_| Error::Usage(format!("`{class}` is no storage class")))?;
            headers.insert("x-amz-storage-class", value);
        }
        let tags = self
            .tags
            .as_deref()
            .map(|text| tags::header(&tags::parse(text, Tagged::Object)?));
        Ok(Manner {
            headers,
            tags: tags.transpose()?,
            algorithm: self.checksum,
            ..Manner::default()
        })
    }
}

/// How what is large is sent.
#[derive(Args)]
pub(crate) struct Split {
    /// How long each part of an upload is, from 5MiB to 5GiB. There can be 10000.
    #[arg(short = 's', long, value_name = "SIZE", value_parser = part_len)]
    part_size: Option<u64>,
    /// How many parts of an upload are sent at the same time, and are in memory; 4 is the rule.
    #[arg(short = 'P', long, visible_alias = "parallel", value_name = "PARTS")]
    concurrent: Option<NonZeroUsize>,
}

fn part_len(text: &str) -> Result<u64, String> {
    let len = Some(bytes(text)?).filter(|len| (PART_LEN_MIN..=WHOLE_LEN_MAX).contains(len));
    len.ok_or_else(|| "it must be from 5MiB to 5GiB".to_owned())
}

impl Split {
    pub(crate) fn parts(&self) -> Parts {
        Parts {
            len: self.part_size,
            at_once: self.concurrent,
        }
    }
}

/// How copies are made.
#[derive(Args)]
pub(crate) struct How {
    #[command(flatten)]
    pub(super) kept: Kept,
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

impl How {
    pub(crate) fn manner(&self) -> Result<Manner, Error> {
        Ok(Manner {
            preserves: self.preserve,
            whole: self.disable_multipart,
            at_once: self.max_workers,
            ..self.kept.manner()?
        })
    }
}

/// Copies or moves.
#[derive(Args)]
pub(crate) struct Cp {
    /// Also folders, with all that is in them. `a` is copied as a folder, `a/` without it.
    #[arg(short, long)]
    recursive: bool,
    /// This version of the source.
    #[arg(long, alias = "vid", value_name = "ID", conflicts_with_all = ["recursive", "rewind"])]
    version_id: Option<String>,
    #[command(flatten)]
    when: When,
    #[command(flatten)]
    age: Age,
    #[command(flatten)]
    pub(super) how: How,
    #[command(flatten)]
    split: Split,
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

impl Cp {
    pub(crate) async fn run(mut self, session: &Arc<Session>, moves: bool) -> Result<(), Error> {
        if moves && (self.when.of().is_past() || self.version_id.is_some()) {
            return Err(Error::Usage(
                "a move would remove what is there now, of which --rewind and --version-id make no copy: use cp"
                    .to_owned(),
            ));
        }
        let target = self.paths.pop().unwrap_or_default();
        let target = session.place(&target);
        if let Place::Remote(remote) = &target {
            remote.needs_bucket()?;
        }
        let folder = is_folder(session, &target).await;
        if self.paths.len() > 1 && !folder && !self.recursive {
            return Err(Error::Usage(format!(
                "`{target}` is no folder, and several things cannot have one name: write {target}/"
            )));
        }
        let manner = Manner {
            moves,
            parts: self.split.parts(),
            ..self.how.manner()?
        };
        let mut task = Task {
            session,
            copies: Copies::new(session, manner),
            taken: (moves && self.paths.len() > 1).then(BTreeSet::new),
            moves,
        };
        for path in &self.paths {
            if let Err(error) = self.add(&mut task, path, &target, folder).await {
                task.copies.fail(&error);
            }
        }
        task.copies.finish().await
    }

    /// Copies all that a path names.
    async fn add(
        &self,
        task: &mut Task<'_>,
        path: &str,
        target: &Place,
        folder: bool,
    ) -> Result<(), Error> {
        let (session, now) = (task.session, now());
        let source = session.place(path);
        let (version, of) = (self.version_id.as_deref(), self.when.of());
        let thing = session.look_for_one(&source, version, of).await?;
        if let Thing::File(_, found) | Thing::Object(Object { found, .. }) = &thing {
            let to = if folder {
                target.join(last_name(path))?
            } else {
                target.clone()
            };
            if self.age.fits(found.modified, now) {
                task.add(thing, to).await?;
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
        let target = match path.ends_with('/') || matches!(last_name(path), "." | "..") {
            true => target.clone(),
            false => target.join(last_name(path))?,
        };
        let mut list = session.list_of(&source, of, Depth::Everything)?;
        while let Some(found) = list.next().await? {
            if self.age.fits(found.modified, now)
                && let Err(error) = task.add_listed(found, &source, &target).await
            {
                task.copies.fail(&error);
            }
        }
        Ok(())
    }
}

/// The copies of one command.
struct Task<'a> {
    session: &'a Session,
    copies: Copies,
    moves: bool,
    /// The targets so far, where two things that are moved could have the same.
    taken: Option<BTreeSet<String>>,
}

impl Task<'_> {
    async fn add(&mut self, from: Thing, to: Place) -> Result<(), Error> {
        if let Some(taken) = &mut self.taken
            && !taken.insert(to.to_string())
        {
            return Err(Error::Usage(format!(
                "two things cannot be moved to `{to}`: one of them stays"
            )));
        }
        self.copies.add(from, to).await;
        Ok(())
    }

    /// Copies something of a folder's list.
    async fn add_listed(
        &mut self,
        found: Found,
        source: &Place,
        target: &Place,
    ) -> Result<(), Error> {
        let Some(to) = target.of_listed(&found.name)? else {
            return Ok(());
        };
        if self.moves {
            source.check_unlinked(&found.name)?;
            // A key may be called like a folder.
            if self.session.holds(source, &to)? && !self.session.holds(&to, source)? {
                return Err(Error::Usage(format!(
                    "`{to}` lies in `{source}`, which cannot be moved onto itself"
                )));
            }
        }
        self.add(self.session.listed(source, found)?, to).await
    }
}

/// Whether something that is copied there keeps its name.
async fn is_folder(session: &Session, target: &Place) -> bool {
    match target {
        _ if target.ends_with_slash() => true,
        Place::Local(path) => path.is_dir(),
        Place::Remote(remote) => {
            let Ok(server) = session.server(&remote.alias) else {
                return false;
            };
            let mut below = Pages::below(server, remote, Of::Objects, Depth::Folder);
            // Whoever may not list says by a slash what they mean.
            matches!(below.next().await, Ok(Some(_)))
        }
    }
}
